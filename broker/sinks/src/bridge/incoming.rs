//! Publishes what the other broker sends, and acknowledges it when a client would get its PUBACK.

use std::collections::BTreeSet;
use std::sync::Arc;

use rollcall_cluster::Unavailable;
use rollcall_core::router::Router;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{
    Ack, Packet, PacketId, Publish, QoS, RetainHandling, SubAck, Subscribe, SubscribeOptions,
};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::topic;
use rollcall_util::clock::boottime;

use super::receipts::Receipts;
use super::remote::Remote;
use super::trail::{Hop, Trail};
use crate::outcome::SharedIntake;

pub struct Incoming {
    pub remote: Arc<Remote>,
    pub router: Arc<Router>,
    pub receipts: Receipts,
    pub intake: SharedIntake,
    /// Bytes that a payload may have.
    pub largest: usize,
    /// QoS 2 messages that are published, and whose PUBREL has not come. The bridge's inbox stores them, too.
    pub held: BTreeSet<PacketId>,
}

impl Incoming {
    /// The first packets of a new connection.
    pub(super) async fn begin(&mut self, is_resumed: bool) -> Result<Vec<Packet>, Unavailable> {
        if !is_resumed {
            // A new session uses these packet ids for other messages.
            self.release(self.held.iter().copied().collect()).await?;
        }
        let subscription = |(filter, qos): (String, QoS)| {
            let (no_local, retain_handling) = (!filter.starts_with(topic::SHARE_PREFIX), RetainHandling::SendIfNew);
            (filter.into(), SubscribeOptions { qos, no_local, retain_as_published: true, retain_handling })
        };
        let filters: Vec<_> = self.remote.mapping.incoming.filters().into_iter().map(subscription).collect();
        // No outgoing message has this packet id.
        let subscribe = Subscribe { packet_id: PacketId::MAX, filters, properties: SubscribeProperties::default() };
        Ok(if subscribe.filters.is_empty() { Vec::new() } else { vec![Packet::Subscribe(Box::new(subscribe))] })
    }

    /// Returns the answers to these packets.
    pub(super) async fn take(&mut self, packets: Vec<Packet>, there: &Hop) -> Result<Vec<Packet>, Unavailable> {
        let (mut messages, mut held, mut released, mut answers) = (Vec::new(), BTreeSet::new(), Vec::new(), Vec::new());
        for packet in packets {
            if let Packet::Publish(publish) = packet {
                let once = publish.packet_id.filter(|_| publish.qos == QoS::ExactlyOnce);
                let answer = if once.is_some() { Packet::PubRec } else { Packet::PubAck };
                answers.extend(publish.packet_id.map(|id| answer(Ack::new(id, ReasonCode::Success))));
                if once.is_none_or(|id| !self.held.contains(&id) && held.insert(id)) {
                    let receipt = once.map(|id| self.receipts.receipt(id));
                    messages.extend(self.message(publish, there).map(|message| (message, receipt)));
                }
            } else if let Packet::PubRel(release) = packet {
                released.push(release.packet_id);
                answers.push(Packet::PubComp(Ack::new(release.packet_id, ReasonCode::Success)));
            } else if let Packet::SubAck(ack) = packet {
                self.check(&ack);
            }
        }
        let count = messages.len() as u64;
        self.router.publish_all(messages).await?;
        self.intake.lock().received += count;
        self.held.append(&mut held);
        self.release(released).await?;
        Ok(answers)
    }

    async fn release(&mut self, ids: Vec<PacketId>) -> Result<(), Unavailable> {
        self.receipts.complete(&ids).await?;
        for id in ids {
            self.held.remove(&id);
        }
        Ok(())
    }

    /// A refused filter is reported, and the others go on.
    fn check(&self, ack: &SubAck) {
        let mut answers = self.remote.mapping.incoming.filters().into_keys().zip(&ack.reasons);
        if let Some((filter, reason)) = answers.find(|(_, reason)| reason.is_error()) {
            self.intake.lock().error = Some(format!("the other broker refuses a subscription to {filter}: {reason:?}"));
        }
    }

    /// `None` if the bridge no longer has a rule for it, if it has been here before, or if no client could publish it.
    fn message(&self, publish: Publish, there: &Hop) -> Option<Message> {
        let (topic, _) = self.remote.mapping.incoming.map(&publish.topic)?;
        let mut message = Message::from_publish(publish, self.receipts.client_id().into(), boottime());
        let mut trail = Trail::of(&message).unwrap_or_default();
        if trail.rules_out(&self.remote.here) {
            return None;
        }
        if topic::validate_name(&topic).is_err() || topic::is_closed(&topic) || message.content_len() > self.largest {
            let mut intake = self.intake.lock();
            if intake.missed == 0 {
                let (bridge, bytes) = (self.receipts.client_id(), message.content_len());
                tracing::warn!(
                    bridge,
                    topic,
                    bytes,
                    "a message is dropped: it is too large, or its topic is not allowed"
                );
            }
            intake.missed += 1;
            return None;
        }
        message.topic = topic.into();
        trail.add(there.clone());
        trail.add(self.remote.here.clone());
        trail.write_to(&mut message);
        Some(message)
    }
}
