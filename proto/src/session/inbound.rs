//! The client's publishes that are not done with.

mod publish;

use std::collections::VecDeque;

use bytestring::ByteString;

use super::detach::detach;
use crate::packet::{PacketId, Publish};
use crate::reason::ReasonCode;

/// The client's publishes that are not done with.
#[derive(Debug, Default)]
pub(super) struct InboundState {
    /// Sorted by packet id; ids mostly rise, so insertion is mostly at the end. Its length is what the client has
    /// used up of our receive maximum.
    in_flight: Vec<(PacketId, InboundStage)>,
    /// PUBLISH packets of QoS 1 and 2 in the order of arrival, which is the order of the answers [MQTT-4.6.0-2],
    /// [MQTT-4.6.0-3].
    pending_acks: VecDeque<PendingAck>,
    /// The token of the front of `answers`.
    first_token: u64,
    /// Index 0 is alias 1.
    aliases: Vec<Option<ByteString>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InboundStage {
    /// QoS 1, PUBACK not sent.
    PubAckPending,
    /// QoS 2, PUBREC not sent.
    PubRecPending,
    /// QoS 2, PUBREC sent, PUBREL awaited.
    AwaitPubRel,
    /// QoS 2 of a session with an inbox: PUBREL has come, and that the packet id is free is being recorded.
    PubCompPending,
}

#[derive(Debug, Clone, Copy)]
struct PendingAck {
    packet_id: PacketId,
    exactly_once: bool,
    /// It was answered as it came, and went no further.
    is_immediate: bool,
    code: Option<ReasonCode>,
}

type ProtocolViolation = (ReasonCode, &'static str);

impl InboundState {
    /// Publishes waiting for the shell.
    pub(super) fn pending_ack_count(&self) -> usize {
        self.pending_acks.len()
    }

    pub(super) fn trim(&mut self) {
        if self.in_flight.is_empty() {
            self.in_flight = Vec::new();
        }
        if self.pending_acks.is_empty() {
            self.pending_acks = VecDeque::new();
        }
    }

    /// QoS 2 messages whose PUBREL has not come on an earlier connection; sorted.
    pub(super) fn resume(&mut self, awaiting_pubrel: impl IntoIterator<Item = PacketId>) {
        self.in_flight = awaiting_pubrel.into_iter().map(|id| (id, InboundStage::AwaitPubRel)).collect();
    }

    pub(super) fn contains(&self, id: PacketId) -> bool {
        self.find(id).is_ok()
    }

    fn find(&self, id: PacketId) -> Result<usize, usize> {
        match self.in_flight.last() {
            Some((last, _)) if *last < id => Err(self.in_flight.len()),
            _ => self.in_flight.binary_search_by_key(&id, |(packet_id, _)| *packet_id),
        }
    }

    fn remove(&mut self, id: PacketId) {
        if let Ok(index) = self.find(id) {
            self.in_flight.remove(index);
        }
    }

    /// Replaces the alias by its topic, or remembers a new one [MQTT 5.0 §3.3.2.3.4].
    fn resolve_alias(&mut self, publish: &mut Publish, maximum: u16) -> Result<(), ProtocolViolation> {
        let Some(alias) = publish.properties.as_ref().and_then(|p| p.topic_alias) else {
            return if publish.topic.is_empty() {
                Err((ReasonCode::ProtocolError, "a PUBLISH without topic and alias"))
            } else {
                Ok(())
            };
        };
        if alias == 0 || alias > maximum {
            // [MQTT-3.3.2-8], [MQTT-3.3.2-9]
            return Err((ReasonCode::TopicAliasInvalid, "a topic alias out of range"));
        }
        let index = usize::from(alias) - 1;
        if publish.topic.is_empty() {
            let Some(Some(topic)) = self.aliases.get(index) else {
                return Err((ReasonCode::ProtocolError, "an unknown topic alias"));
            };
            publish.topic = topic.clone();
            return Ok(());
        }
        if self.aliases.len() <= index {
            self.aliases.resize(index + 1, None);
        }
        self.aliases[index] = Some(detach(&publish.topic));
        Ok(())
    }

    /// Takes the front answer once it is there.
    fn pop_ready_ack(&mut self) -> Option<(PendingAck, ReasonCode)> {
        let ack = *self.pending_acks.front()?;
        let code = ack.code?;
        self.pending_acks.pop_front();
        self.first_token += 1;
        Some((ack, code))
    }
}
