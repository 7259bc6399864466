//! The encoding of the part of a block of intervals that queries about the fleet scan: clients, times and reasons.
//!
//! ```text
//! min time u64 | max time u64 | count u8 | count client numbers u32 | SpanColumns
//! ```
//!
//! The fields of fixed width are little-endian. They let a scan skip a block without decoding its protobuf message.

use prost::Message;

use crate::error::{PresenceError, Result};
use crate::rows::StoredReason;

/// The client number of an interval that has expired or was erased, while others in its block have not.
pub(crate) const NO_CLIENT: u32 = u32::MAX;

/// The client, times and reason of one interval.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IntervalSpan {
    pub client_number: u32,
    pub start_ms: u64,
    /// It is before `start_ms` if the cluster's clock was set back meanwhile.
    pub end_ms: u64,
    pub reason: StoredReason,
}

/// The range of the times in a block.
#[derive(Clone, Copy)]
pub(crate) struct BlockTimes {
    pub min_ms: u64,
    pub max_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct SpanColumns {
    /// Each end, minus the one before it.
    #[prost(sint64, repeated, tag = "1")]
    end_deltas_ms: Vec<i64>,
    #[prost(sint64, repeated, tag = "2")]
    durations_ms: Vec<i64>,
    #[prost(bytes = "vec", tag = "3")]
    reasons: Vec<u8>,
}

/// An encoded block, split into its parts.
#[derive(Clone, Copy)]
pub(crate) struct SpanRow<'a> {
    pub times: BlockTimes,
    client_numbers: &'a [[u8; 4]],
    columns: &'a [u8],
}

impl<'a> SpanRow<'a> {
    pub fn parse(row: &'a [u8]) -> Result<Self> {
        let split = || {
            let (min_ms, rest) = row.split_first_chunk()?;
            let (max_ms, rest) = rest.split_first_chunk()?;
            let (count, rest) = rest.split_first()?;
            let (client_numbers, columns) = rest.split_at_checked(usize::from(*count) * size_of::<u32>())?;
            let times = BlockTimes { min_ms: u64::from_le_bytes(*min_ms), max_ms: u64::from_le_bytes(*max_ms) };
            Some(SpanRow { times, client_numbers: client_numbers.as_chunks().0, columns })
        };
        split().ok_or(PresenceError::Inconsistent("a block of intervals is too short"))
    }

    pub fn client_numbers(self) -> impl Iterator<Item = u32> + 'a {
        self.client_numbers.iter().map(|bytes| u32::from_le_bytes(*bytes))
    }
}

/// A decoded block of at most 255 spans.
#[derive(Default)]
pub(crate) struct SpanBlock {
    client_numbers: Vec<u32>,
    columns: SpanColumns,
}

impl SpanBlock {
    pub fn len(&self) -> usize {
        self.client_numbers.len()
    }

    /// Replaces the contents with those of a row, and reuses the memory.
    pub fn decode_from(&mut self, row: SpanRow<'_>) -> Result<()> {
        self.client_numbers.clear();
        self.client_numbers.extend(row.client_numbers());
        self.columns.clear();
        Ok(self.columns.merge(row.columns)?)
    }

    pub fn spans(&self) -> impl Iterator<Item = IntervalSpan> + '_ {
        let SpanColumns { end_deltas_ms, durations_ms, reasons } = &self.columns;
        let columns = self.client_numbers.iter().zip(end_deltas_ms).zip(durations_ms).zip(reasons);
        let mut end_ms = 0_u64;
        columns.map(move |(((&client_number, &end_delta_ms), &duration_ms), &reason)| {
            end_ms = end_ms.wrapping_add_signed(end_delta_ms);
            let start_ms = end_ms.wrapping_sub(duration_ms as u64);
            IntervalSpan { client_number, start_ms, end_ms, reason: StoredReason(reason) }
        })
    }

    pub fn push(&mut self, span: IntervalSpan) {
        let last_end_ms = self.columns.end_deltas_ms.iter().fold(0_u64, |sum, delta| sum.wrapping_add_signed(*delta));
        self.client_numbers.push(span.client_number);
        self.columns.end_deltas_ms.push(span.end_ms.wrapping_sub(last_end_ms) as i64);
        self.columns.durations_ms.push(span.end_ms.wrapping_sub(span.start_ms) as i64);
        self.columns.reasons.push(span.reason.0);
    }

    pub fn encode_row(&self) -> Vec<u8> {
        let times = || self.spans().flat_map(|span| [span.start_ms, span.end_ms]);
        let mut row = Vec::new();
        row.extend(times().min().unwrap_or_default().to_le_bytes());
        row.extend(times().max().unwrap_or_default().to_le_bytes());
        row.push(self.len() as u8);
        row.extend(self.client_numbers.iter().flat_map(|number| number.to_le_bytes()));
        row.extend(self.columns.encode_to_vec());
        row
    }
}
