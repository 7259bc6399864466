//! The on-disk format of one record of the write-ahead log.
//!
//! ```text
//! length u32 | crc u32 | kind u8 | group u32 | index u64 | write start u32 | payload
//! ```
//!
//! All integers are little-endian. `length` is that of the payload.
//!
//! `write start` is the offset at which the write containing this record began. A write begins only after all earlier
//! ones are synced, so a valid record proves that every byte before that offset had been durable.
//!
//! The checksum also covers the segment's salt and the record's offset. So leftover bytes from another segment, another
//! offset or a deleted file never pass for a record.

use bytes::Bytes;

use crate::disk::FieldReader;

/// The size of the fields before the payload.
pub(crate) const RECORD_HEADER_BYTES: usize = 25;

/// The operation that a record applies to its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// Appends the payload as the entry at `index`.
    Entry,
    /// Saves the payload as the group's vote. `index` is 0.
    Vote,
    /// Saves the payload as the group's commit position. `index` is 0.
    Committed,
    /// Removes the entries from `index` on.
    Truncate,
    /// Removes the entries up to and including `index`. The payload describes the last of them.
    Purge,
    /// Removes everything that the group has written before.
    RemoveGroup,
}

impl RecordKind {
    /// Returns the byte that represents this kind on disk.
    fn code(self) -> u8 {
        match self {
            RecordKind::Entry => 1,
            RecordKind::Vote => 2,
            RecordKind::Committed => 3,
            RecordKind::Truncate => 4,
            RecordKind::Purge => 5,
            RecordKind::RemoveGroup => 6,
        }
    }

    fn from_code(code: u8) -> Option<RecordKind> {
        match code {
            1 => Some(RecordKind::Entry),
            2 => Some(RecordKind::Vote),
            3 => Some(RecordKind::Committed),
            4 => Some(RecordKind::Truncate),
            5 => Some(RecordKind::Purge),
            6 => Some(RecordKind::RemoveGroup),
            _ => None,
        }
    }
}

/// A record that is about to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WalRecord {
    pub(crate) kind: RecordKind,
    pub(crate) group: u32,
    pub(crate) index: u64,
    pub(crate) payload: Bytes,
}

impl WalRecord {
    /// Returns the size of the record on disk.
    pub(crate) fn size(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload.len()
    }

    /// Appends the encoded record to `buf`. It is valid only at `offset` in the segment with this `salt`.
    pub(crate) fn encode(&self, buf: &mut Vec<u8>, salt: u64, write_start: u32, offset: u32) {
        let start = buf.len();
        // The log limits payloads to less than 4 GiB.
        buf.extend_from_slice(&(self.payload.len() as u32).to_le_bytes());
        buf.extend_from_slice(&[0; 4]);
        buf.push(self.kind.code());
        buf.extend_from_slice(&self.group.to_le_bytes());
        buf.extend_from_slice(&self.index.to_le_bytes());
        buf.extend_from_slice(&write_start.to_le_bytes());
        buf.extend_from_slice(&self.payload);
        let crc = checksum(&buf[start..], salt, offset);
        buf[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    }
}

/// A record that was read from disk and whose checksum has been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DecodedRecord<'a> {
    pub(crate) kind: RecordKind,
    pub(crate) group: u32,
    pub(crate) index: u64,
    pub(crate) write_start: u32,
    pub(crate) payload: &'a [u8],
}

impl<'a> DecodedRecord<'a> {
    /// Returns the size of the record on disk.
    pub(crate) fn size(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload.len()
    }

    /// Decodes the record at the start of `bytes`, which were read from `offset`. Returns `None` if it is incomplete or
    /// invalid.
    pub(crate) fn decode(bytes: &'a [u8], salt: u64, offset: u32) -> Option<DecodedRecord<'a>> {
        let mut fields = FieldReader(bytes.get(..RECORD_HEADER_BYTES)?);
        let length = fields.u32()? as usize;
        let crc = fields.u32()?;
        let kind = RecordKind::from_code(fields.u8()?)?;
        let group = fields.u32()?;
        let index = fields.u64()?;
        let write_start = fields.u32()?;
        let whole = bytes.get(..RECORD_HEADER_BYTES.checked_add(length)?)?;
        if write_start > offset || checksum(whole, salt, offset) != crc {
            return None;
        }
        Some(DecodedRecord { kind, group, index, write_start, payload: &whole[RECORD_HEADER_BYTES..] })
    }
}

fn checksum(record: &[u8], salt: u64, offset: u32) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&salt.to_le_bytes());
    crc.update(&offset.to_le_bytes());
    crc.update(&record[..4]);
    crc.update(&record[8..]);
    crc.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_record() -> WalRecord {
        WalRecord { kind: RecordKind::Entry, group: 7, index: 42, payload: Bytes::from_static(b"payload") }
    }

    fn encode_sample(salt: u64, offset: u32) -> Vec<u8> {
        let mut buf = Vec::new();
        sample_record().encode(&mut buf, salt, 40, offset);
        buf
    }

    #[test]
    fn record_round_trips() {
        let buf = encode_sample(9, 100);
        let found = DecodedRecord::decode(&buf, 9, 100).unwrap();
        assert_eq!((found.kind, found.group, found.index, found.write_start), (RecordKind::Entry, 7, 42, 40));
        assert_eq!(found.payload, b"payload");
        assert_eq!(found.size(), sample_record().size());
    }

    #[test]
    fn record_with_other_salt_or_offset_is_invalid() {
        let buf = encode_sample(9, 100);
        assert!(DecodedRecord::decode(&buf, 8, 100).is_none());
        assert!(DecodedRecord::decode(&buf, 9, 101).is_none());
    }

    #[test]
    fn flipped_bit_and_truncation_are_detected() {
        let buf = encode_sample(9, 100);
        for bit in 0..buf.len() * 8 {
            let mut bad = buf.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(DecodedRecord::decode(&bad, 9, 100).is_none(), "bit {bit}");
        }
        for len in 0..buf.len() {
            assert!(DecodedRecord::decode(&buf[..len], 9, 100).is_none(), "length {len}");
        }
    }
}
