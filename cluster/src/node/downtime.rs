//! Measures how long this node was down, so that log time can include the time when all nodes were stopped.
//!
//! The node writes a checkpoint with the log time and two of the machine's clocks. After a restart within
//! the same boot, the monotonic clock tells how much time has passed. After a reboot only the wall clock can, and it
//! may be wrong. So unless a voter has kept running, the leader trusts only what a majority has measured.
//!
//! The downtime is added once, before the roster commits anything. A later addition would shorten every delay and expiry interval
//! that has begun in between.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rollcall_schema::ids::{LogTime, NodeEpoch};
use rollcall_util::clock::{boottime, wall_ms};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::node::blocking::run_blocking;
use crate::node::clock::LogClock;

const CHECKPOINT_FILE_NAME: &str = "clock";
/// How often the last checkpoint is compared with the clocks.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// A new checkpoint is written only if the last one is off by more than this, because each write wears flash storage.
const MAX_CHECKPOINT_ERROR_MS: u64 = 250;

/// The log time and the machine's clocks at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ClockCheckpoint {
    /// The log time of the roster.
    log_time_ms: u64,
    /// The time since the Unix epoch.
    wall_clock_ms: u64,
    /// The time since the machine booted.
    uptime_ms: u64,
    /// Identifies that boot. Empty if the platform has no boot id.
    boot_id: String,
}

impl ClockCheckpoint {
    fn now(log_time_ms: u64) -> ClockCheckpoint {
        let boot_id = rollcall_platform::boot_id().unwrap_or_default();
        ClockCheckpoint { log_time_ms, wall_clock_ms: wall_ms(), uptime_ms: boottime().as_millis(), boot_id }
    }

    /// Returns the time since an earlier checkpoint: by the monotonic clock within one boot, and otherwise by the wall
    /// clock.
    fn elapsed_ms_since(&self, earlier: &ClockCheckpoint) -> u64 {
        if !self.boot_id.is_empty() && self.boot_id == earlier.boot_id {
            self.uptime_ms.saturating_sub(earlier.uptime_ms)
        } else {
            self.wall_clock_ms.saturating_sub(earlier.wall_clock_ms)
        }
    }

    /// Returns whether this checkpoint still leads to the log time of a later one, by either of the machine's clocks.
    fn predicts(&self, later: &ClockCheckpoint) -> bool {
        let is_close = |before_ms: u64, after_ms: u64| {
            (self.log_time_ms + after_ms).abs_diff(later.log_time_ms + before_ms) <= MAX_CHECKPOINT_ERROR_MS
        };
        is_close(self.wall_clock_ms, later.wall_clock_ms) && is_close(self.uptime_ms, later.uptime_ms)
    }

    fn to_text(&self) -> String {
        format!("{} {} {} {}\n", self.log_time_ms, self.wall_clock_ms, self.uptime_ms, self.boot_id)
    }

    /// Parses the checkpoint file, and returns `None` if it is incomplete.
    fn parse(text: &str) -> Option<ClockCheckpoint> {
        let mut words = text.strip_suffix('\n')?.split(' ');
        let mut number = || words.next()?.parse().ok();
        let log_time_ms = number()?;
        let wall_clock_ms = number()?;
        let uptime_ms = number()?;
        Some(ClockCheckpoint { log_time_ms, wall_clock_ms, uptime_ms, boot_id: words.next()?.to_owned() })
    }
}

/// This node's estimate of log time, had it kept running while the node was down.
#[derive(Debug)]
pub(crate) struct DowntimeClock {
    checkpoint_path: PathBuf,
    estimate: LogClock,
    /// Whether a leader has decided how much of the downtime counts. The estimate has then served its purpose.
    is_decided: AtomicBool,
}

