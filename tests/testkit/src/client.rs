//! A packet-level MQTT client for tests.
//!
//! It sends exactly what the test specifies and exposes every packet that it receives. The only thing that it does
//! automatically is to acknowledge the messages that a test consumes.

mod exchange;
mod options;
mod wire;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::BytesMut;
use bytestring::ByteString;
use rollcall_proto::packet::{
    ConnAck, Connect, Disconnect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Unsubscribe, Version,
};
use rollcall_proto::properties::{DisconnectProperties, SubscribeProperties, UnsubscribeProperties};
use rollcall_proto::reason::ReasonCode;
use rollcall_util::net::TcpStream;

pub use exchange::{ack, new_publish, next_message_of_any};
pub use options::ClientOptions;
use wire::PacketStream;

/// How long to wait for something that nothing should delay. It only catches hangs, so it is generous.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of waiting for a packet.
#[derive(Debug)]
pub enum Received {
    Packet(Packet),
    /// The broker closed the connection.
    Closed,
    /// No packet arrived within the timeout.
    TimedOut,
}

/// One MQTT connection under a test's control. Most methods panic if the broker does not respond as expected.
pub struct RawClient {
    wire: PacketStream,
    /// Identifies the client in panic messages.
    name: String,
    /// Empty unless [`Self::try_connect`] sent the CONNECT.
    client_id: String,
    /// Packets that arrived while another one was awaited.
    buffered: VecDeque<Packet>,
    last_packet_id: u16,
}

impl fmt::Debug for RawClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl RawClient {
    /// Opens a TCP connection without sending anything.
    ///
    /// # Errors
    /// Fails if the TCP connection cannot be established.
    pub async fn open_tcp(node: SocketAddr, version: Version) -> io::Result<Self> {
        let wire = PacketStream::open(node, version).await?;
        Ok(Self {
            wire,
            name: format!("a client of {node}"),
            client_id: String::new(),
            buffered: VecDeque::new(),
            last_packet_id: 0,
        })
    }

