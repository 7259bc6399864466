//! Compares the memory of the process with `node.max_memory`, and derives the limits that apply near it.
//!
//! The memory is measured instead of added up, so nothing is missed, and a small message costs nothing. It includes
//! what the kernel holds for slow readers, and for publishers that have to wait.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_platform::environment::simulator;
use rollcall_platform::process_status;
use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;
use rollcall_util::net::kernel_buffer_bytes;

/// The pressure falls only this far below its threshold, so that it does not flap.
const HYSTERESIS_PERCENT: u64 = 3;
/// The memory is measured whenever the clients' buffers have grown by this much. In a burst, a timer would be too late.
const MAX_UNMEASURED_GROWTH_BYTES: u64 = 2 << 20;
/// Deliveries are held back only if the clients' buffers take this fraction (1/n) of the limit. Below it, that frees little.
const CLIENT_BUFFER_DIVISOR: u64 = 8;
/// How much of its stored messages is read for a client at a time, normally and under pressure.
const READ_AHEAD_BYTES: usize = 64 << 10;
const REDUCED_READ_AHEAD_BYTES: usize = 4 << 10;
/// While large messages are held back, they are still loaded at a rate that would fill the limit in this time. A full stop
/// could last forever, because the clients' buffers count a shared payload many times.
const HELD_MESSAGE_FILL_TIME: Duration = Duration::from_secs(256);
/// The unacknowledged messages of a shared group take this fraction (1/n) of the limit, normally and under pressure.
const GROUP_DIVISOR: u64 = 8;
const REDUCED_GROUP_DIVISOR: u64 = 128;
/// How often a reader that is held back checks whether it may go on.
pub const HELD_READER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How close a node is to its memory limit. Each level includes the measures of the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    Normal,
    /// The node reads little ahead, and shrinks its caches.
    High,
    /// The node holds back the clients that use most.
    Critical,
    /// The node disconnects those, and refuses new connections.
    Exhausted,
}

impl MemoryPressure {
    /// Each level, with the percentage of the limit at which it begins.
    const PERCENT_THRESHOLDS: [(Self, u64); 4] =
        [(Self::Normal, 0), (Self::High, 70), (Self::Critical, 80), (Self::Exhausted, 90)];

    fn at(used_percent: u64) -> Self {
        Self::PERCENT_THRESHOLDS
            .into_iter()
            .rfind(|(_, from)| used_percent >= *from)
            .map_or(Self::Normal, |(level, _)| level)
    }

    fn next(self, used_percent: u64) -> Self {
        self.clamp(Self::at(used_percent), Self::at(used_percent + HYSTERESIS_PERCENT))
    }
}

/// A node's memory limit, and how close the process is to it.
#[derive(Debug)]
pub struct MemoryBudget {
    max_bytes: u64,
    pressure: AtomicU8,
    /// What the connections have reported. A shared payload counts for each.
    client_buffer_bytes: AtomicU64,
    unmeasured_growth_bytes: AtomicU64,
    /// When [`Self::holds_back`] has last let a large message pass.
    last_release_at: Mutex<Option<BootTime>>,
}

impl MemoryBudget {
    pub fn new(max_bytes: u64) -> Self {
        MemoryBudget {
            max_bytes,
            pressure: AtomicU8::new(MemoryPressure::Normal as u8),
            client_buffer_bytes: AtomicU64::new(0),
            unmeasured_growth_bytes: AtomicU64::new(0),
            last_release_at: Mutex::default(),
        }
    }

    pub fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    /// Returns the pressure at the last measurement.
    pub fn pressure(&self) -> MemoryPressure {
        MemoryPressure::PERCENT_THRESHOLDS[usize::from(self.pressure.load(Ordering::Relaxed))].0
    }

    /// Updates the pressure and returns the memory in use, unless the system does not report it.
    pub fn measure(&self) -> Option<u64> {
        self.unmeasured_growth_bytes.store(0, Ordering::Relaxed);
        let used_bytes = match simulator() {
            Some(simulator) => self.max_bytes * simulator.used_memory_percent() / 100,
            None => {
                let status = process_status();
                status.anonymous_bytes.or(status.resident_bytes)? + kernel_buffer_bytes()
            }
        };
        self.pressure.store(self.pressure().next(used_bytes * 100 / self.max_bytes) as u8, Ordering::Relaxed);
        Some(used_bytes)
    }

    /// Records that the buffers of a connection have changed their size.
    pub fn record_client_buffers(&self, old_bytes: u64, new_bytes: u64) {
        self.client_buffer_bytes.fetch_add(new_bytes.wrapping_sub(old_bytes), Ordering::Relaxed);
        let growth = new_bytes.saturating_sub(old_bytes);
        if self.unmeasured_growth_bytes.fetch_add(growth, Ordering::Relaxed) + growth >= MAX_UNMEASURED_GROWTH_BYTES {
            self.measure();
        }
    }

    pub fn client_buffer_bytes(&self) -> u64 {
        self.client_buffer_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether memory is short and the clients' buffers are a cause, so that those must not grow.
    pub fn limits_client_buffers(&self) -> bool {
        self.pressure() >= MemoryPressure::Critical
            && self.client_buffer_bytes() > self.max_bytes / CLIENT_BUFFER_DIVISOR
    }

    /// Returns how much of its stored messages may be read for a client at a time.
    pub fn read_ahead_bytes(&self) -> usize {
        if self.pressure() == MemoryPressure::Normal { READ_AHEAD_BYTES } else { REDUCED_READ_AHEAD_BYTES }
    }

    /// Returns how much all members of one shared group may be given before they acknowledge.
    pub(crate) fn max_group_bytes(&self) -> usize {
        let divisor = if self.pressure() == MemoryPressure::Normal { GROUP_DIVISOR } else { REDUCED_GROUP_DIVISOR };
        (self.max_bytes / divisor) as usize
    }

    /// Returns whether a stored message must not be loaded for its client now. If not, the caller is expected to load it.
    pub fn holds_back(&self, message_bytes: impl FnOnce() -> usize) -> bool {
        if !self.limits_client_buffers() {
            return false;
        }
        let bytes = message_bytes();
        if self.pressure() == MemoryPressure::Exhausted {
            return bytes > REDUCED_READ_AHEAD_BYTES;
        }
        bytes > READ_AHEAD_BYTES && !self.try_release(bytes)
    }

    fn try_release(&self, bytes: usize) -> bool {
        let now = boottime();
        let wait = HELD_MESSAGE_FILL_TIME.mul_f64(bytes as f64 / self.max_bytes as f64);
        let mut last_release_at = self.last_release_at.lock();
        let is_due = last_release_at.is_none_or(|at| now >= at + wait);
        if is_due {
            *last_release_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryPressure::{Critical, Exhausted, High, Normal};

    #[test]
    fn pressure_rises_at_its_thresholds_and_falls_below_them() {
        let steps =
            [(69, Normal), (70, High), (67, High), (66, Normal), (120, Exhausted), (87, Exhausted), (78, Critical)];
        let mut pressure = Normal;
        for (used_percent, expected) in steps {
            pressure = pressure.next(used_percent);
            assert_eq!(pressure, expected, "at {used_percent} %");
        }
    }
}
