//! The clients that receive a round, and what each must get.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use rollcall_chaos::mqtt::link::MqttConnection;
use rollcall_chaos::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, MqttVersion};
use tokio::time::timeout;

use super::message::{EVENT_TOPIC, GROUP_NAME, LOAD_FILTER, LoadMessage, QOS2_FILTER, RETAINED_FILTER};
use super::{CLIENT_TIMEOUT, connect};
use crate::accidents::clients::connect_packet;

/// More connections than a session makes in the round after a recovery, so that its epoch has not caught up by then.
const LOST_RECONNECT_COUNT: usize = 3;

/// What a subscriber reads. All but `Online` are disconnected while a round is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriberRole {
    /// This and the next get all messages and wills.
    Absent,
    Online,
    GroupMember,
    /// This and the next subscribe once the values are retained.
    PersistentRetainedReader,
    CleanRetainedReader,
    EventReader,
    ReceiptReader,
}

impl SubscriberRole {
    fn filter(self) -> String {
        match self {
            Self::Absent | Self::Online => LOAD_FILTER.to_owned(),
            Self::GroupMember => format!("$share/{GROUP_NAME}/{QOS2_FILTER}"),
            Self::PersistentRetainedReader | Self::CleanRetainedReader => RETAINED_FILTER.to_owned(),
            Self::EventReader => EVENT_TOPIC.to_owned(),
            Self::ReceiptReader => "$receipts/#".to_owned(),
        }
    }

    fn qos(self) -> u8 {
        if matches!(self, Self::EventReader | Self::ReceiptReader) { 1 } else { 2 }
    }

    fn reads_retained(self) -> bool {
        matches!(self, Self::PersistentRetainedReader | Self::CleanRetainedReader)
    }

    /// Returns what must arrive in a round, with each stream in its order.
    fn expected(self, round: u32, command_recipients: &[String]) -> Vec<LoadMessage> {
        match self {
            Self::Absent | Self::Online => LoadMessage::all_qos2(round)
                .chain(LoadMessage::all_retained(round))
                .chain(LoadMessage::all_wills(round))
                .chain([LoadMessage::command(round)])
                .collect(),
            Self::GroupMember => LoadMessage::all_qos2(round).collect(),
            Self::PersistentRetainedReader | Self::CleanRetainedReader => LoadMessage::all_retained(round).collect(),
            Self::EventReader => LoadMessage::all_events(round).collect(),
            Self::ReceiptReader => {
                command_recipients.iter().map(|client| LoadMessage::receipt(round, client, "acknowledged")).collect()
            }
        }
    }
}

/// What a client knows about its session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionState {
    /// It is new or clean, and has no SUBACK yet.
    Unsubscribed,
    /// It began in the history that a recovery may have lost, so the CONNACK decides.
    PossiblyLost,
    /// It must be present, and the client does not subscribe again.
    Subscribed,
}

pub struct Subscriber {
    pub client_id: String,
    pub role: SubscriberRole,
    session: SessionState,
    connection: Option<MqttConnection>,
    /// The packet ids of the connection's QoS 2 messages that have no PUBREL yet.
    open_packet_ids: BTreeSet<u16>,
    /// What has arrived in all rounds, in order.
    received: Vec<LoadMessage>,
    /// The QoS 2 messages that have arrived again.
    repeated: Vec<LoadMessage>,
}

impl Subscriber {
    pub fn new(client_id: String, role: SubscriberRole) -> Self {
        Self {
            client_id,
            role,
            session: SessionState::Unsubscribed,
            connection: None,
            open_packet_ids: BTreeSet::new(),
            received: Vec::new(),
            repeated: Vec::new(),
        }
    }

    pub fn in_random_shard(role: SubscriberRole) -> Self {
        Self::new(format!("{role:?}-{}", rand::random::<u32>()), role)
    }

