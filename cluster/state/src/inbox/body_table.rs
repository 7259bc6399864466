//! The two forms of a shard's snapshot, and the streaming conversion between them.
//!
//! ```text
//! self-contained:  header | one BodyRecord for each body | all other records
//! detached:        header | BodyTable records            | all other records
//! ```
//!
//! A body table has the ids, sizes and expiry times of the bodies, whose bytes are in files. Nodes store the detached form,
//! and send the self-contained one.

use std::io::{self, Read, Write};

use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message as _;
use rollcall_schema::ids::LogTime;
use rollcall_schema::shard::{BodyRecord, BodyTable, ShardSnapshotHeader};

use crate::snapshot_records::{LENGTH_BYTES, SnapshotDecodeError, read_record, take_record, write_record};

/// The maximum number of bodies in one table record.
const MAX_BODIES_PER_TABLE: usize = 65_536;

/// What a body table says about one body.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TableRow {
    pub id: u64,
    pub len: u32,
    pub expires_at: LogTime,
}

impl TableRow {
    fn to_record(self, message: Bytes) -> BodyRecord {
        BodyRecord { id: self.id, message, expires_at_ms: self.expires_at.0 }
    }
}

/// Writes rows as table records.
#[derive(Default)]
pub(super) struct TableWriter {
    table: BodyTable,
    previous: TableRow,
}

impl TableWriter {
    /// Adds a row, whose id must be higher than all earlier ones.
    pub fn push(&mut self, row: TableRow, out: &mut impl Write) -> io::Result<()> {
        self.table.id_steps.push(row.id.wrapping_sub(self.previous.id));
        self.table.lengths.push(row.len);
        if row.expires_at != self.previous.expires_at {
            self.table.expiry_steps.resize(self.table.lengths.len() - 1, 0);
            self.table.expiry_steps.push(row.expires_at.0.wrapping_sub(self.previous.expires_at.0) as i64);
        }
        self.previous = row;
        if self.table.lengths.len() == MAX_BODIES_PER_TABLE { self.flush(out) } else { Ok(()) }
    }

    /// Writes the rows that are still buffered.
    pub fn flush(&mut self, out: &mut impl Write) -> io::Result<()> {
        if self.table.lengths.is_empty() {
            return Ok(());
        }
        write_record(&std::mem::take(&mut self.table), &mut Vec::new(), out)
    }
}

/// Reads the rows of table records.
pub(super) struct TableReader {
    rows_left: u64,
    table: BodyTable,
    /// The index of the next row in `table`.
    index: usize,
    previous: TableRow,
}

impl TableReader {
    pub fn new(header: &ShardSnapshotHeader) -> TableReader {
        TableReader {
            rows_left: header.body_count,
            table: BodyTable::default(),
            index: 0,
            previous: TableRow::default(),
        }
    }

    /// Returns the next row, or `None` once `input` is at the records that follow the tables.
    pub fn next(&mut self, input: &mut impl Read) -> Result<Option<TableRow>, SnapshotDecodeError> {
        if self.rows_left == 0 {
            return Ok(None);
        }
        if self.index == self.table.lengths.len() {
            self.table = read_record(input)?;
            self.index = 0;
        }
        let fields = self.table.id_steps.get(self.index).zip(self.table.lengths.get(self.index));
        let (id_step, len) = fields.ok_or(SnapshotDecodeError::Inconsistent("incomplete table of message bodies"))?;
        let expiry_step = self.table.expiry_steps.get(self.index).copied().unwrap_or(0);
        let expires_at = LogTime(self.previous.expires_at.0.wrapping_add_signed(expiry_step));
        self.previous = TableRow { id: self.previous.id.wrapping_add(*id_step), len: *len, expires_at };
        self.index += 1;
        self.rows_left -= 1;
        Ok(Some(self.previous))
    }
}

/// Takes the bodies out of a self-contained snapshot.
pub trait BodySink {
    /// Stores a body. Ids ascend.
    ///
    /// # Errors
    /// If it cannot be stored, which ends the conversion.
    fn store(&mut self, id: u64, body: &[u8]) -> io::Result<()>;
}

/// Converts the self-contained snapshot that is written to it into the detached form.
pub struct BodyDetacher<W, S> {
    out: W,
    sink: S,
    /// The start of a record that is not complete yet.
    pending: BytesMut,
    /// `None` until the header has been read.
    bodies_left: Option<u64>,
    table: TableWriter,
}

