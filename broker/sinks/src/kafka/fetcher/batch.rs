//! What the worker of a Kafka source exchanges with the threads that read from Kafka.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::journal::PartitionOffsets;
use crate::record::SinkRecord;

/// How far a partition has been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionCursor {
    /// The offset of the next record to read.
    pub next: i64,
    /// The highest timestamp of its records so far.
    pub max_timestamp: Option<i64>,
}

/// Cursors by `TOPIC/PARTITION`.
pub type PartitionCursors = BTreeMap<String, PartitionCursor>;

/// A batch of records from the fetcher thread for the worker.
#[derive(Default)]
pub struct FetchedBatch {
    /// The records, each with its `TOPIC/PARTITION`.
    pub records: VecDeque<(Arc<str>, SinkRecord)>,
    /// The cursors that have moved, with their values after these records.
    pub cursors: PartitionCursors,
}

/// The offsets that the worker and the monitor thread exchange.
#[derive(Default)]
pub struct SharedOffsets {
    /// The offsets that the worker has stored in the registry.
    pub stored: PartitionOffsets,
    /// The end of the committed records in each partition.
    pub ends: PartitionOffsets,
}
