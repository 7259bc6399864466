//! EMQX's `$SYS/brokers/…`: the figures of each node, and the clients that come and go.

use std::net::SocketAddr;

use chrono::{DateTime, SecondsFormat};
use rollcall_config as config;
use rollcall_proto::schema::roster::event::Body;
use rollcall_proto::schema::roster::{Event, Reason};
use rollcall_proto::topic::validate_name;
use rollcall_util::clock::wall_ms;
use serde_json::json;

use super::census::{Census, Member};
use crate::events::reason_name;

pub(super) const VALUES: [&str; 4] =
    ["$SYS/brokers", "$SYS/brokers/+/+", "$SYS/brokers/+/stats/#", "$SYS/brokers/+/metrics/#"];
pub(super) const CLIENTS: &str = "$SYS/brokers/+/clients/+/#";

/// Topics with their payloads.
pub(super) fn values(census: &Census) -> Vec<(String, String)> {
    let names: Vec<&str> = census.running().map(|member| member.name.as_str()).collect();
    let mut values = vec![("$SYS/brokers".to_owned(), names.join(","))];
    for member in census.running() {
        let mut add =
            |topic: &str, value: String| values.push((format!("$SYS/brokers/{}/{topic}", member.name), value));
        add("version", member.version.clone());
        add("sysdescr", "Rollcall".to_owned());
        for (name, count) in stats(census, Some(member)) {
            add(&format!("stats/{}", name.replace('.', "/")), count.to_string());
        }
        let Some(figures) = &member.figures else { continue };
        add("uptime", figures.uptime.to_string());
        add("datetime", date(wall_ms()));
        for (name, total) in &figures.counted {
            add(&format!("metrics/{name}"), total.to_string());
        }
    }
    values
}

/// The statistics of one node, or of all together. EMQX counts an offline session as a connection that is not live.
pub fn stats(census: &Census, of: Option<&Member>) -> [(&'static str, u64); 11] {
    let sessions = of.map_or_else(|| census.sessions(), |member| member.sessions);
    [
        ("channels.count", sessions.all),
        ("connections.count", sessions.all),
        ("live_connections.count", sessions.online),
        ("sessions.count", sessions.all),
        ("cluster_sessions.count", census.sessions().all),
        ("subscriptions.count", sessions.subscriptions),
        ("suboptions.count", sessions.subscriptions),
        ("subscribers.count", sessions.subscriptions - sessions.shared),
        ("subscriptions.shared.count", sessions.shared),
        ("topics.count", census.filters),
        ("retained.count", census.sum(|node| node.retained)),
    ]
}

/// `None` for an event that is not announced.
pub(super) fn topic(event: &Event, settings: &config::SystemTopics) -> Option<String> {
    let what = match &event.body {
        Some(Body::Connected(_)) if settings.emqx_connected => "connected",
        // A refused client has no epoch. It was never connected, and another one with its id may still be.
        Some(Body::Disconnected(_)) if settings.emqx_disconnected && event.epoch > 0 => "disconnected",
        Some(_) | None => return None,
    };
    // Subscribers disconnect when they get a topic with a wildcard [MQTT-3.3.2-2].
    let client_id = event.client_id.replace('+', "%2B").replace('#', "%23");
    let topic = format!("$SYS/brokers/{}/clients/{client_id}/{what}", event.node_name);
    validate_name(&topic).is_ok().then_some(topic)
}

pub(super) fn render(event: &Event) -> String {
    let mut told = json!({
        "clientid": event.client_id,
        "username": event.username.as_deref().unwrap_or("undefined"),
        "ipaddress": address(&event.peername).0,
        "protocol": "mqtt",
        "ts": event.time,
        "seq": event.seq,
        "epoch": event.epoch,
    });
    match &event.body {
        Some(Body::Connected(body)) => {
            told["sockport"] = address(&body.sockname).1.into();
            told["proto_name"] = protocol_name(body.protocol_level).into();
            told["proto_ver"] = body.protocol_level.into();
            told["keepalive"] = body.keep_alive.into();
            told["clean_start"] = body.clean_start.into();
            told["connected_at"] = event.time.into();
        }
        Some(Body::Disconnected(body)) => {
            let reason = if body.reason() == Reason::Takeovered { "takenover" } else { reason_name(body.reason()) };
            told["sockport"] = address(&body.sockname).1.into();
            told["reason"] = reason.into();
            told["disconnected_at"] = event.time.into();
        }
        Some(_) | None => {}
    }
    told.to_string()
}

pub fn protocol_name(level: u32) -> &'static str {
    if level == 3 { "MQIsdp" } else { "MQTT" }
}

/// The IP address and the port.
pub fn address(socket: &str) -> (String, u16) {
    let parsed = socket.parse::<SocketAddr>();
    parsed.map_or_else(|_| (socket.to_owned(), 0), |socket| (socket.ip().to_canonical().to_string(), socket.port()))
}

/// Milliseconds since 1970 in the form of RFC 3339.
pub fn date(ms: u64) -> String {
    DateTime::from_timestamp_millis(ms as i64).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, false)
}
