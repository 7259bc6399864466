//! The machine's two clocks: a monotonic one for durations, and the wall clock for timestamps.

use std::time::{SystemTime, UNIX_EPOCH};

use rollcall_proto::time::BootTime;

/// Returns the time since the machine booted. It includes time spent suspended, so a machine that slept knows that its
/// lease has expired.
#[inline]
pub fn boottime() -> BootTime {
    BootTime::default() + rollcall_platform::time_since_boot()
}

/// Returns the milliseconds since the Unix epoch, for timestamps that people read. Nothing expires by this clock.
pub fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
