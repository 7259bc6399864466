//! Finds damaged segments while the log is in use, and gets rid of them.
//!
//! A damaged segment is not rewritten. It is retired: the owner takes snapshots and purges the groups, until it is deleted like any
//! other old segment.

use std::io;

use super::RaftLog;
use super::shared::WriteOp;

impl RaftLog {
    /// The numbers of the segment files, oldest first.
    pub fn segments(&self) -> Vec<u64> {
        self.inner.shared.lock().segments.keys().copied().collect()
    }

    /// Reads a segment from the disk and checks it. Returns the bytes read; 0 if it has been deleted.
    ///
    /// # Errors
    /// If it is damaged or cannot be read. This does not fail the log.
    pub fn verify(&self, number: u64) -> io::Result<u64> {
        let state = self.inner.shared.lock();
        let Some(segment) = state.segments.get(&number).cloned() else { return Ok(0) };
        let end = match state.segments.get(&(number + 1)) {
            Some(next) => next.previous_end,
            None if state.end.segment == number => state.end.offset,
            // It has just been created.
            None => return Ok(0),
        };
        drop(state);
        match segment.verify(end) {
            Err(_) if !self.segments().contains(&number) => Ok(0),
            verified => verified.map(|()| end),
        }
    }

    /// Nothing more is written to this segment, and [`Self::has_retired_segment`] is true until it has been deleted.
    pub fn retire(&self, number: u64) {
        let mut state = self.inner.shared.lock();
        if number > state.retired_up_to && number == state.end.segment {
            self.inner.shared.enqueue(&mut state, WriteOp::Rotate);
        }
        state.retired_up_to = state.retired_up_to.max(number);
    }

    /// Whether the groups are to be purged now, so that a retired segment can be deleted.
    pub fn has_retired_segment(&self) -> bool {
        let state = self.inner.shared.lock();
        state.segments.first_key_value().is_some_and(|(oldest, _)| *oldest <= state.retired_up_to)
    }
}
