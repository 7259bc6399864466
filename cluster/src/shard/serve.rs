//! Serves inboxes and retained messages from a local replica to nodes that have none.

use std::io;
use std::sync::Arc;

use rollcall_proto::time::BootTime;
use rollcall_schema::ids::GroupId;
use rollcall_schema::node as wire;
use rollcall_state::message;
use rollcall_util::clock::boottime;
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};

use super::read::{InboxLocator, InboxMessage, InboxState, ReadLimit, content_bytes};
use super::reader::InboxReader;
use crate::consensus::groups::RaftGroups;
use crate::node::disk_health::DiskHealth;
use crate::replica::RosterReplica;
use crate::replica::shard::ShardReplica;

/// How much is read for one chunk that the reader has not fetched.
const PUSHED_CHUNK_LIMIT: ReadLimit = ReadLimit { messages: 64, bytes: 32 << 10 };
/// A stream [pauses](super::remote_inbox) at a chunk with more content than this, which is the size of gRPC's buffers.
const MAX_STREAMED_BYTES: usize = 8 << 10;

type ChunkSender = mpsc::Sender<Result<wire::InboxChunk, Status>>;

/// The way to one remote reader: a stream of its own, or a [lane](super::inbox_lanes).
pub(super) trait ReaderChannel {
    /// Returns false if the reader is gone.
    fn send(&mut self, chunk: wire::InboxChunk) -> impl Future<Output = bool> + Send;

    /// Waits until the reader grants more credit. Returns `None` if it is gone. Cancel safe.
    fn receive_credit(&mut self) -> impl Future<Output = Result<Option<u32>, Status>> + Send;
}

struct StreamChannel {
    requests: Streaming<wire::ReadInboxRequest>,
    chunks: ChunkSender,
}

impl ReaderChannel for StreamChannel {
    async fn send(&mut self, chunk: wire::InboxChunk) -> bool {
        self.chunks.send(Ok(chunk)).await.is_ok()
    }

    async fn receive_credit(&mut self) -> Result<Option<u32>, Status> {
        Ok(self.requests.message().await?.map(|request| request.credit))
    }
}

/// Lets other nodes read the local shard replicas.
pub(crate) struct ReplicaServer {
    pub groups: Arc<RaftGroups>,
    pub replica: Arc<RosterReplica>,
    pub disk_health: watch::Sender<DiskHealth>,
}

impl ReplicaServer {
    pub(crate) fn shard(&self, group_id: GroupId) -> Result<Arc<ShardReplica>, Status> {
        self.groups.shard(group_id).ok_or_else(|| Status::unavailable(format!("shard {group_id} is not on this node")))
    }

    /// Returns an error once the local disk is unhealthy and the shard has other replicas, so that readers should switch to
    /// one of them.
    pub(crate) async fn wait_until_disk_unhealthy(&self, shard: GroupId) -> Status {
        let has_others =
            self.replica.roster().shards().placement(shard).is_some_and(|placement| placement.members.len() > 1);
        // The channel never closes, because `self` holds a sender.
        let _ = self.disk_health.subscribe().wait_for(|health| health.is_unhealthy && has_others).await;
        Status::unavailable("the disk of this node is slow")
    }

    /// Streams an inbox to a remote reader that has a stream of its own, until it ends the stream.
    pub(crate) async fn serve_inbox(
        self: Arc<Self>,
        open: wire::InboxStreamOpen,
        requests: Streaming<wire::ReadInboxRequest>,
        credit: u32,
        chunks: ChunkSender,
    ) {
        let mut channel = StreamChannel { requests, chunks };
        match self.send_inbox(open, credit, &mut channel).await {
            // Ending the stream before the reader does would reset it.
            Ok(()) => while let Ok(Some(_)) = channel.receive_credit().await {},
            // Sending fails only if the reader has disconnected.
            Err(status) => drop(channel.chunks.send(Err(status)).await),
        }
    }

    /// Sends an inbox's messages within the credit that its reader grants, until the stream pauses or the reader is gone.
    pub(super) async fn send_inbox(
        &self,
        open: wire::InboxStreamOpen,
        credit: u32,
        channel: &mut impl ReaderChannel,
    ) -> Result<(), Status> {
        let replica = self.shard(open.shard())?;
        tokio::select! {
            biased;
            error = self.wait_until_disk_unhealthy(open.shard()) => Err(error),
            sent = send_until_paused(replica, &open, credit, channel) => sent,
        }
    }
}

