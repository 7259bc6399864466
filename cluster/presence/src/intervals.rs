//! The log of intervals: connections that have ended, in the order of their disconnects.
//!
//! Intervals are stored by column, in blocks with consecutive ids. A block has two rows: its *spans* (client, times and
//! reason), which queries about the fleet scan, and its *details*, which are only read for single clients.

use std::net::{IpAddr, SocketAddr};

use prost::Message;
use redb::{ReadTransaction, ReadableTable, WriteTransaction};

use crate::error::{PresenceError, Result};
use crate::rows::{DETAILS_TABLE, ReadOnlyTable, SPANS_TABLE, WritableTable, key_as_number, read_row, write_row};

/// Large enough for fast scans, and small enough to decode a whole block for one interval.
const INTERVALS_PER_BLOCK: u64 = 64;
/// The first byte of a stored address, which says how the rest is encoded.
const TEXT_ADDRESS: u8 = 0;
const IPV4_ADDRESS: u8 = 4;
const IPV6_ADDRESS: u8 = 6;

/// The times of one interval.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IntervalSpan {
    pub client_number: u32,
    pub start_ms: u64,
    /// It is before `start_ms` if the cluster's clock was set back meanwhile.
    pub end_ms: u64,
    pub reason: u8,
}

/// An interval that is about to be appended.
#[derive(Clone, Default)]
pub(crate) struct NewInterval {
    pub span: IntervalSpan,
    /// The id of the same client's previous interval, or 0.
    pub previous_id: u64,
    pub node: u32,
    pub address: PackedAddress,
}

/// A client's address as it is stored: a byte that names the encoding, and then the IP address and port, or a text.
#[derive(Clone, Default)]
pub(crate) struct PackedAddress(Box<[u8]>);

impl PackedAddress {
    pub fn new(peername: &str) -> Self {
        let pack = |encoding: u8, ip: &[u8], port: &[u8]| PackedAddress([&[encoding], ip, port].concat().into());
        match peername.parse() {
            Ok(SocketAddr::V4(address)) => pack(IPV4_ADDRESS, &address.ip().octets(), &address.port().to_be_bytes()),
            Ok(SocketAddr::V6(address)) if address.scope_id() == 0 => {
                pack(IPV6_ADDRESS, &address.ip().octets(), &address.port().to_be_bytes())
            }
            Ok(SocketAddr::V6(_)) | Err(_) => pack(TEXT_ADDRESS, peername.as_bytes(), &[]),
        }
    }
}

/// An interval that has been read.
#[derive(Clone, Debug)]
pub(crate) struct StoredInterval {
    pub span: IntervalSpan,
    /// The id of the same client's previous interval, or 0.
    pub previous_id: u64,
    pub node: u32,
    pub peername: String,
}

