//! Monotonic timestamps for timeouts, expiry and leases.

use std::ops::{Add, Sub};
use std::time::Duration;

/// A monotonic timestamp: the time since this machine booted, including time in suspend.
///
/// It cannot be adjusted. It is meaningless on another machine, so deadlines are sent as the remaining time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime {
    nanos: u64,
}

impl BootTime {
    pub const fn from_nanos(nanos: u64) -> Self {
        BootTime { nanos }
    }

    pub const fn from_millis(millis: u64) -> Self {
        BootTime { nanos: millis.saturating_mul(NANOS_PER_MILLI) }
    }

    pub const fn as_nanos(self) -> u64 {
        self.nanos
    }

    /// Returns the whole milliseconds since boot.
    pub const fn as_millis(self) -> u64 {
        self.nanos / NANOS_PER_MILLI
    }

    /// Returns the time elapsed since `earlier`, or zero if that is later.
    pub const fn since(self, earlier: BootTime) -> Duration {
        Duration::from_nanos(self.nanos.saturating_sub(earlier.nanos))
    }
}

const NANOS_PER_MILLI: u64 = 1_000_000;

/// Saturates at the maximum, which is never reached.
impl Add<Duration> for BootTime {
    type Output = BootTime;

    fn add(self, later: Duration) -> BootTime {
        BootTime { nanos: self.nanos.saturating_add(nanos(later)) }
    }
}

impl Sub<Duration> for BootTime {
    type Output = BootTime;

    fn sub(self, earlier: Duration) -> BootTime {
        BootTime { nanos: self.nanos.saturating_sub(nanos(earlier)) }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
