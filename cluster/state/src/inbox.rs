//! A shard: the replicated state machine of the inboxes of persistent sessions, and of retained messages.
//!
//! `apply` is a pure function of the log: same entries, same state, on every replica. It reads no clock (time comes with
//! the entry), no random number and no hash order. Where a message's bytes are, in memory or spilled, is each node's own
//! affair and no part of that state.
//!
//! Cloning a shard, for a snapshot, clones pointers only.

mod bodies;
mod check;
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
mod walk;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::schema::shard::{Batch, Command, HandOn, Late, Node, command, outcome};

pub use bodies::BodyRef;
pub use effects::Effects;
pub use origins::{Mark, Source};
pub use queue::{Inbox, PACKET_IDS, Queued, packet_id};
pub use read::{Handing, Waiting};
pub use retained::{RetainedItem, RetainedPage};

use bodies::Bodies;
use effects::{done, outcome_of, stale};
use origins::Origins;
use retained_order::RetainedOrder;
use rollcall_proto::ids::{GroupId, LogTime};
use topics::Topics;

use crate::pages::PageMap;
use crate::sorted::SortedMap;

#[derive(Debug, Clone)]
pub struct Shard {
    /// Number of its Raft group, 1 and up.
    number: GroupId,
    /// Time of the last entry; milliseconds since 1970.
    time: LogTime,
    /// Each node's current epoch, its last batch and what that was answered.
    nodes: BTreeMap<u64, Node>,
    inboxes: PageMap<Inbox>,
    bodies: Bodies,
    topics: Topics,
    /// By number; in the order in which they were received.
    hand_ons: SortedMap<u64, Arc<HandOn>>,
    /// Number of the next one.
    next_hand_on: u64,
    origins: Origins,
    retained_order: RetainedOrder,
}

impl Shard {
    /// `number` is that of its group, 1 and up.
    pub fn new(number: GroupId) -> Self {
        Shard {
            number,
            time: LogTime::NEVER,
            nodes: BTreeMap::new(),
            inboxes: PageMap::default(),
            bodies: Bodies::default(),
            topics: Topics::default(),
            hand_ons: SortedMap::default(),
            next_hand_on: 1,
            origins: Origins::default(),
            retained_order: RetainedOrder::default(),
        }
    }

    /// `time` is the leader's stamp; the shard's own time never goes back.
    pub fn apply(&mut self, time: LogTime, batch: &Batch) -> Effects {
        self.time = self.time.max(time);
        let mut effects = Effects::default();
        let fresh = || Node { id: batch.node, epoch: batch.node_epoch, ..Node::default() };
        let node = self.nodes.entry(batch.node).or_insert_with(fresh);
        if batch.node_epoch < node.epoch {
            effects.outcomes = batch.commands.iter().map(|_| outcome_of(stale())).collect();
            return effects;
        }
        if batch.node_epoch > node.epoch {
            *node = fresh();
        }
        if batch.number <= node.last_number {
            if batch.number == node.last_number {
                effects.outcomes.clone_from(&node.last_outcomes);
            }
            return effects;
        }
        effects.outcomes.reserve_exact(batch.commands.len());
        let is_late = batch.until != 0 && self.time > LogTime(batch.until);
        if batch.orders_retained {
            self.retained_order.advance(self.time);
        }
        for command in &batch.commands {
            let kind = if is_late && is_of_client(command) {
                outcome::Kind::Late(Late {})
            } else if batch.orders_retained && !self.order_retained(command) {
                done(0)
            } else {
                self.apply_command(command, &mut effects)
            };
            effects.outcomes.push(outcome_of(kind));
        }
        if let Some(node) = self.nodes.get_mut(&batch.node) {
            node.last_number = batch.number;
            node.last_outcomes.clone_from(&effects.outcomes);
        }
        effects
    }

    /// Records a retained message on its way into inboxes. Returns false for a copy that a newer value has overtaken.
    fn order_retained(&mut self, command: &Command) -> bool {
        match &command.kind {
            Some(command::Kind::Enqueue(copy)) if copy.copy_as_of != 0 => {
                return !self.retained_order.is_outdated(&copy.message, copy.copy_as_of);
            }
            Some(command::Kind::Enqueue(enqueue)) => self.retained_order.record(&enqueue.message),
            Some(command::Kind::Receive(receive)) => self.retained_order.record(&receive.message),
            Some(_) | None => {}
        }
        true
    }

    fn apply_command(&mut self, command: &Command, effects: &mut Effects) -> outcome::Kind {
        use command::Kind;
        match &command.kind {
            Some(Kind::Open(open)) => self.open(open, effects),
            Some(Kind::Enqueue(enqueue)) => self.enqueue(enqueue, effects),
            Some(Kind::Acknowledge(acknowledge)) => self.acknowledge(acknowledge, effects),
            Some(Kind::Receive(receive)) => self.receive(receive, effects),
            Some(Kind::Complete(complete)) => self.complete(complete),
            Some(Kind::HandedOn(handed_on)) => self.handed_on(handed_on, effects),
            Some(Kind::Retain(retain)) => self.retain(retain, effects),
            Some(Kind::Close(close)) => self.close(close, effects),
            Some(Kind::Sweep(sweep)) => self.sweep(sweep, effects),
            Some(Kind::Forget(forget)) => done(self.origins.forget(forget)),
            // A command that this version does not know changes nothing.
            None => stale(),
        }
    }

    /// When a message that may still live for so many milliseconds expires.
    fn expiry(&self, expires_in: Option<u64>) -> LogTime {
        expires_in.map_or(LogTime::NEVER, |millis| self.time.after(millis).max(LogTime(1)))
    }

    /// Bytes of all messages, in memory or spilled.
    pub fn bytes(&self) -> u64 {
        self.bodies.bytes()
    }

    /// Bytes of messages in memory.
    pub fn memory(&self) -> u64 {
        self.bodies.memory()
    }

    /// Bytes of memory for the entries of all inboxes and for the list of messages. These cannot be spilled.
    pub fn index_memory(&self) -> u64 {
        self.bodies.index_memory()
    }

    /// Messages to spill, oldest first, until they come to so many bytes. What [`Self::spilled`] has not been told is
    /// named again.
    pub fn to_spill(&self, bytes: u64) -> Vec<(u64, Bytes)> {
        self.bodies.to_spill(bytes)
    }

    /// These are written elsewhere and can leave memory. Returns those that no one holds any more, to be removed there
    /// again: they are not named in [`Effects::freed`].
    pub fn spilled(&mut self, ids: &[u64]) -> Vec<u64> {
        self.bodies.spilled(ids)
    }
}

/// Whether it is a client's message as it was read. Others may have moved on since; everything else is only carried out for
/// the very connection, or in the very place, that it names.
pub fn is_of_client(command: &Command) -> bool {
    match &command.kind {
        Some(command::Kind::Enqueue(enqueue)) => enqueue.origin.is_none(),
        Some(command::Kind::Retain(retain)) => retain.origin.is_none(),
        Some(_) | None => false,
    }
}