    /// Sends the CONNECT and returns the CONNACK, even if it reports a failure.
    ///
    /// # Errors
    /// Fails if the connection cannot be opened, is closed before the CONNACK, or gets none within [`HANG_TIMEOUT`].
    pub async fn try_connect(node: SocketAddr, connect: impl Into<Connect>) -> io::Result<(Self, ConnAck)> {
        let connect = connect.into();
        let mut client = Self::open_tcp(node, connect.version).await?;
        client.name = format!("{} on {node}", connect.client_id);
        client.client_id = connect.client_id.to_string();
        client.send(&Packet::Connect(Box::new(connect))).await?;
        match client.receive(HANG_TIMEOUT).await {
            Received::Packet(Packet::ConnAck(ack)) => Ok((client, *ack)),
            Received::Packet(other) => Err(io::Error::other(format!("{other:?} arrived instead of a CONNACK"))),
            Received::Closed => Err(io::ErrorKind::ConnectionReset.into()),
            Received::TimedOut => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Connects, and panics unless the broker accepts.
    pub async fn connect(node: SocketAddr, connect: impl Into<Connect>) -> Self {
        let connect = connect.into();
        let client_id = connect.client_id.clone();
        let (client, ack) = match Self::try_connect(node, connect).await {
            Ok(both) => both,
            Err(error) => panic!("{client_id} cannot connect to {node}: {error}"),
        };
        assert_eq!(ack.reason, ReasonCode::Success, "{client_id} is refused by {node}");
        client
    }

    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    pub async fn send(&mut self, packet: &Packet) -> io::Result<()> {
        self.wire.send(packet).await
    }

    /// Sends arbitrary bytes, which need not be valid packets.
    pub async fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.wire.send_raw(bytes).await
    }

    /// Returns the next packet in order of arrival, starting with the buffered ones.
    pub async fn receive(&mut self, timeout: Duration) -> Received {
        match self.buffered.pop_front() {
            Some(packet) => Received::Packet(packet),
            None => self.wire.receive(timeout).await,
        }
    }

    /// Returns the result of `select` for the first packet that it accepts, and buffers the others. Panics if none
    /// arrives within `timeout`.
    pub async fn wait_for<T>(
        &mut self,
        description: &str,
        timeout: Duration,
        select: impl Fn(&Packet) -> Option<T>,
    ) -> T {
        for index in 0..self.buffered.len() {
            if let Some(found) = select(&self.buffered[index]) {
                self.buffered.remove(index);
                return found;
            }
        }
        let started = Instant::now();
        loop {
            match self.wire.receive(timeout.saturating_sub(started.elapsed())).await {
                Received::Packet(packet) => match select(&packet) {
                    Some(found) => return found,
                    None => self.buffered.push_back(packet),
                },
                Received::Closed => {
                    panic!("{}: closed instead of {description}; buffered packets: {:?}", self.name, self.buffered)
                }
                Received::TimedOut => {
                    panic!("{}: no {description} within {timeout:?}; buffered packets: {:?}", self.name, self.buffered)
                }
            }
        }
    }

    /// Subscribes, waits for the SUBACK, and returns its reason code.
    pub async fn subscribe(&mut self, filter: &str, qos: QoS) -> ReasonCode {
        self.subscribe_within(filter, qos, HANG_TIMEOUT).await
    }

    /// Like [`Self::subscribe`], with another timeout for the SUBACK.
    pub async fn subscribe_within(&mut self, filter: &str, qos: QoS, timeout: Duration) -> ReasonCode {
        let packet_id = self.next_packet_id();
        let filters = vec![(ByteString::from(filter), SubscribeOptions { qos, ..Default::default() })];
        let packet = Subscribe { packet_id, filters, properties: SubscribeProperties::default() };
        self.send(&Packet::Subscribe(Box::new(packet))).await.expect("failed to send SUBSCRIBE");
        let reasons = self
            .wait_for("SUBACK", timeout, |packet| match packet {
                Packet::SubAck(ack) if ack.packet_id == packet_id => Some(ack.reasons.clone()),
                _ => None,
            })
            .await;
        reasons[0]
    }

    /// Unsubscribes and waits for the UNSUBACK.
    pub async fn unsubscribe(&mut self, filter: &str) {
        let packet_id = self.next_packet_id();
        let filters = vec![ByteString::from(filter)];
        let packet = Unsubscribe { packet_id, filters, properties: UnsubscribeProperties::default() };
        self.send(&Packet::Unsubscribe(Box::new(packet))).await.expect("failed to send UNSUBSCRIBE");
        self.wait_for("UNSUBACK", HANG_TIMEOUT, |packet| match packet {
            Packet::UnsubAck(ack) if ack.packet_id == packet_id => Some(()),
            _ => None,
        })
        .await;
    }

    /// Publishes a message. At QoS 1 and 2, it waits until the acknowledgement flow is complete.
    pub async fn publish(&mut self, topic: &str, payload: &[u8], qos: QoS) {
        self.publish_with(new_publish(topic, payload, qos)).await;
    }

    /// Publishes a retained message at QoS 1, and waits for its PUBACK.
    pub async fn retain(&mut self, topic: &str, payload: &[u8]) {
        self.publish_with(Publish { retain: true, ..new_publish(topic, payload, QoS::AtLeastOnce) }).await;
    }

    /// Publishes at QoS 1; the PUBACK is left to the caller.
    pub async fn publish_without_waiting(&mut self, topic: &str, payload: &[u8]) {
        let packet = self.publish_packet(topic, payload, QoS::AtLeastOnce);
        self.send(&Packet::Publish(packet)).await.expect("failed to send PUBLISH");
    }

    /// Publishes at QoS 1, and returns whether a successful PUBACK arrived before the connection ended. Other packets
    /// are buffered.
    pub async fn try_publish(&mut self, topic: &str, payload: &[u8]) -> bool {
        let packet = self.publish_packet(topic, payload, QoS::AtLeastOnce);
        if self.send(&Packet::Publish(packet)).await.is_err() {
            return false;
        }
        loop {
            match self.wire.receive(HANG_TIMEOUT).await {
                Received::Packet(Packet::PubAck(ack)) => return ack.reason == ReasonCode::Success,
                Received::Packet(packet) => self.buffered.push_back(packet),
                Received::Closed => return false,
                Received::TimedOut => panic!("{}: timed out waiting for a PUBACK or a close", self.name),
            }
        }
    }

    /// Waits for the next message and acknowledges it. Panics if none arrives within `timeout`.
    pub async fn next_message(&mut self, timeout: Duration) -> Publish {
        let message = self.wait_for("PUBLISH", timeout, as_publish).await;
        self.acknowledge(message).await
    }

    /// Like [`Self::next_message`], but returns `None` after `timeout`. Panics if another packet arrives or the
    /// connection closes.
    pub async fn try_next_message(&mut self, timeout: Duration) -> Option<Publish> {
        match self.receive(timeout).await {
            Received::Packet(Packet::Publish(message)) => Some(self.acknowledge(message).await),
            Received::TimedOut => None,
            other => panic!("{}: {other:?} arrived instead of a PUBLISH", self.name),
        }
    }

    /// Completes the acknowledgement flow of a received message, and returns the message.
    pub async fn acknowledge(&mut self, message: Publish) -> Publish {
        match (message.qos, message.packet_id) {
            (QoS::AtLeastOnce, Some(id)) => self.send(&Packet::PubAck(ack(id))).await.expect("failed to send PUBACK"),
            (QoS::ExactlyOnce, Some(id)) => {
                self.send(&Packet::PubRec(ack(id))).await.expect("failed to send PUBREC");
                self.wait_for("PUBREL", HANG_TIMEOUT, |p| {
                    matches!(p, Packet::PubRel(rel) if rel.packet_id == id).then_some(())
                })
                .await;
                self.send(&Packet::PubComp(ack(id))).await.expect("failed to send PUBCOMP");
            }
            (QoS::AtMostOnce, None) => {}
            invalid => panic!("a PUBLISH with {invalid:?}"),
        }
        message
    }

    /// Sends a PINGREQ and waits for the PINGRESP. Packets that arrive before it are buffered.
    pub async fn ping(&mut self) {
        self.send(&Packet::PingReq).await.expect("failed to send PINGREQ");
        self.wait_for("PINGRESP", HANG_TIMEOUT, |packet| matches!(packet, Packet::PingResp).then_some(())).await;
    }

    /// Returns the buffered messages, without waiting or consuming them.
    pub fn buffered_messages(&self) -> impl Iterator<Item = &Publish> {
        self.buffered.iter().filter_map(|packet| if let Packet::Publish(p) = packet { Some(p) } else { None })
    }

    /// Returns the socket, for tests that work with bytes. Panics if any input is buffered.
    pub fn into_stream(self) -> TcpStream {
        let (stream, arrived) = self.into_parts();
        assert!(arrived.is_empty(), "bytes would be lost");
        stream
    }

    /// Like [`Self::into_stream`], but also returns the bytes that were read after the last packet.
    pub fn into_parts(self) -> (TcpStream, BytesMut) {
        assert!(self.buffered.is_empty(), "packets would be lost: {:?}", self.buffered);
        self.wire.into_parts()
    }

    /// Sends DISCONNECT and waits until the broker has closed its side.
    pub async fn disconnect(self) {
        self.disconnect_with(ReasonCode::Success).await;
    }

    /// Like [`Self::disconnect`], with another reason code.
    pub async fn disconnect_with(mut self, reason: ReasonCode) {
        let packet = Disconnect { reason, properties: DisconnectProperties::default() };
        self.send(&Packet::Disconnect(Box::new(packet))).await.expect("failed to send DISCONNECT");
        self.wait_for_close(HANG_TIMEOUT).await;
    }

    /// Waits until the broker closes the connection, and returns the DISCONNECT that it sent before, if any.
    pub async fn wait_for_close(&mut self, timeout: Duration) -> Option<Disconnect> {
        let started = Instant::now();
        let mut last = None;
        loop {
            match self.receive(timeout.saturating_sub(started.elapsed())).await {
                Received::Packet(Packet::Disconnect(packet)) => last = Some(*packet),
                Received::Packet(_) => {}
                Received::Closed => return last,
                Received::TimedOut => panic!("{}: not closed within {timeout:?}; last DISCONNECT: {last:?}", self.name),
            }
        }
    }

    /// Returns whether the broker closes the connection within `timeout`. Packets that arrive meanwhile are buffered.
    pub async fn is_closed_within(&mut self, timeout: Duration) -> bool {
        let started = Instant::now();
        loop {
            match self.wire.receive(timeout.saturating_sub(started.elapsed())).await {
                Received::Packet(packet) => self.buffered.push_back(packet),
                Received::Closed => return true,
                Received::TimedOut => return false,
            }
        }
    }

    fn publish_packet(&mut self, topic: &str, payload: &[u8], qos: QoS) -> Publish {
        let packet_id = (qos != QoS::AtMostOnce).then(|| self.next_packet_id());
        Publish { packet_id, ..new_publish(topic, payload, qos) }
    }

    fn next_packet_id(&mut self) -> PacketId {
        self.last_packet_id = self.last_packet_id.checked_add(1).unwrap_or(1);
        PacketId::new(self.last_packet_id).expect("packet ids start at 1")
    }
}

fn as_publish(packet: &Packet) -> Option<Publish> {
    match packet {
        Packet::Publish(message) => Some(message.clone()),
        _ => None,
    }
}
