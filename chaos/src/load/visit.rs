//! One connection of a client that is written down in the history, whatever becomes of it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::history::{Action, At, Connection, End};
use crate::load::Scene;
use crate::mqtt::link::{KEEP_ALIVE, Link, Lost};
use crate::mqtt::wire::{self, Connect, Packet, Publish, Reply, Version};

/// How long an answer may take: longer than a leader's death and an election.
pub const ANSWER: Duration = Duration::from_secs(10);

const LAST_WORDS: Duration = Duration::from_millis(100);

/// A CONNECT for a session that ends with its connection.
pub fn clean(client_id: String, version: Version) -> Connect {
    let expiry = 0;
    let will = None;
    let login = None;
    Connect { version, client_id, clean: true, expiry, keep_alive: KEEP_ALIVE, receive_maximum: 100, will, login }
}

pub struct Visit {
    link: Link,
    version: Version,
    scene: Scene,
    record: Connection,
    packet_id: u16,
    /// What has come and nobody has looked at yet.
    messages: VecDeque<Publish>,
    pub resumed: bool,
    /// The address that the client was told to go to.
    pub elsewhere: Option<String>,
    over: bool,
}

impl Visit {
    /// # Errors
    /// There is no connection; whether the cluster counted one is unknown, unless it was refused.
    pub async fn open(scene: &Scene, node: usize, connect: &Connect) -> Result<Self, Lost> {
        let asked = scene.recorder.now();
        let (stream, peer) = Link::dial(scene.ports[node]).await?;
        let record = Connection {
            client_id: connect.client_id.clone(),
            peer,
            node,
            five: connect.version == Version::V5,
            asked,
            granted: None,
            alive: asked,
            ended: asked,
            end: End::Closed,
            superseded: None,
            late: None,
            subscribed: Vec::new(),
        };
        let mut attempt = Attempt { scene, record: Some(record) };
        let opened = Link::open(stream, connect).await;
        scene.recorder.operation(Action::Connect, asked, opened.is_ok());
        let (link, told) = opened?;
        let now = scene.recorder.now();
        let mut record = attempt.record.take().ok_or_else(|| Lost::Gone("it was given up".into()))?;
        record.granted = Some(now);
        record.alive = now;
        let scene = scene.clone();
        let messages = VecDeque::new();
        let resumed = told.session_present;
        let version = connect.version;
        let packet_id = 0;
        let elsewhere = None;
        let over = false;
        Ok(Self { link, version, scene, record, packet_id, messages, resumed, elsewhere, over })
    }

    pub fn granted(&self) -> At {
        self.record.granted.unwrap_or_default()
    }

    pub fn ended(&self) -> At {
        self.record.ended
    }

    /// When the last ping that was answered had been sent.
    pub fn alive(&self) -> At {
        self.record.alive
    }

    pub fn node(&self) -> usize {
        self.record.node
    }

    pub fn peer(&self) -> &str {
        &self.record.peer
    }

    fn next_id(&mut self) -> u16 {
        self.packet_id = self.packet_id % u16::MAX + 1;
        self.packet_id
    }

    pub async fn subscribe(&mut self, filter: &str, qos: u8) -> Result<(), Lost> {
        let id = self.next_id();
        let begun = self.scene.recorder.now();
        wire::subscribe(self.link.output(), self.version, id, filter, qos);
        let place = self.record.subscribed.len();
        self.record.subscribed.push((filter.to_owned(), false));
        let answered = self.answer(|packet| match packet {
            Packet::SubAck { codes } => Some(codes.iter().all(|code| *code < wire::FAILURE)),
            _ => None,
        });
        let answered = answered.await;
        self.scene.recorder.operation(Action::Subscribe, begun, answered == Ok(true));
        self.record.subscribed[place].1 = answered == Ok(true);
        if answered? { Ok(()) } else { Err(Lost::Gone("the subscription was refused".into())) }
    }

    /// At QoS 1.
    pub async fn publish(&mut self, topic: &str, payload: &str, retain: bool) -> Result<(), Lost> {
        let message = Publish { retain, ..self.message_to(topic, payload) };
        wire::publish(self.link.output(), self.version, &message);
        taken(self.acknowledged(&message).await?)
    }

    /// With RETAIN, at QoS 1. Says whether it was taken: a broker without room may refuse it and go on.
    pub async fn retain(&mut self, topic: &str, payload: &str) -> Result<bool, Lost> {
        let message = Publish { retain: true, ..self.message_to(topic, payload) };
        wire::publish(self.link.output(), self.version, &message);
        self.acknowledged(&message).await
    }