impl<W: Write, S: BodySink> BodyDetacher<W, S> {
    pub fn new(out: W, sink: S) -> Self {
        BodyDetacher { out, sink, pending: BytesMut::new(), bodies_left: None, table: TableWriter::default() }
    }

    /// Returns the output and the sink.
    ///
    /// # Errors
    /// If the snapshot has ended before its last body.
    pub fn finish(self) -> io::Result<(W, S)> {
        if self.bodies_left == Some(0) { Ok((self.out, self.sink)) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Converts the complete records in `pending`, and passes on whatever follows the last body.
    fn convert_pending(&mut self) -> Result<(), SnapshotDecodeError> {
        while self.bodies_left != Some(0) {
            let Some(record) = take_record(&mut self.pending)? else { return Ok(()) };
            if let Some(bodies_left) = &mut self.bodies_left {
                let BodyRecord { id, message, expires_at_ms } = BodyRecord::decode(record)?;
                self.sink.store(id, &message)?;
                let row = TableRow { id, len: message.len() as u32, expires_at: LogTime(expires_at_ms) };
                self.table.push(row, &mut self.out)?;
                *bodies_left -= 1;
            } else {
                let header = ShardSnapshotHeader::decode(record)?;
                write_record(&header, &mut Vec::new(), &mut self.out)?;
                self.bodies_left = Some(header.body_count);
            }
        }
        self.table.flush(&mut self.out)?;
        Ok(self.out.write_all(&self.pending.split())?)
    }
}

impl<W: Write, S: BodySink> Write for BodyDetacher<W, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.extend_from_slice(bytes);
        self.convert_pending()?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Reads a detached snapshot in the self-contained form.
pub struct BodyAttacher<R, F> {
    input: R,
    /// Loads a body by its id.
    fetch: F,
    table: TableReader,
    /// The rest of the current record.
    record: io::Cursor<Vec<u8>>,
}

impl<R: Read, F: FnMut(u64) -> io::Result<Bytes>> BodyAttacher<R, F> {
    /// Reads the header of `input`.
    ///
    /// # Errors
    /// If that fails.
    pub fn new(mut input: R, fetch: F) -> io::Result<Self> {
        let header: ShardSnapshotHeader = read_record(&mut input)?;
        let mut record = Vec::new();
        write_record(&header, &mut Vec::new(), &mut record)?;
        Ok(BodyAttacher { input, fetch, table: TableReader::new(&header), record: io::Cursor::new(record) })
    }
}

impl<R: Read, F: FnMut(u64) -> io::Result<Bytes>> Read for BodyAttacher<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.record.has_remaining() {
            let Some(row) = self.table.next(&mut self.input)? else { return self.input.read(buffer) };
            let record = row.to_record((self.fetch)(row.id)?);
            self.record.set_position(0);
            self.record.get_mut().clear();
            write_record(&record, &mut Vec::new(), self.record.get_mut())?;
        }
        self.record.read(buffer)
    }
}

/// The size of a detached snapshot in its self-contained form.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttachedSize {
    pub total_bytes: u64,
    /// For about each [`Self::RANGE_BYTES`] of bodies in id order: the last id, and the size of these bodies' records.
    pub body_ranges: Vec<(u64, u64)>,
}

impl AttachedSize {
    const RANGE_BYTES: u64 = 4 << 20;

    /// Reads a detached snapshot to its end, and loads no body.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn of(mut input: impl Read) -> io::Result<AttachedSize> {
        let header: ShardSnapshotHeader = read_record(&mut input)?;
        let mut size =
            AttachedSize { total_bytes: (LENGTH_BYTES + header.encoded_len()) as u64, body_ranges: Vec::new() };
        let mut table = TableReader::new(&header);
        while let Some(row) = table.next(&mut input)? {
            let len = row.len as usize;
            // Protobuf leaves out an empty field. Otherwise it has a tag of one byte and a length.
            let message_bytes = if len == 0 { 0 } else { 1 + prost::length_delimiter_len(len) + len };
            let record_bytes = (LENGTH_BYTES + row.to_record(Bytes::new()).encoded_len() + message_bytes) as u64;
            size.total_bytes += record_bytes;
            match size.body_ranges.last_mut() {
                Some(range) if range.1 < Self::RANGE_BYTES => *range = (row.id, range.1 + record_bytes),
                Some(_) | None => size.body_ranges.push((row.id, record_bytes)),
            }
        }
        size.total_bytes += io::copy(&mut input, &mut io::sink())?;
        Ok(size)
    }
}
