//! The interface to the Kafka client library, which the crate `rollcall-kafka` implements.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::error::KafkaDefinitionError;
use crate::definition::Sink;
use crate::destination::Destination;
use crate::format::RecordFormatter;
use crate::journal::PartitionOffsets;
use crate::outcome::{SendOutcome, SharedIngressStatus};
use crate::record::SinkRecord;

/// Creates the producers of Kafka sinks and the consumers of Kafka sources, without connecting.
///
/// The implementation registers itself with `inventory::submit!`, so a program supports Kafka exactly if it links that
/// crate. A Cargo feature would apply to the whole workspace, and every test build would compile OpenSSL.
pub trait KafkaClient: Sync {
    /// Creates the destination of the sink in `format`.
    ///
    /// # Errors
    /// Fails if a template or a connection setting is invalid.
    fn destination(&self, format: RecordFormatter) -> Result<Arc<dyn Destination>, KafkaDefinitionError>;

    /// Creates the reader of a source, which commits to `default_group` unless it names a consumer group.
    ///
    /// # Errors
    /// Fails if the topics, the group or the connection settings are invalid.
    fn reader(&self, source: &Sink, default_group: String) -> Result<Box<dyn KafkaReader>, KafkaDefinitionError>;
}

inventory::collect!(&'static dyn KafkaClient);

/// Returns the Kafka client, or `None` if this program was built without it.
pub(crate) fn linked_client() -> Option<&'static dyn KafkaClient> {
    inventory::iter::<&'static dyn KafkaClient>.into_iter().next().copied()
}

/// Reads the committed records of a Kafka source's topics.
pub trait KafkaReader: Send {
    /// Checks that all topics can be reached.
    fn check_reachable(self: Box<Self>) -> BoxFuture<'static, Result<(), SendOutcome>>;

    /// Fetches records and reconnects, until the receiver of the batches is dropped. This blocks.
    fn fetch(self: Box<Self>, context: FetchContext);
}

/// Where a [`KafkaReader`] starts, and where it reports.
pub struct FetchContext {
    /// The stored read positions.
    pub cursors: PartitionCursors,
    pub batches: mpsc::Sender<FetchedBatch>,
    pub offsets: Arc<Mutex<SharedOffsets>>,
    pub ingress: SharedIngressStatus,
}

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
