//! The sending end of a peer stream: one gRPC stream that carries the requests of many groups to one node, such as their
//! heartbeats, or their appends and proposals. Requests that are ready together share a socket write.
//!
//! Each group's replication is a lane with its own window of unanswered requests, so that a slow group cannot block the
//! others. Any other request has a lane to itself.
//!
//! tonic's buffers keep the size of the largest message, at both ends. After large requests, a stream is therefore replaced.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{self, AbortHandle, BoxStream};
use futures_util::{Stream, StreamExt as _};
use parking_lot::Mutex;
use prost::Message as _;
use rollcall_schema::node::{PeerReply, PeerRequest, peer_reply, peer_request};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use crate::node::task::spawn_boxed;

/// The maximum number of unanswered appends with entries in one lane.
const MAX_UNANSWERED_APPENDS: usize = 64;
/// A lane stops sending once its unanswered appends have this size.
const MAX_UNANSWERED_BYTES: usize = 16 << 20;
/// How many requests or responses of one lane are buffered: a whole window, and as many commit notices.
pub(crate) const LANE_BUFFER_SIZE: usize = 2 * MAX_UNANSWERED_APPENDS;
/// A request above this size leaves buffers that are worth freeing.
const LARGE_REQUEST_BYTES: usize = 64 << 10;
/// A stream is retired this long after its last large request.
const RETIREMENT_DELAY: Duration = Duration::from_secs(10);

/// The peer stream has failed, or cannot take the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream to the other node is closed")]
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
    /// The handle makes the lane take no further appends.
    Many(mpsc::Sender<PeerReply>, AbortHandle),
    One(oneshot::Sender<PeerReply>),
}

impl ReplySender {
    fn stop_appends(&self) {
        if let ReplySender::Many(_, appends) = self {
            appends.abort();
        }
    }
}

/// The open lanes of a stream, by number.
#[derive(Default)]
struct LaneTable {
    is_closed: bool,
    is_retired: bool,
    large_request_at: Option<Instant>,
    last_lane: u64,
    open: BTreeMap<u64, ReplySender>,
}

/// The sending end of the stream to one node. Dropping it ends the call.
pub(crate) struct PeerStream {
    requests: mpsc::Sender<PeerRequest>,
    lanes: Mutex<LaneTable>,
}

impl PeerStream {
    /// Opens the stream. `connect` must deliver the requests to the other node, and return its responses.
    ///
    /// `capacity` requests may wait to be written.
    pub(super) fn open<F>(capacity: usize, connect: impl FnOnce(MessageStream<PeerRequest>) -> F) -> Arc<PeerStream>
    where
        F: Future<Output = Option<MessageStream<PeerReply>>> + Send + 'static,
    {
        let (requests, receiver) = mpsc::channel(capacity);
        let stream = Arc::new(PeerStream { requests, lanes: Mutex::default() });
        let outgoing = ReceiverStream::new(receiver);
        spawn_boxed(Self::receive_replies(Arc::downgrade(&stream), connect(MessageStream::new(outgoing))));
        stream
    }

    pub(super) fn is_open(&self) -> bool {
        !self.lanes.lock().is_closed
    }

    /// Returns whether the stream should be replaced to free its buffers. If so, its lanes end without an error once they
    /// have their responses, and Raft continues on new ones.
    pub(super) fn retire_if_due(&self) -> bool {
        let mut lanes = self.lanes.lock();
        if lanes.large_request_at.is_some_and(|at| at.elapsed() >= RETIREMENT_DELAY) {
            lanes.is_retired = true;
            lanes.open.values().for_each(ReplySender::stop_appends);
        }
        lanes.is_retired
    }

    fn record_request_size(&self, bytes: usize) {
        if bytes > LARGE_REQUEST_BYTES {
            self.lanes.lock().large_request_at = Some(Instant::now());
        }
    }

    async fn receive_replies(stream: Weak<Self>, connecting: impl Future<Output = Option<MessageStream<PeerReply>>>) {
        if let Some(mut replies) = connecting.await {
            while let Some(reply) = replies.next().await {
                if let Some(stream) = stream.upgrade() {
                    stream.dispatch_reply(reply);
                }
            }
        }
        let Some(stream) = stream.upgrade() else { return };
        // Dropping the senders tells everyone who waits for a response.
        let mut lanes = stream.lanes.lock();
        lanes.is_closed = true;
        lanes.open.clear();
    }

    /// Passes a response to its lane. It is dropped if the lane is gone, and a lane that overflows is closed, because
    /// the peer has exceeded the window.
    fn dispatch_reply(&self, reply: PeerReply) {
        let mut lanes = self.lanes.lock();
        let number = reply.lane;
        let still_open = match lanes.open.remove(&number) {
            Some(ReplySender::Many(replies, appends)) => {
                replies.try_send(reply).is_ok().then_some(ReplySender::Many(replies, appends))
            }
            Some(ReplySender::One(sender)) => {
                // Sending fails if the caller has timed out.
                drop(sender.send(reply));
                None
            }
            None => None,
        };
        if let Some(replies) = still_open {
            lanes.open.insert(number, replies);
        }
    }

    fn add_lane(&self, replies: ReplySender) -> Result<u64, StreamClosed> {
        let mut lanes = self.lanes.lock();
        if lanes.is_closed {
            return Err(StreamClosed);
        }
        if lanes.is_retired {
            replies.stop_appends();
        }
        lanes.last_lane += 1;
        let number = lanes.last_lane;
        lanes.open.insert(number, replies);
        Ok(number)
    }

