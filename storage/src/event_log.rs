//! The on-disk log of lifecycle events, with one writer and many readers.
//!
//! Events have consecutive sequence numbers and are stored in segment files. Old events are deleted a whole segment at
//! a time.
//!
//! Appends are not synced, because the events can be regenerated from the Raft log. The owner must call
//! [`EventLog::sync`] before it purges those Raft entries.
//!
//! Damage does not keep the log from opening. Reading the affected events fails until their segment is rewritten.

mod error;
mod open;
mod record;
mod scrub;
mod segment;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

pub use error::EventLogError;
pub use scrub::EventSegmentId;

use crate::disk::{DiskFile, remove_file};
use crate::failure::{LogFailure, invalid_input};
#[cfg(test)]
use crate::fault::FaultInjector;
use crate::set_aside::SetAsideDir;
use record::{RECORD_HEADER_BYTES, encode_record};
use segment::{EventSegmentFile, SegmentView};

/// The approximate maximum size of one read, so that a reader that lags far behind uses bounded memory.
const MAX_READ_BYTES: usize = 4 << 20;
/// The largest size of one event.
const MAX_EVENT_BYTES: usize = 16 << 20;

/// The configuration of an [`EventLog`].
#[derive(Clone, Debug)]
pub struct EventLogOptions {
    /// A new segment is started once the current one has this size. From 4 KiB to 1 GiB, and 4 MiB by default.
    pub segment_size_bytes: u64,
    /// Where files with events that are given up are kept. With `None` they are deleted.
    pub set_aside: Option<SetAsideDir>,
    #[cfg(test)]
    pub(crate) faults: FaultInjector,
}

impl Default for EventLogOptions {
    fn default() -> Self {
        EventLogOptions {
            segment_size_bytes: 4 << 20,
            set_aside: None,
            #[cfg(test)]
            faults: FaultInjector::default(),
        }
    }
}

impl EventLogOptions {
    /// Moves files out of the log, in order.
    fn set_aside(&self, paths: &[PathBuf]) -> io::Result<()> {
        match &self.set_aside {
            Some(aside) => aside.move_in(paths),
            None => paths.iter().filter(|path| path.exists()).try_for_each(|path| remove_file(path)),
        }
    }

    #[cfg(test)]
    fn inject_faults(&self, file: DiskFile) -> DiskFile {
        file.with_faults(&self.faults)
    }

    #[cfg(not(test))]
    fn inject_faults(&self, file: DiskFile) -> DiskFile {
        file
    }
}

/// An append-only log of opaque events with consecutive sequence numbers, starting at 1.
#[derive(Debug)]
pub struct EventLog {
    dir: PathBuf,
    options: EventLogOptions,
    appender: Mutex<AppendState>,
    /// The open segments, oldest first. There is always at least one, and appends go to the last.
    segments: RwLock<VecDeque<EventSegmentFile>>,
    was_found_damaged: AtomicBool,
}

/// The writer's state. Its lock serializes all changes to the log.
#[derive(Debug)]
struct AppendState {
    next_seq: u64,
    /// The highest sequence number that is known to be durable.
    synced_seq: u64,
    /// The number of resets so far. A sync that began before a reset says nothing about the events after it.
    resets: u64,
    /// Reused for encoding records.
    buf: Vec<u8>,
    /// Set by the first disk error, after which all writes fail.
    failure: Option<LogFailure>,
}

/// What an append does when the last segment is full.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenFull {
    /// Sync it and start a new one.
    Rotate,
    /// Leave out the remaining events.
    Stop,
}

impl EventLog {
    /// Appends events with their sequence numbers. They are readable at once, and durable after the next
    /// [`sync`](Self::sync).
    ///
    /// Events that the log already has are skipped, so the caller may regenerate them after a restart.
    ///
    /// # Errors
    /// `InvalidInput` if there is a gap before or between the events, or one is larger than 16 MiB. Nothing is appended
    /// then. Any other error is a disk failure, after which all writes fail.
    pub fn append(&self, events: &[(u64, Bytes)]) -> io::Result<()> {
        self.append_locked(&mut *self.lock()?, events, WhenFull::Rotate)
    }

    /// Like [`append`](Self::append), but never waits for a sync.
    ///
    /// If the segment is full or the log is locked, it appends only some of the events or none. Check
    /// [`last_seq`](Self::last_seq) afterwards.
    ///
    /// # Errors
    /// As for [`append`](Self::append).
    pub fn append_without_sync(&self, events: &[(u64, Bytes)]) -> io::Result<()> {
        let Some(mut appender) = self.appender.try_lock() else { return Ok(()) };
        appender.check_not_failed()?;
        self.append_locked(&mut appender, events, WhenFull::Stop)
    }

