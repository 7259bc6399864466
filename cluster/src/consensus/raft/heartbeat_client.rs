//! Sends Raft heartbeats to one follower, even if the round trip is longer than the heartbeat interval.
//!
//! openraft sends the next heartbeat only after the response to the last, so a read could take two round trips. So a late
//! response is awaited in the background, and meanwhile openraft is told whether the follower has responded recently.
//! That only keeps the leader from stepping down. Reads and leases need the response to a heartbeat of their own: see
//! [`HeartbeatAcks::wait_for_quorum`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use parking_lot::Mutex;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_util::clock::boottime;
use tokio::time::timeout;

use super::heartbeat_acks::HeartbeatAcks;
use super::network::{decode_append_reply, encode_append_request, unreachable_error};
use super::{LogId, TypeConfig};
use crate::node::task::spawn_boxed;
use crate::transport::peer_stream::PeerStream;

/// A late response to a heartbeat is awaited in the background for this many election timeouts.
const RESPONSE_WAIT_ELECTION_TIMEOUTS: u32 = 4;

/// A rejection that arrived late, with the `prev_log_id` of the heartbeat that it rejects.
type LateRejection = (Option<LogId>, AppendError<TypeConfig>);

/// Sends one group's Raft heartbeats to one follower, and records the acknowledgements.
pub(super) struct HeartbeatClient {
    group: GroupId,
    follower: NodeId,
    acks: Arc<HeartbeatAcks>,
    interval: Duration,
    election_timeout: Duration,
    late_rejection: Arc<Mutex<Option<LateRejection>>>,
}

impl HeartbeatClient {
    pub(super) fn new(group: GroupId, follower: NodeId, acks: Arc<HeartbeatAcks>, config: &openraft::Config) -> Self {
        HeartbeatClient {
            group,
            follower,
            acks,
            interval: Duration::from_millis(config.heartbeat_interval),
            election_timeout: Duration::from_millis(config.election_timeout_max),
            late_rejection: Arc::default(),
        }
    }

    /// Sends a heartbeat. If there is no response within half an interval, the result is derived from earlier
    /// responses.
    pub(super) async fn send(
        &self,
        stream: Arc<PeerStream>,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let follower = self.follower;
        let term = request.vote.leader_id.term;
        let prev_log_id = request.prev_log_id;
        let request = encode_append_request(self.group, follower, &request);
        let acks = self.acks.clone();
        let mut response = Box::pin(async move {
            let sent_at = boottime();
            let result = decode_append_reply(stream.call(request).await);
            if let Ok(Ok(_) | Err(AppendError::Conflict { .. })) = &result {
                acks.record_ack(follower, term, sent_at);
                acks.record_arrival(follower, term);
            }
            result
        });
        if let Ok(result) = timeout(self.interval / 2, &mut response).await {
            return result;
        }

        let late_rejection = self.late_rejection.clone();
        let max_wait = self.election_timeout * RESPONSE_WAIT_ELECTION_TIMEOUTS;
        spawn_boxed(async move {
            if let Ok(Ok(Err(rejection))) = timeout(max_wait, response).await {
                *late_rejection.lock() = Some((prev_log_id, rejection));
            }
        });
        let rejection = self.late_rejection.lock().take();
        match rejection {
            Some((_, rejection @ AppendError::HigherVote(_))) => Ok(Err(rejection)),
            // openraft assumes that a conflict refers to this request's `prev_log_id`.
            Some((rejected_log_id, conflict)) if rejected_log_id == prev_log_id => Ok(Err(conflict)),
            _ if self.acks.has_arrived_since(follower, term, boottime() - self.election_timeout) => Ok(Ok(None)),
            _ => Err(unreachable_error(&io::Error::from(io::ErrorKind::TimedOut))),
        }
    }
}
