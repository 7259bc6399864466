//! Tracks when this node stopped serving its connections, because it was paused or its node lease expired.
//!
//! A paused process notices nothing until it resumes. Its tasks then run in any order: a connection may read what has
//! waited in its socket, or the lease may be renewed, before the node is fenced. So every query first compares the
//! clock with the previous query, and whichever task comes first records the interruption for all.

use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use rollcall_proto::time::BootTime;

/// How often a node with a lease calls [`InterruptionTracker::observe`] at least.
pub(crate) const OBSERVE_INTERVAL: Duration = Duration::from_millis(500);
/// How late an observation must be to count as a pause.
const MIN_PAUSE: Duration = Duration::from_secs(2);
/// The end of a connection that is noticed within this time after a pause has happened during it.
const RESUME_WINDOW: Duration = Duration::from_secs(1);

/// When the connections under one unbroken node lease were last served. It is set when that lease expires.
type LeaseEnd = OnceLock<BootTime>;

/// Held by a connection from its claim until its session is released.
#[derive(Debug)]
pub struct ServicePeriod {
    started_at: BootTime,
    lease_end: Arc<LeaseEnd>,
}

/// The record of this node's pauses and expired leases. It is pure: the time is an argument.
#[derive(Debug, Default)]
pub(crate) struct InterruptionTracker {
    observed_at: BootTime,
    last_pause: Range<BootTime>,
    lease_end: Arc<LeaseEnd>,
    /// The ends of expired leases, which live for as long as one of their connections is not released.
    expired: Vec<Weak<LeaseEnd>>,
    /// The expiry that was recorded last.
    last_expiry: BootTime,
    is_fence_due: bool,
    /// Nothing is committed without the roster's only voter, so nobody can take its connections over.
    pub is_only_voter: bool,
}

impl InterruptionTracker {
    /// Records a pause or an expiry since the last call. `lease` is the node lease, if one is granted.
    pub(crate) fn observe(&mut self, now: BootTime, lease: Option<Range<BootTime>>) {
        let due_at = std::mem::replace(&mut self.observed_at, now) + OBSERVE_INTERVAL;
        let Some(lease) = lease else { return };
        if now.since(due_at) >= MIN_PAUSE {
            self.last_pause = due_at..now;
        }
        if now < lease.end || self.is_only_voter || lease.end == self.last_expiry {
            return;
        }
        let was_paused = self.last_pause.end > lease.start;
        let served_until = if was_paused { self.last_pause.start.min(lease.end) } else { lease.end };
        let lease_end = std::mem::take(&mut self.lease_end);
        lease_end.get_or_init(|| served_until);
        self.expired.push(Arc::downgrade(&lease_end));
        self.last_expiry = lease.end;
        self.is_fence_due = true;
    }

    /// Returns whether a lease has expired since the last call. The caller must then close all connections.
    pub(crate) fn take_expiry(&mut self) -> bool {
        std::mem::take(&mut self.is_fence_due)
    }

    pub(crate) fn start_period(&self) -> ServicePeriod {
        ServicePeriod { started_at: self.observed_at, lease_end: self.lease_end.clone() }
    }

    /// Returns when a closing connection was last served, if its lease has expired or it has not outlasted the last pause.
    /// `alive_until` is when it was found closed, or its last input if it has timed out.
    pub(crate) fn served_until(&self, period: &ServicePeriod, alive_until: BootTime) -> Option<BootTime> {
        let pause = &self.last_pause;
        let has_ended_in_pause = period.started_at < pause.end && alive_until < pause.end + RESUME_WINDOW;
        period.lease_end.get().copied().or(has_ended_in_pause.then_some(pause.start))
    }