    /// All of these topics and payloads at QoS 1, and waits for the last PUBACK: they come in the order of the messages
    /// [MQTT-4.6.0-2].
    pub async fn publish_all(&mut self, messages: &[(String, String)], retain: bool) -> Result<(), Lost> {
        for (topic, payload) in messages {
            let message = Publish { retain, ..self.message_to(topic, payload) };
            wire::publish(self.link.output(), self.version, &message);
        }
        let last = self.packet_id;
        let all_taken = AtomicBool::new(true);
        let answered = self.answer(|packet| match packet {
            Packet::PubAck(ack) => {
                all_taken.fetch_and(ack.code < wire::FAILURE, Ordering::Relaxed);
                (ack.packet_id == last).then_some(())
            }
            _ => None,
        });
        answered.await?;
        taken(all_taken.into_inner())
    }

    /// At QoS 1, for subscribers who take it within so many seconds.
    pub async fn publish_for(&mut self, seconds: u32, topic: &str, payload: &str) -> Result<(), Lost> {
        let message = self.message_to(topic, payload);
        wire::publish_for(self.link.output(), seconds, &message);
        taken(self.acknowledged(&message).await?)
    }

    fn message_to(&mut self, topic: &str, payload: &str) -> Publish {
        let topic = topic.to_owned();
        let payload = payload.as_bytes().to_vec();
        let packet_id = self.next_id();
        Publish { qos: 1, duplicate: false, retain: false, packet_id, topic, payload }
    }

    /// Whether it was not refused.
    async fn acknowledged(&mut self, message: &Publish) -> Result<bool, Lost> {
        let packet_id = message.packet_id;
        let begun = self.scene.recorder.now();
        let answered = self.answer(|packet| match packet {
            Packet::PubAck(ack) if ack.packet_id == packet_id => Some(ack.code < wire::FAILURE),
            _ => None,
        });
        let answered = answered.await;
        let action = if message.retain { Action::Retain } else { Action::Publish };
        self.scene.recorder.operation(action, begun, answered == Ok(true));
        answered
    }

    /// Asks whether the connection is still there.
    pub async fn ping(&mut self) -> Result<(), Lost> {
        let sent = self.scene.recorder.now();
        wire::ping(self.link.output());
        self.answer(|packet| (*packet == Packet::PingResp).then_some(())).await?;
        self.record.alive = sent;
        Ok(())
    }

    /// Goes on for so long, taking what comes.
    pub async fn stay(&mut self, time: Duration) -> Result<(), Lost> {
        self.wait_for(time, |_| None::<()>).await.map(drop)
    }

    /// Until the connection is lost.
    pub async fn stay_on(&mut self) -> Lost {
        loop {
            if let Err(lost) = self.stay(ANSWER).await {
                return lost;
            }
        }
    }

    /// As [`Visit::stay`], but no longer than until the next storm, or until the work is over.
    pub async fn stay_until_storm(&mut self, time: Duration) -> Result<(), Lost> {
        let mut storm = self.scene.storm.clone();
        let mut over = self.scene.over.clone();
        storm.mark_unchanged();
        tokio::select! {
            stayed = self.stay(time) => stayed,
            _ = storm.changed() => Ok(()),
            _ = over.wait_for(|over| *over) => Ok(()),
        }
    }

    /// Waits for a message; `None` if none came in time.
    pub async fn message(&mut self, limit: Duration, wanted: impl Fn(&Publish) -> bool) -> Result<Option<()>, Lost> {
        self.find(limit, |message| wanted(message).then_some(())).await
    }

    /// What a message says that is waited for; `None` if none came in time.
    pub async fn find<T>(
        &mut self,
        limit: Duration,
        wanted: impl Fn(&Publish) -> Option<T>,
    ) -> Result<Option<T>, Lost> {
        while let Some(message) = self.messages.pop_front() {
            if let Some(found) = wanted(&message) {
                return Ok(Some(found));
            }
        }
        let found = self.wait_for(limit, |packet| match packet {
            Packet::Publish(message) => wanted(message),
            _ => None,
        });
        found.await
    }

    /// Waits for the end that the broker makes of it, having said that a newer connection has its CONNACK.
    pub async fn superseded(mut self, at: At, limit: Duration) {
        self.record.superseded = Some(at);
        let id = self.next_id();
        let filter = format!("late/{}", self.record.client_id);
        let sent = self.scene.recorder.now();
        wire::subscribe(self.link.output(), self.version, id, &filter, 0);
        self.record.late = Some((sent, false));
        if self.flush().await.is_err() {
            return;
        }
        let granted = self.wait_for(limit, |packet| match packet {
            Packet::SubAck { codes } => Some(codes.iter().all(|code| *code < wire::FAILURE)),
            _ => None,
        });
        if granted.await == Ok(Some(true)) {
            self.record.late = Some((sent, true));
        }
        // The end of it is written down, not handled.
        let _ = self.stay(limit).await;
    }

    /// DISCONNECT, and waits until the broker has closed: closing first could overtake it.
    pub async fn leave(mut self) -> At {
        wire::disconnect(self.link.output());
        self.go().await
    }

