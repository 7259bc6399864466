//! The session's handling of PUBLISH and PUBREL from the client, and their acknowledgements.

use std::sync::Arc;

use bytestring::ByteString;

use super::{AckKind, InboundStage, PendingAck, ProtocolViolation};
use crate::delay::DelayedTopic;
use crate::message::Message;
use crate::packet::{Ack, Packet, PacketId, Publish, QoS};
use crate::reason::{DisconnectReason, ReasonCode};
use crate::session::{PublishToken, Session, SessionAction, SessionStage};
use crate::time::BootTime;
use crate::topic::is_reserved;

impl Session {
    pub(in crate::session) fn on_publish(&mut self, mut publish: Publish, now: BootTime) {
        if let Err(violation) = self.check_publish(&publish) {
            return self.fail_protocol(violation.reason_code(), violation.detail());
        }
        publish.retain &= !self.config.retain_ignored;
        self.inbound.resolve_alias(&mut publish);
        let denied = is_reserved(&publish.topic);
        if denied {
            self.actions.push_back(SessionAction::DeniedReservedTopic(publish.topic.clone()));
        }
        let packet_id = publish.packet_id;
        if denied && packet_id.is_none() && self.config.drops_forbidden {
            return;
        }
        if denied && !self.config.drops_forbidden && (packet_id.is_none() || !self.is_v5()) {
            // Without an error code, closing is the only way to signal the refusal [MQTT-3.3.5-2 of 3.1.1].
            return self.disconnect_with_reason(DisconnectReason::NotAuthorized);
        }
        if let Some(tenant) = &mut self.tenant {
            tenant.map_publish(&mut publish);
        }
        if let Some(id) = packet_id.filter(|_| publish.qos == QoS::ExactlyOnce && !publish.dup)
            && self.inbound.stage(id) == Some(InboundStage::PossiblyCompleted)
        {
            // A retransmission has DUP [MQTT-3.3.1-1], so the client has completed the exchange and reuses its id. The
            // caller commits the release before the new message. No PUBCOMP follows, because none is pending.
            self.inbound.remove(id);
            self.actions.push_back(SessionAction::CommitPubRel(id));
        }
        let token = match packet_id {
            None => None,
            Some(id) => match self.track_publish(id, publish.qos, denied.then_some(ReasonCode::NotAuthorized)) {
                Some(token) => Some(token),
                None => return,
            },
        };
        let message = Arc::new(Message::from_publish(publish, self.client_id.clone(), now));
        self.actions.push_back(SessionAction::Publish { token, packet_id, message });
    }

    fn check_publish(&self, publish: &Publish) -> Result<(), ProtocolViolation> {
        if publish.qos > self.config.max_qos {
            return Err(ProtocolViolation::QoSNotSupported);
        }
        if publish.retain && !self.config.retain_available && !self.config.retain_ignored {
            return Err(ProtocolViolation::RetainNotSupported);
        }
        if self.config.refuses_topic(&publish.topic) {
            return Err(ProtocolViolation::DisallowedTopicCharacter);
        }
        if publish.packet_id.is_some() == (publish.qos == QoS::AtMostOnce) {
            return Err(ProtocolViolation::PacketIdQoSMismatch);
        }
        if publish.properties.as_ref().is_some_and(|p| !p.subscription_ids.is_empty()) {
            return Err(ProtocolViolation::SubscriptionIdFromClient);
        }
        self.inbound.check_alias(publish, self.config.topic_alias_maximum)
    }

    /// A publish must wait if the outcome of earlier ones decides what it means, or if it ends the connection.
    pub(in crate::session) fn can_pipeline_publish(&self, publish: &Publish) -> bool {
        let is_new_qos_2 = || publish.packet_id.is_some_and(|id| self.inbound.stage(id).is_none());
        self.inbound.pending_acks.is_empty()
            || (publish.qos != QoS::ExactlyOnce || is_new_qos_2())
                && !self.is_receive_quota_used_up()
                && self.check_publish(publish).is_ok()
                && !is_reserved(&publish.topic)
                && !(self.config.delayed_publishing && DelayedTopic::parse(&publish.topic, true).is_err())
    }

