//! Sends Raft's heartbeats to one follower, also if the round trip is longer than the heartbeat interval.
//!
//! openraft sends one heartbeat at a time, and discards an answer that takes longer than the interval. So a late answer is awaited in
//! the background, and openraft is told in the meantime whether the follower has answered an earlier one lately. That only keeps the
//! leader in office. Reads and leases need the answer to a heartbeat of their own: see [`Answered::majority`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use parking_lot::Mutex;
use rollcall_proto::ids::{GroupId, NodeId};
use tokio::time::timeout;

use super::majority::Answered;
use super::network::{to_result, to_wire, unreachable};
use super::{LogId, TypeConfig};
use crate::node::clock::boottime;
use crate::transport::trunk::Trunk;

/// An answer is awaited for this many election timeouts.
const MAX_ELECTION_TIMEOUTS: u32 = 4;

/// A late answer that rejects a heartbeat, and the entry that this heartbeat had asked about.
type Rejection = (Option<LogId>, StreamAppendError<TypeConfig>);

pub(super) struct HeartbeatClient {
    group: GroupId,
    follower: NodeId,
    answered: Arc<Answered>,
    interval: Duration,
    election_timeout: Duration,
    late_rejection: Arc<Mutex<Option<Rejection>>>,
}

impl HeartbeatClient {
    pub(super) fn new(group: GroupId, follower: NodeId, answered: Arc<Answered>, config: &openraft::Config) -> Self {
        HeartbeatClient {
            group,
            follower,
            answered,
            interval: Duration::from_millis(config.heartbeat_interval),
            election_timeout: Duration::from_millis(config.election_timeout_max),
            late_rejection: Arc::default(),
        }
    }

    pub(super) async fn send(
        &self,
        trunk: Arc<Trunk>,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let follower = self.follower;
        let term = request.vote.leader_id.term;
        let asked_about = request.prev_log_id;
        let request = to_wire(self.group, follower, &request);
        let answered = self.answered.clone();
        let mut answer = Box::pin(async move {
            let sent = boottime();
            let result = to_result(trunk.ask(request).await);
            if let Ok(Ok(_) | Err(StreamAppendError::Conflict(_))) = &result {
                answered.note(follower, term, sent);
                answered.note_arrival(follower, term);
            }
            result
        });
        if let Ok(result) = timeout(self.interval / 2, &mut answer).await {
            return result;
        }

        let late_rejection = self.late_rejection.clone();
        let max_wait = self.election_timeout * MAX_ELECTION_TIMEOUTS;
        tokio::spawn(async move {
            if let Ok(Ok(Err(rejection))) = timeout(max_wait, answer).await {
                *late_rejection.lock() = Some((asked_about, rejection));
            }
        });
        let rejection = self.late_rejection.lock().take();
        match rejection {
            Some((_, rejection @ StreamAppendError::HigherVote(_))) => Ok(Err(rejection)),
            // openraft takes a conflict to be about the entry of this request.
            Some((about, conflict)) if about == asked_about => Ok(Err(conflict)),
            _ if self.answered.has_arrived(follower, term, boottime() - self.election_timeout) => Ok(Ok(None)),
            _ => Err(unreachable(&io::Error::from(io::ErrorKind::TimedOut))),
        }
    }
}
