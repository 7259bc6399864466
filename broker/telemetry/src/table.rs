//! Declares every exported metric. Help texts, histogram buckets and `docs/metrics.md` are derived from this table.
//!
//! Names resemble those of EMQX, with the suffixes and base units of Prometheus.

use super::metric::{LabelSpec, LabelValues, MetricKind, MetricSpec};

const fn label(name: &'static str, values: LabelValues) -> LabelSpec {
    LabelSpec { name, values }
}

const CERT: LabelSpec =
    label("cert", LabelValues::Dynamic("listeners with TLS, and `cluster` for the links between nodes"));
const GROUP: LabelSpec = label("group", LabelValues::Dynamic("Raft groups: `roster` and `shard-…`"));
const LEASE: LabelSpec = label("lease", LabelValues::Fixed(&["route", "node"]));
const LISTENER: LabelSpec = label("listener", LabelValues::Dynamic("listeners"));
const LOG: LabelSpec = label("log", LabelValues::Fixed(&["roster", "shard"]));
const NODE: LabelSpec = label("node", LabelValues::Dynamic("other nodes"));
const QOS: LabelSpec = label("qos", LabelValues::Fixed(&["0", "1", "2"]));
const REASON: LabelSpec = label("reason", LabelValues::DisconnectReasons);
const SINK: LabelSpec = label("sink", LabelValues::Dynamic("sinks"));
const SOURCE: LabelSpec = label("source", LabelValues::Fixed(&["client", "node"]));
const STATE: LabelSpec = label("state", LabelValues::Fixed(&["up", "draining", "stopped", "down", "unknown"]));
const VERSION: LabelSpec = label("version", LabelValues::Dynamic("program's version"));
const DROP: LabelSpec = label(
    "reason",
    LabelValues::Fixed(&[
        "link_full",
        "mailbox_full",
        "client_slow",
        "queue_full",
        "inbox_full",
        "offline",
        "expired",
        "too_large",
        "no_member",
        "forbidden",
        "outdated",
        "disk_low",
        "retained_full",
    ]),
);
const HOLD: LabelSpec = label("reason", LabelValues::Fixed(&["lease", "link_full", "shard_busy", "disk_low"]));

/// Buckets for latencies, from a fraction of a millisecond up to the longest timeouts.
const SECONDS: MetricKind = MetricKind::Histogram(&[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
]);
const COMMANDS: MetricKind =
    MetricKind::Histogram(&[1.0, 2.0, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1_000.0, 2_500.0, 5_000.0]);

/// Defines a constant for each row `CONSTANT: name, kind, unit, [labels], description;`, and `SECTIONS` with all of
/// them.
macro_rules! table {
    ($($section:literal { $($row:ident: $name:literal, $kind:expr, $unit:literal, [$($label:expr),*], $description:literal;)* })*) => {
        $($(pub const $row: MetricSpec =
            MetricSpec { name: $name, kind: $kind, unit: $unit, labels: &[$($label),*], description: $description };)*)*

        /// All metrics, grouped under the headings of the reference.
        pub const SECTIONS: &[(&str, &[MetricSpec])] = &[$(($section, &[$($row),*])),*];
    };
}

use MetricKind::{Counter, Gauge};

