//! The metrics that this crate records. The broker registers them under their names, and the defaults record nothing.

use metrics::{Counter, Gauge, Histogram};

/// The handles of all metrics of the clustering layer.
#[derive(Debug, Clone)]
pub struct ClusterMetrics {
    /// How often this node has closed its connections because its lease expired.
    pub fences: Counter,
    /// When the certificate for connections between nodes expires, in seconds since the Unix epoch.
    pub certificate_expiry: Gauge,
    /// 1 while the files of that certificate cannot be reloaded.
    pub certificate_reload_failing: Gauge,
    /// The messages of local publishers that overflow policies have dropped from inboxes.
    pub inbox_dropped: Counter,
    /// The queued messages that have expired in the shards that this node leads.
    pub inbox_expired: Counter,
    /// The messages that those shards have discarded because their sessions had ended.
    pub inbox_discarded: Counter,
    /// The messages that operators have cancelled in those shards.
    pub inbox_cancelled: Counter,
    /// The deliveries, and retained and delayed messages, that those shards have given up, because no replica could read them.
    pub inbox_damaged: Counter,
    pub receipts_dropped: Counter,
    /// The delayed messages of local publishers that did not fit into the limits.
    pub delay_refused: Counter,
    /// The messages that were deleted with the queue of an ended group.
    pub group_deleted: Counter,
    /// The messages that groups have given up on.
    pub group_dead_letters: Counter,
    /// The publishes of local clients that a full queue has rejected.
    pub group_rejections: Counter,
    /// The message bodies that were spilled from memory to disk.
    pub spilled: Counter,
    /// The messages from groups' queues that were assigned to a member again.
    pub group_redeliveries: Counter,
    /// The duration of a sync of the write-ahead log, in seconds.
    pub log_sync: Histogram,
    /// The time from queueing a message on a link to its acknowledgement, in seconds. It is sampled.
    pub link_ack: Histogram,
    pub roster: RaftGroupMetrics,
    /// The metrics of all shards together.
    pub shards: RaftGroupMetrics,
}

/// The metrics of the batches that this node proposes, either to the roster or to shards.
#[derive(Debug, Clone)]
pub struct RaftGroupMetrics {
    /// The time from proposing a batch until it is committed and applied, in seconds.
    pub commit_latency: Histogram,
    /// The number of commands in a batch.
    pub batch_size: Histogram,
}

impl Default for ClusterMetrics {
    fn default() -> Self {
        ClusterMetrics {
            fences: Counter::noop(),
            certificate_expiry: Gauge::noop(),
            certificate_reload_failing: Gauge::noop(),
            inbox_dropped: Counter::noop(),
            inbox_expired: Counter::noop(),
            inbox_discarded: Counter::noop(),
            inbox_cancelled: Counter::noop(),
            inbox_damaged: Counter::noop(),
            receipts_dropped: Counter::noop(),
            delay_refused: Counter::noop(),
            group_deleted: Counter::noop(),
            group_dead_letters: Counter::noop(),
            group_rejections: Counter::noop(),
            spilled: Counter::noop(),
            group_redeliveries: Counter::noop(),
            log_sync: Histogram::noop(),
            link_ack: Histogram::noop(),
            roster: RaftGroupMetrics::default(),
            shards: RaftGroupMetrics::default(),
        }
    }
}

impl Default for RaftGroupMetrics {
    fn default() -> Self {
        RaftGroupMetrics { commit_latency: Histogram::noop(), batch_size: Histogram::noop() }
    }
}
