//! The framing of roster and shard snapshots: protobuf records, each prefixed with its length as a little-endian `u32`.

use std::io::{self, Read, Write};

use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message;

/// The size of the length before each record.
pub(crate) const LENGTH_BYTES: usize = 4;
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

impl From<SnapshotDecodeError> for io::Error {
    fn from(error: SnapshotDecodeError) -> Self {
        match error {
            SnapshotDecodeError::Io(error) => error,
            SnapshotDecodeError::Decode(_)
            | SnapshotDecodeError::TooLarge(_)
            | SnapshotDecodeError::Inconsistent(_) => io::Error::new(io::ErrorKind::InvalidData, error),
        }
    }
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
    let mut length = [0; LENGTH_BYTES];
    input.read_exact(&mut length)?;
    let mut record = vec![0; decode_length(length)?];
    input.read_exact(&mut record)?;
    Ok(M::decode(record.as_slice())?)
}

/// Removes the first record from `buffer` if it is complete, and returns it without its length.
pub(crate) fn take_record(buffer: &mut BytesMut) -> Result<Option<Bytes>, SnapshotDecodeError> {
    let Some(length) = buffer.first_chunk().copied().map(decode_length).transpose()? else { return Ok(None) };
    if buffer.len() < LENGTH_BYTES + length {
        return Ok(None);
    }
    buffer.advance(LENGTH_BYTES);
    Ok(Some(buffer.split_to(length).freeze()))
}

fn decode_length(prefix: [u8; LENGTH_BYTES]) -> Result<usize, SnapshotDecodeError> {
    let length = u32::from_le_bytes(prefix) as usize;
    if length > MAX_RECORD_BYTES { Err(SnapshotDecodeError::TooLarge(length)) } else { Ok(length) }
}
