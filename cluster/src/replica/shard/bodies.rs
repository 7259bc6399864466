//! Where a shard replica keeps its message bodies: the newest in memory, and the others in files.
//!
//! Every saved body of the current state is in the current files. Whoever changes them holds the group's
//! [file lock](crate::consensus::raft::machine::RaftGroupStateMachine), so they never change between the moment at which a
//! state is frozen for a snapshot and the moment at which its bodies are saved.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_schema::node::BodyRange;
use rollcall_state::inbox::{BodyRef, BodyStore, BodyTotals, Shard};
use rollcall_storage::{BODY_OVERHEAD_BYTES, BodyFile, BodyFileSet, WritePace};
use rollcall_util::clock::boottime;

use super::ShardReplica;
use super::compaction::CompactionPolicy;
use super::repair::PartialRepairs;
use crate::node::payload_pool::PayloadPool;
use crate::replica::body_storage::BodyStorage;
use crate::replica::replicated::{MemoryPressure, SnapshotCost};
use crate::replica::shared_files::FileClaim;
use crate::replica::snapshot_import::BodyImport;

/// A spill writes at most this much more than it must. Publishers are held back meanwhile.
const MAX_EXTRA_SPILL_BYTES: u64 = 4 << 20;
/// The pause after a spill has failed.
const SPILL_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The usual size of a queued message in a detached snapshot.
const SNAPSHOT_BYTES_PER_BODY: u64 = 4;
/// The usual size of an inbox in a snapshot, without its queue.
const SNAPSHOT_BYTES_PER_INBOX: u64 = 64;
/// The usual size of a delayed message in a snapshot, without its body.
const SNAPSHOT_BYTES_PER_DELAYED: u64 = 20;
/// Between two snapshots, the log grows by at least this much per stored body. So scanning them all for a snapshot costs
/// each new message about the same, however large the backlog is.
const MIN_LOG_BYTES_PER_BODY: u64 = 48;

/// The files of one shard replica, and its limit on memory.
pub(super) struct ReplicaBodies {
    pub storage: Arc<BodyStorage>,
    /// This shard's share of `inbox.max_memory`.
    budget_bytes: AtomicU64,
    /// Replaced only under the shard's write lock.
    files: Mutex<BodyFileSet>,
    /// The garbage that the last compaction has left in the files.
    pub kept_garbage_bytes: AtomicU64,
    /// The size of the bodies that the latest snapshot contains itself, as one of format 1 does.
    pub inline_bytes: AtomicU64,
    /// When the last spill has failed, unless one has succeeded since.
    spill_failed_at: Mutex<Option<BootTime>>,
    pub partial_repairs: Mutex<PartialRepairs>,
}

impl ReplicaBodies {
    pub fn new(storage: Arc<BodyStorage>, budget_bytes: u64) -> ReplicaBodies {
        ReplicaBodies {
            files: Mutex::new(storage.store.empty_set()),
            storage,
            budget_bytes: AtomicU64::new(budget_bytes),
            kept_garbage_bytes: AtomicU64::new(0),
            inline_bytes: AtomicU64::new(0),
            spill_failed_at: Mutex::default(),
            partial_repairs: Mutex::default(),
        }
    }

    fn budget_bytes(&self) -> u64 {
        self.budget_bytes.load(Ordering::Relaxed)
    }

    pub fn files(&self) -> BodyFileSet {
        self.files.lock().clone()
    }

    /// Returns the memory that the bytes of the bodies may take.
    fn max_memory_bytes(&self, bodies: &BodyStore) -> u64 {
        // The index cannot be evicted, so it reduces the budget. But the newest bodies keep a quarter, or every live message
        // would be written to a file and read back. Another quarter is for the evicted bodies that the allocator has not
        // returned to the system yet.
        let quarter = self.budget_bytes() / 4;
        self.budget_bytes().saturating_sub(bodies.index_memory_bytes()).clamp(quarter, 3 * quarter)
    }

    /// Evicts saved bodies until the bodies take half of their memory, or only unsaved ones are left. The other half is for
    /// bursts, and for the bodies that a snapshot in progress keeps after they were freed.
    pub fn evict(&self, shard: &mut Shard) {
        let max_memory_bytes = self.max_memory_bytes(shard.bodies()) / 2;
        match shard.bodies_mut().evict(max_memory_bytes) {
            0 => {}
            count => self.storage.evicted.increment(count),
        }
    }