    /// MQTT 3 has no Receive Maximum. Those clients, and QoS 1, are throttled by `accepts_packets` instead.
    fn is_receive_quota_used_up(&self) -> bool {
        self.is_v5() && self.inbound.has_unfinished(usize::from(self.config.receive_maximum.get()))
    }

    /// Acknowledges an oversized PUBLISH that the caller is skipping. MQTT 5 clients get an error code. MQTT 3 has
    /// none, so it gets a normal acknowledgement, because the client would otherwise resend the message forever.
    pub fn handle_oversized(&mut self, qos: QoS, packet_id: Option<PacketId>, now: BootTime) {
        if self.stage != SessionStage::Online {
            return;
        }
        self.idle_timer.touch(now);
        if let Some(id) = packet_id {
            let code = if self.is_v5() { ReasonCode::QuotaExceeded } else { ReasonCode::Success };
            self.track_publish(id, qos, Some(code));
        }
    }

    /// Tracks a QoS 1 or 2 PUBLISH. Returns a token if the caller has to route it, and `None` for a duplicate, a
    /// violation or if `immediate_code` is set.
    fn track_publish(
        &mut self,
        packet_id: PacketId,
        qos: QoS,
        immediate_code: Option<ReasonCode>,
    ) -> Option<PublishToken> {
        let kind = if qos == QoS::ExactlyOnce { AckKind::PubRec } else { AckKind::PubAck };
        if kind == AckKind::PubRec && self.inbound.stage(packet_id).is_some() {
            // The client repeats it, so acknowledge it again without publishing it again [MQTT-4.3.3-10].
            self.send(Packet::PubRec(Ack::new(packet_id, ReasonCode::Success)));
            return None;
        }
        if self.is_receive_quota_used_up() {
            self.fail_protocol(ReasonCode::ReceiveMaximumExceeded, "more publishes in flight than the receive maximum");
            return None;
        }
        if kind == AckKind::PubRec {
            self.inbound.set_stage(packet_id, InboundStage::PubRecPending);
        }
        let token = PublishToken(self.inbound.first_token + self.inbound.pending_acks.len() as u64);
        self.inbound.pending_acks.push_back(PendingAck {
            packet_id,
            kind,
            is_immediate: immediate_code.is_some(),
            code: immediate_code,
            refusal: None,
        });
        if immediate_code.is_some() {
            self.flush_acks();
            return None;
        }
        Some(token)
    }

    /// Acknowledges a publish, in response to [`SessionAction::Publish`]. A second call for the same token has no
    /// effect.
    ///
    /// MQTT 3 has no error codes here. An unauthorized or invalid publish is acknowledged as successful [MQTT-3.3.5-2
    /// of 3.1.1]. Any other error closes the connection, so that the client resends the message.
    pub fn acknowledge_publish(&mut self, token: PublishToken, code: ReasonCode) {
        self.complete_publish(token, code, None);
    }

    /// Like [`Self::acknowledge_publish`] with an error code. `cause` becomes the reason string, or in MQTT 3 the
    /// `refusal` of the close.
    pub fn refuse_publish(&mut self, token: PublishToken, code: ReasonCode, cause: ByteString) {
        self.complete_publish(token, code, Some(Box::new(cause)));
    }

    /// Returns whether a publish has been answered.
    pub fn has_answered(&self, token: PublishToken) -> bool {
        token.0 < self.inbound.first_token
    }

