//! The shard state machine, which stores retained and delayed messages, and the inboxes of persistent sessions.
//!
//! An *inbox* is the queue of QoS 1 and 2 messages that a persistent session has yet to receive. Its life is a sequence
//! of commands in the shard's Raft log:
//!
//! 1. `OpenInbox` creates or resumes it for a connection, and fences all older connections.
//! 2. `Enqueue` adds a message, and `Acknowledge` removes the ones that the client has confirmed.
//! 3. `ReceiveQos2` and `CompleteQos2` deduplicate the client's own QoS 2 publishes. Those for other shards are queued
//!    as *handoffs* until `ConfirmHandoffs`.
//! 4. `SweepExpired` removes expired messages, and `CloseInbox` removes the inbox once its session has ended.
//! 5. Whichever command ends a delivery also decides its receipt, which stays queued until `ConfirmReceipts`.
//!
//! `SetRetained` sets or removes the retained message of a topic. The queue of a [shared
//! subscription](crate::shared_group) is an inbox too, and so are its dead letters. The module `delayed` has the commands
//! for delayed messages.
//!
//! [`Shard::apply`] is a pure function of the log: the same entries give the same state on every replica. It uses no
//! clock (time comes with the entry), no random numbers and no hash order. Whether a message body is in memory or
//! in a file is local to each node, and is not part of that state.
//!
//! The collections are copy-on-write, so cloning a shard for a snapshot copies only pointers.

mod bodies;
mod body_table;
mod delayed;
mod effects;
mod entries;
mod extras;
mod group_queue;
mod invariants;
mod lost_bodies;
mod origins;
mod overflow;
mod qos2;
mod queue;
mod read;
mod receipts;
mod recent_topics;
mod recovery;
mod reshard;
mod retained;
mod retained_copies;
mod retained_order;
mod session;
mod snapshot;
mod split;
mod target_tables;
mod tenant_shares;
mod tenant_storage;
#[cfg(test)]
mod tests;
mod topic_scan;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_schema::shard::{
    DeadlineExceeded, Handoff, OutdatedMap, PredecessorRefused, ProposerRecord, RecoveryNotice, ShardBatch,
    ShardCommand, ShardOutcome, UnknownTargets, shard_command, shard_outcome,
};

pub use bodies::{BodyRef, BodyStore, BodyTotals};
pub use body_table::{AttachedSize, BodyAttacher, BodyDetacher, BodySink};
pub use effects::ShardEffects;
pub use origins::{OriginKey, OriginMark};
pub use queue::{Inbox, InboxEntry, MAX_INBOX_PACKET_ID, packet_id};
pub use read::{PendingHandoff, QueuedMessage};
pub use reshard::Resharded;
pub use retained::{RetainedItem, RetainedPage};
pub use split::ChildShard;
pub use target_tables::target_lists_mut;

use delayed::DelayQueue;
use effects::{done, stale, wrap_outcome};
use origins::HandoffDeduplicator;
use receipts::ReceiptQueue;
use retained_copies::RecentRetainedWrites;
use retained_order::OutdatedRetainedDetector;
use rollcall_schema::ids::{GroupId, LogIndex, LogTime};
use target_tables::TargetTables;
use topics::RetainedTopics;

use crate::batch_history::{BatchHistory as _, BatchPosition};
use crate::page_map::PageMap;
use crate::shard_map::ShardMap;
use crate::sorted_map::SortedMap;

/// One replica's state of a shard: inboxes, retained messages and pending handoffs.
#[derive(Debug, Clone)]
pub struct Shard {
    /// The id of its Raft group, starting at 1.
    group_id: GroupId,
    /// The newest map that a batch has brought.
    map: ShardMap,
    /// The latest recovery that a batch has announced.
    recovery: Option<RecoveryNotice>,
    /// The log time of the last applied entry.
    time: LogTime,
    /// By node id: the node's current epoch, and the numbers and outcomes of its last batches, by which retries are
    /// recognized.
    proposers: BTreeMap<u64, ProposerRecord>,
    /// The targets that the proposers' batches refer to by numbers.
    target_tables: TargetTables,
    /// The inboxes of persistent sessions, by client id.
    inboxes: PageMap<Inbox>,
    /// The messages that inboxes, retained topics and handoffs refer to.
    bodies: BodyStore,
    retained_topics: RetainedTopics,
    /// The QoS 2 messages that other shards have yet to apply, by handoff number. Numbers follow the order of arrival.
    handoffs: SortedMap<u64, Arc<Handoff>>,
    next_handoff_number: u64,
    receipts: ReceiptQueue,
    /// Empty, except in [`crate::delayed::DELAYED_SHARD`].
    delayed: DelayQueue,
    /// Deduplicates handoffs: the QoS 2 messages and wills that other shards and the roster pass to this shard.
    origins: HandoffDeduplicator,
    /// Detects outdated copies of retained messages.
    retained_order: OutdatedRetainedDetector,
    recent_writes: RecentRetainedWrites,
    /// The flag of this name in the batch that is being applied. It is not part of the replicated state.
    accounts_for_groups: bool,
    /// Whether the batch that is being applied says so.
    has_tenants: bool,
}

