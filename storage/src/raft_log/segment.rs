//! One file of the write-ahead log: a header, records, and then preallocated zeros.
//!
//! ```text
//! magic [8] | version u32 | crc u32 | number u64 | salt u64 | previous end u64
//! ```
//!
//! A segment is renamed into place only after its header is durable, so a crash cannot leave it with an invalid one.
//! `previous end` is the offset at which the previous segment ends. That segment is sealed, and must be valid up to
//! there.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::error::RaftLogError;
use super::options::RaftLogOptions;
use super::record::{DecodedRecord, RECORD_HEADER_BYTES};
use crate::disk::{DiskFile, FieldReader, open_uncached, random_salt};

/// The size of the header, and so the offset of the first record.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 40;
pub(crate) const SEGMENT_SUFFIX: &str = ".wal";

/// The initial size of a segment file. It doubles whenever it is full.
const INITIAL_ALLOCATION_BYTES: u64 = 1 << 20;

/// The size of one read while verifying a segment.
const VERIFY_CHUNK_BYTES: u64 = 1 << 20;

const SEGMENT_MAGIC: [u8; 8] = *b"rollcWAL";
const FORMAT_VERSION: u32 = 1;

/// An open segment file of the write-ahead log.
#[derive(Debug)]
pub(crate) struct WalSegment {
    pub(crate) number: u64,
    /// Mixed into every record checksum, so that records of other files are invalid here.
    pub(crate) salt: u64,
    /// The offset at which the previous segment ends. 0 for the first segment of a log.
    pub(crate) previous_end: u64,
    pub(crate) file: DiskFile,
}

impl WalSegment {
    pub(crate) fn path_of(dir: &Path, number: u64) -> PathBuf {
        dir.join(format!("{number:020}{SEGMENT_SUFFIX}"))
    }

    /// Creates an empty, durable segment that may grow to `capacity` bytes, including its header.
    pub(crate) fn create(
        dir: &Path,
        number: u64,
        previous_end: u64,
        capacity: u64,
        options: &RaftLogOptions,
    ) -> std::io::Result<WalSegment> {
        let path = WalSegment::path_of(dir, number);
        let mut file = options.inject_faults(DiskFile::create(&path.with_extension("tmp"))?);
        let salt = random_salt(number);
        file.preallocate(INITIAL_ALLOCATION_BYTES.min(capacity))?;
        file.write_all_at(&encode_header(number, salt, previous_end), 0)?;
        file.sync_all()?;
        file.rename_durably(&path)?;
        Ok(WalSegment { number, salt, previous_end, file })
    }

    /// Opens a segment and verifies its header. Also returns the whole contents of the file.
    pub(crate) fn open(
        path: &Path,
        number: u64,
        options: &RaftLogOptions,
    ) -> Result<(WalSegment, Vec<u8>), RaftLogError> {
        let io_error = |source| RaftLogError::Io { path: path.to_path_buf(), source };
        let file = options.inject_faults(DiskFile::open(path).map_err(io_error)?);
        let bytes = std::fs::read(path).map_err(io_error)?;
        let corrupt = || RaftLogError::Corrupt { path: path.to_path_buf(), offset: 0 };
        let mut fields = FieldReader(bytes.get(..SEGMENT_HEADER_BYTES).ok_or_else(corrupt)?);
        let magic = fields.u64().ok_or_else(corrupt)?;
        let version = fields.u32().ok_or_else(corrupt)?;
        if magic.to_le_bytes() != SEGMENT_MAGIC {
            return Err(corrupt());
        }
        if version > FORMAT_VERSION {
            return Err(RaftLogError::NewerFormat { path: path.to_path_buf(), found: version, known: FORMAT_VERSION });
        }
        // Skip the checksum. Comparing with a freshly encoded header verifies it.
        fields.u32().ok_or_else(corrupt)?;
        let found_number = fields.u64().ok_or_else(corrupt)?;
        let salt = fields.u64().ok_or_else(corrupt)?;
        let previous_end = fields.u64().ok_or_else(corrupt)?;
        if found_number != number || encode_header(number, salt, previous_end) != bytes[..SEGMENT_HEADER_BYTES] {
            return Err(corrupt());
        }
        Ok((WalSegment { number, salt, previous_end, file }, bytes))
    }

