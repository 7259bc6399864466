//! Sends records to the other broker.
//!
//! The packet id of a message follows from its position in the inbox, and a PUBREC is stored before its PUBREL is sent. So
//! QoS 2 holds when another node takes the bridge over.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_proto::codec;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{Ack, Packet, PacketId, Publish, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_state::inbox::{PACKET_IDS, packet_id};
use rollcall_state::roster::CLUSTERS_OWN;
use rollcall_util::clock::boottime;

use super::link::Link;
use super::receipts::Receipts;
use super::remote::Remote;
use super::trail::{Hop, Trail};
use crate::outcome::Outcome;
use crate::record::Record;

/// How far a record has come.
#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Sent,
    /// Only its PUBREL is due.
    Received,
    Done,
}

pub struct Outgoing {
    remote: Arc<Remote>,
    /// `None` for a test, which has no inbox.
    receipts: Option<Receipts>,
    /// By id, until the whole batch has arrived. Another attempt goes on from there.
    stages: Mutex<HashMap<String, Stage>>,
}

impl Outgoing {
    pub fn new(remote: Arc<Remote>, receipts: Option<Receipts>) -> Self {
        Outgoing { remote, receipts, stages: Mutex::default() }
    }

    pub async fn send(&self, link: &mut Link, records: &[Arc<Record>]) -> Result<(), Outcome> {
        let mut rest = records;
        while !rest.is_empty() {
            let window = numbered(rest, link.window());
            rest = &rest[window.len()..];
            // Messages of an earlier connection count towards the other broker's limit until they are released.
            self.release(link, &window).await?;
            let refusal = self.publish(link, &window).await?;
            self.release(link, &window).await?;
            refusal.map_or(Ok(()), Err)?;
        }
        let mut stages = self.stages.lock();
        for record in records {
            stages.remove(&record.id);
        }
        Ok(())
    }

    fn stage(&self, record: &Record) -> Option<Stage> {
        self.stages.lock().get(&record.id).copied().or(record.is_received.then_some(Stage::Received))
    }

    fn advance(&self, record: &Record, stage: Stage) {
        self.stages.lock().insert(record.id.clone(), stage);
    }

    /// Returns once all are answered, with the first refusal if there is one.
    async fn publish(&self, link: &mut Link, window: &[(PacketId, &Record)]) -> Result<Option<Outcome>, Outcome> {
        let mut packets = Vec::new();
        let mut awaited = HashMap::new();
        let mut refusal = None;
        for (id, record) in window.iter().filter(|(_, record)| self.stage(record).is_none_or(|it| it == Stage::Sent)) {
            let Some(publish) = self.packet(link, *id, record) else { continue };
            let qos = publish.qos;
            let packet = Packet::Publish(publish);
            if let Err(why) = check(link, &packet) {
                refusal = Some(Outcome::Refused(why));
                break;
            }
            packets.push(packet);
            self.advance(record, if qos == QoS::AtMostOnce { Stage::Done } else { Stage::Sent });
            awaited.extend((qos != QoS::AtMostOnce).then_some((*id, (*record, qos))));
        }
        link.send(packets).await.map_err(Outcome::down)?;
        while !awaited.is_empty() {
            // Without error codes, MQTT 3.1.1 can only refuse a message by closing the connection.
            let Ack { packet_id, reason, .. } = link.ack().await.map_err(Outcome::unknown)?;
            let Some((record, qos)) = awaited.remove(&packet_id) else { continue };
            if reason.is_error() {
                self.stages.lock().remove(&record.id);
                refusal.get_or_insert_with(|| judge(reason));
            } else {
                self.advance(record, if qos == QoS::ExactlyOnce { Stage::Received } else { Stage::Done });
            }
        }
        Ok(refusal)
    }

