//! The session's handling of PUBLISH and PUBREL from the client, and their acknowledgements.

use std::sync::Arc;

use super::{InboundStage, PendingAck, ProtocolViolation};
use crate::message::Message;
use crate::packet::{Ack, Packet, PacketId, Publish, QoS};
use crate::properties::DisconnectProperties;
use crate::reason::{DisconnectReason, ReasonCode};
use crate::session::{PublishToken, Session, SessionAction, SessionStage};
use crate::time::BootTime;
use crate::topic::is_reserved;

impl Session {
    pub(in crate::session) fn on_publish(&mut self, mut publish: Publish, now: BootTime) {
        publish.retain &= !self.config.retain_ignored;
        let checked = self.check_publish(&publish);
        let checked = checked.and_then(|()| self.inbound.resolve_alias(&mut publish, self.config.topic_alias_maximum));
        if let Err(violation) = checked {
            return self.fail_protocol(violation.reason_code(), violation.detail());
        }
        let denied = is_reserved(&publish.topic);
        let packet_id = publish.packet_id;
        if denied && packet_id.is_none() && self.config.drops_forbidden {
            return;
        }
        if denied && !self.config.drops_forbidden && (packet_id.is_none() || !self.is_v5()) {
            // Without an error code, closing is the only way to signal the refusal [MQTT-3.3.5-2 of 3.1.1].
            return self.disconnect_with_reason(DisconnectReason::NotAuthorized);
        }
        let token = match packet_id {
            None => None,
            Some(id) => {
                match self.track_publish(id, publish.qos, publish.dup, denied.then_some(ReasonCode::NotAuthorized)) {
                    Some(token) => Some(token),
                    None => return,
                }
            }
        };
        let message = Arc::new(Message::from_publish(publish, self.client_id.clone(), now));
        self.actions.push_back(SessionAction::Publish { token, packet_id, message });
    }

    fn check_publish(&self, publish: &Publish) -> Result<(), ProtocolViolation> {
        if publish.qos > self.config.max_qos {
            return Err(ProtocolViolation::QoSNotSupported);
        }
        if publish.retain && !self.config.retain_available {
            return Err(ProtocolViolation::RetainNotSupported);
        }
        if publish.packet_id.is_some() == (publish.qos == QoS::AtMostOnce) {
            return Err(ProtocolViolation::PacketIdQoSMismatch);
        }
        if publish.properties.as_ref().is_some_and(|p| !p.subscription_ids.is_empty()) {
            return Err(ProtocolViolation::SubscriptionIdFromClient);
        }
        Ok(())
    }

    /// Acknowledges an oversized PUBLISH that the caller is skipping. MQTT 5 clients get an error code. MQTT 3 has
    /// none, so it gets a normal acknowledgement, because the client would otherwise resend the message forever.
    pub fn handle_oversized(&mut self, qos: QoS, dup: bool, packet_id: Option<PacketId>, now: BootTime) {
        if self.stage != SessionStage::Online {
            return;
        }
        self.idle_timer.touch(now);
        if let Some(id) = packet_id {
            let code = if self.is_v5() { ReasonCode::QuotaExceeded } else { ReasonCode::Success };
            self.track_publish(id, qos, dup, Some(code));
        }
    }

    /// Tracks a QoS 1 or 2 PUBLISH. Returns a token if the caller has to route it, and `None` for a duplicate, a
    /// violation or if `immediate_code` is set.
    fn track_publish(
        &mut self,
        packet_id: PacketId,
        qos: QoS,
        dup: bool,
        immediate_code: Option<ReasonCode>,
    ) -> Option<PublishToken> {
        let exactly_once = qos == QoS::ExactlyOnce;
        let index = match self.inbound.find(packet_id) {
            Ok(index) => {
                self.handle_duplicate_id(packet_id, self.inbound.in_flight[index].1, exactly_once, dup);
                return None;
            }
            Err(index) => index,
        };
        // MQTT 3 has no Receive Maximum. Those clients are throttled by `accepts_packets` instead.
        if self.is_v5() && self.inbound.in_flight.len() >= usize::from(self.config.receive_maximum.get()) {
            self.fail_protocol(ReasonCode::ReceiveMaximumExceeded, "more publishes in flight than the receive maximum");
            return None;
        }
        if self.requests.contains(packet_id) {
            self.fail_protocol(ReasonCode::ProtocolError, "a packet identifier in use [MQTT-2.2.1-3]");
            return None;
        }
        self.inbound.in_flight.insert(
            index,
            (packet_id, if exactly_once { InboundStage::PubRecPending } else { InboundStage::PubAckPending }),
        );
        let token = PublishToken(self.inbound.first_token + self.inbound.pending_acks.len() as u64);
        self.inbound.pending_acks.push_back(PendingAck {
            packet_id,
            exactly_once,
            is_immediate: immediate_code.is_some(),
            code: immediate_code,
        });
        if immediate_code.is_some() {
            self.flush_acks();
            return None;
        }
        Some(token)
    }

    /// Handles a PUBLISH whose packet id is in use, which is either a retransmission or a protocol violation.
    fn handle_duplicate_id(&mut self, packet_id: PacketId, stage: InboundStage, exactly_once: bool, dup: bool) {
        match (stage, exactly_once) {
            // The PUBREC was lost. Resend it, but do not publish the message again [MQTT-4.3.3-10].
            (InboundStage::AwaitPubRel, true) => self.send(Packet::PubRec(Ack::new(packet_id, ReasonCode::Success))),
            // The acknowledgement of the original is still pending.
            (InboundStage::PubRecPending, true) => {}
            (InboundStage::PubAckPending, false) if dup => {}
            (
                InboundStage::PubAckPending
                | InboundStage::PubRecPending
                | InboundStage::AwaitPubRel
                | InboundStage::PubCompPending,
                _,
            ) => {
                self.fail_protocol(ReasonCode::ProtocolError, "a packet identifier in use [MQTT-2.2.1-3]");
            }
        }
    }

