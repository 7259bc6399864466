//! Reads the queue of a shared subscription from the local shard replica, for its scheduler.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::LogTime;
use rollcall_schema::message::WireMessage;
use rollcall_schema::shard::entry_note;
use rollcall_state::shared_group::ShareStrategy;
use rollcall_state::shared_group::scheduler::{MessageRequirements, QueueItem, QueueSource};
use rollcall_state::stable_hash::stable_hash;

use crate::shard::ShardReplica;
use crate::shard::read::retry_if_body_removed;

/// A message as its shard stores it.
#[derive(Debug, Clone)]
pub(super) struct StoredMessage {
    pub body: Bytes,
    pub expires_at: LogTime,
}

/// The queue of one group in the local replica.
pub(super) struct ReplicaQueueSource {
    pub replica: Arc<ShardReplica>,
    pub inbox_id: Arc<str>,
    pub strategy: ShareStrategy,
    /// The first read error. The queue looks empty from then on, so that no later message overtakes the unreadable one.
    pub error: Option<io::Error>,
}

impl ReplicaQueueSource {
    /// Returns whether a split has moved the queue out of this replica.
    pub fn has_moved(&self) -> bool {
        self.replica.shard().has_split_off(&self.inbox_id)
    }

    pub fn is_empty(&self) -> bool {
        self.replica.shard().inbox(&self.inbox_id).is_none_or(|inbox| inbox.is_empty())
    }

    /// Returns whether the queue has used up a quarter of one of its limits. Completed messages count until they are
    /// removed, so that must then not be delayed.
    pub fn is_filling_up(&self) -> bool {
        let is_near = |used: u64, limit: u64| limit > 0 && used >= limit / 4;
        self.replica.shard().inbox(&self.inbox_id).is_some_and(|inbox| {
            let limits = inbox.limits();
            is_near(inbox.len() as u64, limits.max_messages) || is_near(inbox.bytes(), limits.max_bytes)
        })
    }

    fn read(&self, positions: &RangeInclusive<u64>) -> io::Result<Option<QueueItem<StoredMessage>>> {
        let queued = self.replica.shard().first_message_in(&self.inbox_id, positions);
        let Some((queued, note)) = queued else {
            return if self.has_moved() {
                Err(io::Error::other("the queue has moved to another shard"))
            } else {
                Ok(None)
            };
        };
        let body = self.replica.load_body(queued.body.ok_or(io::ErrorKind::InvalidData)?)?;
        Ok(Some(QueueItem {
            position: queued.position,
            key: self.key_hash(&body)?.unwrap_or(queued.position),
            is_exactly_once: queued.entry.qos == QoS::ExactlyOnce,
            is_claimed: matches!(note, Some(entry_note::Kind::Claimed(_))),
            bytes: body.len(),
            message: StoredMessage { body, expires_at: queued.expires_at },
        }))
    }

    fn key_hash(&self, body: &Bytes) -> io::Result<Option<u64>> {
        if self.strategy == ShareStrategy::RoundRobin {
            return Ok(None);
        }
        let message = WireMessage::decode(body.clone()).map_err(io::Error::other)?;
        Ok(self.strategy.key_hash(&message.publisher, &message.topic))
    }
}

impl QueueSource for ReplicaQueueSource {
    type Message = StoredMessage;

    fn first_in(&mut self, positions: RangeInclusive<u64>) -> Option<QueueItem<StoredMessage>> {
        if self.error.is_some() {
            return None;
        }
        retry_if_body_removed(|| self.read(&positions)).unwrap_or_else(|error| {
            self.error = Some(error);
            None
        })
    }

    fn contains(&self, position: u64) -> bool {
        let is_here = self.replica.shard().inbox(&self.inbox_id).is_some_and(|inbox| inbox.contains(position));
        // A message that counts as gone may be reported as completed, which would remove it from the child.
        is_here || self.has_moved()
    }

    fn requirements(&self, message: &StoredMessage) -> MessageRequirements {
        let WireMessage { topic, payload, qos, retain, .. } =
            WireMessage::decode(message.body.clone()).unwrap_or_default();
        MessageRequirements {
            permission: stable_hash(&[topic.as_ref(), &qos.to_le_bytes(), &[retain.into()]]),
            min_packet_bytes: topic.len() + payload.len(),
        }
    }
}
