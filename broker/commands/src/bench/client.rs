//! The minimal MQTT client of the benchmarks and the demo.
//!
//! It has no background task: it only sends and receives when it is called.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use rollcall_outbound::dial::{OutboundStream, dial};
use rollcall_proto::codec::{self, Decoder};
use rollcall_proto::packet::{
    Ack, Connect, Disconnect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Version, Will,
};
use rollcall_proto::properties::{ConnectProperties, DisconnectProperties, SubscribeProperties};
use rollcall_proto::reason::ReasonCode;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::ack_timer::AckTimer;
use super::error::BenchError;
use super::target::TargetBroker;

const MQTT_VERSION: Version = Version::V311;
const MAX_PACKET_BYTES: usize = 16 << 20;
const READ_BUFFER_BYTES: usize = 16 << 10;
/// How many deletions of retained messages may be unacknowledged. It is Mosquitto's default limit.
const MAX_DELETIONS_IN_FLIGHT: u64 = 20;

/// The contents of a CONNECT packet, and how to open its connection.
pub struct ConnectOptions<'a> {
    pub client_id: String,
    pub username: Option<&'a str>,
    pub password: Option<&'a str>,
    pub is_clean: bool,
    /// The client does not ping by itself: see [`BenchClient::enqueue_ping`].
    pub keep_alive_secs: u16,
    pub will: Option<Will>,
    pub tls: Option<&'a Arc<ClientConfig>>,
    pub response_timeout: Duration,
}

/// One MQTT 3.1.1 connection with buffered reads and writes.
pub struct BenchClient {
    pub client_id: String,
    /// Whether the broker has resumed an existing session.
    pub session_present: bool,
    stream: Box<dyn OutboundStream>,
    decoder: Decoder,
    inbound: BytesMut,
    outbound: BytesMut,
    response_timeout: Duration,
    last_packet_id: u16,
    /// The number of PUBLISH and SUBSCRIBE packets whose final acknowledgement has not been read.
    unacknowledged: u64,
    /// Measures the time from each PUBLISH to its acknowledgement. The default timer records nothing.
    pub ack_timer: AckTimer,
}

impl BenchClient {
    /// Connects to the next node of `target`. The client id is the target's prefix with `name`.
    pub async fn connect(target: &TargetBroker, name: &str, is_clean: bool) -> Result<BenchClient, BenchError> {
        Self::connect_to(target, target.next_address(), name, is_clean, None).await
    }

    /// Like [`Self::connect`], but to the node at `address`, and with an optional will.
    pub async fn connect_to(
        target: &TargetBroker,
        address: &str,
        name: &str,
        is_clean: bool,
        will: Option<Will>,
    ) -> Result<BenchClient, BenchError> {
        let options = ConnectOptions {
            client_id: format!("{}-{name}", target.prefix),
            username: target.username.as_deref(),
            password: target.password.as_deref(),
            is_clean,
            // Longer than any measurement, so that clients need not ping. Some brokers refuse clients without a keep alive.
            keep_alive_secs: u16::MAX,
            will,
            tls: target.tls.as_ref(),
            response_timeout: target.response_timeout,
        };
        Self::connect_with(address, options).await
    }

    /// Connects to the node at `address`, and waits for a successful CONNACK.
    pub async fn connect_with(address: &str, options: ConnectOptions<'_>) -> Result<BenchClient, BenchError> {
        let ConnectOptions { client_id, username, password, is_clean, keep_alive_secs, will, tls, response_timeout } =
            options;
        let address = address.to_owned();
        let opening = timeout(response_timeout, dial(&address, tls)).await;
        let stream = opening.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = stream.map_err(|cause| BenchError::Unreachable { address: address.clone(), cause })?;
        let connect = Connect {
            version: MQTT_VERSION,
            is_bridge: false,
            clean_start: is_clean,
            keep_alive: keep_alive_secs,
            client_id: ByteString::from(client_id.as_str()),
            username: username.map(ByteString::from),
            password: password.map(|password| Bytes::copy_from_slice(password.as_bytes())),
            will,
            properties: ConnectProperties::default(),
        };
        let mut client = BenchClient {
            client_id,
            session_present: false,
            stream,
            decoder: Decoder::with_version(MQTT_VERSION, MAX_PACKET_BYTES),
            inbound: BytesMut::new(),
            outbound: BytesMut::new(),
            response_timeout,
            last_packet_id: 0,
            unacknowledged: 0,
            ack_timer: AckTimer::default(),
        };
        client.enqueue(&Packet::Connect(Box::new(connect)));
        client.flush().await?;
        match client.next_packet("a CONNACK").await? {
            Packet::ConnAck(ack) if !ack.reason.is_error() => {
                Ok(BenchClient { session_present: ack.session_present, ..client })
            }
            Packet::ConnAck(ack) => {
                Err(BenchError::Refused { address, client_id: client.client_id, reason: format!("{:?}", ack.reason) })
            }
            other => Err(client.disconnected_error(io::Error::other(format!("a {} came first", other.packet_type())))),
        }
    }

    /// Deletes the persistent session of the client `name`, by connecting with a clean session.
    pub async fn delete_session(target: &TargetBroker, name: &str) -> Result<(), BenchError> {
        Self::connect(target, name, true).await?.disconnect().await
    }