impl Shard {
    /// Creates an empty shard for a Raft group, whose id is 1 or higher.
    pub fn new(group_id: GroupId) -> Self {
        Shard {
            group_id,
            map: ShardMap::default(),
            recovery: None,
            time: LogTime::NEVER,
            proposers: BTreeMap::new(),
            target_tables: TargetTables::default(),
            inboxes: PageMap::default(),
            bodies: BodyStore::default(),
            retained_topics: RetainedTopics::default(),
            handoffs: SortedMap::default(),
            next_handoff_number: 1,
            receipts: ReceiptQueue::default(),
            delayed: DelayQueue::default(),
            origins: HandoffDeduplicator::default(),
            retained_order: OutdatedRetainedDetector::default(),
            recent_writes: RecentRetainedWrites::default(),
            accounts_for_groups: false,
            has_tenants: false,
        }
    }

    /// Adopts the recovery and the map that a batch announces, and returns the children that the map splits off.
    /// [`Self::apply`] does this too, so call it beforehand only to get the children.
    pub fn prepare_for(&mut self, batch: &ShardBatch) -> Vec<ChildShard> {
        // The recovery comes first, so that the children inherit it.
        if let Some(notice) = &batch.recovery {
            self.adopt_recovery(notice);
        }
        batch.map.as_ref().map_or_else(Vec::new, |map| self.adopt_map(map))
    }

    /// Applies one log entry, and returns its outcomes and side effects.
    ///
    /// `time` is the log time that the leader stamped on the entry. The shard's own time never decreases.
    ///
    /// A batch from an older epoch of its node is stale. A repeated batch changes nothing, and returns the same outcomes
    /// for as long as its node may wait for them.
    pub fn apply(&mut self, index: LogIndex, time: LogTime, batch: &ShardBatch) -> ShardEffects {
        self.prepare_for(batch);
        self.time = self.time.max(time);
        let mut effects = ShardEffects::default();
        let fresh = || ProposerRecord { id: batch.node, epoch: batch.node_epoch, ..ProposerRecord::default() };
        let node = self.proposers.entry(batch.node).or_insert_with(fresh);
        if batch.node_epoch < node.epoch {
            effects.outcomes = batch.commands.iter().map(|_| wrap_outcome(stale())).collect();
            return effects;
        }
        // Batch numbers restart with each epoch of a node.
        if batch.node_epoch > node.epoch {
            *node = fresh();
        }
        match node.position_of(batch.number, batch.in_flight_before) {
            BatchPosition::Next => {}
            BatchPosition::Repeated => {
                effects.outcomes = node.outcomes_of(batch.number).unwrap_or_default().to_vec();
                return effects;
            }
            BatchPosition::Early => return ShardEffects { is_early: true, ..effects },
        }
        // The node did not know of the refusal when it sent this batch, whose commands must not overtake the refused ones.
        let follows_refusal = batch.in_flight_before > 0 && node.last_outcomes.iter().any(must_be_repeated);
        effects.outcomes.reserve_exact(batch.commands.len());
        let is_late = batch.deadline_ms != 0 && self.time > LogTime(batch.deadline_ms);
        // This follows the check for a retry: a batch that was applied before a split must not be routed again.
        let is_misrouted = self.map.splits_since(batch.map_version, self.group_id).next().is_some();
        self.accounts_for_groups = batch.accounts_for_groups;
        self.has_tenants = batch.has_tenants;
        if batch.orders_retained {
            self.retained_order.indexes.rotate_if_due(self.time);
        }
        self.recent_writes.begin_batch(batch, self.time, self.retained_topics.body_ids.len());
        self.target_tables.drop_expired(self.time);
        let unpacked = self.target_tables.unpack(batch, self.time);
        for command in unpacked.as_deref().unwrap_or(&batch.commands) {
            let kind = if is_late && is_client_publish(command) {
                shard_outcome::Kind::DeadlineExceeded(DeadlineExceeded {})
            } else if is_misrouted {
                shard_outcome::Kind::OutdatedMap(OutdatedMap {})
            } else if unpacked.is_none() {
                // All commands are refused, so that they keep their order when they are proposed again.
                shard_outcome::Kind::UnknownTargets(UnknownTargets {})
            } else if follows_refusal {
                shard_outcome::Kind::PredecessorRefused(PredecessorRefused {})
            } else if batch.orders_retained && !self.record_retained_or_reject_outdated(command) {
                done(0)
            } else {
                self.apply_command(command, batch.copies_retained.then_some(index), &mut effects)
            };
            effects.outcomes.push(wrap_outcome(kind));
        }
        self.queue_new_receipts(&mut effects);
        if let Some(node) = self.proposers.get_mut(&batch.node) {
            node.record(batch.number, batch.in_flight_before, &effects.outcomes);
        }
        effects
    }

