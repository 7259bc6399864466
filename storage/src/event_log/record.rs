//! The on-disk format of one event.
//!
//! ```text
//! length u32 | crc u32 | seq u64 | synced seq u64 | payload
//! ```
//!
//! All integers are little-endian. `length` is that of the payload. The checksum covers the segment's salt and the rest
//! of the record.
//!
//! `synced seq` is the highest sequence number that was durable when the record was written. A valid record therefore
//! proves that damage to an event up to that number is corruption, and not a torn write.

use crate::disk::FieldReader;

/// The size of the fields before the payload.
pub(super) const RECORD_HEADER_BYTES: usize = 24;

/// Appends the record of one event to `buf`.
pub(super) fn encode_record(buf: &mut Vec<u8>, salt: u64, seq: u64, synced_seq: u64, payload: &[u8]) {
    let start = buf.len();
    // The log limits events to far less than 4 GiB.
    buf.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    buf.extend_from_slice(&[0; 4]);
    buf.extend_from_slice(&seq.to_le_bytes());
    buf.extend_from_slice(&synced_seq.to_le_bytes());
    buf.extend_from_slice(payload);
    let crc = checksum(&buf[start..], salt);
    buf[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
}

/// An event record whose checksum has been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DecodedEvent<'a> {
    pub(super) seq: u64,
    pub(super) synced_seq: u64,
    pub(super) payload: &'a [u8],
}

impl<'a> DecodedEvent<'a> {
    /// Returns the size of the record on disk.
    pub(super) fn size(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload.len()
    }

    /// Returns the record size that `header` states, without verifying it. `None` if the header is incomplete.
    pub(super) fn size_of(header: &[u8]) -> Option<usize> {
        RECORD_HEADER_BYTES
            .checked_add(FieldReader(header).u32()? as usize)
            .filter(|_| header.len() >= RECORD_HEADER_BYTES)
    }

    /// Decodes the record at the start of `bytes`. Returns `None` if it is incomplete or invalid.
    pub(super) fn decode(bytes: &'a [u8], salt: u64) -> Option<DecodedEvent<'a>> {
        let whole = bytes.get(..DecodedEvent::size_of(bytes)?)?;
        let mut fields = FieldReader(&whole[4..]);
        let crc = fields.u32()?;
        let seq = fields.u64()?;
        let synced_seq = fields.u64()?;
        if synced_seq >= seq || checksum(whole, salt) != crc {
            return None;
        }
        Some(DecodedEvent { seq, synced_seq, payload: &whole[RECORD_HEADER_BYTES..] })
    }
}

fn checksum(record: &[u8], salt: u64) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&salt.to_le_bytes());
    crc.update(&record[..4]);
    crc.update(&record[8..]);
    crc.finalize()
}