async fn send_until_paused(
    replica: Arc<ShardReplica>,
    open: &wire::InboxStreamOpen,
    mut credit: u32,
    channel: &mut impl ReaderChannel,
) -> Result<(), Status> {
    if !replica.wait_until_readable(open.index()).await {
        return Err(replica_unavailable());
    }
    let locator = InboxLocator {
        shard: open.shard(),
        client_id: open.client_id.as_str().into(),
        incarnation: open.incarnation(),
        index: open.index(),
    };
    let reader = InboxReader::local(replica, locator, None);
    let mut reader = reader.ok_or_else(|| Status::not_found("there is no such inbox (any more)"))?;
    reader.skip_to(open.after_position);
    let mut state = Some(encode_inbox_state(reader.state()));
    let mut fetch_bytes = open.fetch_bytes.filter(|bytes| *bytes > 0);
    loop {
        let chunk = read_chunk(&mut reader, credit as usize, fetch_bytes.take());
        let chunk = wire::InboxChunk { state: state.take(), ..chunk.map_err(|error| data_loss(&error))? };
        let is_paused = chunk.paused_before_bytes.is_some();
        if is_paused || chunk.state.is_some() || !chunk.messages.is_empty() {
            credit -= chunk.messages.len() as u32;
            if !channel.send(chunk).await || is_paused {
                return Ok(());
            }
            continue;
        }
        tokio::select! {
            () = reader.changed(), if credit > 0 => {}
            granted = channel.receive_credit() => match granted? {
                Some(granted) => credit += granted,
                None => return Ok(()),
            },
        }
    }
}

/// Reads the next messages. If they are large, the chunk pauses the stream, and has them only if
/// they were fetched.
fn read_chunk(reader: &mut InboxReader, credit: usize, fetch_bytes: Option<u64>) -> io::Result<wire::InboxChunk> {
    let mut read = reader.read_within(match fetch_bytes {
        Some(bytes) => ReadLimit { messages: credit, bytes: bytes as usize },
        None => ReadLimit { messages: credit.min(PUSHED_CHUNK_LIMIT.messages), ..PUSHED_CHUNK_LIMIT },
    })?;
    let pauses = content_bytes(&read) > MAX_STREAMED_BYTES;
    if pauses && fetch_bytes.is_none() {
        reader.skip_to(read[0].position - 1);
        read.clear();
    }
    let now = boottime();
    Ok(wire::InboxChunk {
        state: None,
        messages: read.into_iter().map(|message| encode_inbox_message(message, now)).collect(),
        paused_before_bytes: pauses.then(|| reader.next_local_message_bytes() as u64),
    })
}

fn encode_inbox_state(state: &InboxState) -> wire::WireInboxState {
    wire::WireInboxState {
        sent_up_to: state.sent_up_to,
        presumed_sent: state.presumed_sent,
        inbound_qos2_ids: state.inbound_qos2_ids.iter().map(|id| u32::from(*id)).collect(),
        possibly_completed_qos2_ids: state.possibly_completed_qos2_ids.iter().map(|id| u32::from(*id)).collect(),
        events_acked_up_to: state.events_acked_up_to,
        events_sent_up_to: state.events_sent_up_to,
        unclean: state.unclean,
    }
}

fn encode_inbox_message(message: InboxMessage, now: BootTime) -> wire::WireInboxMessage {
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

/// Returns the error that makes the reader try another replica.
pub(crate) fn replica_unavailable() -> Status {
    Status::unavailable("the shard has moved off this node, or its replica is catching up")
}

pub(crate) fn data_loss(error: &io::Error) -> Status {
    Status::data_loss(error.to_string())
}

/// Returns one page of retained messages, once the replica has applied the requested index.
///
/// # Errors
/// If the replica has moved away or is catching up, or a spilled message cannot be read back.
pub(crate) async fn serve_retained(
    replica: Arc<ShardReplica>,
    request: wire::ReadRetainedRequest,
) -> Result<wire::RetainedChunk, Status> {
    if !replica.wait_until_readable(request.index()).await {
        return Err(replica_unavailable());
    }
    let after = (!request.after_topic.is_empty()).then_some(request.after_topic.as_str());
    let before = (request.before_mark != 0).then_some(request.before_mark);
    let mark = replica.shard().retained_mark();
    let bytes = if request.max_bytes == 0 { usize::MAX } else { request.max_bytes as usize };
    let limit = ReadLimit { messages: request.limit as usize, bytes };
    let page = replica.read_retained(&request.filter, after, limit, before);
    let (page, end_slot) = page.map_err(|error| data_loss(&error))?;
    let now = boottime();
    let messages = page.messages.iter().map(|message| wire::WireRetainedMessage {
        message: Some(message::to_wire(message)),
        expires_in_ms: message::expires_in_ms(message, now),
    });
    Ok(wire::RetainedChunk { messages: messages.collect(), next_cursor: page.next, mark, end_slot })
}
