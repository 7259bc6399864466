//! What the leader of a group does with a batch: it stamps it and logs it.

use std::sync::Arc;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use parking_lot::Mutex;
use rollcall_proto::ids::{LogTime, NodeId};
use rollcall_proto::time::BootTime;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};

use crate::consensus::liveness::GroupLiveness;
use crate::consensus::raft::{Raft, StampedBatch};
use crate::node::clock::{LogClock, boottime, wall_ms};
use crate::replica::replicated::ReplicatedState;

/// This node does not lead; who does, if it knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NotLeader(pub Option<NodeId>);

/// One group's.
pub(crate) struct LogWriter {
    raft: Raft,
    state: Arc<dyn ReplicatedState>,
    stamper: Mutex<LogTimeStamper>,
    /// The time of the roster's log.
    roster_clock: Arc<LogClock>,
    /// Passed by every batch, and shut for a moment by a backup.
    pause_lock: Arc<RwLock<()>>,
    liveness: Arc<GroupLiveness>,
}

impl LogWriter {
    pub(crate) fn new(
        raft: Raft,
        state: Arc<dyn ReplicatedState>,
        roster_clock: Arc<LogClock>,
        liveness: Arc<GroupLiveness>,
    ) -> Self {
        LogWriter { raft, state, stamper: Mutex::default(), roster_clock, pause_lock: Arc::default(), liveness }
    }

    /// Waits for the batches that are on their way; others wait until what is returned is dropped.
    pub(crate) async fn pause(&self) -> OwnedRwLockWriteGuard<()> {
        self.pause_lock.clone().write_owned().await
    }

    /// Logs a batch in that term of this node's; the index at which it has been applied here.
    pub(crate) async fn commit(&self, term: u64, batch: Bytes) -> Result<u64, NotLeader> {
        let _pause_guard = self.pause_lock.read().await;
        // The roster's time is everybody's; a shard's may be ahead of it by an earlier version's doing.
        let present = self.state.clock().now().max(self.roster_clock.now()).max(self.state.time());
        // A log begins with a date, so that its time reads as one.
        let present = if present == LogTime::NEVER { LogTime(wall_ms()) } else { present };
        let time = self.stamper.lock().stamp(term, present, boottime());
        let entry = StampedBatch { time, batch };
        self.liveness.mark_active();
        let mut written = self.raft.client_write(entry.clone()).await;
        if let Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) = &written
            && to.reason == ForwardReason::LeaseExpired
        {
            self.liveness.wake(&self.raft).await;
            written = self.raft.client_write(entry).await;
        }
        match written {
            Ok(written) => Ok(written.log_id.index),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => Err(NotLeader(to.leader_id)),
            Err(error) => {
                tracing::debug!(%error, "a batch was not logged");
                Err(NotLeader(None))
            }
        }
    }
}

/// The leader's stamp: it goes on from the log's last time by what has passed since, and never back.
#[derive(Debug, Default)]
struct LogTimeStamper {
    term: u64,
    last: LogTime,
    at: BootTime,
}

impl LogTimeStamper {
    /// `present` is what the log's time must have come to by now, as this node has counted.
    fn stamp(&mut self, term: u64, present: LogTime, now: BootTime) -> LogTime {
        let counted = self.last.after(now.since(self.at).as_millis() as u64);
        if term != self.term || present > counted {
            // What this node counted in an earlier term may be ahead of what came after it.
            *self = LogTimeStamper { term, last: present, at: now };
            return present;
        }
        counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_time_advances_by_elapsed_time_within_term() {
        let mut stamper = LogTimeStamper::default();
        let second = |seconds: u64| BootTime::from_millis(seconds * 1000);
        assert_eq!(stamper.stamp(1, LogTime(1_000_000), second(10)), LogTime(1_000_000));
        assert_eq!(
            stamper.stamp(1, LogTime(1_009_990), second(20)),
            LogTime(1_010_000),
            "what was counted from an entry on lags a little"
        );
        assert_eq!(stamper.stamp(1, LogTime(9_000_000), second(30)), LogTime(9_000_000), "a majority has counted more");
        assert_eq!(stamper.stamp(1, LogTime(0), second(31)), LogTime(9_001_000));
        assert_eq!(stamper.stamp(3, LogTime(5_000_000), second(32)), LogTime(5_000_000), "another one has led meanwhile");
    }
}
