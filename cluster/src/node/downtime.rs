//! How long this node was away, so that the cluster's time goes on where all its nodes were stopped. The roster's log itself
//! only knows what nodes count that run.
//!
//! A note of the last moment lies beside the node's data: what the log's time was then, and what two clocks of the machine
//! said. Since the same boot the one that nobody sets tells what has passed; else the wall clock does, which may be wrong. So
//! the leader believes no single node, but what a majority has counted.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::ids::LogTime;
use tokio::time::sleep;

use crate::node::blocking::run_blocking;
use crate::node::clock::{LogClock, boottime, wall_ms};

const CHECKPOINT_FILE_NAME: &str = "clock";
/// Between two notes.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// Between two looks at whether the log has begun.
const LOG_START_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Milliseconds by which others may be ahead before the log follows: what it applies late sets it back a little.
pub(crate) const LOG_TIME_TOLERANCE_MS: u64 = 1_000;

/// One moment.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ClockCheckpoint {
    /// The time of the roster's log, in milliseconds.
    log_time_ms: u64,
    /// Milliseconds since 1970.
    wall_clock_ms: u64,
    /// Milliseconds since the machine's start.
    uptime_ms: u64,
    /// Which start that was; empty where that cannot be told.
    boot_id: String,
}

impl ClockCheckpoint {
    fn now(log_time_ms: u64) -> ClockCheckpoint {
        let boot_id = rollcall_platform::boot_id().unwrap_or_default();
        ClockCheckpoint { log_time_ms, wall_clock_ms: wall_ms(), uptime_ms: boottime().as_millis(), boot_id }
    }

    /// What has passed since an earlier one, as far as this machine can tell.
    fn elapsed_ms_since(&self, earlier: &ClockCheckpoint) -> u64 {
        if !self.boot_id.is_empty() && self.boot_id == earlier.boot_id {
            self.uptime_ms.saturating_sub(earlier.uptime_ms)
        } else {
            self.wall_clock_ms.saturating_sub(earlier.wall_clock_ms)
        }
    }

    fn to_text(&self) -> String {
        format!("{} {} {} {}\n", self.log_time_ms, self.wall_clock_ms, self.uptime_ms, self.boot_id)
    }

    /// `None` for what was written half: it is as good as none.
    fn parse(text: &str) -> Option<ClockCheckpoint> {
        let mut words = text.strip_suffix('\n')?.split(' ');
        let mut number = || words.next()?.parse().ok();
        let log_time_ms = number()?;
        let wall_clock_ms = number()?;
        let uptime_ms = number()?;
        Some(ClockCheckpoint { log_time_ms, wall_clock_ms, uptime_ms, boot_id: words.next()?.to_owned() })
    }
}

/// What the roster's time would be now, had this node counted all the while.
#[derive(Debug)]
pub(crate) struct DowntimeClock {
    checkpoint_path: PathBuf,
    estimate: LogClock,
}

impl DowntimeClock {
    /// When the node starts; with `is_new` it has never run.
    pub(crate) fn load(data_dir: &Path, is_new: bool) -> DowntimeClock {
        let clock = DowntimeClock { checkpoint_path: data_dir.join(CHECKPOINT_FILE_NAME), estimate: LogClock::default() };
        if !is_new {
            let now = ClockCheckpoint::now(0);
            let last = std::fs::read_to_string(&clock.checkpoint_path).ok().and_then(|text| ClockCheckpoint::parse(&text));
            // An earlier version, which left no note, has drawn the log's time towards the wall clock.
            clock.estimate.observe(last.map_or(LogTime(now.wall_clock_ms), |last| LogTime(last.log_time_ms + now.elapsed_ms_since(&last))));
        }
        clock
    }

    /// As this node would have it; 0 where it knows of nothing before its start.
    pub(crate) fn now(&self) -> LogTime {
        self.estimate.now()
    }

    /// Notes the roster's time again and again.
    pub(crate) async fn write_checkpoints(self: Arc<Self>, clock: Arc<LogClock>) {
        let started = boottime();
        loop {
            let checkpoint_path = self.checkpoint_path.clone();
            let log_time = clock.now();
            // Until the log has been told of the downtime, the old note is the better one.
            let lacks_downtime = log_time.after(LOG_TIME_TOLERANCE_MS) < self.now() && boottime() < started + CHECKPOINT_INTERVAL;
            if log_time == LogTime(0) || lacks_downtime {
                sleep(LOG_START_POLL_INTERVAL).await;
                continue;
            }
            let written = run_blocking(move || write_checkpoint(&checkpoint_path, &ClockCheckpoint::now(log_time.0))).await;
            if let Err(error) = written.flatten() {
                tracing::debug!(%error, "the time was not noted");
            }
            sleep(CHECKPOINT_INTERVAL).await;
        }
    }
}

