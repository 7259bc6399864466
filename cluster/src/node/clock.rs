//! The log clock, and the ticks of periodic tasks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_schema::ids::LogTime;
use rollcall_util::clock::boottime;
use tokio::time::{Instant, sleep_until};

/// Sleeps until the boot time is the next multiple of `interval`.
///
/// All periodic tasks tick at the same moments this way, so an idle node wakes up once for all of them.
pub async fn next_tick(interval: Duration) {
    sleep_until(next_tick_at(interval)).await;
}

/// Returns the instant at which the boot time is the next multiple of `interval`.
pub(crate) fn next_tick_at(interval: Duration) -> Instant {
    let interval = interval.as_nanos() as u64;
    Instant::now() + Duration::from_nanos(interval - boottime().as_nanos() % interval)
}

/// Estimates the current log time between entries, from recently applied entries and the monotonic clock. The wall
/// clock has no effect on it.
#[derive(Debug, Default)]
pub struct LogClock {
    /// How far log time is ahead of the boot time, or 0 before the first entry.
    offset_ms: AtomicU64,
    max_offset: Mutex<WindowedMaxOffset>,
}

/// The length of one window of [`WindowedMaxOffset`].
const OFFSET_WINDOW_MS: u64 = 30_000;

/// The largest offset of log time from boot time in the current and the previous window.
///
/// An entry is applied some time after it was stamped, and much later on a busy machine. The entry with the least delay
/// gives the largest offset, which is the most accurate.
#[derive(Debug, Default)]
struct WindowedMaxOffset {
    /// The largest offset since `window_start_ms`.
    current: Option<i64>,
    previous: Option<i64>,
    window_start_ms: u64,
}

impl WindowedMaxOffset {
    /// Adds an offset that was measured at `uptime_ms`, and returns the largest recent one.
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
    /// Records that an entry with this log time has just been applied.
    pub fn observe(&self, time: LogTime) {
        let uptime_ms = boot_ms();
        let offset_ms = self.max_offset.lock().record(time.0.wrapping_sub(uptime_ms) as i64, uptime_ms);
        self.offset_ms.store(offset_ms as u64, Ordering::Release);
    }

    /// Returns the current log time, or 0 before the first entry.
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
        assert_eq!(
            samples.map(|(offset_ms, uptime_ms)| max_offset.record(offset_ms, uptime_ms)),
            [100, 100, 100, 100, 80, 60]
        );
    }
}