    /// Appends a packet to the write buffer. The next [`Self::flush`] sends it.
    fn enqueue(&mut self, packet: &Packet) {
        // Only invalid packets cannot be encoded, and this program makes none.
        let _ = codec::encode(packet, MQTT_VERSION, &mut self.outbound);
    }

    /// Appends a PUBLISH packet to the write buffer.
    pub fn enqueue_publish(&mut self, topic: ByteString, qos: QoS, retain: bool, payload: Bytes) {
        let packet_id = (qos != QoS::AtMostOnce).then(|| self.start_request());
        if let Some(packet_id) = packet_id {
            self.ack_timer.record_publish(packet_id);
        }
        self.enqueue(&Packet::Publish(Publish {
            dup: false,
            qos,
            retain,
            topic,
            packet_id,
            properties: None,
            payload,
        }));
    }

    /// Appends a SUBSCRIBE packet with one filter to the write buffer.
    pub fn enqueue_subscribe(&mut self, filter: ByteString, qos: QoS) {
        let packet_id = self.start_request();
        let properties = SubscribeProperties::default();
        let filters = vec![(filter, SubscribeOptions { qos, ..SubscribeOptions::default() })];
        self.enqueue(&Packet::Subscribe(Box::new(Subscribe { packet_id, filters, properties })));
    }

    /// Appends a PINGREQ packet to the write buffer.
    pub fn enqueue_ping(&mut self) {
        self.enqueue(&Packet::PingReq);
    }

    /// Appends the acknowledgement that `packet` requires, if any, to the write buffer.
    pub fn enqueue_ack(&mut self, packet: &Packet) {
        let ack = |packet_id| Ack { packet_id, reason: ReasonCode::Success, properties: None };
        match packet {
            Packet::Publish(Publish { packet_id: Some(id), qos: QoS::AtLeastOnce, .. }) => {
                self.enqueue(&Packet::PubAck(ack(*id)))
            }
            Packet::Publish(Publish { packet_id: Some(id), .. }) => self.enqueue(&Packet::PubRec(ack(*id))),
            Packet::PubRec(received) => self.enqueue(&Packet::PubRel(ack(received.packet_id))),
            Packet::PubRel(released) => self.enqueue(&Packet::PubComp(ack(released.packet_id))),
            _ => {}
        }
    }

    /// Counts a packet as unacknowledged, and returns its identifier.
    fn start_request(&mut self) -> PacketId {
        self.unacknowledged += 1;
        self.last_packet_id = self.last_packet_id % u16::MAX + 1;
        PacketId::new(self.last_packet_id).unwrap_or(PacketId::MIN)
    }

    /// Returns how many PUBLISH and SUBSCRIBE packets still wait for their final acknowledgement.
    pub fn unacknowledged(&self) -> u64 {
        self.unacknowledged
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
    async fn next_packet(&mut self, expected: &'static str) -> Result<Packet, BenchError> {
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

    /// Processes the acknowledgements in the read buffer, without waiting. The caller must flush the responses.
    pub fn process_buffered_acks(&mut self) -> Result<(), BenchError> {
        while let Some(packet) = self.try_next_packet()? {
            self.process_ack(&packet)?;
        }
        Ok(())
    }

    /// Sends all buffered packets, and waits until at most `max_unacknowledged` are unacknowledged. Messages that
    /// arrive meanwhile are acknowledged and dropped.
    pub async fn wait_for_acks(&mut self, max_unacknowledged: u64) -> Result<(), BenchError> {
        self.flush().await?;
        while self.unacknowledged > max_unacknowledged {
            let packet = self.next_packet("an acknowledgement").await?;
            self.process_ack(&packet)?;
            self.flush().await?;
        }
        Ok(())
    }

    fn process_ack(&mut self, packet: &Packet) -> Result<(), BenchError> {
        if let Packet::PubAck(ack) | Packet::PubRec(ack) = packet {
            self.ack_timer.record_ack(ack.packet_id);
        }
        match packet {
            Packet::SubAck(ack) if ack.reasons.iter().any(|reason| reason.is_error()) => {
                return Err(BenchError::SubscriptionRefused { client_id: self.client_id.clone() });
            }
            Packet::SubAck(_) | Packet::PubAck(_) | Packet::PubComp(_) => {
                self.unacknowledged = self.unacknowledged.saturating_sub(1);
            }
            other => self.enqueue_ack(other),
        }
        Ok(())
    }

    /// Subscribes to one filter and waits for a successful SUBACK.
    pub async fn subscribe(&mut self, filter: &str, qos: QoS) -> Result<(), BenchError> {
        self.enqueue_subscribe(ByteString::from(filter), qos);
        self.wait_for_acks(0).await
    }

    /// Deletes the retained messages of `topics`, and waits for the acknowledgements.
    pub async fn delete_retained(&mut self, topics: impl IntoIterator<Item = ByteString>) -> Result<(), BenchError> {
        for topic in topics {
            self.enqueue_publish(topic, QoS::AtLeastOnce, true, Bytes::new());
            self.wait_for_acks(MAX_DELETIONS_IN_FLIGHT - 1).await?;
        }
        self.wait_for_acks(0).await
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
