//! Declares every exported metric. Help texts, histogram buckets and `docs/reference/metrics.md` are derived from this
//! table.
//!
//! Names resemble those of EMQX, with the suffixes and base units of Prometheus.

use super::metric::{LabelSpec, LabelValues, MetricKind, MetricSpec};

const fn label(name: &'static str, values: LabelValues) -> LabelSpec {
    LabelSpec { name, values }
}

const CERT_LABEL: LabelSpec =
    label("cert", LabelValues::Dynamic("listeners with TLS, and `cluster` for the links between nodes"));
const RAFT_GROUP_LABEL: LabelSpec = label("group", LabelValues::Dynamic("Raft groups: `roster` and `shard-…`"));
const LEASE_LABEL: LabelSpec = label("lease", LabelValues::Fixed(&["route", "node"]));
const LISTENER_LABEL: LabelSpec = label("listener", LabelValues::Dynamic("listeners"));
const RAFT_LOG_LABEL: LabelSpec = label("log", LabelValues::Fixed(&["roster", "shard"]));
const NODE_LABEL: LabelSpec = label("node", LabelValues::Dynamic("other nodes"));
const PRESENCE_GROUP_LABEL: LabelSpec = label("group", LabelValues::Dynamic("presence groups"));
const PRESENCE_STATE_LABEL: LabelSpec = label("state", LabelValues::Fixed(&["online", "offline"]));
const QOS_LABEL: LabelSpec = label("qos", LabelValues::Fixed(&["0", "1", "2"]));
const DISCONNECT_REASON_LABEL: LabelSpec = label("reason", LabelValues::DisconnectReasons);
const SHARED_GROUP_LABEL: LabelSpec =
    label("group", LabelValues::Dynamic("share names of the first 2,000 queues, declared ones first"));
const TENANT_LABEL: LabelSpec = label("tenant", LabelValues::Dynamic("declared tenants"));
const TENANT_QUOTA_LABEL: LabelSpec = label("quota", LabelValues::Dynamic("[quotas](../guides/tenants.md#quotas)"));
const SINK_LABEL: LabelSpec = label("sink", LabelValues::Dynamic("sinks"));
const SOURCE_LABEL: LabelSpec = label("source", LabelValues::Fixed(&["client", "node"]));
const NODE_STATE_LABEL: LabelSpec =
    label("state", LabelValues::Fixed(&["up", "draining", "stopped", "down", "unknown"]));
const VERSION_LABEL: LabelSpec = label("version", LabelValues::Dynamic("program's version"));
const DROP_REASON_LABEL: LabelSpec = label(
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
        "tenant_quota",
        "publisher_closed",
        "session_ended",
        "cancelled",
        "refused",
        "damaged",
        "delay_refused",
    ]),
);
const HANDSHAKE_REASON_LABEL: LabelSpec = label(
    "reason",
    LabelValues::Fixed(&[
        "closed",
        "proxy_untrusted",
        "proxy_missing",
        "proxy_invalid",
        "proxy_unexpected",
        "tls_missing",
        "tls_unexpected",
        "tls_incompatible",
        "tls_aborted",
        "server_certificate",
        "client_certificate",
        "websocket",
        "http_unexpected",
        "timeout",
    ]),
);
const WARNING_KIND_LABEL: LabelSpec = label("about", LabelValues::Dynamic("[health conditions](health.md)"));
const HOLD_REASON_LABEL: LabelSpec =
    label("reason", LabelValues::Fixed(&["lease", "link_full", "shard_busy", "disk_low", "memory_low"]));
const MEMORY_PURPOSE_LABEL: LabelSpec =
    label("purpose", LabelValues::Fixed(&["stored_messages", "route_cache", "sessions", "client_buffers", "other"]));

