//! Defines when a shard's replica has caught up: it applies what its leader has applied within [`MAX_REPLICA_LAG`].
//!
//! Only such a replica is read from, and counts when another node is to be stopped. The limit is a time, because a number
//! of entries says nothing about their size.

use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_schema::ids::LogIndex;

/// How far a replica may be behind its leader.
pub const MAX_REPLICA_LAG: Duration = Duration::from_secs(2);

/// Compares a replica with the positions that its leader announces. It is pure: the time is an argument.
#[derive(Debug, Default)]
pub(crate) struct ReplicaProgress {
    /// `None` until a leader has been heard.
    observed_at: Option<BootTime>,
    /// The position that the replica has yet to reach, and when the leader announced it.
    target: Option<(LogIndex, BootTime)>,
    behind_since: Option<BootTime>,
}

impl ReplicaProgress {
    pub(crate) fn observe(
        &mut self,
        leader_applied: LogIndex,
        applied: LogIndex,
        now: BootTime,
        heartbeat_interval: Duration,
    ) {
        // Positions come with heartbeats, so a lag that is shorter than their interval cannot be measured.
        let is_overdue = |since: BootTime| now.since(since) > MAX_REPLICA_LAG.max(2 * heartbeat_interval);
        // What the replica lacks after a time without a leader may be as old as that time.
        let was_cut_off = self.observed_at.replace(now).is_none_or(is_overdue);
        if applied >= leader_applied {
            self.target = None;
            self.behind_since = None;
            return;
        }
        let (target, announced_at) = *self.target.get_or_insert((leader_applied, now));
        if was_cut_off || is_overdue(announced_at) {
            self.behind_since.get_or_insert(announced_at);
        } else if applied >= target {
            self.behind_since = None;
        }
        if applied >= target {
            self.target = Some((leader_applied, now));
        }
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.observed_at.is_some() && self.behind_since.is_none()
    }

    /// Returns when a leader was last heard.
    pub(crate) fn observed_at(&self) -> Option<BootTime> {
        self.observed_at
    }

    /// Returns since when the replica is known not to have caught up.
    pub(crate) fn behind_since(&self) -> Option<BootTime> {
        self.behind_since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the replica has caught up after each observation of (second, leader's index, own index).
    fn verdicts<const N: usize>(observations: [(u64, u64, u64); N]) -> [bool; N] {
        let mut progress = ReplicaProgress::default();
        assert!(!progress.has_caught_up());
        observations.map(|(second, leader, own)| {
            progress.observe(
                LogIndex(leader),
                LogIndex(own),
                BootTime::from_millis(second * 1_000),
                Duration::from_secs(1),
            );
            progress.has_caught_up()
        })
    }

    #[test]
    fn replica_that_trails_a_busy_leader_has_caught_up() {
        assert_eq!(verdicts([(0, 100, 90), (1, 9_000, 100), (2, 20_000, 9_000)]), [false, true, true]);
    }

    #[test]
    fn one_missing_entry_counts_once_it_is_overdue() {
        assert_eq!(verdicts([(0, 5, 5), (1, 6, 5), (3, 6, 5), (4, 6, 5), (5, 6, 6)]), [true, true, true, false, true]);
    }

    #[test]
    fn slow_copy_must_also_reach_what_was_added_meanwhile() {
        assert_eq!(verdicts([(0, 10, 0), (2, 20, 0), (4, 30, 10), (5, 40, 30)]), [false, false, false, true]);
    }

    #[test]
    fn rare_heartbeats_do_not_put_a_replica_behind() {
        let mut progress = ReplicaProgress::default();
        for (second, leader, own) in [(0, 5, 5), (3, 9, 8), (6, 13, 12)] {
            progress.observe(
                LogIndex(leader),
                LogIndex(own),
                BootTime::from_millis(second * 1_000),
                Duration::from_secs(3),
            );
            assert!(progress.has_caught_up(), "at {second} s");
        }
    }

    #[test]
    fn replica_that_was_cut_off_is_behind_at_once() {
        assert_eq!(verdicts([(0, 5, 5), (60, 6, 5)]), [true, false]);
    }
}