    /// Makes sure that the subscription exists before a round. An established session that stays absent does nothing.
    pub async fn prepare(&mut self, ports: &[u16]) -> anyhow::Result<()> {
        let needs_subscription = self.session != SessionState::Subscribed && !self.role.reads_retained();
        if needs_subscription || self.role == SubscriberRole::Online {
            self.resume(ports).await?;
            if self.session == SessionState::Unsubscribed {
                self.subscribe().await?;
            }
        }
        if self.role != SubscriberRole::Online {
            self.disconnect().await?;
        }
        Ok(())
    }

    /// Keeps the persistent reader from getting the next retained values live.
    pub async fn unsubscribe_from_retained(&mut self, ports: &[u16]) -> anyhow::Result<()> {
        if self.role != SubscriberRole::PersistentRetainedReader {
            return Ok(());
        }
        self.resume(ports).await?;
        wire::unsubscribe(self.output(), MqttVersion::V5, 1, RETAINED_FILTER);
        self.wait_for_response().await?;
        self.disconnect().await
    }

    /// Receives until the round is complete or the time is up, and disconnects. [`Self::check`] reports what is missing.
    pub async fn collect(&mut self, ports: &[u16], round: u32, command_recipients: &[String]) -> anyhow::Result<()> {
        if self.connection.is_none() {
            self.resume(ports).await?;
        }
        if self.role.reads_retained() {
            self.subscribe().await?;
        }
        let expected = self.role.expected(round, command_recipients);
        let receiving = async {
            while !expected.iter().all(|message| self.received.contains(message)) {
                self.handle_packet().await?;
            }
            anyhow::Ok(())
        };
        timeout(CLIENT_TIMEOUT, receiving).await.unwrap_or(Ok(()))?;
        self.disconnect().await
    }

    /// Fails unless all of a round has arrived in order, and no QoS 2 message twice. Returns how many were expected.
    pub fn check(&self, round: u32, recipients: &[String], repeatable_rounds: &BTreeSet<u32>) -> anyhow::Result<u64> {
        let client = &self.client_id;
        let repeated = list(self.repeated.iter().filter(|message| !repeatable_rounds.contains(&message.round)));
        ensure!(repeated.is_empty(), "P8: {client} has received QoS 2 messages again: {repeated}");

        let expected = self.role.expected(round, recipients);
        let missing = list(expected.iter().filter(|message| !self.received.contains(message)));
        ensure!(missing != list(&expected), "P8: {client} has its session, but has received nothing");
        ensure!(missing.is_empty(), "P8: {client} has not received {missing}");

        for stream in expected.iter().map(|message| &message.stream).collect::<BTreeSet<_>>() {
            // Nothing of an earlier round may follow, such as an outdated retained value.
            let of_stream = self.received.iter().filter(|message| message.stream == *stream);
            let arrivals: Vec<_> = of_stream.skip_while(|message| message.round != round).collect();
            ensure!(arrivals.is_sorted(), "P8: {client} has received out of order: {}", list(arrivals));
        }
        Ok(expected.len() as u64)
    }

    /// Stays away, reconnects a few times, or makes a clean start and subscribes again.
    pub async fn maybe_reconnect(&mut self, ports: &[u16]) -> anyhow::Result<()> {
        if self.role.reads_retained() || rand::random_ratio(1, 3) {
            return Ok(());
        }
        if rand::random() {
            self.session = SessionState::Unsubscribed;
            let packet = ConnectPacket { clean_start: true, ..connect_packet(self.client_id.clone(), true) };
            connect(ports, &packet).await?.0.disconnect().await;
            return Ok(());
        }
        for _ in 0..LOST_RECONNECT_COUNT {
            self.resume(ports).await?;
            self.disconnect().await?;
        }
        Ok(())
    }

    pub fn abort_connection(&mut self) {
        self.connection = None;
        self.open_packet_ids.clear();
    }

    pub fn allow_loss_of_session(&mut self) {
        if self.session == SessionState::Subscribed {
            self.session = SessionState::PossiblyLost;
        }
    }

