//! Handles for the metrics that are updated as events happen. Client traffic is counted in `traffic` instead.
//!
//! The handles are created at startup, so that every series exists with the value 0.

use metrics::{Counter, Gauge, Histogram};
use rollcall_cluster::meters::RaftGroupMetrics;
use rollcall_proto::reason::DisconnectReason;

use crate::probe::LatencyProbe;
use crate::{MetricSpec, table};

/// The metric handles that connections and the router update. `table` describes each metric.
pub struct BrokerMeters {
    pub dropped: DropCounters,
    /// Publishes delayed because the route lease had expired.
    pub held_lease: Counter,
    /// Publishes delayed because the link to another node was full.
    pub held_link: Counter,
    /// Publishes delayed because a shard was busy.
    pub held_shard: Counter,
    /// Publishes delayed because a disk was almost full.
    pub held_disk: Counter,
    /// Reads after which a client was paused, because memory was short.
    pub held_memory: Counter,
    /// Connections that were closed to free their buffers.
    pub memory_disconnects: Counter,
    /// Messages in memory for connected clients.
    pub queued: Gauge,
    /// Messages sent to other nodes.
    pub forwarded: Counter,
    /// Shared-subscription messages that were reassigned to another member.
    pub reassigned: Counter,
    pub unmatched: Counter,
    pub receipts_published: Counter,
    pub receipts_dropped: Counter,
    pub delayed_published: Counter,
    /// Samples the time from a message's arrival to its first delivery.
    pub delivery_latency: LatencyProbe,
    /// Accepted CONNECTs.
    pub connected: Counter,
    /// Connections that ended before their CONNECT was accepted.
    pub refused: ReasonCounters,
    /// Connections that ended after their CONNECT was accepted.
    pub disconnected: ReasonCounters,
    pub session_created: Counter,
    pub session_resumed: Counter,
    pub session_takenover: Counter,
    pub refusal_events_dropped: Counter,
    pub connect_seconds: Histogram,
    pub subscribe_seconds: Histogram,
}

/// The counters of `rollcall_messages_dropped_total` for each reason except those that only the shards count.
pub struct DropCounters {
    pub link_full: Counter,
    pub mailbox_full: Counter,
    pub client_slow: Counter,
    pub queue_full: Counter,
    pub offline: Counter,
    pub expired: Counter,
    pub too_large: Counter,
    pub no_member: Counter,
    pub forbidden: Counter,
    pub outdated: Counter,
    pub disk_low: Counter,
    pub retained_full: Counter,
    pub tenant_quota: Counter,
    pub publisher_closed: Counter,
    pub refused: Counter,
    pub delay_refused: Counter,
}

/// A counter for each [`DisconnectReason`].
pub struct ReasonCounters(Vec<(DisconnectReason, Counter)>);

impl ReasonCounters {
    fn new(metric: &MetricSpec) -> Self {
        ReasonCounters(
            DisconnectReason::ALL.iter().map(|reason| (*reason, metric.counter(&[reason.as_str()]))).collect(),
        )
    }

    pub fn increment(&self, reason: DisconnectReason) {
        self.0.iter().filter(|(counted, _)| *counted == reason).for_each(|(_, counter)| counter.increment(1));
    }
}

impl BrokerMeters {
    /// Registers all handles. Call this after the recorder is installed: handles created earlier record nothing.
    pub fn new() -> Self {
        BrokerMeters {
            dropped: DropCounters::new(),
            held_lease: table::PUBLISHES_HELD.counter(&["lease"]),
            held_link: table::PUBLISHES_HELD.counter(&["link_full"]),
            held_shard: table::PUBLISHES_HELD.counter(&["shard_busy"]),
            held_disk: table::PUBLISHES_HELD.counter(&["disk_low"]),
            held_memory: table::PUBLISHES_HELD.counter(&["memory_low"]),
            memory_disconnects: table::MEMORY_DISCONNECTS.counter(&[]),
            queued: table::QUEUED_MESSAGES.gauge(&[]),
            forwarded: table::MESSAGES_FORWARDED.counter(&[]),
            reassigned: table::MESSAGES_PASSED_ON.counter(&[]),
            unmatched: table::MESSAGES_UNMATCHED.counter(&[]),
            delayed_published: table::DELAYED_PUBLISHED.counter(&[]),
            receipts_published: table::RECEIPTS_PUBLISHED.counter(&[]),
            receipts_dropped: table::RECEIPTS_DROPPED.counter(&[]),
            delivery_latency: LatencyProbe::new(
                ["client", "node"].map(|source| table::DELIVER_SECONDS.histogram(&[source])),
            ),
            connected: table::CLIENT_CONNECTED.counter(&[]),
            refused: ReasonCounters::new(&table::CLIENT_REFUSED),
            disconnected: ReasonCounters::new(&table::CLIENT_DISCONNECTED),
            session_created: table::SESSION_CREATED.counter(&[]),
            session_resumed: table::SESSION_RESUMED.counter(&[]),
            session_takenover: table::SESSION_TAKENOVER.counter(&[]),
            refusal_events_dropped: table::REFUSAL_EVENTS_DROPPED.counter(&[]),
            connect_seconds: table::CONNECT_SECONDS.histogram(&[]),
            subscribe_seconds: table::SUBSCRIBE_SECONDS.histogram(&[]),
        }
    }
}

