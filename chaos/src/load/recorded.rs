//! An MQTT connection that records itself and its operations in the history, however it ends.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::history::pipeline::{self, PipelinedPacket};
use crate::history::{ConnectionRecord, ObservedEnd, OperationKind, RunTime};
use crate::load::LoadContext;
use crate::mqtt::link::{ConnectionError, KEEP_ALIVE_SECS, MqttConnection};
use crate::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, MqttVersion, PublishPacket};
use crate::run::schedule::CriticalMoment;

/// How long to wait for the broker's response to a packet: longer than a leader failure and an election.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for the broker's DISCONNECT after a write has failed.
const DISCONNECT_READ_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns a CONNECT for a session that ends with its connection.
pub fn clean_connect(client_id: String, version: MqttVersion) -> ConnectPacket {
    let session_expiry_secs = 0;
    let will = None;
    let login = None;
    ConnectPacket {
        version,
        client_id,
        clean_start: true,
        session_expiry_secs,
        keep_alive_secs: KEEP_ALIVE_SECS,
        receive_maximum: 100,
        max_packet_bytes: None,
        will,
        login,
    }
}

/// A client connection that adds its [`ConnectionRecord`] to the history when it is dropped.
pub struct RecordedConnection {
    link: MqttConnection,
    version: MqttVersion,
    context: LoadContext,
    record: ConnectionRecord,
    packet_id: u16,
    /// Messages that arrived while another packet was awaited.
    messages: VecDeque<PublishPacket>,
    pub session_present: bool,
    /// The Server Reference of the broker's DISCONNECT, if it had one.
    pub server_reference: Option<String>,
    has_ended: bool,
}

impl RecordedConnection {
    /// Connects to `node` and waits for the CONNACK. A failed attempt is recorded too, once the TCP connection is open.
    ///
    /// # Errors
    /// Unless the connection was refused, it is unknown whether the cluster has counted it.
    pub async fn open(context: &LoadContext, node: usize, connect: &ConnectPacket) -> Result<Self, ConnectionError> {
        let requested_at = context.recorder.now();
        let (stream, peer) = MqttConnection::dial(context.mqtt_ports[node]).await?;
        let record = ConnectionRecord {
            client_id: connect.client_id.clone(),
            peer,
            node,
            is_v5: connect.version == MqttVersion::V5,
            requested_at,
            granted_at: None,
            last_alive_at: requested_at,
            ended_at: requested_at,
            end: ObservedEnd::BrokerClosed,
            superseded_at: None,
            late_subscribe: None,
            subscribed: Vec::new(),
        };
        let mut attempt = ConnectAttempt { context, record: Some(record) };
        let opened = MqttConnection::open(stream, connect).await;
        context.recorder.record_operation(OperationKind::Connect, requested_at, opened.is_ok());
        let (link, connack) = opened?;
        let now = context.recorder.now();
        let mut record = attempt.record.take().expect("the record is only taken once");
        record.granted_at = Some(now);
        record.last_alive_at = now;
        let context = context.clone();
        let messages = VecDeque::new();
        let session_present = connack.session_present;
        let version = connect.version;
        let packet_id = 0;
        let server_reference = None;
        let has_ended = false;
        Ok(Self { link, version, context, record, packet_id, messages, session_present, server_reference, has_ended })
    }

    /// Returns when the CONNACK arrived.
    pub fn granted_at(&self) -> RunTime {
        self.record.granted_at.unwrap_or_default()
    }

    pub fn ended_at(&self) -> RunTime {
        self.record.ended_at
    }

    /// Returns when the last successful ping was sent, or else when the CONNACK arrived.
    pub fn last_alive_at(&self) -> RunTime {
        self.record.last_alive_at
    }

    pub fn node(&self) -> usize {
        self.record.node
    }

    pub fn peer(&self) -> &str {
        &self.record.peer
    }

    fn next_packet_id(&mut self) -> u16 {
        self.packet_id = self.packet_id % u16::MAX + 1;
        self.packet_id
    }

