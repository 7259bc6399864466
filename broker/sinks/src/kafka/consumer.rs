//! The backlog of a Kafka source: the records that it has read but not yet published.
//!
//! Its offsets are stored in the registry, and only advance past a record once that is published or dead-lettered.

use std::borrow::Cow;
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_cluster::OperationError;
use rollcall_schema::ids::Seq;
use tokio::sync::mpsc;

use super::fetcher::{FetchedBatch, KafkaFetcher, PartitionCursor, PartitionCursors, SharedOffsets, SourceTopics};
use crate::format::RecordFormatter;
use crate::journal::{BacklogDepth, PartitionOffsets, SinkJournal, StoredContent, StoredItem};
use crate::outcome::SharedIngressStatus;
use crate::queue::{BacklogItem, DeliveryQueue, QueuedItem};
use crate::record::SinkRecord;
use crate::rule::BacklogFilter;
use crate::worker::SinkBacklog;

/// The number of fetched batches that may wait for capacity in the queue.
const MAX_WAITING_BATCHES: usize = 2;

/// A Kafka record in the delivery queue. The record's id is also the name under which it is stored.
#[derive(Clone)]
pub struct ConsumedItem {
    seq: Seq,
    /// The record's `TOPIC/PARTITION`, or `None` for a dead letter that is retried.
    partition: Option<Arc<str>>,
    record: Arc<SinkRecord>,
}

impl BacklogItem for ConsumedItem {
    fn seq(&self) -> Seq {
        self.seq
    }

    fn ordering_key(&self) -> Cow<'_, str> {
        self.record.message.publisher.as_str().into()
    }

    fn timestamp_ms(&self) -> u64 {
        self.record.timestamp_ms
    }

    fn size_bytes(&self) -> usize {
        self.record.message.memory_bytes()
    }
}

/// Feeds a Kafka source's queue from its fetcher thread, and stores its offsets.
pub struct KafkaBacklog {
    format: RecordFormatter,
    /// The batches from the fetcher thread, which stops when this receiver is dropped.
    batches: mpsc::Receiver<FetchedBatch>,
    /// The batch that is being put into the queue.
    fetched: Option<FetchedBatch>,
    /// The queue sequence number of the last enqueued record.
    last_seq: Seq,
    /// The cursors after the last batch that was enqueued completely.
    cursors: PartitionCursors,
    shared_offsets: Arc<Mutex<SharedOffsets>>,
}

impl KafkaBacklog {
    /// Starts the fetcher thread at the stored offsets. Dead letters that are to be retried are enqueued first.
    pub fn start(
        topics: SourceTopics,
        format: RecordFormatter,
        ingress: SharedIngressStatus,
        queue: &mut DeliveryQueue<ConsumedItem>,
        journal: &SinkJournal,
    ) -> Self {
        let mut last_seq = Seq(0);
        for (_, stored) in journal.stored_items() {
            if let (StoredContent::Message(published), None) = (&stored.content, stored.given_up_at) {
                last_seq = last_seq.next();
                let record = Arc::new(published.to_record());
                queue.restore(stored.into_queued_item(ConsumedItem { seq: last_seq, partition: None, record }));
            }
        }
        let position = &journal.position;
        let cursor =
            |name: &String, next| PartitionCursor { next, max_timestamp: position.timestamps.get(name).copied() };
        let cursors: PartitionCursors =
            position.offsets.iter().map(|(name, next)| (name.clone(), cursor(name, *next))).collect();
        let (sender, batches) = mpsc::channel(MAX_WAITING_BATCHES);
        let shared_offsets = Arc::<Mutex<SharedOffsets>>::default();
        let fetcher = KafkaFetcher {
            topics,
            cursors: cursors.clone(),
            batches: sender,
            offsets: shared_offsets.clone(),
            ingress,
        };
        let span = tracing::Span::current();
        // If the thread cannot start, the channel closes, and `fill` reports that.
        let _ = std::thread::Builder::new().name("kafka-source".into()).spawn(move || span.in_scope(|| fetcher.run()));
        KafkaBacklog { format, batches, fetched: None, last_seq, cursors, shared_offsets }
    }

