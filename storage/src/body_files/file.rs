//! The format of one body file.
//!
//! ```text
//! record:  crc u32 | body
//! entry:   body id u64 | end of its record u32
//! file:    record ... | entry ... | count u32 | crc u32
//! ```
//!
//! Body ids ascend. Each checksum includes the file's id, and that of a record the body's id too, so that the content of
//! another file or another place is never valid. The file has no header: the snapshot that lists it has the format
//! version.

use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;

use crate::disk::{DiskFile, FieldReader, SYNC_INTERVAL_BYTES};
use crate::failure::invalid_input;

pub(super) const CRC_BYTES: usize = 4;
const ENTRY_BYTES: usize = 12;
pub(super) const TRAILER_BYTES: usize = 8;
/// The disk space that a body takes in addition to its own bytes.
pub const BODY_OVERHEAD_BYTES: u64 = (CRC_BYTES + ENTRY_BYTES) as u64;
/// The most bodies in one file. It bounds the time that reading its table takes.
const MAX_BODIES_PER_FILE: usize = 65_536;
/// How much of a file is read at once to verify it. A system call for each small record would cost several times its checksum.
const VERIFY_BUFFER_BYTES: usize = 64 << 10;

/// How much of a body file is written between two syncs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WritePace {
    /// Small steps, which hardly delay the syncs of the write-ahead log.
    #[default]
    Background,
    /// Larger steps, for when publishers wait for the file. A disk whose syncs are slow then takes several times as much.
    Urgent,
}

impl WritePace {
    fn sync_interval_bytes(self) -> usize {
        match self {
            WritePace::Background => SYNC_INTERVAL_BYTES,
            WritePace::Urgent => 8 * SYNC_INTERVAL_BYTES,
        }
    }
}

/// Where a record is in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BodyPlace {
    start: u32,
    end: u32,
}

impl BodyPlace {
    pub fn end_offset(self) -> u64 {
        self.end.into()
    }

    fn record_len(self) -> usize {
        self.end.saturating_sub(self.start) as usize
    }
}

/// The encoded entries of a file.
#[derive(Debug, Default)]
pub(super) struct BodyTable(Vec<u8>);

impl BodyTable {
    /// Reads and verifies the table of the file `file_id`, which must have `size_bytes`.
    pub fn read(file: &File, file_id: u64, size_bytes: u64) -> io::Result<BodyTable> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "its table is unreadable");
        let trailer_at = size_bytes.checked_sub(TRAILER_BYTES as u64).ok_or_else(damaged)?;
        let mut trailer = [0; TRAILER_BYTES];
        file.read_exact_at(&mut trailer, trailer_at)?;
        let count = FieldReader(&trailer).u32().ok_or_else(damaged)? as usize;
        if count > MAX_BODIES_PER_FILE {
            return Err(damaged());
        }
        let mut table = BodyTable(vec![0; count * ENTRY_BYTES]);
        let table_at = trailer_at.checked_sub(table.0.len() as u64).ok_or_else(damaged)?;
        file.read_exact_at(&mut table.0, table_at)?;
        if table.trailer(file_id) == trailer { Ok(table) } else { Err(damaged()) }
    }

    fn trailer(&self, file_id: u64) -> [u8; TRAILER_BYTES] {
        let count = self.len() as u32;
        let mut trailer = [0; TRAILER_BYTES];
        trailer[..4].copy_from_slice(&count.to_le_bytes());
        trailer[4..].copy_from_slice(&checksum(file_id, count.into(), &self.0));
        trailer
    }

    fn len(&self) -> usize {
        self.0.len() / ENTRY_BYTES
    }

    fn as_slice(&self) -> TableSlice<'_> {
        TableSlice { start: 0, entries: self.0.as_chunks().0 }
    }

    pub fn find(&self, body: u64) -> Option<BodyPlace> {
        self.as_slice().find(body)
    }

    /// Iterates over the body ids and their places.
    pub fn iter(&self) -> impl Iterator<Item = (u64, BodyPlace)> {
        let table = self.as_slice();
        table.entries.iter().enumerate().map(move |(index, entry)| (body_id(entry), table.place(index)))
    }

    /// Splits the table into blocks of `max_entries`, which [`find_in_block`] can search. Each comes with its last body id.
    pub fn blocks(&self, max_entries: usize) -> impl Iterator<Item = (u64, Vec<u8>)> {
        let table = self.as_slice();
        table.entries.chunks(max_entries).enumerate().filter_map(move |(number, entries)| {
            let start = table.place(number * max_entries).start;
            Some((body_id(entries.last()?), [&start.to_le_bytes(), entries.as_flattened()].concat()))
        })
    }
}

/// Searches one of the [`BodyTable::blocks`].
pub(super) fn find_in_block(block: &[u8], body: u64) -> Option<BodyPlace> {
    let (start, entries) = block.split_first_chunk()?;
    TableSlice { start: u32::from_le_bytes(*start), entries: entries.as_chunks().0 }.find(body)
}

/// Consecutive entries of a table.
#[derive(Clone, Copy)]
struct TableSlice<'a> {
    /// The offset of the first entry's record.
    start: u32,
    entries: &'a [[u8; ENTRY_BYTES]],
}

