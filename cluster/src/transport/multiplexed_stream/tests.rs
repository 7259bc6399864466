//! Tests of the multiplexed stream against a fake peer, without a network.

use std::time::Duration;

use rollcall_proto::ids::GroupId;
use rollcall_proto::schema::node::{RaftEntry, Vote, append_reply};
use tokio::time::timeout;

use super::*;

/// The other end of the stream: its incoming requests, and the channel for its responses.
struct FakePeer {
    requests: MessageStream<AppendRequest>,
    replies: mpsc::Sender<AppendReply>,
}

impl FakePeer {
    async fn next(&mut self) -> AppendRequest {
        timeout(Duration::from_secs(10), self.requests.next()).await.unwrap().unwrap()
    }

    /// Returns all requests that arrive without a pause.
    async fn drain(&mut self) -> Vec<AppendRequest> {
        let mut all = Vec::new();
        while let Ok(Some(request)) = timeout(Duration::from_millis(50), self.requests.next()).await {
            all.push(request);
        }
        all
    }

    async fn respond(&self, lane: u64, tag: &str) {
        let result = Some(append_reply::Result::Failed(tag.into()));
        self.replies.send(AppendReply { lane, result }).await.unwrap();
    }
}

async fn connect_to_fake_peer() -> (Arc<MultiplexedStream>, FakePeer) {
    let (ends, peer) = oneshot::channel();
    let multiplexed = MultiplexedStream::open(|requests| async move {
        let (replies, incoming) = mpsc::channel(1_000);
        ends.send(FakePeer { requests, replies }).ok().unwrap();
        Some(MessageStream::new(ReceiverStream::new(incoming)))
    });
    (multiplexed, peer.await.unwrap())
}

fn request(term: u64) -> AppendRequest {
    AppendRequest { vote: Some(Vote { term, ..Vote::default() }), ..AppendRequest::default() }
}

fn endless_requests() -> impl Stream<Item = AppendRequest> + Unpin + Send {
    stream::iter((1..).map(request))
}

fn term(request: &AppendRequest) -> u64 {
    request.vote.unwrap_or_default().term
}

fn tag_of(reply: Result<AppendReply, StreamClosed>) -> String {
    match reply.unwrap().result {
        Some(append_reply::Result::Failed(tag)) => tag,
        peer => panic!("{peer:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_lane_stops_at_its_window_without_blocking_others() {
    let (multiplexed, mut peer) = connect_to_fake_peer().await;
    let mut slow = Box::pin(multiplexed.open_lane(GroupId(1), endless_requests()));
    let mut quick = Box::pin(multiplexed.open_lane(GroupId(2), stream::iter([request(7)])));
    let received = peer.drain().await;
    let of = |group| received.iter().filter(|request| request.group == group).count();
    assert_eq!((of(1), of(2)), (MAX_IN_FLIGHT_REQUESTS, 1));
    let lane = received.iter().find(|request| request.group == 2).unwrap().lane;
    peer.respond(lane, "quick").await;
    assert_eq!(tag_of(quick.next().await.unwrap()), "quick");
    assert!(quick.next().await.is_none(), "all was sent and answered");
    peer.respond(received[0].lane, "slow").await;
    assert_eq!(tag_of(slow.next().await.unwrap()), "slow");
    let more: Vec<u64> = peer.drain().await.iter().filter(|request| request.vote.is_some()).map(term).collect();
    assert_eq!(more, [MAX_IN_FLIGHT_REQUESTS as u64 + 1]);
}

#[tokio::test(start_paused = true)]
async fn lane_is_limited_by_bytes_but_admits_one_request() {
    let (multiplexed, mut peer) = connect_to_fake_peer().await;
    let large = |term| {
        let command = rollcall_proto::schema::node::LoggedBatch { log_time_ms: 0, batch: vec![0; 20 << 20].into() };
        let payload = Some(rollcall_proto::schema::node::raft_entry::Payload::Command(command));
        AppendRequest { entries: vec![RaftEntry { log_id: None, payload }], ..request(term) }
    };
    let _lane = Box::pin(multiplexed.open_lane(GroupId(1), stream::iter([large(1), large(2)])));
    let received = peer.drain().await;
    assert_eq!(received.iter().map(term).collect::<Vec<_>>(), [1]);
}

#[tokio::test(start_paused = true)]
async fn heartbeat_overtakes_queued_requests() {
    let (multiplexed, mut peer) = connect_to_fake_peer().await;
    let _busy = Box::pin(multiplexed.open_lane(GroupId(1), endless_requests()));
    // By now the lane has filled the send queue.
    assert_eq!(term(&peer.next().await), 1);
    let sending = tokio::spawn({
        let multiplexed = multiplexed.clone();
        async move { multiplexed.send_single(request(1_000)).await }
    });
    let mut before = 0;
    let heartbeat = loop {
        let request = peer.next().await;
        if request.closes_lane {
            break request;
        }
        before += 1;
    };
    assert!(before <= MAX_QUEUED_REQUESTS, "{before} requests went before it");
    peer.respond(heartbeat.lane, "heartbeat").await;
    assert_eq!(tag_of(sending.await.unwrap()), "heartbeat");
}

#[tokio::test(start_paused = true)]
async fn closed_stream_fails_every_lane() {
    let (multiplexed, peer) = connect_to_fake_peer().await;
    let mut lane = Box::pin(multiplexed.open_lane(GroupId(1), endless_requests()));
    assert!(multiplexed.is_open());
    drop(peer);
    assert_eq!(lane.next().await, Some(Err(StreamClosed)));
    assert!(lane.next().await.is_none());
    assert!(!multiplexed.is_open());
    assert_eq!(multiplexed.send_single(request(1)).await, Err(StreamClosed));
    assert_eq!(Box::pin(multiplexed.open_lane(GroupId(1), endless_requests())).next().await, Some(Err(StreamClosed)));
}

#[tokio::test(start_paused = true)]
async fn dropped_lane_notifies_peer() {
    let (multiplexed, mut peer) = connect_to_fake_peer().await;
    let mut lane =
        Box::pin(multiplexed.open_lane(GroupId(1), stream::iter([request(1)]).chain(stream::pending().boxed())));
    let first = peer.next().await;
    assert!(timeout(Duration::from_millis(10), lane.next()).await.is_err());
    drop(lane);
    let end = peer.next().await;
    assert_eq!((end.lane, end.closes_lane, end.vote), (first.lane, true, None));
    // A late response is ignored.
    peer.respond(first.lane, "late").await;
    assert!(multiplexed.is_open());
}