    /// Makes `files` the current ones. They must have every body of `shard` below `end_of_saved`.
    pub fn replace_files(&self, shard: &mut Shard, files: BodyFileSet, end_of_saved: u64) {
        *self.files.lock() = files;
        shard.bodies_mut().mark_saved(end_of_saved);
        self.evict(shard);
    }

    pub fn compaction_policy(&self, bodies: &BodyStore) -> CompactionPolicy {
        let disk = &self.storage.disk;
        CompactionPolicy {
            file_bytes: self.file_bytes(bodies),
            is_disk_low: disk.is_low(),
            spare_bytes: disk.spare_bytes(),
        }
    }

    pub fn file_bytes(&self, bodies: &BodyStore) -> u64 {
        self.storage.file_bytes(bodies.totals().bytes)
    }

    /// Returns `files` with those for the body ids `ids` replaced by new ones that have only the live bodies. `supplied`
    /// has the bodies that cannot be read from the old files.
    pub fn rewrite(
        &self,
        files: &BodyFileSet,
        bodies: &BodyStore,
        ids: Range<u64>,
        supplied: &BTreeMap<u64, Bytes>,
    ) -> io::Result<BodyFileSet> {
        tracing::debug!(?ids, "rewriting body files");
        let mut reader = files.reader();
        let mut others = files.clone();
        others.remove(ids.clone());
        let mut writer = others.writer(self.file_bytes(bodies));
        for (id, _) in bodies.sizes_in(ids) {
            let body = supplied.get(&id).cloned().map_or_else(|| reader.read(id), Ok)?;
            writer.append(id, &body)?;
        }
        writer.finish()
    }
}

/// Returns the space that bodies take in files.
pub(super) fn disk_bytes(bodies: BodyTotals) -> u64 {
    bodies.bytes + bodies.count * BODY_OVERHEAD_BYTES
}

/// Returns how much of a file is needed, if it covers the body ids `ids`.
pub(super) fn claim_on(file: &BodyFile, ids: Range<u64>, bodies: &BodyStore) -> FileClaim {
    let live_bytes = disk_bytes(bodies.sizes_in(ids).map(|(_, len)| len).collect());
    FileClaim { file_id: file.id(), content_bytes: file.content_bytes(), live_bytes }
}

impl ShardReplica {
    /// Returns a message body from memory or from its file.
    ///
    /// # Errors
    /// `NotFound` if it was removed after it was looked up. `InvalidData` if its file is damaged, which starts the repair.
    pub(crate) fn load_body(&self, body: BodyRef) -> io::Result<Bytes> {
        let id = match body {
            BodyRef::Memory(bytes) => return Ok(bytes),
            BodyRef::Spilled(id) => id,
        };
        // The body may have been freed since, or brought into memory by a snapshot. The files may then lack it, and asking
        // them for it would mark one as damaged.
        let shard = self.shard();
        if let BodyRef::Memory(bytes) = shard.bodies().to_ref(id) {
            return Ok(bytes);
        }
        let files = shard.bodies().contains(id).then(|| self.bodies.files());
        drop(shard);
        let read = files.ok_or(io::ErrorKind::NotFound)?.read(id);
        let read = read.or_else(|error| self.bodies.partial_repairs.lock().fetched_body(id).ok_or(error));
        read.inspect_err(|error| self.bodies.storage.report_read_error(error))
    }

    pub(crate) fn payload_pool(&self) -> &PayloadPool {
        &self.bodies.storage.payloads
    }

    /// Returns the memory of the bodies and their index.
    pub(crate) fn message_memory_bytes(&self) -> u64 {
        let shard = self.shard();
        let index_bytes = shard.bodies().index_memory_bytes() + shard.delayed_index_bytes();
        shard.bodies().memory_totals().memory_bytes() + index_bytes
    }

    /// Changes this shard's share of `inbox.max_memory`, which a split lowers.
    pub(crate) fn set_budget(&self, budget_bytes: u64) {
        if self.bodies.budget_bytes.swap(budget_bytes, Ordering::Relaxed) > budget_bytes {
            self.bodies.evict(&mut self.shard.write());
        }
    }

    /// Frees the memory of the bodies that are also in files.
    pub(crate) fn evict_saved_bodies(&self) {
        self.bodies.storage.evicted.increment(self.shard.write().bodies_mut().evict(0));
    }

    /// Returns a consistent view of the bodies and their files, in which only the unsaved bodies are in memory.
    pub(super) fn clone_with_files(&self) -> (Shard, BodyFileSet) {
        let current = self.shard();
        let files = self.bodies.files();
        let mut shard = current.clone();
        drop(current);
        shard.bodies_mut().evict_all_saved();
        (shard, files)
    }

