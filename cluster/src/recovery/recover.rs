//! Rebuilds a cluster that has permanently lost its quorum from the disk of one stopped node.
//!
//! Every group on that disk gets a new membership entry with this node as its only member, under a new node id. If
//! nodes of the old cluster come back, neither side recognizes the other.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use openraft::storage::RaftLogStorage as _;
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, Membership, RaftLogReader as _};
use prost::Message as _;
use rollcall_schema::ids::{GroupId, LogTime, NodeId};
use rollcall_schema::roster::{ClusterRecovered, RosterBatch, RosterCommand, roster_command};
use rollcall_state::roster::SLOT_COUNT;
use rollcall_storage::{
    DataDir, DataDirError, DataDirIdentity, FormerCluster, GroupState, RaftLog, RaftLogError, RaftLogOptions,
    SnapshotStore, SnapshotStoreError,
};
use rollcall_util::clock::wall_ms;

use super::stored_data::{DiskError, raft_log_options, verify_snapshots};
use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::machine::SnapshotFile;
use crate::consensus::raft::wire::encode_entry;
use crate::consensus::raft::{LogId, MemberInfo, RaftLogEntry, StampedBatch, Vote};

type LeaderId = openraft::type_config::alias::LeaderIdOf<crate::consensus::raft::TypeConfig>;

/// The node whose data directory becomes a new single-node cluster.
#[derive(Debug, Clone)]
pub struct RecoveryTarget {
    pub data_dir: PathBuf,
    pub cluster_name: String,
    pub node_name: String,
    pub rpc_address: String,
}

/// What a stopped node's disk holds of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredGroupSummary {
    /// 0 is the roster, and all others are shards.
    pub group: GroupId,
    /// The term and the index of the last entry.
    pub last: (u64, u64),
    /// The names of the voters in the latest membership.
    pub voters: Vec<String>,
}

