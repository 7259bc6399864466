//! The messages of a sink. They come from an inbox, and stay there until they have arrived or are dead letters.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use rollcall_cluster::{ShardResponseFuture, Cluster, InboxMessage, InboxReader, OperationError, ClusterError};
use rollcall_core::router::internal_session::InternalSession;
use rollcall_proto::ids::Seq;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::schema::shard::Acknowledge;
use rollcall_util::clock::wall_ms;

use super::format::RecordFormatter;
use super::journal::{StoredContent, InboxPosition, SinkJournal, StoredItem, parse_name_number};
use super::queue::{BacklogItem, QueuedItem, DeliveryQueue};
use super::record::SinkRecord;
use super::worker::SinkBacklog;

/// Messages that are read at once, and that are acknowledged at once.
const PAGE_SIZE: usize = 100;

/// A message for the sink.
#[derive(Clone, Debug)]
pub struct InboxItem {
    seq: Seq,
    /// The name of its letter, if it has no position in the inbox that the name follows from.
    name: Option<String>,
    record: Arc<SinkRecord>,
}

impl BacklogItem for InboxItem {
    fn seq(&self) -> Seq {
        self.seq
    }

    fn ordering_key(&self) -> &str {
        &self.record.message.publisher
    }

    fn timestamp_ms(&self) -> u64 {
        self.record.timestamp_ms
    }

    fn size_bytes(&self) -> usize {
        self.record.message.weight()
    }
}

/// What the registry knows of a message in the inbox.
enum StoredInboxItem {
    /// How often it was sent.
    Attempts(StoredItem),
    /// It has the message with this id itself, so that the one in the inbox is not needed.
    FullCopy(String),
}

pub struct InboxBacklog {
    cluster: Cluster,
    format: RecordFormatter,
    /// Its mailbox has the messages at QoS 0, and tells of the end of the session.
    session: InternalSession,
    reader: Box<InboxReader>,
    progress: ReadProgress,
}

/// How far the inbox is read.
#[derive(Default)]
struct ReadProgress {
    /// The last message that was put into the queue.
    last: Seq,
    /// Messages at QoS 0 for which there was no room in the queue yet.
    live: VecDeque<Delivery>,
    /// The number of the last one of them.
    live_number: u64,
    /// By position.
    stored_items: BTreeMap<u64, (String, StoredInboxItem)>,
    /// Up to where messages may have been sent.
    sent: u64,
    /// Positions that have arrived or were given up. The inbox still has them.
    done: BTreeSet<u64>,
    /// Messages that were only kept for a replay when this node took over.
    delivered: InboxPosition,
    /// When the newest message that was read was published.
    newest_at_ms: u64,
}

impl InboxBacklog {
    pub fn new(cluster: Cluster, format: RecordFormatter, session: InternalSession, reader: Box<InboxReader>) -> Self {
        InboxBacklog { cluster, format, session, reader, progress: ReadProgress::default() }
    }

    /// Puts the messages that are stored outside of the inbox back into the queue, and notes what is known of the others.
    ///
    /// # Errors
    /// [`OperationError`]
    pub async fn restore(&mut self, queue: &mut DeliveryQueue<InboxItem>, journal: &SinkJournal) -> Result<(), OperationError> {
        self.progress.delivered = journal.position.inbox.filter(|inbox| inbox.kept > 0).unwrap_or_default();
        let suffix = self.suffix();
        let mut outdated = Vec::new();
        for (name, stored) in journal.stored_items() {
            let position = name.strip_suffix(&suffix).and_then(parse_name_number);
            match &stored.content {
                StoredContent::Message(message) => {
                    if let Some(position) = position {
                        self.progress.stored_items.insert(position, (name.clone(), StoredInboxItem::FullCopy(message.id.clone())));
                    }
                    if stored.given_up_at.is_none() {
                        let item = InboxItem { seq: self.next_seq(), name: Some(name), record: message.to_record().into() };
                        queue.restore(stored.into_queued_item(item));
                    }
                }
                StoredContent::Inbox(_) => match position {
                    Some(position) => drop(self.progress.stored_items.insert(position, (name, StoredInboxItem::Attempts(stored)))),
                    // It was in an earlier inbox.
                    None => outdated.push(name),
                },
                StoredContent::Event(_) => {}
            }
        }
        journal.remove_items(outdated).await
    }

