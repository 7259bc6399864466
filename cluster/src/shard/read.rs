//! Reading this node's replica of a shard: inboxes for their connections, retained messages for new subscriptions.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::ids::{Epoch, LogIndex, LogTime};
use rollcall_proto::message::{Message, SubscriptionIds};
use rollcall_proto::packet::QoS;
use rollcall_proto::time::BootTime;
use rollcall_state::inbox::{BodyRef, RetainedItem, QueuedMessage};
use rollcall_state::message::{self, QueueStamp};

use crate::node::clock::boottime;
use crate::replica::shard::ShardReplica;
use crate::transport::peers::MAX_BATCH_BYTES;

/// How often what has gone meanwhile is looked up again.
const MAX_READ_RETRIES: usize = 4;

/// A message of an inbox, ready to be sent.
#[derive(Debug, Clone)]
pub struct InboxMessage {
    pub position: u64,
    pub qos: QoS,
    /// As the subscriber is to see it.
    pub retain: bool,
    pub subscription_ids: SubscriptionIds,
    /// `None` where the client has it already: only its PUBREL is due.
    pub message: Option<Arc<Message>>,
    pub stamp: QueueStamp,
}

/// How much waits in an inbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InboxDepth {
    pub messages: u64,
    /// Bytes of the whole inbox.
    pub bytes: u64,
    /// Messages that were dropped because it was full.
    pub dropped: u64,
    /// [`QueueStamp::queued_at_ms`] of the oldest message.
    pub oldest_queued_at_ms: u64,
}

/// What an inbox knows besides its messages.
#[derive(Debug, Clone, Default)]
pub struct InboxState {
    /// Messages up to this position may have been sent before.
    pub sent_up_to: u64,
    /// Packet ids of QoS 2 messages from the client whose PUBREL has not come; sorted.
    pub inbound_qos2_ids: Vec<u16>,
    /// `seq` of the last lifecycle event that the client is done with.
    pub events_acked_up_to: Option<u64>,
    /// Events up to this one may have been sent before.
    pub events_sent_up_to: u64,
    /// Whoever had it open before has not said how far it came: anything may have been sent.
    pub unclean: bool,
}

/// Some retained messages, in the order of their topics.
#[derive(Debug, Default)]
pub struct RetainedMessagePage {
    pub messages: Vec<Arc<Message>>,
    /// Where to go on; `None` at the end.
    pub next: Option<String>,
}

/// How much is read at once.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimit {
    pub messages: usize,
    pub bytes: usize,
}

/// A moment of a shard: what was retained until then, and what came later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetainedReadPoint {
    /// The index from which it shows all that was committed before.
    pub index: LogIndex,
    pub before: u64,
}

impl ShardReplica {
    /// `None` if there is no inbox of that incarnation.
    pub(crate) fn inbox_state(&self, client_id: &str, incarnation: Epoch) -> Option<InboxState> {
        let shard = self.shard();
        let inbox = shard.inbox(client_id).filter(|inbox| inbox.incarnation() == incarnation)?;
        Some(InboxState {
            sent_up_to: inbox.sent_up_to(),
            inbound_qos2_ids: inbox.inbound_qos2_ids().to_vec(),
            events_acked_up_to: inbox.events_acked_up_to(),
            events_sent_up_to: inbox.events_sent_up_to(),
            unclean: inbox.is_unclean(),
        })
    }

    /// What waits after that position; `None` if there is no such inbox.
    pub(crate) fn inbox_depth(&self, client_id: &str, after: u64) -> Option<InboxDepth> {
        let (incarnation, messages, bytes, dropped) = {
            let shard = self.shard();
            let inbox = shard.inbox(client_id)?;
            let later = (inbox.next_position() - 1).saturating_sub(after);
            (inbox.incarnation(), later.min(inbox.len() as u64), inbox.bytes(), inbox.dropped())
        };
        let (oldest, _) = self.read_inbox(client_id, incarnation, after, 1).ok()?;
        Some(InboxDepth {
            messages,
            bytes,
            dropped,
            oldest_queued_at_ms: oldest.first().map_or(0, |oldest| oldest.stamp.queued_at_ms),
        })
    }

    /// What waits after that position, at most `limit`; and whether some of it was left out because all together would be too large.
    ///
    /// # Errors
    /// When a spilled message cannot be read back.
    pub(crate) fn read_inbox(
        &self,
        client_id: &str,
        incarnation: Epoch,
        after: u64,
        limit: usize,
    ) -> io::Result<(Vec<InboxMessage>, bool)> {
        self.retry_if_body_removed(|clock| {
            let waiting = self.shard().read_inbox(client_id, incarnation, after, limit);
            let count = waiting.len();
            let mut bytes = 0;
            let mut read = Vec::new();
            for waiting in waiting {
                let message = self.inbox_message(waiting, clock)?;
                bytes += message.message.as_ref().map_or(0, |message| message.weight());
                read.push(message);
                if bytes >= MAX_BATCH_BYTES {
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

    /// Retained messages whose topics match and come after `after`, so many and so many bytes, but at least one; only those from
    /// before a mark, where there is one.
    ///
    /// # Errors
    /// As [`Self::read_inbox`].
    pub(crate) fn read_retained(
        &self,
        filter: &str,
        after: Option<&str>,
        limit: ReadLimit,
        before: Option<u64>,
    ) -> io::Result<RetainedMessagePage> {
        self.retry_if_body_removed(|clock| {
            let page = self.shard().find_retained(filter, after, limit.messages, before, clock.log);
            let mut messages = Vec::new();
            let mut bytes = 0;
            for RetainedItem { topic, body, expires_at } in page.items {
                let (message, _) = self.load_message(body, clock.to_boot_time(expires_at))?;
                bytes += message.weight();
                messages.push(message);
                if bytes >= limit.bytes.min(MAX_BATCH_BYTES) {
                    return Ok(RetainedMessagePage { messages, next: Some(topic.to_string()) });
                }
            }
            Ok(RetainedMessagePage { messages, next: page.next_cursor.map(|topic| topic.to_string()) })
        })
    }

    /// A body that is spilled may go between looking it up and reading it: then there is another answer.
    fn retry_if_body_removed<T>(&self, read: impl Fn(&ClockReading) -> io::Result<T>) -> io::Result<T> {
        let mut last = read(&ClockReading::take(self));
        for _ in 0..MAX_READ_RETRIES {
            match &last {
                Err(error) if error.kind() == io::ErrorKind::NotFound => last = read(&ClockReading::take(self)),
                Ok(_) | Err(_) => break,
            }
        }
        last
    }

    fn load_message(&self, body: BodyRef, expires_at: Option<BootTime>) -> io::Result<(Arc<Message>, QueueStamp)> {
        let bytes = self.load_body(body)?;
        let message = message::from_stamped_body(bytes, expires_at).map(|(message, stamp)| (Arc::new(message), stamp));
        message.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "a message does not decode"))
    }
}

/// Log time as this node may reckon it between entries, and what it is on the node's own clock.
struct ClockReading {
    log: LogTime,
    boot: BootTime,
}

impl ClockReading {
    fn take(replica: &ShardReplica) -> Self {
        ClockReading { log: replica.log_now(), boot: boottime() }
    }

    fn to_boot_time(&self, expires_at: LogTime) -> Option<BootTime> {
        (expires_at != LogTime::NEVER).then(|| self.boot + Duration::from_millis(expires_at.since(self.log)))
    }
}