    /// The second half of QoS 2.
    async fn release(&self, link: &mut Link, window: &[(PacketId, &Record)]) -> Result<(), Outcome> {
        let mut due = window.to_vec();
        due.retain(|(_, record)| self.stage(record) == Some(Stage::Received));
        let Some(receipts) = self.receipts.as_ref().filter(|_| !due.is_empty()) else { return Ok(()) };
        let positions = due.iter().filter_map(|(_, record)| record.position).collect();
        receipts.received(positions).await.map_err(Outcome::down)?;
        let releases = due.iter().map(|(id, _)| Packet::PubRel(Ack::new(*id, ReasonCode::Success))).collect();
        link.send(releases).await.map_err(Outcome::down)?;
        let mut awaited: HashMap<_, _> = due.into_iter().collect();
        while !awaited.is_empty() {
            if let Some(record) = awaited.remove(&link.ack().await.map_err(Outcome::down)?.packet_id) {
                self.advance(record, Stage::Done);
            }
        }
        Ok(())
    }

    /// `None` if the bridge no longer has a rule for it, if it has been there before, or if it has expired.
    fn packet(&self, link: &Link, id: PacketId, record: &Record) -> Option<Publish> {
        let (topic, most) = self.remote.mapping.outgoing.map(&record.message.topic)?;
        let mut trail = Trail::of(&record.message).unwrap_or_default();
        if !record.message.publisher.starts_with(CLUSTERS_OWN) {
            // The client may be the bridge of another broker: see `remote_name`.
            trail.add(Hop::named(&record.message.publisher));
        }
        // Without a position, no node could tell after a crash how far QoS 2 had come.
        let most = if record.position.is_some() { most } else { most.min(QoS::AtLeastOnce) };
        let qos = record.message.qos.min(most).min(link.offer.maximum_qos.unwrap_or(most));
        let now = boottime();
        let by_other_node = self.receipts.as_ref().zip(record.position).is_some_and(|(all, at)| all.may_be_sent(at));
        let dup = qos != QoS::AtMostOnce && (by_other_node || self.stage(record).is_some());
        // A handshake that may have begun is finished [MQTT-4.3.3-7].
        if trail.rules_out(&link.there) || record.message.is_expired(now) && !(dup && qos == QoS::ExactlyOnce) {
            return None;
        }
        let mut message = Message { topic: topic.into(), ..Message::clone(&record.message) };
        trail.add(self.remote.here.clone());
        trail.write_to(&mut message);
        message.properties.get_or_insert_default().message_expiry = record.message.remaining_expiry(now);
        Some(Publish {
            dup,
            qos,
            retain: message.retain && self.remote.outgoing_retain && link.offer.retain_available != Some(false),
            topic: message.topic,
            packet_id: (qos != QoS::AtMostOnce).then_some(id),
            properties: message.properties.filter(|_| link.version == Version::V5),
            payload: message.payload,
        })
    }
}

/// The first records with their packet ids: at most `most`, and no id twice.
fn numbered(records: &[Arc<Record>], most: usize) -> Vec<(PacketId, &Record)> {
    let first = records.iter().find_map(|record| record.position).unwrap_or_default();
    let near = records.iter().take(most).take_while(|record| record.position.is_none_or(|at| at < first + PACKET_IDS));
    let id = |record: &Record, spare| PacketId::new(record.position.map_or(spare, packet_id)).unwrap_or(PacketId::MIN);
    near.zip(PACKET_IDS as u16 + 1..).map(|(record, spare)| (id(record, spare), &**record)).collect()
}

/// A packet that the other broker cannot take would end each connection.
fn check(link: &Link, packet: &Packet) -> Result<(), String> {
    let length = codec::encoded_len(packet, link.version).map_err(|error| error.to_string())?;
    match link.offer.maximum_packet_size {
        Some(most) if length > most as usize => Err(format!("the other broker only takes {most} bytes")),
        Some(_) | None => Ok(()),
    }
}

fn judge(reason: ReasonCode) -> Outcome {
    const ABOUT_THE_MESSAGE: [ReasonCode; 5] = [
        ReasonCode::ImplementationSpecificError,
        ReasonCode::NotAuthorized,
        ReasonCode::PacketTooLarge,
        ReasonCode::PayloadFormatInvalid,
        ReasonCode::TopicNameInvalid,
    ];
    let why = format!("the other broker answers {reason:?}");
    if ABOUT_THE_MESSAGE.contains(&reason) { Outcome::Refused(why) } else { Outcome::Unknown(why) }
}
