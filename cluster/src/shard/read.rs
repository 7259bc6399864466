//! Reads from a local shard replica: inboxes for their connections, and retained messages for new subscriptions.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::message::{Message, SubscriptionIds};
use rollcall_proto::packet::QoS;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{Epoch, GroupId, LogIndex, LogTime};
use rollcall_state::inbox::{BodyRef, QueuedMessage, RetainedItem};
use rollcall_state::message::{self, QueueStamp};
use rollcall_state::shard_map::ShardMap;
use rollcall_util::clock::boottime;
use rollcall_util::retry::{Backoff, retry_blocking};

use crate::replica::body_storage::is_damaged_body;
use crate::replica::shard::ShardReplica;
use crate::replica::shard::children::ANY_APPLIED_INDEX;
use crate::transport::peers::MAX_BATCH_BYTES;

/// How many times a read is attempted if spilled bodies keep being removed during it.
const MAX_READ_ATTEMPTS: u32 = 5;

/// Identifies one incarnation of a session's inbox.
#[derive(Debug, Clone)]
pub(crate) struct InboxLocator {
    pub shard: GroupId,
    pub client_id: Arc<str>,
    pub incarnation: Epoch,
    /// The log index at which the inbox was opened. A replica must have applied it before it is read.
    pub index: LogIndex,
}

impl InboxLocator {
    /// Points to the child that has the inbox in `map`, if there is one. Returns whether that is a change.
    pub(super) fn follow_split(&mut self, map: &ShardMap) -> bool {
        let shard = map.shard_of(&self.client_id);
        let has_moved = shard > self.shard;
        if has_moved {
            self.shard = shard;
            self.index = ANY_APPLIED_INDEX;
        }
        has_moved
    }
}

/// A message from an inbox, ready to be sent to the client.
#[derive(Debug, Clone)]
pub struct InboxMessage {
    /// The message's sequence number in its inbox.
    pub position: u64,
    pub qos: QoS,
    /// The retain flag to send to the subscriber.
    pub retain: bool,
    pub subscription_ids: SubscriptionIds,
    /// `None` if the client has received this QoS 2 message already, and only its PUBREL is due.
    pub message: Option<Arc<Message>>,
    pub stamp: QueueStamp,
}

/// Returns the size of the topics, properties and payloads of these messages.
pub(super) fn content_bytes(messages: &[InboxMessage]) -> usize {
    messages.iter().filter_map(|queued| queued.message.as_deref()).map(Message::content_len).sum()
}

/// The backlog of an inbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InboxDepth {
    pub messages: u64,
    /// The size of the whole inbox.
    pub bytes: u64,
    /// How many messages were dropped because the inbox was full.
    pub dropped: u64,
    /// The Unix time at which the oldest message was queued, or 0 if there is none.
    pub oldest_queued_at_ms: u64,
}

/// The delivery state that an inbox keeps for its session between connections.
#[derive(Debug, Clone, Default)]
pub struct InboxState {
    /// Messages up to this position may have been sent before.
    pub sent_up_to: u64,
    /// How many of the last of those positions no connection has reported as sent. Their messages can still expire.
    pub presumed_sent: u32,
    /// The sorted packet ids of the client's QoS 2 publishes whose PUBREL has not arrived.
    pub inbound_qos2_ids: Vec<u16>,
    /// Those of them whose PUBREL a recovery may have lost.
    pub possibly_completed_qos2_ids: Vec<u16>,
    /// The sequence number of the last lifecycle event that the client has acknowledged.
    pub events_acked_up_to: Option<u64>,
    /// Events up to this one may have been sent before.
    pub events_sent_up_to: u64,
    /// The previous connection did not record its progress, so any message may have been sent before.
    pub unclean: bool,
}

/// One page of retained messages, ordered by topic.
#[derive(Debug, Default)]
pub struct RetainedMessagePage {
    pub messages: Vec<Arc<Message>>,
    /// The topic after which the next page starts, or `None` on the last page.
    pub next: Option<String>,
}

