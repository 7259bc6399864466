//! One file of the event log: a header followed by event records.
//!
//! ```text
//! magic [8] | version u32 | crc u32 | ordinal u64 | salt u64 | first seq u64 | starts log u64
//! ```
//!
//! A segment is renamed into place only after its header is durable, and gets a successor only after its events are. A
//! segment with `starts log` set invalidates all earlier ones. That makes a reset atomic, and distinguishes files that were
//! pruned from files that are missing.

use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::EventLogOptions;
use super::error::EventLogError;
use super::record::{DecodedEvent, RECORD_HEADER_BYTES, encode_record};
use crate::disk::{DiskFile, FieldReader, open_uncached, random_salt};

pub(super) const SEGMENT_SUFFIX: &str = ".events";

const SEGMENT_MAGIC: [u8; 8] = *b"rollcEVT";
const FORMAT_VERSION: u32 = 1;
const SEGMENT_HEADER_BYTES: usize = 48;
/// The offset of one in this many events is kept in memory.
const INDEX_STRIDE: u64 = 64;
/// The size of one read while scanning events.
const READ_CHUNK_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
struct SegmentHeader {
    /// The segment's number, which is also its file name.
    ordinal: u64,
    /// Mixed into every record checksum, so that records of other files are invalid here.
    salt: u64,
    first_seq: u64,
    /// All earlier segments are obsolete.
    starts_log: bool,
}

/// An open segment file, with a sparse index of its events.
#[derive(Debug)]
pub(super) struct EventSegmentFile {
    file: Arc<DiskFile>,
    header: SegmentHeader,
    /// The sequence number after the last readable event.
    next_seq: u64,
    /// How many more events belong here, because the next segment begins later.
    missing_count: u64,
    /// The offset after the last event.
    end: u64,
    /// The offsets of the first event and of every [`INDEX_STRIDE`]th after it.
    sparse_offsets: Vec<u64>,
}

/// A point-in-time handle to a segment, for reading or writing it without holding the lock on the segment list.
#[derive(Debug)]
pub(super) struct SegmentView {
    pub(super) file: Arc<DiskFile>,
    pub(super) ordinal: u64,
    pub(super) salt: u64,
    pub(super) first_seq: u64,
    /// The offset after the last event when the view was taken.
    pub(super) end: u64,
    /// The offset of an event at or before the requested one.
    offset: u64,
    /// The events that belong to the segment, but were not readable when it was opened.
    missing: Range<u64>,
}

impl EventSegmentFile {
    /// Creates an empty, durable segment.
    pub(super) fn create(
        dir: &Path,
        ordinal: u64,
        first_seq: u64,
        starts_log: bool,
        options: &EventLogOptions,
    ) -> std::io::Result<EventSegmentFile> {
        EventSegmentFile::create_with(dir, ordinal, first_seq, starts_log, &[], options)
    }

    /// Creates a durable segment with these events, which start at `first_seq`. It replaces a file with the same
    /// ordinal.
    pub(super) fn create_with(
        dir: &Path,
        ordinal: u64,
        first_seq: u64,
        starts_log: bool,
        events: &[(u64, Bytes)],
        options: &EventLogOptions,
    ) -> std::io::Result<EventSegmentFile> {
        let path = dir.join(format!("{ordinal:020}{SEGMENT_SUFFIX}"));
        let header = SegmentHeader { ordinal, salt: random_salt(ordinal), first_seq, starts_log };
        let mut file = options.inject_faults(DiskFile::create(&path.with_extension("tmp"))?);
        let mut bytes = header.encode().to_vec();
        for (seq, payload) in events {
            encode_record(&mut bytes, header.salt, *seq, first_seq - 1, payload);
        }
        file.write_all_at(&bytes, 0)?;
        file.sync_all()?;
        file.rename_durably(&path)?;
        let mut segment = EventSegmentFile::empty(file, header);
        segment
            .index_appended(&events.iter().map(|(_, payload)| RECORD_HEADER_BYTES + payload.len()).collect::<Vec<_>>());
        Ok(segment)
    }

    fn empty(file: DiskFile, header: SegmentHeader) -> EventSegmentFile {
        EventSegmentFile {
            file: Arc::new(file),
            header,
            next_seq: header.first_seq,
            missing_count: 0,
            end: SEGMENT_HEADER_BYTES as u64,
            sparse_offsets: Vec::new(),
        }
    }

