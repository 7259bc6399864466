//! The client side of a simulated connection, and the context that all simulated clients share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::SmallRng;
use rollcall_chaos::durable::plan::StreamPlan;
use rollcall_chaos::history::{ConnectionRecord, ObservedEnd};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::broker::{BrokerPacket, ClientPacket, SimConnect};
use super::node::RunningNodes;
use super::recorder::HistoryRecorder;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the broker to close a connection that was taken over.
const SUPERSEDED_CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_SESSION_EXPIRY_SECS: u32 = 3_600;

/// The MQTT reason code "Use another server".
const REASON_USE_ANOTHER_SERVER: u8 = 0x9C;
/// The MQTT reason code "Session taken over".
const REASON_SESSION_TAKEN_OVER: u8 = 0x8E;

/// The state that all simulated clients share.
#[derive(Clone)]
pub(super) struct ClientContext {
    pub running_nodes: RunningNodes,
    pub node_count: usize,
    pub recorder: HistoryRecorder,
    /// The topics and subscribers of the numbered message streams.
    pub plan: StreamPlan,
    /// The number of receivers that have subscribed.
    pub subscribed_receivers: Arc<AtomicUsize>,
    /// Whether the publisher has finished, with all its messages acknowledged.
    pub publisher_finished: Arc<AtomicBool>,
    /// The last status that the device's follower has received.
    pub last_device_status: Arc<Mutex<Bytes>>,
}

/// The connection was refused or closed, or a request on it failed or timed out.
#[derive(Debug)]
pub(super) struct ConnectionLost;

/// The client side of one connection. Dropping it closes the connection, and adds it to the history.
pub(super) struct SimClient {
    context: ClientContext,
    /// `None` once the connection has ended.
    to_broker: Option<UnboundedSender<ClientPacket>>,
    from_broker: UnboundedReceiver<BrokerPacket>,
    /// Messages that have arrived but not been read, as topic, payload and inbox position.
    messages: Vec<(String, Bytes, Option<u64>)>,
    pub session_present: bool,
    /// What the history will record about this connection.
    pub record: ConnectionRecord,
}

impl Drop for SimClient {
    fn drop(&mut self) {
        self.record.ended_at = if self.record.end == ObservedEnd::ClientClosed {
            self.context.recorder.now()
        } else {
            self.record.ended_at
        };
        let log = self.record.clone();
        self.context.recorder.update(|history| history.connections.push(log));
    }
}

/// The contents of a simulated client's CONNECT.
pub(super) struct ConnectOptions {
    pub client_id: String,
    pub persistent: bool,
    /// Used only if the session is persistent.
    pub session_expiry_secs: u32,
    pub will: Option<Message>,
}

impl ConnectOptions {
    pub(super) fn clean(client_id: String) -> Self {
        ConnectOptions { client_id, persistent: false, session_expiry_secs: DEFAULT_SESSION_EXPIRY_SECS, will: None }
    }

    pub(super) fn persistent(client_id: String) -> Self {
        ConnectOptions { persistent: true, ..ConnectOptions::clean(client_id) }
    }
}

impl ClientContext {
    pub(super) fn random_node(&self, rng: &mut SmallRng) -> usize {
        rng.random_range(0..self.node_count)
    }

    /// Sleeps for a random number of milliseconds in the range `ms`.
    pub(super) async fn pause(&self, rng: &mut SmallRng, ms: std::ops::Range<u64>) {
        sleep(Duration::from_millis(rng.random_range(ms))).await;
    }