table! {
"This node" {
    BUILD_INFO: "rollcall_build_info", Gauge, "", [VERSION], "Always 1.";
    READY: "rollcall_ready", Gauge, "", [], "1 while this node accepts clients, the same as `/readyz`.";
    DISK_FAILED: "rollcall_disk_failed", Gauge, "", [],
        "1 after the node's disk has failed. The node serves nobody, and exits after `node.exit_delay`.";
    DAMAGED: "rollcall_damaged_parts", Gauge, "parts", [],
        "How many of this node's log, event log and snapshots are damaged, and not repaired yet.";
    DAMAGE_FOUND: "rollcall_damage_found_timestamp_seconds", Gauge, "seconds", [],
        "When this node has last found data damaged or missing, in seconds since 1970. 0 if it has not since its start.";
    REPAIRS: "rollcall_repairs_total", Counter, "times", [], "How often this node has repaired damaged or missing data.";
    DISK_FREE: "rollcall_disk_free_bytes", Gauge, "bytes", [], "Free space on the disk with the node's data.";
    DISK_RESERVE: "rollcall_disk_reserve_bytes", Gauge, "bytes", [],
        "How much of the disk must stay free: `disk.reserve`, or a quarter of a small disk. With less, the node \
         stores nothing that it can refuse.";
    DISK_LOW: "rollcall_disk_low", Gauge, "", [],
        "1 while less than that is free. It becomes 0 again when an eighth more than that is free.";
    LEASE_REMAINING: "rollcall_lease_remaining_seconds", Gauge, "seconds", [LEASE],
        "How long this node may continue without an answer from the roster's leader: `route` to route messages, \
         `node` to keep its clients connected.";
    MAJORITY_SILENCE: "rollcall_majority_silence_seconds", Gauge, "seconds", [],
        "For how long this node has had no answer from a majority, if that is longer than `cluster.route_lease`; else \
         0. What the node says about the cluster is as old as this.";
    FENCES: "rollcall_fences_total", Counter, "times", [],
        "How often this node has closed all its connections because its lease was not renewed by a majority.";
    CERT_EXPIRY: "rollcall_cert_expiry_timestamp_seconds", Gauge, "seconds", [CERT],
        "When the certificate in use expires, in seconds since 1970.";
}
"Connections and sessions of this node" {
    LIVE_CONNECTIONS: "rollcall_live_connections", Gauge, "connections", [LISTENER],
        "Open connections, before and after their CONNECT.";
    ACCEPTED_SOCKETS: "rollcall_accepted_sockets_total", Counter, "sockets", [LISTENER], "Accepted connections.";
    REFUSED_SOCKETS: "rollcall_refused_sockets_total", Counter, "sockets", [LISTENER],
        "Connections that were closed before any MQTT, because the listener was full or because of an error in TLS, \
         WebSocket or the PROXY protocol.";
    CLIENT_CONNECTED: "rollcall_client_connected_total", Counter, "connections", [],
        "Clients whose CONNECT was accepted.";
    CLIENT_REFUSED: "rollcall_client_refused_total", Counter, "connections", [REASON],
        "Connections that ended before their CONNECT was accepted.";
    CLIENT_DISCONNECTED: "rollcall_client_disconnected_total", Counter, "connections", [REASON],
        "Connections that ended after their CONNECT was accepted. The reason is the same as in the event.";
    SESSION_CREATED: "rollcall_session_created_total", Counter, "sessions", [], "Clients that started a new session.";
    SESSION_RESUMED: "rollcall_session_resumed_total", Counter, "sessions", [],
        "Clients that resumed an existing session.";
    SESSION_TAKENOVER: "rollcall_session_takenover_total", Counter, "sessions", [],
        "Sessions of this node's clients that were taken over by a newer connection, on any node.";
    CONNECT_SECONDS: "rollcall_connect_seconds", SECONDS, "seconds", [], "Time from a CONNECT to its CONNACK.";
    SUBSCRIBE_SECONDS: "rollcall_subscribe_seconds", SECONDS, "seconds", [],
        "Time from a SUBSCRIBE to its SUBACK. At that moment, every node knows the subscription.";
    EVENT_FOLLOWERS: "rollcall_event_followers", Gauge, "streams", [],
        "Clients that follow the stream of events over HTTP.";
    REFUSAL_EVENTS_DROPPED: "rollcall_refusal_events_dropped_total", Counter, "events", [],
        "Refused connections without an event, because there were too many (`events.refusal_rate`).";
    DEVICE_REPORTS_DROPPED: "rollcall_device_reports_dropped_total", Counter, "reports", [],
        "Reports of devices about their firmware that were dropped, because too many were waiting (`devices.reports`).";
}
"The whole cluster, the same on every node" {
    CLUSTER_CONNECTIONS: "rollcall_cluster_connections", Gauge, "connections", [],
        "Connections that count towards the limit.";
    CLUSTER_CONNECTIONS_LIMIT: "rollcall_cluster_connections_limit", Gauge, "connections", [],
        "How many connections there may be. Missing if there is no limit.";
    CLUSTER_SESSIONS: "rollcall_cluster_sessions", Gauge, "sessions", [], "Sessions, online and offline.";
    CLUSTER_NODES: "rollcall_cluster_nodes", Gauge, "nodes", [STATE],
        "Members of the cluster. `unknown`: the node was up, but does not answer this one.";
    EVENTS_SEQ: "rollcall_events_seq", Gauge, "events", [], "The `seq` of the last event that this node has applied.";
}
"Messages of this node's clients" {
    PACKETS_RECEIVED: "rollcall_packets_received_total", Counter, "packets", [], "MQTT packets read.";
    PACKETS_SENT: "rollcall_packets_sent_total", Counter, "packets", [], "MQTT packets written.";
    BYTES_RECEIVED: "rollcall_bytes_received_total", Counter, "bytes", [], "Bytes read from clients.";
    BYTES_SENT: "rollcall_bytes_sent_total", Counter, "bytes", [], "Bytes written to clients.";
    MESSAGES_RECEIVED: "rollcall_messages_received_total", Counter, "messages", [QOS],
        "Messages that clients published.";
    MESSAGES_SENT: "rollcall_messages_sent_total", Counter, "messages", [QOS], "Messages delivered to clients.";
    PAYLOAD_RECEIVED: "rollcall_payload_received_bytes_total", Counter, "bytes", [QOS],
        "Payloads of published messages.";
    PAYLOAD_SENT: "rollcall_payload_sent_bytes_total", Counter, "bytes", [QOS], "Payloads of delivered messages.";
    DELIVER_SECONDS: "rollcall_publish_deliver_seconds", SECONDS, "seconds", [SOURCE],
        "Time from the arrival of a message on this node, from a `client` or another `node`, until it is written to \
         the first subscriber. One message in 64 is measured. Messages that go through an inbox are not included.";
    MESSAGES_DROPPED: "rollcall_messages_dropped_total", Counter, "messages", [DROP],
        "Messages that a subscriber will not get. `link_full`: another node was silent and its window full (only at \
         QoS 0). `mailbox_full`, `queue_full`: the client did not read fast enough. `client_slow`: the same, at QoS \
         0. `inbox_full`: `inbox.overflow` of a persistent session. `offline`: the client had just disconnected. \
         `expired`, `too_large`: for this client. `no_member`: no member of a shared subscription was left. \
         `forbidden`: the client may not publish or receive this, or `access.http.acl_url` did not answer. \
         `outdated`: a retained message that came late, because the node \
         had lost contact, when the subscribers already had a newer one. `disk_low`: the publish was refused because \
         a disk is almost full (`disk.when_low`). `retained_full`: the publish was refused because there are too many \
         retained messages (`retained.max_messages`).";
    PUBLISHES_HELD: "rollcall_publishes_held_total", Counter, "times", [HOLD],
        "How often a publish, and so its client, had to wait. `lease`: the node had lost contact with the majority. \
         `link_full`: another node was too slow. `shard_busy`: a shard was too slow. `disk_low`: a disk is almost \
         full (`disk.reserve`).";
    QUEUED_MESSAGES: "rollcall_queued_messages", Gauge, "messages", [],
        "Messages in memory for connected clients that do not read them as fast as they arrive.";
    MESSAGES_FORWARDED: "rollcall_messages_forwarded_total", Counter, "messages", [], "Messages sent to other nodes.";
    MESSAGES_PASSED_ON: "rollcall_messages_passed_on_total", Counter, "messages", [],
        "Messages of shared subscriptions that went to another member, because the first one had left or was too slow.";
}
"Queues of persistent sessions" {
    INBOXES: "rollcall_inboxes", Gauge, "inboxes", [],
        "Inboxes in the shards that this node leads. Here and below, the sum over all nodes is the number in the \
         cluster.";
    INBOX_MESSAGES: "rollcall_inbox_messages", Gauge, "messages", [],
        "Messages in these inboxes, and retained ones. A message for several sessions counts once.";
    INBOX_BYTES: "rollcall_inbox_bytes", Gauge, "bytes", [], "The size of these messages, in memory and on disk.";
    RETAINED: "rollcall_retained_messages", Gauge, "messages", [], "Retained messages in the same shards.";
    INBOX_SPILLED: "rollcall_inbox_spilled_total", Counter, "messages", [],
        "Messages that this node has moved from memory to disk (`inbox.memory`).";
}
"Sinks and bridges" {
    SINK_LAG: "rollcall_sink_lag_events", Gauge, "events", [SINK],
        "Events or messages that the sink has not reached yet. The same on every node.";
    SINK_LAG_SECONDS: "rollcall_sink_lag_seconds", Gauge, "seconds", [SINK],
        "How long the oldest of them has waited. The same on every node.";
    SINK_QUEUE: "rollcall_sink_queue_ratio", Gauge, "", [SINK],
        "How much of `sinks.max_messages` or `sinks.max_bytes` is used, from 0 to 1. The same on every node.";
    SINK_PAUSED: "rollcall_sink_paused", Gauge, "", [SINK],
        "1 while the sink is paused or switched off. The same on every node.";
    SINK_RECEIVED: "rollcall_sink_received_messages_total", Counter, "messages", [SINK],
        "Messages that a bridge on this node has brought in.";
    SINK_WAITING: "rollcall_sink_waiting_events", Gauge, "events", [SINK],
        "Events that did not arrive and wait for another attempt, and later events that wait for them. The same on \
         every node.";
    SINK_DEAD: "rollcall_sink_dead_letters", Gauge, "events", [SINK],
        "Events that were given up. The same on every node.";
    SINK_MISSED: "rollcall_sink_missed_events", Gauge, "events", [SINK],
        "Events that had already been removed from the log when their turn came, and messages that were dropped. \
         The same on every node.";
    SINK_FAILING: "rollcall_sink_failing", Gauge, "", [SINK],
        "1 while the sink accepts no events. The same on every node.";
    SINK_EVENTS: "rollcall_sink_events_total", Counter, "events", [SINK],
        "Events and messages from this node that have arrived.";
    SINK_FAILURES: "rollcall_sink_failures_total", Counter, "times", [SINK],
        "Requests from this node that have failed.";
}
"Raft" {
    RAFT_LEADER: "rollcall_raft_leader", Gauge, "", [GROUP],
        "1 if this node leads the group and a majority follows it; else 0.";
    RAFT_FOLLOWING: "rollcall_raft_following", Gauge, "", [GROUP],
        "1 if another node leads the group, and this one has just heard from it; else 0.";
    RAFT_VOTERS: "rollcall_raft_voters", Gauge, "nodes", [GROUP], "How many nodes vote in the group.";
    RAFT_TERM: "rollcall_raft_term", Gauge, "terms", [GROUP], "The current term. It rises with each election.";
    RAFT_LAST: "rollcall_raft_last_index", Gauge, "entries", [GROUP], "The index of the last entry in this node's log.";
    RAFT_APPLIED: "rollcall_raft_applied_index", Gauge, "entries", [GROUP],
        "The index of the last entry that this node has applied.";
    RAFT_LAG: "rollcall_raft_follower_lag_entries", Gauge, "entries", [GROUP, NODE],
        "How many entries another member still lacks. Only the leader of the group reports this.";
    RAFT_SNAPSHOT: "rollcall_raft_snapshot_index", Gauge, "entries", [GROUP],
        "The index of the last entry in the newest snapshot on this node.";
    RAFT_SNAPSHOT_BYTES: "rollcall_raft_snapshot_bytes", Gauge, "bytes", [GROUP], "The size of this snapshot on disk.";
    RAFT_COMMIT_SECONDS: "rollcall_raft_commit_seconds", SECONDS, "seconds", [LOG],
        "Time from sending a batch of commands to the leader until a majority has it on disk and it is applied.";
    RAFT_BATCH_COMMANDS: "rollcall_raft_batch_commands", COMMANDS, "commands", [LOG],
        "Commands in one batch from this node.";
    LOG_SYNC_SECONDS: "rollcall_log_sync_seconds", SECONDS, "seconds", [],
        "Time that the disk takes to make the write-ahead log durable.";
    LOG_WRITTEN: "rollcall_log_written_bytes_total", Counter, "bytes", [], "Bytes written to the write-ahead log.";
    LOG_QUEUED: "rollcall_log_queued_bytes", Gauge, "bytes", [], "Bytes that wait for the disk.";
    LOG_WAITING: "rollcall_log_sync_waiting_seconds", Gauge, "seconds", [],
        "For how long the current sync has been waiting for the disk. It is sampled eight times in each `cluster.route_lease`.";
    LOG_DISK: "rollcall_log_disk_bytes", Gauge, "bytes", [], "The size of the write-ahead log on disk.";
}
"Links between nodes" {
    PEER_SILENCE: "rollcall_peer_silence_seconds", Gauge, "seconds", [NODE],
        "How long ago another node, which is up, answered this one for the last time. It is asked twice in each \
         `cluster.route_lease`.";
    PEER_UNANSWERED: "rollcall_peer_unanswered_total", Counter, "questions", [NODE],
        "Questions that the other node did not answer, or too late.";
    PEER_CLOCK: "rollcall_peer_clock_ahead_seconds", Gauge, "seconds", [NODE],
        "How far the wall clock of another node is ahead of this node's. No expiry depends on it.";
    LINK_WAITING: "rollcall_link_waiting_messages", Gauge, "messages", [NODE],
        "Messages for another node that it has not acknowledged yet, sent or not. There are never more than \
         `cluster.link_window`.";
    LINK_STALLED: "rollcall_link_stalled_seconds", Gauge, "seconds", [NODE],
        "For how long another node has acknowledged none of the messages that wait for it. 0 if none wait.";
    LINK_SECONDS: "rollcall_link_ack_seconds", SECONDS, "seconds", [],
        "Time from giving a message to a link until the other node has acknowledged it. One message in 64 is measured.";
}
"The process" {
    PROCESS_CPU: "process_cpu_seconds_total", Counter, "seconds", [], "CPU time, user and system together.";
    PROCESS_RESIDENT: "process_resident_memory_bytes", Gauge, "bytes", [], "Resident memory.";
    PROCESS_VIRTUAL: "process_virtual_memory_bytes", Gauge, "bytes", [], "Virtual memory.";
    PROCESS_FDS: "process_open_fds", Gauge, "descriptors", [], "Open file descriptors. Each client needs one.";
    PROCESS_MAX_FDS: "process_max_fds", Gauge, "descriptors", [],
        "How many file descriptors may be open (`ulimit -n`).";
    PROCESS_THREADS: "process_threads", Gauge, "threads", [], "Running threads.";
    PROCESS_START: "process_start_time_seconds", Gauge, "seconds", [],
        "When the process was started, in seconds since 1970.";
    ALLOCATOR_COMMITTED: "rollcall_allocator_committed_bytes", Gauge, "bytes", [],
        "Memory that the allocator holds: what is in use, and what it keeps to use again.";
    ALLOCATOR_PEAK: "rollcall_allocator_peak_bytes", Gauge, "bytes", [],
        "The most memory that the allocator has ever held.";
}
}
