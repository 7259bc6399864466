//! The backlog of a sink that receives messages.
//!
//! The messages come from the inbox of the sink's session, and stay there until they are delivered or dead-lettered.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use rollcall_cluster::{Cluster, ClusterError, InboxMessage, InboxReader, OperationError, ShardResponseFuture};
use rollcall_core::router::filter::{DEFERRED_SUBSCRIPTION_ID, FILTERED_SUBSCRIPTION_ID};
use rollcall_core::router::internal_session::InternalSession;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::topic::TopicNameBuf;
use rollcall_schema::ids::Seq;
use rollcall_schema::shard::Acknowledge;
use rollcall_state::receipts;
use rollcall_util::clock::wall_ms;

use super::format::RecordFormatter;
use super::journal::{InboxPosition, SinkJournal, StoredContent, StoredItem, parse_name_number};
use super::queue::{BacklogItem, DeliveryQueue, QueuedItem};
use super::record::{InputOrder, SinkRecord};
use super::worker::SinkBacklog;
use crate::rule::BacklogFilter;

/// The number of messages that are read or acknowledged at once.
const PAGE_SIZE: usize = 100;

/// A message in a sink's delivery queue.
#[derive(Clone, Debug)]
pub struct InboxItem {
    seq: Seq,
    /// The name under which the message is stored in the registry, unless that follows from its inbox position.
    name: Option<String>,
    record: Arc<SinkRecord>,
}

impl BacklogItem for InboxItem {
    fn seq(&self) -> Seq {
        self.seq
    }

    fn ordering_key(&self) -> Cow<'_, str> {
        let message = &self.record.message;
        receipts::ordering_key(message).unwrap_or(message.publisher.as_str().into())
    }

    fn timestamp_ms(&self) -> u64 {
        self.record.timestamp_ms
    }

    fn size_bytes(&self) -> usize {
        self.record.message.memory_bytes()
    }
}

/// What the registry stores about a message that is still in the inbox.
enum StoredInboxItem {
    /// Only its attempts so far.
    Attempts(StoredItem),
    /// A full copy of the message with this id, so that the one in the inbox is no longer needed.
    FullCopy(String),
}

/// Feeds a sink's queue from its session's inbox, and from its mailbox with the QoS 0 messages that are not queued.
pub struct InboxBacklog {
    cluster: Cluster,
    format: RecordFormatter,
    /// The sink's session. Its mailbox holds the QoS 0 messages and signals the end of the session.
    session: InternalSession,
    reader: Box<InboxReader>,
    progress: ReadProgress,
}

/// How far the inbox has been read and acknowledged.
#[derive(Default)]
struct ReadProgress {
    /// The queue sequence number of the last enqueued message.
    last_seq: Seq,
    /// QoS 0 messages for which the queue had no capacity yet.
    pending_qos0: VecDeque<Delivery>,
    /// The QoS 0 messages in the queue that exist nowhere else.
    unstored_qos0: BTreeSet<Seq>,
    /// The number in the stored-item name of the last enqueued QoS 0 message.
    last_qos0_number: u64,
    /// The names and contents of the stored items about inbox messages, by position.
    stored_items: BTreeMap<u64, (String, StoredInboxItem)>,
    /// The highest position that may have been sent.
    sent_up_to: u64,
    /// Positions that are delivered or dead-lettered, but not yet removed from the inbox.
    finished_positions: BTreeSet<u64>,
    /// The stored position at takeover. Messages up to it are kept for a replay, or else were skipped for lack of room
    /// for dead letters.
    passed: InboxPosition,
    /// The publish time of the newest message that was read.
    newest_at_ms: u64,
    /// The messages that were skipped as loops, and are not counted in the sink's position yet.
    looped: u64,
}

impl InboxBacklog {
    pub fn new(cluster: Cluster, format: RecordFormatter, session: InternalSession, reader: Box<InboxReader>) -> Self {
        InboxBacklog { cluster, format, session, reader, progress: ReadProgress::default() }
    }

