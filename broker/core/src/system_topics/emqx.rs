//! The EMQX-compatible topics under `$SYS/brokers/…`: statistics per node, and client connects and disconnects.

use std::net::SocketAddr;

use chrono::{DateTime, SecondsFormat};
use rollcall_config as config;
use rollcall_proto::topic::validate_name;
use rollcall_schema::roster::lifecycle_event::Body;
use rollcall_schema::roster::{LifecycleEvent, Reason};
use rollcall_util::clock::wall_ms;
use serde_json::json;

use super::cluster_stats::{ClusterStats, NodeSummary};
use crate::events::reason_name;

/// Filters that together match all topics with statistics.
pub(super) const STATS_FILTERS: [&str; 4] =
    ["$SYS/brokers", "$SYS/brokers/+/+", "$SYS/brokers/+/stats/#", "$SYS/brokers/+/metrics/#"];
/// The filter that matches all topics for client connects and disconnects.
pub(super) const CLIENT_EVENTS_FILTER: &str = "$SYS/brokers/+/clients/+/#";

/// Returns the topic and payload of each statistic.
pub(super) fn stats_messages(cluster_stats: &ClusterStats) -> Vec<(String, String)> {
    let names: Vec<&str> = cluster_stats.running().map(|node| node.name.as_str()).collect();
    let mut values = vec![("$SYS/brokers".to_owned(), names.join(","))];
    for node in cluster_stats.running() {
        let mut add = |topic: &str, value: String| values.push((format!("$SYS/brokers/{}/{topic}", node.name), value));
        add("version", node.version.clone());
        add("sysdescr", "Rollcall".to_owned());
        for (name, count) in stats(cluster_stats, Some(node)) {
            add(&format!("stats/{}", name.replace('.', "/")), count.to_string());
        }
        let Some(node_stats) = &node.stats else { continue };
        add("uptime", node_stats.uptime_ms.to_string());
        add("datetime", format_rfc3339(wall_ms()));
        for (name, total) in &node_stats.counters {
            add(&format!("metrics/{name}"), total.to_string());
        }
    }
    values
}

/// Returns EMQX's statistics for one node, or for the cluster if `only_node` is `None`. EMQX counts an offline session
/// as a connection that is not live.
pub fn stats(cluster_stats: &ClusterStats, only_node: Option<&NodeSummary>) -> [(&'static str, u64); 11] {
    let sessions = only_node.map_or_else(|| cluster_stats.sessions(), |node| node.sessions);
    [
        ("channels.count", sessions.total),
        ("connections.count", sessions.total),
        ("live_connections.count", sessions.online),
        ("sessions.count", sessions.total),
        ("cluster_sessions.count", cluster_stats.sessions().total),
        ("subscriptions.count", sessions.subscriptions),
        ("suboptions.count", sessions.subscriptions),
        ("subscribers.count", sessions.subscriptions - sessions.shared),
        ("subscriptions.shared.count", sessions.shared),
        ("topics.count", cluster_stats.filter_count),
        ("retained.count", cluster_stats.sum(|node| node.retained_messages)),
    ]
}

/// Returns the topic for a connect or disconnect event, or `None` if the event is not published.
pub(super) fn topic(event: &LifecycleEvent, config: &config::SystemTopicsSection) -> Option<String> {
    let action = match &event.body {
        Some(Body::Connected(_)) if config.emqx_connected => "connected",
        // Skip refused clients, which have epoch 0. They were never connected, and another client with the same id may
        // still be.
        Some(Body::Disconnected(_)) if config.emqx_disconnected && event.epoch > 0 => "disconnected",
        Some(_) | None => return None,
    };
    // Escape wildcards, because subscribers disconnect when a topic name has one [MQTT-3.3.2-2].
    let client_id = event.client_id.replace('+', "%2B").replace('#', "%23");
    let topic = format!("$SYS/brokers/{}/clients/{client_id}/{action}", event.node_name);
    validate_name(&topic).is_ok().then_some(topic)
}

/// Renders a connect or disconnect event as EMQX's JSON payload.
pub(super) fn render(event: &LifecycleEvent) -> String {
    let mut payload = json!({
        "clientid": event.client_id,
        "username": event.username.as_deref().unwrap_or("undefined"),
        "ipaddress": split_address(&event.peername).0,
        "protocol": "mqtt",
        "ts": event.time_ms,
        "seq": event.seq,
        "epoch": event.epoch,
    });
    match &event.body {
        Some(Body::Connected(body)) => {
            payload["sockport"] = split_address(&body.sockname).1.into();
            payload["proto_name"] = protocol_name(body.protocol_level).into();
            payload["proto_ver"] = body.protocol_level.into();
            payload["keepalive"] = body.keep_alive_secs.into();
            payload["clean_start"] = body.clean_start.into();
            payload["connected_at"] = event.time_ms.into();
        }
        Some(Body::Disconnected(body)) => {
            let reason = if body.reason() == Reason::Takeovered { "takenover" } else { reason_name(body.reason()) };
            payload["sockport"] = split_address(&body.sockname).1.into();
            payload["reason"] = reason.into();
            payload["disconnected_at"] = event.time_ms.into();
        }
        Some(_) | None => {}
    }
    payload.to_string()
}

/// Returns the protocol name that a CONNECT with this protocol level has.
pub fn protocol_name(level: u32) -> &'static str {
    if level == 3 { "MQIsdp" } else { "MQTT" }
}

/// Splits a socket address into its IP address and port. An unparsable one is returned unchanged, with port 0.
pub fn split_address(socket: &str) -> (String, u16) {
    let parsed = socket.parse::<SocketAddr>();
    parsed.map_or_else(|_| (socket.to_owned(), 0), |socket| (socket.ip().to_canonical().to_string(), socket.port()))
}

/// Formats milliseconds since the Unix epoch as an RFC 3339 timestamp.
pub fn format_rfc3339(unix_ms: u64) -> String {
    DateTime::from_timestamp_millis(unix_ms as i64).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, false)
}
