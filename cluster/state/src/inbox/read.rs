//! Read-only queries of a shard, for delivery, handoffs and cleanup.

use std::ops::{Bound, Range, RangeInclusive};
use std::sync::Arc;

use rollcall_schema::ids::{Epoch, GroupId, LogTime};
use rollcall_schema::shard::{Handoff, ProposerRecord, entry_note};

use super::Shard;
use super::bodies::BodyRef;
use super::origins::{OriginKey, OriginMark};
use super::queue::{Inbox, InboxEntry};

/// A message read from an inbox, with everything needed to send it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedMessage {
    pub position: u64,
    pub entry: InboxEntry,
    /// The encoded message. `None` once the PUBREC has arrived: only PUBREL remains to be sent.
    pub body: Option<BodyRef>,
    /// When the message expires, or [`LogTime::NEVER`].
    pub expires_at: LogTime,
}

/// A QoS 2 message that must still be added to inboxes in other shards.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingHandoff {
    /// The handoff's number, origin and target inboxes.
    pub handoff: Arc<Handoff>,
    pub body: BodyRef,
    /// When the message expires, or [`LogTime::NEVER`].
    pub expires_at: LogTime,
}

impl Shard {
    /// Returns the id of the shard's Raft group.
    pub fn group_id(&self) -> GroupId {
        self.group_id
    }

    /// Returns the log time of the last applied entry.
    pub fn time(&self) -> LogTime {
        self.time
    }

    /// Returns a node's epoch and its last batches.
    pub fn proposer(&self, node: u64) -> Option<&ProposerRecord> {
        self.proposers.get(&node)
    }

    pub fn inbox(&self, client_id: &str) -> Option<&Inbox> {
        self.inboxes.get(client_id)
    }

    pub fn inbox_count(&self) -> usize {
        self.inboxes.len()
    }

    /// Returns the number of stored message bodies. A body that several inboxes share counts once.
    pub fn body_count(&self) -> usize {
        self.bodies.totals().count as usize
    }

    /// Returns up to `limit` messages of an inbox after position `after`. Returns none if the inbox belongs to another
    /// incarnation.
    pub fn read_inbox(&self, client_id: &str, incarnation: Epoch, after: u64, limit: usize) -> Vec<QueuedMessage> {
        let Some(inbox) = self.inboxes.get(client_id).filter(|inbox| inbox.incarnation == incarnation) else {
            return Vec::new();
        };
        let rest = inbox.queue.iter_from(after.saturating_add(1)).take(limit);
        rest.map(|(position, entry)| self.queued_message(position, entry)).collect()
    }

    /// Returns the first message of an inbox in a range of positions, with its note. Those after PUBREC are skipped.
    pub fn first_message_in(
        &self,
        inbox_id: &str,
        positions: &RangeInclusive<u64>,
    ) -> Option<(QueuedMessage, Option<entry_note::Kind>)> {
        let inbox = self.inboxes.get(inbox_id)?;
        let (position, entry) = inbox.queue.iter_from(*positions.start()).find(|(_, entry)| !entry.pubrec_received)?;
        positions.contains(&position).then(|| (self.queued_message(position, entry), inbox.note(position).cloned()))
    }

    fn queued_message(&self, position: u64, entry: InboxEntry) -> QueuedMessage {
        let body = self.bodies.get(entry.body_id);
        QueuedMessage {
            position,
            body: body.map(|_| self.bodies.to_ref(entry.body_id)),
            entry,
            expires_at: body.map_or(LogTime::NEVER, |body| body.expires_at),
        }
    }

    /// Returns up to `limit` retained topics, and as many inboxes, that refer to a body which `is_wanted` selects by its id.
    /// It scans the whole shard.
    pub fn holders_of(&self, is_wanted: impl Fn(u64) -> bool, limit: usize) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
        let topics = self.retained_topics.body_ids.iter().filter(|(_, id)| is_wanted(**id));
        let inboxes =
            self.inboxes.iter().filter(|entry| entry.value.queue.iter().any(|(_, queued)| is_wanted(queued.body_id)));
        (
            topics.map(|(topic, _)| topic.clone()).take(limit).collect(),
            inboxes.map(|entry| entry.key.clone()).take(limit).collect(),
        )
    }

    /// Returns up to `limit` unconfirmed handoffs after number `after`, in order.
    pub fn pending_handoffs(&self, after: u64, limit: usize) -> Vec<PendingHandoff> {
        let rest = self.handoffs.range_from(Bound::Excluded(&after)).take(limit);
        rest.filter_map(|(_, handoff)| {
            let body = self.bodies.get(handoff.body_id)?;
            Some(PendingHandoff {
                handoff: handoff.clone(),
                body: self.bodies.to_ref(handoff.body_id),
                expires_at: body.expires_at,
            })
        })
        .collect()
    }

    /// Iterates over the inboxes in a range of pages, so that cleanup can compare them with the roster's sessions piece
    /// by piece.
    pub fn inboxes(&self, pages: Range<usize>) -> impl Iterator<Item = (&str, &Inbox)> {
        pages.flat_map(|number| self.inboxes.page(number)).map(|entry| (&*entry.key, &entry.value))
    }

    /// Returns whether one inbox contains a message that has expired at `now`. `inbox` must belong to this shard.
    pub fn has_expired_messages(&self, inbox: &Inbox, now: LogTime) -> bool {
        inbox.expired_positions(now, &self.bodies).next().is_some()
    }

    /// Returns up to `limit` client ids of inboxes in these pages that contain expired messages, for a `SweepExpired`.
    pub fn inboxes_with_expired(&self, pages: Range<usize>, now: LogTime, limit: usize) -> Vec<String> {
        let expired = self.inboxes(pages).filter(|(_, inbox)| self.has_expired_messages(inbox, now));
        expired.take(limit).map(|(client_id, _)| client_id.to_owned()).collect()
    }

    /// Iterates in key order over the origins after `after` that have handed off messages to this shard, for a
    /// `ForgetOrigins`.
    pub fn origins(&self, after: Option<&OriginKey>) -> impl Iterator<Item = (&OriginKey, &OriginMark)> {
        self.origins.iter_after(after)
    }
}