    fn append_locked(
        &self,
        appender: &mut AppendState,
        events: &[(u64, Bytes)],
        when_full: WhenFull,
    ) -> io::Result<()> {
        let known = events.iter().take_while(|event| event.0 < appender.next_seq).count();
        let events = &events[known..];
        for (expected, (seq, payload)) in (appender.next_seq..).zip(events) {
            if *seq != expected {
                return Err(invalid_input(format!("cannot append event {seq}: expected {expected}")));
            }
            if payload.len() > MAX_EVENT_BYTES {
                return Err(invalid_input(format!(
                    "event {seq} has {} bytes, more than {MAX_EVENT_BYTES}",
                    payload.len()
                )));
            }
        }
        let result = self.write(appender, events, when_full);
        appender.record_failure("writing", result)
    }

    /// Writes validated events, with one write call per segment.
    fn write(&self, appender: &mut AppendState, mut events: &[(u64, Bytes)], when_full: WhenFull) -> io::Result<()> {
        while !events.is_empty() {
            let view = self.active_view()?;
            appender.buf.clear();
            let mut sizes = Vec::new();
            for (seq, payload) in events {
                if view.end + appender.buf.len() as u64 >= self.options.segment_size_bytes {
                    break;
                }
                encode_record(&mut appender.buf, view.salt, *seq, appender.synced_seq, payload);
                sizes.push(RECORD_HEADER_BYTES + payload.len());
            }
            if sizes.is_empty() {
                if when_full == WhenFull::Stop {
                    break;
                }
                self.rotate(appender, &view)?;
                continue;
            }
            view.file.write_all_at(&appender.buf, view.end)?;
            if let Some(active) = self.segments.write().back_mut() {
                active.index_appended(&sizes);
            }
            appender.next_seq += sizes.len() as u64;
            events = &events[sizes.len()..];
        }
        Ok(())
    }

    /// Syncs the active segment and starts the next one. Only the last segment can therefore have a torn tail.
    fn rotate(&self, appender: &mut AppendState, active: &SegmentView) -> io::Result<()> {
        active.file.sync_data()?;
        appender.synced_seq = appender.next_seq - 1;
        let segment = EventSegmentFile::create(&self.dir, active.ordinal + 1, appender.next_seq, false, &self.options)?;
        self.segments.write().push_back(segment);
        Ok(())
    }

    /// Makes all events durable that were appended before the call.
    ///
    /// # Errors
    /// If the disk fails. All later writes then fail too.
    pub fn sync(&self) -> io::Result<()> {
        let appender = self.lock()?;
        let last = appender.next_seq - 1;
        let resets = appender.resets;
        if appender.synced_seq >= last {
            return Ok(());
        }
        let view = self.active_view()?;
        // Release the lock, so that appends can continue during the sync.
        drop(appender);
        let result = view.file.sync_data();
        let mut appender = self.appender.lock();
        if result.is_ok() && appender.resets == resets {
            appender.synced_seq = appender.synced_seq.max(last);
        }
        appender.record_failure("syncing", result)
    }

    /// Returns the events after sequence number `after`, in order: at most `limit`, and not much more than 4 MiB.
    ///
    /// The result is empty only if there are no such events. If the next one has been deleted, it starts at
    /// [`first_seq`](Self::first_seq).
    ///
    /// # Errors
    /// If the disk fails or the next event is damaged.
    pub fn read(&self, after: u64, limit: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let mut events: Vec<(u64, Bytes)> = Vec::new();
        let mut bytes = 0;
        let mut next = after.saturating_add(1);
        while events.len() < limit && bytes < MAX_READ_BYTES {
            let Some(view) = self.view_of(next) else { break };
            next = next.max(view.first_seq);
            let from = events.len();
            if let Err(error) = view.read(next, limit - from, MAX_READ_BYTES - bytes, &mut events) {
                return if events.is_empty() { Err(error) } else { Ok(events) };
            }
            bytes += events[from..].iter().map(|event| event.1.len()).sum::<usize>();
            next += (events.len() - from) as u64;
        }
        Ok(events)
    }

    /// Returns the lowest stored sequence number, or one more than [`last_seq`](Self::last_seq) if the log is empty.
    pub fn first_seq(&self) -> u64 {
        self.segments.read().front().map_or(1, EventSegmentFile::first_seq)
    }