    /// DISCONNECT with the wish to have the will published.
    pub async fn leave_with_will(mut self) -> At {
        wire::disconnect_with_will(self.link.output());
        self.go().await
    }

    /// DISCONNECT, and closes at once, as most devices do; `expiry` is what it changes the session's to.
    pub async fn hang_up(mut self, expiry: Option<u32>) -> At {
        match expiry {
            Some(expiry) => wire::disconnect_for(self.link.output(), expiry),
            None => wire::disconnect(self.link.output()),
        }
        if self.flush().await.is_ok() {
            self.end(End::Left);
        }
        self.record.ended
    }

    /// Publishes all these at QoS 0, the first of them with RETAIN, and hangs up: in one write, as `mosquitto_pub` may.
    pub async fn say_and_hang_up(mut self, messages: &[(String, String)]) -> At {
        for (place, (topic, payload)) in messages.iter().enumerate() {
            let message = Publish { qos: 0, retain: place == 0, ..self.message_to(topic, payload) };
            wire::publish(self.link.output(), self.version, &message);
        }
        self.hang_up(None).await
    }

    async fn go(mut self) -> At {
        if self.flush().await.is_ok() {
            self.end(End::Left);
            // Nothing that still comes matters.
            let _ = timeout(ANSWER, async { while self.link.receive().await.is_ok() {} }).await;
        }
        self.record.ended
    }

    /// Closes the socket without a word.
    pub fn vanish(mut self) -> At {
        self.end(End::Vanished);
        self.record.ended
    }

    async fn answer<T>(&mut self, wanted: impl Fn(&Packet) -> Option<T>) -> Result<T, Lost> {
        self.flush().await?;
        self.wait_for(ANSWER, wanted).await?.ok_or_else(|| Lost::Gone(format!("no answer within {ANSWER:?}")))
    }

    async fn wait_for<T>(&mut self, limit: Duration, wanted: impl Fn(&Packet) -> Option<T>) -> Result<Option<T>, Lost> {
        let started = Instant::now();
        loop {
            let left = limit.saturating_sub(started.elapsed());
            let packet = match timeout(left, self.link.receive()).await {
                Err(_) => return Ok(None),
                Ok(Ok(packet)) => packet,
                Ok(Err(lost)) => return Err(self.lost(lost)),
            };
            if let Some(found) = wanted(&packet) {
                self.acknowledge(&packet).await?;
                return Ok(Some(found));
            }
            self.acknowledge(&packet).await?;
            match packet {
                Packet::Disconnect { code, elsewhere } => {
                    self.elsewhere = elsewhere;
                    return Err(self.lost(Lost::Disconnected(code)));
                }
                Packet::Publish(message) => self.messages.push_back(message),
                _ => {}
            }
        }
    }

    async fn acknowledge(&mut self, packet: &Packet) -> Result<(), Lost> {
        match packet {
            Packet::Publish(message) if message.qos == 1 => {
                wire::reply(self.link.output(), Reply::Ack(message.packet_id));
                self.flush().await
            }
            _ => Ok(()),
        }
    }

    async fn flush(&mut self) -> Result<(), Lost> {
        let Err(lost) = self.link.flush().await else { return Ok(()) };
        // Why the broker has closed may be here already.
        while let Ok(Ok(packet)) = timeout(LAST_WORDS, self.link.receive()).await {
            if let Packet::Disconnect { code, elsewhere } = packet {
                self.elsewhere = elsewhere;
                return Err(self.lost(Lost::Disconnected(code)));
            }
        }
        Err(self.lost(lost))
    }

    fn lost(&mut self, lost: Lost) -> Lost {
        match &lost {
            Lost::Disconnected(code) => self.end(End::Disconnected(*code)),
            Lost::Gone(_) | Lost::Refused(_) => self.end(End::Closed),
            Lost::Malformed(what) => {
                self.scene.recorder.finding(format!("{} received {what}", self.record.client_id));
                self.end(End::Closed);
            }
        }
        lost
    }

    fn end(&mut self, end: End) {
        if !self.over {
            self.over = true;
            self.record.end = end;
            self.record.ended = self.scene.recorder.now();
        }
    }
}

fn taken(taken: bool) -> Result<(), Lost> {
    if taken { Ok(()) } else { Err(Lost::Gone("the publish was refused".into())) }
}

/// A CONNECT that was sent is written down even if nobody waits for the answer any more.
struct Attempt<'a> {
    scene: &'a Scene,
    record: Option<Connection>,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some(mut record) = self.record.take() {
            record.ended = self.scene.recorder.now();
            self.scene.recorder.add(|history| history.connections.push(record));
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.end(End::Vanished);
        let record = self.record.clone();
        self.scene.recorder.add(|history| history.connections.push(record));
    }
}
