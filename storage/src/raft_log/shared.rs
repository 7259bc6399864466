//! What callers and the writer thread share.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::end_mark::WalPosition;
use super::group::GroupLog;
use super::ledger::SegmentPin;
use super::record::RECORD_HEADER_BYTES;
use super::segment::WalSegment;
use crate::failure::LogFailure;

/// Called once the operation is durable, or has failed.
pub(crate) type DoneCallback = Box<dyn FnOnce(io::Result<()>) + Send>;
/// Called with the reason why the log has failed.
pub(crate) type FailureCallback = Box<dyn FnOnce(String) + Send>;
/// Called with the time that each `fdatasync` took.
pub(crate) type SyncCallback = Box<dyn Fn(Duration) + Send + Sync>;

/// What the log has done since it was opened, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftLogStats {
    /// `fdatasync` calls for records.
    pub syncs: u64,
    /// Bytes of records written, their headers included.
    pub written_bytes: u64,
    /// Segment files.
    pub segments: u64,
    /// Bytes the segment files take on disk.
    pub disk_bytes: u64,
    /// Bytes of entries kept in memory.
    pub cached_bytes: u64,
    /// Bytes waiting to become durable.
    pub queued_bytes: u64,
}

/// An operation waiting for the writer.
pub(crate) enum WriteOp {
    Append {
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
    /// Begins a new segment.
    Rotate,
}

/// Operations, and what is committed in each group.
pub(crate) type PendingWrites = (Vec<WriteOp>, BTreeMap<u32, Bytes>);

impl WriteOp {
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

#[derive(Default)]
pub(crate) struct WalState {
    pub(crate) groups: BTreeMap<u32, GroupLog>,
    pub(crate) queue: Vec<WriteOp>,
    /// Committed positions wait here for the next write.
    pub(crate) committed: BTreeMap<u32, Bytes>,
    pub(crate) segments: BTreeMap<u64, Arc<WalSegment>>,
    pub(crate) failure: Option<LogFailure>,
    pub(crate) failure_callbacks: Vec<FailureCallback>,
    pub(crate) closing: bool,
    /// Where the durable records end.
    pub(crate) end: WalPosition,
    /// The newest segment that is to be deleted as soon as possible; 0 if none is.
    pub(crate) retired_up_to: u64,
    pub(crate) stats: RaftLogStats,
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

    /// Brings the cached entries down to `limit` bytes, as far as they are written: those of the group with most first.
    pub(crate) fn evict(&mut self, limit: u64) {
        let mut total: u64 = self.groups.values().map(GroupLog::cached_bytes).sum();
        // A little more than needed, so that not every batch evicts.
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

#[derive(Default)]
pub(crate) struct SharedWal {
    state: Mutex<WalState>,
    work_available: Condvar,
    pub(crate) sync_callback: OnceLock<SyncCallback>,
}

impl SharedWal {
    pub(crate) fn new(state: WalState) -> SharedWal {
        SharedWal { state: Mutex::new(state), ..SharedWal::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, WalState> {
        self.state.lock()
    }

    pub(crate) fn enqueue(&self, state: &mut WalState, op: WriteOp) {
        state.stats.queued_bytes += op.size();
        state.queue.push(op);
        self.work_available.notify_one();
    }

    /// Lets the writer finish what waits, and end.
    pub(crate) fn close(&self) {
        self.lock().closing = true;
        self.work_available.notify_one();
    }

    /// What waits now, unless nothing does or the log has failed.
    pub(crate) fn try_take_work(&self) -> Option<PendingWrites> {
        let mut state = self.state.lock();
        (state.failure.is_none() && !state.queue.is_empty()).then(|| state.take_all())
    }

    /// Waits for work; `None` when the log is closed and all is done, or when it has failed.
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

    /// From now on every operation fails, and those who watch are told. What is queued is left to the writer, which
    /// answers in the order of the calls.
    pub(crate) fn fail(&self, failure: LogFailure) {
        let mut state = self.state.lock();
        let failure = state.failure.get_or_insert(failure).clone();
        let failure_callbacks = std::mem::take(&mut state.failure_callbacks);
        drop(state);
        self.work_available.notify_one();
        for callback in failure_callbacks {
            callback(failure.message().to_owned());
        }
    }

    /// Tells those being written and those queued why the log has failed, if it has.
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
