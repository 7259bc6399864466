//! Reading the segments back when the log is opened.
//!
//! The oldest segments may be gone, so what is found is the end of a longer story: a group's first entry may have any
//! index, and entries missing before it must be covered by a purge, wherever in the rest that stands.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::end_mark::{EndMark, WalPosition};
use super::error::RaftLogError;
use super::group::GroupLog;
use super::ledger::SegmentLedger;
use super::options::RaftLogOptions;
use super::record::{DecodedRecord, RecordKind};
use super::segment::{SEGMENT_HEADER_BYTES, SEGMENT_SUFFIX, WalSegment, was_durable};
use crate::disk::numbered_files;

/// The last segment, ready to be written at `end`.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) segment: Arc<WalSegment>,
    pub(crate) end: u64,
    /// How large it may become.
    pub(crate) capacity: u64,
    /// Its size on disk.
    pub(crate) allocated_bytes: u64,
}

/// Everything found on disk.
#[derive(Debug, Default)]
pub(crate) struct WalReplay {
    pub(crate) segments: BTreeMap<u64, Arc<WalSegment>>,
    pub(crate) groups: BTreeMap<u32, GroupLog>,
    pub(crate) ledger: SegmentLedger,
    /// Sizes of all segments but the last.
    pub(crate) sealed_sizes: BTreeMap<u64, u64>,
    groups_with_entries: BTreeSet<u32>,
}

impl WalReplay {
    /// Reads all segments in `dir`, cuts a torn tail and makes what remains durable.
    pub(crate) fn run(dir: &Path, options: &RaftLogOptions) -> Result<(WalReplay, ActiveSegment), RaftLogError> {
        let mut replay = WalReplay::default();
        let files = numbered_files(dir, SEGMENT_SUFFIX).map_err(io_error(dir))?;
        let mut opened: Option<(Arc<WalSegment>, Vec<u8>)> = None;
        for (number, path) in files {
            let (segment, bytes) = WalSegment::open(&path, number, options)?;
            if let Some((previous, bytes)) = opened.take() {
                if number != previous.number + 1 {
                    return Err(RaftLogError::SegmentMissing { path: WalSegment::path_of(dir, previous.number + 1) });
                }
                replay.replay_sealed(previous, &bytes, segment.previous_end)?;
            }
            opened = Some((Arc::new(segment), bytes));
        }
        let tail = match opened {
            Some((segment, bytes)) => replay.replay_last(dir, segment, &bytes, options)?,
            None => create_first(dir, options)?,
        };
        replay.segments.insert(tail.segment.number, tail.segment.clone());
        replay.check_purged(dir)?;
        Ok((replay, tail))
    }

    /// A segment that has a successor: all its bytes up to `end` had been durable.
    fn replay_sealed(&mut self, segment: Arc<WalSegment>, bytes: &[u8], end: u64) -> Result<(), RaftLogError> {
        let sealed = bytes.get(..end as usize).unwrap_or(bytes);
        let valid = self.replay_records(&segment, sealed)?;
        if valid as u64 != end {
            return Err(corrupt(&segment, valid));
        }
        self.sealed_sizes.insert(segment.number, end);
        self.segments.insert(segment.number, segment);
        Ok(())
    }

    fn replay_last(
        &mut self,
        dir: &Path,
        segment: Arc<WalSegment>,
        bytes: &[u8],
        options: &RaftLogOptions,
    ) -> Result<ActiveSegment, RaftLogError> {
        let valid = self.replay_records(&segment, bytes)?;
        if was_durable(bytes, segment.salt, valid) {
            return Err(corrupt(&segment, valid));
        }
        let failed = io_error(segment.file.path());
        let end = valid as u64;
        check_end_mark(dir, WalPosition { segment: segment.number, offset: end }, options)?;
        let capacity = options.segment_size_bytes.max(end);
        if bytes[valid..].iter().any(|&byte| byte != 0) {
            tracing::warn!(path = %segment.file.path().display(), offset = valid, "cut a write that was never finished");
            segment.zero_from(end).map_err(failed)?;
        } else {
            // A process that was killed leaves records in the page cache that no sync has covered.
            segment.file.sync_all().map_err(failed)?;
        }
        Ok(ActiveSegment { segment, end, capacity, allocated_bytes: bytes.len() as u64 })
    }