impl DropCounters {
    fn new() -> Self {
        let dropped = |reason| table::MESSAGES_DROPPED.counter(&[reason]);
        DropCounters {
            link_full: dropped("link_full"),
            mailbox_full: dropped("mailbox_full"),
            client_slow: dropped("client_slow"),
            queue_full: dropped("queue_full"),
            offline: dropped("offline"),
            expired: dropped("expired"),
            too_large: dropped("too_large"),
            no_member: dropped("no_member"),
            forbidden: dropped("forbidden"),
            outdated: dropped("outdated"),
            disk_low: dropped("disk_low"),
            retained_full: dropped("retained_full"),
            delay_refused: dropped("delay_refused"),
            tenant_quota: dropped("tenant_quota"),
            publisher_closed: dropped("publisher_closed"),
            refused: dropped("refused"),
        }
    }
}

impl Default for BrokerMeters {
    fn default() -> Self {
        BrokerMeters::new()
    }
}

/// Counts that a quota has refused something. `tenant` is empty unless it is declared.
pub fn count_tenant_refusal(tenant: &str, quota: &str) {
    table::TENANT_REFUSALS.counter(&[tenant, quota]).increment(1);
}

/// Registers the handles that the cluster crate updates. The certificate gauges only exist if `has_certificate`,
/// that is, with `cluster.tls`.
pub fn cluster_meters(has_certificate: bool) -> rollcall_cluster::meters::ClusterMetrics {
    let group_meters = |log: &str| RaftGroupMetrics {
        commit_latency: table::RAFT_COMMIT_SECONDS.histogram(&[log]),
        batch_size: table::RAFT_BATCH_COMMANDS.histogram(&[log]),
    };
    let certificate_gauge =
        |metric: &crate::MetricSpec| if has_certificate { metric.gauge(&["cluster"]) } else { Gauge::noop() };
    rollcall_cluster::meters::ClusterMetrics {
        fences: table::FENCES.counter(&[]),
        certificate_expiry: certificate_gauge(&table::CERT_EXPIRY),
        certificate_reload_failing: certificate_gauge(&table::CERT_RELOAD_FAILING),
        inbox_dropped: table::MESSAGES_DROPPED.counter(&["inbox_full"]),
        inbox_expired: table::MESSAGES_DROPPED.counter(&["expired"]),
        inbox_discarded: table::MESSAGES_DROPPED.counter(&["session_ended"]),
        delay_refused: table::MESSAGES_DROPPED.counter(&["delay_refused"]),
        inbox_cancelled: table::MESSAGES_DROPPED.counter(&["cancelled"]),
        inbox_damaged: table::MESSAGES_DROPPED.counter(&["damaged"]),
        receipts_dropped: table::RECEIPTS_DROPPED.counter(&[]),
        group_deleted: table::MESSAGES_DROPPED.counter(&["no_member"]),
        group_dead_letters: table::SHARED_DEAD_LETTERS.counter(&[]),
        group_rejections: table::SHARED_REJECTED.counter(&[]),
        group_redeliveries: table::MESSAGES_PASSED_ON.counter(&[]),
        spilled: table::INBOX_SPILLED.counter(&[]),
        log_sync: table::LOG_SYNC_SECONDS.histogram(&[]),
        link_ack: table::LINK_SECONDS.histogram(&[]),
        roster: group_meters("roster"),
        shards: group_meters("shard"),
    }
}
