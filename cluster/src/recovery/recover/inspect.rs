//! Reads a stopped node's logs and snapshots, to report what it holds.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::storage::RaftLogStorage as _;
use openraft::{EntryPayload, Membership, RaftLogReader as _};
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_state::roster::SLOT_COUNT;
use rollcall_storage::{BodyFileStore, SnapshotStore};

use super::report::{LastEntry, StoredReplica, SurvivorReport};
use super::{OfflineStorage, RecoverError, RecoveryTarget};
use crate::consensus::catch_up_target::CatchUpTarget;
use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::machine::SnapshotFile;
use crate::consensus::raft::{LogId, MemberInfo};

/// How many log entries are read at a time in the search for a membership.
const ENTRIES_PER_READ: u64 = 1_000;

impl OfflineStorage {
    pub(super) async fn report(&self, target: &RecoveryTarget) -> Result<SurvivorReport, RecoverError> {
        let mut replicas = BTreeMap::new();
        for group in GroupId::ROSTER.0..=SLOT_COUNT {
            replicas.extend(self.inspect_replica(GroupId(group)).await?.map(|replica| (group, replica)));
        }
        if !replicas.contains_key(&GroupId::ROSTER.0) {
            return Err(RecoverError::Empty(self.dir.path().into()));
        }
        Ok(SurvivorReport {
            name: target.node_name.clone(),
            node_id: self.dir.node_id(),
            rpc_address: target.rpc_address.clone(),
            nonce: rand::random(),
            shard_count: self.read_history(GroupId::ROSTER).await?.map.initial_count,
            is_diverged: self.dir.repair_marker().divergence()?.is_some(),
            replicas,
        })
    }

    async fn inspect_replica(&self, group: GroupId) -> Result<Option<StoredReplica>, RecoverError> {
        let Some(last) = self.last_log_id(group).await? else { return Ok(None) };
        let catch_up_target = Arc::new(CatchUpTarget::default());
        let store = LogStore::new(self.log.clone(), group).with_catch_up_target(catch_up_target.clone())?;
        let membership = self.latest_membership(group).await?.unwrap_or_default();
        let has_caught_up = catch_up_target.get() <= Some(last) && !self.dir.repair_marker().is_set();
        let voter_sets = membership.get_joint_config().iter();
        let history = self.read_history(group).await?;
        Ok(Some(StoredReplica {
            last: LastEntry { term: last.leader_id.term, leader: last.leader_id.node_id.0, index: last.index },
            voted_term: store.vote()?.map_or(0, |vote| vote.leader_id.term),
            members: membership.nodes().map(|(id, member)| (id.0, member.name.clone())).collect(),
            voter_sets: voter_sets.map(|voters| voters.iter().map(|voter| voter.0).collect()).collect(),
            splits: history.map.splits.iter().map(|split| (split.parent, split.first_slot)).collect(),
            snapshot_split_count: history.snapshot_map_version as usize,
            generation: history.generation,
            founders: history.founders,
            is_complete: has_caught_up,
            snapshot_index: self.snapshot_index(group)?,
            lacks_body_files: !self.has_all_body_files(group)?,
        }))
    }

    fn snapshot_index(&self, group: GroupId) -> Result<u64, RecoverError> {
        Ok(SnapshotStore::open(&self.dir.snapshots_dir(), group.0)?.latest().map_or(0, |snapshot| snapshot.index))
    }

    fn has_all_body_files(&self, group: GroupId) -> Result<bool, RecoverError> {
        let snapshot = SnapshotStore::open(&self.dir.snapshots_dir(), group.0)?.latest();
        let listed = snapshot.and_then(|snapshot| snapshot.body_files).unwrap_or_default();
        Ok(BodyFileStore::find_missing(&self.dir, &listed)?.is_empty())
    }

    pub(super) fn snapshot(&self, group: GroupId) -> Result<Option<SnapshotFile>, RecoverError> {
        Ok(SnapshotStore::open(&self.dir.snapshots_dir(), group.0)?.latest().map(SnapshotFile::new))
    }

    pub(super) async fn last_log_id(&self, group: GroupId) -> Result<Option<LogId>, RecoverError> {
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
}
