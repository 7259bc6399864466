//! Decides what a shard replica accepts from its leader while the local disk is almost full. It also tracks how much room
//! the other nodes have, and which shards can do without which nodes.
//!
//! | the replica is | it accepts |
//! |---|---|
//! | [withdrawn](crate::membership::low_disk) | nothing |
//! | up to date | every entry, because deletions and acknowledgements may need it for their quorum |
//! | behind | entries and snapshots as far as they fit |
//!
//! To Raft, a refusal is a lost message, so none of this affects its safety.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::DiskReport;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::disk_space::{DiskSpaceMonitor, room_for_messages};

/// How long the response to a refused request is held back. A leader retries at once, and sends a whole window each time.
const REFUSAL_DELAY: Duration = Duration::from_secs(5);
/// For how long a node reports that it has refused a shard. No replica of that shard moves to it meanwhile.
const REFUSAL_TTL: Duration = Duration::from_secs(30);
/// Missed entries may use the logs' headroom if together they are at most the free space divided by this.
const SMALL_BACKLOG_DIVISOR: u64 = 8;
/// A replica is replaced only if that leaves this fraction (1/N) of the snapshot free, so that it is not paused again at once.
const SPARE_ROOM_DIVISOR: u64 = 8;

/// The shards in which each node is dispensable, and what the local replicas may store.
pub(crate) struct ReplicaAdmission {
    disk_space: Arc<DiskSpaceMonitor>,
    /// For each node, the shards whose other voters are a quorum with room. Each node decides this for itself, so
    /// publishers never go on while it still has to store their messages.
    dispensable: RwLock<BTreeMap<NodeId, BTreeSet<GroupId>>>,
    /// The shards that this node does not store at present.
    withdrawn: watch::Sender<BTreeSet<GroupId>>,
    /// How much of the logs' headroom each replica has used since it was last up to date.
    backlog_bytes: Mutex<BTreeMap<GroupId, u64>>,
    /// The total size of the snapshots that are being received.
    incoming_bytes: Arc<Mutex<u64>>,
    /// When each shard was last refused, unless it has been admitted since.
    refused_at: Mutex<BTreeMap<GroupId, Instant>>,
    /// The last report of each other node that is up.
    peer_disks: RwLock<BTreeMap<NodeId, DiskReport>>,
}

/// A replica has no room for what its leader has sent.
#[derive(Debug, thiserror::Error)]
#[error("the disk of this node has no room for the shard")]
pub(crate) struct NoRoom(watch::Receiver<BTreeSet<GroupId>>);

impl NoRoom {
    /// Waits until a retry makes sense. Respond to the leader only afterwards.
    pub(crate) async fn delayed(mut self) -> Self {
        drop(timeout(REFUSAL_DELAY, self.0.changed()).await);
        self
    }
}

/// Keeps other snapshots from counting on the space of one that is being received.
#[derive(Default)]
pub(crate) struct SnapshotPermit {
    bytes: u64,
    incoming_bytes: Arc<Mutex<u64>>,
}

impl Drop for SnapshotPermit {
    fn drop(&mut self) {
        *self.incoming_bytes.lock() -= self.bytes;
    }
}

impl ReplicaAdmission {
    pub(crate) fn new(disk_space: Arc<DiskSpaceMonitor>) -> Self {
        ReplicaAdmission {
            disk_space,
            dispensable: RwLock::default(),
            withdrawn: watch::Sender::default(),
            backlog_bytes: Mutex::default(),
            incoming_bytes: Arc::default(),
            refused_at: Mutex::default(),
            peer_disks: RwLock::default(),
        }
    }

    /// Records whether a shard's replica has refused what its leader has sent.
    pub(crate) fn set_refused(&self, shard: GroupId, is_refused: bool) {
        let mut refused_at = self.refused_at.lock();
        if is_refused {
            refused_at.insert(shard, Instant::now());
        } else {
            refused_at.remove(&shard);
        }
    }

    /// Returns what this node tells the others about its disk.
    pub(crate) fn local_disk_report(&self) -> DiskReport {
        let mut refused_at = self.refused_at.lock();
        refused_at.retain(|_, at| at.elapsed() < REFUSAL_TTL);
        DiskReport {
            available_bytes: self.disk_space.available_bytes(),
            reserve_bytes: self.disk_space.min_free_bytes(),
            refused_shards: refused_at.keys().map(|shard| shard.0).collect(),
        }
    }

