//! Finds the part of the event log that lies between two times, by binary search.
//!
//! The search relies on timestamps that never decrease. That holds unless the cluster's clock was set back by more than
//! a few seconds. Events from the times that then occur twice may be missed.

use std::io;

use rollcall_cluster::Cluster;
use rollcall_cluster::feed::EventFeed;
use rollcall_schema::ids::Seq;
use rollcall_util::blocking::spawn_blocking;

use super::event_log_read_problem;
use crate::problem::Problem;

/// The query parameters `since` and `until`, in milliseconds since the Unix epoch. Both are inclusive.
#[derive(Debug, Clone, Copy)]
pub(super) struct EventTimeRange {
    pub since_ms: Option<u64>,
    pub until_ms: Option<u64>,
}

/// Where an [`EventTimeRange`] lies in the event log.
#[derive(Debug, Default)]
pub(super) struct SeqBounds {
    /// The `seq` of the last event before `since`. `None` without `since`, or if that event was deleted.
    pub after: Option<u64>,
    /// The `seq` of the first event after `until`, or the next `seq` if there is none yet. `None` without `until`.
    pub before: Option<u64>,
    /// The time of the oldest stored event, if older ones were deleted and `since` or `until` is earlier.
    pub deleted_before_ms: Option<u64>,
}

impl EventTimeRange {
    pub fn is_unlimited(self) -> bool {
        self.since_ms.is_none() && self.until_ms.is_none()
    }

    pub fn contains(self, time_ms: u64) -> bool {
        (self.since_ms.unwrap_or(0)..=self.until_ms.unwrap_or(u64::MAX)).contains(&time_ms)
    }

    /// Searches the events up to the `seq` `last` for the range, on a blocking thread.
    pub async fn locate(self, cluster: &Cluster, last: u64) -> Result<SeqBounds, Problem> {
        if self.is_unlimited() {
            return Ok(SeqBounds::default());
        }
        let cluster = cluster.clone();
        let bounds = spawn_blocking(move || self.search(cluster.events(), last)).await;
        bounds.unwrap_or_else(|cause| Err(io::Error::other(cause))).map_err(event_log_read_problem)
    }

    fn search(self, feed: &EventFeed, last: u64) -> io::Result<SeqBounds> {
        let first = feed.first().0;
        let oldest_ms = if first > 1 { event_time_ms(feed, first)? } else { None };
        let earliest_ms = self.since_ms.or(self.until_ms);
        let deleted_before_ms = oldest_ms.filter(|oldest_ms| earliest_ms.is_some_and(|time_ms| time_ms < *oldest_ms));
        let mut bounds = SeqBounds { deleted_before_ms, ..SeqBounds::default() };
        if let Some(since_ms) = self.since_ms.filter(|_| deleted_before_ms.is_none()) {
            bounds.after = Some(first_seq_where(feed, first, last, |time_ms| time_ms >= since_ms)? - 1);
        }
        if let Some(until_ms) = self.until_ms {
            bounds.before = Some(first_seq_where(feed, first, last, |time_ms| time_ms > until_ms)?);
        }
        Ok(bounds)
    }
}

/// Returns the lowest `seq` from `first` to `last` whose time satisfies `is_late_enough`, or else `last + 1`.
fn first_seq_where(feed: &EventFeed, first: u64, last: u64, is_late_enough: impl Fn(u64) -> bool) -> io::Result<u64> {
    let mut low = first;
    let mut high = last + 1;
    while low < high {
        let middle = low.midpoint(high);
        if event_time_ms(feed, middle)?.is_none_or(&is_late_enough) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Ok(low)
}

/// Returns the time of an event, or of the oldest stored one if it has been deleted.
fn event_time_ms(feed: &EventFeed, seq: u64) -> io::Result<Option<u64>> {
    Ok(feed.read(Seq(seq.saturating_sub(1)), 1)?.first().map(|record| record.event.time_ms))
}