    /// Connects to a node, and waits until the session is granted.
    pub(super) async fn connect(
        &self,
        node: usize,
        options: ConnectOptions,
        rng: &mut SmallRng,
    ) -> Result<SimClient, ConnectionLost> {
        let (to_broker, from_client) = unbounded_channel();
        let (to_client, from_broker) = unbounded_channel();
        let peer = format!("{}@{:016x}", options.client_id, rng.random::<u64>());
        let requested_at = self.recorder.now();
        let record = ConnectionRecord {
            client_id: options.client_id.clone(),
            peer: peer.clone(),
            node,
            is_v5: true,
            requested_at,
            granted_at: None,
            last_alive_at: requested_at,
            ended_at: requested_at,
            end: ObservedEnd::ClientClosed,
            superseded_at: None,
            late_subscribe: None,
            subscribed: Vec::new(),
        };
        let will = options.will.map(Arc::new);
        let connect = SimConnect {
            client_id: options.client_id,
            peer,
            session_expiry_secs: if options.persistent { options.session_expiry_secs } else { 0 },
            clean_start: !options.persistent,
            will,
            from_client,
            to_client,
        };
        if !self.running_nodes.connect(node, connect) {
            return Err(ConnectionLost);
        }
        let context = self.clone();
        let messages = Vec::new();
        let mut client =
            SimClient { context, to_broker: Some(to_broker), from_broker, messages, session_present: false, record };
        let is_connack = |packet: &BrokerPacket| match packet {
            BrokerPacket::Granted { present } => Some(Ok(*present)),
            BrokerPacket::Refused => Some(Err(ConnectionLost)),
            _ => None,
        };
        client.session_present = client.wait_for_response(is_connack).await??;
        client.record.granted_at = Some(self.recorder.now());
        Ok(client)
    }
}

impl SimClient {
    pub(super) fn send(&self, packet: ClientPacket) -> Result<(), ConnectionLost> {
        self.to_broker.as_ref().ok_or(ConnectionLost)?.send(packet).map_err(|_| ConnectionLost)
    }

    /// Records that the connection has ended now, and returns the error for the caller to pass on.
    pub(super) fn record_end(&mut self, end: ObservedEnd) -> ConnectionLost {
        self.record_end_at(end, self.context.recorder.now())
    }

    /// Records how and when the connection ended, unless an end is already recorded.
    fn record_end_at(&mut self, end: ObservedEnd, at: Duration) -> ConnectionLost {
        if self.record.end == ObservedEnd::ClientClosed {
            self.record.end = end;
            self.record.ended_at = at;
        }
        self.to_broker = None;
        ConnectionLost
    }

    /// Waits for the next packet. If the broker ends the connection instead, records that and fails.
    pub(super) async fn next_packet(&mut self) -> Result<BrokerPacket, ConnectionLost> {
        match self.from_broker.recv().await {
            Some(BrokerPacket::GoAway) => {
                Err(self.record_end(ObservedEnd::BrokerDisconnect(REASON_USE_ANOTHER_SERVER)))
            }
            Some(BrokerPacket::TakenOver) => {
                Err(self.record_end(ObservedEnd::BrokerDisconnect(REASON_SESSION_TAKEN_OVER)))
            }
            Some(BrokerPacket::Closed(at)) => Err(self.record_end_at(ObservedEnd::BrokerClosed, at)),
            Some(packet) => Ok(packet),
            None => Err(self.record_end(ObservedEnd::BrokerClosed)),
        }
    }

    /// Waits for the first packet from which `extract` returns a value. Messages that arrive meanwhile are buffered.
    pub(super) async fn wait_for_response<T>(
        &mut self,
        extract: impl Fn(&BrokerPacket) -> Option<T>,
    ) -> Result<T, ConnectionLost> {
        let waiting = async {
            loop {
                match self.next_packet().await? {
                    BrokerPacket::Message { topic, payload, position } => {
                        self.messages.push((topic, payload, position))
                    }
                    packet => {
                        if let Some(found) = extract(&packet) {
                            return Ok(found);
                        }
                    }
                }
            }
        };
        timeout(RESPONSE_TIMEOUT, waiting).await.unwrap_or(Err(ConnectionLost))
    }

    pub(super) async fn subscribe(&mut self, filter: &str, qos: QoS) -> Result<(), ConnectionLost> {
        let index = self.record.subscribed.len();
        self.record.subscribed.push((filter.into(), false));
        self.send(ClientPacket::Subscribe { filter: filter.into(), qos })?;
        let granted = self
            .wait_for_response(|packet| if let BrokerPacket::Subscribed(done) = packet { Some(*done) } else { None })
            .await?;
        self.record.subscribed[index].1 = granted;
        granted.then_some(()).ok_or(ConnectionLost)
    }

