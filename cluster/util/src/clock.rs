//! The machine's two clocks: a monotonic one for durations, and the wall clock for dates.

use std::time::{SystemTime, UNIX_EPOCH};

use rollcall_proto::time::BootTime;

/// The time since the machine booted. It includes suspension, so a machine that slept knows that its lease has ended.
#[inline]
pub fn boottime() -> BootTime {
    BootTime::default() + rollcall_platform::time_since_boot()
}

/// Milliseconds since 1970, for dates that people read. Nothing expires by it.
pub fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