impl DowntimeClock {
    /// Reads the last checkpoint and adds the time since then. `is_new` means that the node has never run.
    pub(crate) fn load(data_dir: &Path, is_new: bool) -> DowntimeClock {
        let clock = DowntimeClock {
            checkpoint_path: data_dir.join(CHECKPOINT_FILE_NAME),
            estimate: LogClock::default(),
            is_decided: AtomicBool::new(is_new),
        };
        if is_new {
            return clock;
        }
        let now = ClockCheckpoint::now(0);
        let log_time_ms = match std::fs::read_to_string(&clock.checkpoint_path) {
            // An older version wrote no checkpoint, but kept log time close to the wall clock.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(now.wall_clock_ms),
            // A damaged checkpoint gives no estimate. Delays then end late, whereas the wall clock could end them early.
            text => {
                let last = text.ok().and_then(|text| ClockCheckpoint::parse(&text));
                last.map(|last| last.log_time_ms + now.elapsed_ms_since(&last))
            }
        };
        if let Some(log_time_ms) = log_time_ms {
            clock.estimate.observe(LogTime(log_time_ms));
        }
        clock
    }

    /// Returns the estimated log time, or 0 if the node has no estimate, and once the downtime is decided.
    pub(crate) fn now(&self) -> LogTime {
        if self.is_decided() { LogTime(0) } else { self.estimate.now() }
    }

    /// Returns the time of the roster's `clock`, or the estimate if that is later.
    pub(crate) fn log_time(&self, clock: &LogClock) -> LogTime {
        self.now().max(clock.now())
    }

    /// Returns false if this node must compare its estimate with the other voters before it commits as the roster's leader.
    pub(crate) fn is_decided(&self) -> bool {
        self.is_decided.load(Ordering::Acquire)
    }

    pub(crate) fn mark_decided(&self) {
        self.is_decided.store(true, Ordering::Release);
    }

    /// Waits until this node has registered, which also decides the downtime. Then writes a checkpoint, and another whenever a clock
    /// has drifted or jumped. Never returns.
    pub(crate) async fn write_checkpoints(
        self: Arc<Self>,
        clock: Arc<LogClock>,
        mut epoch: watch::Receiver<NodeEpoch>,
    ) {
        // Until then, the log clock comes from replayed entries, and is behind by their age.
        drop(epoch.wait_for(|epoch| *epoch != NodeEpoch(0)).await);
        // A leader has committed the registration, so it has made its decision.
        self.mark_decided();
        let mut last_written: Option<ClockCheckpoint> = None;
        loop {
            let checkpoint_path = self.checkpoint_path.clone();
            let checkpoint = ClockCheckpoint::now(clock.now().0);
            if last_written.as_ref().is_none_or(|last| !last.predicts(&checkpoint)) {
                let writing =
                    run_blocking(move || write_checkpoint(&checkpoint_path, &checkpoint).map(|()| checkpoint));
                match writing.await.flatten() {
                    Ok(written) => last_written = Some(written),
                    Err(error) => tracing::debug!(%error, "failed to write clock checkpoint"),
                }
            }
            sleep(CHECKPOINT_INTERVAL).await;
        }
    }
}

/// Tells the node that will start on a restored data directory which log time it is now.
pub(crate) fn write_first_checkpoint(data_dir: &Path, log_time: LogTime) -> io::Result<()> {
    write_checkpoint(&data_dir.join(CHECKPOINT_FILE_NAME), &ClockCheckpoint::now(log_time.0))
}

/// Replaces the checkpoint file atomically.
///
/// An older checkpoint gives the same estimate, so only the first rename is synced. But a power cut must never leave the
/// file empty or missing, because the wall clock would then be taken for log time.
fn write_checkpoint(checkpoint_path: &Path, checkpoint: &ClockCheckpoint) -> io::Result<()> {
    let is_first = !checkpoint_path.try_exists()?;
    let unfinished = checkpoint_path.with_extension("tmp");
    let mut file = File::create(&unfinished)?;
    file.write_all(checkpoint.to_text().as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&unfinished, checkpoint_path)?;
    match checkpoint_path.parent().filter(|_| is_first) {
        Some(dir) => File::open(dir)?.sync_all(),
        None => Ok(()),
    }
}