    pub(super) async fn unsubscribe(&mut self, filter: &str) -> Result<(), ConnectionLost> {
        self.send(ClientPacket::Unsubscribe(filter.into()))?;
        let done = self
            .wait_for_response(|packet| if let BrokerPacket::Unsubscribed(done) = packet { Some(*done) } else { None })
            .await?;
        done.then_some(()).ok_or(ConnectionLost)
    }

    pub(super) async fn publish(&mut self, topic: &str, payload: Bytes, retain: bool) -> Result<(), ConnectionLost> {
        self.try_publish(topic, payload, retain).await?.then_some(()).ok_or(ConnectionLost)
    }

    /// Publishes a retained message, and returns whether it was accepted. It is refused if the disks are too full.
    pub(super) async fn retain(&mut self, topic: &str, payload: Bytes) -> Result<bool, ConnectionLost> {
        self.try_publish(topic, payload, true).await
    }

    async fn try_publish(&mut self, topic: &str, payload: Bytes, retain: bool) -> Result<bool, ConnectionLost> {
        self.send(ClientPacket::Publish { topic: topic.into(), payload, qos: QoS::AtLeastOnce, retain })?;
        self.wait_for_response(
            |packet| if let BrokerPacket::Published(accepted) = packet { Some(*accepted) } else { None },
        )
        .await
    }

    pub(super) async fn ping(&mut self) -> Result<(), ConnectionLost> {
        let sent = self.context.recorder.now();
        self.send(ClientPacket::Ping)?;
        self.wait_for_response(|packet| matches!(packet, BrokerPacket::Pong).then_some(())).await?;
        self.record.last_alive_at = sent;
        Ok(())
    }

    /// Returns the topic, payload and inbox position of the next message.
    pub(super) async fn next_message(&mut self) -> Result<(String, Bytes, Option<u64>), ConnectionLost> {
        while self.messages.is_empty() {
            if let BrokerPacket::Message { topic, payload, position } = self.next_packet().await? {
                self.messages.push((topic, payload, position));
            }
        }
        Ok(self.messages.remove(0))
    }

    /// Returns whether a message with this payload arrives within `limit`. Other messages are discarded.
    pub(super) async fn wait_for_payload(&mut self, payload: &[u8], limit: Duration) -> Result<bool, ConnectionLost> {
        let waiting = async {
            loop {
                if self.next_message().await?.1 == payload {
                    return Ok(());
                }
            }
        };
        timeout(limit, waiting).await.map_or(Ok(false), |result| result.map(|()| true))
    }

    /// Sends a DISCONNECT, and waits until the session is released.
    pub(super) async fn disconnect(mut self) {
        if self.send(ClientPacket::Disconnect).is_ok() {
            self.record.end = ObservedEnd::ClientDisconnect;
            self.record.ended_at = self.context.recorder.now();
            drop(timeout(RESPONSE_TIMEOUT, async { while self.from_broker.recv().await.is_some() {} }).await);
        }
    }

    /// Sends a DISCONNECT, and closes the connection at once.
    pub(super) fn disconnect_without_waiting(mut self) {
        if self.send(ClientPacket::Disconnect).is_ok() {
            self.record.end = ObservedEnd::ClientDisconnect;
            self.record.ended_at = self.context.recorder.now();
        }
    }

    /// Checks a connection that was taken over at time `at`: records whether it can still subscribe, and waits until it
    /// is closed.
    pub(super) async fn observe_takeover(mut self, at: Duration) {
        self.record.superseded_at = Some(at);
        if self.record.end != ObservedEnd::ClientClosed {
            return;
        }
        let sent = self.context.recorder.now();
        let granted = self.subscribe("late", QoS::AtMostOnce).await.is_ok();
        self.record.subscribed.pop();
        self.record.late_subscribe = Some((sent, granted));
        let ending = async { while self.next_packet().await.is_ok() {} };
        if timeout(SUPERSEDED_CLOSE_TIMEOUT, ending).await.is_err() {
            self.record.ended_at = self.context.recorder.now();
            self.record.end = ObservedEnd::ClientDisconnect;
        }
    }
}
