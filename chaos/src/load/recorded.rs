//! One connection of a client that is written down in the history, whatever becomes of it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::history::{OperationKind, RunTime, ConnectionRecord, ObservedEnd};
use crate::load::LoadContext;
use crate::mqtt::link::{KEEP_ALIVE_SECS, MqttConnection, ConnectionError};
use crate::mqtt::wire::{self, ConnectPacket, InboundPacket, PublishPacket, AckReply, MqttVersion};

/// How long an answer may take: longer than a leader's death and an election.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const DISCONNECT_READ_TIMEOUT: Duration = Duration::from_millis(100);

/// A CONNECT for a session that ends with its connection.
pub fn clean_connect(client_id: String, version: MqttVersion) -> ConnectPacket {
    let session_expiry_secs = 0;
    let will = None;
    let login = None;
    ConnectPacket { version, client_id, clean_start: true, session_expiry_secs, keep_alive_secs: KEEP_ALIVE_SECS, receive_maximum: 100, will, login }
}

pub struct RecordedConnection {
    link: MqttConnection,
    version: MqttVersion,
    context: LoadContext,
    record: ConnectionRecord,
    packet_id: u16,
    /// What has come and nobody has looked at yet.
    messages: VecDeque<PublishPacket>,
    pub session_present: bool,
    /// The address that the client was told to go to.
    pub server_reference: Option<String>,
    has_ended: bool,
}

impl RecordedConnection {
    /// # Errors
    /// There is no connection; whether the cluster counted one is unknown, unless it was refused.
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
        let mut record = attempt.record.take().ok_or_else(|| ConnectionError::Closed("it was given up".into()))?;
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

    pub fn granted_at(&self) -> RunTime {
        self.record.granted_at.unwrap_or_default()
    }

    pub fn ended_at(&self) -> RunTime {
        self.record.ended_at
    }

