//! Which packets are resent when a session is resumed.

use bytestring::ByteString;
use rollcall_proto::packet::{Ack, Connect, Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient, ack};

use crate::broker::{ALL_VERSIONS, Broker, STRICT_VERSIONS};
use crate::sessions::{create_offline_session, resume_session};

crate::cases![
    unacked_messages_are_resent_in_order,
    acked_messages_are_not_resent,
    publish_is_not_resent_after_pubrel,
    rejected_messages_are_not_resent,
    inbound_qos_2_resumes_after_reconnect,
];

/// Creates an offline session with one subscription. Returns its topic, its CONNECT, and a client that can publish.
async fn offline_subscriber(broker: &Broker, version: Version) -> (ByteString, Connect, RawClient) {
    let topic = broker.topic(version.name());
    let persistent = broker.persistent_session(version, &format!("stays{}", version.level()));
    create_offline_session(broker, &persistent, &topic).await;
    (topic, persistent, broker.connect(broker.clean_v5("publisher")).await)
}

/// A resumed session gets its unacknowledged messages again, in order, with DUP and the same packet ids.
///
/// [MQTT-3.3.1-1], [MQTT-4.3.2-3], [MQTT-4.3.3-3], [MQTT-4.4.0-1], [MQTT-3.3.1-1/3.1.1], [MQTT-4.3.2-1/3.1.1],
/// [MQTT-4.3.3-1/3.1.1], [MQTT-4.4.0-1/3.1.1], [MQTT-4.6.0-1/3.1.1]
async fn unacked_messages_are_resent_in_order(broker: Broker) {
    const MESSAGES: usize = 6;
    for version in ALL_VERSIONS {
        let (topic, persistent, mut publisher) = offline_subscriber(&broker, version).await;
        for number in 0..MESSAGES {
            let qos = if number % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
            publisher.publish(&topic, number.to_string().as_bytes(), qos).await;
        }
        let mut sent = Vec::new();
        for dup in [false, true, true] {
            let mut client = resume_session(&broker, &persistent).await;
            let mut received = Vec::new();
            for _ in 0..MESSAGES {
                let message = client.next_message_without_ack().await;
                assert_eq!(message.dup, dup, "{version:?}");
                received.push((message.packet_id, message.qos, message.payload));
            }
            if sent.is_empty() {
                sent = received;
            } else {
                assert_eq!(received, sent, "{version:?}");
            }
        }
    }
}

/// A resumed session does not get messages again that it has acknowledged.
///
/// [MQTT-4.4.0-1], [MQTT-4.4.0-1/3.1.1]
async fn acked_messages_are_not_resent(broker: Broker) {
    for version in ALL_VERSIONS {
        let (topic, persistent, mut publisher) = offline_subscriber(&broker, version).await;
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            publisher.publish(&topic, b"done", qos).await;
        }
        let mut client = resume_session(&broker, &persistent).await;
        for _ in 0..2 {
            assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "done");
        }
        client.disconnect().await;
        publisher.publish(&topic, b"end", QoS::AtLeastOnce).await;
        assert_eq!(resume_session(&broker, &persistent).await.messages_before(b"end").await, [], "{version:?}");
    }
}