    #[inline]
    fn complete_publish(&mut self, token: PublishToken, code: ReasonCode, refusal: Option<Box<ByteString>>) {
        if self.stage != SessionStage::Online {
            return;
        }
        let index = token.0.checked_sub(self.inbound.first_token).and_then(|index| usize::try_from(index).ok());
        if let Some(ack) = index.and_then(|index| self.inbound.pending_acks.get_mut(index)) {
            if ack.code.is_none() {
                ack.code = Some(code);
                ack.refusal = refusal;
            }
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

    /// Rejects a publish whose topic the caller cannot use, in response to [`SessionAction::Publish`]. An MQTT 5 client gets
    /// an error code for QoS 1 and 2. In all other cases it is disconnected, because it would not notice the loss otherwise.
    pub fn reject_invalid_topic(&mut self, token: Option<PublishToken>, detail: &'static str) {
        match token {
            Some(token) if self.is_v5() => self.acknowledge_publish(token, ReasonCode::TopicNameInvalid),
            Some(_) | None if self.stage == SessionStage::Online => {
                self.fail_protocol(ReasonCode::TopicNameInvalid, detail)
            }
            Some(_) | None => {}
        }
    }

    /// Closes an MQTT 3 session, which has no other way to refuse a publish.
    #[cold]
    fn close_for_refused_publish(&mut self, code: ReasonCode, cause: Option<ByteString>) {
        let is_at_limit = code == ReasonCode::QuotaExceeded;
        let reason =
            if is_at_limit { DisconnectReason::TooManyConnections } else { DisconnectReason::ServerInternalError };
        self.close_silently(reason, Some("a publish failed and MQTT 3 cannot say so"));
        if let Some(SessionAction::Close(close)) = self.actions.back_mut() {
            close.refusal = cause;
        }
    }

    /// Sends the acknowledgements at the front of the queue whose reason codes are known.
    fn flush_acks(&mut self) {
        while let Some((PendingAck { packet_id, kind, is_immediate, refusal, .. }, code)) = self.inbound.pop_ready_ack()
        {
            if code.is_error() && !self.is_v5() && !is_permanent_error(code) {
                return self.close_for_refused_publish(code, refusal.map(|cause| *cause));
            }
            let code = if self.is_v5() { code } else { ReasonCode::Success };
            if kind == AckKind::PubRec && code.is_error() {
                self.inbound.remove(packet_id);
            } else if kind == AckKind::PubRec {
                self.inbound.set_stage(packet_id, InboundStage::AwaitPubRel);
            }
            let default_reason = if is_immediate { PACKET_TOO_LARGE_REASON } else { STORAGE_FULL_REASON };
            let reason = refusal.as_deref().map_or(default_reason, |reason| reason);
            let properties = self.quota_reason_properties(code, reason).map(Box::new);
            let ack = Ack { properties, ..Ack::new(packet_id, code) };
            self.send(match kind {
                AckKind::PubAck => Packet::PubAck(ack),
                AckKind::PubRec => Packet::PubRec(ack),
                AckKind::PubComp => Packet::PubComp(ack),
            });
        }
    }

    pub(in crate::session) fn on_pubrel(&mut self, pubrel: &Ack) {
        let packet_id = pubrel.packet_id;
        if !self.inbound.awaits_pubrel(packet_id) {
            return self.send(Packet::PubComp(Ack::new(packet_id, ReasonCode::PacketIdentifierNotFound)));
        }
        self.inbound.set_stage(packet_id, InboundStage::PubCompPending);
        let pubcomp = PendingAck { packet_id, kind: AckKind::PubComp, is_immediate: false, code: None, refusal: None };
        self.inbound.pending_acks.push_back(pubcomp);
        if self.has_inbox {
            self.actions.push_back(SessionAction::CommitPubRel(packet_id));
        } else {
            self.send_pubcomp(packet_id);
        }
    }

    /// Sends the PUBCOMP after the PUBREL has been committed, in response to [`SessionAction::CommitPubRel`].
    pub fn send_pubcomp(&mut self, packet_id: PacketId) {
        if self.stage != SessionStage::Online {
            return;
        }
        let is_awaited = |ack: &&mut PendingAck| ack.packet_id == packet_id && ack.kind == AckKind::PubComp;
        if let Some(ack) = self.inbound.pending_acks.iter_mut().rev().find(is_awaited)
            && ack.code.replace(ReasonCode::Success).is_none()
        {
            self.inbound.remove(packet_id);
            self.flush_acks();
        }
    }
}

const PACKET_TOO_LARGE_REASON: &str = "larger than the listener's max_packet_size";
const STORAGE_FULL_REASON: &str = "no room to store it: a shared group is full, or disk.reserve, retained.max_messages or retained.max_bytes is reached";

/// Returns whether resending the publish would fail with the same error.
fn is_permanent_error(code: ReasonCode) -> bool {
    matches!(code, ReasonCode::NotAuthorized | ReasonCode::TopicNameInvalid | ReasonCode::PayloadFormatInvalid)
}
