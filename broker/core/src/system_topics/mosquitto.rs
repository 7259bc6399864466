//! Mosquitto's `$SYS/broker/…`. Its readers expect one broker, so the figures are those of the whole cluster.

use std::collections::BTreeMap;

use rollcall_config::version;
use rollcall_proto::ids::NodeId;
use rollcall_telemetry::totals;

use super::census::{Census, Figures};

pub(super) const VALUES: &str = "$SYS/broker/#";

/// The name in [`Figures::counted`], the topic of the total, and the topic of the rates below `load/`. Mosquitto calls
/// every packet a message.
const COUNTED: [(&str, Option<&str>, Option<&str>); 11] = [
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
/// The minutes over which rates are averaged.
const SPANS: [f64; 3] = [1.0, 5.0, 15.0];

type Totals = [u64; COUNTED.len()];

/// A node at its last answer.
#[derive(Default)]
struct Seen {
    started: u64,
    uptime: u64,
    totals: Totals,
    /// Per minute.
    rates: [[f64; SPANS.len()]; COUNTED.len()],
}

impl Seen {
    /// Adds to `totals` what the node has counted since its last answer.
    fn update(&mut self, figures: &Figures, totals: &mut Totals) {
        if self.started != figures.started {
            *self = Seen { started: figures.started, ..Seen::default() };
        }
        let minutes = figures.uptime.saturating_sub(self.uptime).max(1) as f64 / 60_000.0;
        self.uptime = figures.uptime;
        for (at, (name, ..)) in COUNTED.iter().enumerate() {
            let more = figures.counted.get(*name).map_or(0, |total| total.saturating_sub(self.totals[at]));
            self.totals[at] += more;
            totals[at] += more;
            for (rate, span) in self.rates[at].iter_mut().zip(SPANS) {
                *rate += (more as f64 / minutes - *rate) * (1.0 - (-minutes / span).exp());
            }
        }
    }
}

/// What is remembered from one census to the next.
#[derive(Default)]
pub(super) struct Counters {
    seen: BTreeMap<NodeId, Seen>,
    /// They do not fall when another node stops or restarts: Prometheus would take that for a reset, and show a spike.
    totals: Totals,
    most_clients: u64,
    most_memory: u64,
}

impl Counters {
    /// Topics with their payloads.
    pub(super) fn values(&mut self, census: &Census) -> Vec<(String, String)> {
        self.seen.retain(|id, _| census.members.iter().any(|member| member.id == *id));
        for member in &census.members {
            if let Some(figures) = &member.figures {
                self.seen.entry(member.id).or_default().update(figures, &mut self.totals);
            }
        }
        let mut values = Vec::new();
        let mut add = |topic: &str, value: String| values.push((format!("$SYS/broker/{topic}"), value));
        add("version", format!("rollcall version {}", version()));
        add("uptime", format!("{} seconds", totals::uptime().as_secs()));
        for (topic, value) in self.gauges(census) {
            add(topic, value.to_string());
        }
        for (at, (_, total, load)) in COUNTED.into_iter().enumerate() {
            if let Some(topic) = total {
                add(topic, self.totals[at].to_string());
            }
            let Some(topic) = load else { continue };
            for (which, span) in SPANS.into_iter().enumerate() {
                let running = census.running().filter_map(|member| self.seen.get(&member.id));
                let rate = running.fold(0.0, |sum, seen| sum + seen.rates[at][which]);
                add(&format!("load/{topic}/{span}min"), format!("{rate:.2}"));
            }
        }
        values
    }

    fn gauges(&mut self, census: &Census) -> [(&'static str, u64); 14] {
        let sessions = census.sessions();
        let memory = census.sum(|node| node.memory);
        let offline = sessions.all - sessions.online;
        let stored = census.sum(|node| node.stored);
        self.most_clients = self.most_clients.max(sessions.all);
        self.most_memory = self.most_memory.max(memory);
        [
            ("clients/total", sessions.all),
            ("clients/maximum", self.most_clients),
            ("clients/connected", sessions.online),
            ("clients/active", sessions.online),
            ("clients/disconnected", offline),
            ("clients/inactive", offline),
            ("subscriptions/count", sessions.subscriptions - sessions.shared),
            ("shared_subscriptions/count", sessions.shared),
            ("retained messages/count", census.sum(|node| node.retained)),
            ("messages/stored", stored),
            ("store/messages/count", stored),
            ("store/messages/bytes", census.sum(|node| node.stored_bytes)),
            ("heap/current", memory),
            ("heap/maximum", self.most_memory),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(started: u64, minutes: u64, bytes: u64) -> Figures {
        let counted = [("bytes/received".to_owned(), bytes)].into();
        Figures { started, uptime: minutes * 60_000, counted, ..Figures::default() }
    }

    #[test]
    fn rates_are_per_minute_and_fade_and_totals_survive_a_restart() {
        let mut seen = Seen::default();
        let mut totals = Totals::default();
        seen.update(&figures(1, 1000, 100_000), &mut totals);
        assert_eq!(seen.rates[0].map(f64::round), [100.0; 3]);
        seen.update(&figures(1, 1001, 100_000), &mut totals);
        assert_eq!(seen.rates[0].map(f64::round), [37.0, 82.0, 94.0]);
        seen.update(&figures(2, 1, 7), &mut totals);
        assert_eq!(totals[0], 100_007);
    }
}
