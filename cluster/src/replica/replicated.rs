//! The interface between Raft and the state that it replicates, so that one Raft type serves the roster and all shards.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use rollcall_schema::ids::{LogIndex, LogTime, Seq};

use crate::node::clock::LogClock;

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

    /// Returns roughly how large a snapshot of the state would be.
    fn estimated_snapshot_bytes(&self) -> u64;

    /// Panics if an invariant of the state is violated. It scans the whole state.
    fn check_invariants(&self);

    /// Returns an immutable copy of the state, which can be written while further entries are applied. It must be
    /// cheap.
    fn freeze(self: Arc<Self>) -> Box<dyn FrozenState>;

    /// Replaces the state with a snapshot. It is called where blocking is allowed.
    ///
    /// The state must change only after `reader` has been read to its end without an error, because the checksum comes
    /// last.
    fn restore(&self, reader: &mut dyn Read, index: LogIndex) -> io::Result<()>;
}

/// An immutable copy of a group's state, for a snapshot or a backup.
pub(crate) trait FrozenState: Send + Sync {
    /// Returns the sequence number of the last event before this state, or 0 if the group has no events.
    fn seq(&self) -> Seq;

    /// Serializes the state. It is called where blocking is allowed, and first syncs whatever must be durable before
    /// the log is purged.
    fn write_to(&self, out: &mut dyn Write) -> io::Result<()>;

    /// Writes bytes that are equal on all replicas with the same state. It leaves out message bodies, and uses no disk.
    fn write_fingerprint(&self, out: &mut dyn Write) -> io::Result<()>;
}
