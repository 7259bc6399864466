//! The configuration of the write-ahead log.

use super::error::RaftLogError;
use super::segment::SEGMENT_HEADER_BYTES;
use crate::disk::DiskFile;
#[cfg(test)]
use crate::fault::FaultInjector;

/// The configuration of a [`RaftLog`](super::RaftLog).
#[derive(Clone, Debug)]
pub struct RaftLogOptions {
    /// The size of one segment file, which is allocated as it fills up. From 4 KiB to 1 GiB, and 64 MiB by default. A
    /// larger record gets a segment of its own.
    pub segment_size_bytes: u64,
    /// The size of the entry cache, across all groups. The default is 16 MiB. Older entries are read from disk. Entries
    /// that are not written yet always stay in memory, and are bounded by `max_queue_bytes`.
    pub cache_bytes: u64,
    /// The queue size from which [`RaftLog::has_queue_capacity`](super::RaftLog::has_queue_capacity) returns false. The
    /// default is 64 MiB.
    pub max_queue_bytes: u64,
    /// Whether to open the log even if it has lost records that had been synced.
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

    /// Returns the capacity of a new segment that must fit a record of `record_bytes`.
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
