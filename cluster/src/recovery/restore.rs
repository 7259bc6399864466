//! Restores a backup into an empty data directory, which becomes a single-node cluster.

mod reshard;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write as _};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use openraft::Membership;
use openraft::storage::RaftLogStorage as _;
use prost::Message as _;
use rollcall_presence::{PresenceError, PresenceImport};
use rollcall_schema::backup::backup_record::Kind;
use rollcall_schema::backup::{BackupEvents, BackupGroup, BackupHeader};
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node as wire;
use rollcall_state::roster::Roster;
use rollcall_state::roster::level::MAX_SUPPORTED_LEVEL;
use rollcall_storage::{
    BodyFileStore, DataDir, DataDirError, DiskSpace, EventLog, EventLogError, EventLogOptions, RaftLog, RaftLogError,
    SnapshotStore, SnapshotStoreError, StoredSnapshot,
};

use super::stored_data::raft_log_options;
use crate::consensus::raft::MemberInfo;
use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::wire::{decode_log_id, encode_membership};
use crate::recovery::backup::{BackupReadError, BackupRecords};
use crate::recovery::recover::{OfflineStorage, RecoverError, RecoveryTarget, data_dir_identity, random_node_id};
use crate::replica::body_storage::max_file_bytes;
use crate::replica::snapshot_import::{BodyImport, SnapshotImport};

/// Why a backup could not be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupReadError),
    #[error(
        "it is of a cluster at feature level {found}, this version knows {MAX_SUPPORTED_LEVEL}: use a newer version of the program"
    )]
    NewerLevel { found: u32 },
    #[error("it is inconsistent ({0}): use another copy, or an older backup")]
    Inconsistent(&'static str),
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

/// Returns a changed copy of a restored roster, or `None` to keep it.
pub type RosterEditor<'a> = &'a mut dyn FnMut(&Roster) -> Option<Roster>;

/// Restores a backup into an empty data directory, as a single-node cluster with a new node id.
/// `shards` replaces the backup's number of shards.
/// `edit_roster` sees the restored roster, and may return another to store instead.
///
/// # Errors
/// [`RestoreError`]. The directory is then left empty again.
pub async fn restore<R: Read>(
    backup: BackupRecords<R>,
    node: &RecoveryTarget,
    shards: Option<NonZeroU32>,
    edit_roster: RosterEditor<'_>,
) -> Result<(), RestoreError> {
    check_level(backup.header())?;
    let dir = DataDir::create_empty(&node.data_dir, &data_dir_identity(node))?;
    let created_dirs =
        [dir.snapshots_dir(), dir.events_dir(), dir.raft_log_dir(), dir.presence_dir(), dir.bodies_dir()];
    let restored = write_data_dir(dir, backup, node, shards, edit_roster).await;
    if restored.is_err() {
        created_dirs.iter().for_each(|path| remove_dir(path));
    }
    restored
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
    if found > MAX_SUPPORTED_LEVEL { Err(RestoreError::NewerLevel { found }) } else { Ok(()) }
}

fn remove_dir(path: &Path) {
    match std::fs::remove_dir_all(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to remove partly restored data; remove it before you try again")
        }
    }
}

