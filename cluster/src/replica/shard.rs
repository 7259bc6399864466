//! The local replica of one shard. Applying an entry also completes pending proposals and wakes inbox readers.

mod bodies;
pub(crate) mod children;
mod compaction;
mod frozen;
mod rate;
mod repair;

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{Epoch, GroupId, LogIndex, LogTime, NodeEpoch, NodeId};
use rollcall_schema::node::RetainPredecessor;
use rollcall_schema::shard::{ShardBatch, ShardOutcome, Stale, shard_outcome};
use rollcall_state::batch_history::{BatchHistory as _, BatchPosition};
use rollcall_state::inbox::{Shard, ShardEffects};
use rollcall_storage::{BodyFileRef, BodyFileSet};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};

use super::body_storage::BodyStorage;
use super::retained_writers::RetainedWriters;
use crate::node::clock::LogClock;
use crate::replica::progress::ReplicaProgress;
use crate::replica::replicated::{FrozenState, MemoryPressure, ReplicatedState, SnapshotCost};
use crate::replica::state_lock::{StateLock, StateReadGuard};
use bodies::ReplicaBodies;
use children::PendingChildren;
use frozen::FrozenShard;
use rate::StoreRate;

/// How much log a packed target counts as. It takes almost none, so a restart could otherwise replay billions.
const LOG_BYTES_PER_PACKED_TARGET: u64 = 16;

/// Receives the results of the batches that a shard replica applies.
pub(crate) trait BatchListener: Send + Sync + 'static {
    /// Called when this node's batch `number` has been applied at `index`. `predecessors` are the retained messages
    /// that its own must be delivered after.
    fn on_batch_applied(
        &self,
        epoch: NodeEpoch,
        number: u64,
        index: LogIndex,
        outcomes: &[ShardOutcome],
        predecessors: &[RetainPredecessor],
    );

    /// Called when a batch of any node has removed messages that were not delivered.
    ///
    /// It is also called when the log is replayed after a restart, with an old `epoch`. Those messages were counted
    /// before.
    fn on_undelivered(&self, proposer: NodeId, epoch: NodeEpoch, effects: &ShardEffects);
}

/// The local copy of one shard's inboxes and retained messages.
pub struct ShardReplica {
    shard_id: GroupId,
    me: NodeId,
    shard: StateLock<Shard>,
    clock: LogClock,
    roster_clock: Arc<LogClock>,
    /// The index of the last batch that was applied to `shard`. It is written under that lock.
    last_batch_index: AtomicU64,
    bodies: ReplicaBodies,
    /// A child is added under the write lock of `shard`.
    children: Mutex<PendingChildren>,
    rate: Mutex<StoreRate>,
    /// How many packed targets have been applied since the last snapshot.
    packed_target_count: AtomicU64,
    /// Set when the shard has moved off this node. Nothing is applied after that.
    is_closed: AtomicBool,
    /// Set while the replica refuses its leader's entries, because the disk has no room for them.
    is_paused: AtomicBool,
    /// Set when the leader's snapshot fits on the disk only without this replica.
    needs_replacement: AtomicBool,
    /// The index of the last applied entry.
    applied: watch::Sender<LogIndex>,
    progress: Mutex<ReplicaProgress>,
    listener: Arc<dyn BatchListener>,
    retained_writers: Mutex<RetainedWriters>,
    /// Wakes the reader of each inbox, by client id.
    readers: Mutex<HashMap<Arc<str>, Arc<Notify>>>,
    /// Notified when there may be new handoffs.
    handoffs: Notify,
    /// Notified when there may be new receipts.
    receipts: Notify,
    /// The sessions that must end because their inboxes have overflowed.
    overflowed: Mutex<VecDeque<(Arc<str>, Epoch)>>,
}

/// A reader's subscription to new messages in one inbox. Only the latest one for an inbox is notified.
pub(crate) struct InboxWatch {
    replica: Arc<ShardReplica>,
    client_id: Arc<str>,
    filled: Arc<Notify>,
}

impl InboxWatch {
    /// Waits until the inbox may have received messages since the last call.
    pub(crate) async fn changed(&self) {
        self.filled.notified().await;
    }
}

impl Drop for InboxWatch {
    fn drop(&mut self) {
        let mut readers = self.replica.readers.lock();
        if readers.get(&self.client_id).is_some_and(|filled| Arc::ptr_eq(filled, &self.filled)) {
            readers.remove(&self.client_id);
        }
    }
}

