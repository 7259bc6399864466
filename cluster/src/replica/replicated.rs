//! The interface between Raft and the state that it replicates, so that one Raft type serves the roster and all shards.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use rollcall_schema::ids::{LogIndex, LogTime, Seq};
use rollcall_storage::{BodyFileRef, SnapshotWriter};

use crate::node::clock::LogClock;

/// Estimates of what a snapshot would cost and gain now.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SnapshotCost {
    /// The disk space that it needs.
    pub write_bytes: u64,
    /// The disk space of deleted messages that it would free, apart from the log.
    pub reclaimable_bytes: u64,
    /// How much more the log since the last snapshot counts than its size, because it takes longer to replay.
    pub extra_log_bytes: u64,
    /// How much the log must have grown to justify its CPU time.
    pub min_log_bytes: u64,
    /// Whether the bodies that it would save will soon exceed their memory, or the free space that saving them needs.
    pub is_urgent: bool,
}

/// How much of its memory budget a state uses for data that is in no file yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemoryPressure {
    Low,
    /// A spill must begin.
    High,
    /// No entry may be applied until a spill has ended.
    Exceeded,
}

/// The local copy of the state that one Raft group replicates: the roster or a shard.
pub(crate) trait ReplicatedState: Send + Sync + 'static {
    /// Applies one encoded batch. The entry counts as applied only after [`Self::mark_applied`].
    ///
    /// An error stops the group on this node, because the state in memory may then differ from the log.
    fn apply(&self, index: LogIndex, time: LogTime, batch: &Bytes) -> io::Result<()>;

    /// Publishes that the entry at `index` and all its effects are applied.
    fn mark_applied(&self, index: LogIndex);

    /// Returns the index of the last entry whose batch has changed the state, or is changing it now.
    fn last_batch_index(&self) -> LogIndex;

    /// Returns the log time of the last applied batch.
    fn time(&self) -> LogTime;

    /// Returns the clock that estimates the log time between batches.
    fn clock(&self) -> &LogClock;

    /// Returns roughly how large a self-contained snapshot of the state would be.
    fn estimated_snapshot_bytes(&self) -> u64;

    fn snapshot_cost(&self) -> SnapshotCost {
        SnapshotCost { write_bytes: self.estimated_snapshot_bytes(), ..SnapshotCost::default() }
    }

    fn memory_pressure(&self) -> MemoryPressure {
        MemoryPressure::Low
    }

    /// Moves message bodies to files until the memory pressure is low, not counting entries that are applied meanwhile. It is
    /// called under the file lock, where blocking is allowed.
    fn spill(&self) {}

    /// Records whether a [spill](super::spills) is running or waiting for the file lock.
    fn set_spilling(&self, _is_spilling: bool) {}

    /// Panics if an invariant of the state is violated. It scans the whole state.
    fn check_invariants(&self);

    /// Returns an immutable copy of the state, which can be written while further entries are applied. It must be
    /// cheap.
    fn freeze(self: Arc<Self>) -> Box<dyn FrozenState>;

    /// Replaces the state with a self-contained snapshot. It is called under the file lock, where blocking is allowed.
    ///
    /// The state must change only after `reader` has been read to its end without an error, because the checksum comes
    /// last.
    fn restore(&self, reader: &mut dyn Read, index: LogIndex) -> io::Result<()>;

    /// Like [`Self::restore`], for a snapshot whose message bodies are in `files`.
    fn restore_detached(&self, _reader: &mut dyn Read, _files: &[BodyFileRef], _index: LogIndex) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::InvalidData, "this state has no message bodies"))
    }
}

/// An immutable copy of a group's state, for a snapshot or a backup.
pub(crate) trait FrozenState: Send + Sync {
    /// Returns the sequence number of the last event before this state, or 0 if the group has no events.
    fn seq(&self) -> Seq;

    /// Serializes the whole state. It is called where blocking is allowed, and first syncs whatever must be durable before
    /// the log is purged.
    fn write_to(&self, out: &mut dyn Write) -> io::Result<()>;

    /// Writes and compacts the files that its snapshot will refer to. The file lock must have been held since the state was
    /// frozen. `ResourceBusy` postpones the snapshot.
    fn update_files(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Writes the snapshot for this node's own disk, after [`Self::update_files`].
    fn write_snapshot(&self, writer: &mut SnapshotWriter) -> io::Result<()> {
        self.write_to(writer)
    }

    /// Writes bytes that are equal on all replicas with the same state. It leaves out message bodies, and uses no disk.
    fn write_fingerprint(&self, out: &mut dyn Write) -> io::Result<()>;
}
