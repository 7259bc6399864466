//! A shard: the replicated state machine of the inboxes of persistent sessions, and of retained messages.
//!
//! `apply` is a pure function of the log: same entries, same state, on every replica. It reads no clock (time comes with
//! the entry), no random number and no hash order. Where a message's bytes are, in memory or spilled, is each node's own
//! affair and no part of that state.
//!
//! Cloning a shard, for a snapshot, clones pointers only.

mod bodies;
mod invariants;
mod effects;
mod entries;
mod origins;
mod qos2;
mod queue;
mod read;
mod retained;
mod retained_order;
mod session;
mod snapshot;
#[cfg(test)]
mod tests;
mod topics;
mod topic_scan;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::schema::shard::{ShardBatch, ShardCommand, Handoff, DeadlineExceeded, ProposerRecord, shard_command, shard_outcome};

pub use bodies::BodyRef;
pub use effects::ShardEffects;
pub use origins::{OriginMark, OriginKey};
pub use queue::{Inbox, MAX_INBOX_PACKET_ID, InboxEntry, packet_id};
pub use read::{PendingHandoff, QueuedMessage};
pub use retained::{RetainedItem, RetainedPage};

use bodies::BodyStore;
use effects::{done, wrap_outcome, stale};
use origins::OriginTracker;
use retained_order::RetainedOrder;
use rollcall_proto::ids::{GroupId, LogTime};
use topics::RetainedTopics;

use crate::page_map::PageMap;
use crate::sorted_map::SortedMap;

#[derive(Debug, Clone)]
pub struct Shard {
    /// Number of its Raft group, 1 and up.
    number: GroupId,
    /// Time of the last entry; milliseconds since 1970.
    time: LogTime,
    /// Each node's current epoch, its last batch and what that was answered.
    proposers: BTreeMap<u64, ProposerRecord>,
    inboxes: PageMap<Inbox>,
    bodies: BodyStore,
    retained_topics: RetainedTopics,
    /// By number; in the order in which they were received.
    handoffs: SortedMap<u64, Arc<Handoff>>,
    /// Number of the next one.
    next_handoff_number: u64,
    origins: OriginTracker,
    retained_order: RetainedOrder,
}

impl Shard {
    /// `number` is that of its group, 1 and up.
    pub fn new(number: GroupId) -> Self {
        Shard {
            number,
            time: LogTime::NEVER,
            proposers: BTreeMap::new(),
            inboxes: PageMap::default(),
            bodies: BodyStore::default(),
            retained_topics: RetainedTopics::default(),
            handoffs: SortedMap::default(),
            next_handoff_number: 1,
            origins: OriginTracker::default(),
            retained_order: RetainedOrder::default(),
        }
    }

    /// `time` is the leader's stamp; the shard's own time never goes back.
    pub fn apply(&mut self, time: LogTime, batch: &ShardBatch) -> ShardEffects {
        self.time = self.time.max(time);
        let mut effects = ShardEffects::default();
        let fresh = || ProposerRecord { id: batch.node, epoch: batch.node_epoch, ..ProposerRecord::default() };
        let node = self.proposers.entry(batch.node).or_insert_with(fresh);
        if batch.node_epoch < node.epoch {
            effects.outcomes = batch.commands.iter().map(|_| wrap_outcome(stale())).collect();
            return effects;
        }
        if batch.node_epoch > node.epoch {
            *node = fresh();
        }
        if batch.number <= node.last_batch_number {
            if batch.number == node.last_batch_number {
                effects.outcomes.clone_from(&node.last_outcomes);
            }
            return effects;
        }
        effects.outcomes.reserve_exact(batch.commands.len());
        let is_late = batch.deadline_ms != 0 && self.time > LogTime(batch.deadline_ms);
        if batch.orders_retained {
            self.retained_order.advance(self.time);
        }
        for command in &batch.commands {
            let kind = if is_late && is_client_publish(command) {
                shard_outcome::Kind::DeadlineExceeded(DeadlineExceeded {})
            } else if batch.orders_retained && !self.order_retained(command) {
                done(0)
            } else {
                self.apply_command(command, &mut effects)
            };
            effects.outcomes.push(wrap_outcome(kind));
        }
        if let Some(node) = self.proposers.get_mut(&batch.node) {
            node.last_batch_number = batch.number;
            node.last_outcomes.clone_from(&effects.outcomes);
        }
        effects
    }

