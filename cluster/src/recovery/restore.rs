//! Restores a backup into the empty data directories of one or several nodes, which become a new cluster.
//!
//! Each node reads the whole backup, and stores its [share](nodes). The nodes do not talk to each other before they start:
//! they derive the same plan from the same backup and the same reports.

mod body_catalog;
mod nodes;
mod reshard;
mod shared_bodies;
mod snapshots;
mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::num::NonZeroU32;
use std::path::Path;

use bytes::Bytes;
use openraft::Membership;
use openraft::storage::RaftLogStorage as _;
use rollcall_presence::{PresenceError, PresenceImport};
use rollcall_schema::backup::backup_record::Kind;
use rollcall_schema::backup::{BackupAudit, BackupEvents, BackupGroup, BackupHeader};
use rollcall_schema::ids::{GroupId, LogTime, NodeId};
use rollcall_state::roster::Roster;
use rollcall_storage::{
    DataDir, DataDirError, EventLog, EventLogError, EventLogOptions, RaftLog, RaftLogError, SnapshotStore,
    SnapshotStoreError, StoredSnapshot, data_entries,
};
use rollcall_util::clock::wall_ms;

use super::stored_data::raft_log_options;
use crate::consensus::raft::MemberInfo;
use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::wire::{decode_log_id, encode_membership};
use crate::node::downtime::write_first_checkpoint;
use crate::node::level::supported_level;
use crate::recovery::backup::{BackupReadError, BackupRecords};
use crate::recovery::recover::{
    OfflineStorage, RecoverError, RecoveryTarget, RestoredCluster, data_dir_identity, random_node_id,
};
use nodes::ReplicaPlacement;
pub use nodes::{NodeReport, RestoreNodes, RestoreNodesError};
use snapshots::{SnapshotImporter, snapshot_log_id};
pub use space::{SpaceNeed, measure};