    /// Requeues the messages that are stored in the registry, and loads the attempt counts of those still in the inbox.
    ///
    /// # Errors
    /// Fails if the cluster does not accept the removal of outdated items.
    pub async fn restore(
        &mut self,
        queue: &mut DeliveryQueue<InboxItem>,
        journal: &SinkJournal,
    ) -> Result<(), OperationError> {
        self.progress.passed = journal.position.inbox.unwrap_or_default();
        let suffix = self.incarnation_suffix();
        let mut outdated = Vec::new();
        for (name, stored) in journal.stored_items() {
            let position = name.strip_suffix(&suffix).and_then(parse_name_number);
            match &stored.content {
                StoredContent::Message(message) => {
                    if let Some(position) = position {
                        self.progress
                            .stored_items
                            .insert(position, (name.clone(), StoredInboxItem::FullCopy(message.id.clone())));
                    }
                    if stored.given_up_at.is_none() {
                        let record = SinkRecord { order: InputOrder::parse(&name), ..message.to_record() };
                        let item = InboxItem { seq: self.next_seq(), name: Some(name), record: record.into() };
                        queue.restore(stored.into_queued_item(item));
                    }
                }
                StoredContent::Inbox(_) => match position {
                    Some(position) => {
                        drop(self.progress.stored_items.insert(position, (name, StoredInboxItem::Attempts(stored))))
                    }
                    // It was in an earlier inbox.
                    None => outdated.push(name),
                },
                StoredContent::Event(_) => {}
            }
        }
        journal.remove_items(outdated).await
    }

    /// Returns the name suffix that distinguishes this inbox's stored items from those of an earlier incarnation.
    fn incarnation_suffix(&self) -> String {
        format!("-{}", self.reader.incarnation())
    }

    fn next_seq(&mut self) -> Seq {
        self.progress.last_seq = self.progress.last_seq.next();
        self.progress.last_seq
    }

    /// Returns the name under which an item is stored. It starts with a number.
    fn stored_item_name(&self, InboxItem { name, record, .. }: &InboxItem) -> String {
        name.clone()
            .unwrap_or_else(|| format!("{:020}{}", record.position.unwrap_or_default(), self.incarnation_suffix()))
    }

    /// Builds the stored form of an item: a reference to `position` in the inbox if given, and otherwise a full copy.
    fn to_stored_item(&self, queued: &QueuedItem<InboxItem>, position: Option<u64>) -> (String, StoredItem) {
        let message = || StoredContent::from_message(&queued.item.record, &self.format);
        (
            self.stored_item_name(&queued.item),
            StoredItem::new(queued, position.map_or_else(message, StoredContent::Inbox)),
        )
    }

    /// Returns the record id of an inbox message.
    ///
    /// Positions repeat in other clusters and after a restore, so the id ends with the message's nonce. Messages queued
    /// by older versions have none, and keep their previous ids.
    fn record_id(&self, position: u64, nonce: u64) -> String {
        let id = format!("{}-{}-{position}", self.session.client_id, self.reader.incarnation());
        if nonce == 0 { id } else { format!("{id}-{nonce:016x}") }
    }

    fn message_to_record(&self, InboxMessage { position, qos, message, stamp, .. }: InboxMessage) -> SinkRecord {
        let id = self.record_id(position, stamp.nonce);
        let timestamp_ms = if stamp.queued_at_ms == 0 { wall_ms() } else { stamp.queued_at_ms };
        let awaits_pubrel = message.is_none();
        let message = message.unwrap_or_else(|| Message::from_server(TopicNameBuf::from_static(""), "", qos).into());
        let order = Some(InputOrder { incarnation: self.reader.incarnation().0, position });
        SinkRecord { awaits_pubrel, order, ..SinkRecord::new(id, Some(position), timestamp_ms, message) }
    }

    /// Returns whether a message is to be sent. `has_matched` means that the router has evaluated the condition.
    async fn is_wanted(&mut self, filter: &BacklogFilter, record: &Arc<SinkRecord>, has_matched: bool) -> bool {
        if filter.skips_as_loop(&record.message) {
            self.progress.looped += 1;
            return false;
        }
        has_matched || record.awaits_pubrel || filter.matches(|| record.clone()).await
    }