/// Why a data directory could not be inspected or recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Log(#[from] RaftLogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotStoreError),
    #[error(transparent)]
    Damaged(#[from] DiskError),
    #[error("failed to read or write the data directory: {0}")]
    Disk(#[from] io::Error),
    #[error("{0} holds no cluster: an empty node is simply started")]
    Empty(PathBuf),
}

/// Lists the groups in a data directory, without changing anything.
///
/// # Errors
/// [`RecoverError`] if the directory holds no cluster or cannot be read.
pub async fn inspect_groups(target: &RecoveryTarget) -> Result<Vec<StoredGroupSummary>, RecoverError> {
    OfflineStorage::open(target)?.inspect_groups().await
}

/// Turns a data directory into that of a single-node cluster, with a new node id.
///
/// # Errors
/// [`RecoverError`]. The recovery can then be repeated.
pub async fn recover(target: &RecoveryTarget) -> Result<(), RecoverError> {
    OfflineStorage::open(target)?.force_new_cluster(random_node_id(), target).await
}

pub(crate) fn random_node_id() -> NodeId {
    NodeId(rand::random::<u64>() >> 1 | 1)
}

pub(crate) fn data_dir_identity(target: &RecoveryTarget) -> DataDirIdentity {
    DataDirIdentity { cluster: target.cluster_name.clone(), node: target.node_name.clone() }
}

/// Returns a membership with `me` as the only voter.
pub(crate) fn single_node_membership(
    me: NodeId,
    target: &RecoveryTarget,
) -> io::Result<Membership<NodeId, MemberInfo>> {
    let member = MemberInfo { rpc_address: target.rpc_address.clone(), name: target.node_name.clone() };
    Membership::new(vec![BTreeSet::from([me])], BTreeMap::from([(me, member)])).map_err(io::Error::other)
}

/// The data directory and the write-ahead log of a node that is not running.
pub(crate) struct OfflineStorage {
    pub dir: DataDir,
    pub log: RaftLog,
}

impl OfflineStorage {
    fn open(target: &RecoveryTarget) -> Result<Self, RecoverError> {
        let dir = DataDir::open_existing(&target.data_dir, &data_dir_identity(target))?;
        dir.repair_marker().finish_discarding()?;
        // Opening a missing log would create an empty one, on which the node would start as if nothing were lost.
        if !RaftLog::exists_in(&dir.raft_log_dir())? && dir.has_been_used()? {
            return Err(DiskError::LogMissing { path: dir.raft_log_dir() }.into());
        }
        let log =
            RaftLog::open(&dir.raft_log_dir(), RaftLogOptions { allow_shortened: true, ..raft_log_options(&dir) })?;
        // A node could not start on this data afterwards.
        verify_snapshots(&dir, &log)?;
        Ok(OfflineStorage { dir, log })
    }

    /// Makes `me` the only member of every stored group, and gives the data directory that id.
    pub(crate) async fn force_new_cluster(mut self, me: NodeId, target: &RecoveryTarget) -> Result<(), RecoverError> {
        let groups = self.stored_groups()?;
        for group in &groups {
            self.force_single_member(*group, me, &groups, target).await?;
        }
        // There is no other node left to repair this one from.
        self.dir.repair_marker().clear()?;
        self.dir.repair_marker().clear_divergence()?;
        FormerCluster::remove(self.dir.path())?;
        // Change the id last. Until then the node keeps its old id, which is no longer a voter, so an interrupted
        // recovery cannot serve.
        self.dir.change_node_id(&data_dir_identity(target), me.0)?;
        Ok(())
    }

    /// Returns the roster and the shards that have data on this disk.
    fn stored_groups(&self) -> Result<Vec<GroupId>, RecoverError> {
        let mut groups = Vec::new();
        for group in (GroupId::ROSTER.0..=SLOT_COUNT).map(GroupId) {
            if self.log.group_state(group.0) != GroupState::default() || self.snapshot(group)?.is_some() {
                groups.push(group);
            }
        }
        if groups.first() == Some(&GroupId::ROSTER) {
            Ok(groups)
        } else {
            Err(RecoverError::Empty(self.dir.path().into()))
        }
    }

    fn snapshot(&self, group: GroupId) -> Result<Option<SnapshotFile>, RecoverError> {
        Ok(SnapshotStore::open(&self.dir.snapshots_dir(), group.0)?.latest().map(SnapshotFile::new))
    }

    async fn inspect_groups(&self) -> Result<Vec<StoredGroupSummary>, RecoverError> {
        let mut found = Vec::new();
        for group in self.stored_groups()? {
            let last = self.last_log_id(group).await?;
            let membership = self.latest_membership(group).await?;
            let voters = membership.iter().flat_map(|membership| {
                let name =
                    |id: NodeId| membership.get_node(&id).map_or_else(|| id.to_string(), |member| member.name.clone());
                membership.voter_ids().map(name).collect::<Vec<_>>()
            });
            let last = last.map_or((0, 0), |id| (id.leader_id.term, id.index));
            let mut voters: Vec<String> = voters.collect();
            voters.sort();
            found.push(StoredGroupSummary { group, last, voters });
        }
        Ok(found)
    }

    async fn last_log_id(&self, group: GroupId) -> Result<Option<LogId>, RecoverError> {
        let logged = LogStore::new(self.log.clone(), group).get_log_state().await?.last_log_id;
        let snapshot = self.snapshot(group)?.map(|file| file.meta()).transpose()?.and_then(|meta| meta.last_log_id);
        Ok(logged.max(snapshot))
    }

    /// Returns the latest membership in the log or the snapshot, whether or not it is committed.
    async fn latest_membership(&self, group: GroupId) -> Result<Option<Membership<NodeId, MemberInfo>>, RecoverError> {
        let state = self.log.group_state(group.0);
        let mut store = LogStore::new(self.log.clone(), group);
        let mut index = state.last_index.map_or(0, |last| last + 1);
        while index > 0 {
            let from = index.saturating_sub(ENTRIES_PER_READ);
            let entries = store.try_get_log_entries(from..index).await?;
            if entries.is_empty() {
                break;
            }
            for entry in entries.into_iter().rev() {
                if let EntryPayload::Membership(membership) = entry.payload {
                    return Ok(Some(membership));
                }
            }
            index = from;
        }
        let meta = self.snapshot(group)?.map(|file| file.meta()).transpose()?;
        Ok(meta.map(|meta| meta.last_membership.membership().clone()))
    }

    /// Appends to a group's log, in a new term, a membership with `me` as the only member. The roster also gets a
    /// `Recovered` command.
    async fn force_single_member(
        &self,
        group: GroupId,
        me: NodeId,
        stored_groups: &[GroupId],
        target: &RecoveryTarget,
    ) -> Result<(), RecoverError> {
        let mut store = LogStore::new(self.log.clone(), group);
        let last = self.last_log_id(group).await?;
        // A truncated log can end before the snapshot. New entries must continue the snapshot then.
        if let Some(of_snapshot) = last
            && store.get_log_state().await?.last_log_id < last
        {
            store.purge(of_snapshot).await?;
        }
        let voted = store.read_vote().await?.map_or(0, |vote| vote.leader_id.term);
        let term = voted.max(last.map_or(0, |id| id.leader_id.term)) + 1;
        let leader_id = LeaderId { term, node_id: me };
        store.save_vote(&Vote { leader_id, committed: true }).await?;
        let mut payloads = vec![EntryPayload::Membership(single_node_membership(me, target)?)];
        if group == GroupId::ROSTER {
            let shards = stored_groups.iter().filter(|group| **group != GroupId::ROSTER).map(|shard| shard.0).collect();
            let kind = roster_command::Kind::Recovered(ClusterRecovered { node: me.0, shards, unique_ids: true });
            let commands = vec![RosterCommand { kind: Some(kind) }];
            let batch = RosterBatch { node: me.0, number: 1, commands, ..RosterBatch::default() };
            payloads.push(EntryPayload::Normal(StampedBatch {
                time: LogTime(wall_ms()),
                batch: batch.encode_to_vec().into(),
            }));
        }
        let next = last.map_or(0, |id| id.index + 1);
        let log_id = |index| LogId { leader_id: leader_id.to_committed(), index };
        let entries = (next..).zip(payloads).map(|(index, payload)| RaftLogEntry { log_id: log_id(index), payload });
        let encoded = entries.map(|entry| (entry.log_id.index, encode_entry(&entry).encode_to_vec().into())).collect();
        let (done, durable) = tokio::sync::oneshot::channel();
        // Sending fails only if the caller was cancelled.
        self.log.append(group.0, encoded, move |result| drop(done.send(result)));
        durable.await.map_err(io::Error::other)??;
        Ok(())
    }
}

/// How many log entries are read at a time in the search for a membership.
const ENTRIES_PER_READ: u64 = 1_000;
