//! A node's on-disk storage. All payloads are opaque bytes: this crate depends on no protocol, Raft library or async
//! runtime.
//!
//! - [`DataDir`]: the directory layout, the node's identity, and the lock against a second process
//! - [`RaftLog`]: one write-ahead log for all Raft groups of the node, synced before a write is acknowledged
//! - [`SnapshotStore`]: the latest snapshot of a Raft group
//! - [`BodyFileStore`]: the message bodies that snapshots refer to
//! - [`EventLog`]: the numbered lifecycle events
//! - [`FileStore`]: immutable files, named by their SHA-256
//! - [`SetAsideDir`]: the files that a repair has replaced
//! - [`DiskSpace`], [`DiskReserve`]: free disk space, and space set aside for emergencies
//! - [`BackupWriter`], [`BackupReader`]: the framing of backup files

mod backup;
mod body_files;
mod data_dir;
mod disk;
mod disk_space;
mod event_log;
mod failure;
#[cfg(test)]
mod fault;
mod file_store;
mod raft_log;
mod reclaim;
mod set_aside;
mod snapshot;
mod worker_signal;

pub use backup::{BackupError, BackupReader, BackupWriter};
pub use body_files::{
    BODY_OVERHEAD_BYTES, BodyFile, BodyFileReader, BodyFileRef, BodyFileSet, BodyFileStore, BodyFileWriter, BodyIndex,
    WritePace,
};
pub use data_dir::{
    DataDir, DataDirError, DataDirIdentity, FormerCluster, RepairMarker, data_dir_bytes, data_dir_fingerprint,
    data_entries, discard_if_relocated, has_served_at_level, is_data_dir_empty, node_entries, record_location,
    record_served_level,
};
pub use disk::is_unreadable_content;
pub use disk_space::{DiskReserve, DiskSpace};
pub use event_log::{EventLog, EventLogError, EventLogOptions, EventSegmentId};
pub use file_store::{FileStore, FileStoreError, PendingFile, is_sha256};
pub use raft_log::{GroupState, MAX_PAYLOAD_BYTES, RaftLog, RaftLogError, RaftLogOptions, RaftLogStats, SegmentPin};
pub use set_aside::SetAsideDir;
pub use snapshot::{SnapshotReader, SnapshotStore, SnapshotStoreError, SnapshotWriter, StoredSnapshot};
