//! Multiplexes the Raft appends of all groups to one node over a single gRPC stream.
//!
//! Each group's replication is a lane with its own window of unanswered requests, so that a slow group cannot block the
//! others. Heartbeats overtake everything that is queued.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream, PollNext};
use futures_util::{Stream, StreamExt as _};
use parking_lot::Mutex;
use prost::Message as _;
use rollcall_proto::ids::GroupId;
use rollcall_proto::schema::node::{AppendReply, AppendRequest};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;

use crate::node::task::spawn_boxed;

/// The maximum number of requests without a response in one lane. The receiver buffers this many.
pub(crate) const MAX_IN_FLIGHT_REQUESTS: usize = 64;
/// The maximum size of the requests without a response in one lane. A single larger request is always allowed.
const MAX_IN_FLIGHT_KIB: usize = 16 << 10;
/// How many requests may wait for the connection.
const MAX_QUEUED_REQUESTS: usize = 16;
/// How many heartbeats may wait for the connection. It is far more than the number of groups.
const MAX_QUEUED_HEARTBEATS: usize = 1024;

/// The multiplexed stream has failed, or cannot take the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream of appends to the other node is closed")]
pub(crate) struct StreamClosed;

/// One direction of the stream. It is a newtype because the compiler loses track of a boxed stream's lifetime inside a
/// spawned task.
pub(super) struct MessageStream<T>(BoxStream<'static, T>);

impl<T> MessageStream<T> {
    pub(super) fn new(items: impl Stream<Item = T> + Send + 'static) -> Self {
        MessageStream(items.boxed())
    }
}

impl<T> Stream for MessageStream<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.poll_next_unpin(context)
    }
}

/// Where the responses of a lane are sent.
enum ReplySender {
    Many(mpsc::Sender<AppendReply>),
    One(oneshot::Sender<AppendReply>),
}

/// The open lanes of a stream, by number.
#[derive(Default)]
struct LaneTable {
    is_closed: bool,
    last_lane: u64,
    open: BTreeMap<u64, ReplySender>,
}

/// The sending end of the stream that carries all groups' appends to one node.
pub(crate) struct MultiplexedStream {
    urgent: mpsc::Sender<AppendRequest>,
    requests: mpsc::Sender<AppendRequest>,
    lanes: Mutex<LaneTable>,
}

impl MultiplexedStream {
    /// Opens the stream. `connect` must deliver the requests to the other node, and return its responses.
    pub(super) fn open<F>(connect: impl FnOnce(MessageStream<AppendRequest>) -> F) -> Arc<MultiplexedStream>
    where
        F: Future<Output = Option<MessageStream<AppendReply>>> + Send + 'static,
    {
        let (urgent, urgent_receiver) = mpsc::channel(MAX_QUEUED_HEARTBEATS);
        let (requests, request_receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let stream = Arc::new(MultiplexedStream { urgent, requests, lanes: Mutex::default() });
        let outgoing = stream::select_with_strategy(
            ReceiverStream::new(urgent_receiver),
            ReceiverStream::new(request_receiver),
            |(): &mut ()| PollNext::Left,
        );
        spawn_boxed(stream.clone().receive_replies(connect(MessageStream::new(outgoing))));
        stream
    }

    pub(super) fn is_open(&self) -> bool {
        !self.lanes.lock().is_closed
    }

    async fn receive_replies(self: Arc<Self>, connecting: impl Future<Output = Option<MessageStream<AppendReply>>>) {
        if let Some(mut replies) = connecting.await {
            while let Some(reply) = replies.next().await {
                self.dispatch_reply(reply);
            }
        }
        // Dropping the senders tells everyone who waits for a response.
        let mut lanes = self.lanes.lock();
        lanes.is_closed = true;
        lanes.open.clear();
    }

    /// Passes a response to its lane. It is dropped if the lane is gone, and a lane that overflows is closed, because
    /// the peer has exceeded the window.
    fn dispatch_reply(&self, reply: AppendReply) {
        let mut lanes = self.lanes.lock();
        let number = reply.lane;
        let still_open = match lanes.open.remove(&number) {
            Some(ReplySender::Many(replies)) => replies.try_send(reply).is_ok().then_some(replies),
            Some(ReplySender::One(sender)) => {
                // Sending fails if the caller has timed out.
                drop(sender.send(reply));
                None
            }
            None => None,
        };
        if let Some(replies) = still_open {
            lanes.open.insert(number, ReplySender::Many(replies));
        }
    }

    fn add_lane(&self, replies: ReplySender) -> Result<u64, StreamClosed> {
        let mut lanes = self.lanes.lock();
        if lanes.is_closed {
            return Err(StreamClosed);
        }
        lanes.last_lane += 1;
        let number = lanes.last_lane;
        lanes.open.insert(number, replies);
        Ok(number)
    }

    /// Sends a single request ahead of all queued ones, and returns its response.
    pub(crate) async fn send_single(self: &Arc<Self>, mut request: AppendRequest) -> Result<AppendReply, StreamClosed> {
        let (replies, reply) = oneshot::channel();
        request.lane = self.add_lane(ReplySender::One(replies))?;
        request.closes_lane = true;
        let lane = LaneGuard { stream: self.clone(), number: request.lane, is_end_sent: true };
        lane.stream.urgent.try_send(request).map_err(|_| StreamClosed)?;
        reply.await.map_err(|_| StreamClosed)
    }

    /// Sends a request that has no response ahead of all queued ones. It is dropped if the stream is closed or full.
    pub(crate) fn send_without_reply(&self, request: AppendRequest) {
        drop(self.urgent.try_send(request));
    }

    /// Opens a lane for one group's requests. It yields one response per request, in order, or ends with an error.
    pub(crate) fn open_lane(
        self: &Arc<Self>,
        group: GroupId,
        requests: impl Stream<Item = AppendRequest> + Unpin + Send + 'static,
    ) -> impl Stream<Item = Result<AppendReply, StreamClosed>> + Send + 'static {
        let (replies, incoming) = mpsc::channel(MAX_IN_FLIGHT_REQUESTS);
        let opened = self.add_lane(ReplySender::Many(replies)).map(|number| {
            let lane = LaneGuard { stream: self.clone(), number, is_end_sent: false };
            let window = Arc::new(LaneWindow::default());
            let sending =
                spawn_boxed(send_lane_requests(self.requests.clone(), number, group, requests, window.clone()));
            LaneReceiver { lane, incoming, window, sending, sent_all: false }
        });
        stream::unfold(Some(opened), |receiver| async move {
            let mut receiver = match receiver? {
                Ok(receiver) => receiver,
                Err(closed) => return Some((Err(closed), None)),
            };
            let next = receiver.next().await?;
            let next_state = next.is_ok().then_some(Ok(receiver));
            Some((next, next_state))
        })
    }
}

