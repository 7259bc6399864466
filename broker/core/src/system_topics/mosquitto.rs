//! The Mosquitto-compatible topics under `$SYS/broker/…`. Their consumers expect a single broker, so the values cover
//! the whole cluster.

use std::collections::BTreeMap;

use rollcall_config::version;
use rollcall_schema::ids::NodeId;
use rollcall_telemetry::totals;

use super::cluster_stats::{ClusterStats, NodeStats};

/// The filter that matches all topics with statistics.
pub(super) const STATS_FILTER: &str = "$SYS/broker/#";

/// For each counter: its name in [`NodeStats::counters`], the topic of its total, and the topic of its rates under
/// `load/`. Mosquitto calls every packet a message.
const COUNTER_TOPICS: [(&str, Option<&str>, Option<&str>); 11] = [
    ("bytes/received", Some("bytes/received"), Some("bytes/received")),
    ("bytes/sent", Some("bytes/sent"), Some("bytes/sent")),
    ("packets/received", Some("messages/received"), Some("messages/received")),
    ("packets/sent", Some("messages/sent"), Some("messages/sent")),
    ("messages/received", Some("publish/messages/received"), Some("publish/received")),
    ("messages/sent", Some("publish/messages/sent"), Some("publish/sent")),
    ("delivery/dropped", Some("publish/messages/dropped"), Some("publish/dropped")),
    ("payload/received", Some("publish/bytes/received"), None),
    ("payload/sent", Some("publish/bytes/sent"), None),
    ("client/connected", None, Some("connections")),
    ("client/connect", None, Some("sockets")),
];
/// The windows over which rates are averaged.
const LOAD_WINDOWS_MINUTES: [f64; 3] = [1.0, 5.0, 15.0];

type CounterTotals = [u64; COUNTER_TOPICS.len()];

/// A node's counters and moving averages as of its last response.
#[derive(Default)]
struct NodeHistory {
    started_at_ms: u64,
    uptime_ms: u64,
    totals: CounterTotals,
    /// The rate per minute of each counter, for each window.
    rates: [[f64; LOAD_WINDOWS_MINUTES.len()]; COUNTER_TOPICS.len()],
}

impl NodeHistory {
    /// Updates the rates, and adds the increase since the node's last response to `totals`.
    fn update(&mut self, stats: &NodeStats, totals: &mut CounterTotals) {
        if self.started_at_ms != stats.started_at_ms {
            *self = NodeHistory { started_at_ms: stats.started_at_ms, ..NodeHistory::default() };
        }
        let minutes = stats.uptime_ms.saturating_sub(self.uptime_ms).max(1) as f64 / 60_000.0;
        self.uptime_ms = stats.uptime_ms;
        for (index, (name, ..)) in COUNTER_TOPICS.iter().enumerate() {
            let increase = stats.counters.get(*name).map_or(0, |total| total.saturating_sub(self.totals[index]));
            self.totals[index] += increase;
            totals[index] += increase;
            for (rate, window) in self.rates[index].iter_mut().zip(LOAD_WINDOWS_MINUTES) {
                *rate += (increase as f64 / minutes - *rate) * (1.0 - (-minutes / window).exp());
            }
        }
    }
}

/// The totals, rates and peaks that are accumulated across collections.
#[derive(Default)]
pub(super) struct MosquittoStats {
    history: BTreeMap<NodeId, NodeHistory>,
    /// The cluster's totals. They never decrease when another node stops or restarts, because Prometheus would treat
    /// that as a counter reset and show a spike.
    totals: CounterTotals,
    peak_clients: u64,
    peak_memory_bytes: u64,
}

impl MosquittoStats {
    /// Updates the totals and rates, and returns the topic and payload of each statistic.
    pub(super) fn stats_messages(&mut self, cluster_stats: &ClusterStats) -> Vec<(String, String)> {
        self.history.retain(|id, _| cluster_stats.nodes.iter().any(|node| node.id == *id));
        for node in &cluster_stats.nodes {
            if let Some(stats) = &node.stats {
                self.history.entry(node.id).or_default().update(stats, &mut self.totals);
            }
        }
        let mut values = Vec::new();
        let mut add = |topic: &str, value: String| values.push((format!("$SYS/broker/{topic}"), value));
        add("version", format!("rollcall version {}", version()));
        add("uptime", format!("{} seconds", totals::uptime().as_secs()));
        for (topic, value) in self.gauges(cluster_stats) {
            add(topic, value.to_string());
        }
        for (index, (_, total, load)) in COUNTER_TOPICS.into_iter().enumerate() {
            if let Some(topic) = total {
                add(topic, self.totals[index].to_string());
            }
            let Some(topic) = load else { continue };
            for (window_index, window) in LOAD_WINDOWS_MINUTES.into_iter().enumerate() {
                let running = cluster_stats.running().filter_map(|node| self.history.get(&node.id));
                let rate = running.fold(0.0, |sum, history| sum + history.rates[index][window_index]);
                add(&format!("load/{topic}/{window}min"), format!("{rate:.2}"));
            }
        }
        values
    }

    fn gauges(&mut self, cluster_stats: &ClusterStats) -> [(&'static str, u64); 14] {
        let sessions = cluster_stats.sessions();
        let memory = cluster_stats.sum(|node| node.resident_bytes);
        let offline = sessions.total - sessions.online;
        let stored = cluster_stats.sum(|node| node.stored_messages);
        self.peak_clients = self.peak_clients.max(sessions.total);
        self.peak_memory_bytes = self.peak_memory_bytes.max(memory);
        [
            ("clients/total", sessions.total),
            ("clients/maximum", self.peak_clients),
            ("clients/connected", sessions.online),
            ("clients/active", sessions.online),
            ("clients/disconnected", offline),
            ("clients/inactive", offline),
            ("subscriptions/count", sessions.subscriptions - sessions.shared),
            ("shared_subscriptions/count", sessions.shared),
            ("retained messages/count", cluster_stats.sum(|node| node.retained_messages)),
            ("messages/stored", stored),
            ("store/messages/count", stored),
            ("store/messages/bytes", cluster_stats.sum(|node| node.stored_bytes)),
            ("heap/current", memory),
            ("heap/maximum", self.peak_memory_bytes),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_stats(started_at_ms: u64, minutes: u64, bytes: u64) -> NodeStats {
        let counters = [("bytes/received".to_owned(), bytes)].into();
        NodeStats { started_at_ms, uptime_ms: minutes * 60_000, counters, ..NodeStats::default() }
    }

    #[test]
    fn rates_are_per_minute_and_decay_and_totals_survive_a_restart() {
        let mut history = NodeHistory::default();
        let mut totals = CounterTotals::default();
        history.update(&node_stats(1, 1000, 100_000), &mut totals);
        assert_eq!(history.rates[0].map(f64::round), [100.0; 3]);
        history.update(&node_stats(1, 1001, 100_000), &mut totals);
        assert_eq!(history.rates[0].map(f64::round), [37.0, 82.0, 94.0]);
        history.update(&node_stats(2, 1, 7), &mut totals);
        assert_eq!(totals[0], 100_007);
    }
}