impl RetainedMessagePage {
    /// Merges the shards' pages of retained messages into one, in topic order. The result ends at the lowest `next` of any
    /// shard, because later topics of that shard are not known yet.
    pub fn merge(pages: Vec<RetainedMessagePage>, limit: usize) -> RetainedMessagePage {
        let mut next = pages.iter().filter_map(|page| page.next.clone()).min();
        let mut messages: Vec<_> = pages.into_iter().flat_map(|page| page.messages).collect();
        if let Some(last) = &next {
            messages.retain(|message| *message.topic.as_str() <= **last);
        }
        messages.sort_unstable_by(|left, right| left.topic.cmp(&right.topic));
        if messages.len() > limit {
            messages.truncate(limit);
            next = messages.last().map(|message| message.topic.to_string());
        }
        RetainedMessagePage { messages, next }
    }
}

/// The maximum number and total size of the messages that one read returns.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimit {
    pub messages: usize,
    pub bytes: usize,
}

/// A position in a shard's history, which separates the messages that were retained before it from later ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetainedReadPoint {
    /// The log index that a replica must have applied to read at this position.
    pub index: LogIndex,
    /// Only retained messages with a lower write number are read. It is 0 if the responding version does not report
    /// one.
    pub before: u64,
    /// The end of the shard's slots at this position, if it knew of any split.
    pub(crate) end_slot: Option<u32>,
}

impl ShardReplica {
    /// Returns the delivery state of an inbox, or `None` if there is no inbox of that incarnation.
    pub(crate) fn inbox_state(&self, client_id: &str, incarnation: Epoch) -> Option<InboxState> {
        let shard = self.shard();
        let inbox = shard.inbox(client_id).filter(|inbox| inbox.incarnation() == incarnation)?;
        Some(InboxState {
            sent_up_to: inbox.sent_up_to(),
            presumed_sent: inbox.presumed_sent(),
            inbound_qos2_ids: inbox.inbound_qos2_ids().to_vec(),
            possibly_completed_qos2_ids: inbox.possibly_completed_qos2_ids().to_vec(),
            events_acked_up_to: inbox.events_acked_up_to(),
            events_sent_up_to: inbox.events_sent_up_to(),
            unclean: inbox.is_unclean(),
        })
    }

    /// Returns the backlog after the position `after`, or `None` if there is no such inbox.
    pub(crate) fn inbox_depth(&self, client_id: &str, after: u64) -> Option<InboxDepth> {
        let (incarnation, messages, bytes, dropped) = {
            let shard = self.shard();
            let inbox = shard.inbox(client_id)?;
            // A recovery leaves a gap in the positions, so the count begins at the first message that exists.
            let first = shard.read_inbox(client_id, inbox.incarnation(), after, 1).pop();
            let later = first.map_or(0, |first| inbox.next_position() - first.position);
            (inbox.incarnation(), later.min(inbox.len() as u64), inbox.bytes(), inbox.dropped_count())
        };
        let (oldest, _) = self.read_inbox(client_id, incarnation, after, ReadLimit { messages: 1, bytes: 0 }).ok()?;
        Some(InboxDepth {
            messages,
            bytes,
            dropped,
            oldest_queued_at_ms: oldest.first().map_or(0, |oldest| oldest.stamp.queued_at_ms),
        })
    }

    /// Returns the size of the first message after the position `after` without reading it, or 0 if there is none.
    pub(crate) fn next_message_bytes(&self, client_id: &str, incarnation: Epoch, after: u64) -> usize {
        let shard = self.shard();
        match shard.read_inbox(client_id, incarnation, after, 1).pop().and_then(|next| next.body) {
            Some(BodyRef::Memory(bytes)) => bytes.len(),
            Some(BodyRef::Spilled(id)) => shard.bodies().sizes_in(id..id + 1).map(|(_, bytes)| bytes).sum(),
            None => 0,
        }
    }