/// Once a PUBREL was sent, a resumed session gets that again instead of the PUBLISH.
///
/// [MQTT-4.3.3-5], [MQTT-4.3.3-6], [MQTT-4.4.0-1], [MQTT-4.3.3-1/3.1.1], [MQTT-4.4.0-1/3.1.1]
async fn publish_is_not_resent_after_pubrel(broker: Broker) {
    for version in ALL_VERSIONS {
        let (topic, persistent, mut publisher) = offline_subscriber(&broker, version).await;
        publisher.publish(&topic, b"halfway", QoS::ExactlyOnce).await;
        let mut client = resume_session(&broker, &persistent).await;
        let id = client.next_message_without_ack().await.packet_id.expect("missing packet id");
        client.send(&Packet::PubRec(ack(id))).await.expect("failed to send PUBREC");
        client.pubrel(id).await;
        drop(client);
        publisher.publish(&topic, b"end", QoS::AtLeastOnce).await;
        for _ in 0..2 {
            let mut client = resume_session(&broker, &persistent).await;
            client.pubrel(id).await;
            let next = client.next_message_without_ack().await;
            assert_eq!(next.payload, "end", "{version:?}");
        }
        let mut client = resume_session(&broker, &persistent).await;
        client.pubrel(id).await;
        client.send(&Packet::PubComp(ack(id))).await.expect("failed to send PUBCOMP");
        assert_eq!(client.messages_before(b"end").await, []);
        client.disconnect().await;
        publisher.publish(&topic, b"end", QoS::AtLeastOnce).await;
        let mut client = resume_session(&broker, &persistent).await;
        assert_eq!(client.messages_before(b"end").await, [], "{version:?}");
        client.ping().await;
    }
}

/// A resumed session does not get messages again that it acknowledged with a failure code.
///
/// [MQTT-4.4.0-2]
async fn rejected_messages_are_not_resent(broker: Broker) {
    let (topic, persistent, mut publisher) = offline_subscriber(&broker, Version::V5).await;
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        publisher.publish(&topic, b"unwanted", qos).await;
    }
    let mut client = resume_session(&broker, &persistent).await;
    for _ in 0..2 {
        let message = client.next_message_without_ack().await;
        let packet_id = message.packet_id.expect("missing packet id");
        let refusal = Ack { packet_id, reason: ReasonCode::ImplementationSpecificError, properties: None };
        let refusal = if message.qos == QoS::ExactlyOnce { Packet::PubRec(refusal) } else { Packet::PubAck(refusal) };
        client.send(&refusal).await.expect("failed to send negative acknowledgement");
    }
    client.disconnect().await;
    publisher.publish(&topic, b"end", QoS::AtLeastOnce).await;
    assert_eq!(resume_session(&broker, &persistent).await.messages_before(b"end").await, []);
}

/// A client's QoS 2 exchange continues across reconnects, and its message is delivered once.
///
/// [MQTT-4.3.3-10], [MQTT-4.3.3-11], [MQTT-4.4.0-1], [MQTT-4.1.0-1/3.1.1], [MQTT-4.3.3-2/3.1.1]
async fn inbound_qos_2_resumes_after_reconnect(broker: Broker) {
    for version in STRICT_VERSIONS {
        let topic = broker.topic(version.name());
        let mut subscriber = broker.connect(broker.clean_v5("subscriber")).await;
        subscriber.subscribe(&topic, QoS::ExactlyOnce).await;
        let persistent = broker.persistent_session(version, &format!("stays{}", version.level()));
        let mut publisher = broker.connect(persistent.clone()).await;
        let id = rollcall_proto::packet::PacketId::new(7).expect("value is not zero");
        let mut message = rollcall_testkit::client::new_publish(topic.clone(), "once", QoS::ExactlyOnce);
        message.packet_id = Some(id);
        publisher.send(&Packet::Publish(message.clone())).await.expect("failed to send PUBLISH");
        publisher.pubrec(id).await;
        drop(publisher);
        let mut publisher = resume_session(&broker, &persistent).await;
        message.dup = true;
        publisher.send(&Packet::Publish(message)).await.expect("failed to resend PUBLISH");
        publisher.pubrec(id).await;
        drop(publisher);
        let mut publisher = resume_session(&broker, &persistent).await;
        publisher.send(&Packet::PubRel(ack(id))).await.expect("failed to send PUBREL");
        publisher.pubcomp(id).await;
        publisher.publish(&topic, b"end", QoS::ExactlyOnce).await;
        assert_eq!(subscriber.messages_before(b"end").await.len(), 1, "{version:?}");
    }
}
