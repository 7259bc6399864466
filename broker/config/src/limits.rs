//! The part of the reference that says what happens when a limit is reached, and how operators can detect it.

use std::fmt::Write as _;

/// One row of the reference's table of limits: keys that have the same effect when their limit is reached.
struct LimitEffect {
    keys: &'static [&'static str],
    effect: &'static str,
    /// The metrics, alerts, events or logs that show that the limit was reached.
    signals: &'static str,
}

/// The `signals` of the limits that refuse a CONNECT with the reason `too_many_connection`.
const TOO_MANY_CONNECTIONS: &str = "`rollcall_client_refused_total{reason=\"too_many_connection\"}`, events";

const LIMIT_EFFECTS: &[LimitEffect] = &[
    LimitEffect {
        keys: &["limits.max_connections", "limits.max_connections_per_node", "access.max_sessions_per_client"],
        effect: "CONNECT is refused: 0x97 (3).",
        signals: TOO_MANY_CONNECTIONS,
    },
    LimitEffect {
        keys: &["listeners.NAME.max_connections"],
        effect: "A new connection replaces one that has not sent its CONNECT, or is closed.",
        signals: "`rollcall_refused_sockets_total`",
    },
    LimitEffect {
        keys: &["node.connect_rate", "listeners.NAME.connect_rate"],
        effect: "TLS handshakes wait, for up to half of `session.connect_timeout`. Otherwise CONNECT is refused: 0x9F (3).",
        signals: TOO_MANY_CONNECTIONS,
    },
    LimitEffect {
        keys: &["node.publish_rate", "listeners.NAME.publish_rate", "listeners.NAME.client_publish_rate"],
        effect: "The client is throttled. At its own limit, `listeners.NAME.rate_limit_action` can disconnect it (0x97).",
        signals: "on disconnect, an event with the reason `too_many_connection`",
    },
    LimitEffect {
        keys: &["listeners.NAME.max_packet_size"],
        effect: "The client is disconnected with 0x95, or a PUBLISH is dropped (`listeners.NAME.oversize_action`).",
        signals: "the size in the event's `detail`, `rollcall_messages_dropped_total{reason=\"too_large\"}`",
    },
    LimitEffect {
        keys: &["listeners.NAME.max_subscriptions", "listeners.NAME.max_subscription_bytes"],
        effect: "Further filters are refused: 0x97 (0x80).",
        signals: "the log, with the client id",
    },
    LimitEffect {
        keys: &["listeners.NAME.max_topic_levels"],
        effect: "The filter is refused: 0x8F (0x80).",
        signals: "the SUBACK",
    },
    LimitEffect {
        keys: &["listeners.NAME.client_id_max_length"],
        effect: "CONNECT is refused: 0x85 (2).",
        signals: "`rollcall_client_refused_total{reason=\"client_id_too_long\"}`, events",
    },
    LimitEffect {
        keys: &["access.failed_login_burst", "access.failed_login_rate", "access.max_pending_password_checks"],
        effect: "CONNECT is refused without a password check: 0x89, or 0x88 if too many are waiting (3).",
        signals: "`rollcall_client_refused_total`, events",
    },
    LimitEffect {
        keys: &["inbox.max_messages", "inbox.max_bytes"],
        effect: "New QoS 0 messages are dropped, and `inbox.overflow` applies to others.",
        signals: "`rollcall_messages_dropped_total` with `inbox_full`, `mailbox_full` or `queue_full`; \
                  `rollcall ctl top clients --by dropped`, a health warning and the log",
    },
    LimitEffect {
        keys: &["node.max_memory"],
        effect: "Near it, the node reads less ahead, then holds back or disconnects its largest users, and last refuses \
                 connections. Sessions, subscriptions and retained topics beyond the state budget are refused: 0x97.",
        signals: "`rollcall_memory_pressure`, `rollcall_memory_disconnects_total`, `rollcall_state_used_bytes`; alert \
                  `RollcallMemoryLow`",
    },
    LimitEffect {
        keys: &["inbox.max_memory"],
        effect: "The oldest messages spill to disk. Meanwhile, a publisher waits once it has added 16 KiB.",
        signals: "`rollcall_inbox_spilled_total`, `rollcall_publishes_held_total{reason=\"shard_busy\"}`",
    },
    LimitEffect {
        keys: &["retained.max_messages", "retained.max_bytes"],
        effect: "A PUBLISH that would add one is refused with 0x97; 3.x clients are disconnected. Wills are published, \
                 but not retained.",
        signals: "`rollcall_messages_dropped_total{reason=\"retained_full\"}`",
    },
    LimitEffect {
        keys: &["delayed.max_delay", "delayed.max_messages", "delayed.max_bytes"],
        effect: "The delayed message is refused with an error code; 3.x clients are disconnected. Those that wait are kept.",
        signals: "`rollcall_delayed_messages`, `rollcall_messages_dropped_total{reason=\"delay_refused\"}`, the log",
    },
    LimitEffect {
        keys: &["delayed.max_publish_rate"],
        effect: "Due messages are published late, each tenant's in their order.",
        signals: "`rollcall_delayed_published_total`",
    },
    LimitEffect {
        keys: &["disk.reserve"],
        effect: "The node's shard replicas pause, or `disk.low_space_action` applies if a majority needs them. A CONNECT \
                 with a will above 4 KiB is refused, and snapshots wait.",
        signals: "`rollcall_disk_low`; `rollcall_messages_dropped_total` and `rollcall_publishes_held_total` with \
                  `disk_low`; alerts `RollcallDiskFilling` and `RollcallDiskLow`",
    },
    LimitEffect {
        keys: &["cluster.link_window", "cluster.link_window_bytes"],
        effect: "Publishers wait. If the other node is unresponsive, QoS 0 messages are dropped.",
        signals: "`rollcall_link_waiting_messages`, `rollcall_publishes_held_total{reason=\"link_full\"}`; after 5 s \
                  without progress, `rollcall_link_stalled_seconds`, a health warning and the log",
    },
    LimitEffect {
        keys: &["cluster.max_pending_shard_commands", "cluster.max_pending_shard_bytes"],
        effect: "Publishers wait. Each connection may still have 4 KiB of retained messages in flight.",
        signals: "`rollcall_publishes_held_total{reason=\"shard_busy\"}`",
    },
    LimitEffect {
        keys: &["shared.max_messages", "shared.max_bytes"],
        effect: "Messages are dropped or rejected, according to the group's `overflow`.",
        signals: "`dropped` in `rollcall ctl shared-groups`, `rollcall_shared_rejected_total`, the log",
    },
    LimitEffect {
        keys: &["shared.max_dead_letters"],
        effect: "Dead letters are dropped according to the group's `overflow`. With `reject`, the message stays queued.",
        signals: "`dropped` in `rollcall ctl shared-groups`, the log",
    },
    LimitEffect {
        keys: &["shared.max_deliveries"],
        effect: "The message becomes a dead letter.",
        signals: "`rollcall_shared_dead_letters_total`, the log",
    },
    LimitEffect {
        keys: &["session.max_inflight"],
        effect: "Further messages are queued.",
        signals: "`queue` in `rollcall ctl session ID`",
    },
    LimitEffect {
        keys: &["session.receive_maximum"],
        effect: "Further publishes wait. A 5.0 client with more unfinished QoS 2 messages is disconnected with 0x93.",
        signals: "the event's `detail`",
    },
    LimitEffect {
        keys: &["session.expiry_max"],
        effect: "The session expires earlier than requested.",
        signals: "the CONNACK's Session Expiry Interval",
    },
    LimitEffect {
        keys: &["events.refusal_burst", "events.refusal_rate"],
        effect: "Further refusals create no events.",
        signals: "`rollcall_refusal_events_dropped_total`, alert `RollcallEventsMissing`",
    },
    LimitEffect {
        keys: &["events.max_stored"],
        effect: "The oldest events are deleted.",
        signals: "the first `seq` reported by `GET /api/v1/events`",
    },
    LimitEffect {
        keys: &["http.max_event_streams"],
        effect: "Further requests get status 503.",
        signals: "`rollcall_event_followers`",
    },
    LimitEffect {
        keys: &["sinks.max_messages", "sinks.max_bytes"],
        effect: "Messages are dropped according to `inbox.overflow`.",
        signals: "`rollcall_sink_queue_ratio`, alert `RollcallSinkFilling`",
    },
    LimitEffect {
        keys: &["sinks.max_inflight"],
        effect: "Further events wait in the log.",
        signals: "`rollcall_sink_lag_events`",
    },
    LimitEffect {
        keys: &["sinks.max_attempts"],
        effect: "The event becomes a dead letter.",
        signals: "`rollcall ctl sinks`, alert `RollcallDeadLetters`",
    },
    LimitEffect {
        keys: &["devices.max_pending_reports"],
        effect: "The report is dropped.",
        signals: "`rollcall_device_reports_dropped_total`",
    },
];

