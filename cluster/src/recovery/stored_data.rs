//! Classifies a node's data directory, and opens everything in it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rollcall_schema::ids::{GroupId, Seq};
use rollcall_storage::{
    BodyFileStore, BodyIndex, DataDir, DataDirError, DataDirIdentity, DiskSpace, EventLog, EventLogError,
    EventLogOptions, FileStore, FormerCluster, RaftLog, RaftLogError, RaftLogOptions, SnapshotStore,
    SnapshotStoreError,
};

use super::recover::random_node_id;
use crate::consensus::group_labels::group_name;
use crate::consensus::raft::machine::SnapshotFile;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::{DiskSpaceMonitor, free_reserve_if_full, log_segment_bytes};
use crate::replica::body_storage::BodyStorage;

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
    Snapshot(#[from] SnapshotStoreError),
    #[error(
        "{path} is missing or empty, although this node has run before; bring it back, restore this node from a backup, \
         or let it rejoin with an empty data directory",
        path = .path.display()
    )]
    LogMissing { path: PathBuf },
    #[error(
        "{path} has no snapshot of {group} up to entry {index}, where its log begins; bring it back, restore this node \
         from a backup, or let it rejoin with an empty data directory",
        path = .path.display()
    )]
    SnapshotMissing { path: PathBuf, group: String, index: u64 },
    #[error("the data of this node differs from the cluster's: {0}")]
    Diverged(String),
    #[error(
        "this node has formed a second cluster after losing its disk, and its former cluster at {address} has no majority, so \
         nothing was changed. Start that cluster's other nodes, or recover it and empty this data directory. To keep this node's \
         data instead, stop them for good and run `rollcall recover` here"
    )]
    SecondCluster { address: String },
}

impl DiskError {
    /// Returns whether replicated data is wrong or missing, so that the other nodes can replace it. A disk that cannot be
    /// read or written is no reason for that.
    fn is_repairable(&self) -> bool {
        match self {
            Self::Log(RaftLogError::Io { .. })
            | Self::Events(EventLogError::Io { .. })
            | Self::Snapshot(SnapshotStoreError::Io { .. })
            | Self::DataDir(_)
            | Self::SecondCluster { .. } => false,
            Self::Log(error) => error.is_damage(),
            Self::Events(error) => error.is_damage(),
            Self::Snapshot(error) => error.is_damage(),
            Self::LogMissing { .. } | Self::SnapshotMissing { .. } | Self::Diverged(_) => true,
        }
    }
}

/// What a node finds in its data directory at startup.
pub(crate) enum StoredData {
    /// The node has never run, and has a new id.
    New(NodeStorage),
    /// The log and the snapshots are complete. Events may be missing: the scrubber fetches them.
    Intact(NodeStorage),
    /// The node must not serve this data, and the other nodes may be able to replace it.
    Repairable { data_dir: DataDir, cause: DiskError },
    /// The data is that of a [second cluster](super::second_cluster), and the node must not serve it.
    SecondCluster { data_dir: DataDir, former: FormerCluster },
    /// The directory cannot be identified as this node's, or is not available to it. Only an operator can help.
    NotOurs(DataDirError),
}

impl StoredData {
    /// Verifies the data directory, except for the content of body files. Nothing that a repair would replace is changed.
    ///
    /// # Errors
    /// [`DiskError`] if the disk fails, or a resource or permission is lacking.
    pub(crate) fn classify(config: &ClusterNodeConfig) -> Result<StoredData, DiskError> {
        free_reserve_if_full(&config.data_dir);
        let identity = DataDirIdentity { cluster: config.cluster_name.clone(), node: config.node_name.clone() };
        let mut data_dir = match DataDir::open(&config.data_dir, &identity, random_node_id().0) {
            Ok(data_dir) => data_dir,
            Err(error) => return Ok(StoredData::NotOurs(error)),
        };
        let io_error = |source| io_error_in(config, source);
        let former = FormerCluster::read(data_dir.path()).map_err(io_error)?;
        if let Some(former) = former.filter(|former| former.second_node_id == data_dir.node_id()) {
            return Ok(StoredData::SecondCluster { data_dir, former });
        }
        let marker = data_dir.repair_marker();
        marker.finish_discarding().map_err(io_error)?;
        if let Some(difference) = marker.divergence().map_err(io_error)? {
            return Ok(StoredData::Repairable { data_dir, cause: DiskError::Diverged(difference) });
        }
        let lacks_log =
            !RaftLog::exists_in(&data_dir.raft_log_dir()).map_err(io_error)? && !marker.has_just_discarded();
        if lacks_log && data_dir.has_been_used().map_err(io_error)? {
            let cause = DiskError::LogMissing { path: data_dir.raft_log_dir() };
            return Ok(StoredData::Repairable { data_dir, cause });
        }
        if lacks_log && !data_dir.was_created() {
            // A first start was interrupted, or all other files are gone. The old id may have voted, so it is not reused.
            tracing::warn!(path = %data_dir.path().display(), "the data directory has no data; starting as a new node");
            data_dir.change_node_id(&identity, random_node_id().0).map_err(io_error)?;
        }
        let body_index = BodyIndex::open(&data_dir);
        match ReplicatedStores::open(&data_dir, config) {
            Ok(stores) if lacks_log => NodeStorage::open(data_dir, stores, body_index, config).map(StoredData::New),
            Ok(stores) => NodeStorage::open(data_dir, stores, body_index, config).map(StoredData::Intact),
            Err(cause) if cause.is_repairable() => Ok(StoredData::Repairable { data_dir, cause }),
            Err(error) => Err(error),
        }
    }
}

