//! What a log may be told when it is opened.

use super::error::RaftLogError;
use super::segment::SEGMENT_HEADER_BYTES;
use crate::disk::DiskFile;
#[cfg(test)]
use crate::fault::FaultInjector;

/// Sizes of a [`RaftLog`](super::RaftLog), in bytes.
#[derive(Clone, Debug)]
pub struct RaftLogOptions {
    /// Size of one segment file, reserved as it fills up: 4 KiB to 1 GiB, 64 MiB by default. A record that is larger gets a
    /// segment of its own size.
    pub segment_size_bytes: u64,
    /// Entries kept in memory for reading, over all groups; 16 MiB by default. Older ones are read from disk. Entries
    /// that are not yet written are always in memory and bounded by `queue_bytes`.
    pub cache_bytes: u64,
    /// While this much waits to be written, [`RaftLog::has_room`](super::RaftLog::has_room) is false; 64 MiB by default.
    pub max_queue_bytes: u64,
    /// Opens a log that has lost records which had been durable.
    pub allow_shortened: bool,
    #[cfg(test)]
    pub(crate) faults: FaultInjector,
}

impl Default for RaftLogOptions {
    fn default() -> Self {
        RaftLogOptions {
            segment_size_bytes: 64 << 20,
            cache_bytes: 16 << 20,
            max_queue_bytes: 64 << 20,
            allow_shortened: false,
            #[cfg(test)]
            faults: FaultInjector::default(),
        }
    }
}

impl RaftLogOptions {
    pub(crate) fn validate(&self) -> Result<(), RaftLogError> {
        if !(4 << 10..=1 << 30).contains(&self.segment_size_bytes) {
            return Err(RaftLogError::SegmentSize { found: self.segment_size_bytes });
        }
        Ok(())
    }

    /// The size of a segment that has room for a record of `record` bytes.
    pub(crate) fn capacity_for(&self, record_bytes: usize) -> u64 {
        self.segment_size_bytes.max((SEGMENT_HEADER_BYTES + record_bytes) as u64)
    }

    #[cfg(test)]
    pub(crate) fn inject_faults(&self, file: DiskFile) -> DiskFile {
        file.with_faults(&self.faults)
    }

    #[cfg(not(test))]
    pub(crate) fn inject_faults(&self, file: DiskFile) -> DiskFile {
        file
    }
}
