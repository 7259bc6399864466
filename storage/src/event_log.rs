//! The numbered events: appended by one, read by many.
//!
//! Events are appended without a sync; the owner calls [`EventLog::sync`] before it gives up what they could be made
//! from again. Numbers have no gaps; the oldest events go with their segment file.

mod error;
mod record;
mod scrub;
mod segment;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

pub use error::EventLogError;
pub use scrub::EventSegmentId;

use crate::disk::{DiskFile, create_dir, numbered_files, remove_file};
use crate::failure::{LogFailure, invalid_input};
#[cfg(test)]
use crate::fault::FaultInjector;
use record::{RECORD_HEADER_BYTES, encode_record};
use segment::{SEGMENT_SUFFIX, EventSegmentFile, SegmentView};

/// One read returns about this much at most, so that a reader far behind takes bounded memory.
const MAX_READ_BYTES: usize = 4 << 20;
/// The most bytes one event may have.
const MAX_EVENT_BYTES: usize = 16 << 20;

/// Sizes of an [`EventLog`].
#[derive(Clone, Debug)]
pub struct EventLogOptions {
    /// A segment file is closed once it has this many bytes: 4 KiB to 1 GiB, 4 MiB by default.
    pub segment_size_bytes: u64,
    #[cfg(test)]
    pub(crate) faults: FaultInjector,
}

impl Default for EventLogOptions {
    fn default() -> Self {
        EventLogOptions {
            segment_size_bytes: 4 << 20,
            #[cfg(test)]
            faults: FaultInjector::default(),
        }
    }
}

impl EventLogOptions {
    #[cfg(test)]
    fn inject_faults(&self, file: DiskFile) -> DiskFile {
        file.with_faults(&self.faults)
    }

    #[cfg(not(test))]
    fn inject_faults(&self, file: DiskFile) -> DiskFile {
        file
    }
}

/// The log of numbered events. Numbers begin at 1.
#[derive(Debug)]
pub struct EventLog {
    dir: PathBuf,
    options: EventLogOptions,
    appender: Mutex<AppendState>,
    /// Never empty; the last one is being written.
    segments: RwLock<VecDeque<EventSegmentFile>>,
}

/// Held by whoever changes the log.
#[derive(Debug)]
struct AppendState {
    next_seq: u64,
    /// The highest number known to be durable.
    synced_seq: u64,
    /// Counts resets: a sync that began before one says nothing about the log after it.
    resets: u64,
    buf: Vec<u8>,
    failure: Option<LogFailure>,
}

/// What an append does when the last segment is full.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenFull {
    /// Syncs it, and begins the next one.
    Rotate,
    Stop,
}

impl EventLog {
    /// Opens the log in `dir`, creating both if need be. A torn tail is cut, and what remains is durable.
    ///
    /// # Errors
    /// [`EventLogError`] if the disk fails, or what is on it is damaged, incomplete or of a newer format.
    pub fn open(dir: &Path, options: EventLogOptions) -> Result<EventLog, EventLogError> {
        if !(4 << 10..=1 << 30).contains(&options.segment_size_bytes) {
            return Err(EventLogError::SegmentSize { found: options.segment_size_bytes });
        }
        let io_error = |source| EventLogError::Io { path: dir.to_path_buf(), source };
        create_dir(dir).map_err(io_error)?;
        let files = remove_obsolete_segments(numbered_files(dir, SEGMENT_SUFFIX).map_err(io_error)?)?;
        let mut segments: VecDeque<EventSegmentFile> = VecDeque::new();
        let last = files.len().saturating_sub(1);
        for (index, (ordinal, path)) in files.into_iter().enumerate() {
            let segment = EventSegmentFile::open(&path, ordinal, index == last, &options)?;
            if let Some(previous) = segments.back()
                && (ordinal != previous.ordinal() + 1 || segment.first_seq() != previous.next_seq())
            {
                return Err(EventLogError::Gap { path, expected: previous.next_seq(), found: segment.first_seq() });
            }
            segments.push_back(segment);
        }
        if segments.is_empty() {
            segments.push_back(EventSegmentFile::create(dir, 1, 1, true, &options).map_err(io_error)?);
        }
        let next_seq = segments.back().map_or(1, EventSegmentFile::next_seq);
        let appender = AppendState { next_seq, synced_seq: next_seq - 1, resets: 0, buf: Vec::new(), failure: None };
        Ok(EventLog {
            dir: dir.to_path_buf(),
            options,
            appender: Mutex::new(appender),
            segments: RwLock::new(segments),
        })
    }

