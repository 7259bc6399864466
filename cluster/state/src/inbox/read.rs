//! Reading a shard: what to deliver, what to hand on, what there is to clean up.

use std::ops::{Bound, Range};
use std::sync::Arc;

use rollcall_proto::ids::{Epoch, GroupId, LogTime};
use rollcall_proto::schema::shard::{Handoff, ShardOutcome};

use super::Shard;
use super::bodies::BodyRef;
use super::origins::{OriginMark, OriginKey};
use super::queue::{Inbox, InboxEntry};

/// A message of an inbox with what it takes to send it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedMessage {
    pub position: u64,
    pub entry: InboxEntry,
    /// `None` once it is received: only its PUBREL is to be sent.
    pub body: Option<BodyRef>,
    /// Milliseconds since 1970; 0 never.
    pub expires_at: LogTime,
}

/// A message for other shards.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingHandoff {
    /// With its number, origin and targets.
    pub handoff: Arc<Handoff>,
    pub body: BodyRef,
    /// Milliseconds since 1970; 0 never.
    pub expires_at: LogTime,
}

impl Shard {
    pub fn number(&self) -> GroupId {
        self.number
    }

    /// Milliseconds since 1970, as of the last entry.
    pub fn time(&self) -> LogTime {
        self.time
    }

    /// The epoch, number and outcomes of a node's last batch.
    pub fn last_outcomes(&self, node: u64) -> Option<(u64, u64, &[ShardOutcome])> {
        let node = self.proposers.get(&node)?;
        Some((node.epoch, node.last_batch_number, &node.last_outcomes))
    }

    pub fn inbox(&self, client_id: &str) -> Option<&Inbox> {
        self.inboxes.get(client_id)
    }

    pub fn inbox_count(&self) -> usize {
        self.inboxes.len()
    }

    /// Messages that are kept, each counted once.
    pub fn body_count(&self) -> usize {
        self.bodies.len()
    }

    /// What waits after that position, at most `limit`; nothing if it is another incarnation's inbox.
    pub fn read_inbox(&self, client_id: &str, incarnation: Epoch, after: u64, limit: usize) -> Vec<QueuedMessage> {
        let Some(inbox) = self.inboxes.get(client_id).filter(|inbox| inbox.incarnation == incarnation) else {
            return Vec::new();
        };
        let rest = inbox.queue.iter_from(after.saturating_add(1)).take(limit);
        rest.map(|(position, entry)| {
            let body = self.bodies.get(entry.body_id);
            QueuedMessage {
                position,
                body: body.map(|body| body.to_ref(entry.body_id)),
                entry,
                expires_at: body.map_or(LogTime::NEVER, |body| body.expires_at),
            }
        })
        .collect()
    }

    /// Hand-ons after that number in their order, at most `limit`.
    pub fn pending_handoffs(&self, after: u64, limit: usize) -> Vec<PendingHandoff> {
        let rest = self.handoffs.range_from(Bound::Excluded(&after)).take(limit);
        rest.filter_map(|(_, handoff)| {
            let body = self.bodies.get(handoff.body_id)?;
            Some(PendingHandoff { handoff: handoff.clone(), body: body.to_ref(handoff.body_id), expires_at: body.expires_at })
        })
        .collect()
    }

    /// The inboxes in these pages of the shard, to compare with the roster's sessions.
    pub fn inboxes(&self, pages: Range<usize>) -> impl Iterator<Item = (&str, &Inbox)> {
        pages.flat_map(|number| self.inboxes.page(number)).map(|entry| (&*entry.key, &entry.value))
    }

    /// Whether a message in one of this shard's inboxes has expired.
    pub fn has_expired(&self, inbox: &Inbox, now: LogTime) -> bool {
        inbox.expired_positions(now, &self.bodies).next().is_some()
    }

    /// Client ids of inboxes in these pages in which something has expired at `now`; for a Sweep.
    pub fn inboxes_with_expired(&self, pages: Range<usize>, now: LogTime, limit: usize) -> Vec<String> {
        let expired = self.inboxes(pages).filter(|(_, inbox)| self.has_expired(inbox, now));
        expired.take(limit).map(|(client_id, _)| client_id.to_owned()).collect()
    }

    /// Who has handed on messages to this shard, after `after` in their order; for a Forget.
    pub fn origins(&self, after: Option<&OriginKey>) -> impl Iterator<Item = (&OriginKey, &OriginMark)> {
        self.origins.iter_after(after)
    }
}
