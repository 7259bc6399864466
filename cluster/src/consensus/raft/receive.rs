//! The receiving end of a [multiplexed stream](crate::transport::multiplexed_stream): dispatches the appends of each
//! lane to its Raft group.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult};
use rollcall_proto::ids::GroupId;
use rollcall_proto::schema::node::{AppendReply, AppendRequest, LogMatch, append_reply};
use rollcall_util::clock::boottime;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::wire::{WireError, decode_entry, decode_log_id, decode_vote, encode_log_id, encode_vote};
use super::{LogId, Raft, TypeConfig};
use crate::consensus::groups::{RaftGroup, RaftGroups};
use crate::consensus::heartbeat::handle_heartbeat;
use crate::node::task::spawn_boxed;
use crate::transport::multiplexed_stream::MAX_IN_FLIGHT_REQUESTS;

/// How many single requests, such as heartbeats, may be processed at the same time.
const MAX_SINGLE_REQUESTS: usize = 1024;

/// How long a heartbeat's response waits for earlier entries to become durable, before it is sent regardless.
const HEARTBEAT_DISK_WAIT: Duration = Duration::from_millis(20);

/// How long a response that tells the leader nothing new waits for one that does.
const REPEATED_RESPONSE_DELAY: Duration = Duration::from_millis(20);

type RaftAppendRequest = AppendEntriesRequest<TypeConfig>;
type ResponseSender = mpsc::Sender<Result<AppendReply, Status>>;

/// Why a request cannot be passed to its Raft group. Its lane is closed, and the sender gets this as text.
#[derive(Debug, thiserror::Error)]
enum DispatchError {
    #[error("the request is addressed to a different node id")]
    WrongNode,
    #[error(transparent)]
    Malformed(#[from] WireError),
    #[error("group {0} does not run here")]
    UnknownGroup(GroupId),
    #[error("the sender's log contradicts entries that this node has applied")]
    Contradiction,
    #[error("too many concurrent requests")]
    TooManyRequests,
    #[error("the lane is closed, or the sender has exceeded its window")]
    LaneUnavailable,
}

/// Reads one peer's stream of appends until it ends. It never waits for a group, so a slow one cannot block the others.
pub(crate) struct AppendReceiver {
    groups: Arc<RaftGroups>,
    responses: ResponseSender,
    lanes: BTreeMap<u64, mpsc::Sender<RaftAppendRequest>>,
    single_permits: Arc<Semaphore>,
}

impl AppendReceiver {
    pub(crate) fn new(groups: Arc<RaftGroups>, responses: ResponseSender) -> Self {
        AppendReceiver {
            groups,
            responses,
            lanes: BTreeMap::new(),
            single_permits: Arc::new(Semaphore::new(MAX_SINGLE_REQUESTS)),
        }
    }

