//! What a group replicates, as its Raft sees it: one type of Raft serves the roster and all shards.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::ids::{LogIndex, LogTime, Seq};

use crate::node::clock::LogClock;

/// This node's copy of what one group replicates.
pub(crate) trait ReplicatedState: Send + Sync + 'static {
    /// Applies one logged batch; the entry counts as applied only after [`Self::mark_applied`]. An error stops the group on
    /// this node: what is in memory may then differ from the log.
    fn apply(&self, index: LogIndex, time: LogTime, batch: &Bytes) -> io::Result<()>;

    /// Only now may anyone rely on the entry having been applied.
    fn mark_applied(&self, index: LogIndex);

    /// Index of the last entry whose batch changed the state, or is changing it.
    fn last_batch_index(&self) -> LogIndex;

    /// As of the last entry, in milliseconds.
    fn time(&self) -> LogTime;

    /// The same between entries.
    fn clock(&self) -> &LogClock;

    /// Bytes that a snapshot would have, roughly.
    fn estimated_snapshot_bytes(&self) -> u64;

    /// Panics if something does not hold that must hold between any two batches. It looks at everything.
    fn check_invariants(&self);

    /// The state of this moment, to be written while entries go on being applied. It must be cheap.
    fn freeze(self: Arc<Self>) -> Box<dyn FrozenState>;

    /// Takes a state in place of everything applied so far, but only if the reader's very end is met without an error:
    /// the checksum comes last. Called where it may block.
    fn restore(&self, reader: &mut dyn Read, index: LogIndex) -> io::Result<()>;
}

/// A state that no longer changes. Called where it may block.
pub(crate) trait FrozenState: Send + Sync {
    /// `seq` of the last event before it, where the group makes events.
    fn seq(&self) -> Seq;

    /// What must be durable before the log that the state stands for is freed is made so first.
    fn write_to(&self, out: &mut dyn Write) -> io::Result<()>;
}
