//! Scrubbing of the write-ahead log: finds damaged segments while the log is in use.
//!
//! A damaged segment is not rewritten but *retired*: the owner snapshots and purges the groups until it is deleted like
//! any other old segment.

use std::io;

use super::RaftLog;
use super::shared::WriteOp;

impl RaftLog {
    /// Returns the numbers of all segments, oldest first.
    pub fn segments(&self) -> Vec<u64> {
        self.inner.shared.lock().segments.keys().copied().collect()
    }

    /// Reads a segment from disk and verifies its checksums. Returns the number of bytes read, or 0 if the segment has
    /// been deleted.
    ///
    /// # Errors
    /// If it is damaged or cannot be read. The log itself keeps working.
    pub fn verify_segment(&self, number: u64) -> io::Result<u64> {
        let state = self.inner.shared.lock();
        let Some(segment) = state.segments.get(&number).cloned() else { return Ok(0) };
        let end = match state.segments.get(&(number + 1)) {
            Some(next) => next.previous_end,
            None if state.end.segment == number => state.end.offset,
            // The segment has just been created, and has no synced records yet.
            None => return Ok(0),
        };
        drop(state);
        match segment.verify(end) {
            Err(_) if !self.segments().contains(&number) => Ok(0),
            verified => verified.map(|()| end),
        }
    }

    /// Stops writing to a damaged segment. [`Self::has_retired_segment`] returns true until it has been deleted.
    pub fn retire_segment(&self, number: u64) {
        let mut state = self.inner.shared.lock();
        let must_rotate = number > state.retired_up_to && number == state.end.segment;
        state.retired_up_to = state.retired_up_to.max(number);
        if must_rotate {
            self.inner.shared.enqueue(state, WriteOp::Rotate);
        }
    }

    /// Returns whether a retired segment still exists. If so, the owner should snapshot and purge the groups now.
    pub fn has_retired_segment(&self) -> bool {
        let state = self.inner.shared.lock();
        state.segments.first_key_value().is_some_and(|(oldest, _)| *oldest <= state.retired_up_to)
    }
}