impl ShardReplica {
    pub(crate) fn new(
        shard_id: GroupId,
        me: NodeId,
        listener: Arc<dyn BatchListener>,
        storage: Arc<BodyStorage>,
        budget_bytes: u64,
        roster_clock: Arc<LogClock>,
    ) -> Arc<Self> {
        Arc::new(ShardReplica {
            shard_id,
            me,
            shard: StateLock::new(Shard::new(shard_id)),
            clock: LogClock::default(),
            roster_clock,
            last_batch_index: AtomicU64::new(0),
            bodies: ReplicaBodies::new(storage, budget_bytes),
            children: Mutex::default(),
            rate: Mutex::default(),
            packed_target_count: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
            needs_replacement: AtomicBool::new(false),
            applied: watch::Sender::new(LogIndex(0)),
            progress: Mutex::default(),
            listener,
            retained_writers: Mutex::default(),
            readers: Mutex::default(),
            handoffs: Notify::new(),
            receipts: Notify::new(),
            overflowed: Mutex::default(),
        })
    }

    pub fn shard_id(&self) -> GroupId {
        self.shard_id
    }

    /// Read-locks the shard's state. Hold the guard briefly, because no log entry can be applied meanwhile.
    pub fn shard(&self) -> StateReadGuard<'_, Shard> {
        self.shard.read()
    }

    /// Watches the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    /// Waits until the entry at `index` is applied. Returns false if the replica was closed, since it may then never
    /// catch up.
    pub async fn wait_applied(&self, index: LogIndex) -> bool {
        // The channel never closes, because `self` holds the sender.
        let _ = self.applied().wait_for(|applied| *applied >= index || self.is_closed()).await;
        !self.is_closed()
    }

    /// Like [`Self::wait_applied`], but also returns false if this replica has not caught up. Read another one then.
    pub(crate) async fn wait_until_readable(&self, index: LogIndex) -> bool {
        // The proposer of a batch gets its outcome before the entry is marked as applied.
        let has_entry =
            |applied: &LogIndex| *applied >= index || self.last_batch_index.load(Ordering::Acquire) >= index.0;
        let mut applied = self.applied();
        let waiting = applied.wait_for(|applied| has_entry(applied) || self.is_closed() || !self.has_caught_up());
        waiting.await.is_ok_and(|applied| has_entry(&applied)) && !self.is_closed()
    }

    /// Records how far the leader, which may be this replica, has applied the log.
    pub(crate) fn observe_leader(&self, leader_applied: LogIndex, now: BootTime, heartbeat_interval: Duration) {
        // The closure's result wakes those that wait for a replica which is behind.
        self.applied.send_if_modified(|applied| {
            let mut progress = self.progress.lock();
            progress.observe(leader_applied, *applied, now, heartbeat_interval);
            !progress.has_caught_up()
        });
    }

    /// Returns whether this replica [keeps up](super::progress) with its leader.
    pub(crate) fn has_caught_up(&self) -> bool {
        !self.is_paused() && self.progress.lock().has_caught_up()
    }

    /// Updates [`Self::messages_per_second`]. What a replica applies while it catches up does not count.
    pub(crate) fn sample_rate(&self, now: BootTime) {
        let total = self.shard().bodies().next_id();
        if self.has_caught_up() {
            self.rate.lock().sample(total, now)
        } else {
            *self.rate.lock() = StoreRate::default()
        }
    }

    pub(crate) fn messages_per_second(&self) -> u64 {
        self.rate.lock().per_second
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Acquire)
    }

    /// Records whether the replica refuses entries. If so, its readers are woken so that they switch to another one.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        if self.is_paused.swap(is_paused, Ordering::AcqRel) == is_paused {
            return;
        }
        if is_paused {
            tracing::warn!(shard = self.shard_id.0, "pausing shard replica for lack of disk space");
            self.applied.send_modify(|_| {});
            self.wake_all_readers();
        } else {
            tracing::info!(shard = self.shard_id.0, "resuming shard replica");
        }
    }

    /// Asks for this replica to be replaced by an empty one, which has room for the leader's snapshot.
    pub(crate) fn request_replacement(&self) {
        self.needs_replacement.store(true, Ordering::Release);
    }

    /// Returns whether a replacement has been requested since the last call, and the replica is still paused.
    pub(crate) fn take_replacement_request(&self) -> bool {
        self.needs_replacement.swap(false, Ordering::AcqRel) && self.is_paused()
    }

    pub(crate) fn leader_observed_at(&self) -> Option<BootTime> {
        self.progress.lock().observed_at()
    }

    pub(crate) fn behind_since(&self) -> Option<BootTime> {
        self.progress.lock().behind_since()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Marks the replica as removed from this node, and wakes its readers so that they switch to another one.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.set_file_claims(Vec::new());
        self.applied.send_modify(|_| {});
        self.wake_all_readers();
    }

    fn wake_all_readers(&self) {
        self.readers.lock().values().for_each(|filled| filled.notify_one());
    }

    /// Returns the shard's current log time.
    pub(crate) fn log_time_now(&self) -> LogTime {
        // After the whole cluster was down, only the roster's time includes the downtime, until the shard's next entry.
        self.clock.now().max(self.roster_clock.now())
    }

    /// Subscribes to new messages in a client's inbox, replacing any earlier subscriber.
    pub(crate) fn watch_inbox(self: &Arc<Self>, client_id: &Arc<str>) -> InboxWatch {
        let filled = Arc::new(Notify::new());
        self.readers.lock().insert(client_id.clone(), filled.clone());
        InboxWatch { replica: self.clone(), client_id: client_id.clone(), filled }
    }

    /// Waits until there may be new handoffs, including any that came since the last call.
    pub(crate) fn handoffs_changed(&self) -> Notified<'_> {
        self.handoffs.notified()
    }

    /// The same for receipts.
    pub(crate) fn receipts_changed(&self) -> Notified<'_> {
        self.receipts.notified()
    }

    /// Returns the oldest of the sessions that must end because their inboxes have overflowed.
    pub(crate) fn first_overflowed(&self) -> Option<(Arc<str>, Epoch)> {
        self.overflowed.lock().front().cloned()
    }

    /// Removes the session that [`Self::first_overflowed`] has returned. Only the shard's cleanup task may call it.
    pub(crate) fn remove_first_overflowed(&self) {
        self.overflowed.lock().pop_front();
    }

    /// Returns the stored outcomes of a batch that is in the log, or `None` if it has overtaken its predecessor. If the shard
    /// has forgotten them, a later epoch has superseded the batch, and all outcomes are `Stale`.
    pub(crate) fn outcomes_of(&self, batch: &ShardBatch) -> Option<Vec<ShardOutcome>> {
        let shard = self.shard();
        let proposer = shard.proposer(batch.node).filter(|proposer| proposer.epoch == batch.node_epoch);
        if proposer.is_some_and(|proposer| proposer.position_of(batch.number, 0) != BatchPosition::Repeated) {
            return None;
        }
        let all_stale =
            || vec![ShardOutcome { kind: Some(shard_outcome::Kind::Stale(Stale {})) }; batch.commands.len()];
        Some(proposer.and_then(|proposer| proposer.outcomes_of(batch.number)).map_or_else(all_stale, <[_]>::to_vec))
    }

    /// Returns the index at which a recent batch has retained messages, and those that they must be delivered after.
    pub(crate) fn retained_order_of(&self, batch: &ShardBatch) -> Option<(LogIndex, Vec<RetainPredecessor>)> {
        let writers = self.retained_writers.lock();
        let known = writers.batch(batch.node(), (batch.node_epoch(), batch.number))?;
        Some((known.index, known.predecessors.clone()))
    }

    fn apply_effects(&self, effects: &ShardEffects) {
        {
            let readers = self.readers.lock();
            let waiting = effects.woken_inboxes.iter().filter_map(|client_id| readers.get(client_id));
            waiting.for_each(|filled| filled.notify_one());
        }
        if effects.has_new_receipts {
            self.receipts.notify_one();
        }
        if effects.has_new_handoffs {
            self.handoffs.notify_one();
        }
        for (client_id, incarnation) in &effects.overflowed_sessions {
            self.overflowed.lock().push_back((client_id.clone(), *incarnation));
        }
    }

    /// Replaces the state by that of a snapshot at `index`, once the rest of `reader` has shown that it is intact.
    fn install(&self, shard: Shard, files: BodyFileSet, reader: &mut dyn Read, index: LogIndex) -> io::Result<()> {
        io::copy(reader, &mut io::sink())?;
        self.claim_files(&shard, &files);
        {
            let mut current = self.shard.write();
            self.last_batch_index.store(index.0, Ordering::Release);
            *current = shard;
            self.clock.observe(current.time());
            self.bodies.replace_files(&mut current, files, 0);
        }
        self.bodies.kept_garbage_bytes.store(0, Ordering::Relaxed);
        // The size of the index is known only now.
        self.spill_excess();
        // The snapshot may include this node's batches in flight.
        let proposer = self.shard().proposer(self.me.0).cloned().unwrap_or_default();
        for (number, outcomes) in proposer.batches() {
            self.listener.on_batch_applied(NodeEpoch(proposer.epoch), number, index, outcomes, &[]);
        }
        self.wake_all_readers();
        self.handoffs.notify_one();
        self.mark_applied(index);
        Ok(())
    }
}