    /// Sends a request on a lane of its own, and returns its response.
    pub(crate) async fn call(self: &Arc<Self>, mut request: PeerRequest) -> Result<PeerReply, StreamClosed> {
        let (replies, reply) = oneshot::channel();
        request.lane = self.add_lane(ReplySender::One(replies))?;
        request.closes_lane = true;
        let _lane = LaneGuard { stream: self.clone(), number: request.lane, is_end_sent: true };
        if let Some(peer_request::Call::Propose(proposal)) = &request.call {
            self.record_request_size(proposal.batch.len());
        }
        self.requests.send(request).await.map_err(|_| StreamClosed)?;
        reply.await.map_err(|_| StreamClosed)
    }

    /// Sends a request that has no response. It is dropped if the stream is closed or full.
    pub(crate) fn send_without_reply(&self, request: PeerRequest) {
        drop(self.requests.try_send(request));
    }

    /// Opens a lane for one group's appends, which are sent while the result is polled. It yields the responses in order,
    /// or ends with an error. A commit notice may have none.
    pub(crate) fn open_lane(
        self: &Arc<Self>,
        appends: impl Stream<Item = PeerRequest> + Unpin + Send + 'static,
    ) -> impl Stream<Item = Result<PeerReply, StreamClosed>> + Send + 'static {
        let (sender, replies) = mpsc::channel(LANE_BUFFER_SIZE);
        let (appends, abort_handle) = stream::abortable(appends);
        let opened = self.add_lane(ReplySender::Many(sender, abort_handle)).map(|number| AppendLane {
            guard: LaneGuard { stream: self.clone(), number, is_end_sent: false },
            appends: appends.fuse(),
            next_append: None,
            replies,
            window: LaneWindow::default(),
        });
        stream::unfold(Some(opened.map(Box::new)), |lane| async move {
            let mut lane = match lane? {
                Ok(lane) => lane,
                Err(closed) => return Some((Err(closed), None)),
            };
            let reply = lane.next_reply().await?;
            let next_state = reply.is_ok().then_some(Ok(lane));
            Some((reply, next_state))
        })
    }
}

/// Closes a lane when it is dropped, both locally and on the peer.
struct LaneGuard {
    stream: Arc<PeerStream>,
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
        let end = PeerRequest { lane: self.number, closes_lane: true, ..PeerRequest::default() };
        // Queue this behind the lane's requests. If it overtook them, they would reopen the lane.
        send_from_drop(&self.stream.requests, end);
    }
}

/// Queues the end of a lane without blocking. If the queue is full, a task waits for room.
pub(crate) fn send_from_drop<T: Send + 'static>(requests: &mpsc::Sender<T>, request: T) {
    if let Err(mpsc::error::TrySendError::Full(request)) = requests.try_send(request)
        && let Ok(runtime) = tokio::runtime::Handle::try_current()
    {
        let requests = requests.clone();
        // Sending fails only if the stream has ended, which closes all lanes.
        runtime.spawn(async move { requests.send(request).await.is_ok() });
    }
}

/// The appends of one lane that have no response yet.
#[derive(Default)]
struct LaneWindow {
    /// The log index at which each ends, and its size.
    unanswered: VecDeque<(Option<u64>, usize)>,
    bytes: usize,
    has_sent: bool,
}

impl LaneWindow {
    fn has_room(&self) -> bool {
        self.unanswered.len() < MAX_UNANSWERED_APPENDS && self.bytes < MAX_UNANSWERED_BYTES
    }

    /// Adds an append, unless it only announces a commit. The first one also finds out whether the logs match.
    fn record_append(&mut self, append: &PeerRequest, bytes: usize) {
        if append.entries.is_empty() && self.has_sent {
            return;
        }
        let last = append.entries.last().map_or(append.prev_log_id, |entry| entry.log_id);
        self.unanswered.push_back((last.map(|id| id.index), bytes));
        self.bytes += bytes;
        self.has_sent = true;
    }

    /// Removes the appends that a response covers. After any other result than success, Raft drops the lane.
    fn record_reply(&mut self, reply: &PeerReply) {
        let Some(peer_reply::Result::Success(matched)) = &reply.result else { return };
        let matched = matched.log_id.map(|id| id.index);
        while let Some((_, bytes)) = self.unanswered.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
        }
    }
}

/// Sends one group's appends within the window, and receives their responses.
struct AppendLane<S> {
    guard: LaneGuard,
    appends: stream::Fuse<S>,
    /// An append that waits for room in the connection's queue.
    next_append: Option<PeerRequest>,
    replies: mpsc::Receiver<PeerReply>,
    window: LaneWindow,
}

impl<S: Stream<Item = PeerRequest> + Unpin> AppendLane<S> {
    /// Returns the next response, or `None` when all appends have been sent and answered.
    async fn next_reply(&mut self) -> Option<Result<PeerReply, StreamClosed>> {
        while !self.appends.is_done() || !self.window.unanswered.is_empty() {
            let may_take = self.next_append.is_none() && self.window.has_room() && !self.appends.is_done();
            tokio::select! {
                biased;
                reply = self.replies.recv() => {
                    reply.iter().for_each(|reply| self.window.record_reply(reply));
                    return Some(reply.ok_or(StreamClosed));
                }
                permit = self.guard.stream.requests.reserve(), if self.next_append.is_some() => {
                    let (Ok(permit), Some(append)) = (permit, self.next_append.take()) else {
                        return Some(Err(StreamClosed));
                    };
                    let bytes = append.encoded_len();
                    self.window.record_append(&append, bytes);
                    self.guard.stream.record_request_size(bytes);
                    permit.send(PeerRequest { lane: self.guard.number, omit_repeated_replies: true, ..append });
                }
                append = self.appends.next(), if may_take => self.next_append = append,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