/// Not synced: an older note is as right as the newest.
fn write_checkpoint(checkpoint_path: &Path, checkpoint: &ClockCheckpoint) -> io::Result<()> {
    let unfinished = checkpoint_path.with_extension("tmp");
    std::fs::write(&unfinished, checkpoint.to_text())?;
    std::fs::rename(&unfinished, checkpoint_path)
}

/// The latest time that more than half of so many voters have counted.
pub(crate) fn quorum_time(voters: usize, mut times: Vec<LogTime>) -> Option<LogTime> {
    times.sort_unstable_by(|one, other| other.cmp(one));
    times.get(voters / 2).copied()
}

/// The middle one of how far other clocks are ahead of this one, in milliseconds, which is among them by a 0.
pub(crate) fn median_offset_ms(mut offsets_ms: Vec<i64>) -> i64 {
    offsets_ms.sort_unstable();
    offsets_ms.get(offsets_ms.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn checkpoint(log_time_ms: u64, wall_clock_ms: u64, uptime_ms: u64, boot_id: &str) -> ClockCheckpoint {
        ClockCheckpoint { log_time_ms, wall_clock_ms, uptime_ms, boot_id: boot_id.into() }
    }

    #[test]
    fn wall_clock_steps_are_ignored_within_one_boot() {
        let stopped = checkpoint(0, 10 * HOUR_MS, HOUR_MS, "this");
        assert_eq!(checkpoint(0, 9_000 * HOUR_MS, 2 * HOUR_MS, "this").elapsed_ms_since(&stopped), HOUR_MS);
        assert_eq!(checkpoint(0, 12 * HOUR_MS, 1, "another").elapsed_ms_since(&stopped), 2 * HOUR_MS);
        assert_eq!(checkpoint(0, HOUR_MS, 1, "another").elapsed_ms_since(&stopped), 0, "it began in the past");
        assert_eq!(checkpoint(0, 11 * HOUR_MS, 2 * HOUR_MS, "").elapsed_ms_since(&checkpoint(0, 10 * HOUR_MS, HOUR_MS, "")), HOUR_MS);
    }

    #[test]
    fn truncated_checkpoint_is_rejected() {
        let original = checkpoint(1, 2, 3, "a-b");
        let text = original.to_text();
        assert_eq!(ClockCheckpoint::parse(&text), Some(original));
        for end in 0..text.len() {
            assert_eq!(ClockCheckpoint::parse(&text[..end]), None, "{end}");
        }
    }

    #[test]
    fn restarted_node_adds_downtime_to_checkpoint() {
        let tmp = tempfile::tempdir().unwrap();
        assert_eq!(DowntimeClock::load(tmp.path(), true).now(), LogTime(0), "nothing has been before");
        let old = DowntimeClock::load(tmp.path(), false).now();
        assert!(old.0.abs_diff(wall_ms()) < 60_000, "data of an earlier version");
        let checkpoint = ClockCheckpoint { uptime_ms: 0, ..ClockCheckpoint::now(7 * HOUR_MS) };
        write_checkpoint(&tmp.path().join(CHECKPOINT_FILE_NAME), &checkpoint).unwrap();
        let since = boottime().as_millis();
        assert!(DowntimeClock::load(tmp.path(), false).now().0.abs_diff(7 * HOUR_MS + since) < 60_000);
    }

    #[test]
    fn one_wrong_clock_does_not_affect_quorum_time_or_median() {
        assert_eq!(quorum_time(3, vec![LogTime(100), LogTime(9_000_000), LogTime(101)]), Some(LogTime(101)));
        assert_eq!(quorum_time(3, vec![LogTime(9_000_000), LogTime(100)]), Some(LogTime(100)));
        assert_eq!(quorum_time(3, vec![LogTime(9_000_000)]), None, "nobody bears it out");
        assert_eq!(quorum_time(1, vec![LogTime(7)]), Some(LogTime(7)));
        assert_eq!(quorum_time(2, vec![LogTime(7), LogTime(9)]), Some(LogTime(7)));
        assert_eq!((median_offset_ms(vec![0, 7_200_000, 3]), median_offset_ms(vec![0, -5]), median_offset_ms(vec![0])), (3, -5, 0));
    }
}
