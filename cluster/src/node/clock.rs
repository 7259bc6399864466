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
pub async fn next_tick(every: Duration) {
    let every = every.as_nanos() as u64;
    tokio::time::sleep(Duration::from_nanos(every - boottime().as_nanos() % every)).await;
}

/// The time of a log between its entries: that of one of the last, and what this node has counted since. No clock that anybody
/// sets has a say in it.
#[derive(Debug, Default)]
pub struct LogClock {
    /// By how many milliseconds the log is ahead of this machine's boot; 0 before the first entry.
    ahead: AtomicU64,
    soonest: Mutex<Soonest>,
}

/// Milliseconds for which an entry is believed that was applied sooner than others.
const BELIEVED: u64 = 30_000;

/// Entries are applied a little after their time, and much later on a busy machine: the one that was applied soonest puts the log
/// farthest ahead, and is right.
#[derive(Debug, Default)]
struct Soonest {
    /// The highest value since `began`, and in the period before it.
    now: Option<i64>,
    before: Option<i64>,
    began: u64,
}

impl Soonest {
    /// By how much the log is ahead, after an entry at `boot` that says `ahead`.
    fn add(&mut self, ahead: i64, boot: u64) -> i64 {
        if boot >= self.began + BELIEVED {
            self.before = self.now;
            self.now = None;
            self.began = boot;
        }
        self.now = self.now.max(Some(ahead));
        self.now.max(self.before).unwrap_or(ahead)
    }
}

impl LogClock {
    /// An entry of that time was applied just now.
    pub fn set(&self, time: LogTime) {
        let boot = boot_ms();
        let ahead = self.soonest.lock().add(time.0.wrapping_sub(boot) as i64, boot);
        self.ahead.store(ahead as u64, Ordering::Release);
    }

    /// 0 before the first entry.
    pub fn now(&self) -> LogTime {
        match self.ahead.load(Ordering::Acquire) {
            0 => LogTime(0),
            ahead => LogTime(boot_ms().wrapping_add(ahead)),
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
    fn a_log_goes_on_from_its_entries_and_not_back_by_one_that_is_applied_late() {
        let clock = LogClock::default();
        assert_eq!(clock.now(), LogTime(0));
        for (entry, time) in [(5_000, 5_000), (4_000, 5_000), (90_000, 90_000)] {
            clock.set(LogTime(entry));
            assert!((time..time + 1_000).contains(&clock.now().0), "{entry}: {}", clock.now());
        }
    }

    #[test]
    fn what_an_entry_said_long_ago_is_believed_no_more() {
        let mut soonest = Soonest::default();
        let said = [(100, 0), (70, 20_000), (60, 35_000), (80, 50_000), (60, 70_000), (60, 101_000)];
        assert_eq!(said.map(|(ahead, boot)| soonest.add(ahead, boot)), [100, 100, 100, 100, 80, 60]);
    }
}
