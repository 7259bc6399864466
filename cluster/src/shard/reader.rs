//! Reads an inbox for the connection that owns it: from the local replica or, without one, through a flow-controlled
//! stream from another node.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::message::SubscriptionIds;
use rollcall_proto::packet::QoS;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{Epoch, GroupId, LogIndex};
use rollcall_schema::node as wire;
use rollcall_state::message::{self, QueueStamp};
use rollcall_util::clock::boottime;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::ShardRouter;
use super::read::{InboxMessage, InboxState};
use crate::node::task::spawn_boxed;
use crate::replica::shard::{InboxWatch, ShardReplica};
use crate::transport::peers::PeerClient;

/// How many messages a remote replica may send ahead of the reader.
const STREAM_WINDOW_MESSAGES: u32 = 256;
/// The delay before the next replica is tried.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Identifies one incarnation of a session's inbox.
#[derive(Debug, Clone)]
pub(crate) struct InboxLocator {
    pub shard: GroupId,
    pub client_id: Arc<str>,
    pub incarnation: Epoch,
    /// The log index at which the inbox was opened. A replica must have applied it before it is read.
    pub index: LogIndex,
}

/// A connection's cursor in its session's inbox. It returns each message once, in order, and follows the shard when it
/// moves.
pub struct InboxReader {
    locator: InboxLocator,
    state: InboxState,
    source: InboxSource,
    /// Used to switch to a remote replica when the shard moves off this node, or the local one is paused.
    failover: Option<Arc<ShardRouter>>,
    /// The position of the last message that was read.
    position: u64,
    /// Whether the last read left messages out because of their size.
    is_truncated: bool,
}

/// Where an [`InboxReader`] gets its messages.
enum InboxSource {
    Local { replica: Arc<ShardReplica>, filled: InboxWatch },
    Remote { stream: Arc<ReceiveBuffer>, _task: AbortOnDrop },
}

impl InboxSource {
    /// Spawns a task that streams the messages after the position `after` from other nodes.
    fn spawn_remote(
        shards: Arc<ShardRouter>,
        locator: InboxLocator,
        after: u64,
        opened: oneshot::Sender<InboxState>,
    ) -> InboxSource {
        let stream = Arc::new(ReceiveBuffer::default());
        let task = spawn_boxed(RemoteInboxTask { shards, locator, buffer: stream.clone(), after }.run(opened));
        InboxSource::Remote { stream, _task: AbortOnDrop(task.abort_handle()) }
    }
}

/// The messages that a remote replica has sent and the reader has not taken yet.
#[derive(Default)]
struct ReceiveBuffer {
    messages: Mutex<VecDeque<InboxMessage>>,
    filled: Notify,
    read: Notify,
}

