//! What happens when a limit is reached, and how operators see that: a part of the reference.

use std::fmt::Write as _;

use super::table::keys;

/// Keys, what happens at their limit, and where operators see that.
const LIMITS: &[(&[&str], &str, &str)] = &[
    (
        &["limits.max_connections", "limits.max_connections_per_node", "access.sessions_per_client"],
        "the CONNECT is refused: 0x97, or 3 for 3.x",
        "`rollcall_client_refused_total{reason=\"too_many_connection\"}`, and an event for each",
    ),
    (&["listeners.NAME.max_connections"], "the new connection is closed at once", "`rollcall_refused_sockets_total`"),
    (
        &["node.connect_rate", "listeners.NAME.connect_rate"],
        "the CONNECT is refused: 0x9F, or 3 for 3.x",
        "`rollcall_client_refused_total{reason=\"too_many_connection\"}`, and an event for each",
    ),
    (
        &["node.publish_rate", "listeners.NAME.publish_rate", "listeners.NAME.client_publish_rate"],
        "the client has to wait, or it is disconnected (0x97, `listeners.NAME.publish_excess`)",
        "an event with the reason `too_many_connection`, if the client is disconnected",
    ),
    (
        &["listeners.NAME.max_packet"],
        "the client is disconnected (0x95), or a PUBLISH is dropped (`listeners.NAME.oversize`)",
        "the packet's size in the event's `detail`; `rollcall_messages_dropped_total{reason=\"too_large\"}`",
    ),
    (
        &["listeners.NAME.max_filters", "listeners.NAME.max_filter_bytes"],
        "each further filter is refused: 0x97, or 0x80 for 3.x",
        "the node's log, with the client id",
    ),
    (&["listeners.NAME.max_topic_levels"], "the filter is refused: 0x8F, or 0x80 for 3.x", "the SUBACK"),
    (
        &["listeners.NAME.client_id_max_length"],
        "the CONNECT is refused: 0x85, or 2 for 3.x",
        "`rollcall_client_refused_total{reason=\"client_id_too_long\"}`, and an event for each",
    ),
    (
        &["access.wrong_burst", "access.wrong_rate", "access.passwords_waiting"],
        "the CONNECT is refused before its password is checked: 0x89, or 3 for 3.x",
        "`rollcall_client_refused_total`, and an event for each",
    ),
    (
        &["inbox.max_messages", "inbox.max_bytes"],
        "messages at QoS 0 are dropped; `inbox.overflow` decides about all others",
        "`rollcall_messages_dropped_total` with `inbox_full`, `mailbox_full` or `queue_full`; `queue` in `rollcall \
         ctl session ID`; for persistent sessions the node's log, with a client id",
    ),
    (&["inbox.memory"], "the oldest messages are moved to disk", "`rollcall_inbox_spilled_total`"),
    (
        &["retained.max_messages", "retained.max_bytes"],
        "a PUBLISH that would add one is refused with 0x97; a 3.x client is disconnected. A will is published, but \
         not retained",
        "`rollcall_messages_dropped_total{reason=\"retained_full\"}`",
    ),
    (
        &["disk.reserve"],
        "a PUBLISH that would be stored is refused with 0x97 or has to wait (`disk.when_low`); a CONNECT with a will \
         of more than 4 KiB is refused; snapshots wait",
        "`rollcall_disk_low`, `rollcall_messages_dropped_total` and `rollcall_publishes_held_total` with `disk_low`, \
         the alerts `RollcallDiskFilling` and `RollcallDiskLow`",
    ),
    (
        &["cluster.link_window", "cluster.link_window_bytes"],
        "publishers wait; if the other node is silent, messages at QoS 0 are dropped",
        "`rollcall_link_waiting_messages`, `rollcall_publishes_held_total{reason=\"link_full\"}`; after 5 s without progress, \
         `rollcall_link_stalled_seconds`, a health warning and the log",
    ),
    (
        &["cluster.shard_queue", "cluster.shard_queue_bytes"],
        "publishers wait",
        "`rollcall_publishes_held_total{reason=\"shard_busy\"}`",
    ),
    (&["session.max_inflight"], "further messages wait for the client", "`queue` in `rollcall ctl session ID`"),
    (&["session.receive_maximum"], "a 5.0 client that sends more is disconnected (0x93)", "the event's `detail`"),
    (
        &["session.expiry_max"],
        "the session ends earlier than its client has asked for",
        "the Session Expiry Interval in the CONNACK",
    ),
    (
        &["events.refusal_burst", "events.refusal_rate"],
        "there are no events for further refused connections",
        "`rollcall_refusal_events_dropped_total`, the alert `RollcallEventsMissing`",
    ),
    (
        &["events.retention"],
        "the oldest events are removed",
        "`GET /api/v1/events` says with which `seq` the events begin",
    ),
    (&["http.max_followers"], "further requests get the status 503", "`rollcall_event_followers`"),
    (
        &["sinks.max_messages", "sinks.max_bytes"],
        "`inbox.overflow` says which messages are dropped",
        "`rollcall_sink_queue_ratio`, the alert `RollcallSinkFilling`",
    ),
    (&["sinks.window"], "further events wait in the log", "`rollcall_sink_lag_events`"),
    (
        &["sinks.attempts"],
        "the event is kept as a dead letter",
        "`rollcall ctl sinks`, the alert `RollcallDeadLetters`",
    ),
    (&["devices.reports"], "the report is dropped", "`rollcall_device_reports_dropped_total`"),
];

/// As Markdown.
pub(super) fn limits_reference() -> String {
    let mut out = String::from(
        "\n## When a limit is hit\n\nIf a reason code can stand for several limits, 5.0 clients are told which one it \
         was, in the reason string of the CONNACK, SUBACK, PUBACK, PUBREC or DISCONNECT. There is one more limit, \
         which you cannot change: wills that are being published may take 256 MiB. While they take more, a CONNECT \
         with a will is refused (0x97).\n\n| limit | default | what happens | where you see it |\n|---|---|---|---|\n",
    );
    for (names, then, seen) in LIMITS {
        let defaults: Vec<&str> =
            names.iter().filter_map(|name| keys().find(|key| key.name == *name)).map(|key| key.default).collect();
        let quoted = |words: &[&str]| words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
        // Writing to a String cannot fail.
        let _ = writeln!(out, "| {} | {} | {then} | {seen} |", quoted(names), quoted(&defaults));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use rollcall_telemetry::table::SECTIONS;

    #[test]
    fn referenced_keys_and_metrics_exist() {
        for name in LIMITS.iter().flat_map(|(names, ..)| *names) {
            assert!(keys().any(|key| key.name == *name), "{name}");
        }
        let metrics: Vec<&str> = SECTIONS.iter().flat_map(|(_, metrics)| *metrics).map(|metric| metric.name).collect();
        for word in
            LIMITS.iter().flat_map(|(_, _, seen)| seen.split(['`', '{'])).filter(|word| word.starts_with("rollcall_"))
        {
            assert!(metrics.contains(&word), "{word}");
        }
    }
}
