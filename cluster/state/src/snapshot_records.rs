//! The framing of roster and shard snapshots: protobuf records, each prefixed with its length as a little-endian `u32`.

use std::io::{self, Read, Write};

use prost::Message;

/// The maximum size of a record. A larger length indicates corruption: even a session with as many subscriptions as
/// possible stays far below it.
const MAX_RECORD_BYTES: usize = 256 << 20;

/// An error reading a roster or shard snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotDecodeError {
    #[error("the snapshot cannot be read: {0}")]
    Io(#[from] io::Error),
    #[error("the snapshot has a record that does not decode ({0}): it was written by another version")]
    Decode(#[from] prost::DecodeError),
    #[error("the snapshot has a record of {0} bytes, which exceeds the limit: it is damaged")]
    TooLarge(usize),
    /// The records decode, but do not fit together.
    #[error("the snapshot contradicts itself ({0}): it is damaged")]
    Inconsistent(&'static str),
}

/// Writes one length-prefixed record. `buffer` is scratch space that callers reuse between records.
pub(crate) fn write_record(record: &impl Message, buffer: &mut Vec<u8>, out: &mut impl Write) -> io::Result<()> {
    buffer.clear();
    record.encode(buffer).map_err(io::Error::other)?;
    out.write_all(&(buffer.len() as u32).to_le_bytes())?;
    out.write_all(buffer)
}

/// Reads one length-prefixed record.
pub(crate) fn read_record<M: Message + Default>(input: &mut impl Read) -> Result<M, SnapshotDecodeError> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_RECORD_BYTES {
        return Err(SnapshotDecodeError::TooLarge(length));
    }
    let mut record = vec![0; length];
    input.read_exact(&mut record)?;
    Ok(M::decode(record.as_slice())?)
}