/// Closes a lane when it is dropped, both locally and on the peer.
struct LaneGuard {
    stream: Arc<MultiplexedStream>,
    number: u64,
    /// Whether the peer needs no further request to close the lane.
    is_end_sent: bool,
}

impl Drop for LaneGuard {
    fn drop(&mut self) {
        self.stream.lanes.lock().open.remove(&self.number);
        if self.is_end_sent {
            return;
        }
        let end = AppendRequest { lane: self.number, closes_lane: true, ..AppendRequest::default() };
        // Queue this behind the lane's requests. If it overtook them, they would reopen the lane.
        if let Err(mpsc::error::TrySendError::Full(end)) = self.stream.requests.try_send(end)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let requests = self.stream.requests.clone();
            runtime.spawn(async move { requests.send(end).await });
        }
    }
}

/// Limits the number and size of one lane's requests that have no response yet.
struct LaneWindow {
    requests: Semaphore,
    kib: Semaphore,
    /// The sizes of these requests in KiB, in order.
    sizes: Mutex<VecDeque<u32>>,
}

impl Default for LaneWindow {
    fn default() -> Self {
        LaneWindow {
            requests: Semaphore::new(MAX_IN_FLIGHT_REQUESTS),
            kib: Semaphore::new(MAX_IN_FLIGHT_KIB),
            sizes: Mutex::default(),
        }
    }
}

impl LaneWindow {
    async fn acquire(&self, bytes: usize) {
        let kib = (bytes >> 10).clamp(1, MAX_IN_FLIGHT_KIB) as u32;
        // The semaphores are never closed.
        if let (Ok(one), Ok(size)) = (self.requests.acquire().await, self.kib.acquire_many(kib).await) {
            one.forget();
            size.forget();
        }
        self.sizes.lock().push_back(kib);
    }

    fn release(&self) {
        if let Some(kib) = self.sizes.lock().pop_front() {
            self.requests.add_permits(1);
            self.kib.add_permits(kib as usize);
        }
    }

    fn is_empty(&self) -> bool {
        self.sizes.lock().is_empty()
    }
}

async fn send_lane_requests(
    to: mpsc::Sender<AppendRequest>,
    lane: u64,
    group: GroupId,
    mut requests: impl Stream<Item = AppendRequest> + Unpin,
    window: Arc<LaneWindow>,
) {
    while let Some(request) = requests.next().await {
        window.acquire(request.encoded_len()).await;
        if to.send(AppendRequest { lane, group: group.0, ..request }).await.is_err() {
            return;
        }
    }
}

/// Receives the responses of one lane, and owns the task that sends its requests.
struct LaneReceiver {
    lane: LaneGuard,
    incoming: mpsc::Receiver<AppendReply>,
    window: Arc<LaneWindow>,
    sending: JoinHandle<()>,
    sent_all: bool,
}

impl LaneReceiver {
    /// Returns the next response, or `None` when all requests have been sent and answered.
    async fn next(&mut self) -> Option<Result<AppendReply, StreamClosed>> {
        loop {
            if self.sent_all && self.window.is_empty() {
                return None;
            }
            tokio::select! {
                reply = self.incoming.recv() => {
                    self.window.release();
                    return Some(reply.ok_or(StreamClosed));
                }
                _ = &mut self.sending, if !self.sent_all => self.sent_all = true,
            }
        }
    }
}

impl Drop for LaneReceiver {
    fn drop(&mut self) {
        self.sending.abort();
        tracing::trace!(lane = self.lane.number, "closed lane");
    }
}

#[cfg(test)]
mod tests;