/// Returns the latest time that more than half of `voters` have reached, or `None` if too few have reported one.
pub(crate) fn quorum_time(voters: usize, mut times: Vec<LogTime>) -> Option<LogTime> {
    times.sort_unstable_by(|one, other| other.cmp(one));
    times.get(voters / 2).copied()
}

/// Returns the lower median of the clock offsets, which should include a 0 for the local clock.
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
        assert_eq!(checkpoint(0, HOUR_MS, 1, "another").elapsed_ms_since(&stopped), 0, "the wall clock went back");
        assert_eq!(
            checkpoint(0, 11 * HOUR_MS, 2 * HOUR_MS, "").elapsed_ms_since(&checkpoint(0, 10 * HOUR_MS, HOUR_MS, "")),
            HOUR_MS
        );
    }

    #[test]
    fn checkpoint_is_replaced_only_after_a_clock_has_drifted_or_jumped() {
        let written = checkpoint(500, 9_000, 70, "this");
        assert!(written.predicts(&checkpoint(500 + HOUR_MS, 9_100 + HOUR_MS, 70 + HOUR_MS, "this")));
        assert!(!written.predicts(&checkpoint(500 + HOUR_MS, 8_000 + HOUR_MS, 70 + HOUR_MS, "this")));
        assert!(!written.predicts(&checkpoint(900 + HOUR_MS, 9_400 + HOUR_MS, 70 + HOUR_MS, "this")));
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
        assert_eq!(DowntimeClock::load(tmp.path(), true).now(), LogTime(0), "a new node has no estimate");
        let old = DowntimeClock::load(tmp.path(), false).now();
        assert!(old.0.abs_diff(wall_ms()) < 60_000, "data of an earlier version");
        let checkpoint = ClockCheckpoint { uptime_ms: 0, ..ClockCheckpoint::now(7 * HOUR_MS) };
        write_checkpoint(&tmp.path().join(CHECKPOINT_FILE_NAME), &checkpoint).unwrap();
        let since = boottime().as_millis();
        assert!(DowntimeClock::load(tmp.path(), false).now().0.abs_diff(7 * HOUR_MS + since) < 60_000);
        std::fs::write(tmp.path().join(CHECKPOINT_FILE_NAME), "17").unwrap();
        assert_eq!(DowntimeClock::load(tmp.path(), false).now(), LogTime(0), "a damaged checkpoint gives no estimate");
    }

    #[test]
    fn estimate_is_discarded_once_the_downtime_is_decided() {
        let tmp = tempfile::tempdir().unwrap();
        let clock = DowntimeClock::load(tmp.path(), false);
        assert!(!clock.is_decided() && clock.now() > LogTime(0));
        clock.mark_decided();
        assert_eq!(clock.now(), LogTime(0));
    }

    #[test]
    fn one_wrong_clock_does_not_affect_quorum_time_or_median() {
        assert_eq!(quorum_time(3, vec![LogTime(100), LogTime(9_000_000), LogTime(101)]), Some(LogTime(101)));
        assert_eq!(quorum_time(3, vec![LogTime(9_000_000), LogTime(100)]), Some(LogTime(100)));
        assert_eq!(quorum_time(3, vec![LogTime(9_000_000)]), None, "one of three is no majority");
        assert_eq!(quorum_time(1, vec![LogTime(7)]), Some(LogTime(7)));
        assert_eq!(quorum_time(2, vec![LogTime(7), LogTime(9)]), Some(LogTime(7)));
        assert_eq!(
            (median_offset_ms(vec![0, 7_200_000, 3]), median_offset_ms(vec![0, -5]), median_offset_ms(vec![0])),
            (3, -5, 0)
        );
    }
}