    /// Returns the highest sequence number so far, or 0 in a new log.
    pub fn last_seq(&self) -> u64 {
        self.segments.read().back().map_or(0, |segment| segment.next_seq() - 1)
    }

    /// Deletes all events, and continues at sequence number `next`, or at 1 if that is 0. It is atomic across a crash.
    ///
    /// # Errors
    /// If the disk fails. All later writes then fail too.
    pub fn reset(&self, next: u64) -> io::Result<()> {
        let mut appender = self.lock()?;
        let next = next.max(1);
        let result = self.replace_all(next);
        if result.is_ok() {
            appender.next_seq = next;
            appender.synced_seq = next - 1;
            appender.resets += 1;
        }
        appender.record_failure("resetting", result)
    }

    /// Creates a segment that starts a new log, which invalidates all older segments at once, and then deletes those.
    fn replace_all(&self, next: u64) -> io::Result<()> {
        let ordinal = self.active_view()?.ordinal + 1;
        let fresh = EventSegmentFile::create(&self.dir, ordinal, next, true, &self.options)?;
        let old = std::mem::replace(&mut *self.segments.write(), VecDeque::from([fresh]));
        old.iter().try_for_each(|segment| remove_file(segment.path()))
    }

    /// Deletes the oldest segments, keeping at least the last `event_count` events.
    ///
    /// # Errors
    /// If the disk fails. All later writes then fail too.
    pub fn retain_last(&self, event_count: u64) -> io::Result<()> {
        let mut appender = self.lock()?;
        let result = self.delete_segments_before(appender.next_seq.saturating_sub(event_count));
        appender.record_failure("removing old events", result)
    }

    /// Deletes the oldest segments until the others take at most `max_bytes`, or only the last one is left.
    ///
    /// # Errors
    /// If the disk fails. All later writes then fail too.
    pub fn retain_bytes(&self, max_bytes: u64) -> io::Result<()> {
        let mut appender = self.lock()?;
        let mut kept_bytes = 0;
        let fits = |segment: &&EventSegmentFile| {
            kept_bytes += segment.size_bytes();
            kept_bytes <= max_bytes
        };
        let oldest_kept = self.segments.read().iter().rev().take_while(fits).last().map(EventSegmentFile::first_seq);
        let result = self.delete_segments_before(oldest_kept.unwrap_or(appender.next_seq));
        appender.record_failure("removing old events", result)
    }

    /// Returns the size of all segments.
    pub fn size_bytes(&self) -> u64 {
        self.segments.read().iter().map(EventSegmentFile::size_bytes).sum()
    }

    /// Deletes the segments whose events all come before `needed`, except the last segment.
    fn delete_segments_before(&self, needed: u64) -> io::Result<()> {
        let segments = self.segments.read();
        let old_count = segments.iter().skip(1).take_while(|successor| successor.first_seq() <= needed).count();
        if old_count == 0 {
            return Ok(());
        }
        let start_log = segments[old_count].start_log_here();
        drop(segments);
        start_log()?;
        let old: Vec<_> = self.segments.write().drain(..old_count).collect();
        old.iter().try_for_each(|segment| remove_file(segment.path()))
    }

    /// Locks the log for writing, or returns the error that it has failed with.
    fn lock(&self) -> io::Result<parking_lot::MutexGuard<'_, AppendState>> {
        let appender = self.appender.lock();
        appender.check_not_failed().map(|()| appender)
    }

    fn active_view(&self) -> io::Result<SegmentView> {
        let no_segment = || io::Error::other("the event log has no segment");
        self.segments.read().back().map(|segment| segment.view(segment.next_seq())).ok_or_else(no_segment)
    }

    /// Returns a view for reading from sequence number `next`, or from the oldest event if that is later. `None` if
    /// there are no such events.
    fn view_of(&self, next: u64) -> Option<SegmentView> {
        let segments = self.segments.read();
        let index = segments.partition_point(|segment| segment.next_seq() <= next);
        segments.get(index).filter(|segment| segment.next_seq() > segment.first_seq()).map(|segment| segment.view(next))
    }
}

impl AppendState {
    fn check_not_failed(&self) -> io::Result<()> {
        self.failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_error()))
    }

    /// Passes a result through. An error is logged, and makes the log fail permanently.
    fn record_failure(&mut self, operation: &str, result: io::Result<()>) -> io::Result<()> {
        result.map_err(|error| {
            tracing::error!(operation, %error, "event log failed");
            self.failure.get_or_insert(LogFailure::new("event log", operation, &error)).to_error()
        })
    }
}