    /// Enqueues QoS 0 messages until only `reserved` capacity is left.
    async fn enqueue_qos0(&mut self, filter: &BacklogFilter, queue: &mut DeliveryQueue<InboxItem>, reserved: usize) {
        while queue.remaining_capacity() > reserved {
            if self.progress.pending_qos0.is_empty() {
                self.session.mailbox.take(&mut self.progress.pending_qos0);
            }
            let Some(delivery) = self.progress.pending_qos0.pop_front() else { break };
            // Unique, also across restarts, because it is based on the clock.
            self.progress.last_qos0_number = (wall_ms() * 1_000).max(self.progress.last_qos0_number + 1);
            let name = format!("{:020}-live", self.progress.last_qos0_number);
            let record = Arc::new(SinkRecord::without_position(delivery.message));
            let is_deferred = delivery.subscription_ids.as_slice() == [DEFERRED_SUBSCRIPTION_ID];
            let is_wanted = self.is_wanted(filter, &record, delivery.share.is_none()).await
                && (!is_deferred || filter.matches_without_counting(&record).await);
            let seq = self.next_seq();
            self.progress.unstored_qos0.extend(is_wanted.then_some(seq));
            queue.push(InboxItem { seq, name: Some(name), record }, is_wanted);
        }
    }

    /// Enqueues messages from the inbox. Returns the names of stored items whose messages have left the inbox without
    /// being delivered.
    async fn enqueue_persisted(
        &mut self,
        filter: &BacklogFilter,
        queue: &mut DeliveryQueue<InboxItem>,
    ) -> io::Result<Vec<String>> {
        let mut outdated = Vec::new();
        while queue.remaining_capacity() > 0 {
            let read = self.reader.read(queue.remaining_capacity().min(PAGE_SIZE))?;
            if read.is_empty() {
                break;
            }
            for inbox_message in read {
                let position = inbox_message.position;
                self.progress.sent_up_to = position;
                while let Some(stale_entry) =
                    self.progress.stored_items.first_entry().filter(|entry| *entry.key() < position)
                {
                    if let (name, StoredInboxItem::Attempts(_)) = stale_entry.remove() {
                        outdated.push(name);
                    }
                }
                let stored_item = self.progress.stored_items.remove(&position);
                self.progress.newest_at_ms = self.progress.newest_at_ms.max(inbox_message.stamp.queued_at_ms);
                // After a restore from a backup, newer messages can have positions that were used before.
                let InboxPosition { after, kept, newest } = self.progress.passed;
                let is_passed = position <= after && inbox_message.stamp.queued_at_ms <= newest;
                let is_delivered = is_passed && kept > 0;
                let is_stored = matches!(&stored_item, Some((_, StoredInboxItem::FullCopy(id))) if *id == self.record_id(position, inbox_message.stamp.nonce));
                if is_delivered || is_stored {
                    self.progress.finished_positions.insert(position);
                    continue;
                }
                let has_matched = inbox_message.subscription_ids.as_slice() == [FILTERED_SUBSCRIPTION_ID];
                let item = InboxItem {
                    seq: self.next_seq(),
                    name: None,
                    record: SinkRecord { is_late: is_passed, ..self.message_to_record(inbox_message) }.into(),
                };
                match stored_item {
                    Some((_, StoredInboxItem::Attempts(stored))) => queue.restore(stored.into_queued_item(item)),
                    Some(_) | None if self.is_wanted(filter, &item.record, has_matched).await => queue.push(item, true),
                    Some(_) | None => drop(self.progress.finished_positions.insert(position)),
                }
            }
        }
        Ok(outdated)
    }

    /// Removes finished messages from the inbox, except those kept for a replay, if there are at least `min_count`.
    fn acknowledge(&mut self, min_count: usize) -> Option<ShardResponseFuture> {
        let count = self
            .progress
            .finished_positions
            .len()
            .checked_sub(self.format.sink.keep)
            .filter(|count| *count >= min_count)?;
        let record = Acknowledge {
            client_id: self.session.client_id.to_string(),
            incarnation: self.reader.incarnation().0,
            epoch: self.session.epoch.0,
            completed: (0..count).filter_map(|_| self.progress.finished_positions.pop_first()).collect(),
            sent_up_to: self.progress.sent_up_to,
            ..Acknowledge::default()
        };
        Some(self.cluster.inboxes().acknowledge(self.reader.shard(), record))
    }
}

impl Drop for InboxBacklog {
    fn drop(&mut self) {
        self.session.count_missed(self.progress.pending_qos0.len() + self.progress.unstored_qos0.len());
    }
}

