//! Sending of packets other than PUBLISH, within the client's maximum packet size.

use super::{Session, SessionAction, SessionStage};
use crate::codec;
use crate::packet::{Ack, ConnAck, Disconnect, Packet, SubAck};
use crate::properties::{AckProperties, ConnAckProperties, DisconnectProperties};
use crate::reason::ReasonCode;

impl Session {
    /// Queues a packet, but never one above the client's maximum packet size [MQTT-3.1.2-24]. An oversized packet is
    /// stripped of its properties. An acknowledgement that still does not fit closes the connection.
    pub(super) fn send(&mut self, packet: Packet) {
        if self.stage == SessionStage::Closed {
            return;
        }
        if self.fits_client(&packet) {
            return self.actions.push_back(SessionAction::Send(packet));
        }
        match packet {
            Packet::ConnAck(refusal) => {
                let properties = ConnAckProperties::default();
                self.send_if_it_fits(Packet::ConnAck(Box::new(ConnAck { properties, ..*refusal })));
            }
            Packet::Disconnect(disconnect) => {
                let properties = DisconnectProperties::default();
                self.send_if_it_fits(Packet::Disconnect(Box::new(Disconnect { properties, ..*disconnect })));
            }
            // [MQTT-3.4.2-2], [MQTT-3.5.2-2], [MQTT-3.9.2-1]
            Packet::PubAck(ack) if ack.properties.is_some() => {
                self.send(Packet::PubAck(Ack { properties: None, ..ack }));
            }
            Packet::PubRec(ack) if ack.properties.is_some() => {
                self.send(Packet::PubRec(Ack { properties: None, ..ack }));
            }
            Packet::SubAck(ack) if !ack.properties.is_empty() => {
                let properties = AckProperties::default();
                self.send(Packet::SubAck(Box::new(SubAck { properties, ..*ack })));
            }
            Packet::Connect(_)
            | Packet::Publish(_)
            | Packet::PubAck(_)
            | Packet::PubRec(_)
            | Packet::PubRel(_)
            | Packet::PubComp(_)
            | Packet::Subscribe(_)
            | Packet::SubAck(_)
            | Packet::Unsubscribe(_)
            | Packet::UnsubAck(_)
            | Packet::PingReq
            | Packet::PingResp
            | Packet::Auth(_) => {
                self.fail_protocol(ReasonCode::PacketTooLarge, "an answer larger than the client allows")
            }
        }
    }

    /// Returns properties that name the exceeded `limit`, if `code` is Quota Exceeded and the client accepts reason
    /// strings [MQTT-3.1.2-29].
    pub(super) fn quota_reason_properties(&self, code: ReasonCode, limit: &str) -> Option<AckProperties> {
        let has_reason_string = code == ReasonCode::QuotaExceeded && self.is_v5() && self.wants_problem_information;
        has_reason_string.then(|| AckProperties { reason_string: Some(limit.into()), ..AckProperties::default() })
    }

    fn send_if_it_fits(&mut self, packet: Packet) {
        if self.fits_client(&packet) {
            self.actions.push_back(SessionAction::Send(packet));
        }
    }

    pub(super) fn fits_client(&self, packet: &Packet) -> bool {
        let Some(limit) = self.outbound.max_packet_bytes() else { return true };
        // An invalid packet passes here, so that the caller reports the error when it encodes it.
        !codec::encoded_len(packet, self.version).is_ok_and(|len| len > limit)
    }
}
