//! Decides which member of a shared subscription gets each message of its queue.
//!
//! The messages with one ordering key form a *lane*. With round robin, each message is a lane of its own. A message is
//! *waiting* in its lane, *held* by a member, or *finished*:
//!
//! | From | Event | To |
//! |---|---|---|
//! | waiting | it is the first of its lane, and a member can take it | held |
//! | held | acknowledged or expired | finished |
//! | held | refused or returned unsent, or its member is gone | waiting |
//! | held | its member has failed on it | waiting, after a delay; or a dead letter |
//! | dead letter | stored | finished |
//! | dead letter | there is no room for it | waiting, after a delay |
//!
//! These invariants hold:
//!
//! 1. Only an acknowledgement, expiry or a stored dead letter finishes a message.
//! 2. One member at a time holds a lane's messages. It gets them in order, starting with the oldest unfinished one.
//! 3. Only a member's own failure counts towards `max_deliveries`.
//! 4. A lane that is delayed, or that no free member can take, holds up no other. Retries fill at most half of a window.
//!
//! This is a pure state machine with times in milliseconds. It keeps only positions, and reads a message from the
//! [`QueueSource`] when it assigns it. Its state is not replicated: a new scheduler starts at the oldest message, and
//! learns from the members what they hold. `assign` walks the lanes, `recipient` chooses a member, `reports` applies what
//! members report, and `retry` handles failures and timers.

mod assign;
mod lanes;
mod member;
mod recipient;
mod reports;
mod retry;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::RangeInclusive;

use rollcall_schema::ids::NodeId;

pub use assign::{Assignment, RoundEnd};
pub use member::MAX_UNACKNOWLEDGED_BYTES;
pub use retry::DeadLetter;

use super::SharedGroupSettings;
use lanes::LaneTable;
use member::{HeldMessage, Member};
use retry::DeliveryRecord;

/// Identifies a member: its node, and its number there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberId {
    pub node: NodeId,
    pub number: u64,
}

/// A message in the queue, with what the scheduler needs to know about it.
#[derive(Debug, Clone)]
pub struct QueueItem<M> {
    pub position: u64,
    /// The hash of the ordering key, or the position if the strategy has no key.
    pub key: u64,
    pub is_exactly_once: bool,
    /// A clean session has started to deliver it at QoS 2.
    pub is_claimed: bool,
    pub bytes: usize,
    pub message: M,
}

/// What decides whether a member can take a message.
#[derive(Debug, Clone, Copy)]
pub struct MessageRequirements {
    /// The hash of all that permissions depend on: the topic, the QoS and the RETAIN flag.
    pub permission: u64,
    /// Its PUBLISH packet has at least this size.
    pub min_packet_bytes: usize,
}

/// Reads the queue. Messages may disappear from it at any time, and new ones get higher positions.
pub trait QueueSource {
    type Message;

    /// Returns the first message in this range of positions.
    fn first_in(&mut self, positions: RangeInclusive<u64>) -> Option<QueueItem<Self::Message>>;

    fn get(&mut self, position: u64) -> Option<QueueItem<Self::Message>> {
        self.first_in(position..=position)
    }

    /// Returns whether a message is queued, without reading it.
    fn contains(&self, position: u64) -> bool;

    fn requirements(&self, message: &Self::Message) -> MessageRequirements;
}

/// The messages that can be removed from the queue.
#[derive(Debug, Default)]
pub struct FinishedMessages {
    pub positions: Vec<u64>,
    /// Those of `positions` that have expired.
    pub expired: BTreeSet<u64>,
}

/// The delivery state of one queue.
#[derive(Debug, Default)]
pub struct SharedGroupScheduler {
    pub settings: SharedGroupSettings,
    members: BTreeMap<MemberId, Member>,
    lanes: LaneTable,
    /// The messages up to this position are held, waiting in a lane, or finished.
    scanned_up_to: u64,
    /// Later positions that members hold or have completed since before this scheduler began.
    known_ahead: BTreeSet<u64>,
    /// By position, for the messages that have come back from a member or were refused.
    records: HashMap<u64, DeliveryRecord>,
    /// The member that got the last free lane, and how many more it gets in this turn.
    turn: (MemberId, usize),
    /// Whether the last round with assignments had only retries. If so, other messages go first in the next.
    has_only_retried: bool,
    /// Whether a parked lane is served before the next new message. They alternate.
    prefers_parked: bool,
    /// When the members' refusals are forgotten, and the parked lanes are offered again.
    recheck_at_ms: u64,
    finished: FinishedMessages,
    dead_letters: VecDeque<DeadLetter>,
    redelivery_count: u64,
}

impl SharedGroupScheduler {
    /// Records that a member holds a message. Returns whether its lane was free.
    fn hold<M>(&mut self, id: MemberId, item: &QueueItem<M>) -> bool {
        let is_retry = self.is_retry(item.position);
        let Some(member) = self.members.get_mut(&id) else { return false };
        let is_exclusive = is_retry || item.is_exactly_once && member.is_exactly_once;
        let was_free = self.lanes.update(item.key, |lane| lane.hold(id, item.position, is_exclusive));
        member.lane_count += usize::from(was_free);
        member.hold(HeldMessage { position: item.position, key: item.key, bytes: item.bytes, is_retry });
        was_free
    }

    /// Removes a held message from its member and its lane.
    fn release(&mut self, id: MemberId, position: u64) -> Option<HeldMessage> {
        let member = self.members.get_mut(&id)?;
        let message = member.release(position)?;
        member.lane_count -= usize::from(self.lanes.update(message.key, |lane| lane.release()));
        Some(message)
    }

    /// Marks a message for removal from the queue.
    fn finish(&mut self, position: u64, key: u64) {
        self.forget(position, key);
        self.finished.positions.push(position);
    }

    /// Removes all state about a message that is finished or no longer in the queue, except who holds it.
    fn forget(&mut self, position: u64, key: u64) {
        self.lanes.update(key, |lane| lane.remove_waiting(position));
        self.records.remove(&position);
        self.members.values_mut().for_each(|member| member.mark_finished(position));
    }

    /// Returns how many messages can be removed from the queue.
    pub fn finished_count(&self) -> usize {
        self.finished.positions.len()
    }

    /// Takes the messages that can be removed from the queue.
    pub fn take_finished(&mut self) -> FinishedMessages {
        std::mem::take(&mut self.finished)
    }

    /// Returns the number of messages that were assigned again since the last call.
    pub fn take_redelivery_count(&mut self) -> u64 {
        std::mem::take(&mut self.redelivery_count)
    }

    /// Returns the number of members that accept messages.
    pub fn active_member_count(&self) -> usize {
        self.members.values().filter(|member| member.is_active()).count()
    }

    /// Returns the number of keys whose next message no connected member can take.
    pub fn parked_lane_count(&self) -> usize {
        self.lanes.parked_count()
    }

    /// Returns whether there is nothing to commit, and no timer that must be precise.
    pub fn is_idle(&self) -> bool {
        self.finished.positions.is_empty() && !self.lanes.has_delayed() && self.members.values().all(Member::is_idle)
    }
}
