//! The errors of opening the write-ahead log.

use std::io;
use std::path::PathBuf;

/// An error opening a [`RaftLog`](super::RaftLog).
#[derive(Debug, thiserror::Error)]
pub enum RaftLogError {
    #[error("{path}: {source}; check that the disk is there, writable and not full", path = .path.display())]
    Io { path: PathBuf, source: io::Error },
    /// Data that had been synced is damaged, so this is not a torn write.
    #[error(
        "{path} is damaged at byte {offset}, before records that had been durable; restore this node from a backup, or \
         let it rejoin with an empty data directory",
        path = .path.display()
    )]
    Corrupt { path: PathBuf, offset: u64 },
    /// The entries of a group are not consecutive.
    #[error(
        "{path}, byte {offset}: expected entry {expected} of group {group} but found {found}; restore this node from a \
         backup, or let it rejoin with an empty data directory",
        path = .path.display()
    )]
    Gap { path: PathBuf, offset: u64, group: u32, expected: u64, found: u64 },
    /// Entries between a group's purge point and its first stored entry are missing.
    #[error(
        "{path}: group {group} is purged up to {purged} but its first entry is {first}; restore this node from a backup, \
         or let it rejoin with an empty data directory",
        path = .path.display()
    )]
    EntriesMissing { path: PathBuf, group: u32, purged: u64, first: u64 },
    #[error(
        "{path} is missing between older and newer segments; restore this node from a backup, or let it rejoin with \
         an empty data directory",
        path = .path.display()
    )]
    SegmentMissing { path: PathBuf },
    /// The log ends before the position in its end mark.
    #[error(
        "{path} is shorter than it was: records that had been durable are missing; restore this node from a backup, let it \
         rejoin with an empty data directory, or accept the loss with `rollcall recover`",
        path = .path.display()
    )]
    Shortened { path: PathBuf },
    #[error(
        "{path} is damaged, or was written by a newer program: it has format {found}, and this one knows formats up to {known}",
        path = .path.display()
    )]
    NewerFormat { path: PathBuf, found: u32, known: u32 },
    #[error("the segment size is {found} bytes; allowed are 4096 to 1073741824")]
    SegmentSize { found: u64 },
}

impl RaftLogError {
    /// Returns whether the files were readable, but their contents are corrupt or incomplete.
    pub fn is_damage(&self) -> bool {
        !matches!(self, Self::Io { .. } | Self::SegmentSize { .. })
    }
}