    /// When the last ping that was answered had been sent.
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
        self.context.recorder.record_operation(OperationKind::Subscribe, started_at, response == Ok(true));
        self.record.subscribed[index].1 = response == Ok(true);
        if response? { Ok(()) } else { Err(ConnectionError::Closed("the subscription was refused".into())) }
    }

    /// At QoS 1.
    pub async fn publish(&mut self, topic: &str, payload: &str, retain: bool) -> Result<(), ConnectionError> {
        let message = PublishPacket { retain, ..self.new_message(topic, payload) };
        wire::publish(self.link.output(), self.version, &message);
        taken(self.wait_for_puback(&message).await?)
    }

    /// With RETAIN, at QoS 1. Says whether it was taken: a broker without room may refuse it and go on.
    pub async fn try_retain(&mut self, topic: &str, payload: &str) -> Result<bool, ConnectionError> {
        let message = PublishPacket { retain: true, ..self.new_message(topic, payload) };
        wire::publish(self.link.output(), self.version, &message);
        self.wait_for_puback(&message).await
    }

    /// All of these topics and payloads at QoS 1, and waits for the last PUBACK: they come in the order of the messages
    /// [MQTT-4.6.0-2].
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
        taken(all_accepted.into_inner())
    }

    /// At QoS 1, for subscribers who take it within so many seconds.
    pub async fn publish_with_expiry(&mut self, seconds: u32, topic: &str, payload: &str) -> Result<(), ConnectionError> {
        let message = self.new_message(topic, payload);
        wire::publish_with_expiry(self.link.output(), seconds, &message);
        taken(self.wait_for_puback(&message).await?)
    }

    fn new_message(&mut self, topic: &str, payload: &str) -> PublishPacket {
        let topic = topic.to_owned();
        let payload = payload.as_bytes().to_vec();
        let packet_id = self.next_packet_id();
        PublishPacket { qos: 1, duplicate: false, retain: false, packet_id, topic, payload }
    }

    /// Whether it was not refused.
    async fn wait_for_puback(&mut self, message: &PublishPacket) -> Result<bool, ConnectionError> {
        let packet_id = message.packet_id;
        let started_at = self.context.recorder.now();
        let response = self.await_response(|packet| match packet {
            InboundPacket::PubAck(ack) if ack.packet_id == packet_id => Some(ack.code < wire::MIN_FAILURE_CODE),
            _ => None,
        });
        let response = response.await;
        let kind = if message.retain { OperationKind::Retain } else { OperationKind::Publish };
        self.context.recorder.record_operation(kind, started_at, response == Ok(true));
        response
    }

    /// Asks whether the connection is still there.
    pub async fn ping(&mut self) -> Result<(), ConnectionError> {
        let sent_at = self.context.recorder.now();
        wire::ping(self.link.output());
        self.await_response(|packet| (*packet == InboundPacket::PingResp).then_some(())).await?;
        self.record.last_alive_at = sent_at;
        Ok(())
    }

    /// Goes on for so long, taking what comes.
    pub async fn stay(&mut self, duration: Duration) -> Result<(), ConnectionError> {
        self.wait_for(duration, |_| None::<()>).await.map(drop)
    }

    /// Until the connection is lost.
    pub async fn stay_until_closed(&mut self) -> ConnectionError {
        loop {
            if let Err(error) = self.stay(RESPONSE_TIMEOUT).await {
                return error;
            }
        }
    }

    /// As [`RecordedConnection::stay`], but no longer than until the next storm, or until the work is over.
    pub async fn stay_until_storm(&mut self, duration: Duration) -> Result<(), ConnectionError> {
        let mut storm = self.context.storm_count.clone();
        let mut stop = self.context.stop.clone();
        storm.mark_unchanged();
        tokio::select! {
            result = self.stay(duration) => result,
            _ = storm.changed() => Ok(()),
            _ = stop.wait_for(|stop| *stop) => Ok(()),
        }
    }

    /// Waits for a message; `None` if none came in time.
    pub async fn wait_for_message(&mut self, max_wait: Duration, select: impl Fn(&PublishPacket) -> bool) -> Result<Option<()>, ConnectionError> {
        self.find_message(max_wait, |message| select(message).then_some(())).await
    }

    /// What a message says that is waited for; `None` if none came in time.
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

    /// Waits for the end that the broker makes of it, having said that a newer connection has its CONNACK.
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
        // The end of it is written down, not handled.
        let _ = self.stay(max_wait).await;
    }

    /// DISCONNECT, and waits until the broker has closed: closing first could overtake it.
    pub async fn disconnect(mut self) -> RunTime {
        wire::disconnect(self.link.output());
        self.flush_and_await_close().await
    }

    /// DISCONNECT with the wish to have the will published.
    pub async fn disconnect_with_will(mut self) -> RunTime {
        wire::disconnect_with_will(self.link.output());
        self.flush_and_await_close().await
    }

    /// DISCONNECT, and closes at once, as most devices do; `expiry` is what it changes the session's to.
    pub async fn disconnect_and_close(mut self, expiry: Option<u32>) -> RunTime {
        match expiry {
            Some(expiry) => wire::disconnect_with_expiry(self.link.output(), expiry),
            None => wire::disconnect(self.link.output()),
        }
        if self.flush().await.is_ok() {
            self.end(ObservedEnd::ClientDisconnect);
        }
        self.record.ended_at
    }

    /// Publishes all these at QoS 0, the first of them with RETAIN, and hangs up: in one write, as `mosquitto_pub` may.
    pub async fn publish_and_close(mut self, messages: &[(String, String)]) -> RunTime {
        for (index, (topic, payload)) in messages.iter().enumerate() {
            let message = PublishPacket { qos: 0, retain: index == 0, ..self.new_message(topic, payload) };
            wire::publish(self.link.output(), self.version, &message);
        }
        self.disconnect_and_close(None).await
    }

    async fn flush_and_await_close(mut self) -> RunTime {
        if self.flush().await.is_ok() {
            self.end(ObservedEnd::ClientDisconnect);
            // Nothing that still comes matters.
            let _ = timeout(RESPONSE_TIMEOUT, async { while self.link.receive().await.is_ok() {} }).await;
        }
        self.record.ended_at
    }

    /// Closes the socket without a word.
    pub fn abort(mut self) -> RunTime {
        self.end(ObservedEnd::ClientClosed);
        self.record.ended_at
    }

    async fn await_response<T>(&mut self, select: impl Fn(&InboundPacket) -> Option<T>) -> Result<T, ConnectionError> {
        self.flush().await?;
        self.wait_for(RESPONSE_TIMEOUT, select).await?.ok_or_else(|| ConnectionError::Closed(format!("no answer within {RESPONSE_TIMEOUT:?}")))
    }

    async fn wait_for<T>(&mut self, max_wait: Duration, select: impl Fn(&InboundPacket) -> Option<T>) -> Result<Option<T>, ConnectionError> {
        let started = Instant::now();
        loop {
            let remaining = max_wait.saturating_sub(started.elapsed());
            let packet = match timeout(remaining, self.link.receive()).await {
                Err(_) => return Ok(None),
                Ok(Ok(packet)) => packet,
                Ok(Err(error)) => return Err(self.lost(error)),
            };
            if let Some(found) = select(&packet) {
                self.acknowledge(&packet).await?;
                return Ok(Some(found));
            }
            self.acknowledge(&packet).await?;
            match packet {
                InboundPacket::Disconnect { code, server_reference } => {
                    self.server_reference = server_reference;
                    return Err(self.lost(ConnectionError::Disconnected(code)));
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
        // Why the broker has closed may be here already.
        while let Ok(Ok(packet)) = timeout(DISCONNECT_READ_TIMEOUT, self.link.receive()).await {
            if let InboundPacket::Disconnect { code, server_reference } = packet {
                self.server_reference = server_reference;
                return Err(self.lost(ConnectionError::Disconnected(code)));
            }
        }
        Err(self.lost(error))
    }

    fn lost(&mut self, lost: ConnectionError) -> ConnectionError {
        match &lost {
            ConnectionError::Disconnected(code) => self.end(ObservedEnd::BrokerDisconnect(*code)),
            ConnectionError::Closed(_) | ConnectionError::Refused(_) => self.end(ObservedEnd::BrokerClosed),
            ConnectionError::Malformed(violation) => {
                self.context.recorder.record_finding(format!("{} received {violation}", self.record.client_id));
                self.end(ObservedEnd::BrokerClosed);
            }
        }
        lost
    }

    fn end(&mut self, end: ObservedEnd) {
        if !self.has_ended {
            self.has_ended = true;
            self.record.end = end;
            self.record.ended_at = self.context.recorder.now();
        }
    }
}

fn taken(taken: bool) -> Result<(), ConnectionError> {
    if taken { Ok(()) } else { Err(ConnectionError::Closed("the publish was refused".into())) }
}

/// A CONNECT that was sent is written down even if nobody waits for the answer any more.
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
        self.end(ObservedEnd::ClientClosed);
        let record = self.record.clone();
        self.context.recorder.update(|history| history.connections.push(record));
    }
}
