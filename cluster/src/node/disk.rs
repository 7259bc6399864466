//! All that a node keeps on its disk, opened.

use std::collections::BTreeMap;

use rollcall_storage::{
    Bodies, BodiesError, BodiesOptions, DataDir, DataDirError, EventLog, EventLogError, EventLogOptions, Files,
    Identity, LogError, RaftLog, RaftLogOptions, Room, SnapshotError, Snapshots,
};

use crate::node::config::Config;
use crate::node::space::{Space, log_file_size, make_room};

/// Why a node's disk cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Events(#[from] EventLogError),
    #[error(transparent)]
    Bodies(#[from] BodiesError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl DiskError {
    /// Whether data is damaged or missing that the other nodes have too.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Log(error) => error.is_damage(),
            Self::Events(error) => error.is_damage(),
            Self::Snapshot(error) => matches!(error, SnapshotError::Damaged { .. }),
            Self::DataDir(_) | Self::Bodies(_) => false,
        }
    }
}

pub(crate) struct Disk {
    pub data_dir: DataDir,
    pub log: RaftLog,
    /// The index of each group's snapshot.
    pub snapshots: BTreeMap<u32, u64>,
    pub events: EventLog,
    pub bodies: Bodies,
    pub files: Files,
    pub space: Space,
}

impl Disk {
    /// # Errors
    /// [`DiskError`]; nothing on disk was changed then.
    pub(crate) fn open(config: &Config) -> Result<Disk, DiskError> {
        make_room(&config.data_dir);
        let data_dir = data_dir(config)?;
        let log = RaftLog::open(&data_dir.raft_log(), raft_log_options(&data_dir))?;
        Self::beside(config, data_dir, log)
    }

    /// What else there is.
    pub(crate) fn beside(config: &Config, data_dir: DataDir, log: RaftLog) -> Result<Disk, DiskError> {
        let snapshots = Snapshots::verify_all(&data_dir.snapshots())?;
        let events = EventLog::open(&data_dir.events(), event_log_options(config.event_retention))?;
        let bodies = Bodies::open(&data_dir.bodies(), BodiesOptions::default())?;
        let folder = data_dir.files();
        let path = data_dir.path().to_owned();
        let failed = |source| DataDirError::Io { path: path.clone(), source };
        let files = Files::open(folder).map_err(failed)?;
        let space = Space::open(&data_dir, config.disk_reserve).map_err(failed)?;
        Ok(Disk { data_dir, log, snapshots, events, bodies, files, space })
    }
}

pub(crate) fn data_dir(config: &Config) -> Result<DataDir, DiskError> {
    let identity = Identity { cluster: config.cluster_name.clone(), node: config.node_name.clone() };
    let data_dir = DataDir::open(&config.data_dir, &identity, rand::random::<u64>() >> 1 | 1)?;
    let finished = data_dir.repair_marker().finish_discarding();
    finished.map_err(|source| DataDirError::Io { path: config.data_dir.clone(), source })?;
    Ok(data_dir)
}

/// On a small disk the log has small files.
pub(crate) fn raft_log_options(data_dir: &DataDir) -> RaftLogOptions {
    let options = RaftLogOptions::default();
    match Room::of(data_dir.path()) {
        Ok(room) => RaftLogOptions { segment_size: log_file_size(room), ..options },
        Err(_) => options,
    }
}

/// Whole segments are dropped, so a short retention needs small ones.
fn event_log_options(retention: u64) -> EventLogOptions {
    /// Bytes, roughly, and segments per retention.
    const EVENT: u64 = 128;
    const SEGMENTS: u64 = 8;
    let largest = EventLogOptions::default().segment_size;
    EventLogOptions { segment_size: (retention * EVENT / SEGMENTS).clamp(16 << 10, largest) }
}
