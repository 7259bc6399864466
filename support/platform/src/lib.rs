//! Everything that differs between operating systems, or between a real machine and a simulated one.
//!
//! [`portable`] needs only POSIX. Linux has a more capable implementation with the same items, and this crate exports the
//! one that fits. The tests run both on Linux, and the feature `portable` makes the whole broker use the portable one there.

pub mod environment;
#[cfg(target_os = "linux")]
pub mod linux;
pub mod portable;
#[cfg(test)]
mod tests;

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

#[cfg(all(target_os = "linux", not(feature = "portable")))]
use linux as selected;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
use portable as selected;
pub use selected::{
    WriteWatcher, boot_id, drop_cached_pages, has_peer_closed, limit_unsent_bytes, memory_limit_bytes, preallocate,
    process_status, send_queue_bytes, set_stall_timeout, time_since_last_data,
};

/// The memory of this process. A value is `None` where the system does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessStatus {
    pub resident_bytes: Option<u64>,
    /// The resident memory without the pages of files, which the kernel can take back.
    pub anonymous_bytes: Option<u64>,
}

/// Returns the time since the machine booted. This clock never jumps, and keeps counting while the machine is
/// suspended.
#[inline]
pub fn time_since_boot() -> Duration {
    match environment::simulator() {
        None => selected::time_since_boot(),
        Some(simulator) => simulator.time_since_boot(),
    }
}

/// The CPU time that this process has used.
pub fn process_cpu_time() -> Duration {
    read_clock(ClockId::ProcessCPUTime)
}

#[inline]
fn read_clock(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
