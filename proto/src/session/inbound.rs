//! The state of the publishes that a client has sent: packet ids in use, pending acknowledgements and topic aliases.

mod publish;

use std::collections::VecDeque;

use bytestring::ByteString;

use super::aliases::InboundAliases;
use crate::packet::{PacketId, Publish};
use crate::reason::ReasonCode;

/// The in-flight QoS 1 and 2 publishes of a client, and its topic aliases.
#[derive(Debug, Default)]
pub(super) struct InboundState {
    /// The packet ids of unfinished QoS 2 publishes, sorted. Ids usually increase, so most insertions are at the end. The
    /// length counts against the server's Receive Maximum. QoS 1 has no entries, so that a client may reuse an id.
    in_flight: Vec<(PacketId, InboundStage)>,
    /// The acknowledgements to send, which must be in the order of arrival [MQTT-4.6.0-2], [MQTT-4.6.0-3].
    pending_acks: VecDeque<PendingAck>,
    /// The token of the first entry in `pending_acks`.
    first_token: u64,
    /// Most clients set none.
    aliases: Option<Box<InboundAliases>>,
}

/// How far the acknowledgement of an inbound QoS 2 publish has progressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InboundStage {
    /// The PUBREC has not been sent yet.
    PubRecPending,
    /// The PUBREC has been sent.
    AwaitPubRel,
    /// The PUBREC was sent on an earlier connection, and the record of the PUBREL may have been lost.
    PossiblyCompleted,
    /// In a persistent session: the PUBREL has arrived and is being committed.
    PubCompPending,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::enum_variant_names, reason = "these are the names of the packets")]
enum AckKind {
    PubAck,
    PubRec,
    PubComp,
}

/// A PUBACK, PUBREC or PUBCOMP that has not been sent yet.
#[derive(Debug, Clone)]
struct PendingAck {
    packet_id: PacketId,
    kind: AckKind,
    /// Whether the session decided the code itself, without passing the publish to the caller.
    is_immediate: bool,
    /// The reason code, or `None` until the caller has provided it.
    code: Option<ReasonCode>,
    /// Why the publish was refused, if the caller has said so.
    refusal: Option<Box<ByteString>>,
}

/// Why a well-formed PUBLISH is not allowed on this connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProtocolViolation {
    QoSNotSupported,
    RetainNotSupported,
    DisallowedTopicCharacter,
    PacketIdQoSMismatch,
    SubscriptionIdFromClient,
    MissingTopic,
    TopicAliasOutOfRange,
    UnknownTopicAlias,
}

impl ProtocolViolation {
    /// Returns the reason code for the DISCONNECT.
    fn reason_code(self) -> ReasonCode {
        match self {
            Self::QoSNotSupported => ReasonCode::QoSNotSupported,
            Self::RetainNotSupported => ReasonCode::RetainNotSupported,
            Self::DisallowedTopicCharacter => ReasonCode::TopicNameInvalid,
            Self::TopicAliasOutOfRange => ReasonCode::TopicAliasInvalid,
            Self::PacketIdQoSMismatch
            | Self::SubscriptionIdFromClient
            | Self::MissingTopic
            | Self::UnknownTopicAlias => ReasonCode::ProtocolError,
        }
    }

    /// Returns the text for the DISCONNECT's reason string and the `detail` of the disconnect event.
    fn detail(self) -> &'static str {
        match self {
            Self::QoSNotSupported => "QoS above the listener's max_qos",
            Self::RetainNotSupported => "RETAIN on a listener without it",
            Self::DisallowedTopicCharacter => "a control character or noncharacter in the topic (strict_topics)",
            Self::PacketIdQoSMismatch => "packet identifier and QoS contradict each other",
            Self::SubscriptionIdFromClient => "a subscription identifier from a client [MQTT-3.3.4-6]",
            Self::MissingTopic => "a PUBLISH without topic and alias",
            Self::TopicAliasOutOfRange => "a topic alias out of range",
            Self::UnknownTopicAlias => "an unknown topic alias",
        }
    }
}

impl InboundState {
    /// Returns the number of acknowledgements that have not been sent.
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

    /// Restores the QoS 2 publishes from earlier connections that await their PUBREL. The ids must be sorted.
    pub(super) fn resume(&mut self, awaiting_pubrel: impl IntoIterator<Item = PacketId>) {
        self.in_flight = awaiting_pubrel.into_iter().map(|id| (id, InboundStage::AwaitPubRel)).collect();
    }

    /// Marks a publish that [`Self::resume`] has restored as possibly completed.
    pub(super) fn mark_possibly_completed(&mut self, id: PacketId) {
        if self.awaits_pubrel(id) {
            self.set_stage(id, InboundStage::PossiblyCompleted);
        }
    }

    /// Returns whether at least `count` QoS 2 publishes are certain to be unfinished.
    fn has_unfinished(&self, count: usize) -> bool {
        let is_certain = |(_, stage): &&(PacketId, InboundStage)| *stage != InboundStage::PossiblyCompleted;
        self.in_flight.len() >= count && self.in_flight.iter().filter(is_certain).count() >= count
    }

    pub(super) fn awaits_pubrel(&self, id: PacketId) -> bool {
        matches!(self.stage(id), Some(InboundStage::AwaitPubRel | InboundStage::PossiblyCompleted))
    }

    fn stage(&self, id: PacketId) -> Option<InboundStage> {
        self.find(id).ok().map(|index| self.in_flight[index].1)
    }

    fn set_stage(&mut self, id: PacketId, stage: InboundStage) {
        match self.find(id) {
            Ok(index) => self.in_flight[index].1 = stage,
            Err(index) => self.in_flight.insert(index, (id, stage)),
        }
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

    /// Checks that a publish has a topic or a known alias [MQTT 5.0 §3.3.2.3.4].
    fn check_alias(&self, publish: &Publish, maximum: u16) -> Result<(), ProtocolViolation> {
        let is_known = |alias| self.aliases.as_ref().is_some_and(|aliases| aliases.get(alias).is_some());
        match publish.properties.as_ref().and_then(|p| p.topic_alias) {
            None if publish.topic.is_empty() => Err(ProtocolViolation::MissingTopic),
            // [MQTT-3.3.2-8], [MQTT-3.3.2-9]
            Some(alias) if alias == 0 || alias > maximum => Err(ProtocolViolation::TopicAliasOutOfRange),
            Some(alias) if publish.topic.is_empty() && !is_known(alias) => Err(ProtocolViolation::UnknownTopicAlias),
            Some(_) | None => Ok(()),
        }
    }

    /// Replaces a checked topic alias with its topic, or stores a new mapping.
    fn resolve_alias(&mut self, publish: &mut Publish) {
        let Some(alias) = publish.properties.as_ref().and_then(|p| p.topic_alias) else { return };
        let aliases = self.aliases.get_or_insert_default();
        match aliases.get(alias) {
            Some(topic) if publish.topic.is_empty() || *topic == publish.topic => publish.topic = topic.clone(),
            Some(_) | None => aliases.set(alias, &publish.topic),
        }
    }

    /// Returns the memory that unusually long topics with an alias take.
    pub(super) fn excess_alias_bytes(&self) -> usize {
        self.aliases.as_ref().map_or(0, |aliases| aliases.excess_bytes())
    }

    /// Removes the first pending acknowledgement if its reason code is known.
    fn pop_ready_ack(&mut self) -> Option<(PendingAck, ReasonCode)> {
        let code = self.pending_acks.front()?.code?;
        let ack = self.pending_acks.pop_front()?;
        self.first_token += 1;
        Some((ack, code))
    }
}
