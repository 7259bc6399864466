//! What this crate counts. The program around it says under which names; without any nothing is counted.

use metrics::{Counter, Gauge, Histogram};

#[derive(Debug, Clone)]
pub struct ClusterMetrics {
    /// This node has closed its connections for want of a lease.
    pub fences: Counter,
    /// When the certificate for the links between nodes ends, in seconds since 1970.
    pub certificate_expiry: Gauge,
    /// Messages that overflow policies have dropped from inboxes, of publishers on this node.
    pub inbox_dropped: Counter,
    /// Messages moved from memory to disk.
    pub spilled: Counter,
    /// Seconds that a sync of the write-ahead log took.
    pub log_sync: Histogram,
    /// Seconds from handing a message to a link to its acknowledgement, now and then.
    pub link_ack: Histogram,
    pub roster: GroupMetrics,
    /// The shards' groups, taken together.
    pub shards: GroupMetrics,
}

/// What is measured of one kind of Raft groups.
#[derive(Debug, Clone)]
pub struct GroupMetrics {
    /// Seconds from a batch's leaving this node until it is committed and applied.
    pub commit_latency: Histogram,
    /// Commands in one batch of this node.
    pub batch_size: Histogram,
}

impl Default for ClusterMetrics {
    fn default() -> Self {
        ClusterMetrics {
            fences: Counter::noop(),
            certificate_expiry: Gauge::noop(),
            inbox_dropped: Counter::noop(),
            spilled: Counter::noop(),
            log_sync: Histogram::noop(),
            link_ack: Histogram::noop(),
            roster: GroupMetrics::default(),
            shards: GroupMetrics::default(),
        }
    }
}

impl Default for GroupMetrics {
    fn default() -> Self {
        GroupMetrics { commit_latency: Histogram::noop(), batch_size: Histogram::noop() }
    }
}
