//! The clients that publish a round.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use rollcall_chaos::mqtt::link::MqttConnection;
use rollcall_chaos::mqtt::wire::{
    self, AckReply, ConnectPacket, InboundPacket, MIN_FAILURE_CODE, MqttVersion, PublishPacket, WillMessage,
};

use super::message::{LoadMessage, QOS2_MESSAGES_PER_PUBLISHER};
use super::{KEY_COUNT, connect, key_in_part};
use crate::accidents::clients::{connect_packet, publish_and_wait};

const CLEAN_START_PROBABILITY: f64 = 0.25;

/// A device with a persistent session, which uses the same packet ids in each round.
pub struct Qos2Publisher {
    key: u32,
    client_id: String,
    has_session: bool,
    /// The packet ids that have no PUBCOMP yet.
    open_packet_ids: BTreeSet<u16>,
}

impl Qos2Publisher {
    pub fn new(key: u32) -> Self {
        let client_id = key_in_part("device-", key, KEY_COUNT);
        Self { key, client_id, has_session: false, open_packet_ids: BTreeSet::new() }
    }

    pub async fn maybe_start_clean(&mut self, ports: &[u16]) -> anyhow::Result<()> {
        if rand::random_bool(CLEAN_START_PROBABILITY) {
            let packet = ConnectPacket { clean_start: true, ..connect_packet(self.client_id.clone(), true) };
            connect(ports, &packet).await?.0.disconnect().await;
            self.open_packet_ids.clear();
        }
        Ok(())
    }

    /// Publishes the messages of a round, and leaves the PUBREL of one for the next. If a recovery loses that PUBREL, the
    /// shard holds a packet id that the client uses for a new message.
    pub async fn publish(&mut self, ports: &[u16], round: u32) -> anyhow::Result<()> {
        let (mut connection, is_present) = connect(ports, &connect_packet(self.client_id.clone(), true)).await?;
        ensure!(is_present || !self.has_session, "the session of {} is lost", self.client_id);
        self.has_session = true;
        self.release_all_but(&mut connection, None).await?;

        for number in 0..QOS2_MESSAGES_PER_PUBLISHER {
            let packet = LoadMessage::qos2(self.key, round, number).to_packet(2, number + 1);
            self.open_packet_ids.insert(packet.packet_id);
            wire::publish(connection.output(), MqttVersion::V5, &packet);
        }
        connection.flush().await?;
        for _ in 0..QOS2_MESSAGES_PER_PUBLISHER {
            let response = connection.receive().await?;
            let is_accepted = matches!(response, InboundPacket::PubRec(ack) if ack.code < MIN_FAILURE_CODE);
            ensure!(is_accepted, "{} has received {response:?} for a PUBLISH", self.client_id);
        }
        let kept_packet_id = round as u16 % QOS2_MESSAGES_PER_PUBLISHER + 1;
        self.release_all_but(&mut connection, Some(kept_packet_id)).await?;
        connection.disconnect().await;
        Ok(())
    }

    async fn release_all_but(&mut self, connection: &mut MqttConnection, kept: Option<u16>) -> anyhow::Result<()> {
        let released: Vec<u16> = self.open_packet_ids.iter().copied().filter(|id| Some(*id) != kept).collect();
        released.iter().for_each(|id| wire::reply(connection.output(), AckReply::PubRel(*id)));
        connection.flush().await?;
        for _ in released {
            match connection.receive().await? {
                InboundPacket::PubComp(ack) => self.open_packet_ids.remove(&ack.packet_id),
                other => bail!("{} has received {other:?} for a PUBREL", self.client_id),
            };
        }
        Ok(())
    }
}

/// Publishes the command and the retained values of a round.
pub async fn publish_at_qos1(ports: &[u16], round: u32) -> anyhow::Result<()> {
    let (mut connection, _) = connect(ports, &connect_packet("load-backend".into(), false)).await?;
    let retained =
        LoadMessage::all_retained(round).map(|value| PublishPacket { retain: true, ..value.to_packet(1, 1) });
    for packet in retained.chain([LoadMessage::command(round).to_packet(1, 1)]) {
        publish_and_wait(&mut connection, &packet).await.with_context(|| format!("publishing on {}", packet.topic))?;
    }
    connection.disconnect().await;
    Ok(())
}

/// Causes the event and the will with this number.
pub async fn subscribe_and_crash(ports: &[u16], round: u32, number: u16) -> anyhow::Result<()> {
    let message = LoadMessage::will(round, number);
    let filter = message.event_filter();
    let payload = message.payload().into();
    let will = WillMessage { qos: 2, retain: false, topic: message.stream, payload, delay_secs: 0 };
    let packet = ConnectPacket { will: Some(will), ..connect_packet(format!("load-crashing-{number}"), false) };
    let (mut connection, _) = connect(ports, &packet).await?;
    wire::subscribe(connection.output(), MqttVersion::V5, 1, &filter, 0);
    connection.flush().await?;
    let response = connection.receive().await?;
    ensure!(response == InboundPacket::SubAck { codes: vec![0] }, "{filter} was answered with {response:?}");
    Ok(())
}
