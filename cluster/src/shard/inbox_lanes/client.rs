//! The readers' end of a shared stream.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{InboxChunk, InboxLaneReply, InboxLaneRequest, ReadInboxRequest};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::node::task::spawn_boxed;
use crate::transport::peer_stream::send_from_drop;
use crate::transport::peers::PeerClient;

/// How many requests may wait to be written. Further readers wait for room.
const MAX_QUEUED_REQUESTS: usize = 1024;

/// The shared streams of this node, by the node at their other end. A stream ends with its last lane.
#[derive(Default)]
pub(in crate::shard) struct InboxLanePool(Mutex<BTreeMap<NodeId, Weak<SharedStream>>>);

struct SharedStream {
    requests: mpsc::Sender<InboxLaneRequest>,
    lanes: Mutex<LaneTable>,
}

#[derive(Default)]
struct LaneTable {
    open: BTreeMap<u64, Arc<LaneReplies>>,
    last_number: u64,
    /// How many replies the stream has brought, for all lanes.
    reply_count: u64,
    is_closed: bool,
}

/// The replies that a lane's reader has not taken yet. Its credit limits them.
#[derive(Default)]
struct LaneReplies {
    queue: Mutex<VecDeque<Result<InboxChunk, Status>>>,
    arrived: Notify,
}

/// One reader's part of a shared stream. Dropping it closes the lane at both ends.
pub(in crate::shard) struct InboxLane {
    stream: Arc<SharedStream>,
    number: u64,
    replies: Arc<LaneReplies>,
}

impl InboxLanePool {
    /// Adds a lane to the stream to `node`, which is first opened with `client` if necessary.
    pub(in crate::shard) fn open_lane(&self, node: NodeId, client: PeerClient, connect_timeout: Duration) -> InboxLane {
        let mut streams = self.0.lock();
        if let Some(stream) = streams.get(&node).and_then(Weak::upgrade).filter(|stream| stream.is_open()) {
            return stream.add_lane();
        }
        let (requests, receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let stream = Arc::new(SharedStream { requests, lanes: Mutex::default() });
        spawn_boxed(run_stream(Arc::downgrade(&stream), client, receiver, connect_timeout));
        streams.retain(|_, stream| stream.strong_count() > 0);
        streams.insert(node, Arc::downgrade(&stream));
        stream.add_lane()
    }
}

/// Makes the call, and passes its replies to the lanes. When it ends, all lanes fail.
async fn run_stream(
    stream: Weak<SharedStream>,
    mut client: PeerClient,
    requests: mpsc::Receiver<InboxLaneRequest>,
    connect_timeout: Duration,
) {
    let receiving = async {
        let opening = timeout(connect_timeout, client.inboxes(ReceiverStream::new(requests))).await;
        let mut replies = opening.map_err(|_| Status::deadline_exceeded("no response"))??.into_inner();
        // This reads on after the last lane has closed, because HTTP/2 closes a connection on which many streams are reset.
        while let Some(reply) = replies.message().await? {
            if let Some(stream) = stream.upgrade() {
                stream.dispatch(reply);
            }
        }
        Ok(())
    };
    let error: Status = receiving.await.err().unwrap_or_else(stream_ended);
    let Some(stream) = stream.upgrade() else { return };
    let mut lanes = stream.lanes.lock();
    lanes.is_closed = true;
    lanes.open.values().for_each(|replies| replies.push(Err(error.clone())));
}

impl SharedStream {
    fn is_open(&self) -> bool {
        !self.lanes.lock().is_closed
    }

    fn add_lane(self: Arc<Self>) -> InboxLane {
        let replies = Arc::<LaneReplies>::default();
        let mut lanes = self.lanes.lock();
        if lanes.is_closed {
            replies.push(Err(stream_ended()));
        }
        lanes.last_number += 1;
        let number = lanes.last_number;
        lanes.open.insert(number, replies.clone());
        drop(lanes);
        InboxLane { stream: self, number, replies }
    }

    /// Passes a reply to its lane. If that has closed, its reader asks for these messages again.
    fn dispatch(&self, InboxLaneReply { lane, chunk, error }: InboxLaneReply) {
        let mut lanes = self.lanes.lock();
        lanes.reply_count += 1;
        if let Some(replies) = lanes.open.get(&lane) {
            replies.push(chunk.ok_or_else(|| Status::unavailable(error)));
        }
    }
}

impl LaneReplies {
    fn push(&self, reply: Result<InboxChunk, Status>) {
        self.queue.lock().push_back(reply);
        self.arrived.notify_one();
    }

    fn pop(&self) -> Option<Result<InboxChunk, Status>> {
        let mut queue = self.queue.lock();
        let reply = queue.pop_front();
        if queue.is_empty() {
            // An idle reader keeps no buffer.
            *queue = VecDeque::new();
        }
        reply
    }
}

impl InboxLane {
    pub(in crate::shard) async fn send(&self, read: ReadInboxRequest) -> Result<(), Status> {
        let request = InboxLaneRequest { lane: self.number, read: Some(read) };
        self.stream.requests.send(request).await.map_err(|_| stream_ended())
    }

    /// Waits for the next chunk. Cancel safe.
    pub(in crate::shard) async fn receive(&self) -> Result<InboxChunk, Status> {
        loop {
            if let Some(reply) = self.replies.pop() {
                return reply;
            }
            self.replies.arrived.notified().await;
        }
    }

    /// Sends the lane's first request, and waits for its response. Fails if the whole stream brings nothing for `max_silence`.
    /// On a slow link the response waits behind those of other lanes, and another attempt would only wait longer.
    pub(in crate::shard) async fn open(
        &self,
        read: ReadInboxRequest,
        max_silence: Duration,
    ) -> Result<InboxChunk, Status> {
        let mut opening = std::pin::pin!(async {
            self.send(read).await?;
            self.receive().await
        });
        loop {
            let count_before = self.stream.lanes.lock().reply_count;
            match timeout(max_silence, &mut opening).await {
                Ok(first) => return first,
                Err(_) if self.stream.lanes.lock().reply_count > count_before => {}
                Err(_) => return Err(Status::deadline_exceeded("no response")),
            }
        }
    }
}

impl Drop for InboxLane {
    fn drop(&mut self) {
        self.stream.lanes.lock().open.remove(&self.number);
        send_from_drop(&self.stream.requests, InboxLaneRequest { lane: self.number, read: None });
    }
}

pub(crate) fn stream_ended() -> Status {
    Status::unavailable("the stream has ended")
}