    pub(crate) async fn run(mut self, mut requests: Streaming<AppendRequest>) {
        while let Ok(Some(request)) = requests.message().await {
            let lane = request.lane;
            if let Err(error) = self.dispatch(request) {
                self.lanes.remove(&lane);
                let failed = AppendReply { lane, result: Some(append_reply::Result::Failed(error.to_string())) };
                if self.responses.send(Ok(failed)).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Passes a request to its lane without waiting.
    ///
    /// # Errors
    /// The reason why the lane has to be closed.
    fn dispatch(&mut self, request: AppendRequest) -> Result<(), DispatchError> {
        let group_id = GroupId(request.group);
        let lane = request.lane;
        let last = request.closes_lane;
        // A request with neither a vote nor a heartbeat only closes its lane.
        if request.vote.is_none() && request.heartbeat.is_none() {
            self.lanes.remove(&lane);
            return Ok(());
        }
        if request.to() != self.groups.node_id() {
            return Err(DispatchError::WrongNode);
        }
        if let Some(heartbeat) = &request.heartbeat {
            if let Some(response) = handle_heartbeat(&self.groups, heartbeat) {
                let result = Some(append_reply::Result::Heartbeat(response));
                // If the response buffer is full, drop the response. Another heartbeat follows soon.
                drop(self.responses.try_send(Ok(AppendReply { lane, result })));
            }
            return Ok(());
        }
        let append = decode_append_request(request)?;
        let group = self.groups.get(group_id).ok_or(DispatchError::UnknownGroup(group_id))?;
        let log_ids = append.prev_log_id.into_iter().chain(append.entries.iter().map(|entry| entry.log_id));
        if !group.may_follow(&append.vote, log_ids) {
            return Err(DispatchError::Contradiction);
        }
        if last && !self.lanes.contains_key(&lane) {
            let permit = self.single_permits.clone().try_acquire_owned().map_err(|_| DispatchError::TooManyRequests)?;
            let responses = self.responses.clone();
            spawn_boxed(async move {
                let reply = serve_single_request(&group, append).await;
                // Sending fails only if the stream has closed.
                let _ = responses.send(Ok(AppendReply { lane, ..reply })).await;
                drop(permit);
            });
            return Ok(());
        }
        let queue = self.lanes.entry(lane).or_insert_with(|| {
            // The queue holds a whole window, so it only overflows if the sender ignores the limit.
            let (queue, requests) = mpsc::channel(MAX_IN_FLIGHT_REQUESTS);
            spawn_boxed(serve_lane(group.raft.clone(), lane, requests, self.responses.clone()));
            queue
        });
        queue.try_send(append).map_err(|_| DispatchError::LaneUnavailable)?;
        if last {
            self.lanes.remove(&lane);
        }
        Ok(())
    }
}

/// Feeds one lane's appends to Raft, and sends back the results in order.
async fn serve_lane(raft: Raft, lane: u64, requests: mpsc::Receiver<RaftAppendRequest>, responses: ResponseSender) {
    let results = raft.stream_append(ReceiverStream::new(requests)).map(|result| match result {
        Ok(result) => encode_append_result(result),
        Err(fatal) => append_reply::Result::Failed(fatal.to_string()),
    });
    let mut results = Box::pin(delay_repeated(Box::pin(results)));
    while let Some(result) = results.next().await {
        if responses.send(Ok(AppendReply { lane, result: Some(result) })).await.is_err() {
            return;
        }
    }
}

/// Holds back an item that equals the one before it, until the next is ready or [`REPEATED_RESPONSE_DELAY`] has passed.
///
/// Each commit is announced by an append without entries. Its response then shares a write with the next one.
fn delay_repeated<T: Clone + PartialEq>(items: impl Stream<Item = T> + Unpin) -> impl Stream<Item = T> {
    stream::unfold((items.peekable(), None), |(mut items, last)| async move {
        let item = items.next().await?;
        if last.as_ref() == Some(&item) {
            drop(timeout(REPEATED_RESPONSE_DELAY, Pin::new(&mut items).peek()).await);
        }
        Some((item.clone(), (items, Some(item))))
    })
}

/// Handles an append that is not part of a longer lane, usually a heartbeat.
async fn serve_single_request(group: &RaftGroup, append: RaftAppendRequest) -> AppendReply {
    // A conflict refers to this log id. Without one there can be no conflict.
    let prev = append.prev_log_id;
    let vote = append.vote;
    let term = vote.leader_id.term;
    let is_heartbeat = append.entries.is_empty();
    let mut appending = pin!(group.raft.append_entries(append));
    let response = match timeout(HEARTBEAT_DISK_WAIT, &mut appending).await {
        Ok(response) => response,
        // Raft responds only when all earlier entries are durable. But a heartbeat acknowledges no entries. It only
        // asks whether this replica still follows the leader, and leases must not wait for the disk to learn that.
        Err(_) if is_heartbeat && group.store.vote().is_ok_and(|own| own == Some(vote)) => {
            return AppendReply { lane: 0, result: Some(encode_append_result(Ok(None))) };
        }
        Err(_) => appending.await,
    };
    let result = match response {
        Ok(AppendEntriesResponse::Success) => {
            group.liveness.record_raft_heartbeat(term, boottime());
            encode_append_result(Ok(None))
        }
        Ok(AppendEntriesResponse::PartialSuccess(matched)) => encode_append_result(Ok(matched)),
        Ok(AppendEntriesResponse::Conflict) => {
            append_reply::Result::Conflict(LogMatch { log_id: prev.as_ref().map(encode_log_id) })
        }
        Ok(AppendEntriesResponse::HigherVote(vote)) => encode_append_result(Err(StreamAppendError::HigherVote(vote))),
        Err(error) => append_reply::Result::Failed(error.to_string()),
    };
    AppendReply { lane: 0, result: Some(result) }
}

fn decode_append_request(request: AppendRequest) -> Result<RaftAppendRequest, WireError> {
    Ok(AppendEntriesRequest {
        vote: decode_vote(request.vote)?,
        prev_log_id: request.prev_log_id.as_ref().map(decode_log_id),
        entries: request.entries.into_iter().map(decode_entry).collect::<Result<_, _>>()?,
        leader_commit: request.committed.as_ref().map(decode_log_id),
    })
}

fn encode_append_result(result: StreamAppendResult<TypeConfig>) -> append_reply::Result {
    let matched = |id: Option<&LogId>| LogMatch { log_id: id.map(encode_log_id) };
    match result {
        Ok(id) => append_reply::Result::Success(matched(id.as_ref())),
        Err(StreamAppendError::Conflict(id)) => append_reply::Result::Conflict(matched(Some(&id))),
        Err(StreamAppendError::HigherVote(vote)) => append_reply::Result::HigherVote(encode_vote(&vote)),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_repeated_response_waits_and_only_until_the_next() {
        let responses = stream::iter([1, 1, 2, 2]).chain(stream::pending());
        let started_at = Instant::now();
        let delays: Vec<_> = delay_repeated(responses).take(4).map(|item| (item, started_at.elapsed())).collect().await;
        let at_once = Duration::ZERO;
        assert_eq!(delays, [(1, at_once), (1, at_once), (2, at_once), (2, REPEATED_RESPONSE_DELAY)]);
    }
}
