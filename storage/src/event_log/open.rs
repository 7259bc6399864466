//! Opens the event log, whatever has happened to its files, and makes it end where its owner's state does.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};

use super::segment::{EventSegmentFile, SEGMENT_SUFFIX};
use super::{AppendState, EventLog, EventLogError, EventLogOptions};
use crate::disk::{create_dir, numbered_files, remove_file};

impl EventLog {
    /// Opens the log in `dir`, creating it if necessary. A torn write at the end is truncated, and the rest is synced.
    ///
    /// Damaged and missing segments leave a gap: see [`Self::last_missing_seq`].
    ///
    /// # Errors
    /// If the disk fails, or the segments overlap.
    pub fn open(dir: &Path, options: EventLogOptions) -> Result<EventLog, EventLogError> {
        if !(4 << 10..=1 << 30).contains(&options.segment_size_bytes) {
            return Err(EventLogError::SegmentSize { found: options.segment_size_bytes });
        }
        let io_error = |source| EventLogError::Io { path: dir.to_path_buf(), source };
        create_dir(dir).map_err(io_error)?;
        let files = remove_obsolete_segments(numbered_files(dir, SEGMENT_SUFFIX).map_err(io_error)?)?;
        let mut segments: VecDeque<EventSegmentFile> = VecDeque::new();
        let mut was_found_damaged = false;
        let last = files.len().saturating_sub(1);
        for (index, (ordinal, path)) in files.into_iter().enumerate() {
            let expected = segments.back().map_or(1, EventSegmentFile::next_seq);
            let segment = match EventSegmentFile::open(&path, ordinal, index == last, &options) {
                Err(error @ (EventLogError::Corrupt { .. } | EventLogError::NewerFormat { .. })) => {
                    tracing::error!(%error, "replacing a file of the event log whose header is damaged");
                    was_found_damaged = true;
                    options.set_aside(std::slice::from_ref(&path)).map_err(io_error)?;
                    EventSegmentFile::create(dir, ordinal, expected, false, &options).map_err(io_error)?
                }
                opened => opened?,
            };
            if segment.first_seq() < expected {
                return Err(EventLogError::Gap { path, expected, found: segment.first_seq() });
            }
            // Older versions refuse a gap in the ordinals, so a missing file is replaced by an empty one.
            for missing in segments.back().map_or(ordinal, |previous| previous.ordinal() + 1)..ordinal {
                segments
                    .push_back(EventSegmentFile::create(dir, missing, expected, false, &options).map_err(io_error)?);
            }
            if let Some(previous) = segments.back_mut() {
                previous.set_successor_seq(segment.first_seq());
            }
            segments.push_back(segment);
        }
        if segments.is_empty() {
            segments.push_back(EventSegmentFile::create(dir, 1, 1, true, &options).map_err(io_error)?);
        }
        let next_seq = segments.back().map_or(1, EventSegmentFile::next_seq);
        let appender = AppendState { next_seq, synced_seq: next_seq - 1, resets: 0, buf: Vec::new(), failure: None };
        was_found_damaged |= segments.iter().any(|segment| !segment.missing().is_empty());
        Ok(EventLog {
            was_found_damaged: AtomicBool::new(was_found_damaged),
            dir: dir.to_path_buf(),
            options,
            appender: Mutex::new(appender),
            segments: RwLock::new(segments),
        })
    }

    /// Counts those of the last `event_count` events as missing whose files are gone without having been pruned. Nobody may
    /// use the log meanwhile.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn expect_last(&self, event_count: u64) -> io::Result<()> {
        let expected_seq = (self.last_seq() + 1).saturating_sub(event_count).max(1);
        let mut segments = self.segments.write();
        // Older versions prune without marking the new start, but they too keep enough events.
        let lacks_predecessor =
            |oldest: &&EventSegmentFile| !oldest.is_start_of_log() && oldest.first_seq() > expected_seq;
        let Some(oldest) = segments.front().filter(lacks_predecessor) else { return Ok(()) };
        let Some(ordinal) = oldest.ordinal().checked_sub(1) else { return Ok(()) };
        let mut placeholder = EventSegmentFile::create(&self.dir, ordinal, expected_seq, true, &self.options)?;
        placeholder.set_successor_seq(oldest.first_seq());
        segments.push_front(placeholder);
        self.was_found_damaged.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether events were unreadable or missing at startup, even if they have been replaced since.
    pub fn was_found_damaged(&self) -> bool {
        self.was_found_damaged.load(Ordering::Relaxed)
    }

    /// Returns the last event that was missing or unreadable when the log was opened, unless it has been repaired.
    pub fn last_missing_seq(&self) -> Option<u64> {
        self.segments.read().iter().rev().find_map(|segment| segment.missing().next_back())
    }

    /// Makes `seq` the last event. Later ones are removed. If the log ends earlier, the events up to `seq` count as
    /// missing. Nobody may use the log meanwhile.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_last_seq(&self, seq: u64) -> io::Result<()> {
        if seq + 1 < self.first_seq() {
            return self.reset(seq + 1);
        }
        let mut appender = self.lock()?;
        let mut segments = self.segments.write();
        while let Some(segment) = segments.pop_back() {
            if segment.first_seq() > seq + 1 {
                remove_file(segment.path())?;
                continue;
            }
            segment.truncate_file_after(seq)?;
            let ordinal = segment.ordinal();
            let mut last =
                EventSegmentFile::open(segment.path(), ordinal, true, &self.options).map_err(io::Error::other)?;
            last.set_successor_seq(seq + 1);
            let is_complete = last.missing().is_empty();
            segments.push_back(last);
            if !is_complete {
                self.was_found_damaged.store(true, Ordering::Relaxed);
                segments.push_back(EventSegmentFile::create(&self.dir, ordinal + 1, seq + 1, false, &self.options)?);
            }
            break;
        }
        appender.next_seq = seq + 1;
        appender.synced_seq = seq;
        Ok(())
    }
}

/// Finishes an interrupted reset: deletes all files before the last one that starts a log, whatever their state.
/// Returns the others.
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