    /// Subscribes to one filter and waits for a successful SUBACK.
    pub async fn subscribe(&mut self, filter: &str, qos: u8) -> Result<(), ConnectionError> {
        let id = self.next_packet_id();
        let started_at = self.context.recorder.now();
        wire::subscribe(self.link.output(), self.version, id, filter, qos);
        let index = self.record.subscribed.len();
        self.record.subscribed.push((filter.to_owned(), false));
        let response = self.await_response(|packet| match packet {
            InboundPacket::SubAck { codes } => Some(codes.iter().all(|code| *code < wire::MIN_FAILURE_CODE)),
            _ => None,
        });
        let response = response.await;
        self.record_response(OperationKind::Subscribe, started_at, response == Ok(true));
        self.record.subscribed[index].1 = response == Ok(true);
        if response? { Ok(()) } else { Err(ConnectionError::Rejected("SUBSCRIBE")) }
    }

    /// Unsubscribes from one filter and waits for a successful UNSUBACK.
    pub async fn unsubscribe(&mut self, filter: &str) -> Result<(), ConnectionError> {
        let id = self.next_packet_id();
        wire::unsubscribe(self.link.output(), self.version, id, filter);
        let response = self.await_response(|packet| match packet {
            InboundPacket::UnsubAck { codes } => Some(codes.iter().all(|code| *code == 0)),
            _ => None,
        });
        if response.await? { Ok(()) } else { Err(ConnectionError::Rejected("UNSUBSCRIBE")) }
    }

    /// Publishes at QoS 1 and waits for a successful PUBACK.
    pub async fn publish(&mut self, topic: &str, payload: &str, retain: bool) -> Result<(), ConnectionError> {
        let message = PublishPacket { retain, ..self.new_message(topic, payload) };
        wire::publish(self.link.output(), self.version, &message);
        ensure_accepted(self.wait_for_puback(&message).await?)
    }

    /// Publishes with RETAIN at QoS 0. It is sent together with the next packet.
    pub fn retain_at_qos0(&mut self, topic: &str, payload: &str) {
        let message = PublishPacket { qos: 0, retain: true, ..self.new_message(topic, payload) };
        wire::publish(self.link.output(), self.version, &message);
    }

    /// Publishes with RETAIN at QoS 1, and returns whether the broker accepted the message. A broker without disk space
    /// may reject it and keep the connection.
    pub async fn try_retain(&mut self, topic: &str, payload: &str) -> Result<bool, ConnectionError> {
        let message = PublishPacket { retain: true, ..self.new_message(topic, payload) };
        wire::publish(self.link.output(), self.version, &message);
        self.wait_for_puback(&message).await
    }

    /// Publishes (topic, payload) pairs at QoS 1 and waits for the last PUBACK, which suffices because PUBACKs arrive
    /// in order [MQTT-4.6.0-2].
    pub async fn publish_all(&mut self, messages: &[(String, String)], retain: bool) -> Result<(), ConnectionError> {
        for (topic, payload) in messages {
            let message = PublishPacket { retain, ..self.new_message(topic, payload) };
            wire::publish(self.link.output(), self.version, &message);
        }
        let last = self.packet_id;
        let all_accepted = AtomicBool::new(true);
        let response = self.await_response(|packet| match packet {
            InboundPacket::PubAck(ack) => {
                all_accepted.fetch_and(ack.code < wire::MIN_FAILURE_CODE, Ordering::Relaxed);
                (ack.packet_id == last).then_some(())
            }
            _ => None,
        });
        response.await?;
        ensure_accepted(all_accepted.into_inner())
    }

    /// Publishes at QoS 1 with a Message Expiry Interval of `seconds`.
    pub async fn publish_with_expiry(
        &mut self,
        seconds: u32,
        topic: &str,
        payload: &str,
    ) -> Result<(), ConnectionError> {
        let message = self.new_message(topic, payload);
        wire::publish_with_expiry(self.link.output(), seconds, &message);
        ensure_accepted(self.wait_for_puback(&message).await?)
    }

    fn new_message(&mut self, topic: &str, payload: &str) -> PublishPacket {
        let topic = topic.to_owned();
        let payload = payload.as_bytes().to_vec();
        let packet_id = self.next_packet_id();
        PublishPacket { qos: 1, duplicate: false, retain: false, packet_id, topic, payload }
    }

