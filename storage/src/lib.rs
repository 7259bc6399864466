//! Everything that must be on disk. Bytes in, bytes out: this crate knows no protocol, no Raft and no runtime.
//!
//! - [`DataDir`]: whose data this is, and that one process alone works on it
//! - [`RaftLog`]: one write-ahead log for all Raft groups of the node, durable before it is acknowledged
//! - [`Snapshots`]: whole states as files
//! - [`EventLog`]: the numbered lifecycle events, read by many
//! - [`Bodies`]: message bodies that no longer fit in memory; what is written nowhere else does not belong there
//! - [`Files`]: whole files, named by what is in them
//! - [`Room`], [`Reserve`]: how much the disk has left, and what is put by
//! - [`BackupWriter`], [`BackupReader`]: the form of a backup file

mod backup;
mod bodies;
mod data_dir;
mod disk;
mod event_log;
mod failure;
#[cfg(test)]
mod fault;
mod files;
mod raft_log;
mod room;
mod snapshot;

pub use backup::{BackupError, BackupReader, BackupWriter};
pub use bodies::{Bodies, BodiesError, BodiesOptions, BodiesStats};
pub use data_dir::{DataDir, DataDirError, Identity, RepairMarker, discard_elsewhere, settle};
pub use event_log::{EventLog, EventLogError, EventLogOptions, EventSegment};
pub use files::{FileError, Files, NewFile, is_sha256};
pub use raft_log::{GroupState, LogError, LogStats, MAX_PAYLOAD, Pen, Pin, RaftLog, RaftLogOptions};
pub use room::{Reserve, Room};
pub use snapshot::{Snapshot, SnapshotError, SnapshotReader, SnapshotWriter, Snapshots};
