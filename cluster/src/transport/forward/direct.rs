//! Carries a link over a socket of its own. A single message costs far less this way than through HTTP/2 and its tasks.
//!
//! The sender connects to the RPC port, with the same TLS as gRPC, and writes the preface. The receiver echoes it. From
//! then on, each message is preceded by its length in four bytes, big-endian: `ForwardFrame`s one way, and a `ForwardAck`
//! for each but the first the other way. An empty message from the receiver is a keep-alive.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, BytesMut};
use futures_util::future::ready;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use prost::Message;
use rollcall_schema::node::{ForwardAck, ForwardFrame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use super::InboundLinks;
use crate::node::config::ClusterNodeConfig;
use crate::node::task::spawn_boxed;
use crate::replica::RosterReplica;
use crate::transport::peers::MAX_RPC_MESSAGE_BYTES;
use crate::transport::protocol::PROTOCOL_VERSION;
use crate::transport::socket::{LINK_PREFACE_BYTE, NodeSocket};

/// The first bytes in both directions. A node with another protocol version rejects them.
const LINK_PREFACE: [u8; 6] = [LINK_PREFACE_BYTE, b'I', b'N', b'K', b'/', PROTOCOL_VERSION as u8];
/// How often the receiver sends a keep-alive.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The sender reconnects when it has received nothing for this long. TCP's own retries would soon be far apart.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of frames whose acknowledgements share a write.
const MAX_FRAMES_PER_WRITE: usize = 4;
/// A write buffer that has grown beyond this size is freed after the write.
const MAX_RETAINED_BUFFER_BYTES: usize = 256 << 10;

type MessageReader = FramedRead<ReadHalf<NodeSocket>, LengthDelimitedCodec>;

/// Writes length-prefixed messages.
pub(super) struct MessageWriter {
    socket: WriteHalf<NodeSocket>,
    buffer: Vec<u8>,
}

impl MessageWriter {
    /// Adds a message to the next write.
    pub(super) fn push(&mut self, message: &impl Message) -> io::Result<()> {
        self.buffer.put_u32(u32::try_from(message.encoded_len()).map_err(io::Error::other)?);
        message.encode(&mut self.buffer).map_err(io::Error::other)
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.buffer).await?;
        self.buffer.clear();
        self.buffer.shrink_to(MAX_RETAINED_BUFFER_BYTES);
        self.socket.flush().await
    }
}

fn split(socket: NodeSocket) -> (MessageReader, MessageWriter) {
    let (input, output) = tokio::io::split(socket);
    let reader = LengthDelimitedCodec::builder().max_frame_length(MAX_RPC_MESSAGE_BYTES).new_read(input);
    (reader, MessageWriter { socket: output, buffer: Vec::new() })
}

async fn write_preface(socket: &mut NodeSocket) -> io::Result<()> {
    socket.write_all(&LINK_PREFACE).await?;
    socket.flush().await
}

async fn read_preface(socket: &mut NodeSocket) -> io::Result<()> {
    let mut received = [0; LINK_PREFACE.len()];
    socket.read_exact(&mut received).await?;
    if received == LINK_PREFACE { Ok(()) } else { Err(io::Error::other("the peer speaks another protocol")) }
}

/// Starts a link on a new socket. Returns the writer for its frames, and its acknowledgements, which end when the
/// connection fails or falls silent.
///
/// # Errors
/// If the socket fails, or a proxy for HTTP/2 is in the way.
pub(super) async fn open(mut socket: NodeSocket) -> io::Result<(MessageWriter, BoxStream<'static, ForwardAck>)> {
    write_preface(&mut socket).await?;
    read_preface(&mut socket).await?;
    let (reader, writer) = split(socket);
    let messages = tokio_stream::StreamExt::timeout(reader, KEEP_ALIVE_TIMEOUT);
    let acks = tokio_stream::StreamExt::map_while(messages, |message| ForwardAck::decode(message.ok()?.ok()?).ok());
    // An acknowledgement names a message, and they are numbered from 1.
    Ok((writer, acks.filter(|ack| ready(ack.received_up_to > 0)).boxed()))
}

/// Serves the direct links of other nodes, until the listener stops.
pub(crate) async fn serve_direct_links(
    mut sockets: mpsc::Receiver<NodeSocket>,
    links: Arc<InboundLinks>,
    replica: Arc<RosterReplica>,
    config: Arc<ClusterNodeConfig>,
) {
    while let Some(socket) = sockets.recv().await {
        let links = links.clone();
        let replica = replica.clone();
        let config = config.clone();
        spawn_boxed(async move {
            if let Err(error) = serve(socket, &links, &replica, &config).await {
                tracing::debug!(%error, "direct link from another node failed");
            }
        });
    }
}

/// Delivers and acknowledges the frames of one socket, until it closes or the sender has opened a newer one.
async fn serve(
    mut socket: NodeSocket,
    links: &InboundLinks,
    replica: &RosterReplica,
    config: &ClusterNodeConfig,
) -> io::Result<()> {
    timeout(config.rpc_timeout, read_preface(&mut socket)).await??;
    write_preface(&mut socket).await?;
    let (mut frames, mut acks) = split(socket);
    let Some(first) = timeout(config.rpc_timeout, frames.next()).await? else { return Ok(()) };
    let open =
        decode_frame(first)?.open.ok_or_else(|| io::Error::other("the first frame does not identify the link"))?;
    if open.to.is_some_and(|to| to != replica.node_id().0) {
        // Acknowledging the messages would lose them. The sender resolves the address again for its next attempt.
        return Err(io::Error::other("the link is addressed to a different node id"));
    }
    let (inbound, stream) = links.open(open);
    let mut keep_alive = interval(KEEP_ALIVE_INTERVAL);
    keep_alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            frame = frames.next() => {
                let Some(frame) = frame else { return Ok(()) };
                let ready = std::iter::from_fn(|| frames.next().now_or_never().flatten());
                for frame in [frame].into_iter().chain(ready).take(MAX_FRAMES_PER_WRITE) {
                    let messages = decode_frame(frame)?.messages;
                    let Some(ack) = inbound.lock().receive(stream, messages, replica) else { return Ok(()) };
                    acks.push(&ack)?;
                }
            }
            _ = keep_alive.tick() => {
                if !inbound.lock().is_current(stream) {
                    return Ok(());
                }
                acks.push(&ForwardAck::default())?;
            }
        }
        acks.flush().await?;
    }
}

fn decode_frame(read: io::Result<BytesMut>) -> io::Result<ForwardFrame> {
    ForwardFrame::decode(read?.freeze()).map_err(io::Error::other)
}