    /// Returns the memory pressure, and by how much the unsaved bodies exceed the size at which a spill begins. The pressure
    /// counts as low just after a spill has failed.
    pub(super) fn memory_excess(&self) -> (MemoryPressure, u64) {
        let shard = self.shard();
        let unsaved_bytes = shard.bodies().unsaved_totals().memory_bytes();
        let max_bytes = self.bodies.max_memory_bytes(shard.bodies());
        // The last quarter is for what is in flight already, and for the publishers that are not held back.
        let excess_bytes = unsaved_bytes.saturating_sub(max_bytes - max_bytes / 4);
        let may_retry = || self.bodies.spill_failed_at.lock().is_none_or(|at| boottime() >= at + SPILL_RETRY_INTERVAL);
        if excess_bytes == 0 || !may_retry() {
            (MemoryPressure::Low, 0)
        } else if unsaved_bytes <= max_bytes {
            (MemoryPressure::High, excess_bytes)
        } else {
            (MemoryPressure::Exceeded, excess_bytes)
        }
    }

    /// Returns how fast new bodies should be written to files now.
    pub(super) fn write_pace(&self) -> WritePace {
        if self.bodies.storage.spills.is_spilling(self.shard_id) { WritePace::Urgent } else { WritePace::Background }
    }

    /// Saves and evicts the oldest bodies, unless the memory pressure is low.
    pub(super) fn spill_excess(&self) {
        let (_, excess_bytes @ 1..) = self.memory_excess() else { return };
        let extra_bytes = MAX_EXTRA_SPILL_BYTES.min(self.bodies.budget_bytes() / 8);
        let oldest = self.shard().bodies().oldest_unsaved(excess_bytes + extra_bytes);
        if let Some((last_id, _)) = oldest.last()
            && let Some(files) = self.try_spill(&self.bodies.files(), &oldest)
        {
            // Entries that were applied meanwhile have only added bodies with higher ids, or freed some.
            self.bodies.replace_files(&mut self.shard.write(), files, last_id + 1);
        }
    }

    /// Returns `files` with `bodies` added, unless the disk fails or is almost full. Only the first failure in a row is
    /// logged, because disk problems are reported elsewhere.
    fn try_spill(&self, files: &BodyFileSet, bodies: &[(u64, Bytes)]) -> Option<BodyFileSet> {
        let write = || {
            if !self.bodies.storage.disk.try_reserve(disk_bytes(bodies.iter().map(|(_, body)| body.len()).collect())) {
                return Err(io::Error::from(io::ErrorKind::StorageFull));
            }
            let mut writer = files.writer(self.bodies.storage.file_bytes(files.content_bytes()));
            writer.set_pace(self.write_pace());
            bodies.iter().try_for_each(|(id, body)| writer.append(*id, body))?;
            writer.finish()
        };
        let written = write();
        let failed_before =
            std::mem::replace(&mut *self.bodies.spill_failed_at.lock(), written.is_err().then(boottime));
        if let (Err(error), None) = (&written, failed_before) {
            tracing::error!(shard = self.shard_id.0, %error, "failed to spill messages; keeping them in memory");
        }
        written.ok()
    }

    /// Reads a snapshot that contains its bodies, and writes those that exceed the budget to new files.
    pub(super) fn read_self_contained(&self, mut reader: &mut dyn Read) -> io::Result<(Shard, BodyFileSet)> {
        // The state that is being replaced stays in memory until the new one is complete.
        let used_bytes = self.shard().bodies().memory_totals().memory_bytes();
        let free_bytes = self.bodies.budget_bytes().saturating_sub(used_bytes).max(self.bodies.budget_bytes() / 8);
        let mut files = self.bodies.storage.store.empty_set();
        let mut spill = |bodies: &[(u64, Bytes)]| self.try_spill(&files, bodies).map(|more| files = more).is_some();
        let shard = Shard::read_spilling(&mut reader, free_bytes, &mut spill)?;
        Ok((shard, files))
    }

    /// Prepares to store the bodies of a leader's snapshot of `size_bytes`.
    pub(crate) fn begin_body_import(&self, size_bytes: u64) -> BodyImport {
        BodyImport::new(self.bodies.files(), self.bodies.storage.file_bytes(size_bytes))
    }

