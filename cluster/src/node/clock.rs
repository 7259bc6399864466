//! The log's clock, and the machine's clocks as this crate reads them: in its tests, the simulation can replace those.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::ids::LogTime;
#[cfg(not(all(test, target_os = "linux")))]
pub(crate) use rollcall_util::clock::{boottime, wall_ms};

#[cfg(all(test, target_os = "linux"))]
pub(crate) use crate::simulation::{boottime, wall_ms};

/// Waits for the next multiple of `every`. All who look regularly do so at the same moments: else an idle node would wake up for each
/// of them.
pub async fn next_tick(interval: Duration) {
    let interval = interval.as_nanos() as u64;
    tokio::time::sleep(Duration::from_nanos(interval - boottime().as_nanos() % interval)).await;
}

/// The time of a log between its entries: that of one of the last, and what this node has counted since. No clock that anybody
/// sets has a say in it.
#[derive(Debug, Default)]
pub struct LogClock {
    /// By how many milliseconds the log is ahead of this machine's boot; 0 before the first entry.
    offset_ms: AtomicU64,
    max_offset: Mutex<WindowedMaxOffset>,
}

/// Milliseconds for which an entry is believed that was applied sooner than others.
const OFFSET_WINDOW_MS: u64 = 30_000;

/// Entries are applied a little after their time, and much later on a busy machine: the one that was applied soonest puts the log
/// farthest ahead, and is right.
#[derive(Debug, Default)]
struct WindowedMaxOffset {
    /// The highest value since `began`, and in the period before it.
    current: Option<i64>,
    previous: Option<i64>,
    window_start_ms: u64,
}

impl WindowedMaxOffset {
    /// By how much the log is ahead, after an entry at `boot` that says `ahead`.
    fn record(&mut self, offset_ms: i64, uptime_ms: u64) -> i64 {
        if uptime_ms >= self.window_start_ms + OFFSET_WINDOW_MS {
            self.previous = self.current;
            self.current = None;
            self.window_start_ms = uptime_ms;
        }
        self.current = self.current.max(Some(offset_ms));
        self.current.max(self.previous).unwrap_or(offset_ms)
    }
}

impl LogClock {
    /// An entry of that time was applied just now.
    pub fn observe(&self, time: LogTime) {
        let uptime_ms = boot_ms();
        let offset_ms = self.max_offset.lock().record(time.0.wrapping_sub(uptime_ms) as i64, uptime_ms);
        self.offset_ms.store(offset_ms as u64, Ordering::Release);
    }

    /// 0 before the first entry.
    pub fn now(&self) -> LogTime {
        match self.offset_ms.load(Ordering::Acquire) {
            0 => LogTime(0),
            offset_ms => LogTime(boot_ms().wrapping_add(offset_ms)),
        }
    }
}

fn boot_ms() -> u64 {
    boottime().as_millis()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_applied_entry_does_not_move_log_clock_back() {
        let clock = LogClock::default();
        assert_eq!(clock.now(), LogTime(0));
        for (entry, time) in [(5_000, 5_000), (4_000, 5_000), (90_000, 90_000)] {
            clock.observe(LogTime(entry));
            assert!((time..time + 1_000).contains(&clock.now().0), "{entry}: {}", clock.now());
        }
    }

    #[test]
    fn old_offsets_expire_after_two_windows() {
        let mut max_offset = WindowedMaxOffset::default();
        let samples = [(100, 0), (70, 20_000), (60, 35_000), (80, 50_000), (60, 70_000), (60, 101_000)];
        assert_eq!(samples.map(|(offset_ms, uptime_ms)| max_offset.record(offset_ms, uptime_ms)), [100, 100, 100, 100, 80, 60]);
    }
}
