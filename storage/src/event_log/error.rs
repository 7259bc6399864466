//! The errors of opening and verifying the event log.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use crate::disk::is_unreadable_content;

/// An error opening or verifying an [`EventLog`](super::EventLog).
#[derive(Debug, thiserror::Error)]
pub enum EventLogError {
    #[error("{path}: {source}; check that the disk is there, writable and not full", path = .path.display())]
    Io { path: PathBuf, source: io::Error },
    /// Data that had been synced is damaged, so this is not a torn write.
    #[error("{path} is damaged at byte {offset}", path = .path.display())]
    Corrupt { path: PathBuf, offset: u64 },
    /// The segment ends before the next one begins.
    #[error("{path} is damaged: it lacks the events {} to {}", .seqs.start, .seqs.end - 1, path = .path.display())]
    Incomplete { path: PathBuf, seqs: Range<u64> },
    /// The sequence numbers contradict each other.
    #[error(
        "{path}: expected event {expected} but found {found}; restore this node from a backup, or let it rejoin with \
         an empty data directory",
        path = .path.display()
    )]
    Gap { path: PathBuf, expected: u64, found: u64 },
    #[error(
        "{path} is damaged, or was written by a newer program: it has format {found}, and this one knows formats up to {known}",
        path = .path.display()
    )]
    NewerFormat { path: PathBuf, found: u32, known: u32 },
    #[error("the segment size is {found} bytes; allowed are 4096 to 1073741824")]
    SegmentSize { found: u64 },
}

impl EventLogError {
    /// Returns whether the content of a segment is wrong or lost.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io { source, .. } => is_unreadable_content(source),
            Self::Corrupt { .. } | Self::Incomplete { .. } | Self::Gap { .. } | Self::NewerFormat { .. } => true,
            Self::SegmentSize { .. } => false,
        }
    }
}
