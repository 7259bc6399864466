//! A cluster made anew from a backup: an empty directory becomes the disk of its only node.

use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use openraft::storage::RaftLogStorage as _;
use prost::Message as _;
use rollcall_proto::ids::GroupId;
use rollcall_proto::schema::backup::record::Kind;
use rollcall_proto::schema::backup::{Events, Group};
use rollcall_proto::schema::node as wire;
use rollcall_state::roster::level::LEVEL;
use rollcall_storage::{
    DataDir, DataDirError, EventLog, EventLogError, EventLogOptions, LogError, RaftLog, SnapshotError, SnapshotWriter,
    Snapshots,
};

use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::wire::{from_membership, to_log_id};
use crate::node::disk::raft_log_options;
use crate::recovery::backup::{Records, Unreadable};
use crate::recovery::recover::{Disk, RecoverError, Survivor, alone, identity, new_identity};

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] Unreadable),
    #[error(
        "it is of a cluster at feature level {found}, this version knows {LEVEL}: use a newer version of the program"
    )]
    NewerLevel { found: u32 },
    #[error("it contradicts itself ({0}): use another copy, or an older backup")]
    Contradiction(&'static str),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Events(#[from] EventLogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("nothing can be written to the data directory: {0}")]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Recover(#[from] RecoverError),
}

/// Makes the empty directory that of a cluster of one new node, with all that the backup has.
///
/// # Errors
/// [`RestoreError`]; the directory is as empty as before then.
pub async fn restore<R: Read>(backup: Records<R>, node: &Survivor) -> Result<(), RestoreError> {
    let level = backup.header().level;
    if level > LEVEL {
        return Err(RestoreError::NewerLevel { found: level });
    }
    let dir = DataDir::prepare(&node.data_dir, &identity(node))?;
    let filled = [dir.snapshots(), dir.events(), dir.raft_log()];
    let restored = fill(dir, backup, node).await;
    if restored.is_err() {
        filled.iter().for_each(|path| remove(path));
    }
    restored
}

fn remove(path: &Path) {
    match std::fs::remove_dir_all(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(path = %path.display(), %error, "remove it before you try again"),
    }
}

/// Until the last step no node can be started on the directory.
async fn fill<R: Read>(dir: DataDir, mut backup: Records<R>, node: &Survivor) -> Result<(), RestoreError> {
    let me = new_identity();
    let mut states =
        States { dir: dir.snapshots(), members: from_membership(&alone(me, node)?), open: None, done: vec![] };
    let events = EventLog::open(&dir.events(), EventLogOptions::default())?;
    while let Some(kind) = backup.read()? {
        match kind {
            Kind::Events(next) => append(&events, next)?,
            Kind::Group(group) => states.begin(group)?,
            Kind::State(piece) => states.write(&piece)?,
            Kind::Header(_) | Kind::End(_) | Kind::Failed(_) => return Err(RestoreError::Contradiction("its order")),
        }
    }
    let groups = states.finish()?;
    let all = groups.iter().map(|group| group.number).eq(GroupId::ROSTER.0..backup.header().groups);
    if !all || groups.first().is_none_or(|roster| roster.seq != events.last()) {
        return Err(RestoreError::Contradiction("groups or events are missing"));
    }
    events.sync()?;
    drop(events);
    let log = RaftLog::open(&dir.raft_log(), raft_log_options(&dir))?;
    for group in &groups {
        LogStore::new(log.clone(), GroupId(group.number)).purge(to_log_id(&position(group))).await?;
    }
    Ok(Disk { dir, log }.begin_anew(me, node).await?)
}

fn append(log: &EventLog, Events { first, records }: Events) -> Result<(), RestoreError> {
    if log.last() == 0 {
        log.reset(first)?;
    }
    if first != log.last() + 1 {
        return Err(RestoreError::Contradiction("events are missing"));
    }
    let records: Vec<(u64, Bytes)> = (first..).zip(records).collect();
    Ok(log.append(&records)?)
}

/// In the first term of the new cluster; its log goes on after the old one's indexes, which the states name.
fn position(group: &Group) -> wire::LogId {
    wire::LogId { term: 1, node: 0, index: group.index }
}

/// The groups' states, each as a snapshot of the new node.
struct States {
    dir: PathBuf,
    members: wire::Membership,
    open: Option<(Group, SnapshotWriter)>,
    done: Vec<Group>,
}

impl States {
    fn begin(&mut self, group: Group) -> Result<(), RestoreError> {
        self.close()?;
        let writer = Snapshots::open(&self.dir, group.number)?.begin()?;
        self.open = Some((group, writer));
        Ok(())
    }

    fn write(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        let (_, writer) = self.open.as_mut().ok_or(RestoreError::Contradiction("a state of no group"))?;
        Ok(writer.write_all(piece)?)
    }

    fn close(&mut self) -> Result<(), RestoreError> {
        let Some((group, writer)) = self.open.take() else { return Ok(()) };
        let last = Some(position(&group));
        let members = Some(self.members.clone());
        let meta = wire::SnapshotMeta { last, membership_log_id: last, membership: members, seq: group.seq };
        writer.finish(group.index, &meta.encode_to_vec())?;
        self.done.push(group);
        Ok(())
    }

    fn finish(mut self) -> Result<Vec<Group>, RestoreError> {
        self.close()?;
        Ok(self.done)
    }
}