impl TableSlice<'_> {
    fn find(self, body: u64) -> Option<BodyPlace> {
        self.entries.binary_search_by_key(&body, body_id).ok().map(|index| self.place(index))
    }

    fn place(self, index: usize) -> BodyPlace {
        let start = index.checked_sub(1).map_or(self.start, |previous| record_end(&self.entries[previous]));
        BodyPlace { start, end: record_end(&self.entries[index]) }
    }
}

fn body_id(entry: &[u8; ENTRY_BYTES]) -> u64 {
    entry.first_chunk().copied().map_or(0, u64::from_le_bytes)
}

fn record_end(entry: &[u8; ENTRY_BYTES]) -> u32 {
    entry.last_chunk().copied().map_or(0, u32::from_le_bytes)
}

fn read_record(file: &File, place: BodyPlace) -> io::Result<Vec<u8>> {
    let mut record = vec![0; place.record_len()];
    file.read_exact_at(&mut record, place.start.into())?;
    Ok(record)
}

/// Reads the body at `place` without verifying it.
pub(super) fn read_unverified_body(file: &File, place: BodyPlace) -> Option<Bytes> {
    let record = Bytes::from(read_record(file, place).ok()?);
    (record.len() >= CRC_BYTES).then(|| record.slice(CRC_BYTES..))
}

/// Reads the record at `place`, and returns its body if the checksum is right.
pub(super) fn read_body(file: &File, file_id: u64, body: u64, place: BodyPlace) -> io::Result<Bytes> {
    let record = read_record(file, place)?;
    verify_record(file_id, body, &record)?;
    Ok(Bytes::from(record).slice(CRC_BYTES..))
}

/// Verifies the checksums of all records of a newly opened file. They lie one after the other from its start.
pub(super) fn verify_records(file: File, file_id: u64, table: &BodyTable) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(VERIFY_BUFFER_BYTES, file);
    let mut record = Vec::new();
    for (body, place) in table.iter() {
        record.resize(place.record_len(), 0);
        reader.read_exact(&mut record)?;
        verify_record(file_id, body, &record)?;
    }
    Ok(())
}

fn verify_record(file_id: u64, body: u64, record: &[u8]) -> io::Result<()> {
    if record.split_first_chunk().is_none_or(|(crc, bytes)| *crc != checksum(file_id, body, bytes)) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("message {body} has a wrong checksum")));
    }
    Ok(())
}

pub(super) fn checksum(file_id: u64, number: u64, bytes: &[u8]) -> [u8; CRC_BYTES] {
    let mut crc = crc32fast::Hasher::new_with_initial((file_id ^ file_id >> 32) as u32);
    crc.update(&number.to_le_bytes());
    crc.update(bytes);
    crc.finalize().to_le_bytes()
}

/// A body file that is being written.
#[derive(Debug)]
pub(super) struct UnfinishedFile {
    id: u64,
    file: DiskFile,
    written_bytes: u64,
    /// How many of `written_bytes` are not synced yet.
    unsynced_bytes: usize,
    /// The records that follow `written_bytes`.
    buffer: Vec<u8>,
    table: BodyTable,
}

impl UnfinishedFile {
    pub fn create(path: &Path, id: u64) -> io::Result<UnfinishedFile> {
        let file = DiskFile::create(path)?;
        Ok(UnfinishedFile {
            id,
            file,
            written_bytes: 0,
            unsynced_bytes: 0,
            buffer: Vec::new(),
            table: BodyTable::default(),
        })
    }

    /// Returns whether the file stays within `max_bytes` and its maximum count with another body of `len` bytes.
    pub fn has_room_for(&self, len: usize, max_bytes: u64) -> bool {
        let size_bytes = self.written_bytes + (self.buffer.len() + self.table.0.len() + TRAILER_BYTES) as u64;
        self.table.len() < MAX_BODIES_PER_FILE && size_bytes + len as u64 + BODY_OVERHEAD_BYTES <= max_bytes
    }

    /// Appends a body, whose id must be higher than all earlier ones.
    pub fn append(&mut self, body: u64, bytes: &[u8], pace: WritePace) -> io::Result<()> {
        let end = self.written_bytes + (self.buffer.len() + CRC_BYTES + bytes.len()) as u64;
        let end = u32::try_from(end).map_err(|_| invalid_input(format!("message {body} is too large for a file")))?;
        self.buffer.extend_from_slice(&checksum(self.id, body, bytes));
        self.buffer.extend_from_slice(bytes);
        self.table.0.extend_from_slice(&body.to_le_bytes());
        self.table.0.extend_from_slice(&end.to_le_bytes());
        if self.buffer.len() >= SYNC_INTERVAL_BYTES {
            self.write_buffer()?;
        }
        if self.unsynced_bytes >= pace.sync_interval_bytes() { self.sync() } else { Ok(()) }
    }

    /// Writes the table, and makes the content durable. Returns the size of the file.
    pub fn finish(mut self) -> io::Result<u64> {
        self.buffer.extend_from_slice(&self.table.0);
        self.buffer.extend_from_slice(&self.table.trailer(self.id));
        self.write_buffer()?;
        self.sync()?;
        Ok(self.written_bytes)
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.file.write_all_at(&self.buffer, self.written_bytes)?;
        self.written_bytes += self.buffer.len() as u64;
        self.unsynced_bytes += self.buffer.len();
        self.buffer.clear();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.file.sync_data()
    }
}