/// Buckets for latencies, from a fraction of a millisecond up to the longest timeouts.
const LATENCY_HISTOGRAM: MetricKind = MetricKind::Histogram(&[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
]);
/// Buckets for the number of commands in a Raft batch.
const BATCH_SIZE_HISTOGRAM: MetricKind =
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
"Node health" {
    BUILD_INFO: "rollcall_build_info", Gauge, "", [VERSION_LABEL], "Always 1.";
    READY: "rollcall_ready", Gauge, "", [], "1 while this node accepts clients, as `/readyz` reports.";
    HEALTH_WARNINGS: "rollcall_health_warnings", Gauge, "warnings", [WARNING_KIND_LABEL],
        "Health warnings about this node, its clients and the whole cluster. Combine nodes with `max`.";
    DISK_FAILED: "rollcall_disk_failed", Gauge, "", [],
        "1 after a disk failure. The node serves no clients, and exits after `node.exit_delay`.";
    DAMAGED: "rollcall_damaged_parts", Gauge, "parts", [],
        "How many of this node's log, event log, snapshots and message files are corrupt and not yet repaired.";
    DAMAGE_FOUND: "rollcall_damage_found_timestamp_seconds", Gauge, "seconds", [],
        "Unix time when this node last found corrupt or missing data, or 0 if it has not since startup.";
    REPAIRS: "rollcall_repairs_total", Counter, "times", [], "Repairs of corrupt or missing data.";
    DAMAGED_EVENTS_LOST: "rollcall_damaged_events_lost_total", Counter, "events", [],
        "Stored events that this node gave up, because they or later ones were damaged on every node.";
    SET_ASIDE_DELETED: "rollcall_set_aside_deleted_total", Counter, "times", [],
        "Folders in `set-aside/` that were deleted because the disk was almost full.";
    LOG_LINES_DROPPED: "rollcall_log_lines_dropped_total", Counter, "lines", [],
        "Log lines that could not be written to standard error, were dropped while 1 MiB of them waited for its reader, \
        or were about clients and came too often.";
    MEMORY_LIMIT: "rollcall_memory_limit_bytes", Gauge, "bytes", [], "`node.max_memory`, as set or detected.";
    MEMORY_USED: "rollcall_memory_used_bytes", Gauge, "bytes", [MEMORY_PURPOSE_LABEL],
        "Memory that counts against the limit. The sum is measured, and its division is estimated.";
    MEMORY_PRESSURE: "rollcall_memory_pressure", Gauge, "", [],
        "0: normal. 1: caches shrink. 2: the largest users are held back. 3: connections are refused.";
    MEMORY_DISCONNECTS: "rollcall_memory_disconnects_total", Counter, "connections", [],
        "Connections that were closed to free their buffers.";
    STATE_USED: "rollcall_state_used_bytes", Gauge, "bytes", [],
        "What sessions, subscriptions, wills, retained topics and the registry are charged.";
    STATE_BUDGET: "rollcall_state_budget_bytes", Gauge, "bytes", [],
        "What the memory and the disk of the smallest node allow for them.";
    DISK_FREE: "rollcall_disk_free_bytes", Gauge, "bytes", [], "Free space on the data disk.";
    DISK_RESERVE: "rollcall_disk_reserve_bytes", Gauge, "bytes", [],
        "Space that must stay free: `disk.reserve`, or a quarter of a small disk. Below it, the node stores \
        nothing that it can refuse.";
    DISK_LOW: "rollcall_disk_low", Gauge, "", [],
        "1 once free space is below the reserve, until it is an eighth above it.";
    LEASE_REMAINING: "rollcall_lease_remaining_seconds", Gauge, "seconds", [LEASE_LABEL],
        "How long this node may keep routing messages (`route`) or keep its clients (`node`) without a response \
        from the roster's leader.";
    MAJORITY_SILENCE: "rollcall_majority_silence_seconds", Gauge, "seconds", [],
        "Time since a majority last responded, or 0 if within `cluster.route_lease`. This node's view of the \
        cluster is that stale.";
    FENCES: "rollcall_fences_total", Counter, "times", [],
        "Times this node closed all connections because no majority renewed its lease.";
    CERT_EXPIRY: "rollcall_cert_expiry_timestamp_seconds", Gauge, "seconds", [CERT_LABEL],
        "Unix time when the certificate in use expires.";
    CERT_RELOAD_FAILING: "rollcall_cert_reload_failing", Gauge, "", [CERT_LABEL],
        "1 while the certificate's files are unreadable or invalid, so that the previous one stays in use.";
}
"Connections and sessions" {
    LIVE_CONNECTIONS: "rollcall_live_connections", Gauge, "connections", [LISTENER_LABEL],
        "Open connections, including those that have not sent CONNECT yet.";
    ACCEPTED_SOCKETS: "rollcall_accepted_sockets_total", Counter, "sockets", [LISTENER_LABEL], "Accepted connections.";
    REFUSED_SOCKETS: "rollcall_refused_sockets_total", Counter, "sockets", [LISTENER_LABEL],
        "Connections closed before MQTT began: the listener or the memory was full, or TLS, WebSocket or the PROXY protocol \
        failed.";
    HANDSHAKE_FAILURES: "rollcall_handshake_failures_total", Counter, "sockets", [LISTENER_LABEL, HANDSHAKE_REASON_LABEL],
        "Failed PROXY, TLS and WebSocket handshakes, and those that the listener does not expect. Health checks count \
        as `closed`.";
    CLIENT_CONNECTED: "rollcall_client_connected_total", Counter, "connections", [], "Accepted CONNECTs.";
    CLIENT_REFUSED: "rollcall_client_refused_total", Counter, "connections", [DISCONNECT_REASON_LABEL],
        "Connections that ended before their CONNECT was accepted.";
    CLIENT_DISCONNECTED: "rollcall_client_disconnected_total", Counter, "connections", [DISCONNECT_REASON_LABEL],
        "Connections that ended after their CONNECT was accepted, with the event's reason.";
    TIMEOUTS_WITH_GRACE: "rollcall_client_timeouts_with_grace_total", Counter, "connections", [],
        "The keep alive timeouts of clients in a presence group that has a `grace`. Such clients are expected to fall silent.";
    SESSION_CREATED: "rollcall_session_created_total", Counter, "sessions", [], "New sessions.";
    SESSION_RESUMED: "rollcall_session_resumed_total", Counter, "sessions", [], "Resumed sessions.";
    SESSION_TAKENOVER: "rollcall_session_takenover_total", Counter, "sessions", [],
        "Sessions of this node's clients taken over by a newer connection on any node.";
    CONNECT_SECONDS: "rollcall_connect_seconds", LATENCY_HISTOGRAM, "seconds", [], "Time from a CONNECT to its CONNACK.";
    SUBSCRIBE_SECONDS: "rollcall_subscribe_seconds", LATENCY_HISTOGRAM, "seconds", [],
        "Time from a SUBSCRIBE to its SUBACK, by when every node has the subscription.";
    EVENT_FOLLOWERS: "rollcall_event_followers", Gauge, "streams", [], "Open HTTP event streams.";
    REFUSAL_EVENTS_DROPPED: "rollcall_refusal_events_dropped_total", Counter, "events", [],
        "Refused connections without an event, because of `events.refusal_rate`.";
    DEVICE_REPORTS_DROPPED: "rollcall_device_reports_dropped_total", Counter, "reports", [],
        "Firmware reports dropped because of `devices.max_pending_reports`.";
}
"Cluster totals (identical on every node)" {
    CLUSTER_CONNECTIONS: "rollcall_cluster_connections", Gauge, "connections", [],
        "Connections that count towards the limit. Absent on a node without a majority.";
    CLUSTER_CONNECTIONS_LIMIT: "rollcall_cluster_connections_limit", Gauge, "connections", [],
        "The connection limit. Absent if there is none.";
    CLUSTER_SESSIONS: "rollcall_cluster_sessions", Gauge, "sessions", [],
        "Sessions, connected or not. Absent on a node without a majority.";
    CLUSTER_TOLERATED_FAILURES: "rollcall_cluster_tolerated_failures", Gauge, "nodes", [],
        "How many more nodes may fail before a Raft group loses its majority. Absent on a node without a majority.";
    CLUSTER_NODES: "rollcall_cluster_nodes", Gauge, "nodes", [NODE_STATE_LABEL],
        "Cluster members. `unknown`: the node was up, but does not respond to this one.";
    EVENTS_SEQ: "rollcall_events_seq", Gauge, "events", [], "The `seq` of the last event that this node has applied.";
}
"Client traffic" {
    PACKETS_RECEIVED: "rollcall_packets_received_total", Counter, "packets", [], "MQTT packets read.";
    PACKETS_SENT: "rollcall_packets_sent_total", Counter, "packets", [], "MQTT packets written.";
    BYTES_RECEIVED: "rollcall_bytes_received_total", Counter, "bytes", [], "Bytes read from clients.";
    BYTES_SENT: "rollcall_bytes_sent_total", Counter, "bytes", [], "Bytes written to clients.";
    MESSAGES_RECEIVED: "rollcall_messages_received_total", Counter, "messages", [QOS_LABEL], "Messages published by clients.";
    MESSAGES_SENT: "rollcall_messages_sent_total", Counter, "messages", [QOS_LABEL], "Messages delivered to clients.";
    PAYLOAD_RECEIVED: "rollcall_payload_received_bytes_total", Counter, "bytes", [QOS_LABEL],
        "Payload bytes of published messages.";
    PAYLOAD_SENT: "rollcall_payload_sent_bytes_total", Counter, "bytes", [QOS_LABEL], "Payload bytes of delivered messages.";
    DELIVER_SECONDS: "rollcall_publish_deliver_seconds", LATENCY_HISTOGRAM, "seconds", [SOURCE_LABEL],
        "Time from a message's arrival, from a `client` or another `node`, until it is written to its first \
        subscriber. Samples one message in 64, excluding those that go through an inbox.";
    MESSAGES_DROPPED: "rollcall_messages_dropped_total", Counter, "messages", [DROP_REASON_LABEL],
        "Messages that a subscriber will not receive. `link_full`: QoS 0, for an unresponsive node with a full \
        window. `mailbox_full`, `queue_full`: the client read too slowly. `client_slow`: the same, at QoS 0. \
        `inbox_full`: `inbox.overflow` of a persistent session. `offline`: the client had just disconnected. \
        `expired`: before it could be sent. `too_large`: for this client. `no_member`: a shared subscription had no \
        member left, or its queue was deleted. \
        `forbidden`: publishing or receiving was denied, or `access.http.acl_url` did not respond. `outdated`: \
        after a loss of contact, a retained message arrived later than a newer one. `disk_low`: refused by \
        `disk.low_space_action`. `retained_full`: refused by `retained.max_messages`. \
        `tenant_quota`: refused by a quota of the tenant. \
        `publisher_closed`: unacknowledged, and still held back when the publisher's connection ended. \
        `session_ended`: queued at a clean start, expiry or purge. `cancelled`: by an operator. `refused`: a \
        persistent session answered with an error code. `damaged`: no replica could read it from its disk any more. \
        `delay_refused`: a delayed message had an invalid topic, or was beyond a limit in `delayed`.";
    MESSAGES_UNMATCHED: "rollcall_messages_unmatched_total", Counter, "messages", [],
        "Published messages that nobody got, because no subscription matched. Retained messages and receipts do not count.";
    RECEIPTS_PUBLISHED: "rollcall_receipts_published_total", Counter, "receipts", [], "Receipts that this node has published.";
    RECEIPTS_DROPPED: "rollcall_receipts_dropped_total", Counter, "receipts", [],
        "Receipts that were dropped, because their own queue, the queue of one of their consumers or a disk was full.";
    PUBLISHES_HELD: "rollcall_publishes_held_total", Counter, "times", [HOLD_REASON_LABEL],
        "Publishes delayed by backpressure. `lease`: no contact with a majority. `link_full`: a slow node. \
        `shard_busy`: a slow shard. `disk_low`: free space below `disk.reserve`. `memory_low`: near \
        `node.max_memory`.";
    QUEUED_MESSAGES: "rollcall_queued_messages", Gauge, "messages", [],
        "Messages queued in memory for connected clients that read too slowly.";
    MESSAGES_FORWARDED: "rollcall_messages_forwarded_total", Counter, "messages", [], "Messages sent to other nodes.";
    MESSAGES_PASSED_ON: "rollcall_messages_passed_on_total", Counter, "messages", [],
        "Shared-subscription messages reassigned because a member had left or was too slow, including redeliveries.";
}
"Inboxes and retained messages" {
    INBOXES: "rollcall_inboxes", Gauge, "inboxes", [],
        "Inboxes in the shards that this node leads. Sum over all nodes for the cluster's total.";
    INBOX_MESSAGES: "rollcall_inbox_messages", Gauge, "messages", [],
        "Queued, retained and delayed messages in the shards that this node leads. A message for several sessions counts \
        once.";
    INBOX_BYTES: "rollcall_inbox_bytes", Gauge, "bytes", [],
        "Size of these messages, in memory and on disk.";
    RETAINED: "rollcall_retained_messages", Gauge, "messages", [],
        "Retained messages in the shards that this node leads.";
    DELAYED: "rollcall_delayed_messages", Gauge, "messages", [],
        "Delayed messages that wait. Only the leader of shard 1 reports them, so sum over all nodes.";
    DELAYED_BYTES: "rollcall_delayed_bytes", Gauge, "bytes", [], "Size of these messages, in memory and on disk.";
    DELAYED_PUBLISHED: "rollcall_delayed_published_total", Counter, "messages", [],
        "Delayed messages that this node has published when they were due.";
    INBOX_SPILLED: "rollcall_inbox_spilled_total", Counter, "messages", [],
        "Messages that this node spilled from memory to disk (`inbox.max_memory`).";
}
"Shared subscriptions" {
    SHARED_GROUP_QUEUED: "rollcall_shared_group_queued", Gauge, "messages", [SHARED_GROUP_LABEL],
        "Unacknowledged messages in a group's queues. Identical on every node; absent if a shard cannot be read.";
    SHARED_GROUP_OLDEST_AGE: "rollcall_shared_group_oldest_age_seconds", Gauge, "seconds", [SHARED_GROUP_LABEL],
        "Age of the oldest of these messages, or 0.";
    SHARED_GROUP_ONLINE: "rollcall_shared_group_online_members", Gauge, "clients", [SHARED_GROUP_LABEL],
        "Connected members. Identical on every node.";
    SHARED_DEAD_LETTERS: "rollcall_shared_dead_letters_total", Counter, "messages", [],
        "Messages that became dead letters on this node.";
    SHARED_GROUP_DEAD_LETTERS: "rollcall_shared_group_stored_dead_letters", Gauge, "messages", [SHARED_GROUP_LABEL],
        "Dead letters that a group keeps. Identical on every node; absent if a shard cannot be read.";
    SHARED_REJECTED: "rollcall_shared_rejected_total", Counter, "messages", [],
        "Publishes on this node that a full queue rejected.";
    SHARED_GROUPS_WITHOUT_QUEUE: "rollcall_shared_groups_without_queue", Gauge, "groups", [],
        "Groups with a persistent member that a limit has left without a queue. Identical on every node.";
}
"Sinks and bridges" {
    SINK_LAG: "rollcall_sink_lag_events", Gauge, "events", [SINK_LABEL],
        "Events or messages that the sink has not reached yet. Identical on every node.";
    SINK_LAG_SECONDS: "rollcall_sink_lag_seconds", Gauge, "seconds", [SINK_LABEL],
        "Age of the oldest event or message that the sink has not reached. Identical on every node.";
    SINK_QUEUE: "rollcall_sink_queue_ratio", Gauge, "", [SINK_LABEL],
        "Used fraction of `sinks.max_messages` or `sinks.max_bytes`, from 0 to 1. Identical on every node.";
    SINK_PAUSED: "rollcall_sink_paused", Gauge, "", [SINK_LABEL],
        "1 while the sink is paused or disabled. Identical on every node.";
    SINK_RECEIVED: "rollcall_sink_received_messages_total", Counter, "messages", [SINK_LABEL],
        "Messages received by a bridge on this node.";
    SINK_MATCHED: "rollcall_sink_matched_total", Counter, "events", [SINK_LABEL],
        "Messages and events that matched the sink's condition on this node.";
    SINK_CONDITION_ERRORS: "rollcall_sink_condition_errors_total", Counter, "events", [SINK_LABEL],
        "Messages and events that this node did not send because the sink's condition could not be evaluated.";
    SINK_WAITING: "rollcall_sink_waiting_events", Gauge, "events", [SINK_LABEL],
        "Events waiting for a retry, and later events blocked by them. Identical on every node.";
    SINK_DEAD: "rollcall_sink_dead_letters", Gauge, "events", [SINK_LABEL],
        "Events kept as dead letters. Identical on every node.";
    SINK_MISSED: "rollcall_sink_missed_events", Gauge, "events", [SINK_LABEL],
        "Events deleted from the log before their delivery, and dropped messages. Identical on every node.";
    SINK_FAILING: "rollcall_sink_failing", Gauge, "", [SINK_LABEL],
        "1 while the sink accepts no events. Identical on every node.";
    SINK_EVENTS: "rollcall_sink_events_total", Counter, "events", [SINK_LABEL],
        "Events and messages that this node delivered.";
    SINK_FAILURES: "rollcall_sink_failures_total", Counter, "times", [SINK_LABEL], "Failed requests from this node.";
}
"Raft" {
    RAFT_LEADER: "rollcall_raft_leader", Gauge, "", [RAFT_GROUP_LABEL],
        "1 if this node leads the group and a majority follows it.";
    RAFT_FOLLOWING: "rollcall_raft_following", Gauge, "", [RAFT_GROUP_LABEL],
        "1 if this node has recently heard from another node that leads the group.";
    RAFT_VOTERS: "rollcall_raft_voters", Gauge, "nodes", [RAFT_GROUP_LABEL], "Voters in the group.";
    RAFT_TERM: "rollcall_raft_term", Gauge, "terms", [RAFT_GROUP_LABEL], "The current term, which rises with each election.";
    RAFT_LAST: "rollcall_raft_last_index", Gauge, "entries", [RAFT_GROUP_LABEL], "Index of the last entry in this node's log.";
    RAFT_APPLIED: "rollcall_raft_applied_index", Gauge, "entries", [RAFT_GROUP_LABEL],
        "Index of the last entry that this node has applied.";
    RAFT_LAG: "rollcall_raft_follower_lag_entries", Gauge, "entries", [RAFT_GROUP_LABEL, NODE_LABEL],
        "Entries that another member still lacks. Only the group's leader reports it.";
    RAFT_SNAPSHOT: "rollcall_raft_snapshot_index", Gauge, "entries", [RAFT_GROUP_LABEL],
        "Index of the last entry in this node's newest snapshot.";
    RAFT_PURGED: "rollcall_raft_purged_index", Gauge, "entries", [RAFT_GROUP_LABEL],
        "Index of the last entry that this node has deleted from its log. A follower that lacks it needs a snapshot.";
    RAFT_SNAPSHOT_BYTES: "rollcall_raft_snapshot_bytes", Gauge, "bytes", [RAFT_GROUP_LABEL],
        "Size of the newest snapshot on disk, without the files of messages that it refers to.";
    RAFT_COMMIT_SECONDS: "rollcall_raft_commit_seconds", LATENCY_HISTOGRAM, "seconds", [RAFT_LOG_LABEL],
        "Time from sending a batch to the leader until it is durable on a majority and applied.";
    RAFT_BATCH_COMMANDS: "rollcall_raft_batch_commands", BATCH_SIZE_HISTOGRAM, "commands", [RAFT_LOG_LABEL],
        "Commands per batch from this node.";
    LOG_SYNC_SECONDS: "rollcall_log_sync_seconds", LATENCY_HISTOGRAM, "seconds", [], "Time to sync the write-ahead log to disk.";
    LOG_WRITTEN: "rollcall_log_written_bytes_total", Counter, "bytes", [], "Bytes written to the write-ahead log.";
    LOG_QUEUED: "rollcall_log_queued_bytes", Gauge, "bytes", [], "Bytes waiting to be written to the write-ahead log.";
    LOG_WAITING: "rollcall_log_sync_waiting_seconds", Gauge, "seconds", [],
        "How long the current sync has been running. Sampled eight times per `cluster.route_lease`.";
    LOG_DISK: "rollcall_log_disk_bytes", Gauge, "bytes", [], "Size of the write-ahead log on disk.";
}
"Presence" {
    GROUP_CLIENTS: "rollcall_group_clients", Gauge, "clients", [PRESENCE_GROUP_LABEL, PRESENCE_STATE_LABEL],
        "Members of a presence group in the whole cluster. Every node reports the same numbers.";
    GROUP_DISCONNECTS: "rollcall_group_disconnects_total", Counter, "connections",
        [PRESENCE_GROUP_LABEL, DISCONNECT_REASON_LABEL],
        "Ended connections of a presence group's members. One node counts each: a survivor, if its own has died.";
    GROUP_MESSAGES_RECEIVED: "rollcall_group_messages_received_total", Counter, "messages", [PRESENCE_GROUP_LABEL],
        "Messages received from a presence group's members.";
    GROUP_MESSAGES_SENT: "rollcall_group_messages_sent_total", Counter, "messages", [PRESENCE_GROUP_LABEL],
        "Messages sent to a presence group's members.";
    PRESENCE_DISK: "rollcall_presence_disk_bytes", Gauge, "bytes", [], "Size of the presence history on disk.";
    PRESENCE_CUT: "rollcall_presence_cut_timestamp_seconds", Gauge, "seconds", [],
        "When presence history was last dropped before its retention, since the Unix epoch. 0 if none was.";
    PRESENCE_LAG: "rollcall_presence_lag_events", Gauge, "events", [],
        "Events that are not in the presence history yet. They are written every five seconds, and in a burst every minute.";
}
"Tenants" {
    TENANT_USAGE: "rollcall_tenant_usage", Gauge, "that of the quota", [TENANT_LABEL, TENANT_QUOTA_LABEL],
        "What a tenant uses in the whole cluster, such as its connections for `max_connections`. Every node reports the \
        same numbers.";
    TENANT_QUOTA: "rollcall_tenant_quota", Gauge, "that of the quota", [TENANT_LABEL, TENANT_QUOTA_LABEL],
        "The quota that is in force. Absent if there is none.";
    TENANT_REFUSALS: "rollcall_tenant_refusals_total", Counter, "requests", [TENANT_LABEL, TENANT_QUOTA_LABEL],
        "Connects, subscriptions and publishes that a quota has refused. `tenant` is empty for those that are not declared.";
}
"Links between nodes" {
    PEER_SILENCE: "rollcall_peer_silence_seconds", Gauge, "seconds", [NODE_LABEL],
        "Time since another node that is up last responded. It is probed twice per `cluster.route_lease`.";
    PEER_UNANSWERED: "rollcall_peer_unanswered_total", Counter, "questions", [NODE_LABEL],
        "Probes to which the other node responded late or never.";
    PEER_CLOCK: "rollcall_peer_clock_ahead_seconds", Gauge, "seconds", [NODE_LABEL],
        "How far another node's wall clock is ahead of this node's. No expiry depends on it.";
    LINK_WAITING: "rollcall_link_waiting_messages", Gauge, "messages", [NODE_LABEL],
        "Unacknowledged messages for another node, sent or not. At most `cluster.link_window`.";
    LINK_STALLED: "rollcall_link_stalled_seconds", Gauge, "seconds", [NODE_LABEL],
        "How long another node has acknowledged none of its pending messages, or 0 if there are none.";
    LINK_SECONDS: "rollcall_link_ack_seconds", LATENCY_HISTOGRAM, "seconds", [],
        "Time from queuing a message on a link until its acknowledgement. Samples one message in 64.";
}
"Process" {
    PROCESS_CPU: "process_cpu_seconds_total", Counter, "seconds", [], "User and system CPU time.";
    PROCESS_RESIDENT: "process_resident_memory_bytes", Gauge, "bytes", [], "Resident memory.";
    PROCESS_VIRTUAL: "process_virtual_memory_bytes", Gauge, "bytes", [], "Virtual memory.";
    PROCESS_FDS: "process_open_fds", Gauge, "descriptors", [], "Open file descriptors. Each client needs one.";
    PROCESS_MAX_FDS: "process_max_fds", Gauge, "descriptors", [], "Maximum open file descriptors (`ulimit -n`).";
    PROCESS_THREADS: "process_threads", Gauge, "threads", [], "Running threads.";
    PROCESS_START: "process_start_time_seconds", Gauge, "seconds", [], "Unix time when the process started.";
    ALLOCATOR_COMMITTED: "rollcall_allocator_committed_bytes", Gauge, "bytes", [],
        "Memory that the allocator holds, in use or kept for reuse.";
    ALLOCATOR_PEAK: "rollcall_allocator_peak_bytes", Gauge, "bytes", [], "Peak memory that the allocator has held.";
}
}
