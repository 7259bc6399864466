//! The minimal MQTT client of the benchmarks. It has no background task: it only sends and receives when it is called.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use rollcall_outbound::dial::{OutboundStream, dial};
use rollcall_proto::codec::{self, Decoder};
use rollcall_proto::packet::{Connect, Disconnect, Packet, PacketId, QoS, Subscribe, SubscribeOptions, Version};
use rollcall_proto::properties::{ConnectProperties, DisconnectProperties, SubscribeProperties};
use rollcall_proto::reason::ReasonCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::error::BenchError;
use super::target::TargetBroker;

const MQTT_VERSION: Version = Version::V311;
const MAX_PACKET_BYTES: usize = 16 << 20;
const READ_BUFFER_BYTES: usize = 16 << 10;

/// One MQTT 3.1.1 connection with buffered reads and writes.
pub struct BenchClient {
    pub client_id: String,
    stream: Box<dyn OutboundStream>,
    decoder: Decoder,
    inbound: BytesMut,
    outbound: BytesMut,
    response_timeout: Duration,
}

impl BenchClient {
    /// Connects to the next node of `target`. The client id is the target's prefix with `name`.
    pub async fn connect(target: &TargetBroker, name: &str, is_clean: bool) -> Result<BenchClient, BenchError> {
        let client_id = format!("{}-{name}", target.prefix);
        let address = target.next_address().to_owned();
        let opening = timeout(target.response_timeout, dial(&address, target.tls.as_ref())).await;
        let stream = opening.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = stream.map_err(|cause| BenchError::Unreachable { address: address.clone(), cause })?;
        let connect = Connect {
            version: MQTT_VERSION,
            is_bridge: false,
            clean_start: is_clean,
            // Longer than any measurement, so that clients need not ping. Some brokers refuse clients without a keep alive.
            keep_alive: u16::MAX,
            client_id: ByteString::from(client_id.as_str()),
            username: target.username.as_deref().map(ByteString::from),
            password: target.password.clone().map(Bytes::from),
            will: None,
            properties: ConnectProperties::default(),
        };
        let decoder = Decoder::with_version(MQTT_VERSION, MAX_PACKET_BYTES);
        let inbound = BytesMut::new();
        let outbound = BytesMut::new();
        let response_timeout = target.response_timeout;
        let mut client = BenchClient { client_id, stream, decoder, inbound, outbound, response_timeout };
        client.enqueue(&Packet::Connect(Box::new(connect)));
        client.flush().await?;
        match client.next_packet("a CONNACK").await? {
            Packet::ConnAck(ack) if !ack.reason.is_error() => Ok(client),
            Packet::ConnAck(ack) => {
                Err(BenchError::Refused { address, client_id: client.client_id, reason: format!("{:?}", ack.reason) })
            }
            other => Err(client.disconnected_error(io::Error::other(format!("a {} came first", other.packet_type())))),
        }
    }

    /// Appends a packet to the write buffer. The next [`Self::flush`] sends it.
    pub fn enqueue(&mut self, packet: &Packet) {
        // Only invalid packets cannot be encoded, and this program makes none.
        let _ = codec::encode(packet, MQTT_VERSION, &mut self.outbound);
    }

    /// Sends all buffered packets.
    pub async fn flush(&mut self) -> Result<(), BenchError> {
        let mut written = self.stream.write_all_buf(&mut self.outbound).await;
        if written.is_ok() {
            written = self.stream.flush().await;
        }
        written.map_err(|cause| self.disconnected_error(cause))
    }

    /// Returns the next packet if it is already in the read buffer, without waiting.
    pub fn try_next_packet(&mut self) -> Result<Option<Packet>, BenchError> {
        self.decoder.decode(&mut self.inbound).map_err(|cause| self.disconnected_error(io::Error::other(cause)))
    }

    /// Waits for more bytes and appends them to the read buffer. This is cancel safe.
    pub async fn read_more(&mut self) -> Result<(), BenchError> {
        self.inbound.reserve(READ_BUFFER_BYTES);
        match self.stream.read_buf(&mut self.inbound).await {
            Ok(0) => Err(self.disconnected_error(io::ErrorKind::UnexpectedEof.into())),
            Ok(_) => Ok(()),
            Err(cause) => Err(self.disconnected_error(cause)),
        }
    }

    /// Waits for the next packet. `expected` describes it in the timeout error.
    pub async fn next_packet(&mut self, expected: &'static str) -> Result<Packet, BenchError> {
        loop {
            if let Some(packet) = self.try_next_packet()? {
                return Ok(packet);
            }
            let response_timeout = self.response_timeout;
            let timeout_error =
                || BenchError::Timeout { client_id: self.client_id.clone(), expected, timeout: response_timeout };
            let timeout_error = timeout_error();
            timeout(response_timeout, self.read_more()).await.map_err(|_| timeout_error)??;
        }
    }

    /// Subscribes to one filter and waits for a successful SUBACK.
    pub async fn subscribe(&mut self, filter: &str, qos: QoS) -> Result<(), BenchError> {
        let packet_id = PacketId::MIN;
        let properties = SubscribeProperties::default();
        let filters = vec![(ByteString::from(filter), SubscribeOptions { qos, ..SubscribeOptions::default() })];
        let subscribe = Subscribe { packet_id, filters, properties };
        self.enqueue(&Packet::Subscribe(Box::new(subscribe)));
        self.flush().await?;
        match self.next_packet("a SUBACK").await? {
            Packet::SubAck(ack) if ack.reasons.iter().all(|reason| !reason.is_error()) => Ok(()),
            other => Err(self.disconnected_error(io::Error::other(format!("{filter} is refused: {other:?}")))),
        }
    }

    /// Sends DISCONNECT and waits until the broker closes the connection.
    pub async fn disconnect(mut self) -> Result<(), BenchError> {
        let reason = ReasonCode::Success;
        let properties = DisconnectProperties::default();
        self.enqueue(&Packet::Disconnect(Box::new(Disconnect { reason, properties })));
        self.flush().await?;
        // The broker may send more packets first, and may close the connection with a reset.
        let _ = timeout(self.response_timeout, async { while self.read_more().await.is_ok() {} }).await;
        Ok(())
    }

    /// Builds the error for an unexpected end of this connection.
    pub fn disconnected_error(&self, cause: io::Error) -> BenchError {
        BenchError::Disconnected { client_id: self.client_id.clone(), cause }
    }
}
