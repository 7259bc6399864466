//! Rebuilds a cluster that has permanently lost a majority, from the disks of the stopped nodes that are left.
//!
//! Each survivor reports its replicas, and all carry out the same plan. The best replica of each group gets a membership
//! entry that names only survivors, and Raft then brings the other replicas up to date.
//!
//! All survivors get new node ids. So only a replica with that entry can be elected, and if nodes of the old cluster come
//! back, neither side recognizes the other.

mod history;
mod inspect;
mod plan;
mod report;
mod restored;
mod splits;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use openraft::storage::RaftLogStorage as _;
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, Membership};
use prost::Message as _;
use rollcall_schema::ids::{GroupId, LogTime, NodeId};
use rollcall_schema::roster::{RosterBatch, RosterCommand, roster_command};
use rollcall_storage::{
    BodyFileStore, DataDir, DataDirError, DataDirIdentity, FormerCluster, RaftLog, RaftLogError, RaftLogOptions,
    SnapshotStoreError,
};
use rollcall_util::clock::wall_ms;
use tokio::sync::oneshot;

use super::stored_data::{DiskError, raft_log_options, verify_snapshots};
use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::wire::encode_entry;
use crate::consensus::raft::{LogId, MemberInfo, RaftLogEntry, StampedBatch, Vote};
use crate::node::downtime::DowntimeClock;
pub use plan::{GroupPlan, RecoveryPlan, RecoveryPlanError, SurvivingReplicas};
pub use report::SurvivorReport;
pub(crate) use restored::{RestoredCluster, RestoredGroup, RestoredNode};

type LeaderId = openraft::type_config::alias::LeaderIdOf<crate::consensus::raft::TypeConfig>;
type LogPayload = EntryPayload<StampedBatch, Membership<NodeId, MemberInfo>>;

/// The node whose data directory is recovered or restored.
#[derive(Debug, Clone)]
pub struct RecoveryTarget {
    pub data_dir: PathBuf,
    pub cluster_name: String,
    pub node_name: String,
    pub rpc_address: String,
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
    #[error(transparent)]
    Plan(#[from] RecoveryPlanError),
}

/// Describes the replicas in a data directory, without changing anything.
///
/// # Errors
/// [`RecoverError`] if the directory holds no cluster or cannot be read.
pub async fn report(target: &RecoveryTarget) -> Result<SurvivorReport, RecoverError> {
    OfflineStorage::open(target)?.report(target).await
}

/// Carries out this node's part of a plan. It does nothing if that has been done already.
///
/// # Errors
/// [`RecoverError`]. The recovery can then be repeated.
pub async fn recover(target: &RecoveryTarget, plan: &RecoveryPlan) -> Result<(), RecoverError> {
    let storage = OfflineStorage::open(target)?;
    if storage.dir.node_id() == plan.new_id(&target.node_name).0 {
        return Ok(());
    }
    plan.check_unchanged(&storage.report(target).await?)?;
    storage.apply_plan(plan, target).await
}

pub(crate) fn random_node_id() -> NodeId {
    NodeId(rand::random::<u64>() >> 1 | 1)
}

pub(crate) fn data_dir_identity(target: &RecoveryTarget) -> DataDirIdentity {
    DataDirIdentity { cluster: target.cluster_name.clone(), node: target.node_name.clone() }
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

    async fn apply_plan(mut self, plan: &RecoveryPlan, target: &RecoveryTarget) -> Result<(), RecoverError> {
        let me = plan.new_id(&target.node_name);
        BodyFileStore::replace_missing(&self.dir)?;
        // Log time can be behind the wall clock. Catching up would end the waiting delays early.
        let time = DowntimeClock::load(&target.data_dir, false).now().min(LogTime(wall_ms()));
        for planned in plan.groups.iter().filter(|planned| planned.source == target.node_name) {
            if planned.is_in_parent && self.last_log_id(planned.group).await?.is_none() {
                self.create_child(planned.group, &plan.shard_map, me).await?;
            }
            let leader_id = LeaderId { term: planned.new_term, node_id: me };
            let entries = recovery_entries(plan, planned, time)?;
            self.append_committed(planned.group, leader_id, entries).await?;
        }
        // A vote without a log would keep a lost shard from being formed again.
        for group in self.log.groups() {
            if self.last_log_id(GroupId(group)).await?.is_none() {
                let (done, removed) = oneshot::channel();
                self.log.remove_group(group, move |result| drop(done.send(result)));
                removed.await.map_err(io::Error::other)??;
            }
        }
        // The plan has taken these into account, and no former node is left to repair this one from.
        self.dir.repair_marker().clear()?;
        self.dir.repair_marker().clear_divergence()?;
        FormerCluster::remove(self.dir.path())?;
        // Change the id last. Until then the node keeps its old id, which has no vote in the groups that were changed.
        self.dir.change_node_id(&data_dir_identity(target), me.0)?;
        Ok(())
    }

    /// Appends entries to a group's log as if `leader_id` had committed them.
    async fn append_committed(
        &self,
        group: GroupId,
        leader_id: LeaderId,
        payloads: Vec<LogPayload>,
    ) -> Result<(), RecoverError> {
        let mut store = LogStore::new(self.log.clone(), group);
        let last = self.last_log_id(group).await?;
        // A truncated log can end before the snapshot. New entries must continue the snapshot then.
        if let Some(of_snapshot) = last
            && store.get_log_state().await?.last_log_id < last
        {
            store.purge(of_snapshot).await?;
        }
        store.save_vote(&Vote { leader_id, committed: true }).await?;
        let next = last.map_or(0, |id| id.index + 1);
        let log_id = |index| LogId { leader_id: leader_id.to_committed(), index };
        let committed = log_id(next + payloads.len() as u64 - 1);
        let entries = (next..).zip(payloads).map(|(index, payload)| RaftLogEntry { log_id: log_id(index), payload });
        let encoded = entries.map(|entry| (entry.log_id.index, encode_entry(&entry).encode_to_vec().into())).collect();
        let (done, durable) = oneshot::channel();
        // Sending fails only if the caller was cancelled.
        self.log.append(group.0, encoded, move |result| drop(done.send(result)));
        durable.await.map_err(io::Error::other)??;
        // The node then applies them while it starts, before it could call a former member.
        store.save_committed(Some(committed)).await?;
        Ok(store.probe_disk().await?)
    }
}

/// Returns the entries that end the best log of a group. The membership comes last, so that each voter has them all.
fn recovery_entries(plan: &RecoveryPlan, planned: &GroupPlan, time: LogTime) -> io::Result<Vec<LogPayload>> {
    let is_roster = planned.group == GroupId::ROSTER;
    let mut payloads = Vec::new();
    if is_roster {
        let me = plan.new_id(&planned.source);
        let commands =
            vec![RosterCommand { kind: Some(roster_command::Kind::Recovered(plan.roster_command(planned))) }];
        let batch = RosterBatch { node: me.0, number: 1, commands, ..RosterBatch::default() };
        let stamped = StampedBatch { time, batch: batch.encode_to_vec().into() };
        payloads.push(EntryPayload::Normal(stamped));
    }
    let mut members = BTreeMap::new();
    for (name, report) in plan.survivors.iter().filter(|(name, _)| is_roster || planned.voters.contains(*name)) {
        members.insert(plan.new_id(name), MemberInfo { rpc_address: report.rpc_address.clone(), name: name.clone() });
    }
    let voters = planned.voters.difference(&planned.learners).map(|name| plan.new_id(name)).collect();
    payloads.push(EntryPayload::Membership(Membership::new(vec![voters], members).map_err(io::Error::other)?));
    Ok(payloads)
}
