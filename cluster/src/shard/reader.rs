//! An inbox as the connection that owns it reads it: from this node's replica, or, where there is none, through a
//! windowed stream from another node's.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::ids::{Epoch, GroupId, LogIndex};
use rollcall_proto::message::SubscriptionIds;
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::node as wire;
use rollcall_proto::time::BootTime;
use rollcall_state::message::{self, QueueStamp};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::ShardRouter;
use super::read::{InboxMessage, InboxState};
use crate::node::clock::boottime;
use crate::replica::shard::{ShardReplica, InboxWatch};
use crate::transport::peers::PeerConnections;

/// Messages that a stream may be ahead of its reader.
const STREAM_WINDOW_MESSAGES: u32 = 256;
/// Before another replica is tried.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Which inbox, and from when on.
#[derive(Debug, Clone)]
pub(crate) struct InboxLocator {
    pub shard: GroupId,
    pub client_id: Arc<str>,
    pub incarnation: Epoch,
    /// The index at which it was opened.
    pub index: LogIndex,
}

/// One connection's way into its session's inbox. Messages come in the order of their positions, each once.
pub struct InboxReader {
    address: InboxLocator,
    state: InboxState,
    source: InboxSource,
    /// Knows where to go on when the shard moves off this node.
    failover: Option<Arc<ShardRouter>>,
    /// Position of the last message that was read.
    position: u64,
    /// There is more than the last read could take.
    is_truncated: bool,
}

enum InboxSource {
    Local { replica: Arc<ShardReplica>, filled: InboxWatch },
    Remote { stream: Arc<ReceiveBuffer>, _task: AbortOnDrop },
}

impl InboxSource {
    /// From other nodes, after that position.
    fn spawn_remote(shards: Arc<ShardRouter>, address: InboxLocator, after: u64, opened: oneshot::Sender<InboxState>) -> InboxSource {
        let stream = Arc::new(ReceiveBuffer::default());
        let task = tokio::spawn(RemoteInboxTask { shards, address, buffer: stream.clone(), after }.run(opened));
        InboxSource::Remote { stream, _task: AbortOnDrop(task.abort_handle()) }
    }
}

/// What a stream has brought and nobody has read.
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
    /// The replica has applied the opening. `None` if the inbox has gone since. Without `elsewhere` it ends with the replica.
    pub(crate) fn local(replica: Arc<ShardReplica>, address: InboxLocator, failover: Option<Arc<ShardRouter>>) -> Option<Self> {
        // First: what comes from now on is noticed.
        let filled = replica.watch_inbox(&address.client_id);
        let state = replica.inbox_state(&address.client_id, address.incarnation)?;
        Some(InboxReader {
            address,
            state,
            source: InboxSource::Local { replica, filled },
            failover,
            position: 0,
            is_truncated: false,
        })
    }

    /// From one of the nodes that have a replica; waits for the first answer of any.
    pub(crate) async fn remote(shards: Arc<ShardRouter>, address: InboxLocator) -> Option<Self> {
        let (opened, state) = oneshot::channel();
        let source = InboxSource::spawn_remote(shards, address.clone(), 0, opened);
        let state = state.await.ok()?;
        Some(InboxReader { address, state, source, failover: None, position: 0, is_truncated: false })
    }

    /// As it was when the inbox was opened.
    pub fn state(&self) -> &InboxState {
        &self.state
    }

    pub fn shard(&self) -> GroupId {
        self.address.shard
    }

    pub fn incarnation(&self) -> Epoch {
        self.address.incarnation
    }

    /// The next messages, at most `limit`.
    ///
    /// # Errors
    /// When the disk cannot give back a message.
    pub fn read(&mut self, limit: usize) -> io::Result<Vec<InboxMessage>> {
        if let InboxSource::Local { replica, .. } = &self.source
            && replica.is_closed()
        {
            let Some(shards) = self.failover.take() else {
                return Err(io::Error::other("the shard has moved off this node"));
            };
            // What it was when the inbox was opened is known.
            let (opened, _) = oneshot::channel();
            self.source = InboxSource::spawn_remote(shards, self.address.clone(), self.position, opened);
        }
        let messages = match &self.source {
            InboxSource::Local { replica, .. } => {
                let InboxLocator { client_id, incarnation, .. } = &self.address;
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

    /// The reader has what lies before.
    pub(super) fn skip_to(&mut self, position: u64) {
        self.position = position;
    }

    /// Waits until there may be more.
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

/// The task that reads for a remote reader.
struct RemoteInboxTask {
    shards: Arc<ShardRouter>,
    address: InboxLocator,
    buffer: Arc<ReceiveBuffer>,
    /// Position of the last message that came.
    after: u64,
}

impl RemoteInboxTask {
    async fn run(mut self, opened: oneshot::Sender<InboxState>) {
        let mut opened = Some(opened);
        for attempt in 0.. {
            // Looked up each time: the shard may move on.
            let (peers, replicas) = self.shards.replica_addresses(self.address.shard);
            if let Some(replica) = replicas.get(attempt % replicas.len().max(1))
                && let Err(error) = self.stream_from(&peers, replica, &mut opened).await
            {
                tracing::debug!(%error, %replica, client_id = %self.address.client_id, "an inbox cannot be followed there");
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Until the stream breaks.
    async fn stream_from(
        &mut self,
        peers: &PeerConnections,
        replica: &str,
        opened: &mut Option<oneshot::Sender<InboxState>>,
    ) -> Result<(), tonic::Status> {
        let mut client = peers.client(replica).map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let (sender, requests) = mpsc::channel(4);
        let mut credit = STREAM_WINDOW_MESSAGES.saturating_sub(self.buffer.messages.lock().len() as u32);
        let open = wire::InboxStreamOpen {
            shard: self.address.shard.0,
            client_id: self.address.client_id.to_string(),
            incarnation: self.address.incarnation.0,
            index: self.address.index.0,
            after_position: self.after,
        };
        let first = wire::ReadInboxRequest { open: Some(open), credit };
        sender.send(first).await.map_err(|_| tonic::Status::unavailable("closed"))?;
        let chunks = timeout(self.shards.rpc_timeout(), client.inbox(ReceiverStream::new(requests))).await;
        let mut chunks: Streaming<wire::InboxChunk> =
            chunks.map_err(|_| tonic::Status::deadline_exceeded("no answer"))??.into_inner();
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
            // The reader may have gone already; then this task is about to be ended.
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
