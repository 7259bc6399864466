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

use crate::node::blocking::blocking;
use crate::node::clock::{LogClock, boottime, wall_ms};

const NOTE: &str = "clock";
/// Between two notes.
const EVERY: Duration = Duration::from_secs(10);
/// Between two looks at whether the log has begun.
const SOON: Duration = Duration::from_millis(50);

/// Milliseconds by which others may be ahead before the log follows: what it applies late sets it back a little.
pub(crate) const TOLERANCE: u64 = 1_000;

/// One moment.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Moment {
    /// The time of the roster's log, in milliseconds.
    log: u64,
    /// Milliseconds since 1970.
    wall: u64,
    /// Milliseconds since the machine's start.
    boot: u64,
    /// Which start that was; empty where that cannot be told.
    boot_id: String,
}

impl Moment {
    fn now(log: u64) -> Moment {
        let boot_id = rollcall_platform::boot_id().unwrap_or_default();
        Moment { log, wall: wall_ms(), boot: boottime().as_millis(), boot_id }
    }

    /// What has passed since an earlier one, as far as this machine can tell.
    fn since(&self, earlier: &Moment) -> u64 {
        if !self.boot_id.is_empty() && self.boot_id == earlier.boot_id {
            self.boot.saturating_sub(earlier.boot)
        } else {
            self.wall.saturating_sub(earlier.wall)
        }
    }

    fn to_text(&self) -> String {
        format!("{} {} {} {}\n", self.log, self.wall, self.boot, self.boot_id)
    }

    /// `None` for what was written half: it is as good as none.
    fn parse(text: &str) -> Option<Moment> {
        let mut words = text.strip_suffix('\n')?.split(' ');
        let mut number = || words.next()?.parse().ok();
        let log = number()?;
        let wall = number()?;
        let boot = number()?;
        Some(Moment { log, wall, boot, boot_id: words.next()?.to_owned() })
    }
}

/// What the roster's time would be now, had this node counted all the while.
#[derive(Debug)]
pub(crate) struct Away {
    note: PathBuf,
    counted: LogClock,
}

impl Away {
    /// When the node starts; with `is_new` it has never run.
    pub(crate) fn look(data_dir: &Path, is_new: bool) -> Away {
        let away = Away { note: data_dir.join(NOTE), counted: LogClock::default() };
        if !is_new {
            let now = Moment::now(0);
            let last = std::fs::read_to_string(&away.note).ok().and_then(|text| Moment::parse(&text));
            // An earlier version, which left no note, has drawn the log's time towards the wall clock.
            away.counted.set(last.map_or(LogTime(now.wall), |last| LogTime(last.log + now.since(&last))));
        }
        away
    }

    /// As this node would have it; 0 where it knows of nothing before its start.
    pub(crate) fn now(&self) -> LogTime {
        self.counted.now()
    }

    /// Notes the roster's time again and again.
    pub(crate) async fn keep_noting(self: Arc<Self>, clock: Arc<LogClock>) {
        let started = boottime();
        loop {
            let note = self.note.clone();
            let log = clock.now();
            // Until the log has been told of the downtime, the old note is the better one.
            let lacks_downtime = log.after(TOLERANCE) < self.now() && boottime() < started + EVERY;
            if log == LogTime(0) || lacks_downtime {
                sleep(SOON).await;
                continue;
            }
            let written = blocking(move || write(&note, &Moment::now(log.0))).await;
            if let Err(error) = written.flatten() {
                tracing::debug!(%error, "the time was not noted");
            }
            sleep(EVERY).await;
        }
    }
}

/// Not synced: an older note is as right as the newest.
fn write(note: &Path, moment: &Moment) -> io::Result<()> {
    let unfinished = note.with_extension("tmp");
    std::fs::write(&unfinished, moment.to_text())?;
    std::fs::rename(&unfinished, note)
}

/// The latest time that more than half of so many voters have counted.
pub(crate) fn by_majority(voters: usize, mut counted: Vec<LogTime>) -> Option<LogTime> {
    counted.sort_unstable_by(|one, other| other.cmp(one));
    counted.get(voters / 2).copied()
}

/// The middle one of how far other clocks are ahead of this one, in milliseconds, which is among them by a 0.
pub(crate) fn middle(mut ahead: Vec<i64>) -> i64 {
    ahead.sort_unstable();
    ahead.get(ahead.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn moment(log: u64, wall: u64, boot: u64, boot_id: &str) -> Moment {
        Moment { log, wall, boot, boot_id: boot_id.into() }
    }

    #[test]
    fn a_clock_that_was_set_meanwhile_is_no_passing_of_time_within_one_boot() {
        let stopped = moment(0, 10 * HOUR, HOUR, "this");
        assert_eq!(moment(0, 9_000 * HOUR, 2 * HOUR, "this").since(&stopped), HOUR);
        assert_eq!(moment(0, 12 * HOUR, 1, "another").since(&stopped), 2 * HOUR);
        assert_eq!(moment(0, HOUR, 1, "another").since(&stopped), 0, "it began in the past");
        assert_eq!(moment(0, 11 * HOUR, 2 * HOUR, "").since(&moment(0, 10 * HOUR, HOUR, "")), HOUR);
    }

    #[test]
    fn a_note_is_read_back_whole_or_not_at_all() {
        let noted = moment(1, 2, 3, "a-b");
        let text = noted.to_text();
        assert_eq!(Moment::parse(&text), Some(noted));
        for end in 0..text.len() {
            assert_eq!(Moment::parse(&text[..end]), None, "{end}");
        }
    }

    #[test]
    fn a_node_that_starts_again_knows_how_long_it_was_away() {
        let tmp = tempfile::tempdir().unwrap();
        assert_eq!(Away::look(tmp.path(), true).now(), LogTime(0), "nothing has been before");
        let old = Away::look(tmp.path(), false).now();
        assert!(old.0.abs_diff(wall_ms()) < 60_000, "data of an earlier version");
        let away = Moment { boot: 0, ..Moment::now(7 * HOUR) };
        write(&tmp.path().join(NOTE), &away).unwrap();
        let since = boottime().as_millis();
        assert!(Away::look(tmp.path(), false).now().0.abs_diff(7 * HOUR + since) < 60_000);
    }

    #[test]
    fn one_wrong_clock_moves_nothing() {
        assert_eq!(by_majority(3, vec![LogTime(100), LogTime(9_000_000), LogTime(101)]), Some(LogTime(101)));
        assert_eq!(by_majority(3, vec![LogTime(9_000_000), LogTime(100)]), Some(LogTime(100)));
        assert_eq!(by_majority(3, vec![LogTime(9_000_000)]), None, "nobody bears it out");
        assert_eq!(by_majority(1, vec![LogTime(7)]), Some(LogTime(7)));
        assert_eq!(by_majority(2, vec![LogTime(7), LogTime(9)]), Some(LogTime(7)));
        assert_eq!((middle(vec![0, 7_200_000, 3]), middle(vec![0, -5]), middle(vec![0])), (3, -5, 0));
    }
}