    /// Returns the messages after the position `after` until `limit` is reached, and whether some were left out because of
    /// their size. The messages end before one whose file is damaged, and its repair wakes the reader.
    ///
    /// # Errors
    /// If a message cannot be read from its file for another reason.
    pub(crate) fn read_inbox(
        &self,
        client_id: &str,
        incarnation: Epoch,
        after: u64,
        limit: ReadLimit,
    ) -> io::Result<(Vec<InboxMessage>, bool)> {
        retry_if_body_removed(|| {
            let clock = &ClockReading::take(self);
            let waiting = self.shard().read_inbox(client_id, incarnation, after, limit.messages);
            let count = waiting.len();
            let mut bytes = 0;
            let mut read = Vec::new();
            for waiting in waiting {
                let message = match self.inbox_message(waiting, clock) {
                    Err(error) if is_damaged_body(&error) => return Ok((read, false)),
                    message => message?,
                };
                bytes += message.message.as_ref().map_or(0, |message| message.memory_bytes());
                read.push(message);
                if bytes >= limit.bytes.min(MAX_BATCH_BYTES) {
                    break;
                }
            }
            let is_truncated = read.len() < count;
            Ok((read, is_truncated))
        })
    }

    fn inbox_message(&self, waiting: QueuedMessage, clock: &ClockReading) -> io::Result<InboxMessage> {
        let read = waiting.body.map(|body| self.load_message(body, clock.to_boot_time(waiting.expires_at)));
        let (message, stamp) = read.transpose()?.unzip();
        let queued = waiting.entry;
        Ok(InboxMessage {
            position: waiting.position,
            qos: queued.qos,
            retain: queued.retain,
            subscription_ids: queued.subscription_ids,
            message,
            stamp: stamp.unwrap_or_default(),
        })
    }

    /// Returns the retained messages that match `filter` and whose topics sort after `after`, within `limit` but at
    /// least one. With `before`, later writes are left out. Also returns where the shard's slots end, if it knows of
    /// any split.
    ///
    /// # Errors
    /// If a message cannot be read from its file.
    pub(crate) fn read_retained(
        &self,
        filter: &str,
        after: Option<&str>,
        limit: ReadLimit,
        before: Option<u64>,
    ) -> io::Result<(RetainedMessagePage, Option<u32>)> {
        retry_if_body_removed(|| {
            let clock = &ClockReading::take(self);
            let shard = self.shard();
            let page = shard.find_retained(filter, after, limit.messages, before, clock.log);
            let end_slot = shard.range().map(|range| range.end_slot);
            drop(shard);
            let mut messages = Vec::new();
            let mut bytes = 0;
            for RetainedItem { topic, body, expires_at } in page.items {
                let (message, _) = self.load_message(body, clock.to_boot_time(expires_at))?;
                bytes += message.memory_bytes();
                messages.push(message);
                if bytes >= limit.bytes.min(MAX_BATCH_BYTES) {
                    return Ok((RetainedMessagePage { messages, next: Some(topic.to_string()) }, end_slot));
                }
            }
            Ok((RetainedMessagePage { messages, next: page.next_cursor.map(|topic| topic.to_string()) }, end_slot))
        })
    }

    fn load_message(&self, body: BodyRef, expires_at: Option<BootTime>) -> io::Result<(Arc<Message>, QueueStamp)> {
        let is_from_file = matches!(body, BodyRef::Spilled(_));
        let decoded = message::from_stamped_body(self.load_body(body)?, expires_at);
        let (message, stamp) = decoded.ok_or_else(|| io::Error::other("failed to decode stored message"))?;
        // Each inbox stores its own copy of a retained message.
        let is_copy = is_from_file || message.retain;
        Ok((Arc::new(if is_copy { self.payload_pool().share(message) } else { message }), stamp))
    }
}

/// Repeats `read` if it fails with `NotFound`. A spilled body can be removed between its lookup and its read, and a new
/// lookup then gives a different result.
pub(crate) fn retry_if_body_removed<T>(read: impl Fn() -> io::Result<T>) -> io::Result<T> {
    // There is no delay, so this does not block.
    let no_delay = Backoff::new(Duration::ZERO, Duration::ZERO);
    let is_removed = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    retry_blocking(MAX_READ_ATTEMPTS, no_delay, is_removed, read)
}

/// The shard's log time and the local boot time at the same moment, to convert expiry times between them.
struct ClockReading {
    log: LogTime,
    boot: BootTime,
}

impl ClockReading {
    fn take(replica: &ShardReplica) -> Self {
        ClockReading { log: replica.log_time_now(), boot: boottime() }
    }

    fn to_boot_time(&self, expires_at: LogTime) -> Option<BootTime> {
        (expires_at != LogTime::NEVER).then(|| self.boot + Duration::from_millis(expires_at.since(self.log)))
    }
}
