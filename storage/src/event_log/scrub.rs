//! Scrubbing of the event log: finds damaged segments while the log is in use, and rewrites them from intact copies of
//! their events.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::segment::{EventSegmentFile, SegmentView};
use super::{EventLog, EventLogError};
use crate::failure::invalid_input;

/// Identifies one segment file of an [`EventLog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventSegmentId(u64);

impl EventLog {
    /// Returns the ids of all segments, oldest first.
    pub fn segments(&self) -> Vec<EventSegmentId> {
        self.segments.read().iter().map(|segment| EventSegmentId(segment.ordinal())).collect()
    }

    /// Reads a segment from disk and verifies its checksums. Returns the number of bytes read, or 0 if the segment has
    /// been deleted.
    ///
    /// # Errors
    /// If it is damaged or cannot be read. The log itself keeps working.
    pub fn verify_segment(&self, segment: EventSegmentId) -> Result<u64, EventLogError> {
        let Some((view, _)) = self.find(segment) else { return Ok(0) };
        match view.verify() {
            Err(_) if self.find(segment).is_none() => Ok(0),
            verified => verified.map(|()| view.end),
        }
    }

    /// Ensures that nothing more is appended to a segment. Returns the sequence numbers of its events, or `None` if it
    /// has been deleted.
    ///
    /// # Errors
    /// If the disk fails. All later writes then fail too.
    pub fn seal_segment(&self, segment: EventSegmentId) -> io::Result<Option<Range<u64>>> {
        let mut appender = self.lock()?;
        let active = self.active_view()?;
        if active.ordinal == segment.0 {
            let rotated = self.rotate(&mut appender, &active);
            appender.record_failure("beginning a segment", rotated)?;
        }
        Ok(self.find(segment).map(|(_, seqs)| seqs))
    }

    /// Replaces a sealed segment with one that contains `events`, which must be a suffix of its events.
    ///
    /// If they are not all of its events, all older events are set aside, so that the log has no gap.
    ///
    /// # Errors
    /// `InvalidInput` if `events` is not such a suffix. Any other error is a disk failure.
    pub fn rewrite_segment(&self, segment: EventSegmentId, events: &[(u64, Bytes)]) -> io::Result<()> {
        let _appender = self.lock()?;
        let Some((_, seqs)) = self.find(segment) else { return Ok(()) };
        let first = seqs.end.saturating_sub(events.len() as u64).max(seqs.start);
        if !events.iter().map(|(seq, _)| *seq).eq(first..seqs.end) {
            return Err(invalid_input(format!("these are not the last of the events {seqs:?}")));
        }
        let drops_older = first > seqs.start;
        if drops_older {
            let segments = self.segments.read();
            let replaced = segments.iter().take_while(|other| other.ordinal() <= segment.0);
            let paths: Vec<_> = replaced.map(|other| other.path().to_owned()).collect();
            drop(segments);
            self.options.set_aside(&paths)?;
        }
        let starts_log = drops_older || self.segments().first() == Some(&segment);
        let rewritten = EventSegmentFile::create_with(&self.dir, segment.0, first, starts_log, events, &self.options)?;
        let mut segments = self.segments.write();
        let Some(index) = segments.iter().position(|other| other.ordinal() == segment.0) else { return Ok(()) };
        segments[index] = rewritten;
        segments.drain(..if drops_older { index } else { 0 });
        Ok(())
    }

    /// Returns a view of a segment, and the sequence numbers of its events.
    fn find(&self, wanted: EventSegmentId) -> Option<(SegmentView, Range<u64>)> {
        let segments = self.segments.read();
        let segment = segments.iter().find(|segment| segment.ordinal() == wanted.0)?;
        Some((segment.view(segment.first_seq()), segment.first_seq()..segment.next_seq()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EventLogOptions;

    #[test]
    fn damaged_segment_is_detected_and_rewritten() {
        // Rewrite the middle segment with all its events, and the last one with only two.
        for (index, kept) in [(1, u64::MAX), (2, 2)] {
            let dir = tempfile::tempdir().unwrap();
            let open = || {
                EventLog::open(dir.path(), EventLogOptions { segment_size_bytes: 4096, ..Default::default() }).unwrap()
            };
            let events: Vec<(u64, Bytes)> = (1..=80).map(|seq| (seq, vec![seq as u8; 100].into())).collect();
            let log = open();
            log.append(&events).unwrap();
            let segment = log.segments()[index];
            let (view, _) = log.find(segment).unwrap();
            assert_eq!(log.verify_segment(segment).unwrap(), view.end);
            view.file.write_all_at(&[0xff], view.end / 2).unwrap();
            assert!(log.verify_segment(segment).unwrap_err().is_damage());

            let seqs = log.seal_segment(segment).unwrap().unwrap();
            let first = seqs.end.saturating_sub(kept).max(seqs.start) as usize;
            assert!(log.rewrite_segment(segment, &events[..3]).is_err());
            log.rewrite_segment(segment, &events[first - 1..seqs.end as usize - 1]).unwrap();
            let expected = if kept == u64::MAX { &events[..] } else { &events[first - 1..] };
            assert_eq!(log.read(0, 100).unwrap(), expected);
            assert_eq!(open().read(0, 100).unwrap(), expected);
        }
    }
}