    /// Records a retained message that the command enqueues. Returns false if the command is an outdated copy and must
    /// be skipped.
    fn record_retained_or_reject_outdated(&mut self, command: &ShardCommand) -> bool {
        match &command.kind {
            Some(shard_command::Kind::Enqueue(copy)) if copy.copy_as_of != 0 => {
                return !self.retained_order.is_outdated(&copy.message, copy.copy_as_of);
            }
            // The topic's shard may give out the log index in this message again.
            Some(shard_command::Kind::Enqueue(enqueue)) if self.is_former_qos2_handoff(enqueue.origin.as_ref()) => {}
            Some(shard_command::Kind::Enqueue(enqueue)) => self.retained_order.record(&enqueue.message),
            Some(shard_command::Kind::ReceiveQos2(receive)) => self.retained_order.record(&receive.message),
            Some(_) | None => {}
        }
        true
    }

    /// `copy_index` is the index of the entry, if its retained messages may be copied to inboxes.
    fn apply_command(
        &mut self,
        command: &ShardCommand,
        copy_index: Option<LogIndex>,
        effects: &mut ShardEffects,
    ) -> shard_outcome::Kind {
        use shard_command::Kind;
        match &command.kind {
            Some(Kind::Open(open)) => self.open(open, effects),
            Some(Kind::Enqueue(enqueue)) => self.enqueue(enqueue, copy_index.is_some(), effects),
            Some(Kind::Acknowledge(acknowledge)) => self.acknowledge(acknowledge, effects),
            Some(Kind::ReceiveQos2(receive)) => self.receive_qos2(receive, effects),
            Some(Kind::CompleteQos2(complete)) => self.complete_qos2(complete),
            Some(Kind::ConfirmHandoffs(confirm)) => self.confirm_handoffs(confirm),
            Some(Kind::Retain(retain)) => self.retain(retain, copy_index, effects),
            Some(Kind::Close(close)) => self.close(close, effects),
            Some(Kind::Sweep(sweep)) => self.sweep(sweep, effects),
            Some(Kind::ForgetOrigins(forget)) => done(self.origins.forget(forget)),
            Some(Kind::TakeFromGroup(take)) => self.take_from_group(take, effects),
            Some(Kind::PurgeGroup(purge)) => self.purge_group(purge),
            Some(Kind::ReleaseClaim(release)) => self.release_claim(release),
            Some(Kind::MoveDeadLetter(letter)) => self.move_dead_letter(letter, effects),
            Some(Kind::RetryDeadLetters(retry)) => self.retry_dead_letters(retry, effects),
            Some(Kind::Cancel(cancel)) => self.cancel(cancel, effects),
            Some(Kind::ConfirmReceipts(confirm)) => self.confirm_receipts(confirm),
            Some(Kind::DiscardBodies(discard)) => self.discard_bodies(discard, effects),
            Some(Kind::Delay(delay)) => self.delay(delay),
            Some(Kind::AdvanceDelayed(advance)) => self.advance_delayed(advance),
            Some(Kind::CancelDelayed(cancel)) => self.cancel_delayed(cancel, effects),
            // A command that is unknown to this version changes nothing.
            None => stale(),
        }
    }

    /// Converts a remaining lifetime to the log time at which it ends.
    fn expiry_time(&self, expires_in_ms: Option<u64>) -> LogTime {
        // Time 0 is reserved for `LogTime::NEVER`.
        expires_in_ms.map_or(LogTime::NEVER, |millis| self.time.after(millis).max(LogTime(1)))
    }

    /// Returns the total size of all message bodies, in memory or in files.
    pub fn body_bytes(&self) -> u64 {
        self.bodies.totals().bytes
    }

    pub fn bodies(&self) -> &BodyStore {
        &self.bodies
    }

    /// Gives access to where the bodies are. The replicated state cannot be changed through it.
    pub fn bodies_mut(&mut self) -> &mut BodyStore {
        &mut self.bodies
    }
}

/// Returns whether the shard has refused a command for a passing reason, so that its node proposes it again.
pub fn must_be_repeated(outcome: &ShardOutcome) -> bool {
    use shard_outcome::Kind;
    matches!(
        outcome.kind,
        Some(Kind::DeadlineExceeded(_) | Kind::OutdatedMap(_) | Kind::UnknownTargets(_) | Kind::PredecessorRefused(_))
    )
}

/// Returns whether the command is a publish that comes directly from a client, and is therefore subject to the batch's
/// deadline.
///
/// Such a publish could overtake newer ones if it were applied late. All other commands are safe at any time, because
/// they only affect the connection epoch or handoff number that they name.
pub fn is_client_publish(command: &ShardCommand) -> bool {
    match &command.kind {
        Some(shard_command::Kind::Enqueue(enqueue)) => enqueue.origin.is_none(),
        Some(shard_command::Kind::Retain(retain)) => retain.origin.is_none(),
        Some(shard_command::Kind::Delay(_)) => true,
        Some(_) | None => false,
    }
}