/// Why a backup could not be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupReadError),
    #[error(
        "it is of a cluster at feature level {found}, this version knows {}: use a newer version of the program",
        supported_level()
    )]
    NewerLevel { found: u32 },
    #[error("it is inconsistent ({0}): use another copy, or an older backup")]
    Inconsistent(&'static str),
    #[error(transparent)]
    Nodes(#[from] RestoreNodesError),
    #[error("the number of shards can only be changed by a restore onto one node")]
    ReshardOnSeveralNodes,
    #[error(
        "{0}. This happened while its messages were divided among other shards, so it may succeed without --shards"
    )]
    Reshard(Box<RestoreError>),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Events(#[from] EventLogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotStoreError),
    #[error("its presence history cannot be restored: {0}")]
    Presence(#[from] PresenceError),
    #[error(transparent)]
    Log(#[from] RaftLogError),
    #[error("nothing can be written to the data directory: {0}")]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Recover(#[from] RecoverError),
}

const RECORDS_OUT_OF_ORDER: RestoreError = RestoreError::Inconsistent("its records are out of order");
const UNREADABLE_ROSTER: RestoreError = RestoreError::Inconsistent("the roster is unreadable");

/// Restores what the cluster itself does not understand.
pub trait RestoreHooks {
    /// Sees the restored roster, and may return another to store instead.
    fn edit_roster(&mut self, _roster: &Roster) -> Option<Roster> {
        None
    }

    /// Stores this node's share of the audit log in the data directory.
    ///
    /// # Errors
    /// If it cannot be stored, which fails the restore.
    fn store_audit_log(&mut self, _parts: Vec<BackupAudit>) -> io::Result<()> {
        Ok(())
    }
}

/// Restores only the cluster's own data.
impl RestoreHooks for () {}

/// Stores the share of `node`, which is one of `nodes`, in its empty data directory. `shards` replaces the backup's number
/// of shards. This blocks, and [`ImportedBackup::finish`] must follow.
///
/// # Errors
/// [`RestoreError`]. The directory is then left empty again.
pub fn import<R: Read>(
    backup: BackupRecords<R>,
    node: &RecoveryTarget,
    nodes: &RestoreNodes,
    shards: Option<NonZeroU32>,
    hooks: &mut impl RestoreHooks,
) -> Result<ImportedBackup, RestoreError> {
    check_level(backup.header())?;
    nodes.check_contains(&node.node_name, &node.rpc_address)?;
    if shards.is_some() && nodes.names().count() > 1 {
        return Err(RestoreError::ReshardOnSeveralNodes);
    }
    let dir = DataDir::create_empty(&node.data_dir, &data_dir_identity(node))?;
    write_data_dir(dir, backup, node, nodes, shards, hooks).inspect_err(|_| remove_partial_restore(node))
}

/// A data directory with a node's share of a backup, but without the Raft log. No node can start on it yet.
#[must_use]
pub struct ImportedBackup {
    dir: DataDir,
    node: RecoveryTarget,
    /// The groups whose snapshots are in the directory.
    groups: Vec<BackupGroup>,
    cluster: RestoredCluster,
}

impl ImportedBackup {
    /// Writes the Raft log, which makes the node a member of the restored cluster.
    ///
    /// # Errors
    /// If the disk fails. The directory is then left empty again.
    pub async fn finish(self) -> Result<(), RestoreError> {
        let node = self.node.clone();
        self.write_log().await.inspect_err(|_| remove_partial_restore(&node))
    }

    async fn write_log(self) -> Result<(), RestoreError> {
        let ImportedBackup { dir, node, groups, cluster } = self;
        let log = RaftLog::open(&dir.raft_log_dir(), raft_log_options(&dir))?;
        for group in &groups {
            LogStore::new(log.clone(), GroupId(group.number)).purge(decode_log_id(&snapshot_log_id(group))).await?;
        }
        Ok(OfflineStorage { dir, log }.join_restored_cluster(cluster, &node).await?)
    }
}

/// Reads a backup to its end, and writes nothing.
///
/// # Errors
/// If it is damaged, incomplete or from a newer version.
pub fn verify<R: Read>(mut backup: BackupRecords<R>) -> Result<(), RestoreError> {
    check_level(backup.header())?;
    while backup.read()?.is_some() {}
    Ok(())
}

fn check_level(header: &BackupHeader) -> Result<(), RestoreError> {
    let found = header.feature_level;
    if found > supported_level() { Err(RestoreError::NewerLevel { found }) } else { Ok(()) }
}

/// Removes what a failed restore has written. That is all data in the directory, because it was empty before.
fn remove_partial_restore(node: &RecoveryTarget) {
    if let Err(error) = remove_data(&node.data_dir) {
        let path = node.data_dir.display();
        tracing::warn!(%path, %error, "failed to remove partly restored data; remove it before you try again");
    }
}

fn remove_data(dir: &Path) -> io::Result<()> {
    for entry in data_entries(dir)? {
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Writes the events, the snapshots, the presence history and the audit log.
fn write_data_dir<R: Read>(
    dir: DataDir,
    mut backup: BackupRecords<R>,
    node: &RecoveryTarget,
    nodes: &RestoreNodes,
    shards: Option<NonZeroU32>,
    hooks: &mut impl RestoreHooks,
) -> Result<ImportedBackup, RestoreError> {
    let mut snapshots = SnapshotImporter::new(&dir, encode_membership(&placeholder_membership(node)?))?;
    let audit_log = import_records(&dir, &mut backup, &mut snapshots, &node.node_name, nodes)?;
    hooks.store_audit_log(audit_log)?;

    let (stored, mut roster) = read_roster(&dir)?;
    let edited = hooks.edit_roster(&roster);
    let is_edited = edited.is_some();
    if let Some(edited) = edited {
        roster = edited;
        replace_roster(&dir, &stored, &roster)?;
    }
    if let Some(shards) = shards.filter(|shards| shards.get() != roster.shards().count()) {
        roster.set_shard_count(shards.get());
        reshard::reshard(&dir, &mut snapshots, &roster).map_err(|cause| RestoreError::Reshard(Box::new(cause)))?;
        snapshots.body_files.delete_unused()?;
        replace_roster(&dir, &stored, &roster)?;
    }

    let placement = ReplicaPlacement::new(&roster, nodes);
    let indexes = snapshots.groups.iter().map(|group| group.index);
    let origin = indexes.chain([backup.header().created_at_ms, is_edited.into()]).flat_map(u64::to_le_bytes);
    let mut cluster = nodes.new_cluster(&origin.collect::<Vec<u8>>(), &roster, &snapshots.groups, &placement);
    // Log time keeps its distance from the wall clock. Catching up would end the waiting delays early.
    let lag_ms = backup.header().log_time_lag_ms;
    cluster.time = cluster.time.before(lag_ms);
    write_first_checkpoint(&node.data_dir, LogTime(wall_ms()).before(lag_ms))?;
    let mut groups = snapshots.groups;
    groups.retain(|group| placement.is_on(GroupId(group.number), &node.node_name));
    Ok(ImportedBackup { dir, node: node.clone(), groups, cluster })
}

/// Stores the events, the presence history and the groups that belong on the node `name`. Returns its share of the audit
/// log.
fn import_records<R: Read>(
    dir: &DataDir,
    backup: &mut BackupRecords<R>,
    snapshots: &mut SnapshotImporter,
    name: &str,
    nodes: &RestoreNodes,
) -> Result<Vec<BackupAudit>, RestoreError> {
    let events = EventLog::open(&dir.events_dir(), EventLogOptions::default())?;
    let mut placement: Option<ReplicaPlacement> = None;
    let mut presence = None;
    let mut audit_log = Vec::new();
    while let Some(kind) = backup.read()? {
        match kind {
            Kind::Events(next) => append_events(&events, next)?,
            Kind::Group(group) if group.number == GroupId::ROSTER.0 => _ = snapshots.begin(group)?,
            Kind::Group(shard) => {
                // The roster precedes the shards, and says where they were.
                snapshots.end_current_group()?;
                let placement = match &placement {
                    Some(placement) => placement,
                    None => {
                        let (_, roster) = read_roster(dir)?;
                        snapshots.set_shard_map(roster.shards().map());
                        placement.insert(ReplicaPlacement::new(&roster, nodes))
                    }
                };
                if placement.is_on(GroupId(shard.number), name) {
                    snapshots.begin(shard)?;
                } else {
                    snapshots.skip(shard)?;
                }
            }
            Kind::State(chunk) => snapshots.write(&chunk)?,
            Kind::Presence(rows) => match &mut presence {
                Some(import) => PresenceImport::write(import, &rows)?,
                None => presence.insert(PresenceImport::begin(&dir.presence_dir())?).write(&rows)?,
            },
            Kind::Audit(part) => audit_log.extend((nodes.heir_of(&part.node) == name).then_some(part)),
            Kind::Header(_) | Kind::End(_) | Kind::Failed(_) => return Err(RECORDS_OUT_OF_ORDER),
        }
    }
    snapshots.finish()?;
    check_complete(backup.header(), &snapshots.groups, events.last_seq())?;
    events.sync()?;
    if let Some(import) = presence {
        import.finish()?.install()?;
    }
    Ok(audit_log)
}

fn check_complete(header: &BackupHeader, groups: &[BackupGroup], last_event_seq: u64) -> Result<(), RestoreError> {
    let has_all_groups = groups.iter().map(|group| group.number).eq(GroupId::ROSTER.0..header.group_count);
    if !has_all_groups || groups.first().is_none_or(|roster| roster.seq != last_event_seq) {
        return Err(RestoreError::Inconsistent("groups or events are missing"));
    }
    Ok(())
}

/// Returns the membership for the restored snapshots. The first log entry after them replaces it.
fn placeholder_membership(node: &RecoveryTarget) -> io::Result<Membership<NodeId, MemberInfo>> {
    let id = random_node_id();
    let member = MemberInfo { rpc_address: node.rpc_address.clone(), name: node.node_name.clone() };
    Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, member)])).map_err(io::Error::other)
}