    /// Takes in all valid records; returns the offset after the last.
    fn replay_records(&mut self, segment: &WalSegment, bytes: &[u8]) -> Result<usize, RaftLogError> {
        let mut offset = SEGMENT_HEADER_BYTES;
        while let Some(record) = bytes.get(offset..).and_then(|rest| DecodedRecord::decode(rest, segment.salt, offset as u32)) {
            self.apply_record(segment, offset, &record)?;
            offset += record.size();
        }
        Ok(offset)
    }

    fn apply_record(&mut self, segment: &WalSegment, offset: usize, record: &DecodedRecord<'_>) -> Result<(), RaftLogError> {
        let group = self.groups.entry(record.group).or_default();
        match record.kind {
            RecordKind::Entry => {
                if self.groups_with_entries.insert(record.group) {
                    group.restart_at(record.index);
                }
                let expected = group.next_index().unwrap_or(record.index);
                if record.index != expected {
                    return Err(RaftLogError::Gap {
                        path: segment.file.path().to_path_buf(),
                        offset: offset as u64,
                        group: record.group,
                        expected,
                        found: record.index,
                    });
                }
                group.push_replayed(record.index, segment.number, offset as u32, record.payload.len() as u32);
            }
            RecordKind::Vote => group.vote = Some(Bytes::copy_from_slice(record.payload)),
            RecordKind::Committed => group.committed = Some(Bytes::copy_from_slice(record.payload)),
            RecordKind::Truncate => group.truncate(record.index),
            RecordKind::Purge => group.purge(record.index, Bytes::copy_from_slice(record.payload)),
            RecordKind::RemoveGroup => {
                self.groups.remove(&record.group);
                self.groups_with_entries.remove(&record.group);
            }
        }
        let payload = || Bytes::copy_from_slice(record.payload);
        self.ledger.track_record(segment.number, record.kind, record.group, record.index, payload);
        Ok(())
    }

    fn check_purged(&self, dir: &Path) -> Result<(), RaftLogError> {
        for (&number, group) in &self.groups {
            if let (Some(purged), Some(first)) = (group.purged(), group.first_entry())
                && first != purged + 1
            {
                return Err(RaftLogError::EntriesMissing { path: dir.to_path_buf(), group: number, purged, first });
            }
        }
        Ok(())
    }
}

/// Refuses a log that ends before a position that had been durable.
fn check_end_mark(dir: &Path, end: WalPosition, options: &RaftLogOptions) -> Result<(), RaftLogError> {
    match EndMark::read(dir) {
        Some(mark) if end < mark && !options.allow_shortened => {
            Err(RaftLogError::Shortened { path: WalSegment::path_of(dir, mark.segment) })
        }
        Some(_) | None => Ok(()),
    }
}

fn create_first(dir: &Path, options: &RaftLogOptions) -> Result<ActiveSegment, RaftLogError> {
    check_end_mark(dir, WalPosition::default(), options)?;
    let capacity = options.segment_size_bytes;
    let failed = io_error(dir);
    let segment = Arc::new(WalSegment::create(dir, 1, 0, capacity, options).map_err(&failed)?);
    let allocated_bytes = segment.file.len().map_err(failed)?;
    Ok(ActiveSegment { segment, end: SEGMENT_HEADER_BYTES as u64, capacity, allocated_bytes })
}

fn corrupt(segment: &WalSegment, offset: usize) -> RaftLogError {
    RaftLogError::Corrupt { path: segment.file.path().to_path_buf(), offset: offset as u64 }
}

fn io_error(path: &Path) -> impl Fn(std::io::Error) -> RaftLogError + use<> {
    let path: PathBuf = path.to_path_buf();
    move |source| RaftLogError::Io { path: path.clone(), source }
}