    /// Waits for the PUBACK of `message`, and returns whether it reports success.
    async fn wait_for_puback(&mut self, message: &PublishPacket) -> Result<bool, ConnectionError> {
        let packet_id = message.packet_id;
        let started_at = self.context.recorder.now();
        let response = self.await_response(|packet| match packet {
            InboundPacket::PubAck(ack) if ack.packet_id == packet_id => Some(ack.code < wire::MIN_FAILURE_CODE),
            _ => None,
        });
        let response = response.await;
        let kind = if message.retain { OperationKind::Retain } else { OperationKind::Publish };
        self.record_response(kind, started_at, response == Ok(true));
        response
    }

    fn record_response(&self, kind: OperationKind, started_at: RunTime, is_acknowledged: bool) {
        self.context.recorder.record_operation(kind, started_at, is_acknowledged);
        if is_acknowledged && kind != OperationKind::Publish {
            self.context.recorder.announce_moment(CriticalMoment::Acknowledgement, self.node());
        }
    }

    /// Sends `packets` in one write, and adds what arrives to `received` until that is complete.
    pub async fn pipeline(
        &mut self,
        packets: &[PipelinedPacket],
        reuses_packet_id: bool,
        received: &mut Vec<InboundPacket>,
    ) -> Result<(), ConnectionError> {
        for (position, packet) in (0..).zip(packets) {
            let packet_id = if reuses_packet_id { 1 } else { self.next_packet_id() };
            match packet {
                PipelinedPacket::Subscribe(topic) => {
                    wire::subscribe(self.link.output(), self.version, packet_id, topic, 1);
                    self.record.subscribed.push((topic.clone(), false));
                }
                PipelinedPacket::Unsubscribe(topic) => {
                    wire::unsubscribe(self.link.output(), self.version, packet_id, topic);
                }
                PipelinedPacket::Publish(topic) => {
                    let message = PublishPacket { packet_id, payload: vec![position], ..self.new_message(topic, "") };
                    wire::publish(self.link.output(), self.version, &message);
                }
                PipelinedPacket::Ping => wire::ping(self.link.output()),
                PipelinedPacket::Disconnect => wire::disconnect(self.link.output()),
            }
        }
        self.flush().await?;
        if packets.last() == Some(&PipelinedPacket::Disconnect) {
            self.record_end(ObservedEnd::ClientDisconnect);
            let until_closed = async {
                while let Ok(packet) = self.link.receive().await {
                    received.push(packet);
                }
            };
            // The checker sees what is missing.
            let _ = timeout(RESPONSE_TIMEOUT, until_closed).await;
            return Ok(());
        }
        while !pipeline::is_complete(packets, received) {
            let is_disconnect = |packet: &&InboundPacket| matches!(packet, InboundPacket::Disconnect { .. });
            received.push(self.await_response(|packet| Some(packet).filter(|any| !is_disconnect(any)).cloned()).await?);
        }
        Ok(())
    }

    /// Sends a PINGREQ and waits for the PINGRESP, which proves that the connection is still open.
    pub async fn ping(&mut self) -> Result<(), ConnectionError> {
        let sent_at = self.context.recorder.now();
        wire::ping(self.link.output());
        self.await_response(|packet| (*packet == InboundPacket::PingResp).then_some(())).await?;
        self.record.last_alive_at = sent_at;
        Ok(())
    }

    /// Keeps the connection open for `duration`, and acknowledges incoming messages.
    pub async fn idle_for(&mut self, duration: Duration) -> Result<(), ConnectionError> {
        self.wait_for(duration, |_| None::<()>).await.map(drop)
    }

    /// Keeps the connection open until it fails, and returns the error.
    pub async fn idle_until_closed(&mut self) -> ConnectionError {
        loop {
            if let Err(error) = self.idle_for(RESPONSE_TIMEOUT).await {
                return error;
            }
        }
    }

    /// Like [`RecordedConnection::idle_for`], but returns early at the next reconnect storm or when the workload stops.
    pub async fn idle_until_storm(&mut self, duration: Duration) -> Result<(), ConnectionError> {
        let mut storm = self.context.storm_count.clone();
        let mut stop = self.context.stop.clone();
        storm.mark_unchanged();
        tokio::select! {
            result = self.idle_for(duration) => result,
            _ = storm.changed() => Ok(()),
            _ = stop.wait_for(|stop| *stop) => Ok(()),
        }
    }

