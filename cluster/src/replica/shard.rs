//! The local replica of one shard. Applying an entry also completes pending proposals, wakes inbox readers and spills
//! message bodies.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use prost::Message as _;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{Epoch, GroupId, LogIndex, LogTime, NodeEpoch, NodeId, Seq};
use rollcall_schema::node::RetainPredecessor;
use rollcall_schema::shard::{ShardBatch, ShardOutcome, Stale, shard_outcome};
use rollcall_state::inbox::{BodyRef, Shard, ShardEffects};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};

use super::retained_writers::RetainedWriters;
use super::spill::{SpillManager, SpillNamespace, SpillReadGuard};
use crate::node::clock::LogClock;
use crate::replica::progress::ReplicaProgress;
use crate::replica::replicated::{FrozenState, ReplicatedState};

/// How much more than its own size an entry spills. It is applied on a worker thread, which must not block for long.
const MAX_EXTRA_SPILL_BYTES: u64 = 256 << 10;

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
    shard: RwLock<Shard>,
    clock: LogClock,
    roster_clock: Arc<LogClock>,
    /// The index of the last batch that was applied to `shard`. It is written under that lock.
    last_batch_index: AtomicU64,
    spill: Arc<SpillManager>,
    /// This shard's share of `inbox.max_memory`.
    budget_bytes: u64,
    /// Where the spilled bodies are stored. A snapshot changes it, but a body id that was looked up before still means
    /// the same body.
    namespace: Mutex<SpillNamespace>,
    /// Whether the last attempt to spill has failed.
    spill_failed: AtomicBool,
    /// Set when the shard has moved off this node. Nothing is applied after that.
    is_closed: AtomicBool,
    /// The index of the last applied entry.
    applied: watch::Sender<LogIndex>,
    progress: Mutex<ReplicaProgress>,
    listener: Arc<dyn BatchListener>,
    retained_writers: Mutex<RetainedWriters>,
    /// Wakes the reader of each inbox, by client id.
    readers: Mutex<HashMap<Arc<str>, Arc<Notify>>>,
    /// Notified when there may be new handoffs.
    handoffs: Notify,
    /// The sessions that must end because their inboxes have overflowed.
    overflowed: Mutex<Vec<(Arc<str>, Epoch)>>,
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
        spill: Arc<SpillManager>,
        budget_bytes: u64,
        roster_clock: Arc<LogClock>,
    ) -> Arc<Self> {
        Arc::new(ShardReplica {
            shard_id,
            me,
            shard: RwLock::new(Shard::new(shard_id)),
            clock: LogClock::default(),
            roster_clock,
            last_batch_index: AtomicU64::new(0),
            namespace: Mutex::new(spill.new_namespace()),
            spill,
            budget_bytes,
            spill_failed: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            applied: watch::Sender::new(LogIndex(0)),
            progress: Mutex::default(),
            listener,
            retained_writers: Mutex::default(),
            readers: Mutex::default(),
            handoffs: Notify::new(),
            overflowed: Mutex::default(),
        })
    }

    pub fn shard_id(&self) -> GroupId {
        self.shard_id
    }

    /// Read-locks the shard's state. Hold the guard briefly, because no log entry can be applied meanwhile.
    pub fn shard(&self) -> RwLockReadGuard<'_, Shard> {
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
    pub(crate) fn observe_leader(&self, leader_applied: LogIndex, now: BootTime) {
        // The closure's result wakes those that wait for a replica which is behind.
        self.applied.send_if_modified(|applied| {
            let mut progress = self.progress.lock();
            progress.observe(leader_applied, *applied, now);
            !progress.has_caught_up()
        });
    }

    /// Returns whether this replica [keeps up](super::progress) with its leader.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.progress.lock().has_caught_up()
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
        self.applied.send_modify(|_| {});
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

    /// Removes and returns the sessions that must end because their inboxes have overflowed.
    pub(crate) fn take_overflowed(&self) -> Vec<(Arc<str>, Epoch)> {
        std::mem::take(&mut self.overflowed.lock())
    }

    pub(crate) fn record_overflowed(&self, client_id: Arc<str>, incarnation: Epoch) {
        self.overflowed.lock().push((client_id, incarnation));
    }

    /// Returns a message body from memory or from the spill store. Fails with `NotFound` if it was removed after it was
    /// looked up.
    pub(crate) fn load_body(&self, body: BodyRef) -> io::Result<Bytes> {
        match body {
            BodyRef::Memory(bytes) => Ok(bytes),
            BodyRef::Spilled(id) => self.spill.get(self.namespace(), id),
        }
    }

    fn namespace(&self) -> SpillNamespace {
        *self.namespace.lock()
    }

    /// Returns the stored outcomes of an applied batch. If it is no longer its node's last batch, a later epoch has
    /// superseded it, and all outcomes are `Stale`.
    pub(crate) fn outcomes_of(&self, batch: &ShardBatch) -> Vec<ShardOutcome> {
        match self.shard().last_outcomes(batch.node) {
            Some((epoch, number, outcomes)) if (epoch, number) == (batch.node_epoch, batch.number) => outcomes.to_vec(),
            Some(_) | None => {
                let stale = || ShardOutcome { kind: Some(shard_outcome::Kind::Stale(Stale {})) };
                batch.commands.iter().map(|_| stale()).collect()
            }
        }
    }

    /// Returns the retained messages that those in `batch` must be delivered after, if it is its node's last batch.
    pub(crate) fn predecessors(&self, batch: &ShardBatch) -> Vec<RetainPredecessor> {
        self.retained_writers.lock().predecessors(batch.node(), batch.node_epoch(), batch.number).to_vec()
    }

    fn apply_effects(&self, effects: &ShardEffects) {
        {
            let readers = self.readers.lock();
            let waiting = effects.woken_inboxes.iter().filter_map(|client_id| readers.get(client_id));
            waiting.for_each(|filled| filled.notify_one());
        }
        if effects.has_new_handoffs {
            self.handoffs.notify_one();
        }
        for (client_id, incarnation) in &effects.overflowed_sessions {
            self.record_overflowed(client_id.clone(), *incarnation);
        }
        self.spill.release(self.namespace(), &effects.freed_spilled_bodies);
    }

    /// Returns the oldest bodies that must be spilled for `shard` to be within its memory budget, but at most about
    /// `max_bytes` of them.
    fn excess_bodies(&self, shard: &Shard, max_bytes: u64) -> Vec<(u64, Bytes)> {
        // The index cannot be spilled, so it reduces the budget for bodies. But the newest bodies keep a quarter, or
        // every live message would be written to disk and read back.
        let budget = self.budget_bytes.saturating_sub(shard.index_memory_bytes()).max(self.budget_bytes / 4);
        match shard.body_memory_bytes().saturating_sub(budget) {
            0 => Vec::new(),
            excess_bytes => shard.spill_candidates(max_bytes.min(excess_bytes + budget / 16)),
        }
    }

    /// Spills bodies, and then calls `mark_spilled` to drop them from memory. The shard must not be locked during the
    /// write, because that would block every thread that reads it.
    fn spill_bodies(
        &self,
        namespace: SpillNamespace,
        bodies: &[(u64, Bytes)],
        mark_spilled: impl FnOnce(&[u64]) -> Vec<u64>,
    ) {
        if !bodies.is_empty() && self.try_spill(namespace, bodies) {
            let ids: Vec<u64> = bodies.iter().map(|(id, _)| *id).collect();
            let gone = mark_spilled(&ids);
            self.spill.release(namespace, &gone);
        }
    }

    /// Writes bodies to the spill store, and returns whether that worked. If not, they stay in memory. Only the first
    /// failure in a row is logged, because disk problems are reported elsewhere.
    fn try_spill(&self, namespace: SpillNamespace, bodies: &[(u64, Bytes)]) -> bool {
        let result = self.spill.put(namespace, bodies);
        let failed_before = self.spill_failed.swap(result.is_err(), Ordering::Relaxed);
        if let Err(error) = &result
            && !failed_before
        {
            tracing::error!(shard = self.shard_id.0, %error, "failed to spill messages; keeping them in memory");
        }
        result.is_ok()
    }
}

