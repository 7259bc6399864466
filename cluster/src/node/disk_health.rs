//! How well this node's disk keeps up. The [watchdog](crate::membership::watchdog) measures it, and others act on it.

use std::time::Duration;

/// The state of the disk with the write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskHealth {
    /// For how long the current write has been waiting. Zero for the short ones of a healthy disk.
    pub write_pending_for: Duration,
    /// A write has taken long, and the disk has not caught up since.
    pub is_slow: bool,
    /// The current write takes so long that new clients should go elsewhere.
    pub is_stalled: bool,
    /// It is slow, while the disks of a majority of the other voters are not. So the cluster is better off without this node.
    pub is_unhealthy: bool,
}
