//! The client-side session state of one subscriber, which outlives its connections. It does no I/O.

use std::collections::BTreeMap;

use crate::durable::check::ReceivedMessages;
use crate::durable::plan::{StreamId, StreamPlan, parse_payload};
use crate::mqtt::wire::{AckReply, PublishPacket};

/// A PUBLISH that a correct broker cannot have sent to a subscriber.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDelivery {
    #[error("a message that was never published: {0:02x?}")]
    UnknownPayload(PublishPacket),
    #[error("message {number} of {stream} at QoS {qos} on {topic}")]
    Altered { stream: StreamId, number: u32, qos: u8, topic: String },
    #[error(
        "message {number} of {stream} with packet id {packet_id}, which message {unreleased_number} of \
         {unreleased_stream} still uses"
    )]
    PacketIdInUse { stream: StreamId, number: u32, packet_id: u16, unreleased_stream: StreamId, unreleased_number: u32 },
}

/// A subscriber's QoS 2 state and the record of all messages that it has received.
#[derive(Debug, Default)]
pub struct SubscriberSession {
    /// QoS 2 messages that are recorded but not yet released, by packet id. A PUBLISH that repeats such an id is a
    /// retransmission.
    awaiting_pubrel: BTreeMap<u16, (StreamId, u32)>,
    pub received: ReceivedMessages,
}

impl SubscriberSession {
    /// Records a message, and returns the acknowledgement to send.
    ///
    /// # Errors
    /// Fails if the workload cannot have sent this message, or if its packet id is still in use.
    pub fn handle_publish(&mut self, plan: &StreamPlan, publish: &PublishPacket) -> Result<AckReply, InvalidDelivery> {
        let Some((stream, number)) = parse_payload(&publish.payload) else {
            return Err(InvalidDelivery::UnknownPayload(publish.clone()));
        };
        if publish.qos != stream.qos || publish.topic != plan.topic(stream.publisher, stream.topic) {
            return Err(InvalidDelivery::Altered { stream, number, qos: publish.qos, topic: publish.topic.clone() });
        }
        if publish.qos == 1 {
            self.record(stream, number);
            return Ok(AckReply::PubAck(publish.packet_id));
        }
        match self.awaiting_pubrel.insert(publish.packet_id, (stream, number)) {
            None => self.record(stream, number),
            Some(unreleased) if unreleased == (stream, number) => {}
            Some((unreleased_stream, unreleased_number)) => {
                let packet_id = publish.packet_id;
                return Err(InvalidDelivery::PacketIdInUse {
                    stream,
                    number,
                    packet_id,
                    unreleased_stream,
                    unreleased_number,
                });
            }
        }
        Ok(AckReply::PubRec(publish.packet_id))
    }

    fn record(&mut self, stream: StreamId, number: u32) {
        self.received.0.entry(stream).or_default().push(number);
    }

    /// Releases a packet id and returns the PUBCOMP. An unknown id was already completed on a connection that broke.
    pub fn handle_pubrel(&mut self, packet_id: u16) -> AckReply {
        self.awaiting_pubrel.remove(&packet_id);
        AckReply::PubComp(packet_id)
    }

    /// Forgets all unreleased packet ids, because the broker has started a new session and will reuse them.
    pub fn reset_packet_ids(&mut self) {
        self.awaiting_pubrel.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable::plan::encode_payload;

    const QOS_1: StreamId = StreamId { publisher: 0, topic: 0, qos: 1 };
    const QOS_2: StreamId = StreamId { publisher: 0, topic: 0, qos: 2 };

    fn plan() -> StreamPlan {
        StreamPlan { root: "d".into(), publishers: 1, topics: 1, subscribers: 1 }
    }

    fn message(stream: StreamId, packet_id: u16, number: u32) -> PublishPacket {
        let payload = encode_payload(stream, number);
        PublishPacket { qos: stream.qos, duplicate: false, retain: false, packet_id, topic: "d/0/0".into(), payload }
    }

    #[test]
    fn qos_1_message_is_recorded_on_every_delivery() {
        let mut session = SubscriberSession::default();
        for _ in 0..2 {
            assert_eq!(session.handle_publish(&plan(), &message(QOS_1, 7, 0)), Ok(AckReply::PubAck(7)));
        }
        assert_eq!(session.received.0[&QOS_1], [0, 0]);
    }

    #[test]
    fn qos_2_message_is_recorded_once_until_pubrel() {
        let mut session = SubscriberSession::default();
        for _ in 0..2 {
            assert_eq!(session.handle_publish(&plan(), &message(QOS_2, 7, 0)), Ok(AckReply::PubRec(7)));
        }
        assert_eq!(session.received.0[&QOS_2], [0]);
        assert_eq!(session.handle_pubrel(7), AckReply::PubComp(7));
        assert_eq!(session.handle_pubrel(7), AckReply::PubComp(7), "again after a broken connection");
        session.handle_publish(&plan(), &message(QOS_2, 7, 0)).unwrap();
        assert_eq!(session.received.0[&QOS_2], [0, 0], "after its release it is another delivery");
        assert_eq!(session.received.count(), 2);
    }

    #[test]
    fn reuse_of_unreleased_packet_id_is_rejected() {
        let mut session = SubscriberSession::default();
        session.handle_publish(&plan(), &message(QOS_2, 7, 0)).unwrap();
        assert!(session.handle_publish(&plan(), &message(QOS_2, 7, 1)).is_err());
        session.reset_packet_ids();
        assert!(session.handle_publish(&plan(), &message(QOS_2, 7, 2)).is_ok());
    }

    #[test]
    fn altered_message_is_rejected() {
        let mut session = SubscriberSession::default();
        let good = message(QOS_2, 7, 0);
        for altered in [
            PublishPacket { qos: 1, ..good.clone() },
            PublishPacket { topic: "d/0/1".into(), ..good.clone() },
            PublishPacket { payload: b"0.0.2".to_vec(), ..good.clone() },
        ] {
            assert!(session.handle_publish(&plan(), &altered).is_err(), "{altered:?}");
        }
        assert!(session.handle_publish(&plan(), &good).is_ok());
    }
}