    async fn resume(&mut self, ports: &[u16]) -> anyhow::Result<()> {
        let is_persistent = self.role != SubscriberRole::CleanRetainedReader;
        let (connection, is_present) = connect(ports, &connect_packet(self.client_id.clone(), is_persistent)).await?;
        self.connection = Some(connection);
        self.session = match self.session {
            SessionState::Subscribed | SessionState::PossiblyLost if is_present => SessionState::Subscribed,
            SessionState::Subscribed if is_persistent => bail!("the session of {} is lost", self.client_id),
            SessionState::Subscribed | SessionState::PossiblyLost | SessionState::Unsubscribed => {
                SessionState::Unsubscribed
            }
        };
        Ok(())
    }

    async fn subscribe(&mut self) -> anyhow::Result<()> {
        let filter = self.role.filter();
        let qos = self.role.qos();
        wire::subscribe(self.output(), MqttVersion::V5, 1, &filter, qos);
        let codes = self.wait_for_response().await?;
        ensure!(codes == [qos], "the subscription of {} was answered with {codes:?}", self.client_id);
        self.session = SessionState::Subscribed;
        Ok(())
    }

    /// Completes the open QoS 2 exchanges first, so that the client need not remember them.
    async fn disconnect(&mut self) -> anyhow::Result<()> {
        let completing = async {
            while !self.open_packet_ids.is_empty() {
                self.handle_packet().await?;
            }
            anyhow::Ok(())
        };
        let result = timeout(CLIENT_TIMEOUT, completing).await;
        result.with_context(|| format!("{} gets no PUBREL for {:?}", self.client_id, self.open_packet_ids))??;
        if let Some(connection) = self.connection.take() {
            connection.disconnect().await;
        }
        Ok(())
    }

    /// Returns the codes of the next SUBACK or UNSUBACK.
    async fn wait_for_response(&mut self) -> anyhow::Result<Vec<u8>> {
        let waiting = async {
            loop {
                if let Some(codes) = self.handle_packet().await? {
                    return Ok(codes);
                }
            }
        };
        let result = timeout(CLIENT_TIMEOUT, waiting).await;
        result.with_context(|| format!("{} gets no SUBACK or UNSUBACK", self.client_id))?
    }

    /// Sends what is pending, and handles one packet. Returns its codes if it is a SUBACK or an UNSUBACK.
    async fn handle_packet(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        let connection = self.connection.as_mut().unwrap();
        connection.flush().await?;
        match connection.receive().await.with_context(|| format!("{} is disconnected", self.client_id))? {
            InboundPacket::Publish(packet) => {
                ensure!(packet.qos > 0, "{} has received {} at QoS 0", self.client_id, packet.topic);
                wire::answer(connection.output(), &packet, 0);
                // Until its PUBREL, a packet id stands for the same message [MQTT-4.3.3-10].
                let is_new = packet.qos == 1 || self.open_packet_ids.insert(packet.packet_id);
                match LoadMessage::from_packet(&packet)?.filter(|_| is_new) {
                    Some(message) if !self.received.contains(&message) => self.received.push(message),
                    Some(message) if packet.qos == 2 => self.repeated.push(message),
                    Some(_) | None => {}
                }
            }
            InboundPacket::PubRel(ack) => {
                self.open_packet_ids.remove(&ack.packet_id);
                wire::reply(connection.output(), AckReply::PubComp(ack.packet_id));
            }
            InboundPacket::SubAck { codes } | InboundPacket::UnsubAck { codes } => return Ok(Some(codes)),
            other => bail!("{} has received {other:?}", self.client_id),
        }
        Ok(None)
    }

    fn output(&mut self) -> &mut Vec<u8> {
        self.connection.as_mut().unwrap().output()
    }
}

fn list<'a>(messages: impl IntoIterator<Item = &'a LoadMessage>) -> String {
    messages.into_iter().map(LoadMessage::to_string).collect::<Vec<_>>().join(" ")
}