    /// Acknowledges a publish, in response to [`SessionAction::Publish`]. A second call for the same token has no
    /// effect.
    ///
    /// MQTT 3 has no error codes here. An unauthorized or invalid publish is acknowledged as successful [MQTT-3.3.5-2
    /// of 3.1.1]. Any other error closes the connection, so that the client resends the message.
    pub fn acknowledge_publish(&mut self, token: PublishToken, code: ReasonCode) {
        if self.stage != SessionStage::Online {
            return;
        }
        let index = token.0.checked_sub(self.inbound.first_token).and_then(|index| usize::try_from(index).ok());
        if let Some(ack) = index.and_then(|index| self.inbound.pending_acks.get_mut(index)) {
            ack.code.get_or_insert(code);
            self.flush_acks();
        }
    }

    /// Rejects an unauthorized publish, in response to [`SessionAction::Publish`]. An MQTT 5 client gets an error code
    /// for QoS 1 and 2. In all other cases the client is disconnected [MQTT-3.3.5-2 of 3.1.1], unless `drops_forbidden`
    /// is set.
    pub fn reject_forbidden_publish(&mut self, token: Option<PublishToken>) {
        match token {
            Some(token) if self.is_v5() || self.config.drops_forbidden => {
                self.acknowledge_publish(token, ReasonCode::NotAuthorized);
            }
            None if self.config.drops_forbidden => {}
            Some(_) | None if self.stage == SessionStage::Online => {
                self.disconnect_with_reason(DisconnectReason::NotAuthorized);
            }
            Some(_) | None => {}
        }
    }

    /// Sends the acknowledgements at the front of the queue whose reason codes are known.
    fn flush_acks(&mut self) {
        while let Some((PendingAck { packet_id, exactly_once, is_immediate, .. }, code)) = self.inbound.pop_ready_ack()
        {
            if code.is_error() && !self.is_v5() && !is_permanent_error(code) {
                let detail = Some("a publish failed and MQTT 3 cannot say so");
                let properties = DisconnectProperties::default();
                return self.disconnect_online(DisconnectReason::ServerInternalError, code, properties, detail);
            }
            let code = if self.is_v5() { code } else { ReasonCode::Success };
            if exactly_once && !code.is_error() {
                if let Ok(index) = self.inbound.find(packet_id) {
                    self.inbound.in_flight[index].1 = InboundStage::AwaitPubRel;
                }
            } else {
                self.inbound.remove(packet_id);
            }
            let properties = self
                .quota_reason_properties(code, if is_immediate { PACKET_TOO_LARGE_REASON } else { STORAGE_FULL_REASON })
                .map(Box::new);
            let ack = Ack { properties, ..Ack::new(packet_id, code) };
            self.send(if exactly_once { Packet::PubRec(ack) } else { Packet::PubAck(ack) });
        }
    }

    pub(in crate::session) fn on_pubrel(&mut self, pubrel: &Ack) {
        let packet_id = pubrel.packet_id;
        let stage = self.inbound.find(packet_id).ok().map(|index| self.inbound.in_flight[index].1);
        let code = match stage {
            Some(InboundStage::AwaitPubRel) if self.has_inbox => {
                if let Ok(index) = self.inbound.find(packet_id) {
                    self.inbound.in_flight[index].1 = InboundStage::PubCompPending;
                }
                return self.actions.push_back(SessionAction::CommitPubRel(packet_id));
            }
            Some(InboundStage::AwaitPubRel) => {
                self.inbound.remove(packet_id);
                ReasonCode::Success
            }
            // The PUBCOMP follows when the commit completes.
            Some(InboundStage::PubCompPending) => return,
            Some(InboundStage::PubRecPending) => {
                return self.fail_protocol(ReasonCode::ProtocolError, "PUBREL before its PUBREC [MQTT-4.3.3-4]");
            }
            Some(InboundStage::PubAckPending) | None => ReasonCode::PacketIdentifierNotFound,
        };
        self.send(Packet::PubComp(Ack::new(packet_id, code)));
    }

    /// Sends the PUBCOMP after the PUBREL has been committed, in response to [`SessionAction::CommitPubRel`].
    pub fn send_pubcomp(&mut self, packet_id: PacketId) {
        if self.stage != SessionStage::Online {
            return;
        }
        if let Ok(index) = self.inbound.find(packet_id)
            && self.inbound.in_flight[index].1 == InboundStage::PubCompPending
        {
            self.inbound.in_flight.remove(index);
            self.send(Packet::PubComp(Ack::new(packet_id, ReasonCode::Success)));
        }
    }
}

const PACKET_TOO_LARGE_REASON: &str = "larger than the listener's max_packet_size";
const STORAGE_FULL_REASON: &str =
    "no room to store it: disk.reserve, retained.max_messages or retained.max_bytes is reached";

/// Returns whether resending the publish would fail with the same error.
fn is_permanent_error(code: ReasonCode) -> bool {
    matches!(code, ReasonCode::NotAuthorized | ReasonCode::TopicNameInvalid | ReasonCode::PayloadFormatInvalid)
}