const INTRODUCTION: &str = "
## When a limit is hit

Reason codes are for MQTT 5.0, with those for 3.x in parentheses. If a code can stand for several limits, the packet's reason string
names the limit. One limit is fixed: while wills being published take more than 256 MiB, a CONNECT with a will is refused (0x97).

| Limit | Effect | Visible in |
|---|---|---|
";

/// Renders the table of limits as a Markdown section.
pub(super) fn limits_reference() -> String {
    let mut out = String::from(INTRODUCTION);
    for LimitEffect { keys, effect, signals } in LIMIT_EFFECTS {
        // Writing to a String cannot fail.
        let _ = writeln!(out, "| `{}` | {effect} | {signals} |", keys.join("`, `"));
    }
    out
}

#[cfg(test)]
mod tests {
    use rollcall_telemetry::table::SECTIONS;

    use super::*;
    use crate::table::keys;

    #[test]
    fn referenced_keys_and_metrics_exist() {
        for name in LIMIT_EFFECTS.iter().flat_map(|limit| limit.keys) {
            assert!(keys().any(|key| key.name == *name), "{name}");
        }
        let metrics: Vec<&str> = SECTIONS.iter().flat_map(|(_, metrics)| *metrics).map(|metric| metric.name).collect();
        let words = LIMIT_EFFECTS.iter().flat_map(|limit| limit.signals.split(['`', '{']));
        for word in words.filter(|word| word.starts_with("rollcall_")) {
            assert!(metrics.contains(&word), "{word}");
        }
    }
}
