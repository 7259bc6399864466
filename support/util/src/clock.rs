//! The machine's two clocks: a monotonic one for durations, and the wall clock for timestamps.

use std::time::{SystemTime, UNIX_EPOCH};

use rollcall_proto::time::BootTime;

/// Returns the current instant on the monotonic clock that starts when the machine boots. It keeps running while the
/// machine is suspended, so a machine that slept knows that its lease has expired.
#[inline]
pub fn boottime() -> BootTime {
    BootTime::default() + rollcall_platform::time_since_boot()
}

/// Returns the wall-clock time, in milliseconds since the Unix epoch.
///
/// It can jump, so leases, sessions and messages never expire by it. Use it for timestamps, and for dates from outside
/// the cluster, such as the expiry of a token or a certificate.
pub fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
