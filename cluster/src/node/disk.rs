//! Opens everything that a node stores in its data directory.

use std::collections::BTreeMap;

use rollcall_storage::{
    DataDir, DataDirError, DataDirIdentity, DiskSpace, EventLog, EventLogError, EventLogOptions, FileStore, RaftLog,
    RaftLogError, RaftLogOptions, SnapshotStore, SnapshotStoreError, SpillError, SpillOptions, SpillStore,
};

use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::{DiskSpaceMonitor, free_reserve_if_full, log_segment_bytes};

/// Why a node's storage could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Log(#[from] RaftLogError),
    #[error(transparent)]
    Events(#[from] EventLogError),
    #[error(transparent)]
    Bodies(#[from] SpillError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotStoreError),
}

impl DiskError {
    /// Returns whether replicated data is corrupt or missing, which the other nodes can replace.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Log(error) => error.is_damage(),
            Self::Events(error) => error.is_damage(),
            Self::Snapshot(error) => matches!(error, SnapshotStoreError::Damaged { .. }),
            Self::DataDir(_) | Self::Bodies(_) => false,
        }
    }
}

/// The open stores of a node's data directory.
pub(crate) struct NodeStorage {
    pub data_dir: DataDir,
    pub log: RaftLog,
    /// The index of each group's latest snapshot, by group id.
    pub snapshot_indexes: BTreeMap<u32, u64>,
    pub events: EventLog,
    pub spill_store: SpillStore,
    pub files: FileStore,
    pub disk_space: DiskSpaceMonitor,
}

impl NodeStorage {
    /// Opens and verifies all stores.
    ///
    /// # Errors
    /// [`DiskError`] if a store is corrupt or cannot be opened. Corrupt files are left as they are.
    pub(crate) fn open(config: &ClusterNodeConfig) -> Result<NodeStorage, DiskError> {
        free_reserve_if_full(&config.data_dir);
        let data_dir = open_data_dir(config)?;
        let log = RaftLog::open(&data_dir.raft_log_dir(), raft_log_options(&data_dir))?;
        let snapshot_indexes = SnapshotStore::verify_all(&data_dir.snapshots_dir())?;
        let events = EventLog::open(&data_dir.events_dir(), event_log_options(config.max_stored_events))?;
        let spill_store = SpillStore::open(&data_dir.spill_dir(), SpillOptions::default())?;
        let dir = data_dir.files_dir();
        let path = data_dir.path().to_owned();
        let failed = |source| DataDirError::Io { path: path.clone(), source };
        let files = FileStore::open(dir).map_err(failed)?;
        let disk_space = DiskSpaceMonitor::open(&data_dir, config.disk_reserve_bytes).map_err(failed)?;
        Ok(NodeStorage { data_dir, log, snapshot_indexes, events, spill_store, files, disk_space })
    }
}

/// Opens and locks the data directory, and finishes discarding data if a crash has interrupted that.
pub(crate) fn open_data_dir(config: &ClusterNodeConfig) -> Result<DataDir, DiskError> {
    let identity = DataDirIdentity { cluster: config.cluster_name.clone(), node: config.node_name.clone() };
    let data_dir = DataDir::open(&config.data_dir, &identity, rand::random::<u64>() >> 1 | 1)?;
    let finished = data_dir.repair_marker().finish_discarding();
    finished.map_err(|source| DataDirError::Io { path: config.data_dir.clone(), source })?;
    Ok(data_dir)
}

/// Returns the options of the write-ahead log, with smaller segments on a small disk.
pub(crate) fn raft_log_options(data_dir: &DataDir) -> RaftLogOptions {
    let options = RaftLogOptions::default();
    match DiskSpace::query(data_dir.path()) {
        Ok(usage) => RaftLogOptions { segment_size_bytes: log_segment_bytes(usage), ..options },
        Err(_) => options,
    }
}

/// Returns the options of the event log. Only whole segments are deleted, so a short retention needs small ones.
fn event_log_options(retention: u64) -> EventLogOptions {
    /// A rough estimate of the size of one event.
    const AVERAGE_EVENT_BYTES: u64 = 128;
    const SEGMENTS_PER_RETENTION: u64 = 8;
    let max_segment_bytes = EventLogOptions::default().segment_size_bytes;
    EventLogOptions {
        segment_size_bytes: (retention * AVERAGE_EVENT_BYTES / SEGMENTS_PER_RETENTION)
            .clamp(16 << 10, max_segment_bytes),
    }
}
