//! Everything that must be on disk. Bytes in, bytes out: this crate knows no protocol, no Raft and no runtime.
//!
//! - [`DataDir`]: whose data this is, and that one process alone works on it
//! - [`RaftLog`]: one write-ahead log for all Raft groups of the node, durable before it is acknowledged
//! - [`SnapshotStore`]: whole states as files
//! - [`EventLog`]: the numbered lifecycle events, read by many
//! - [`SpillStore`]: message bodies that no longer fit in memory; what is written nowhere else does not belong there
//! - [`FileStore`]: whole files, named by what is in them
//! - [`DiskSpace`], [`DiskReserve`]: how much the disk has left, and what is put by
//! - [`BackupWriter`], [`BackupReader`]: the form of a backup file

mod backup;
mod spill;
mod data_dir;
mod disk;
mod event_log;
mod failure;
#[cfg(test)]
mod fault;
mod file_store;
mod raft_log;
mod disk_space;
mod snapshot;

pub use backup::{BackupError, BackupReader, BackupWriter};
pub use spill::{SpillStore, SpillError, SpillOptions, SpillStats};
pub use data_dir::{DataDir, DataDirError, DataDirIdentity, RepairMarker, discard_if_relocated, record_location};
pub use event_log::{EventLog, EventLogError, EventLogOptions, EventSegmentId};
pub use file_store::{FileStoreError, FileStore, PendingFile, is_sha256};
pub use raft_log::{GroupState, RaftLogError, RaftLogStats, MAX_PAYLOAD_BYTES, ManualWriter, SegmentPin, RaftLog, RaftLogOptions};
pub use disk_space::{DiskReserve, DiskSpace};
pub use snapshot::{StoredSnapshot, SnapshotStoreError, SnapshotReader, SnapshotWriter, SnapshotStore};
