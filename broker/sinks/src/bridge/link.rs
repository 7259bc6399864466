//! One connection of a bridge. It reads and writes independently, so that neither direction can block the other.

use std::convert::Infallible;
use std::time::Duration;

use bytes::BytesMut;
use rollcall_outbound::dial::OutboundStream;
use rollcall_proto::codec::{self, Decoder};
use rollcall_proto::packet::{Ack, Packet, Version};
use rollcall_proto::properties::ConnAckProperties;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::error::BridgeLinkError;
use super::incoming::InboundForwarder;
use super::path::BridgeHop;
use super::remote::{KEEP_ALIVE_SECS, RemoteConnection};

/// The maximum number of unacknowledged outgoing messages with MQTT 5.
const MAX_IN_FLIGHT: u16 = 1_000;
/// The maximum number of unacknowledged outgoing messages with MQTT 3.1.1, where a broker cannot announce a limit. This
/// is Mosquitto's default.
const MAX_IN_FLIGHT_V3: u16 = 20;
/// The number of packet batches that may wait to be written to the socket.
const MAX_QUEUED_WRITES: usize = 64;
/// The buffer space that is reserved before each read.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// How long an acknowledgement may take while the connection is alive. Large messages on a slow line need minutes.
const ACK_TIMEOUT: Duration = Duration::from_secs(300);

/// The sending half of a bridge connection. Dropping it closes the connection.
pub struct BridgeLink {
    packets: mpsc::Sender<Vec<Packet>>,
    /// The received PUBACK, PUBREC and PUBCOMP packets.
    acks: mpsc::Receiver<Ack>,
    pub version: Version,
    /// The limits that the remote broker announced in its CONNACK.
    pub server_properties: ConnAckProperties,
    pub remote_hop: BridgeHop,
}

impl BridgeLink {
    pub fn is_open(&self) -> bool {
        !self.packets.is_closed() && !self.acks.is_closed()
    }

    /// Returns a sender for packets whose acknowledgements are not read through [`Self::next_ack`].
    pub fn sender(&self) -> mpsc::Sender<Vec<Packet>> {
        self.packets.clone()
    }

    pub fn max_in_flight(&self) -> usize {
        let limit = if self.version == Version::V5 { MAX_IN_FLIGHT } else { MAX_IN_FLIGHT_V3 };
        self.server_properties.receive_maximum.unwrap_or(limit).min(limit).into()
    }

    pub async fn send(&self, packets: Vec<Packet>) -> Result<(), BridgeLinkError> {
        self.packets.send(packets).await.map_err(|_| BridgeLinkError::Closed)
    }

    /// Waits for the next PUBACK, PUBREC or PUBCOMP. A timeout closes the connection.
    pub async fn next_ack(&mut self) -> Result<Ack, BridgeLinkError> {
        let Ok(ack) = timeout(ACK_TIMEOUT, self.acks.recv()).await else {
            // This ends the connection.
            self.acks.close();
            return Err(BridgeLinkError::AckTimeout);
        };
        ack.ok_or(BridgeLinkError::Closed)
    }
}

/// Splits a connection into its sending half and a future that does the I/O. The future resolves to the reason why the
/// connection ended.
pub fn open(
    connected: RemoteConnection,
    incoming: Option<&mut InboundForwarder>,
) -> (BridgeLink, impl Future<Output = BridgeLinkError>) {
    let RemoteConnection { stream, decoder, unread, version, ack, remote_hop } = connected;
    let keep_alive = ack.properties.server_keep_alive.filter(|seconds| *seconds > 0).unwrap_or(KEEP_ALIVE_SECS);
    let keep_alive = Duration::from_secs(keep_alive.min(KEEP_ALIVE_SECS).into());
    let (packets, write_queue) = mpsc::channel(MAX_QUEUED_WRITES);
    // One extra slot for the late acknowledgement of a notification.
    let (ack_sender, acks) = mpsc::channel(usize::from(MAX_IN_FLIGHT) + 1);
    let (socket, writer) = tokio::io::split(stream);
    let is_resumed = ack.session_present;
    let reader = LinkReader {
        socket,
        decoder,
        unread,
        ack_sender: ack_sender.clone(),
        responses: packets.clone(),
        remote_hop: remote_hop.clone(),
    };
    let running = async move {
        tokio::select! {
            Err(error) = reader.run(incoming, is_resumed) => error,
            Err(error) = write_packets(writer, write_queue, version, keep_alive) => error,
            () = ack_sender.closed() => BridgeLinkError::SenderClosed,
        }
    };
    (BridgeLink { packets, acks, version, server_properties: ack.properties, remote_hop }, running)
}

async fn write_packets(
    mut socket: WriteHalf<Box<dyn OutboundStream>>,
    mut write_queue: mpsc::Receiver<Vec<Packet>>,
    version: Version,
    keep_alive: Duration,
) -> Result<Infallible, BridgeLinkError> {
    let mut pings = interval(keep_alive);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let packets = tokio::select! {
            Some(packets) = write_queue.recv() => packets,
            _ = pings.tick() => vec![Packet::PingReq],
        };
        let mut bytes = BytesMut::new();
        packets.iter().try_for_each(|packet| codec::encode(packet, version, &mut bytes))?;
        socket.write_all_buf(&mut bytes).await?;
        socket.flush().await?;
    }
}

/// The reading half of a bridge connection.
struct LinkReader {
    socket: ReadHalf<Box<dyn OutboundStream>>,
    decoder: Decoder,
    unread: BytesMut,
    ack_sender: mpsc::Sender<Ack>,
    responses: mpsc::Sender<Vec<Packet>>,
    remote_hop: BridgeHop,
}

impl LinkReader {
    async fn run(
        mut self,
        mut incoming: Option<&mut InboundForwarder>,
        is_resumed: bool,
    ) -> Result<Infallible, BridgeLinkError> {
        if let Some(incoming) = &mut incoming {
            incoming.begin_connection(is_resumed).await?;
        }
        loop {
            let packets = self.decode()?;
            if let Some(incoming) = incoming.as_mut().filter(|_| !packets.is_empty()) {
                let responses = incoming.handle_packets(packets, &self.remote_hop).await?;
                self.responses.send(responses).await.map_err(|_| BridgeLinkError::Closed)?;
            }
            self.unread.reserve(READ_BUFFER_BYTES);
            let read =
                timeout(Duration::from_secs(KEEP_ALIVE_SECS.into()) * 2, self.socket.read_buf(&mut self.unread)).await;
            if read.map_err(|_| BridgeLinkError::PingTimeout)?? == 0 {
                return Err(BridgeLinkError::Closed);
            }
        }
    }

    /// Decodes the buffered packets. Acknowledgements go to the [`BridgeLink`], and all other packets are returned.
    fn decode(&mut self) -> Result<Vec<Packet>, BridgeLinkError> {
        let mut others = Vec::new();
        while let Some(packet) = self.decoder.decode(&mut self.unread)? {
            if let Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack) = packet {
                self.ack_sender.try_send(ack).map_err(|_| BridgeLinkError::UnexpectedAck)?;
            } else if let Packet::Disconnect(disconnect) = packet {
                return Err(BridgeLinkError::Disconnected(disconnect.reason));
            } else {
                others.push(packet);
            }
        }
        Ok(others)
    }
}
