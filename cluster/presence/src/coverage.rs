//! Adds up how long a device was online within a range of time, and how much of that range counts for its uptime.
//!
//! A device is *tracked* from each connect until one retention after that connection's end, which is while it has a
//! record. That depends only on the connections up to then, so the uptime of a past range does not change.

use crate::TimeRange;

/// The times of one connection.
#[derive(Clone, Copy)]
pub(crate) struct ConnectionTimes {
    pub start_ms: u64,
    /// `u64::MAX` while it lasts.
    pub end_ms: u64,
    /// From when it no longer makes its device tracked.
    pub tracked_until_ms: u64,
}

/// The sums for one device. Its connections must be added newest first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Coverage {
    pub online_ms: u64,
    pub tracked_ms: u64,
    /// The earliest start so far. What lies after it has been counted, so that concurrent connections count once.
    counted_from_ms: u64,
}

impl ConnectionTimes {
    pub fn new(start_ms: u64, end_ms: u64, retention_ms: u64) -> Self {
        ConnectionTimes { start_ms, end_ms, tracked_until_ms: end_ms.saturating_add(retention_ms) }
    }

    /// Stands for the connections that have been deleted, of which only the last end is known.
    pub fn of_deleted(end_ms: u64, retention_ms: u64) -> Self {
        Self::new(end_ms, end_ms, retention_ms)
    }

    /// Ends the tracking when the client id began to belong to someone else.
    pub fn until(self, until_ms: u64) -> Self {
        ConnectionTimes { tracked_until_ms: self.tracked_until_ms.min(until_ms), ..self }
    }
}

impl Coverage {
    pub const EMPTY: Self = Coverage { online_ms: 0, tracked_ms: 0, counted_from_ms: u64::MAX };

    /// Adds a connection, and returns the part of the range in which only it makes the device online.
    pub fn add(&mut self, range: TimeRange, times: ConnectionTimes) -> TimeRange {
        let uncounted = range.clip(times.start_ms, self.counted_from_ms);
        let online = uncounted.clip(0, times.end_ms);
        self.online_ms += online.duration_ms();
        self.tracked_ms += uncounted.clip(0, times.tracked_until_ms.max(times.end_ms)).duration_ms();
        self.counted_from_ms = self.counted_from_ms.min(times.start_ms);
        online
    }

    /// Returns the share of the tracked time in which it was online, or `None` if it was never tracked.
    pub fn uptime(&self) -> Option<f64> {
        (self.tracked_ms > 0).then(|| self.online_ms as f64 / self.tracked_ms as f64)
    }
}
