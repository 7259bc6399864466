//! The framing of a backup file: a stream of checksummed records, whose payloads are opaque here.
//!
//! ```text
//! magic [8] | version u32 | (length u32 | payload | crc u32)…
//! ```
//!
//! Each checksum covers everything before it in the file, except the other checksums. So a changed, missing, added or
//! moved byte is detected at its record, before that record is used.

use std::io::{self, Read};

use bytes::{BufMut as _, Bytes, BytesMut};

const BACKUP_MAGIC: [u8; 8] = *b"rollcBAK";
const FORMAT_VERSION: u32 = 1;
/// The largest payload of a record.
const MAX_RECORD_BYTES: usize = 64 << 20;

/// An error reading a backup file. The messages follow a mention of the file, which they call "it".
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("it cannot be read: {0}")]
    Io(io::Error),
    #[error("it is not a Rollcall backup")]
    NotABackup,
    #[error("it has format {found}, this program knows formats up to {known}: use the newer program")]
    NewerFormat { found: u32, known: u32 },
    #[error("it is damaged at byte {offset}: use another copy, or an older backup")]
    Damaged { offset: u64 },
    #[error("it ends at byte {offset}, before it is complete: use another copy, or an older backup")]
    Truncated { offset: u64 },
}

/// Encodes the records of a backup file. The caller writes the resulting bytes in order.
#[derive(Debug, Default)]
pub struct BackupWriter {
    crc: crc32fast::Hasher,
    header_written: bool,
}

impl BackupWriter {
    /// Returns the bytes of the next record, preceded by the file header on the first call. The payload may have up to
    /// 64 MiB.
    pub fn encode_record(&mut self, payload: &[u8]) -> Bytes {
        debug_assert!(payload.len() <= MAX_RECORD_BYTES, "backup record is too large");
        let mut bytes = BytesMut::with_capacity(payload.len() + 20);
        if !std::mem::replace(&mut self.header_written, true) {
            bytes.put_slice(&BACKUP_MAGIC);
            bytes.put_u32_le(FORMAT_VERSION);
        }
        bytes.put_u32_le(payload.len() as u32);
        bytes.put_slice(payload);
        self.crc.update(&bytes);
        // The checksum itself is not hashed: a CRC over data and its own CRC is the same for all data.
        bytes.put_u32_le(self.crc.clone().finalize());
        bytes.freeze()
    }
}

/// Reads and verifies the records of a backup file.
#[derive(Debug)]
pub struct BackupReader<R> {
    input: R,
    crc: crc32fast::Hasher,
    /// The number of bytes read so far.
    offset: u64,
}

impl<R: Read> BackupReader<R> {
    /// Reads and checks the file header.
    ///
    /// # Errors
    /// If the input is not a backup in a format that this version supports.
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

    /// Returns the payload of the next record, after verifying its checksum.
    ///
    /// # Errors
    /// If the record is damaged or cannot be read. The end of the file is an error too, because only a payload can mark
    /// itself as the last.
    pub fn read_record(&mut self) -> Result<Bytes, BackupError> {
        let begin = self.offset;
        let damaged = || BackupError::Damaged { offset: begin };
        let length = self.read_u32()? as usize;
        if length > MAX_RECORD_BYTES {
            return Err(damaged());
        }
        let mut payload = vec![0; length];
        self.read_exact(&mut payload)?;
        // Reading the stored checksum would hash it, so save the hasher and restore it afterwards.
        let covered = self.crc.clone();
        let stored_crc = self.read_u32()?;
        self.crc = covered.clone();
        if stored_crc == covered.finalize() { Ok(payload.into()) } else { Err(damaged()) }
    }

    /// Checks that the file ends here. Call it after the last record.
    ///
    /// # Errors
    /// If more bytes follow, or reading fails.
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

    /// Fills `bytes` from the input, and adds them to the running checksum.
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

    fn sample_backup() -> Vec<u8> {
        let mut writer = BackupWriter::default();
        RECORDS.iter().flat_map(|record| writer.encode_record(record)).collect()
    }

    /// Returns the records before the first error, and that error.
    fn read_backup(file: &[u8]) -> (Vec<Bytes>, Result<(), BackupError>) {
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
        let (records, end) = read_backup(&sample_backup());
        assert_eq!(records, RECORDS);
        end.unwrap();
    }

    #[test]
    fn flipped_bit_is_detected_before_record_is_returned() {
        let good = sample_backup();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let (records, end) = read_backup(&bad);
            assert!(end.is_err(), "bit {bit}");
            assert_eq!(records, RECORDS[..records.len()], "bit {bit}");
        }
    }

    #[test]
    fn truncation_and_trailing_bytes_are_detected() {
        let good = sample_backup();
        for length in 0..good.len() {
            let (_, end) = read_backup(&good[..length]);
            let expected = if length < 8 { "not a Rollcall backup" } else { "before it is complete" };
            assert!(end.unwrap_err().to_string().contains(expected), "{length} bytes");
        }
        let (_, end) = read_backup(&[&good[..], b"x"].concat());
        assert!(matches!(end, Err(BackupError::Damaged { offset }) if offset == good.len() as u64), "{end:?}");
    }

    #[test]
    fn reordered_records_are_detected() {
        let mut writer = BackupWriter::default();
        let [first, second, third] = [b"one", b"two", b"tri"].map(|record| writer.encode_record(record));
        let (records, end) = read_backup(&[first, third, second].concat());
        assert_eq!(records, [&b"one"[..]]);
        assert!(matches!(end, Err(BackupError::Damaged { .. })), "{end:?}");
    }

    #[test]
    fn other_file_types_and_newer_formats_have_distinct_errors() {
        assert!(matches!(read_backup(b"PK\x03\x04 and more").1, Err(BackupError::NotABackup)));
        let mut newer = sample_backup();
        newer[8] = 2;
        assert!(matches!(read_backup(&newer).1, Err(BackupError::NewerFormat { found: 2, known: 1 })));
    }
}