impl ReplicatedState for ShardReplica {
    fn apply(&self, index: LogIndex, time: LogTime, batch: &Bytes) -> io::Result<()> {
        let max_spill_bytes = batch.len() as u64 + MAX_EXTRA_SPILL_BYTES;
        let batch = ShardBatch::decode(batch.clone()).map_err(io::Error::other)?;
        let (effects, excess) = {
            let mut shard = self.shard.write();
            self.last_batch_index.store(index.0, Ordering::Release);
            let effects = shard.apply(time, &batch);
            self.clock.observe(shard.time());
            (effects, self.excess_bodies(&shard, max_spill_bytes))
        };
        self.spill_bodies(self.namespace(), &excess, |ids| self.shard.write().mark_spilled(ids));
        self.apply_effects(&effects);
        if effects.has_undelivered() {
            self.listener.on_undelivered(batch.node(), batch.node_epoch(), &effects);
        }
        let mut retained_writers = self.retained_writers.lock();
        if !effects.retained_changes.is_empty() {
            retained_writers.record_batch((batch.node(), batch.node_epoch(), batch.number), &effects.retained_changes);
        }
        if batch.node() == self.me {
            let predecessors = retained_writers.predecessors(batch.node(), batch.node_epoch(), batch.number);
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

    fn check_invariants(&self) {
        self.shard().check_invariants();
    }

    fn freeze(self: Arc<Self>) -> Box<dyn FrozenState> {
        // Take the guard first, so that bodies which are freed after the copy stay readable.
        let read_guard = self.spill.read_guard();
        let shard = self.shard().clone();
        Box::new(FrozenShard { shard, namespace: self.namespace(), spill: self.spill.clone(), _read_guard: read_guard })
    }

    fn restore(&self, mut reader: &mut dyn Read, index: LogIndex) -> io::Result<()> {
        let namespace = self.spill.new_namespace();
        // The state that is being replaced stays in memory until the new one is complete.
        let free_bytes = self.budget_bytes.saturating_sub(self.shard().body_memory_bytes()).max(self.budget_bytes / 8);
        let shard = Shard::read_spilling(&mut reader, free_bytes, &mut |bodies| self.try_spill(namespace, bodies));
        let read = shard.map_err(io::Error::other).and_then(|shard| {
            io::copy(reader, &mut io::sink())?;
            Ok(shard)
        });
        let mut shard = read.inspect_err(|_| self.spill.remove_namespace(namespace))?;
        // The size of the index is known only now. This thread may block, unlike the one that applies the next entry.
        let excess = self.excess_bodies(&shard, u64::MAX);
        self.spill_bodies(namespace, &excess, |ids| shard.mark_spilled(ids));
        let old = {
            let mut current = self.shard.write();
            self.last_batch_index.store(index.0, Ordering::Release);
            *current = shard;
            self.clock.observe(current.time());
            std::mem::replace(&mut *self.namespace.lock(), namespace)
        };
        self.spill.remove_namespace(old);
        // The snapshot may include this node's batch in flight.
        if let Some((epoch, number, outcomes)) = self.shard().last_outcomes(self.me.0) {
            self.listener.on_batch_applied(NodeEpoch(epoch), number, index, outcomes, &[]);
        }
        self.readers.lock().values().for_each(|filled| filled.notify_one());
        self.handoffs.notify_one();
        self.mark_applied(index);
        Ok(())
    }
}

impl Drop for ShardReplica {
    fn drop(&mut self) {
        self.spill.remove_namespace(self.namespace());
    }
}

/// A copy of a shard for a snapshot or a backup.
struct FrozenShard {
    shard: Shard,
    namespace: SpillNamespace,
    spill: Arc<SpillManager>,
    /// Keeps the spilled bodies readable while this copy exists.
    _read_guard: SpillReadGuard,
}

impl FrozenState for FrozenShard {
    /// Returns 0, because shards generate no events.
    fn seq(&self) -> Seq {
        Seq(0)
    }

    fn write_to(&self, mut out: &mut dyn Write) -> io::Result<()> {
        self.shard.write_to(&mut out, &|id| self.spill.get(self.namespace, id))
    }

    fn write_fingerprint(&self, mut out: &mut dyn Write) -> io::Result<()> {
        self.shard.write_without_bodies_to(&mut out)
    }
}

#[cfg(test)]
mod tests;