impl ReplicatedState for ShardReplica {
    fn apply(&self, index: LogIndex, time: LogTime, batch: &Bytes) -> io::Result<()> {
        let batch = ShardBatch::decode(batch.clone()).map_err(io::Error::other)?;
        if let Some(packed) = &batch.packed_targets {
            let lengths = packed.lists.iter().flat_map(|list| &list.lengths);
            self.packed_target_count.fetch_add(lengths.copied().map(u64::from).sum(), Ordering::Relaxed);
        }
        let effects = {
            let mut shard = self.shard.write();
            self.last_batch_index.store(index.0, Ordering::Release);
            self.add_children(shard.prepare_for(&batch), index);
            let effects = shard.apply(index, time, &batch);
            self.clock.observe(shard.time());
            self.bodies.evict(&mut shard);
            effects
        };
        self.apply_effects(&effects);
        if effects.has_undelivered() {
            self.listener.on_undelivered(batch.node(), batch.node_epoch(), &effects);
        }
        let mut retained_writers = self.retained_writers.lock();
        if !effects.retained_changes.is_empty() {
            retained_writers.record_batch(
                (batch.node(), batch.node_epoch(), batch.number),
                index,
                &effects.retained_changes,
            );
        }
        if batch.node() == self.me && !effects.is_early {
            let retaining = retained_writers.batch(self.me, (batch.node_epoch(), batch.number));
            let predecessors = retaining.map_or(&[][..], |retaining| &retaining.predecessors);
            self.listener.on_batch_applied(batch.node_epoch(), batch.number, index, &effects.outcomes, predecessors);
        }
        Ok(())
    }

