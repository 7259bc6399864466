//! Wall-clock timestamps for events.
//!
//! The leader uses the median of the voters' clocks, so one wrong clock cannot skew them. They are for display only:
//! expiry uses log time.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use rollcall_util::clock::wall_ms;

/// If the clock steps back by less than this, timestamps stay the same until it has caught up. A larger step is taken
/// as the correction of a wrong clock, and is followed.
const MAX_BACKWARD_STEP_MS: u64 = 10_000;

/// The source of the timestamps that the roster leader adds to batches.
#[derive(Debug, Default)]
pub(crate) struct ClusterClock {
    /// How far the median clock is ahead of the local one.
    offset_ms: AtomicI64,
    /// The last timestamp that was returned.
    last_ms: AtomicU64,
}

impl ClusterClock {
    /// Sets how far the median of the voters' clocks is ahead of the local one.
    pub(crate) fn set_offset_ms(&self, offset_ms: i64) {
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    /// Returns the cluster's wall-clock time, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.timestamp_at(wall_ms())
    }

    fn timestamp_at(&self, local_wall_ms: u64) -> u64 {
        let timestamp = local_wall_ms.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed));
        let last_ms = self.last_ms.load(Ordering::Relaxed);
        let timestamp =
            if (timestamp..timestamp + MAX_BACKWARD_STEP_MS).contains(&last_ms) { last_ms } else { timestamp };
        self.last_ms.store(timestamp, Ordering::Relaxed);
        timestamp
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_follow_median_clock_and_absorb_small_backward_steps() {
        let clock = ClusterClock::default();
        assert_eq!(clock.timestamp_at(1_000_000), 1_000_000);
        assert_eq!(clock.timestamp_at(999_000), 1_000_000, "a small backward step is absorbed");
        clock.set_offset_ms(-500_000);
        assert_eq!(clock.timestamp_at(1_000_500), 500_500, "this node's clock is wrong");
        assert_eq!(clock.timestamp_at(9_000_500), 8_500_500, "a forward step is followed");
    }
}