    /// Waits for a message that `select` accepts. Returns `None` after `max_wait`.
    pub async fn wait_for_message(
        &mut self,
        max_wait: Duration,
        select: impl Fn(&PublishPacket) -> bool,
    ) -> Result<Option<()>, ConnectionError> {
        self.find_message(max_wait, |message| select(message).then_some(())).await
    }

    /// Waits for a message for which `select` returns a value. Returns `None` after `max_wait`.
    pub async fn find_message<T>(
        &mut self,
        max_wait: Duration,
        select: impl Fn(&PublishPacket) -> Option<T>,
    ) -> Result<Option<T>, ConnectionError> {
        while let Some(message) = self.messages.pop_front() {
            if let Some(found) = select(&message) {
                return Ok(Some(found));
            }
        }
        let found = self.wait_for(max_wait, |packet| match packet {
            InboundPacket::Publish(message) => select(message),
            _ => None,
        });
        found.await
    }

    /// Records that a newer connection got its CONNACK at `at`, tries to subscribe anyway, and waits for the broker to
    /// close this one.
    pub async fn watch_after_takeover(mut self, at: RunTime, max_wait: Duration) {
        self.record.superseded_at = Some(at);
        let id = self.next_packet_id();
        let filter = format!("late/{}", self.record.client_id);
        let sent_at = self.context.recorder.now();
        wire::subscribe(self.link.output(), self.version, id, &filter, 0);
        self.record.late_subscribe = Some((sent_at, false));
        if self.flush().await.is_err() {
            return;
        }
        let granted = self.wait_for(max_wait, |packet| match packet {
            InboundPacket::SubAck { codes } => Some(codes.iter().all(|code| *code < wire::MIN_FAILURE_CODE)),
            _ => None,
        });
        if granted.await == Ok(Some(true)) {
            self.record.late_subscribe = Some((sent_at, true));
        }
        // The error is already recorded as the end of the connection.
        let _ = self.idle_for(max_wait).await;
    }

    /// Sends DISCONNECT and waits for the broker to close, because closing first could overtake the packet. Returns
    /// when it was sent.
    pub async fn disconnect(mut self) -> RunTime {
        wire::disconnect(self.link.output());
        self.flush_and_await_close().await
    }

    /// Like [`RecordedConnection::disconnect`], with the reason code that requests the will.
    pub async fn disconnect_with_will(mut self) -> RunTime {
        wire::disconnect_with_will(self.link.output());
        self.flush_and_await_close().await
    }

    /// Sends DISCONNECT and closes immediately, as most devices do. `expiry` changes the Session Expiry Interval.
    pub async fn disconnect_and_close(mut self, expiry: Option<u32>) -> RunTime {
        match expiry {
            Some(expiry) => wire::disconnect_with_expiry(self.link.output(), expiry),
            None => wire::disconnect(self.link.output()),
        }
        if self.flush().await.is_ok() {
            self.record_end(ObservedEnd::ClientDisconnect);
        }
        self.record.ended_at
    }

    /// Publishes at QoS 0, the first message with RETAIN, and disconnects. All of it is one write, as `mosquitto_pub`
    /// may send it.
    pub async fn publish_and_close(mut self, messages: &[(String, String)]) -> RunTime {
        for (index, (topic, payload)) in messages.iter().enumerate() {
            let message = PublishPacket { qos: 0, retain: index == 0, ..self.new_message(topic, payload) };
            wire::publish(self.link.output(), self.version, &message);
        }
        self.disconnect_and_close(None).await
    }

    async fn flush_and_await_close(mut self) -> RunTime {
        if self.flush().await.is_ok() {
            self.record_end(ObservedEnd::ClientDisconnect);
            // Discard whatever still arrives.
            let _ = timeout(RESPONSE_TIMEOUT, async { while self.link.receive().await.is_ok() {} }).await;
        }
        self.record.ended_at
    }

    /// Closes the socket without a DISCONNECT, and returns the time.
    pub fn abort(mut self) -> RunTime {
        self.record_end(ObservedEnd::ClientClosed);
        self.record.ended_at
    }