    /// Records a retained message on its way into inboxes. Returns false for a copy that a newer value has overtaken.
    fn order_retained(&mut self, command: &ShardCommand) -> bool {
        match &command.kind {
            Some(shard_command::Kind::Enqueue(copy)) if copy.copy_as_of != 0 => {
                return !self.retained_order.is_outdated(&copy.message, copy.copy_as_of);
            }
            Some(shard_command::Kind::Enqueue(enqueue)) => self.retained_order.record(&enqueue.message),
            Some(shard_command::Kind::ReceiveQos2(receive)) => self.retained_order.record(&receive.message),
            Some(_) | None => {}
        }
        true
    }

    fn apply_command(&mut self, command: &ShardCommand, effects: &mut ShardEffects) -> shard_outcome::Kind {
        use shard_command::Kind;
        match &command.kind {
            Some(Kind::Open(open)) => self.open(open, effects),
            Some(Kind::Enqueue(enqueue)) => self.enqueue(enqueue, effects),
            Some(Kind::Acknowledge(acknowledge)) => self.acknowledge(acknowledge, effects),
            Some(Kind::ReceiveQos2(receive)) => self.receive_qos2(receive, effects),
            Some(Kind::CompleteQos2(complete)) => self.complete_qos2(complete),
            Some(Kind::ConfirmHandoffs(handed_on)) => self.confirm_handoffs(handed_on, effects),
            Some(Kind::Retain(retain)) => self.retain(retain, effects),
            Some(Kind::Close(close)) => self.close(close, effects),
            Some(Kind::Sweep(sweep)) => self.sweep(sweep, effects),
            Some(Kind::ForgetOrigins(forget)) => done(self.origins.forget(forget)),
            // A command that this version does not know changes nothing.
            None => stale(),
        }
    }

    /// When a message that may still live for so many milliseconds expires.
    fn expiry_time(&self, expires_in_ms: Option<u64>) -> LogTime {
        expires_in_ms.map_or(LogTime::NEVER, |millis| self.time.after(millis).max(LogTime(1)))
    }

    /// Bytes of all messages, in memory or spilled.
    pub fn body_bytes(&self) -> u64 {
        self.bodies.total_bytes()
    }

    /// Bytes of messages in memory.
    pub fn body_memory_bytes(&self) -> u64 {
        self.bodies.memory_bytes()
    }

    /// Bytes of memory for the entries of all inboxes and for the list of messages. These cannot be spilled.
    pub fn index_memory_bytes(&self) -> u64 {
        self.bodies.index_memory_bytes()
    }

    /// Messages to spill, oldest first, until they come to so many bytes. What [`Self::mark_spilled`] has not been told is
    /// named again.
    pub fn spill_candidates(&self, bytes: u64) -> Vec<(u64, Bytes)> {
        self.bodies.spill_candidates(bytes)
    }

    /// These are written elsewhere and can leave memory. Returns those that no one holds any more, to be removed there
    /// again: they are not named in [`ShardEffects::freed`].
    pub fn mark_spilled(&mut self, ids: &[u64]) -> Vec<u64> {
        self.bodies.mark_spilled(ids)
    }
}

/// Whether it is a client's message as it was read. Others may have moved on since; everything else is only carried out for
/// the very connection, or in the very place, that it names.
pub fn is_client_publish(command: &ShardCommand) -> bool {
    match &command.kind {
        Some(shard_command::Kind::Enqueue(enqueue)) => enqueue.origin.is_none(),
        Some(shard_command::Kind::Retain(retain)) => retain.origin.is_none(),
        Some(_) | None => false,
    }
}
