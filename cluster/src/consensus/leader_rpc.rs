//! Serves other nodes' gRPC requests to the [`LeaderService`]: proposals, ReadIndex requests and lease streams.

use std::sync::Arc;

use rollcall_schema::node::{self as wire, confirm_reply, propose_reply};
use rollcall_util::watch::WatchReceiverExt as _;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::consensus::batch_committer::NotLeader;
use crate::consensus::leader_service::{CommittedBatch, LeaderService};

pub(crate) async fn serve_proposal(
    leader_service: &LeaderService,
    request: wire::ProposeRequest,
) -> wire::ProposeReply {
    let group = request.group();
    let committing = async {
        let batch = match &request.logged_part {
            Some(part) => leader_service.complete_batch(group, &request.batch, part).await.ok_or(NotLeader(None))?,
            None => request.batch,
        };
        leader_service.commit_batch(group, batch).await
    };
    match committing.await {
        Ok(CommittedBatch { index, outcomes, time, predecessors }) => wire::ProposeReply {
            result: Some(propose_reply::Result::Applied(index.0)),
            outcomes,
            log_time_ms: time.0,
            predecessors,
        },
        Err(NotLeader(leader)) => {
            let result = Some(propose_reply::Result::NotLeader(wire::NotLeader::with_leader(leader)));
            wire::ProposeReply { result, ..wire::ProposeReply::default() }
        }
    }
}

pub(crate) async fn serve_read_index(
    leader_service: &LeaderService,
    request: wire::ConfirmRequest,
) -> wire::ConfirmReply {
    let (result, members) = match leader_service.read_index(request.group(), request.follower).await {
        Ok((index, members)) => (confirm_reply::Result::Index(index.0), members),
        Err(NotLeader(leader)) => (confirm_reply::Result::NotLeader(wire::NotLeader::with_leader(leader)), Vec::new()),
    };
    wire::ConfirmReply { result: Some(result), members: members.into_iter().map(|member| member.0).collect() }
}

/// Serves one node's lease stream: grants its leases, records its progress and sends it the barrier. Returns when the
/// stream closes or this node stops leading.
pub(crate) async fn serve_follower(
    leader_service: Arc<LeaderService>,
    mut requests: Streaming<wire::FollowerReport>,
    sender: mpsc::Sender<Result<wire::LeaderUpdate, Status>>,
) {
    let mut barrier = leader_service.barrier();
    loop {
        let grant = tokio::select! {
            request = requests.message() => match request {
                Ok(Some(request)) => match request.lease_request_id {
                    Some(requested_at) => match leader_service.grant_lease(&request).await {
                        Ok(index) => Some(wire::LeaseGrant { lease_request_id: requested_at, index: index.0 }),
                        Err(_) if leader_service.leader_term().is_none() => return,
                        Err(_) => continue,
                    },
                    None => {
                        leader_service.report_applied(&request);
                        continue;
                    }
                },
                Ok(None) | Err(_) => return,
            },
            closed = barrier.changed() => {
                if closed.is_err() { return }
                None
            }
        };
        // The reports are read after the barrier, so that they are not older.
        let barrier = barrier.get_and_update().0;
        let response = wire::LeaderUpdate { barrier, grant, retained: leader_service.retained_reports() };
        if sender.send(Ok(response)).await.is_err() {
            return;
        }
    }
}
