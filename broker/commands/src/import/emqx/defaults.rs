//! EMQX's defaults where they differ from Rollcall's. An export only contains the settings that were changed.
//!
//! `session_limits` reports the defaults of the limits that it translates.

use super::decisions::{QOS_0_EFFECT, SEND_TIMEOUT_EFFECT, SHUTDOWN_EFFECT, WEBSOCKET_IDLE_EFFECT};
use super::listeners::ImportedListener;
use super::section::HoconSection;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{self, Different, MorePermissive};

/// The defaults that are imported as if the export contained them, because clients fail without them.
pub const IMPORTED_DEFAULTS: &str = r#"
    listeners { tcp.default.bind = 1883, ssl.default.bind = 8883, ws.default.bind = 8083, wss.default.bind = 8084 }
    mqtt { max_packet_size = 1MB, max_clientid_len = 65535, shared_subscription = true }
    delayed.enable = true
    sys_topics { sys_msg_interval = 1m, sys_event_messages { client_connected = true, client_disconnected = true } }
    authorization { deny_action = ignore, no_match = allow, sources = [{ type = file, path = "${EMQX_ETC_DIR}/acl.conf" }] }
"#;

/// A default that is only reported: the setting's path, EMQX's value, the outcome, and what Rollcall does instead.
type ReportedDefault = (&'static str, &'static str, ImportOutcome, &'static str);

const TOP_LEVEL_DEFAULTS: &[ReportedDefault] = &[
    ("mqtt.mqueue_store_qos0", "true", Different, QOS_0_EFFECT),
    ("mqtt.await_rel_timeout", "300s", MorePermissive, "a QoS 2 message waits for its PUBREL until the session ends"),
    ("mqtt.session_expiry_interval", "2h", MorePermissive, "sessions of 3.x clients stay: see session.expiry_max"),
    ("mqtt.max_topic_levels", "128", MorePermissive, "only subscriptions are limited"),
    ("mqtt.max_subscriptions", "infinity", Different, "listeners.*.max_subscriptions is 50000"),
    ("mqtt.strict_mode", "false", Different, "malformed packets, such as those with invalid UTF-8, are refused"),
    ("force_shutdown.enable", "true", MorePermissive, SHUTDOWN_EFFECT),
    ("durable_sessions.enable", "false", Different, "persistent sessions are stored, and survive a restart"),
    ("retainer.backend.storage_type", "ram", Different, "retained messages are stored, and survive a restart"),
    ("retainer.backend.max_retained_messages", "0 (no limit)", Different, "retained.max_messages is 5000000"),
    ("retainer.max_payload_size", "1MB", MorePermissive, "only max_packet_size limits a retained message"),
    ("retainer.max_publish_rate", "1000/s", MorePermissive, "retained messages have no rate limit of their own"),
    ("retainer.delivery_rate", "1000/s", MorePermissive, "a subscriber gets retained messages as fast as it reads"),
    ("delayed.max_delayed_messages", "0 (no limit)", Different, "delayed.max_messages and delayed.max_bytes apply"),
    ("sys_topics.sys_heartbeat_interval", "30s", Different, "all of $SYS/brokers follows system_topics.interval"),
];

const LISTENER_DEFAULTS: &[ReportedDefault] = &[
    ("max_connections", "infinity", Different, "listeners.*.max_connections is 1000000"),
    ("tcp_options.keepalive", "none", Different, "TCP probes clients without an MQTT keep alive after 60s"),
    ("tcp_options.send_timeout", "15s", MorePermissive, SEND_TIMEOUT_EFFECT),
    ("websocket.idle_timeout", "2h", MorePermissive, WEBSOCKET_IDLE_EFFECT),
    ("websocket.supported_subprotocols", "four names", Different, "a client must ask for mqtt or mqttv3.1"),
];

/// Reports each differing default that applies to at least one listener. Call it before the settings are removed.
pub fn report(config: &HoconSection, listeners: &[ImportedListener], plan: &mut ImportPlan) {
    for (path, value, outcome, effect) in TOP_LEVEL_DEFAULTS {
        let is_set_in_zone = |listener: &ImportedListener| config.contains(&format!("zones.{}.{path}", listener.zone));
        if !config.contains(path) && !listeners.iter().all(is_set_in_zone) {
            plan.note(*outcome, format!("{path} (default)"), format!("{value} in EMQX; {effect}"));
        }
    }
    for (path, value, outcome, effect) in LISTENER_DEFAULTS {
        let mut affected = listeners.iter().filter(|listener| listener.is_websocket || !path.starts_with("websocket."));
        if affected.any(|listener| !listener.options.contains(path)) {
            plan.note(*outcome, format!("listeners.*.{path} (default)"), format!("{value} in EMQX; {effect}"));
        }
    }
}