    /// Appends events, to be read at once and durable after the next [`sync`](Self::sync). Numbers up to the last are
    /// ignored, so that events may be made anew.
    ///
    /// # Errors
    /// `InvalidInput`, with nothing appended, if a number is missing before or among them or an event is larger than
    /// 16 MiB; otherwise the disk failed, and the log takes no more.
    pub fn append(&self, events: &[(u64, Bytes)]) -> io::Result<()> {
        self.append_locked(&mut *self.lock()?, events, WhenFull::Rotate)
    }

    /// As [`append`](Self::append), but never waits for a sync. It appends fewer events, or none, if the segment is full or
    /// the log is busy: see [`last_seq`](Self::last_seq).
    ///
    /// # Errors
    /// As [`append`](Self::append).
    pub fn append_without_sync(&self, events: &[(u64, Bytes)]) -> io::Result<()> {
        let Some(mut appender) = self.appender.try_lock() else { return Ok(()) };
        appender.check_not_failed()?;
        self.append_locked(&mut appender, events, WhenFull::Stop)
    }

    fn append_locked(&self, appender: &mut AppendState, events: &[(u64, Bytes)], when_full: WhenFull) -> io::Result<()> {
        let known = events.iter().take_while(|event| event.0 < appender.next_seq).count();
        let events = &events[known..];
        for (expected, (seq, payload)) in (appender.next_seq..).zip(events) {
            if *seq != expected {
                return Err(invalid_input(format!("event {seq} was appended where {expected} is due")));
            }
            if payload.len() > MAX_EVENT_BYTES {
                return Err(invalid_input(format!("event {seq} has {} bytes, more than {MAX_EVENT_BYTES}", payload.len())));
            }
        }
        let result = self.write(appender, events, when_full);
        appender.record_failure("writing", result)
    }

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
                active.extend(&sizes);
            }
            appender.next_seq += sizes.len() as u64;
            events = &events[sizes.len()..];
        }
        Ok(())
    }

    fn rotate(&self, appender: &mut AppendState, active: &SegmentView) -> io::Result<()> {
        active.file.sync_data()?;
        appender.synced_seq = appender.next_seq - 1;
        let segment = EventSegmentFile::create(&self.dir, active.ordinal + 1, appender.next_seq, false, &self.options)?;
        self.segments.write().push_back(segment);
        Ok(())
    }

    /// Makes everything appended before the call durable.
    ///
    /// # Errors
    /// If the disk fails; the log then takes no more.
    pub fn sync(&self) -> io::Result<()> {
        let appender = self.lock()?;
        let last = appender.next_seq - 1;
        let resets = appender.resets;
        if appender.synced_seq >= last {
            return Ok(());
        }
        let view = self.active_view()?;
        drop(appender);
        let result = view.file.sync_data();
        let mut appender = self.appender.lock();
        if result.is_ok() && appender.resets == resets {
            appender.synced_seq = appender.synced_seq.max(last);
        }
        appender.record_failure("syncing", result)
    }

    /// The events after number `after`, in order: at most `limit`, and not many more than 4 MiB, but none only if there
    /// is none. If the next one is no longer kept, they begin at [`first_seq`](Self::first_seq).
    ///
    /// # Errors
    /// If the disk fails or an event on it is damaged.
    pub fn read(&self, after: u64, limit: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let mut events: Vec<(u64, Bytes)> = Vec::new();
        let mut bytes = 0;
        let mut next = after.saturating_add(1);
        while events.len() < limit && bytes < MAX_READ_BYTES {
            let Some(view) = self.view_of(next) else { break };
            next = next.max(view.first_seq);
            let from = events.len();
            view.read(next, limit - from, MAX_READ_BYTES - bytes, &mut events)?;
            bytes += events[from..].iter().map(|event| event.1.len()).sum::<usize>();
            next += (events.len() - from) as u64;
        }
        Ok(events)
    }

    /// The lowest number kept; one more than [`last_seq`](Self::last_seq) if there is none.
    pub fn first_seq(&self) -> u64 {
        self.segments.read().front().map_or(1, EventSegmentFile::first_seq)
    }

    /// The highest number; 0 in a new log.
    pub fn last_seq(&self) -> u64 {
        self.segments.read().back().map_or(0, |segment| segment.next_seq() - 1)
    }

    /// Drops all events; the next one will be `next` (at least 1). A crash leaves the log as before or as after.
    ///
    /// # Errors
    /// If the disk fails; the log then takes no more.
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

    fn replace_all(&self, next: u64) -> io::Result<()> {
        let ordinal = self.active_view()?.ordinal + 1;
        let fresh = EventSegmentFile::create(&self.dir, ordinal, next, true, &self.options)?;
        let old = std::mem::replace(&mut *self.segments.write(), VecDeque::from([fresh]));
        old.iter().try_for_each(|segment| remove_file(segment.path()))
    }

    /// Drops the oldest files as long as at least `records` events stay.
    ///
    /// # Errors
    /// If the disk fails; the log then takes no more.
    pub fn retain(&self, records: u64) -> io::Result<()> {
        let mut appender = self.lock()?;
        let result = self.drop_before(appender.next_seq.saturating_sub(records));
        appender.record_failure("removing old events", result)
    }

    fn drop_before(&self, needed: u64) -> io::Result<()> {
        loop {
            let mut segments = self.segments.write();
            let old = match segments.get(1) {
                Some(second) if second.first_seq() <= needed => segments.pop_front(),
                Some(_) | None => None,
            };
            drop(segments);
            let Some(old) = old else { return Ok(()) };
            remove_file(old.path())?;
        }
    }

    fn lock(&self) -> io::Result<parking_lot::MutexGuard<'_, AppendState>> {
        let appender = self.appender.lock();
        appender.check_not_failed().map(|()| appender)
    }

    fn active_view(&self) -> io::Result<SegmentView> {
        let no_segment = || io::Error::other("the event log has no segment");
        self.segments.read().back().map(|segment| segment.view(segment.next_seq())).ok_or_else(no_segment)
    }

    /// What is needed to read from number `next` on.
    fn view_of(&self, next: u64) -> Option<SegmentView> {
        let segments = self.segments.read();
        let index = segments.partition_point(|segment| segment.next_seq() <= next);
        segments.get(index).filter(|segment| segment.next_seq() > segment.first_seq()).map(|segment| segment.view(next))
    }
}

/// Removes what a reset that was cut short has left: the files before the last fresh one, in whatever state they are.
fn remove_obsolete_segments(mut files: Vec<(u64, PathBuf)>) -> Result<Vec<(u64, PathBuf)>, EventLogError> {
    let mut valid = files.len();
    while valid > 0 {
        valid -= 1;
        let (ordinal, path) = &files[valid];
        if EventSegmentFile::starts_log(path, *ordinal)? {
            break;
        }
    }
    for (_, path) in files.drain(..valid) {
        remove_file(&path).map_err(|source| EventLogError::Io { path, source })?;
    }
    Ok(files)
}

impl AppendState {
    fn check_not_failed(&self) -> io::Result<()> {
        self.failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_error()))
    }

    fn record_failure(&mut self, operation: &str, result: io::Result<()>) -> io::Result<()> {
        result.map_err(|error| {
            tracing::error!(%error, "the event log failed while {operation}");
            self.failure.get_or_insert(LogFailure::new("event log", operation, &error)).to_error()
        })
    }
}