/// The range of the times in a block. It precedes the [`SpanBlock`] in its row, so that scans can skip it undecoded.
#[derive(Clone, Copy)]
pub(crate) struct BlockTimes {
    pub min_ms: u64,
    pub max_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct SpanBlock {
    #[prost(uint32, repeated, tag = "1")]
    client_numbers: Vec<u32>,
    /// Each end, minus the one before it.
    #[prost(sint64, repeated, tag = "2")]
    end_deltas_ms: Vec<i64>,
    #[prost(sint64, repeated, tag = "3")]
    durations_ms: Vec<i64>,
    #[prost(bytes = "vec", tag = "4")]
    reasons: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct DetailBlock {
    /// Each id, minus that of the client's previous interval. 0 if there is none.
    #[prost(uint64, repeated, tag = "1")]
    link_distances: Vec<u64>,
    #[prost(uint32, repeated, tag = "2")]
    nodes: Vec<u32>,
    #[prost(uint32, repeated, tag = "3")]
    address_lengths: Vec<u32>,
    #[prost(bytes = "vec", tag = "4")]
    addresses: Vec<u8>,
}

/// Returns the block of an interval, and its position in that block.
fn locate(id: u64) -> (u64, usize) {
    ((id - 1) / INTERVALS_PER_BLOCK, ((id - 1) % INTERVALS_PER_BLOCK) as usize)
}

/// Splits a row of spans into its time range and its encoded [`SpanBlock`].
fn split_span_row(row: &[u8]) -> Result<(BlockTimes, &[u8])> {
    let too_short = || PresenceError::Inconsistent("a block of intervals is too short");
    let (min_ms, rest) = row.split_first_chunk().ok_or_else(too_short)?;
    let (max_ms, rest) = rest.split_first_chunk().ok_or_else(too_short)?;
    Ok((BlockTimes { min_ms: u64::from_le_bytes(*min_ms), max_ms: u64::from_le_bytes(*max_ms) }, rest))
}

impl SpanBlock {
    fn spans(&self) -> impl Iterator<Item = IntervalSpan> + '_ {
        let columns = self.client_numbers.iter().zip(&self.end_deltas_ms).zip(&self.durations_ms).zip(&self.reasons);
        let mut end_ms = 0_u64;
        columns.map(move |(((&client_number, &end_delta_ms), &duration_ms), &reason)| {
            end_ms = end_ms.wrapping_add_signed(end_delta_ms);
            IntervalSpan { client_number, start_ms: end_ms.wrapping_sub(duration_ms as u64), end_ms, reason }
        })
    }

    fn encode_row(&self) -> Vec<u8> {
        let times = || self.spans().flat_map(|span| [span.start_ms, span.end_ms]);
        let min_ms = times().min().unwrap_or_default();
        let max_ms = times().max().unwrap_or_default();
        [&min_ms.to_le_bytes(), &max_ms.to_le_bytes(), self.encode_to_vec().as_slice()].concat()
    }
}

impl DetailBlock {
    fn address(&self, position: usize) -> Option<String> {
        let start = self.address_lengths.get(..position)?.iter().sum::<u32>() as usize;
        let length = *self.address_lengths.get(position)? as usize;
        let (encoding, bytes) = self.addresses.get(start..start + length)?.split_first()?;
        if *encoding == TEXT_ADDRESS {
            return String::from_utf8(bytes.to_vec()).ok();
        }
        let (ip, port) = bytes.split_last_chunk()?;
        let ip = match *encoding {
            IPV4_ADDRESS => IpAddr::from(<[u8; 4]>::try_from(ip).ok()?),
            _ => IpAddr::from(<[u8; 16]>::try_from(ip).ok()?),
        };
        Some(SocketAddr::new(ip, u16::from_be_bytes(*port)).to_string())
    }
}

/// Appends intervals within one transaction.
pub(crate) struct IntervalWriter<'txn> {
    span_table: WritableTable<'txn>,
    detail_table: WritableTable<'txn>,
    /// The block that is being filled.
    spans: SpanBlock,
    details: DetailBlock,
    last_end_ms: u64,
    last_id: u64,
}

impl<'txn> IntervalWriter<'txn> {
    pub fn open(txn: &'txn WriteTransaction, last_id: u64) -> Result<Self> {
        let span_table = txn.open_table(SPANS_TABLE)?;
        let detail_table = txn.open_table(DETAILS_TABLE)?;
        let (block, length) = locate(last_id + 1);
        let (spans, details) = read_block(&span_table, &detail_table, block)?.unwrap_or_default();
        if spans.reasons.len() != length {
            return Err(PresenceError::Inconsistent("the last block of intervals has the wrong length"));
        }
        let last_end_ms = spans.spans().last().map_or(0, |span| span.end_ms);
        Ok(IntervalWriter { span_table, detail_table, spans, details, last_end_ms, last_id })
    }

    /// Appends an interval under the next id.
    pub fn push(&mut self, interval: &NewInterval) -> Result<()> {
        let NewInterval { span, previous_id, node, ref address } = *interval;
        self.last_id += 1;
        self.spans.client_numbers.push(span.client_number);
        self.spans.end_deltas_ms.push(span.end_ms.wrapping_sub(self.last_end_ms) as i64);
        self.spans.durations_ms.push(span.end_ms.wrapping_sub(span.start_ms) as i64);
        self.spans.reasons.push(span.reason);
        self.last_end_ms = span.end_ms;
        self.details.link_distances.push(if previous_id == 0 { 0 } else { self.last_id - previous_id });
        self.details.nodes.push(node);
        self.details.address_lengths.push(address.0.len() as u32);
        self.details.addresses.extend_from_slice(&address.0);
        if self.last_id.is_multiple_of(INTERVALS_PER_BLOCK) {
            self.write_block()?;
            self.spans.clear();
            self.details.clear();
            self.last_end_ms = 0;
        }
        Ok(())
    }

    /// Writes the unfinished block.
    pub fn finish(mut self) -> Result<()> {
        if self.spans.reasons.is_empty() { Ok(()) } else { self.write_block() }
    }

    fn write_block(&mut self) -> Result<()> {
        let key = locate(self.last_id).0.to_be_bytes();
        self.span_table.insert(key.as_slice(), self.spans.encode_row().as_slice())?;
        write_row(&mut self.detail_table, &key, &self.details)
    }
}

