//! The errors of opening and verifying the event log.

use std::io;
use std::path::PathBuf;

/// An error opening or verifying an [`EventLog`](super::EventLog).
#[derive(Debug, thiserror::Error)]
pub enum EventLogError {
    #[error("{path}: {source}; check that the disk is there, writable and not full", path = .path.display())]
    Io { path: PathBuf, source: io::Error },
    /// Data that had been synced is damaged, so this is not a torn write.
    #[error(
        "{path} is damaged at byte {offset}, where it had been durable; restore this node from a backup, or let it rejoin \
         with an empty data directory",
        path = .path.display()
    )]
    Corrupt { path: PathBuf, offset: u64 },
    /// Sequence numbers or segments are missing.
    #[error(
        "{path}: expected event {expected} but found {found}; restore this node from a backup, or let it rejoin with \
         an empty data directory",
        path = .path.display()
    )]
    Gap { path: PathBuf, expected: u64, found: u64 },
    #[error("{path} has format {found}, this program knows formats up to {known}; start the newer program", path = .path.display())]
    NewerFormat { path: PathBuf, found: u32, known: u32 },
    #[error("the segment size is {found} bytes; allowed are 4096 to 1073741824")]
    SegmentSize { found: u64 },
}

impl EventLogError {
    /// Returns whether the files were readable, but their contents are corrupt or incomplete.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Gap { .. })
    }
}