    /// Opens a segment with its events up to the first unreadable one. The last segment is truncated there and synced,
    /// and any other is left unchanged.
    pub(super) fn open(
        path: &Path,
        ordinal: u64,
        is_last: bool,
        options: &EventLogOptions,
    ) -> Result<EventSegmentFile, EventLogError> {
        let io_error = |source| EventLogError::Io { path: path.to_path_buf(), source };
        let file = options.inject_faults(DiskFile::open(path).map_err(io_error)?);
        let bytes = std::fs::read(path).map_err(io_error)?;
        let header = SegmentHeader::parse(path, &bytes, ordinal)?;
        let mut segment = EventSegmentFile::empty(file, header);
        let mut sizes = Vec::new();
        let mut rest = &bytes[SEGMENT_HEADER_BYTES..];
        let mut next_seq = header.first_seq;
        while let Some(found) = DecodedEvent::decode(rest, header.salt) {
            if found.seq != next_seq {
                return Err(EventLogError::Gap { path: path.to_path_buf(), expected: next_seq, found: found.seq });
            }
            next_seq += 1;
            sizes.push(found.size());
            rest = &rest[found.size()..];
        }
        segment.index_appended(&sizes);
        if is_last && !rest.is_empty() {
            if was_durable(rest, header.salt, next_seq) {
                tracing::error!(path = %path.display(), offset = segment.end, "truncating damaged event log");
                options.set_aside.iter().try_for_each(|aside| aside.copy_in(path)).map_err(io_error)?;
            } else {
                tracing::warn!(path = %path.display(), offset = segment.end, "truncating torn write in event log");
            }
            segment.file.set_len(segment.end).map_err(io_error)?;
        }
        if is_last {
            segment.file.sync_all().map_err(io_error)?;
        }
        Ok(segment)
    }

    pub(super) fn ordinal(&self) -> u64 {
        self.header.ordinal
    }

    /// Reads the header of a segment file, and returns whether it is intact and invalidates all earlier segments.
    pub(super) fn starts_log(path: &Path, ordinal: u64) -> Result<bool, EventLogError> {
        let io_error = |source| EventLogError::Io { path: path.to_path_buf(), source };
        let mut bytes = Vec::new();
        let file = std::fs::File::open(path).map_err(io_error)?;
        file.take(SEGMENT_HEADER_BYTES as u64).read_to_end(&mut bytes).map_err(io_error)?;
        Ok(SegmentHeader::parse(path, &bytes, ordinal).is_ok_and(|header| header.starts_log))
    }

    /// Returns whether the segment invalidated all earlier ones when it was opened.
    pub(super) fn is_start_of_log(&self) -> bool {
        self.header.starts_log
    }

    /// Returns a function that durably invalidates all earlier segments. It needs no lock on the list of segments.
    pub(super) fn start_log_here(&self) -> impl FnOnce() -> std::io::Result<()> + use<> {
        let file = self.file.clone();
        let header = SegmentHeader { starts_log: true, ..self.header };
        move || {
            // The header lies within one sector, so the write is atomic.
            file.write_all_at(&header.encode(), 0)?;
            file.sync_data()
        }
    }

    /// Returns the sequence number of the first event.
    pub(super) fn first_seq(&self) -> u64 {
        self.header.first_seq
    }

    /// Returns the sequence number after the last event, including the missing ones.
    pub(super) fn next_seq(&self) -> u64 {
        self.next_seq + self.missing_count
    }

    /// Returns the events that belong to the segment, but cannot be read.
    pub(super) fn missing(&self) -> Range<u64> {
        self.next_seq..self.next_seq()
    }

    /// Records where the next segment begins. The events up to there are missing.
    pub(super) fn set_successor_seq(&mut self, first_seq: u64) {
        self.missing_count = first_seq - self.next_seq;
    }

    /// Durably removes the events after `seq` from the file. The segment must be opened again afterwards.
    pub(super) fn truncate_file_after(&self, seq: u64) -> std::io::Result<()> {
        if seq + 1 >= self.next_seq {
            return Ok(());
        }
        let view = self.view(seq + 1);
        let kept_count = (seq + 1 - self.header.first_seq) % INDEX_STRIDE;
        let mut kept = Vec::new();
        view.read(seq + 1 - kept_count, kept_count as usize, usize::MAX, &mut kept)?;
        let kept_bytes: usize = kept.iter().map(|(_, payload)| RECORD_HEADER_BYTES + payload.len()).sum();
        self.file.set_len(view.offset + kept_bytes as u64)?;
        self.file.sync_all()
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.end
    }

    pub(super) fn path(&self) -> &Path {
        self.file.path()
    }

    /// Updates the index after records of these sizes were written at the end.
    pub(super) fn index_appended(&mut self, sizes: &[usize]) {
        for &size in sizes {
            if (self.next_seq - self.header.first_seq).is_multiple_of(INDEX_STRIDE) {
                self.sparse_offsets.push(self.end);
            }
            self.next_seq += 1;
            self.end += size as u64;
        }
    }

    /// Returns a view that is positioned for reading from `seq`.
    pub(super) fn view(&self, seq: u64) -> SegmentView {
        let index = (seq.saturating_sub(self.header.first_seq) / INDEX_STRIDE) as usize;
        SegmentView {
            file: self.file.clone(),
            ordinal: self.header.ordinal,
            salt: self.header.salt,
            first_seq: self.header.first_seq,
            end: self.end,
            offset: self.sparse_offsets.get(index).copied().unwrap_or(self.end),
            missing: self.missing(),
        }
    }
}