fn read_block<T: ReadableTable<&'static [u8], &'static [u8]>>(
    span_table: &T,
    detail_table: &T,
    block: u64,
) -> Result<Option<(SpanBlock, DetailBlock)>> {
    let key = block.to_be_bytes();
    let Some(row) = span_table.get(key.as_slice())? else { return Ok(None) };
    let spans = SpanBlock::decode(split_span_row(row.value())?.1)?;
    Ok(read_row(detail_table, &key)?.map(|details| (spans, details)))
}

/// Deletes the full blocks in which all intervals ended before `expired_before_ms`.
pub(crate) fn delete_expired_blocks(txn: &WriteTransaction, last_id: u64, expired_before_ms: u64) -> Result<()> {
    let mut span_table = txn.open_table(SPANS_TABLE)?;
    let mut detail_table = txn.open_table(DETAILS_TABLE)?;
    let unfinished_block = locate(last_id + 1).0.to_be_bytes();
    let is_expired =
        |_: &[u8], row: &[u8]| split_span_row(row).is_ok_and(|(times, _)| times.max_ms < expired_before_ms);
    for deleted in span_table.extract_if(..unfinished_block.as_slice(), is_expired)? {
        detail_table.remove(deleted?.0.value())?;
    }
    Ok(())
}

/// Reads the intervals that have not expired.
pub(crate) struct IntervalReader {
    span_table: ReadOnlyTable,
    detail_table: ReadOnlyTable,
    expired_before_ms: u64,
}

impl IntervalReader {
    pub fn open(txn: &ReadTransaction, expired_before_ms: u64) -> Result<Self> {
        let span_table = txn.open_table(SPANS_TABLE)?;
        let detail_table = txn.open_table(DETAILS_TABLE)?;
        Ok(IntervalReader { span_table, detail_table, expired_before_ms })
    }

    /// Calls `visit` with the id and span of each interval, oldest first, in the blocks that `is_relevant` accepts.
    pub fn scan(
        &self,
        is_relevant: impl Fn(BlockTimes) -> bool,
        mut visit: impl FnMut(u64, IntervalSpan),
    ) -> Result<()> {
        let mut block = SpanBlock::default();
        for row in self.span_table.iter()? {
            let (key, value) = row?;
            let (times, encoded) = split_span_row(value.value())?;
            if !is_relevant(times) {
                continue;
            }
            block.clear();
            block.merge(encoded)?;
            let first_id = key_as_number(key.value())? * INTERVALS_PER_BLOCK + 1;
            for (id, span) in (first_id..).zip(block.spans()) {
                if span.end_ms >= self.expired_before_ms {
                    visit(id, span);
                }
            }
        }
        Ok(())
    }

    /// Iterates over one client's intervals with their ids, from the interval `id` back to its oldest.
    pub fn walk_back(&self, id: u64) -> IntervalWalk<'_> {
        IntervalWalk { reader: self, next_id: id, cached: None }
    }
}

/// An iterator that follows the links between the intervals of one client.
pub(crate) struct IntervalWalk<'a> {
    reader: &'a IntervalReader,
    next_id: u64,
    /// The last block that was read, with its number. A flapping client has many intervals in one block.
    cached: Option<(u64, (SpanBlock, DetailBlock))>,
}

impl IntervalWalk<'_> {
    fn read(&mut self, id: u64) -> Result<Option<StoredInterval>> {
        let (block, position) = locate(id);
        if self.cached.as_ref().is_none_or(|(cached, _)| *cached != block) {
            let found = read_block(&self.reader.span_table, &self.reader.detail_table, block)?;
            self.cached = found.map(|found| (block, found));
        }
        let Some((_, (spans, details))) = &self.cached else { return Ok(None) };
        let decode = || {
            let distance = *details.link_distances.get(position)?;
            Some(StoredInterval {
                span: spans.spans().nth(position)?,
                previous_id: if distance == 0 { 0 } else { id.checked_sub(distance)? },
                node: *details.nodes.get(position)?,
                peername: details.address(position)?,
            })
        };
        let interval = decode().ok_or(PresenceError::Inconsistent("a linked interval is missing"))?;
        Ok((interval.span.end_ms >= self.reader.expired_before_ms).then_some(interval))
    }
}

impl Iterator for IntervalWalk<'_> {
    type Item = Result<(u64, StoredInterval)>;

    fn next(&mut self) -> Option<Self::Item> {
        let id = std::mem::take(&mut self.next_id);
        if id == 0 {
            return None;
        }
        let interval = self.read(id).transpose()?;
        self.next_id = interval.as_ref().map_or(0, |interval| interval.previous_id);
        Some(interval.map(|interval| (id, interval)))
    }
}