impl SinkBacklog for InboxBacklog {
    type Item = InboxItem;

    fn to_record(&self, item: InboxItem) -> Arc<SinkRecord> {
        item.record
    }

    async fn fill(
        &mut self,
        filter: &BacklogFilter,
        queue: &mut DeliveryQueue<InboxItem>,
        journal: &mut SinkJournal,
    ) -> Result<(), OperationError> {
        if self.session.mailbox.close_request().is_some() {
            return Err(ClusterError::Superseded.into());
        }
        // Reserve half of the capacity, so that a flood of QoS 0 messages does not starve the others.
        self.enqueue_qos0(filter, queue, queue.remaining_capacity() / 2).await;
        match self.enqueue_persisted(filter, queue).await {
            Ok(outdated) => journal.remove_items(outdated).await?,
            Err(error) => {
                tracing::warn!(inbox = self.session.client_id.as_str(), %error, "failed to read inbox");
                return Err(ClusterError::MessageUnreadable.into());
            }
        }
        self.enqueue_qos0(filter, queue, 0).await;
        journal.position.looped += std::mem::take(&mut self.progress.looped);
        // Nothing depends on the response.
        drop(self.acknowledge(PAGE_SIZE));
        Ok(())
    }

    async fn wait_for_items(&mut self) {
        tokio::select! {
            () = self.session.mailbox.changed() => {}
            () = self.reader.changed() => {}
        }
    }

    async fn mark_delivered(
        &mut self,
        queued_items: &[QueuedItem<InboxItem>],
        journal: &SinkJournal,
    ) -> Result<(), OperationError> {
        for queued in queued_items {
            self.progress.unstored_qos0.remove(&queued.item.seq);
        }
        // Remove the stored items first, so that a crash leaves none behind.
        let stored = queued_items.iter().filter(|queued| queued.is_stored());
        journal.remove_items(stored.map(|queued| self.stored_item_name(&queued.item)).collect()).await?;
        self.progress.finished_positions.extend(queued_items.iter().filter_map(|queued| queued.item.record.position));
        Ok(())
    }

    async fn dead_letter(
        &mut self,
        queued: &QueuedItem<InboxItem>,
        journal: &SinkJournal,
    ) -> Result<(), OperationError> {
        let (name, stored) = self.to_stored_item(queued, None);
        journal.store_dead_letter(name, stored, journal.tenant_of(&queued.item.record).as_deref()).await?;
        self.progress.finished_positions.extend(queued.item.record.position);
        Ok(())
    }

    fn may_skip_failed_item(&self, is_of_tenant: bool) -> bool {
        // Replays and a bridge's packet ids rely on positions without gaps.
        let sink = &self.format.sink;
        (sink.has_rule() || is_of_tenant) && sink.keep == 0 && !sink.kind().properties().needs_consecutive_positions
    }

    async fn save(
        &mut self,
        queue: &mut DeliveryQueue<InboxItem>,
        journal: &mut SinkJournal,
    ) -> Result<(), OperationError> {
        // Items that only wait behind others are safe in the inbox, and need not be stored.
        let awaits_retry = |seq: &Seq| queue.get(*seq).is_some_and(|queued| !queued.is_fresh());
        let seqs: Vec<Seq> = queue.items_to_store().into_iter().filter(awaits_retry).collect();
        let queued_items = seqs.iter().filter_map(|seq| queue.get(*seq));
        journal
            .store_items(queued_items.map(|queued| self.to_stored_item(queued, queued.item.record.position)).collect())
            .await?;
        seqs.iter().for_each(|seq| queue.mark_stored(*seq));
        self.progress.unstored_qos0.retain(|seq| queue.get(*seq).is_some_and(|queued| !queued.is_stored()));
        if let Some(response) = self.acknowledge(1) {
            response.await?;
        }
        // Keep the stored position until something has been read.
        if self.progress.sent_up_to > 0 {
            let after =
                queue.items().find_map(|item| item.record.position).map_or(self.progress.sent_up_to, |next| next - 1);
            let kept =
                self.progress.finished_positions.len() - self.progress.finished_positions.range(after + 1..).count();
            journal.position.inbox =
                Some(InboxPosition { after, kept: kept as u64, newest: self.progress.newest_at_ms });
        }
        journal.save().await
    }
}