    /// Returns whether the roster may still have connections that have ended with a lease, or in a pause.
    pub(crate) fn may_have_ended_connections(&mut self) -> bool {
        self.expired.retain(|lease_end| lease_end.strong_count() > 0);
        !self.expired.is_empty() || self.observed_at < self.last_pause.end + RESUME_WINDOW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> BootTime {
        BootTime::from_millis(1_000_000 + millis)
    }

    /// Observes at `now_ms`, with a lease of seven seconds from `renewed_ms`.
    fn observe(tracker: &mut InterruptionTracker, now_ms: u64, renewed_ms: u64) {
        tracker.observe(at(now_ms), Some(at(renewed_ms)..at(renewed_ms + 7_000)));
    }

    fn tracker_with_connection() -> (InterruptionTracker, ServicePeriod) {
        let mut tracker = InterruptionTracker::default();
        tracker.observe(at(0), None);
        let period = tracker.start_period();
        (tracker, period)
    }

    #[test]
    fn pause_beyond_the_lease_ends_connections_at_its_start_whatever_follows() {
        let (mut tracker, period) = tracker_with_connection();
        observe(&mut tracker, 30_000, 0);
        observe(&mut tracker, 30_001, 0);
        assert!(tracker.take_expiry());
        observe(&mut tracker, 30_002, 30_001);
        assert!(!tracker.take_expiry());
        let later = tracker.start_period();
        assert_eq!(tracker.served_until(&later, tracker.observed_at), None);
        observe(&mut tracker, 60_000, 30_001);
        assert_eq!(tracker.served_until(&period, tracker.observed_at), Some(at(500)));
        assert_eq!(tracker.served_until(&later, tracker.observed_at), Some(at(30_502)));
    }

    #[test]
    fn running_node_serves_until_its_lease_expires() {
        let (mut tracker, period) = tracker_with_connection();
        for now_ms in (400..7_000).step_by(400) {
            observe(&mut tracker, now_ms, 0);
            assert_eq!(tracker.served_until(&period, tracker.observed_at), None);
        }
        observe(&mut tracker, 7_200, 0);
        assert_eq!(tracker.served_until(&period, tracker.observed_at), Some(at(7_000)));
    }

    #[test]
    fn short_pause_hides_only_the_ends_that_are_noticed_right_after_it() {
        let (mut tracker, period) = tracker_with_connection();
        observe(&mut tracker, 5_000, 0);
        assert!(!tracker.take_expiry());
        assert_eq!(tracker.served_until(&period, tracker.observed_at), Some(at(500)));
        assert_eq!(tracker.served_until(&tracker.start_period(), tracker.observed_at), None);
        observe(&mut tracker, 6_000, 5_000);
        assert_eq!(tracker.served_until(&period, tracker.observed_at), None);
    }

    #[test]
    fn only_voter_keeps_its_connections_until_it_has_others() {
        let (mut tracker, period) = tracker_with_connection();
        tracker.is_only_voter = true;
        observe(&mut tracker, 30_000, 0);
        assert!(!tracker.take_expiry());
        assert_eq!(tracker.served_until(&period, at(30_000)), Some(at(500)));
        assert_eq!(tracker.served_until(&period, at(32_000)), None);
        tracker.is_only_voter = false;
        observe(&mut tracker, 30_001, 0);
        assert!(tracker.take_expiry());
    }

    #[test]
    fn lease_that_expires_soon_after_a_pause_ends_at_its_start() {
        let (mut tracker, period) = tracker_with_connection();
        for now_ms in [6_200, 6_700, 7_000] {
            observe(&mut tracker, now_ms, 0);
        }
        assert_eq!(tracker.served_until(&period, tracker.observed_at), Some(at(500)));
    }

    #[test]
    fn connections_of_an_expired_lease_count_until_they_are_released() {
        let (mut tracker, period) = tracker_with_connection();
        assert!(!tracker.may_have_ended_connections());
        observe(&mut tracker, 30_000, 0);
        observe(&mut tracker, 31_000, 30_000);
        let _later = tracker.start_period();
        assert!(tracker.may_have_ended_connections());
        drop(period);
        assert!(!tracker.may_have_ended_connections());
    }
}
