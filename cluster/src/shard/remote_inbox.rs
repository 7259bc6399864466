//! Reads an inbox from another node.
//!
//! Small messages are pushed as they arrive, on a [lane](super::inbox_lanes) of a shared stream. Before a large one or a
//! backlog, the lane *pauses*: it ends, and the reader fetches the next part with a stream of its own when it has room. So a
//! node controls how much is on its way to all its readers, and no lasting stream has grown large buffers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::message::SubscriptionIds;
use rollcall_proto::packet::QoS;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node as wire;
use rollcall_state::message::{self, QueueStamp};
use rollcall_util::clock::boottime;
use tokio::sync::{Notify, SemaphorePermit, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::ShardRouter;
use super::inbox_stream::InboxStream;
use super::read::{InboxLocator, InboxMessage, InboxState, ReadLimit, content_bytes};
use crate::node::memory::HELD_READER_POLL_INTERVAL;
use crate::node::payload_pool::PayloadPool;
use crate::node::task::spawn_boxed;
use crate::transport::peers::PeerClient;

/// How many messages a remote replica may send ahead of the reader.
const STREAM_WINDOW_MESSAGES: u32 = 256;
/// The delay before the next replica is tried.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The reader's side of an inbox on another node. Dropping it ends the stream.
pub(super) struct RemoteInbox {
    buffer: Arc<ReceiveBuffer>,
    task: AbortHandle,
    /// The most messages that the reader has asked for at a time.
    window: usize,
}

/// What the reader and the task of a [`RemoteInbox`] share.
#[derive(Default)]
struct ReceiveBuffer {
    state: Mutex<ReceiveState>,
    filled: Notify,
    read: Notify,
}

#[derive(Default)]
struct ReceiveState {
    /// The shard that has the inbox.
    shard: GroupId,
    /// The messages that the reader has not taken yet.
    messages: VecDeque<InboxMessage>,
    content_bytes: usize,
    /// Set while the stream is paused: the size of the next message, or 0 if that is unknown.
    paused_before_bytes: Option<usize>,
    /// What the reader has asked for in vain since the last chunk.
    demand: Option<ReadLimit>,
}

impl RemoteInbox {
    /// Spawns a task that streams the messages after the position `after` from other nodes.
    pub(super) fn spawn(
        shards: Arc<ShardRouter>,
        locator: InboxLocator,
        after: u64,
        opened: oneshot::Sender<InboxState>,
    ) -> Self {
        let buffer = Arc::new(ReceiveBuffer::default());
        buffer.state.lock().shard = locator.shard;
        let task = RemoteInboxTask { shards, locator, buffer: buffer.clone(), after, opened: Some(opened) };
        RemoteInbox { buffer, task: spawn_boxed(task.run()).abort_handle(), window: 1 }
    }

    /// Takes messages that have arrived, or has more fetched if there are none. Also returns whether another call is needed
    /// for that.
    pub(super) fn take(&mut self, limit: ReadLimit) -> (Vec<InboxMessage>, bool) {
        self.window = self.window.max(limit.messages);
        let mut state = self.buffer.state.lock();
        state.demand = state.messages.is_empty().then_some(ReadLimit { messages: self.window, ..limit });
        let count = state.messages.len().min(limit.messages);
        let taken: Vec<_> = state.messages.drain(..count).collect();
        state.content_bytes -= content_bytes(&taken);
        if state.messages.is_empty() {
            state.messages = VecDeque::new();
        }
        self.buffer.read.notify_one();
        (taken, state.paused_before_bytes.is_some() && state.demand.is_none())
    }

    pub(super) fn shard(&self) -> GroupId {
        self.buffer.state.lock().shard
    }

    pub(super) fn is_paused(&self) -> bool {
        self.buffer.state.lock().paused_before_bytes.is_some()
    }

    /// Waits until a chunk has arrived.
    pub(super) async fn changed(&self) {
        self.buffer.filled.notified().await;
    }
}

impl Drop for RemoteInbox {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ReceiveBuffer {
    fn free_slots(&self) -> u32 {
        STREAM_WINDOW_MESSAGES.saturating_sub(self.state.lock().messages.len() as u32)
    }
}

/// The permission to fetch the next part of an inbox.
struct InboxFetch<'a> {
    limit: ReadLimit,
    _permit: Option<SemaphorePermit<'a>>,
}

/// Why a reader has ended its stream.
enum StreamEnd {
    /// The next messages must be fetched.
    Paused,
    /// A fetch has brought little, so a lane takes over.
    Fetched,
}

/// The task that streams an inbox from another node into a [`ReceiveBuffer`], and switches replicas on errors.
struct RemoteInboxTask {
    shards: Arc<ShardRouter>,
    locator: InboxLocator,
    buffer: Arc<ReceiveBuffer>,
    /// The position of the last message that was received.
    after: u64,
    opened: Option<oneshot::Sender<InboxState>>,
}

impl RemoteInboxTask {
    async fn run(mut self) {
        let shards = self.shards.clone();
        let mut failures = 0;
        let mut fetch = None;
        loop {
            // Each step is boxed, so that a reader takes only the memory of its current one.
            match Box::pin(self.stream(failures, fetch.take())).await {
                Ok(StreamEnd::Paused) => fetch = Some(Box::pin(self.wait_to_fetch(&shards)).await),
                Ok(StreamEnd::Fetched) => {}
                Err(error) => {
                    tracing::debug!(%error, client_id = %self.locator.client_id, "failed to stream inbox from replica");
                    failures += 1;
                    Box::pin(sleep(RECONNECT_DELAY)).await;
                    if self.locator.follow_split(shards.env.replica.roster().shards().map()) {
                        self.buffer.state.lock().shard = self.locator.shard;
                    }
                }
            }
        }
    }

    /// Waits until the reader needs more messages, and the node has room for them.
    async fn wait_to_fetch<'a>(&self, shards: &'a ShardRouter) -> InboxFetch<'a> {
        let next_bytes = self.buffer.state.lock().paused_before_bytes.unwrap_or_default();
        loop {
            let Some(limit) = self.buffer.state.lock().demand else {
                self.buffer.read.notified().await;
                continue;
            };
            let permit = shards.acquire_fetch_permit(limit.bytes.max(next_bytes)).await;
            if !shards.memory().holds_back(|| next_bytes) {
                return InboxFetch { limit, _permit: permit };
            }
            drop(permit);
            sleep(HELD_READER_POLL_INTERVAL).await;
        }
    }

    /// Returns the replica to try after this many failures. It is looked up each time, because the shard may move.
    fn replica(&self, failures: usize) -> Result<(NodeId, PeerClient), Status> {
        let mut replicas = self.shards.replica_clients(self.locator.shard).into_iter();
        let index = failures % replicas.len().max(1);
        replicas.nth(index).ok_or_else(|| Status::unavailable("the shard has no replica"))
    }

    /// Streams from one replica, and grants it more credit as the reader takes messages.
    async fn stream(&mut self, failures: usize, mut fetch: Option<InboxFetch<'_>>) -> Result<StreamEnd, Status> {
        let limit = fetch.as_ref().map(|fetch| fetch.limit);
        let mut credit = self.buffer.free_slots().min(limit.map_or(u32::MAX, |limit| limit.messages as u32));
        let opening = self.open_stream(failures, credit, &mut fetch);
        let (mut stream, mut chunk) = Box::pin(opening).await?;
        let end = loop {
            credit = credit.saturating_sub(chunk.messages.len() as u32);
            if self.handle_chunk(chunk) {
                break StreamEnd::Paused;
            }
            if limit.is_some() {
                break StreamEnd::Fetched;
            }
            fetch = None;
            chunk = self.receive(&mut stream, &mut credit).await?;
        };
        // The permit is kept meanwhile, because so are the stream's buffers.
        Box::pin(stream.close(self.shards.rpc_timeout())).await;
        drop(fetch);
        Ok(end)
    }

    /// Opens a stream for the messages after `self.after`, and waits for its first chunk.
    async fn open_stream(
        &self,
        failures: usize,
        credit: u32,
        fetch: &mut Option<InboxFetch<'_>>,
    ) -> Result<(InboxStream, wire::InboxChunk), Status> {
        let open = wire::InboxStreamOpen {
            shard: self.locator.shard.0,
            client_id: self.locator.client_id.to_string(),
            incarnation: self.locator.incarnation.0,
            index: self.locator.index.0,
            after_position: self.after,
            fetch_bytes: Some(fetch.as_ref().map_or(0, |fetch| fetch.limit.bytes as u64)),
        };
        let request = wire::ReadInboxRequest { open: Some(open), credit };
        let (node, client) = self.replica(failures)?;
        let rpc_timeout = self.shards.rpc_timeout();
        if fetch.is_none() {
            let lane = self.shards.inbox_lanes.open_lane(node, client, rpc_timeout);
            let first = lane.open(request, rpc_timeout).await?;
            return Ok((InboxStream::Lane(lane), first));
        }
        let mut stream = InboxStream::dedicated(client, request, rpc_timeout).await?;
        let first = match timeout(rpc_timeout, stream.receive()).await {
            Ok(first) => first?,
            Err(_) => {
                // A slow replica must not hold up the readers of other ones.
                *fetch = None;
                stream.receive().await?
            }
        };
        Ok((stream, first))
    }

    /// Waits for the next chunk. `credit` is what the replica has left, and is raised as the reader takes messages.
    async fn receive(&self, stream: &mut InboxStream, credit: &mut u32) -> Result<wire::InboxChunk, Status> {
        loop {
            tokio::select! {
                chunk = stream.receive() => return chunk,
                () = self.buffer.read.notified() => {}
            }
            let more = self.buffer.free_slots().saturating_sub(*credit);
            if more >= STREAM_WINDOW_MESSAGES / 2 || (more > 0 && *credit == 0) {
                *credit += more;
                Box::pin(stream.grant(more)).await?;
            }
        }
    }

    /// Passes a chunk to the reader. Returns whether the stream must pause.
    fn handle_chunk(&mut self, chunk: wire::InboxChunk) -> bool {
        if let (Some(state), Some(opened)) = (chunk.state, self.opened.take()) {
            let to_packet_ids = |ids: &[u32]| ids.iter().filter_map(|id| u16::try_from(*id).ok()).collect();
            // If the reader is gone, this task is about to be aborted.
            let _ = opened.send(InboxState {
                sent_up_to: state.sent_up_to,
                presumed_sent: state.presumed_sent,
                inbound_qos2_ids: to_packet_ids(&state.inbound_qos2_ids),
                possibly_completed_qos2_ids: to_packet_ids(&state.possibly_completed_qos2_ids),
                events_acked_up_to: state.events_acked_up_to,
                events_sent_up_to: state.events_sent_up_to,
                unclean: state.unclean,
            });
        }
        let now = boottime();
        let after = self.after;
        self.after = chunk.messages.last().map_or(0, |last| last.position).max(after);
        let fresh = chunk.messages.into_iter().filter(|message| message.position > after);
        let fresh: Vec<_> =
            fresh.filter_map(|message| decode_inbox_message(message, &self.shards.payloads, now)).collect();
        let mut state = self.buffer.state.lock();
        state.content_bytes += content_bytes(&fresh);
        state.messages.extend(fresh);
        state.demand = None;
        let is_full = state.content_bytes >= self.shards.memory().read_ahead_bytes();
        state.paused_before_bytes = chunk.paused_before_bytes.map(|bytes| bytes as usize).or(is_full.then_some(0));
        self.buffer.filled.notify_one();
        state.paused_before_bytes.is_some()
    }
}

fn decode_inbox_message(
    message: wire::WireInboxMessage,
    payloads: &PayloadPool,
    now: BootTime,
) -> Option<InboxMessage> {
    let stamp = message.message.as_ref().map(QueueStamp::from_wire).unwrap_or_default();
    let expires_at = message::expires_at(message.expires_in_ms, now);
    let body = match message.message {
        Some(body) => Some(Arc::new(payloads.share(message::from_wire(body, expires_at)?))),
        None => None,
    };
    Some(InboxMessage {
        position: message.position,
        qos: QoS::from_bits(message.qos as u8)?,
        retain: message.retain,
        subscription_ids: SubscriptionIds::from(message.subscription_ids.as_slice()),
        message: body,
        stamp,
    })
}