    /// Records what another node has reported about its disk.
    pub(crate) fn set_peer_disk(&self, node: NodeId, report: DiskReport) {
        self.peer_disks.write().insert(node, report);
    }

    /// Forgets what a node that is no longer up has reported.
    pub(crate) fn forget_peer(&self, node: NodeId) {
        self.peer_disks.write().remove(&node);
        self.dispensable.write().remove(&node);
    }

    /// Returns the last report about the disk of any node, unless it is not up or has not answered a ping yet.
    pub(crate) fn disk_of(&self, node: NodeId) -> Option<DiskReport> {
        if node == self.disk_space.node_id() {
            return Some(self.local_disk_report());
        }
        self.peer_disks.read().get(&node).cloned()
    }

    /// Returns whether a node has recently had no room for a shard.
    pub(crate) fn has_refused(&self, node: NodeId, shard: GroupId) -> bool {
        self.disk_of(node).is_some_and(|report| report.refused_shards.contains(&shard.0))
    }

    /// Returns the other nodes for which [`Self::has_refused`] is true.
    pub(crate) fn peers_that_refused(&self, shard: GroupId) -> Vec<NodeId> {
        let has_refused = |report: &DiskReport| report.refused_shards.contains(&shard.0);
        self.peer_disks.read().iter().filter(|(_, report)| has_refused(report)).map(|(node, _)| *node).collect()
    }

    /// Returns how many bytes fit on the fullest disk among those members that store the shard's new messages.
    pub(crate) fn room_for_shard(&self, shard: GroupId, members: impl Iterator<Item = NodeId>) -> u64 {
        let is_withdrawn =
            |node: NodeId| self.disk_space.is_low_on_any([node]) && self.dispensable_shards(node).contains(&shard);
        let room_on = |node| self.disk_of(node).map(|report| room_for_messages(&report));
        members.filter(|node| !is_withdrawn(*node)).filter_map(room_on).min().unwrap_or(u64::MAX)
    }

    /// Records the shards that can do without a node.
    pub(crate) fn set_dispensable(&self, node: NodeId, shards: BTreeSet<GroupId>) {
        let mut dispensable = self.dispensable.write();
        if shards.is_empty() {
            dispensable.remove(&node);
        } else {
            dispensable.insert(node, shards);
        }
    }

    pub(crate) fn dispensable_shards(&self, node: NodeId) -> BTreeSet<GroupId> {
        self.dispensable.read().get(&node).cloned().unwrap_or_default()
    }

    /// Returns whether a member of the shard has an almost full disk, and the shard cannot do without it.
    pub(crate) fn needs_low_disk(&self, shard: GroupId, members: impl Iterator<Item = NodeId>) -> bool {
        let dispensable = self.dispensable.read();
        let is_needed = |node: &NodeId| dispensable.get(node).is_none_or(|shards| !shards.contains(&shard));
        self.disk_space.is_low_on_any(members.filter(is_needed))
    }

    /// Replaces the shards that this node does not store, and returns the previous ones.
    pub(crate) fn set_withdrawn(&self, shards: &BTreeSet<GroupId>) -> BTreeSet<GroupId> {
        if !self.disk_space.is_low() {
            self.backlog_bytes.lock().clear();
        }
        let previous = self.withdrawn.get();
        if previous != *shards {
            self.withdrawn.send_replace(shards.clone());
        }
        previous
    }

    /// Checks whether a shard's replica may store `bytes` of entries. They are a backlog if they were committed without it.
    pub(crate) fn admit_entries(&self, shard: GroupId, bytes: u64, is_backlog: bool) -> Result<(), NoRoom> {
        // A backlog can arrive faster than the free space is polled, so it is always counted.
        if !self.disk_space.is_low() && (!is_backlog || self.disk_space.try_reserve_for_entries(bytes)) {
            return Ok(());
        }
        let withdrawn = self.withdrawn.subscribe();
        if withdrawn.with(|shards| shards.contains(&shard)) {
            return Err(NoRoom(withdrawn));
        }
        let mut backlogs = self.backlog_bytes.lock();
        if !is_backlog {
            backlogs.remove(&shard);
        } else if !self.disk_space.try_reserve_for_entries(bytes) {
            let used_bytes = backlogs.entry(shard).or_default();
            if *used_bytes + bytes > self.disk_space.usage().free_bytes / SMALL_BACKLOG_DIVISOR {
                return Err(NoRoom(withdrawn));
            }
            *used_bytes += bytes;
        }
        Ok(())
    }

