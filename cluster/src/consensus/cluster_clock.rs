//! The dates that people are told, by the clock in the middle of the voters'.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use crate::node::clock::wall_ms;

/// Milliseconds for which dates stand still rather than go back. Beyond that, a clock was wrong, and is right now.
const MAX_BACKWARD_STEP_MS: u64 = 10_000;

/// What dates the leader gives.
#[derive(Debug, Default)]
pub(crate) struct ClusterClock {
    /// By how many milliseconds the clock in the middle is ahead of this node's.
    offset_ms: AtomicI64,
    last_ms: AtomicU64,
}

impl ClusterClock {
    /// The clock in the middle is ahead of this node's by so many milliseconds.
    pub(crate) fn set_offset_ms(&self, offset_ms: i64) {
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    /// Milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.timestamp_at(wall_ms())
    }

    fn timestamp_at(&self, local_wall_ms: u64) -> u64 {
        let timestamp = local_wall_ms.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed));
        let last_ms = self.last_ms.load(Ordering::Relaxed);
        let timestamp = if (timestamp..timestamp + MAX_BACKWARD_STEP_MS).contains(&last_ms) { last_ms } else { timestamp };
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
        assert_eq!(clock.timestamp_at(999_000), 1_000_000, "it stands still");
        clock.set_offset_ms(-500_000);
        assert_eq!(clock.timestamp_at(1_000_500), 500_500, "this node's clock is wrong");
        assert_eq!(clock.timestamp_at(9_000_500), 8_500_500, "all were set");
    }
}