    fn mark_applied(&self, index: LogIndex) {
        self.applied.send_replace(index);
    }

    fn last_batch_index(&self) -> LogIndex {
        LogIndex(self.last_batch_index.load(Ordering::Acquire))
    }

    fn time(&self) -> LogTime {
        self.shard().time()
    }

    fn clock(&self) -> &LogClock {
        &self.clock
    }

    fn estimated_snapshot_bytes(&self) -> u64 {
        self.shard().body_bytes()
    }

    fn snapshot_cost(&self) -> SnapshotCost {
        let extra_log_bytes = self.packed_target_count.load(Ordering::Relaxed) * LOG_BYTES_PER_PACKED_TARGET;
        SnapshotCost { extra_log_bytes, ..self.estimate_snapshot_cost() }
    }

    fn memory_pressure(&self) -> MemoryPressure {
        self.memory_excess().0
    }

    fn spill(&self) {
        self.spill_excess();
    }

    fn set_spilling(&self, is_spilling: bool) {
        self.bodies.storage.spills.set_spilling(self.shard_id, is_spilling);
    }

    fn check_invariants(&self) {
        self.shard().check_invariants();
    }

    fn freeze(self: Arc<Self>) -> Box<dyn FrozenState> {
        Box::new(FrozenShard::new(self))
    }

    fn restore(&self, reader: &mut dyn Read, index: LogIndex) -> io::Result<()> {
        let (shard, files) = self.read_self_contained(reader)?;
        self.bodies.inline_bytes.store(shard.body_bytes(), Ordering::Relaxed);
        self.install(shard, files, reader, index)
    }

    fn restore_detached(&self, mut reader: &mut dyn Read, files: &[BodyFileRef], index: LogIndex) -> io::Result<()> {
        let files = self.bodies.storage.store.set_of(files)?;
        let shard = Shard::read_detached(&mut reader)?;
        self.bodies.inline_bytes.store(0, Ordering::Relaxed);
        self.install(shard, files, reader, index)
    }
}

#[cfg(test)]
mod tests;