impl SegmentView {
    /// Appends the events from `seq` on to `events`, until `limit` events or `max_bytes` are reached.
    pub(super) fn read(
        &self,
        seq: u64,
        limit: usize,
        max_bytes: usize,
        events: &mut Vec<(u64, Bytes)>,
    ) -> std::io::Result<()> {
        if self.missing.contains(&seq) {
            return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, self.incomplete_error()));
        }
        let mut offset = self.offset;
        let mut events_left = limit;
        let mut bytes_left = max_bytes;
        while offset < self.end && events_left > 0 && bytes_left > 0 {
            let chunk = self.read_chunk(offset)?;
            let mut at = 0;
            while events_left > 0 && bytes_left > 0 {
                let Some(found) = DecodedEvent::decode(&chunk[at..], self.salt) else { break };
                if found.seq >= seq {
                    events.push((found.seq, chunk.slice(at + RECORD_HEADER_BYTES..at + found.size())));
                    events_left -= 1;
                    bytes_left = bytes_left.saturating_sub(found.payload.len());
                }
                at += found.size();
            }
            if at == 0 {
                let error = EventLogError::Corrupt { path: self.file.path().to_path_buf(), offset };
                return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, error));
            }
            offset += at as u64;
        }
        Ok(())
    }

    /// Reads the file from disk, bypassing the page cache, and verifies its header and all events.
    pub(super) fn verify(&self) -> Result<(), EventLogError> {
        if !self.missing.is_empty() {
            return Err(self.incomplete_error());
        }
        let path = self.file.path();
        let io_error = |source| EventLogError::Io { path: path.to_path_buf(), source };
        let mut bytes = Vec::new();
        open_uncached(path).map_err(io_error)?.take(self.end).read_to_end(&mut bytes).map_err(io_error)?;
        SegmentHeader::parse(path, &bytes, self.ordinal)?;
        let mut offset = SEGMENT_HEADER_BYTES;
        while let Some(found) = DecodedEvent::decode(&bytes[offset..], self.salt) {
            offset += found.size();
        }
        if offset as u64 == self.end {
            Ok(())
        } else {
            Err(EventLogError::Corrupt { path: path.to_path_buf(), offset: offset as u64 })
        }
    }

    fn incomplete_error(&self) -> EventLogError {
        EventLogError::Incomplete { path: self.file.path().to_path_buf(), seqs: self.missing.clone() }
    }

    /// Reads from `offset` enough bytes to contain at least one whole record.
    fn read_chunk(&self, offset: u64) -> std::io::Result<Bytes> {
        let available = usize::try_from(self.end - offset).unwrap_or(usize::MAX);
        let mut bytes = vec![0; READ_CHUNK_BYTES.min(available)];
        self.file.read_exact_at(&mut bytes, offset)?;
        let size = DecodedEvent::size_of(&bytes).unwrap_or(0).min(available);
        if size > bytes.len() {
            bytes.resize(size, 0);
            self.file.read_exact_at(&mut bytes, offset)?;
        }
        Ok(bytes.into())
    }
}

impl SegmentHeader {
    fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        bytes[..8].copy_from_slice(&SEGMENT_MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.ordinal.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.salt.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.first_seq.to_le_bytes());
        bytes[40..48].copy_from_slice(&u64::from(self.starts_log).to_le_bytes());
        let crc = crc32fast::hash(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Parses and verifies the header at the start of `bytes`, which must be that of segment `ordinal`.
    fn parse(path: &Path, bytes: &[u8], ordinal: u64) -> Result<SegmentHeader, EventLogError> {
        let path: PathBuf = path.to_path_buf();
        let Some(bytes) = bytes.get(..SEGMENT_HEADER_BYTES).filter(|bytes| bytes[..8] == SEGMENT_MAGIC) else {
            return Err(EventLogError::Corrupt { path, offset: 0 });
        };
        match FieldReader(&bytes[8..]).u32() {
            Some(found) if found > FORMAT_VERSION => {
                Err(EventLogError::NewerFormat { path, found, known: FORMAT_VERSION })
            }
            Some(_) | None => SegmentHeader::parse_fields(&bytes[16..])
                .filter(|header| header.ordinal == ordinal && header.encode() == bytes)
                .ok_or(EventLogError::Corrupt { path, offset: 0 }),
        }
    }

    fn parse_fields(bytes: &[u8]) -> Option<SegmentHeader> {
        let mut fields = FieldReader(bytes);
        let ordinal = fields.u64()?;
        let salt = fields.u64()?;
        let first_seq = fields.u64()?;
        Some(SegmentHeader { ordinal, salt, first_seq, starts_log: fields.u64()? == 1 })
    }
}

/// Returns whether a valid record in `rest` proves that the unreadable event `seq` had been synced.
fn was_durable(rest: &[u8], salt: u64, seq: u64) -> bool {
    (1..rest.len()).any(|at| DecodedEvent::decode(&rest[at..], salt).is_some_and(|found| found.synced_seq >= seq))
}