    /// Returns, for each partition, the offset of the first record that is neither published nor a dead letter.
    fn resume_offsets(&self, queue: &DeliveryQueue<ConsumedItem>) -> PartitionOffsets {
        let mut offsets: PartitionOffsets =
            self.cursors.iter().map(|(name, cursor)| (name.clone(), cursor.next)).collect();
        for ConsumedItem { partition, record, .. } in queue.items() {
            let next = partition.as_deref().and_then(|partition| offsets.get_mut(partition));
            if let Some((next, offset)) = next.zip(record.position) {
                *next = (offset as i64).min(*next);
            }
        }
        offsets
    }
}

impl SinkBacklog for KafkaBacklog {
    type Item = ConsumedItem;

    fn to_record(&self, item: ConsumedItem) -> Arc<SinkRecord> {
        item.record
    }

    async fn fill(
        &mut self,
        filter: &BacklogFilter,
        queue: &mut DeliveryQueue<ConsumedItem>,
        _: &mut SinkJournal,
    ) -> Result<(), OperationError> {
        let Some(FetchedBatch { records, cursors }) = &mut self.fetched else {
            let has_stopped = self.batches.is_closed() && self.batches.is_empty();
            return if has_stopped {
                Err(OperationError::Rejected("the thread that reads Kafka has stopped".into()))
            } else {
                Ok(())
            };
        };
        while queue.remaining_capacity() > 0
            && let Some((partition, record)) = records.pop_front()
        {
            self.last_seq = self.last_seq.next();
            let record = Arc::new(record);
            let is_wanted = filter.matches(|| record.clone()).await;
            queue.push(ConsumedItem { seq: self.last_seq, partition: Some(partition), record }, is_wanted);
        }
        if records.is_empty() {
            self.cursors.append(cursors);
            self.fetched = None;
        }
        Ok(())
    }

    async fn wait_for_items(&mut self) {
        if self.fetched.is_none() {
            self.fetched = self.batches.recv().await;
        }
    }

    async fn mark_delivered(
        &mut self,
        queued_items: &[QueuedItem<ConsumedItem>],
        journal: &SinkJournal,
    ) -> Result<(), OperationError> {
        let stored = queued_items.iter().filter(|queued| queued.is_stored());
        journal.remove_items(stored.map(|queued| queued.item.record.id.clone()).collect()).await
    }

    async fn dead_letter(
        &mut self,
        queued: &QueuedItem<ConsumedItem>,
        journal: &SinkJournal,
    ) -> Result<(), OperationError> {
        let content = StoredContent::from_message(&queued.item.record, &self.format);
        journal.store_dead_letter(queued.item.record.id.clone(), StoredItem::new(queued, content), None).await
    }

    async fn save(
        &mut self,
        queue: &mut DeliveryQueue<ConsumedItem>,
        journal: &mut SinkJournal,
    ) -> Result<(), OperationError> {
        journal.position.offsets = self.resume_offsets(queue);
        let timestamps = self.cursors.iter().filter_map(|(name, cursor)| Some((name.clone(), cursor.max_timestamp?)));
        journal.position.timestamps = timestamps.collect();
        journal.save().await?;
        let lag: i64 = {
            let mut shared = self.shared_offsets.lock();
            shared.stored.clone_from(&journal.position.offsets);
            shared.ends.iter().filter_map(|(name, end)| Some((end - shared.stored.get(name)?).max(0))).sum()
        };
        let messages = (lag as u64).max(queue.items().len() as u64);
        let oldest_at_ms = queue.items().next().map_or(0, |oldest| oldest.record.timestamp_ms);
        journal.set_depth(BacklogDepth { messages, oldest_at_ms, ..BacklogDepth::default() }).await
    }
}