struct AbortOnDrop(tokio::task::AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl InboxReader {
    /// Creates a reader on a local replica that has applied the opening, or returns `None` if the inbox has been closed
    /// since. Without `failover`, reads fail once the replica is closed or paused.
    pub(crate) fn local(
        replica: Arc<ShardReplica>,
        locator: InboxLocator,
        failover: Option<Arc<ShardRouter>>,
    ) -> Option<Self> {
        // Subscribe first, so that no later message is missed.
        let filled = replica.watch_inbox(&locator.client_id);
        let state = replica.inbox_state(&locator.client_id, locator.incarnation)?;
        Some(InboxReader {
            locator,
            state,
            source: InboxSource::Local { replica, filled },
            failover,
            position: 0,
            is_truncated: false,
        })
    }

    /// Creates a reader that streams from another node, and waits for the first response of any replica.
    pub(crate) async fn remote(shards: Arc<ShardRouter>, locator: InboxLocator) -> Option<Self> {
        let (opened, state) = oneshot::channel();
        let source = InboxSource::spawn_remote(shards, locator.clone(), 0, opened);
        let state = state.await.ok()?;
        Some(InboxReader { locator, state, source, failover: None, position: 0, is_truncated: false })
    }

    /// Returns the delivery state from when the inbox was opened.
    pub fn state(&self) -> &InboxState {
        &self.state
    }

    pub fn shard(&self) -> GroupId {
        self.locator.shard
    }

    pub fn incarnation(&self) -> Epoch {
        self.locator.incarnation
    }

    /// Returns up to `limit` of the next messages, without waiting for any.
    ///
    /// # Errors
    /// If a spilled message cannot be read back.
    pub fn read(&mut self, limit: usize) -> io::Result<Vec<InboxMessage>> {
        if let InboxSource::Local { replica, .. } = &self.source
            && (replica.is_closed() || replica.is_paused())
        {
            let Some(shards) = self.failover.take() else {
                return Err(io::Error::other("the shard has moved off this node, or its replica is paused"));
            };
            // The delivery state is known already, so ignore the one that the stream sends.
            let (opened, _) = oneshot::channel();
            self.source = InboxSource::spawn_remote(shards, self.locator.clone(), self.position, opened);
        }
        let messages = match &self.source {
            InboxSource::Local { replica, .. } => {
                let InboxLocator { client_id, incarnation, .. } = &self.locator;
                let (messages, is_truncated) = replica.read_inbox(client_id, *incarnation, self.position, limit)?;
                self.is_truncated = is_truncated;
                messages
            }
            InboxSource::Remote { stream, .. } => {
                let mut waiting = stream.messages.lock();
                let count = waiting.len().min(limit);
                let taken = waiting.drain(..count).collect();
                drop(waiting);
                stream.read.notify_one();
                taken
            }
        };
        if let Some(last) = messages.last() {
            self.position = last.position;
        }
        Ok(messages)
    }

    /// Continues after `position`, because the remote reader has the messages up to it.
    pub(super) fn skip_to(&mut self, position: u64) {
        self.position = position;
    }

    /// Waits until there may be more messages to read.
    pub async fn changed(&self) {
        if self.is_truncated {
            return;
        }
        match &self.source {
            InboxSource::Local { filled, .. } => filled.changed().await,
            InboxSource::Remote { stream, .. } => stream.filled.notified().await,
        }
    }
}

/// The task that streams an inbox from another node into a [`ReceiveBuffer`], and switches replicas on errors.
struct RemoteInboxTask {
    shards: Arc<ShardRouter>,
    locator: InboxLocator,
    buffer: Arc<ReceiveBuffer>,
    /// The position of the last message that was received.
    after: u64,
}

impl RemoteInboxTask {
    async fn run(mut self, opened: oneshot::Sender<InboxState>) {
        let mut opened = Some(opened);
        for attempt in 0.. {
            // Look up the replicas each time, because the shard may move again.
            let replicas = self.shards.replica_clients(self.locator.shard);
            if let Some((replica, client)) = replicas.get(attempt % replicas.len().max(1))
                && let Err(error) = self.stream_from(client.clone(), &mut opened).await
            {
                tracing::debug!(%error, %replica, client_id = %self.locator.client_id, "failed to stream inbox from replica");
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Streams from one replica until the stream fails, and grants it more credit as the reader takes messages.
    async fn stream_from(
        &mut self,
        mut client: PeerClient,
        opened: &mut Option<oneshot::Sender<InboxState>>,
    ) -> Result<(), tonic::Status> {
        let (sender, requests) = mpsc::channel(4);
        let mut credit = STREAM_WINDOW_MESSAGES.saturating_sub(self.buffer.messages.lock().len() as u32);
        let open = wire::InboxStreamOpen {
            shard: self.locator.shard.0,
            client_id: self.locator.client_id.to_string(),
            incarnation: self.locator.incarnation.0,
            index: self.locator.index.0,
            after_position: self.after,
        };
        let first = wire::ReadInboxRequest { open: Some(open), credit };
        sender.send(first).await.map_err(|_| tonic::Status::unavailable("closed"))?;
        let chunks = timeout(self.shards.rpc_timeout(), client.inbox(ReceiverStream::new(requests))).await;
        let mut chunks: Streaming<wire::InboxChunk> =
            chunks.map_err(|_| tonic::Status::deadline_exceeded("no response"))??.into_inner();
        loop {
            let more = tokio::select! {
                chunk = chunks.next() => {
                    let chunk = chunk.ok_or_else(|| tonic::Status::unavailable("the stream has ended"))??;
                    credit -= (chunk.messages.len() as u32).min(credit);
                    self.handle_chunk(chunk, opened);
                    continue;
                }
                () = self.buffer.read.notified() => {
                    STREAM_WINDOW_MESSAGES.saturating_sub(self.buffer.messages.lock().len() as u32).saturating_sub(credit)
                }
            };
            if more >= STREAM_WINDOW_MESSAGES / 2 || (more > 0 && credit == 0) {
                credit += more;
                let request = wire::ReadInboxRequest { open: None, credit: more };
                sender.send(request).await.map_err(|_| tonic::Status::unavailable("closed"))?;
            }
        }
    }

    fn handle_chunk(&mut self, chunk: wire::InboxChunk, opened: &mut Option<oneshot::Sender<InboxState>>) {
        if let (Some(state), Some(opened)) = (chunk.state, opened.take()) {
            let inbound_qos2_ids = state.inbound_qos2_ids.iter().filter_map(|id| u16::try_from(*id).ok()).collect();
            // If the reader is gone, this task is about to be aborted.
            let _ = opened.send(InboxState {
                sent_up_to: state.sent_up_to,
                inbound_qos2_ids,
                events_acked_up_to: state.events_acked_up_to,
                events_sent_up_to: state.events_sent_up_to,
                unclean: state.unclean,
            });
        }
        let now = boottime();
        let fresh = chunk.messages.into_iter().filter(|message| message.position > self.after);
        let fresh: Vec<InboxMessage> = fresh.filter_map(|message| decode_inbox_message(message, now)).collect();
        if let Some(last) = fresh.last() {
            self.after = last.position;
            self.buffer.messages.lock().extend(fresh);
            self.buffer.filled.notify_one();
        }
    }
}

pub(super) fn encode_inbox_message(message: InboxMessage, now: BootTime) -> wire::WireInboxMessage {
    wire::WireInboxMessage {
        position: message.position,
        qos: message.qos as u32,
        retain: message.retain,
        pubrec_received: message.message.is_none(),
        subscription_ids: message.subscription_ids.as_slice().to_vec(),
        expires_in_ms: message.message.as_ref().and_then(|message| message::expires_in_ms(message, now)),
        message: message.message.as_deref().map(|body| message.stamp.add_to(message::to_wire(body))),
    }
}

fn decode_inbox_message(message: wire::WireInboxMessage, now: BootTime) -> Option<InboxMessage> {
    let stamp = message.message.as_ref().map(QueueStamp::from_wire).unwrap_or_default();
    let body = match message.message {
        Some(body) => Some(Arc::new(message::from_wire(body, message::expires_at(message.expires_in_ms, now))?)),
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
