//! The state that callers of the write-ahead log share with its writer thread: the queue of operations, the groups and
//! the failure state.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::group::GroupLog;
use super::ledger::SegmentPin;
use super::mark::WalPosition;
use super::record::RECORD_HEADER_BYTES;
use super::segment::WalSegment;
use crate::failure::LogFailure;
use crate::worker_signal::WorkerSignal;

/// Called when an operation is durable or has failed.
pub(crate) type DoneCallback = Box<dyn FnOnce(io::Result<()>) + Send>;
/// Called with the error message when the log fails.
pub(crate) type FailureCallback = Box<dyn FnOnce(String) + Send>;
/// Called with the duration of each `fdatasync`, and the number of bytes that it has covered.
pub(crate) type SyncCallback = Box<dyn Fn(Duration, u64) + Send + Sync>;

/// Counters since the write-ahead log was opened, and its current sizes, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftLogStats {
    /// The number of `fdatasync` calls for records.
    pub syncs: u64,
    /// The size of all records written, including their headers.
    pub written_bytes: u64,
    /// The number of segment files.
    pub segments: u64,
    /// The disk space that the segment files occupy.
    pub disk_bytes: u64,
    /// The size of the entries in memory.
    pub cached_bytes: u64,
    /// The size of the operations that are not durable yet.
    pub queued_bytes: u64,
}

/// An operation that is queued for the writer thread.
pub(crate) enum WriteOp {
    Append {
        /// Distinguishes these entries from later ones that replace them at the same indexes.
        number: u64,
        group: u32,
        entries: Vec<(u64, Bytes)>,
        done: DoneCallback,
    },
    Vote {
        group: u32,
        vote: Bytes,
        done: DoneCallback,
    },
    Truncate {
        group: u32,
        from: u64,
    },
    Purge {
        group: u32,
        index: u64,
        meta: Bytes,
    },
    RemoveGroup {
        group: u32,
        done: DoneCallback,
    },
    /// Starts a new segment.
    Rotate,
}

/// The queued operations, and the commit position of each group that has a new one.
pub(crate) type PendingWrites = (Vec<WriteOp>, BTreeMap<u32, Bytes>);

impl WriteOp {
    /// Returns the size of the operation's records on disk.
    pub(crate) fn size(&self) -> u64 {
        let (records, payload) = match self {
            WriteOp::Append { entries, .. } => (entries.len(), entries.iter().map(|entry| entry.1.len()).sum()),
            WriteOp::Vote { vote, .. } => (1, vote.len()),
            WriteOp::Truncate { .. } | WriteOp::RemoveGroup { .. } | WriteOp::Rotate => (1, 0),
            WriteOp::Purge { meta, .. } => (1, meta.len()),
        };
        (records * RECORD_HEADER_BYTES + payload) as u64
    }

    pub(crate) fn into_done(self) -> Option<DoneCallback> {
        match self {
            WriteOp::Append { done, .. } | WriteOp::Vote { done, .. } | WriteOp::RemoveGroup { done, .. } => Some(done),
            WriteOp::Truncate { .. } | WriteOp::Purge { .. } | WriteOp::Rotate => None,
        }
    }
}

/// The mutable state of the write-ahead log, behind one lock.
#[derive(Default)]
pub(crate) struct WalState {
    /// A moving average of the time that a sync takes.
    pub(crate) typical_sync_time: Duration,
    pub(crate) groups: BTreeMap<u32, GroupLog>,
    pub(crate) queue: Vec<WriteOp>,
    /// Commit positions that will be written with the next batch, by group.
    pub(crate) committed: BTreeMap<u32, Bytes>,
    pub(crate) segments: BTreeMap<u64, Arc<WalSegment>>,
    /// Set by the first error, after which all operations fail.
    pub(crate) failure: Option<LogFailure>,
    pub(crate) failure_callbacks: Vec<FailureCallback>,
    pub(crate) closing: bool,
    /// The position after the last synced record.
    pub(crate) end: WalPosition,
    /// The segments up to this number should be deleted as soon as possible. 0 for none.
    pub(crate) retired_up_to: u64,
    pub(crate) stats: RaftLogStats,
    /// A group whose entries keep the oldest segment from being deleted.
    pub(crate) pin: Option<SegmentPin>,
    next_op: u64,
}