    /// Reads the record at `offset`, verifies its checksum, and returns its payload.
    pub(crate) fn read(&self, offset: u32, payload_len: u32) -> std::io::Result<Bytes> {
        let mut bytes = vec![0; RECORD_HEADER_BYTES + payload_len as usize];
        self.file.read_exact_at(&mut bytes, u64::from(offset))?;
        if DecodedRecord::decode(&bytes, self.salt, offset).is_none_or(|found| found.size() != bytes.len()) {
            let error = RaftLogError::Corrupt { path: self.file.path().to_path_buf(), offset: u64::from(offset) };
            return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, error));
        }
        Ok(Bytes::from(bytes).slice(RECORD_HEADER_BYTES..))
    }

    /// Reads the file from disk, bypassing the page cache, and verifies its header and all records before `end`.
    pub(crate) fn verify(&self, end: u64) -> std::io::Result<()> {
        let file = open_uncached(self.file.path())?;
        let corrupt = |offset| {
            let error = RaftLogError::Corrupt { path: self.file.path().to_path_buf(), offset };
            std::io::Error::new(std::io::ErrorKind::InvalidData, error)
        };
        let mut bytes = vec![0; SEGMENT_HEADER_BYTES];
        file.read_exact_at(&mut bytes, 0)?;
        if bytes != encode_header(self.number, self.salt, self.previous_end) {
            return Err(corrupt(0));
        }
        let mut offset = SEGMENT_HEADER_BYTES as u64;
        let mut chunk_bytes = VERIFY_CHUNK_BYTES;
        while offset < end {
            bytes.resize(chunk_bytes.min(end - offset) as usize, 0);
            file.read_exact_at(&mut bytes, offset)?;
            let mut valid = 0;
            while let Some(found) = DecodedRecord::decode(&bytes[valid..], self.salt, offset as u32 + valid as u32) {
                valid += found.size();
            }
            if valid == 0 && offset + chunk_bytes >= end {
                return Err(corrupt(offset));
            }
            // If no record was valid, the next one may be larger than the chunk.
            chunk_bytes = if valid == 0 { chunk_bytes * 2 } else { VERIFY_CHUNK_BYTES };
            offset += valid as u64;
        }
        Ok(())
    }

    /// Durably overwrites a torn write with zeros, so that its remains can never become valid records. The file keeps
    /// its size, because a shorter one counts as damaged.
    pub(crate) fn erase(&self, offset: u64, length: usize) -> std::io::Result<()> {
        self.file.write_all_at(&vec![0; length], offset)?;
        self.file.sync_all()
    }

    /// Extends the file to at least `end` bytes, and returns its new size.
    pub(crate) fn grow(&self, end: u64, capacity: u64) -> std::io::Result<u64> {
        let allocated_bytes = end.next_power_of_two().min(capacity);
        match self.file.preallocate(allocated_bytes) {
            // The disk may still have room for the exact size.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => self.file.preallocate(end).map(|()| end),
            reserved => reserved.map(|()| allocated_bytes),
        }
    }
}

fn encode_header(number: u64, salt: u64, previous_end: u64) -> [u8; SEGMENT_HEADER_BYTES] {
    let mut bytes = [0; SEGMENT_HEADER_BYTES];
    bytes[..8].copy_from_slice(&SEGMENT_MAGIC);
    bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    bytes[16..24].copy_from_slice(&number.to_le_bytes());
    bytes[24..32].copy_from_slice(&salt.to_le_bytes());
    bytes[32..40].copy_from_slice(&previous_end.to_le_bytes());
    let crc = crc32fast::hash(&bytes);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns whether a valid record after offset `invalid` proves that the bytes there had been synced.
pub(crate) fn was_durable(bytes: &[u8], salt: u64, invalid: usize) -> bool {
    let end = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    (invalid + 1..end).any(|offset| {
        DecodedRecord::decode(&bytes[offset..], salt, offset as u32)
            .is_some_and(|found| found.write_start as usize > invalid)
    })
}