    /// Distinguishes the letters of this inbox from those of an earlier one.
    fn suffix(&self) -> String {
        format!("-{}", self.reader.incarnation())
    }

    fn next_seq(&mut self) -> Seq {
        self.progress.last = self.progress.last.next();
        self.progress.last
    }

    /// The name of a letter, which begins with a number.
    fn name_of(&self, InboxItem { name, record, .. }: &InboxItem) -> String {
        name.clone().unwrap_or_else(|| format!("{:020}{}", record.position.unwrap_or_default(), self.suffix()))
    }

    /// A letter with the message itself, unless that stays in the inbox at `position`.
    fn to_stored_item(&self, queued: &QueuedItem<InboxItem>, position: Option<u64>) -> (String, StoredItem) {
        let message = || StoredContent::from_message(&queued.item.record, &self.format);
        (self.name_of(&queued.item), StoredItem::new(queued, position.map_or_else(message, StoredContent::Inbox)))
    }

    /// Positions repeat in another cluster and after a restore, so the id ends with the message's nonce. Messages that
    /// earlier versions have queued have none, and keep the ids that they had.
    fn id_of(&self, position: u64, nonce: u64) -> String {
        let id = format!("{}-{}-{position}", self.session.client_id, self.reader.incarnation());
        if nonce == 0 { id } else { format!("{id}-{nonce:016x}") }
    }

    fn record_of(&self, InboxMessage { position, qos, message, stamp, .. }: InboxMessage) -> SinkRecord {
        let id = self.id_of(position, stamp.nonce);
        let time = if stamp.queued_at_ms == 0 { wall_ms() } else { stamp.queued_at_ms };
        let awaits_pubrel = message.is_none();
        let message = message.unwrap_or_else(|| Message::from_server("", "", qos).into());
        SinkRecord { awaits_pubrel, ..SinkRecord::new(id, Some(position), time, message) }
    }

    /// Puts the messages at QoS 0 into the queue, until it has only `spare` room left.
    fn enqueue_qos0(&mut self, queue: &mut DeliveryQueue<InboxItem>, reserved: usize) {
        while queue.remaining_capacity() > reserved {
            if self.progress.live.is_empty() {
                self.session.mailbox.take(&mut self.progress.live);
            }
            let Some(delivery) = self.progress.live.pop_front() else { break };
            // A number that no other one has.
            self.progress.live_number = (wall_ms() * 1_000).max(self.progress.live_number + 1);
            let name = format!("{:020}-live", self.progress.live_number);
            queue.push(
                InboxItem { seq: self.next_seq(), name: Some(name), record: SinkRecord::without_position(delivery.message).into() },
                true,
            );
        }
    }

    /// Puts the messages of the inbox into the queue. Returns the names of letters about messages that are no longer there,
    /// although they never arrived.
    fn enqueue_persisted(&mut self, queue: &mut DeliveryQueue<InboxItem>) -> io::Result<Vec<String>> {
        let mut outdated = Vec::new();
        while queue.remaining_capacity() > 0 {
            let read = self.reader.read(queue.remaining_capacity().min(PAGE_SIZE))?;
            if read.is_empty() {
                break;
            }
            for inbox_message in read {
                let position = inbox_message.position;
                self.progress.sent = position;
                while let Some(gone) = self.progress.stored_items.first_entry().filter(|entry| *entry.key() < position) {
                    if let (name, StoredInboxItem::Attempts(_)) = gone.remove() {
                        outdated.push(name);
                    }
                }
                let stored_items = self.progress.stored_items.remove(&position);
                self.progress.newest_at_ms = self.progress.newest_at_ms.max(inbox_message.stamp.queued_at_ms);
                // After a restore from a backup, newer messages can have positions that were used before.
                let InboxPosition { after, newest, .. } = self.progress.delivered;
                let is_delivered = position <= after && inbox_message.stamp.queued_at_ms <= newest;
                let is_stored =
                    matches!(&stored_items, Some((_, StoredInboxItem::FullCopy(id))) if *id == self.id_of(position, inbox_message.stamp.nonce));
                if is_delivered || is_stored {
                    self.progress.done.insert(position);
                    continue;
                }
                let item = InboxItem { seq: self.next_seq(), name: None, record: self.record_of(inbox_message).into() };
                match stored_items {
                    Some((_, StoredInboxItem::Attempts(stored))) => queue.restore(stored.into_queued_item(item)),
                    Some(_) | None => queue.push(item, true),
                }
            }
        }
        Ok(outdated)
    }