/// The stores whose contents the other nodes have too.
pub(crate) struct ReplicatedStores {
    pub log: RaftLog,
    /// False if the log is new, was written by an older version, or may have been truncated unnoticed.
    pub had_end_mark: bool,
    /// The index of each group's latest snapshot, by group id.
    pub snapshot_indexes: BTreeMap<u32, u64>,
    pub events: EventLog,
}

impl ReplicatedStores {
    fn open(data_dir: &DataDir, config: &ClusterNodeConfig) -> Result<Self, DiskError> {
        let had_end_mark = RaftLog::has_end_mark(&data_dir.raft_log_dir());
        let log = RaftLog::open(&data_dir.raft_log_dir(), raft_log_options(data_dir))?;
        let snapshot_indexes = verify_snapshots(data_dir, &log)?;
        BodyFileStore::check(data_dir)?;
        let events = EventLog::open(&data_dir.events_dir(), event_log_options(data_dir, config.max_stored_events))?;
        events.expect_last(config.max_stored_events).map_err(|source| io_error_in(config, source))?;
        let roster_snapshot = SnapshotStore::open(&data_dir.snapshots_dir(), GroupId::ROSTER.0)?.latest();
        let meta = roster_snapshot.map(|stored| SnapshotFile::new(stored).wire_meta()).transpose();
        let snapshot_seq = meta.map_err(|source| io_error_in(config, source))?.map_or(Seq(0), |meta| meta.seq());
        // Replaying the log creates the events after the snapshot again. Earlier ones can only come from another node.
        if events.last_seq() < snapshot_seq.0 || events.last_missing_seq() > Some(snapshot_seq.0) {
            tracing::warn!(
                after_seq = snapshot_seq.0,
                "the event log is incomplete; rebuilding its end from the Raft log"
            );
            events.set_last_seq(snapshot_seq.0).map_err(|source| io_error_in(config, source))?;
        }
        Ok(ReplicatedStores { log, had_end_mark, snapshot_indexes, events })
    }
}

/// Verifies each group's snapshot, and that the log continues it. Returns the snapshots' indexes by group id.
pub(crate) fn verify_snapshots(data_dir: &DataDir, log: &RaftLog) -> Result<BTreeMap<u32, u64>, DiskError> {
    let indexes = SnapshotStore::verify_all(&data_dir.snapshots_dir())?;
    for group in log.groups() {
        let first_needed = indexes.get(&group).map_or(0, |index| index + 1);
        if let Some(first) = log.first_index(group).filter(|first| *first > first_needed) {
            let group = group_name(GroupId(group));
            return Err(DiskError::SnapshotMissing { path: data_dir.snapshots_dir(), group, index: first - 1 });
        }
    }
    Ok(indexes)
}

/// The open stores of a node's data directory.
pub(crate) struct NodeStorage {
    pub data_dir: DataDir,
    pub replicated: ReplicatedStores,
    pub bodies: Arc<BodyStorage>,
    pub files: FileStore,
    pub disk_space: Arc<DiskSpaceMonitor>,
    /// Set if the node has discarded a second cluster, and has not rejoined its former one yet.
    pub former_cluster: Option<FormerCluster>,
}

impl NodeStorage {
    fn open(
        data_dir: DataDir,
        replicated: ReplicatedStores,
        body_index: BodyIndex,
        config: &ClusterNodeConfig,
    ) -> Result<Self, DiskError> {
        let io_error = |source| io_error_in(config, source);
        data_dir.raise_format().map_err(io_error)?;
        // This frees the space of unused files, so it comes before the disk is measured.
        let body_files = BodyFileStore::open_with_index(&data_dir, body_index)?;
        let files = FileStore::open(data_dir.files_dir()).map_err(io_error)?;
        let disk_space = Arc::new(DiskSpaceMonitor::open(&data_dir, config.disk_reserve_bytes).map_err(io_error)?);
        let bodies = BodyStorage::new(
            body_files,
            disk_space.clone(),
            config.snapshot_after_bytes,
            config.meters.spilled.clone(),
        );
        let former_cluster = FormerCluster::read(data_dir.path()).map_err(io_error)?;
        Ok(NodeStorage { data_dir, replicated, bodies, files, disk_space, former_cluster })
    }
}

pub(crate) fn io_error_in(config: &ClusterNodeConfig, source: io::Error) -> DiskError {
    DataDirError::Io { path: config.data_dir.clone(), source }.into()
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
fn event_log_options(data_dir: &DataDir, retention: u64) -> EventLogOptions {
    /// A rough estimate of the size of one event.
    const AVERAGE_EVENT_BYTES: u64 = 128;
    const SEGMENTS_PER_RETENTION: u64 = 8;
    let max_segment_bytes = EventLogOptions::default().segment_size_bytes;
    EventLogOptions {
        segment_size_bytes: (retention * AVERAGE_EVENT_BYTES / SEGMENTS_PER_RETENTION)
            .clamp(16 << 10, max_segment_bytes),
        set_aside: Some(data_dir.set_aside_dir()),
    }
}
