//! The form of a backup file: a sequence of records, written as a stream and read as one.
//!
//! ```text
//! magic [8] | version u32 | (length u32 | payload | crc u32)…
//! ```
//!
//! Each checksum covers all of the file before it, but for the other checksums. So a byte that is changed, missing, added or elsewhere is noticed at the
//! record it is in, before anything is made of it.

use std::io::{self, Read};

use bytes::{BufMut as _, Bytes, BytesMut};

const BACKUP_MAGIC: [u8; 8] = *b"rollcBAK";
const FORMAT_VERSION: u32 = 1;
/// No record is larger.
const MAX_RECORD_BYTES: usize = 64 << 20;

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("it broke off: {0}")]
    Io(io::Error),
    #[error("it is no backup of Rollcall")]
    NotABackup,
    #[error("it has format {found}, this program knows formats up to {known}: use the newer program")]
    NewerFormat { found: u32, known: u32 },
    #[error("it is damaged at byte {offset}: use another copy, or an older backup")]
    Damaged { offset: u64 },
    #[error("it ends at byte {offset}, before it is complete: use another copy, or an older backup")]
    Truncated { offset: u64 },
}

/// Makes a file's bytes, record by record.
#[derive(Debug, Default)]
pub struct BackupWriter {
    crc: crc32fast::Hasher,
    header_written: bool,
}

impl BackupWriter {
    /// What follows in the file. A payload may have up to 64 MiB.
    pub fn encode_record(&mut self, payload: &[u8]) -> Bytes {
        debug_assert!(payload.len() <= MAX_RECORD_BYTES, "a record that nobody would read");
        let mut bytes = BytesMut::with_capacity(payload.len() + 20);
        if !std::mem::replace(&mut self.header_written, true) {
            bytes.put_slice(&BACKUP_MAGIC);
            bytes.put_u32_le(FORMAT_VERSION);
        }
        bytes.put_u32_le(payload.len() as u32);
        bytes.put_slice(payload);
        self.crc.update(&bytes);
        // Left out of what the next one covers: a CRC over data and its own CRC is the same for all data.
        bytes.put_u32_le(self.crc.clone().finalize());
        bytes.freeze()
    }
}

/// Reads a file's records.
#[derive(Debug)]
pub struct BackupReader<R> {
    input: R,
    crc: crc32fast::Hasher,
    offset: u64,
}

impl<R: Read> BackupReader<R> {
    /// # Errors
    /// [`BackupError`] if it does not begin as a backup that this version can read.
    pub fn new(input: R) -> Result<Self, BackupError> {
        let mut reader = BackupReader { input, crc: crc32fast::Hasher::new(), offset: 0 };
        let mut magic = [0; 8];
        match reader.read_exact(&mut magic) {
            Ok(()) if magic == BACKUP_MAGIC => {}
            Ok(()) | Err(BackupError::Truncated { .. }) => return Err(BackupError::NotABackup),
            Err(error) => return Err(error),
        }
        match reader.read_u32()? {
            FORMAT_VERSION => Ok(reader),
            found if found > FORMAT_VERSION => Err(BackupError::NewerFormat { found, known: FORMAT_VERSION }),
            _ => Err(BackupError::Damaged { offset: 8 }),
        }
    }

    /// The next record's payload.
    ///
    /// # Errors
    /// [`BackupError`]; also at the end of the file, since only a payload can say that it is the last.
    pub fn read_record(&mut self) -> Result<Bytes, BackupError> {
        let begin = self.offset;
        let damaged = || BackupError::Damaged { offset: begin };
        let length = self.read_u32()? as usize;
        if length > MAX_RECORD_BYTES {
            return Err(damaged());
        }
        let mut payload = vec![0; length];
        self.read_exact(&mut payload)?;
        let covered = self.crc.clone();
        let stored_crc = self.read_u32()?;
        self.crc = covered.clone();
        if stored_crc == covered.finalize() { Ok(payload.into()) } else { Err(damaged()) }
    }

    /// After the last record.
    ///
    /// # Errors
    /// [`BackupError`] if the file goes on.
    pub fn expect_eof(&mut self) -> Result<(), BackupError> {
        match self.read_exact(&mut [0]) {
            Err(BackupError::Truncated { .. }) => Ok(()),
            Ok(()) => Err(BackupError::Damaged { offset: self.offset - 1 }),
            Err(error) => Err(error),
        }
    }

    fn read_u32(&mut self) -> Result<u32, BackupError> {
        let mut bytes = [0; 4];
        self.read_exact(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        self.input.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => BackupError::Truncated { offset: self.offset },
            _ => BackupError::Io(error),
        })?;
        self.crc.update(bytes);
        self.offset += bytes.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDS: [&[u8]; 4] = [b"one", b"", b"three", b"the last"];

    fn file() -> Vec<u8> {
        let mut writer = BackupWriter::default();
        RECORDS.iter().flat_map(|record| writer.encode_record(record)).collect()
    }

    /// The records before the first error, and that.
    fn read(file: &[u8]) -> (Vec<Bytes>, Result<(), BackupError>) {
        let mut records = Vec::new();
        let mut reader = match BackupReader::new(file) {
            Ok(reader) => reader,
            Err(error) => return (records, Err(error)),
        };
        while records.len() < RECORDS.len() {
            match reader.read_record() {
                Ok(record) => records.push(record),
                Err(error) => return (records, Err(error)),
            }
        }
        (records, reader.expect_eof())
    }

    #[test]
    fn records_round_trip() {
        let (records, end) = read(&file());
        assert_eq!(records, RECORDS);
        end.unwrap();
    }

    #[test]
    fn flipped_bit_is_detected_before_record_is_returned() {
        let good = file();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let (records, end) = read(&bad);
            assert!(end.is_err(), "bit {bit}");
            assert_eq!(records, RECORDS[..records.len()], "bit {bit}");
        }
    }

    #[test]
    fn truncation_and_trailing_bytes_are_detected() {
        let good = file();
        for length in 0..good.len() {
            let (_, end) = read(&good[..length]);
            let expected = if length < 8 { "no backup" } else { "before it is complete" };
            assert!(end.unwrap_err().to_string().contains(expected), "{length} bytes");
        }
        let (_, end) = read(&[&good[..], b"x"].concat());
        assert!(matches!(end, Err(BackupError::Damaged { offset }) if offset == good.len() as u64), "{end:?}");
    }

    #[test]
    fn reordered_records_are_detected() {
        let mut writer = BackupWriter::default();
        let [first, second, third] = [b"one", b"two", b"tri"].map(|record| writer.encode_record(record));
        let (records, end) = read(&[first, third, second].concat());
        assert_eq!(records, [&b"one"[..]]);
        assert!(matches!(end, Err(BackupError::Damaged { .. })), "{end:?}");
    }

    #[test]
    fn other_file_types_and_newer_formats_have_distinct_errors() {
        assert!(matches!(read(b"PK\x03\x04 and more").1, Err(BackupError::NotABackup)));
        let mut newer = file();
        newer[8] = 2;
        assert!(matches!(read(&newer).1, Err(BackupError::NewerFormat { found: 2, known: 1 })));
    }
}