    /// Flushes the buffered request and waits for the packet that `select` accepts.
    async fn await_response<T>(&mut self, select: impl Fn(&InboundPacket) -> Option<T>) -> Result<T, ConnectionError> {
        self.flush().await?;
        self.wait_for(RESPONSE_TIMEOUT, select)
            .await?
            .ok_or(ConnectionError::Timeout { expected: "a response", timeout: RESPONSE_TIMEOUT })
    }

    /// Sends the packets that `encode` appends, without waiting for an answer.
    pub async fn send(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), ConnectionError> {
        encode(self.link.output());
        self.flush().await
    }

    /// Waits for a packet for which `select` returns a value. Returns `None` after `max_wait`.
    pub async fn wait_for<T>(
        &mut self,
        max_wait: Duration,
        select: impl Fn(&InboundPacket) -> Option<T>,
    ) -> Result<Option<T>, ConnectionError> {
        let started = Instant::now();
        loop {
            let remaining = max_wait.saturating_sub(started.elapsed());
            let packet = match timeout(remaining, self.link.receive()).await {
                Err(_) => return Ok(None),
                Ok(Ok(packet)) => packet,
                Ok(Err(error)) => return Err(self.record_error(error)),
            };
            if let Some(found) = select(&packet) {
                self.acknowledge(&packet).await?;
                return Ok(Some(found));
            }
            self.acknowledge(&packet).await?;
            match packet {
                InboundPacket::Disconnect { code, server_reference } => {
                    self.server_reference = server_reference;
                    return Err(self.record_error(ConnectionError::Disconnected(code)));
                }
                InboundPacket::Publish(message) => self.messages.push_back(message),
                _ => {}
            }
        }
    }

    async fn acknowledge(&mut self, packet: &InboundPacket) -> Result<(), ConnectionError> {
        match packet {
            InboundPacket::Publish(message) if message.qos == 1 => {
                wire::reply(self.link.output(), AckReply::PubAck(message.packet_id));
                self.flush().await
            }
            _ => Ok(()),
        }
    }

    async fn flush(&mut self) -> Result<(), ConnectionError> {
        let Err(error) = self.link.flush().await else { return Ok(()) };
        // The broker's DISCONNECT with the reason may already have arrived.
        while let Ok(Ok(packet)) = timeout(DISCONNECT_READ_TIMEOUT, self.link.receive()).await {
            if let InboundPacket::Disconnect { code, server_reference } = packet {
                self.server_reference = server_reference;
                return Err(self.record_error(ConnectionError::Disconnected(code)));
            }
        }
        Err(self.record_error(error))
    }

    /// Records how the connection ended, and passes the error through.
    fn record_error(&mut self, error: ConnectionError) -> ConnectionError {
        match &error {
            ConnectionError::Disconnected(code) => self.record_end(ObservedEnd::BrokerDisconnect(*code)),
            ConnectionError::Io { .. }
            | ConnectionError::Closed
            | ConnectionError::Timeout { .. }
            | ConnectionError::Refused(_)
            | ConnectionError::Rejected(_) => self.record_end(ObservedEnd::BrokerClosed),
            ConnectionError::Protocol(violation) => {
                self.context.recorder.record_finding(format!("{} received {violation}", self.record.client_id));
                self.record_end(ObservedEnd::BrokerClosed);
            }
        }
        error
    }

    fn record_end(&mut self, end: ObservedEnd) {
        if !self.has_ended {
            self.has_ended = true;
            self.record.end = end;
            self.record.ended_at = self.context.recorder.now();
        }
    }
}

fn ensure_accepted(accepted: bool) -> Result<(), ConnectionError> {
    if accepted { Ok(()) } else { Err(ConnectionError::Rejected("PUBLISH")) }
}

/// Records a CONNECT that failed, or whose future was dropped before the CONNACK.
struct ConnectAttempt<'a> {
    context: &'a LoadContext,
    record: Option<ConnectionRecord>,
}

impl Drop for ConnectAttempt<'_> {
    fn drop(&mut self) {
        if let Some(mut record) = self.record.take() {
            record.ended_at = self.context.recorder.now();
            self.context.recorder.update(|history| history.connections.push(record));
        }
    }
}

impl Drop for RecordedConnection {
    fn drop(&mut self) {
        self.record_end(ObservedEnd::ClientClosed);
        let record = self.record.clone();
        self.context.recorder.update(|history| history.connections.push(record));
    }
}
