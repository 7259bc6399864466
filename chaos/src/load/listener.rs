//! A subscriber with a persistent session that stays online by reconnecting to any node. It receives the wills and the
//! lifecycle events of a run.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::interval;

use crate::load::LoadContext;
use crate::mqtt::link::{ConnectionError, KEEP_ALIVE_SECS, MqttConnection, PING_INTERVAL};
use crate::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, MqttVersion, NEVER_EXPIRES, PublishPacket};

const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(30);

/// A persistent subscription that passes each message to a callback, QoS 2 messages exactly once.
pub struct PersistentSubscriber {
    context: LoadContext,
    connect: ConnectPacket,
    filter: &'static str,
    link: MqttConnection,
    /// The packet ids of QoS 2 messages that were delivered but not yet released.
    awaiting_pubrel: BTreeSet<u16>,
    rng: SmallRng,
}

impl PersistentSubscriber {
    /// Creates the session and subscribes.
    ///
    /// # Errors
    /// Fails if the subscription is not granted at `qos` in time.
    pub async fn start(
        context: &LoadContext,
        name: &str,
        filter: &'static str,
        qos: u8,
        mut rng: SmallRng,
    ) -> anyhow::Result<Self> {
        let connect = ConnectPacket {
            version: MqttVersion::V5,
            client_id: name.to_owned(),
            clean_start: false,
            session_expiry_secs: NEVER_EXPIRES,
            keep_alive_secs: KEEP_ALIVE_SECS,
            receive_maximum: 100,
            max_packet_bytes: None,
            will: None,
            login: None,
        };
        let subscribed = async {
            let mut link = dial_any_node(context, &connect, &mut rng).await.0;
            wire::subscribe(link.output(), MqttVersion::V5, 1, filter, qos);
            link.flush().await?;
            match link.receive().await? {
                InboundPacket::SubAck { codes } if codes == [qos] => Ok(link),
                other => Err(ConnectionError::unexpected(other, "a successful SUBACK")),
            }
        };
        let link = tokio::time::timeout(SUBSCRIBE_TIMEOUT, subscribed).await;
        let link = link.with_context(|| format!("{name} timed out subscribing"))?;
        let link = link.with_context(|| format!("{name} failed to subscribe"))?;
        Ok(Self { context: context.clone(), connect, filter, link, awaiting_pubrel: BTreeSet::new(), rng })
    }

    /// Calls `on_message` for every message until `stop` becomes `true`. A lost session is recorded as a finding.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>, mut on_message: impl FnMut(&PublishPacket)) {
        loop {
            let result = tokio::select! {
                result = self.serve(&mut on_message) => result,
                _ = stop.wait_for(|stop| *stop) => break,
            };
            if let Err(ConnectionError::Protocol(violation)) = result {
                self.context.recorder.record_finding(format!("{} received {violation}", self.connect.client_id));
            }
            tokio::select! {
                (link, session_present) = dial_any_node(&self.context, &self.connect, &mut self.rng) => {
                    self.link = link;
                    if !session_present {
                        self.context.recorder.record_finding(format!("P8: the session of {} is gone", self.connect.client_id));
                        wire::subscribe(self.link.output(), MqttVersion::V5, 1, self.filter, 2);
                    }
                }
                _ = stop.wait_for(|stop| *stop) => return,
            }
        }
        self.link.disconnect().await;
    }

    async fn serve(&mut self, on_message: &mut impl FnMut(&PublishPacket)) -> Result<(), ConnectionError> {
        let mut keep_alive = interval(PING_INTERVAL);
        loop {
            self.link.flush().await?;
            tokio::select! {
                packet = self.link.receive() => self.handle_packet(&packet?, on_message)?,
                _ = keep_alive.tick() => self.link.keep_alive().await?,
            }
        }
    }

    fn handle_packet(
        &mut self,
        packet: &InboundPacket,
        on_message: &mut impl FnMut(&PublishPacket),
    ) -> Result<(), ConnectionError> {
        let reply = match packet {
            InboundPacket::Publish(message) => {
                let is_duplicate = message.qos == 2 && !self.awaiting_pubrel.insert(message.packet_id);
                if !is_duplicate {
                    on_message(message);
                }
                match message.qos {
                    0 => return Ok(()),
                    1 => AckReply::PubAck(message.packet_id),
                    _ => AckReply::PubRec(message.packet_id),
                }
            }
            InboundPacket::PubRel(ack) => {
                self.awaiting_pubrel.remove(&ack.packet_id);
                AckReply::PubComp(ack.packet_id)
            }
            InboundPacket::PingResp | InboundPacket::SubAck { .. } => return Ok(()),
            InboundPacket::Disconnect { code, .. } => return Err(ConnectionError::Disconnected(*code)),
            other => return Err(ConnectionError::unexpected(other.clone(), "a PUBLISH or PUBREL")),
        };
        wire::reply(self.link.output(), reply);
        Ok(())
    }
}

/// Tries random nodes until one accepts. Returns the connection and Session Present.
pub async fn dial_any_node(
    context: &LoadContext,
    connect: &ConnectPacket,
    rng: &mut SmallRng,
) -> (MqttConnection, bool) {
    loop {
        let node = context.random_node(rng);
        if let Ok((stream, _)) = MqttConnection::dial(context.mqtt_ports[node]).await
            && let Ok((link, connack)) = MqttConnection::open(stream, connect).await
        {
            return (link, connack.session_present);
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(50..250))).await;
    }
}