/// Writes the events, the snapshots, the presence history and the log. No node can start on the directory until the last step is done.
async fn write_data_dir<R: Read>(
    dir: DataDir,
    mut backup: BackupRecords<R>,
    node: &RecoveryTarget,
    shards: Option<NonZeroU32>,
    edit_roster: RosterEditor<'_>,
) -> Result<(), RestoreError> {
    // A restore finalizes an upgrade, so no older version will open the directory.
    dir.format().enable_body_files()?;
    let mut snapshots = SnapshotImporter {
        dir: dir.snapshots_dir(),
        body_files: BodyFileStore::open(&dir)?,
        max_file_bytes: max_file_bytes(DiskSpace::query(dir.path())?),
        members: encode_membership(&placeholder_membership(node)?),
        current_group: None,
        finished_groups: vec![],
    };
    let events = EventLog::open(&dir.events_dir(), EventLogOptions::default())?;
    let mut presence = None;
    while let Some(kind) = backup.read()? {
        match kind {
            Kind::Events(next) => append_events(&events, next)?,
            Kind::Group(group) => _ = snapshots.begin(group)?,
            Kind::State(chunk) => snapshots.write(&chunk)?,
            Kind::Presence(rows) => match &mut presence {
                Some(import) => PresenceImport::write(import, &rows)?,
                None => presence.insert(PresenceImport::begin(&dir.presence_dir())?).write(&rows)?,
            },
            Kind::Header(_) | Kind::End(_) | Kind::Failed(_) => {
                return Err(RestoreError::Inconsistent("its records are out of order"));
            }
        }
    }
    snapshots.finish_current_group()?;
    let groups = &snapshots.finished_groups;
    let has_all_groups = groups.iter().map(|group| group.number).eq(GroupId::ROSTER.0..backup.header().group_count);
    if !has_all_groups || groups.first().is_none_or(|roster| roster.seq != events.last_seq()) {
        return Err(RestoreError::Inconsistent("groups or events are missing"));
    }
    let (stored, original) = read_roster(&dir)?;
    let edited = edit_roster(&original);
    if let Some(shards) = shards.filter(|shards| shards.get() != original.shard_count()) {
        let mut roster = edited.unwrap_or(original);
        roster.set_shard_count(shards.get());
        reshard::reshard(&dir, &mut snapshots, &roster)?;
        snapshots.body_files.delete_unused()?;
        replace_roster(&dir, &stored, &roster)?;
    } else if let Some(roster) = edited {
        replace_roster(&dir, &stored, &roster)?;
    }
    events.sync()?;
    drop(events);
    if let Some(import) = presence {
        import.finish()?.install()?;
    }
    let log = RaftLog::open(&dir.raft_log_dir(), raft_log_options(&dir))?;
    for group in &snapshots.finished_groups {
        LogStore::new(log.clone(), GroupId(group.number)).purge(decode_log_id(&snapshot_log_id(group))).await?;
    }
    Ok(OfflineStorage { dir, log }.force_new_cluster(node).await?)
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
    Ok((stored, roster.map_err(|_| RestoreError::Inconsistent("the roster is unreadable"))?))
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

/// Returns the log id of a restored snapshot. It has the new cluster's first term but the old index, because the state
/// refers to log indexes.
fn snapshot_log_id(group: &BackupGroup) -> wire::LogId {
    wire::LogId { term: 1, node: 0, index: group.index }
}

/// Writes the state of each group in a backup as a snapshot of the new node.
struct SnapshotImporter {
    dir: PathBuf,
    body_files: BodyFileStore,
    max_file_bytes: u64,
    members: wire::RaftMembership,
    current_group: Option<(BackupGroup, SnapshotImport)>,
    finished_groups: Vec<BackupGroup>,
}

impl SnapshotImporter {
    fn begin(&mut self, group: BackupGroup) -> Result<&mut SnapshotImport, RestoreError> {
        self.finish_current_group()?;
        let writer = SnapshotStore::open(&self.dir, group.number)?.begin()?;
        let has_bodies = group.number != GroupId::ROSTER.0;
        let bodies = has_bodies.then(|| BodyImport::new(self.body_files.empty_set(), self.max_file_bytes));
        let (_, writer) = self.current_group.insert((group, SnapshotImport::new(writer, bodies)));
        Ok(writer)
    }

    fn write(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        let (_, writer) =
            self.current_group.as_mut().ok_or(RestoreError::Inconsistent("a state record precedes its group"))?;
        Ok(writer.write_all(chunk)?)
    }

    fn finish_current_group(&mut self) -> Result<(), RestoreError> {
        let Some((group, writer)) = self.current_group.take() else { return Ok(()) };
        let last_log_id = Some(snapshot_log_id(&group));
        let members = Some(self.members.clone());
        let meta =
            wire::SnapshotMeta { last_log_id, membership_log_id: last_log_id, membership: members, seq: group.seq };
        writer.finish(group.index, &meta.encode_to_vec())?;
        self.finished_groups.push(group);
        Ok(())
    }
}
