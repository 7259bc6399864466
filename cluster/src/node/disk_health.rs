//! How well the local disk keeps up with writes. The [watchdog](crate::membership::watchdog) measures it, and other
//! tasks react to it.

use std::time::Duration;

/// The write latency status of the disk that holds the write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskHealth {
    /// How long the current write has been pending. It is zero for the short writes of a healthy disk.
    pub write_pending_for: Duration,
    /// A write has taken long, and the disk has not caught up since.
    pub is_slow: bool,
    /// The current write takes so long that new clients should go elsewhere.
    pub is_stalled: bool,
    /// This disk is slow while those of a majority of the voters are not, so the cluster is better off without this
    /// node.
    pub is_unhealthy: bool,
}