    /// Returns the size of this replica's files, without the shares of other shards.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.own_bytes_of(&self.bodies.files())
    }

    fn own_bytes_of(&self, files: &BodyFileSet) -> u64 {
        files.content_bytes().saturating_sub(self.bodies.storage.shared_files.lock().foreign_bytes(self.shard_id))
    }

    /// Returns the space of the saved bodies, and this shard's share of the space in `files` that nothing needs any more.
    pub(super) fn live_and_garbage_bytes(&self, bodies: &BodyStore, files: &BodyFileSet) -> (u64, u64) {
        let live_bytes = disk_bytes(bodies.totals()) - disk_bytes(bodies.unsaved_totals());
        (live_bytes, self.own_bytes_of(files).saturating_sub(live_bytes))
    }

    /// Tells the other local shards how much this one needs of each of its files.
    pub(super) fn set_file_claims(&self, claims: Vec<FileClaim>) {
        let mut shared_files = self.bodies.storage.shared_files.lock();
        // A snapshot can still be running when its replica is closed.
        shared_files.set_claims(self.shard_id, if self.is_closed() { Vec::new() } else { claims });
    }

    /// Claims the live bodies in the files of a shard that may share them. This scans all bodies.
    pub(super) fn claim_files(&self, shard: &Shard, files: &BodyFileSet) {
        if shard.map().version() > 0 {
            let ranges = files.ranges(shard.bodies().first_unsaved_id());
            self.set_file_claims(ranges.map(|(ids, file)| claim_on(file, ids, shard.bodies())).collect());
        }
    }

    /// Gives up the claims on the files that have been rewritten.
    pub(super) fn release_claims_except(&self, files: &BodyFileSet) {
        let file_ids: BTreeSet<u64> = files.ranges(u64::MAX).map(|(_, file)| file.id()).collect();
        let mut claims = self.bodies.storage.shared_files.lock().claims_of(self.shard_id).to_vec();
        claims.retain(|claim| file_ids.contains(&claim.file_id));
        self.set_file_claims(claims);
    }

    /// Claims all of the current files, without a scan.
    pub(super) fn claim_whole_files(&self) {
        let claim = |(_, file): (_, &BodyFile)| FileClaim {
            file_id: file.id(),
            content_bytes: file.content_bytes(),
            live_bytes: file.content_bytes(),
        };
        self.set_file_claims(self.bodies.files().ranges(u64::MAX).map(claim).collect());
    }

    /// Returns the disk space that the bodies which are in no file yet will take.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        disk_bytes(self.shard().bodies().unsaved_totals())
    }

    /// Returns how much of a leader's snapshot with these bodies is in this replica's files already.
    pub(crate) fn reusable_bytes(&self, ranges: &[BodyRange]) -> u64 {
        let first_unsaved_id = self.shard().bodies().first_unsaved_id();
        let end = self.next_damaged_range(0).map_or(first_unsaved_id, |damaged| damaged.start);
        ranges.iter().filter(|range| range.last_id < end).map(|range| range.size_bytes).sum()
    }

    pub(super) fn estimate_snapshot_cost(&self) -> SnapshotCost {
        let shard = self.shard();
        let bodies = shard.bodies();
        let (live_bytes, garbage_bytes) = self.live_and_garbage_bytes(bodies, &self.bodies.files());
        let max_garbage_bytes = self.bodies.compaction_policy(bodies).max_garbage_bytes(live_bytes);
        // What has died since the last compaction may well fill whole files, which cost nothing to delete.
        let kept_garbage_bytes = self.bodies.kept_garbage_bytes.load(Ordering::Relaxed).min(max_garbage_bytes);
        let reclaimable_garbage = garbage_bytes.saturating_sub(kept_garbage_bytes);
        let inline_bytes = self.bodies.inline_bytes.load(Ordering::Relaxed);
        let count = bodies.totals().count;
        let state_bytes = count * SNAPSHOT_BYTES_PER_BODY
            + shard.inbox_count() as u64 * SNAPSHOT_BYTES_PER_INBOX
            + shard.delayed_totals().count * SNAPSHOT_BYTES_PER_DELAYED;
        let unsaved = bodies.unsaved_totals();
        let is_memory_short = unsaved.memory_bytes() > self.bodies.max_memory_bytes(bodies) / 2;
        // No file can be deleted without a snapshot, so there must always be room for one.
        let is_space_short = unsaved.bytes > self.bodies.storage.disk.usage().free_bytes / 4;
        SnapshotCost {
            write_bytes: state_bytes + disk_bytes(unsaved),
            reclaimable_bytes: reclaimable_garbage + inline_bytes,
            min_log_bytes: count * MIN_LOG_BYTES_PER_BODY,
            is_urgent: is_memory_short || is_space_short,
            ..SnapshotCost::default()
        }
    }
}