    /// Lets the inbox forget what is done and not kept for a replay, if these are at least `least` messages.
    fn acknowledge(&mut self, min_count: usize) -> Option<ShardResponseFuture> {
        let count = self.progress.done.len().checked_sub(self.format.sink.keep).filter(|count| *count >= min_count)?;
        let record = Acknowledge {
            client_id: self.session.client_id.clone(),
            incarnation: self.reader.incarnation().0,
            epoch: self.session.epoch.0,
            completed: (0..count).filter_map(|_| self.progress.done.pop_first()).collect(),
            sent_up_to: self.progress.sent,
            ..Acknowledge::default()
        };
        Some(self.cluster.acknowledge(self.reader.shard(), record))
    }
}

impl SinkBacklog for InboxBacklog {
    type Item = InboxItem;

    fn to_record(&self, item: InboxItem) -> Arc<SinkRecord> {
        item.record
    }

    async fn fill(&mut self, queue: &mut DeliveryQueue<InboxItem>, journal: &mut SinkJournal) -> Result<(), OperationError> {
        if self.session.mailbox.close_request().is_some() {
            return Err(ClusterError::Superseded.into());
        }
        // Half of the room, so that a flood at QoS 0 does not keep the others waiting.
        self.enqueue_qos0(queue, queue.remaining_capacity() / 2);
        match self.enqueue_persisted(queue) {
            Ok(outdated) => journal.remove_items(outdated).await?,
            Err(error) => {
                tracing::warn!(inbox = self.session.client_id, %error, "an inbox cannot be read");
                return Err(ClusterError::MessageUnreadable.into());
            }
        }
        self.enqueue_qos0(queue, 0);
        // Nothing depends on the answer.
        drop(self.acknowledge(PAGE_SIZE));
        Ok(())
    }

    async fn wait_for_items(&mut self) {
        tokio::select! {
            () = self.session.mailbox.changed() => {}
            () = self.reader.changed() => {}
        }
    }

    async fn mark_delivered(&mut self, queued_items: &[QueuedItem<InboxItem>], journal: &SinkJournal) -> Result<(), OperationError> {
        // First, so that no letter is left behind.
        let stored = queued_items.iter().filter(|queued| queued.is_stored());
        journal.remove_items(stored.map(|queued| self.name_of(&queued.item)).collect()).await?;
        self.progress.done.extend(queued_items.iter().filter_map(|queued| queued.item.record.position));
        Ok(())
    }

    async fn dead_letter(&mut self, queued: &QueuedItem<InboxItem>, journal: &SinkJournal) -> Result<(), OperationError> {
        let (name, kept) = self.to_stored_item(queued, None);
        journal.store_dead_letter(name, kept).await?;
        self.progress.done.extend(queued.item.record.position);
        Ok(())
    }

    async fn save(&mut self, queue: &mut DeliveryQueue<InboxItem>, journal: &mut SinkJournal) -> Result<(), OperationError> {
        // Those that only wait for others are safe in the inbox.
        let waits = |seq: &Seq| queue.queued(*seq).is_some_and(|queued| !queued.is_fresh());
        let seqs: Vec<Seq> = queue.items_to_store().into_iter().filter(waits).collect();
        let queued_items = seqs.iter().filter_map(|seq| queue.queued(*seq));
        journal.store_items(queued_items.map(|queued| self.to_stored_item(queued, queued.item.record.position)).collect()).await?;
        seqs.iter().for_each(|seq| queue.mark_stored(*seq));
        if let Some(response) = self.acknowledge(1) {
            response.await?;
        }
        // Until something is read, the stored position stands.
        if self.progress.sent > 0 {
            let after = queue.items().find_map(|item| item.record.position).map_or(self.progress.sent, |next| next - 1);
            let kept = self.progress.done.len() - self.progress.done.range(after + 1..).count();
            journal.position.inbox = Some(InboxPosition { after, kept: kept as u64, newest: self.progress.newest_at_ms });
        }
        journal.save().await
    }
}