impl WalState {
    pub(crate) fn new(groups: BTreeMap<u32, GroupLog>, segments: BTreeMap<u64, Arc<WalSegment>>) -> WalState {
        WalState { groups, segments, ..WalState::default() }
    }

    pub(crate) fn check_not_failed(&self) -> io::Result<()> {
        self.failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_error()))
    }

    pub(crate) fn next_op_number(&mut self) -> u64 {
        self.next_op += 1;
        self.next_op
    }

    fn take_all(&mut self) -> PendingWrites {
        (std::mem::take(&mut self.queue), std::mem::take(&mut self.committed))
    }

    /// Shrinks the entry cache to `limit` bytes, starting with the group that has the most. Entries that are not
    /// written yet stay.
    pub(crate) fn evict(&mut self, limit: u64) {
        let mut total: u64 = self.groups.values().map(GroupLog::cached_bytes).sum();
        // Evict a little more than needed, so that not every batch has to.
        let slack = limit / 16;
        while total > limit {
            let Some(group) = self.groups.values_mut().max_by_key(|group| group.cached_bytes()) else { break };
            let freed = group.evict(total - limit + slack);
            if freed == 0 {
                break;
            }
            total -= freed;
        }
        self.stats.cached_bytes = total;
    }
}

/// The locked state of the write-ahead log, and the condition variable that wakes its writer.
#[derive(Default)]
pub(crate) struct SharedWal {
    state: Mutex<WalState>,
    pub(crate) work_available: WorkerSignal,
    pub(crate) sync_callback: OnceLock<SyncCallback>,
}

impl SharedWal {
    pub(crate) fn new(state: WalState) -> SharedWal {
        SharedWal { state: Mutex::new(state), ..SharedWal::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, WalState> {
        self.state.lock()
    }

    /// Queues an operation, releases the lock and wakes the writer.
    pub(crate) fn enqueue(&self, mut state: MutexGuard<'_, WalState>, op: WriteOp) {
        state.stats.queued_bytes += op.size();
        state.queue.push(op);
        // Otherwise the lock could be handed to the writer while that is still asleep, and readers would spin for it.
        drop(state);
        self.work_available.notify();
    }

    /// Tells the writer to finish the queued operations and exit.
    pub(crate) fn close(&self) {
        self.lock().closing = true;
        self.work_available.notify();
    }

    /// Takes the queued operations without blocking. Returns `None` if there are none, or the log has failed.
    pub(crate) fn try_take_work(&self) -> Option<PendingWrites> {
        let mut state = self.state.lock();
        (state.failure.is_none() && !state.queue.is_empty()).then(|| state.take_all())
    }

    /// Blocks until there is work, and takes it. Returns `None` if the log has failed, or is closed and has nothing
    /// left to write.
    pub(crate) fn take_work(&self) -> Option<PendingWrites> {
        let mut state = self.state.lock();
        loop {
            if state.failure.is_some() {
                return None;
            }
            if !state.queue.is_empty() || state.closing && !state.committed.is_empty() {
                return Some(state.take_all());
            }
            if state.closing {
                return None;
            }
            self.work_available.wait(&mut state);
        }
    }

    /// Makes all further operations fail, and calls the failure callbacks.
    ///
    /// Queued operations are left to the writer, so that their callbacks still run in call order.
    pub(crate) fn fail(&self, failure: LogFailure) {
        let mut state = self.state.lock();
        let failure = state.failure.get_or_insert(failure).clone();
        let failure_callbacks = std::mem::take(&mut state.failure_callbacks);
        drop(state);
        self.work_available.notify();
        for callback in failure_callbacks {
            callback(failure.message().to_owned());
        }
    }

    /// If the log has failed, passes the error to the callbacks of `in_flight` and then of all queued operations.
    pub(crate) fn fail_pending(&self, in_flight: Vec<WriteOp>) {
        let mut state = self.state.lock();
        let Some(failure) = state.failure.clone() else { return };
        let queue = std::mem::take(&mut state.queue);
        state.committed.clear();
        state.stats.queued_bytes = 0;
        drop(state);
        for done in in_flight.into_iter().chain(queue).filter_map(WriteOp::into_done) {
            done(Err(failure.to_error()));
        }
    }
}