fn read_roster(dir: &DataDir) -> Result<(StoredSnapshot, Roster), RestoreError> {
    let snapshots = SnapshotStore::open(&dir.snapshots_dir(), GroupId::ROSTER.0)?;
    let stored = snapshots.latest().ok_or(RestoreError::Inconsistent("the roster is missing"))?;
    let roster = Roster::read_from(&mut stored.open()?);
    Ok((stored, roster.map_err(|_| UNREADABLE_ROSTER)?))
}

fn replace_roster(dir: &DataDir, stored: &StoredSnapshot, roster: &Roster) -> Result<(), RestoreError> {
    let mut writer = SnapshotStore::open(&dir.snapshots_dir(), GroupId::ROSTER.0)?.begin()?;
    roster.write_to(&mut writer)?;
    writer.finish(stored.index, &stored.meta)?;
    Ok(())
}

fn append_events(log: &EventLog, BackupEvents { first_seq, records }: BackupEvents) -> Result<(), RestoreError> {
    if log.last_seq() == 0 {
        log.reset(first_seq)?;
    }
    if first_seq != log.last_seq() + 1 {
        return Err(RestoreError::Inconsistent("events are missing"));
    }
    let records: Vec<(u64, Bytes)> = (first_seq..).zip(records).collect();
    Ok(log.append(&records)?)
}
