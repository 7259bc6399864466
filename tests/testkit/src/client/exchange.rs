//! The methods of [`RawClient`] that give full control over the fields of requests and acknowledgements.

use bytes::Bytes;
use bytestring::ByteString;
use futures_util::future::select_all;
use rollcall_proto::packet::{
    Ack, Packet, PacketId, Publish, QoS, SubAck, Subscribe, SubscribeOptions, Unsubscribe, Version,
};
use rollcall_proto::properties::{SubscribeProperties, UnsubscribeProperties};
use rollcall_proto::reason::ReasonCode;

use super::{HANG_TIMEOUT, RawClient, as_publish};

impl RawClient {
    /// Returns the protocol version with which packets are encoded.
    pub fn version(&self) -> Version {
        self.wire.version()
    }

    /// Sends one SUBSCRIBE for all `filters`, and returns its SUBACK.
    pub async fn subscribe_with(
        &mut self,
        filters: &[(&str, SubscribeOptions)],
        properties: SubscribeProperties,
    ) -> SubAck {
        let packet_id = self.next_packet_id();
        let filters = filters.iter().map(|(filter, options)| (ByteString::from(*filter), *options)).collect();
        let packet = Subscribe { packet_id, filters, properties };
        self.send(&Packet::Subscribe(Box::new(packet))).await.expect("failed to send SUBSCRIBE");
        let suback = |packet: &Packet| if let Packet::SubAck(ack) = packet { Some((**ack).clone()) } else { None };
        let suback = self.wait_for("SUBACK", HANG_TIMEOUT, suback).await;
        assert_eq!(suback.packet_id, packet_id, "the SUBACK of another SUBSCRIBE");
        suback
    }

    /// Sends one UNSUBSCRIBE for all `filters`, and returns its UNSUBACK.
    pub async fn unsubscribe_from(&mut self, filters: &[&str]) -> SubAck {
        let packet_id = self.next_packet_id();
        let filters = filters.iter().copied().map(ByteString::from).collect();
        let packet = Unsubscribe { packet_id, filters, properties: UnsubscribeProperties::default() };
        self.send(&Packet::Unsubscribe(Box::new(packet))).await.expect("failed to send UNSUBSCRIBE");
        let unsuback = |packet: &Packet| if let Packet::UnsubAck(ack) = packet { Some((**ack).clone()) } else { None };
        let unsuback = self.wait_for("UNSUBACK", HANG_TIMEOUT, unsuback).await;
        assert_eq!(unsuback.packet_id, packet_id, "the UNSUBACK of another UNSUBSCRIBE");
        unsuback
    }

    /// Publishes `message` with a new packet id and completes its acknowledgement flow. Returns the reason code of the
    /// PUBACK or PUBREC, or success at QoS 0.
    pub async fn publish_with(&mut self, mut message: Publish) -> ReasonCode {
        message.packet_id = (message.qos != QoS::AtMostOnce).then(|| self.next_packet_id());
        let qos = message.qos;
        let packet_id = message.packet_id;
        self.send(&Packet::Publish(message)).await.expect("failed to send PUBLISH");
        let Some(id) = packet_id else { return ReasonCode::Success };
        if qos == QoS::AtLeastOnce {
            return self.puback(id).await.reason;
        }
        let reason = self.pubrec(id).await.reason;
        if !reason.is_error() {
            self.send(&Packet::PubRel(ack(id))).await.expect("failed to send PUBREL");
            self.pubcomp(id).await;
        }
        reason
    }

    /// Publishes the messages at QoS 1, many at a time, and waits until the broker has accepted all of them.
    pub async fn publish_all(&mut self, messages: impl IntoIterator<Item = Publish>) {
        const MAX_IN_FLIGHT: usize = 100;
        let messages: Vec<Publish> = messages.into_iter().collect();
        for window in messages.chunks(MAX_IN_FLIGHT) {
            let mut ids = Vec::new();
            for message in window {
                let id = self.next_packet_id();
                let message = Publish { qos: QoS::AtLeastOnce, packet_id: Some(id), ..message.clone() };
                self.send(&Packet::Publish(message)).await.expect("failed to send PUBLISH");
                ids.push(id);
            }
            for id in ids {
                let reason = self.puback(id).await.reason;
                assert!(!reason.is_error(), "{}: a message is refused with {reason:?}", self.name);
            }
        }
    }

    /// Waits for the PUBACK with this packet id.
    pub async fn puback(&mut self, id: PacketId) -> Ack {
        self.wait_for_ack("PUBACK", |packet| if let Packet::PubAck(ack) = packet { Some(ack) } else { None }, id).await
    }

    /// Waits for the PUBREC with this packet id.
    pub async fn pubrec(&mut self, id: PacketId) -> Ack {
        self.wait_for_ack("PUBREC", |packet| if let Packet::PubRec(ack) = packet { Some(ack) } else { None }, id).await
    }

    /// Waits for the PUBREL with this packet id.
    pub async fn pubrel(&mut self, id: PacketId) -> Ack {
        self.wait_for_ack("PUBREL", |packet| if let Packet::PubRel(ack) = packet { Some(ack) } else { None }, id).await
    }

    /// Waits for the PUBCOMP with this packet id.
    pub async fn pubcomp(&mut self, id: PacketId) -> Ack {
        self.wait_for_ack("PUBCOMP", |packet| if let Packet::PubComp(ack) = packet { Some(ack) } else { None }, id)
            .await
    }

    async fn wait_for_ack(&mut self, description: &str, kind: impl Fn(&Packet) -> Option<&Ack>, id: PacketId) -> Ack {
        self.wait_for(description, HANG_TIMEOUT, |packet| kind(packet).filter(|ack| ack.packet_id == id).cloned()).await
    }

    /// Waits for the next message, and does not acknowledge it.
    pub async fn next_message_without_ack(&mut self) -> Publish {
        self.wait_for("PUBLISH", HANG_TIMEOUT, as_publish).await
    }

    /// Receives and acknowledges messages until one has the payload `last`. Returns the messages before that one.
    pub async fn messages_before(&mut self, last: &[u8]) -> Vec<Publish> {
        let mut before = Vec::new();
        loop {
            let message = self.next_message(HANG_TIMEOUT).await;
            if message.payload == last {
                return before;
            }
            before.push(message);
        }
    }
}

/// Waits until one of the clients receives a message. Returns its index and the unacknowledged message.
pub async fn next_message_of_any(clients: &mut [RawClient]) -> (usize, Publish) {
    let receiving = clients.iter_mut().map(|client| Box::pin(client.next_message_without_ack()));
    let (message, index, _) = select_all(receiving).await;
    (index, message)
}

/// Builds a PUBLISH without RETAIN, properties or a packet id.
pub fn new_publish(topic: impl Into<ByteString>, payload: impl AsRef<[u8]>, qos: QoS) -> Publish {
    Publish {
        dup: false,
        qos,
        retain: false,
        topic: topic.into(),
        packet_id: None,
        properties: None,
        payload: Bytes::copy_from_slice(payload.as_ref()),
    }
}

/// Builds the body of a successful PUBACK, PUBREC, PUBREL or PUBCOMP.
pub fn ack(packet_id: PacketId) -> Ack {
    Ack { packet_id, reason: ReasonCode::Success, properties: None }
}