    /// Returns whether a snapshot of `bytes` would fit with room to spare, if `own_bytes` were deleted first.
    pub(crate) fn fits_instead_of(&self, bytes: u64, own_bytes: u64) -> bool {
        let needed_bytes = bytes.saturating_add(bytes / SPARE_ROOM_DIVISOR + self.disk_space.min_free_bytes());
        let free_bytes = self.disk_space.usage().free_bytes;
        free_bytes < needed_bytes && needed_bytes <= free_bytes + own_bytes
    }

    /// Checks whether a shard's replica may receive a snapshot. Keep the permit until it is installed.
    pub(crate) fn admit_snapshot(&self, shard: GroupId, bytes: u64) -> Result<SnapshotPermit, NoRoom> {
        let withdrawn = self.withdrawn.subscribe();
        let is_withdrawn = withdrawn.with(|shards| shards.contains(&shard));
        let mut incoming_bytes = self.incoming_bytes.lock();
        let total_bytes = incoming_bytes.saturating_add(bytes);
        let is_too_large = total_bytes > self.disk_space.usage().free_bytes;
        if is_withdrawn || is_too_large || !self.disk_space.try_reserve_for_snapshot(total_bytes) {
            return Err(NoRoom(withdrawn));
        }
        *incoming_bytes = total_bytes;
        Ok(SnapshotPermit { bytes, incoming_bytes: self.incoming_bytes.clone() })
    }
}

#[cfg(test)]
mod tests {
    use rollcall_storage::{DataDir, DataDirIdentity, DiskSpace};

    use super::*;

    const SHARD: GroupId = GroupId(1);
    const OTHER_SHARD: GroupId = GroupId(2);

    /// Creates a [`ReplicaAdmission`] for a disk with this much free space, and a `disk.reserve` of 800 KiB.
    fn admission_with_free_kib(kib: u64) -> (ReplicaAdmission, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let identity = DataDirIdentity { cluster: "c".into(), node: "n".into() };
        let space = DiskSpaceMonitor::open(&DataDir::open(dir.path(), &identity, 7).unwrap(), 800 << 10).unwrap();
        let admission = ReplicaAdmission::new(Arc::new(space));
        measure(&admission, kib);
        (admission, dir)
    }

    fn measure(admission: &ReplicaAdmission, free_kib: u64) {
        admission.disk_space.record_measurement(DiskSpace { free_bytes: free_kib << 10, total_bytes: 10 << 20 });
    }

    #[test]
    fn low_disk_stops_only_the_shards_that_need_it() {
        let (admission, _dir) = admission_with_free_kib(2_000);
        let members = || [7, 8, 9].map(NodeId).into_iter();
        admission.disk_space.set_low(NodeId(9), true);
        admission.set_dispensable(NodeId(9), BTreeSet::from([SHARD]));
        assert!(!admission.needs_low_disk(SHARD, members()));
        assert!(admission.needs_low_disk(OTHER_SHARD, members()));
        admission.disk_space.set_low(NodeId(8), true);
        assert!(admission.needs_low_disk(SHARD, members()));
    }

    #[test]
    fn withdrawn_replica_accepts_nothing() {
        let (admission, _dir) = admission_with_free_kib(700);
        admission.set_withdrawn(&BTreeSet::from([SHARD]));
        assert!(admission.admit_entries(SHARD, 1, false).is_err());
        assert!(admission.admit_snapshot(SHARD, 1).is_err());
        assert!(admission.admit_entries(OTHER_SHARD, 1, false).is_ok());
    }

    #[test]
    fn only_a_small_backlog_may_use_the_headroom_of_the_logs() {
        let (admission, _dir) = admission_with_free_kib(160);
        let results = [8, 8, 8].map(|kib| admission.admit_entries(SHARD, kib << 10, true).is_ok());
        assert_eq!(results, [true, true, false]);
        assert!(admission.admit_entries(SHARD, 30 << 10, false).is_ok(), "a quorum may need these");
    }

    #[test]
    fn concurrent_snapshots_must_fit_together() {
        let (admission, _dir) = admission_with_free_kib(2_000);
        assert!(admission.admit_snapshot(SHARD, u64::MAX).is_err());
        let first = admission.admit_snapshot(SHARD, 1_200 << 10).unwrap();
        measure(&admission, 2_000);
        assert!(admission.admit_snapshot(OTHER_SHARD, 1_200 << 10).is_err());
        drop(first);
        assert!(admission.admit_snapshot(OTHER_SHARD, 1_200 << 10).is_ok());
    }
}
