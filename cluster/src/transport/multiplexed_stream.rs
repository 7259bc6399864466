//! The one stream of appends to another node. Every group's replication has a lane on it: a bounded number of requests
//! without an answer each, so that no group's slowness holds up another's. Heartbeats go before everything else.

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

/// Requests of one lane that may be without an answer; a receiver has room for as many.
pub(crate) const MAX_IN_FLIGHT_REQUESTS: usize = 64;
/// The same in KiB, of all but the largest: one request may always be on its way.
const MAX_IN_FLIGHT_KIB: usize = 16 << 10;
/// Requests that wait for the connection to take them.
const MAX_QUEUED_REQUESTS: usize = 16;
/// Heartbeats that wait: far more than groups.
const MAX_QUEUED_HEARTBEATS: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream of appends to the other node has broken")]
pub(crate) struct StreamClosed;

/// One direction of the stream. A type of its own, since the compiler loses sight of a boxed stream's lifetime within a
/// task.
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

/// Where the answers of a lane go.
enum ReplySender {
    Many(mpsc::Sender<AppendReply>),
    One(oneshot::Sender<AppendReply>),
}

#[derive(Default)]
struct LaneTable {
    is_closed: bool,
    last_lane: u64,
    open: BTreeMap<u64, ReplySender>,
}

pub(crate) struct MultiplexedStream {
    urgent: mpsc::Sender<AppendRequest>,
    requests: mpsc::Sender<AppendRequest>,
    lanes: Mutex<LaneTable>,
}

impl MultiplexedStream {
    /// `connect` brings the requests to the other node and its answers back.
    pub(super) fn open<F>(connect: impl FnOnce(MessageStream<AppendRequest>) -> F) -> Arc<MultiplexedStream>
    where
        F: Future<Output = Option<MessageStream<AppendReply>>> + Send + 'static,
    {
        let (urgent, urgent_receiver) = mpsc::channel(MAX_QUEUED_HEARTBEATS);
        let (requests, request_receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let stream = Arc::new(MultiplexedStream { urgent, requests, lanes: Mutex::default() });
        let outgoing =
            stream::select_with_strategy(ReceiverStream::new(urgent_receiver), ReceiverStream::new(request_receiver), |(): &mut ()| {
                PollNext::Left
            });
        tokio::spawn(stream.clone().receive_replies(connect(MessageStream::new(outgoing))));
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
        // Whoever waits for an answer learns it by its lane's end.
        let mut lanes = self.lanes.lock();
        lanes.is_closed = true;
        lanes.open.clear();
    }

    /// A lane that is gone has no interest in the answer; one that has no room for it has broken the rule.
    fn dispatch_reply(&self, reply: AppendReply) {
        let mut lanes = self.lanes.lock();
        let number = reply.lane;
        let still_open = match lanes.open.remove(&number) {
            Some(ReplySender::Many(replies)) => replies.try_send(reply).is_ok().then_some(replies),
            Some(ReplySender::One(sender)) => {
                // Nobody waits any more when the asker has run out of time.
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

    /// One request by itself, ahead of what waits.
    pub(crate) async fn send_single(self: &Arc<Self>, mut request: AppendRequest) -> Result<AppendReply, StreamClosed> {
        let (replies, reply) = oneshot::channel();
        request.lane = self.add_lane(ReplySender::One(replies))?;
        request.closes_lane = true;
        let lane = LaneGuard { stream: self.clone(), number: request.lane, is_end_sent: true };
        lane.stream.urgent.try_send(request).map_err(|_| StreamClosed)?;
        reply.await.map_err(|_| StreamClosed)
    }

    /// A stream of one group: as many answers as requests, in their order, unless it breaks.
    pub(crate) fn open_lane(
        self: &Arc<Self>,
        group: GroupId,
        requests: impl Stream<Item = AppendRequest> + Unpin + Send + 'static,
    ) -> impl Stream<Item = Result<AppendReply, StreamClosed>> + Send + 'static {
        let (replies, incoming) = mpsc::channel(MAX_IN_FLIGHT_REQUESTS);
        let opened = self.add_lane(ReplySender::Many(replies)).map(|number| {
            let lane = LaneGuard { stream: self.clone(), number, is_end_sent: false };
            let window = Arc::new(LaneWindow::default());
            let sending = tokio::spawn(send_lane_requests(self.requests.clone(), number, group, requests, window.clone()));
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

/// Forgotten when it is dropped, on the other side too.
struct LaneGuard {
    stream: Arc<MultiplexedStream>,
    number: u64,
    /// The other side knows.
    is_end_sent: bool,
}

impl Drop for LaneGuard {
    fn drop(&mut self) {
        self.stream.lanes.lock().open.remove(&self.number);
        if self.is_end_sent {
            return;
        }
        let end = AppendRequest { lane: self.number, closes_lane: true, ..AppendRequest::default() };
        // Behind the lane's requests: an end that comes first would be undone by them.
        if let Err(mpsc::error::TrySendError::Full(end)) = self.stream.requests.try_send(end)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let requests = self.stream.requests.clone();
            runtime.spawn(async move { requests.send(end).await });
        }
    }
}

/// What one lane has on its way.
struct LaneWindow {
    requests: Semaphore,
    kib: Semaphore,
    /// Sizes of the requests without an answer, in their order.
    sizes: Mutex<VecDeque<u32>>,
}

impl Default for LaneWindow {
    fn default() -> Self {
        LaneWindow { requests: Semaphore::new(MAX_IN_FLIGHT_REQUESTS), kib: Semaphore::new(MAX_IN_FLIGHT_KIB), sizes: Mutex::default() }
    }
}

impl LaneWindow {
    async fn acquire(&self, bytes: usize) {
        let kib = (bytes >> 10).clamp(1, MAX_IN_FLIGHT_KIB) as u32;
        // Never closed: the window is dropped first.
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

/// The receiving end of a lane.
struct LaneReceiver {
    lane: LaneGuard,
    incoming: mpsc::Receiver<AppendReply>,
    window: Arc<LaneWindow>,
    sending: JoinHandle<()>,
    sent_all: bool,
}

impl LaneReceiver {
    /// `None` when all requests have gone and been answered.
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
        tracing::trace!(lane = self.lane.number, "a lane has ended");
    }
}

#[cfg(test)]
mod tests;
