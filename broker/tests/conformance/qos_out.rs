//! QoS 1 and 2 from broker to client, on one connection.

use rollcall_proto::packet::{Ack, Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{RawClient, ack};

use crate::broker::{ALL_VERSIONS, Broker};

crate::cases![
    first_delivery_has_no_dup,
    inbound_dup_is_not_propagated,
    pubrec_gets_pubrel,
    pubrels_follow_pubrec_order,
    failed_pubrec_ends_delivery,
    no_resend_on_live_connection,
];

/// Connects QoS 2 subscribers with a clean and a persistent session, and a publisher.
async fn connect_clients(broker: &Broker, version: Version) -> ([RawClient; 2], RawClient) {
    let connects = [
        broker.clean_session(version, "clean"),
        broker.persistent_session(version, &format!("stays{}", version.level())),
    ];
    let mut subscribers = Vec::new();
    for connect in connects {
        let mut subscriber = broker.connect(connect).await;
        subscriber.subscribe(&broker.topic(version.name()), QoS::ExactlyOnce).await;
        subscribers.push(subscriber);
    }
    let publisher = broker.connect(broker.clean_v5("publisher")).await;
    (subscribers.try_into().expect("there are two subscribers"), publisher)
}

/// The first delivery of a message has no DUP flag, and a packet id only above QoS 0.
///
/// [MQTT-3.3.1-2], [MQTT-4.3.1-1], [MQTT-4.3.2-2], [MQTT-4.3.3-2], [MQTT-3.3.1-2/3.1.1], [MQTT-4.3.1-1/3.1.1],
/// [MQTT-4.3.2-1/3.1.1], [MQTT-4.3.3-1/3.1.1]
async fn first_delivery_has_no_dup(broker: Broker) {
    for version in ALL_VERSIONS {
        let (subscribers, mut publisher) = connect_clients(&broker, version).await;
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            publisher.publish(&broker.topic(version.name()), b"x", qos).await;
        }
        for mut subscriber in subscribers {
            for _ in 0..3 {
                let message = subscriber.next_message_without_ack().await;
                assert_eq!(message.packet_id.is_some(), message.qos != QoS::AtMostOnce);
                assert!(!message.dup, "{version:?} {:?}", message.qos);
            }
        }
    }
}

/// A publisher's DUP flag does not reach subscribers.
///
/// [MQTT-3.3.1-3], [MQTT-3.3.1-3/3.1.1]
async fn inbound_dup_is_not_propagated(broker: Broker) {
    for version in ALL_VERSIONS {
        let (mut subscribers, _) = connect_clients(&broker, version).await;
        let mut publisher = broker.connect(broker.clean_session(version, "repeats")).await;
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut message = rollcall_testkit::client::new_publish(broker.topic(version.name()), "x", qos);
            message.dup = true;
            publisher.publish_with(message).await;
            for subscriber in &mut subscribers {
                assert!(
                    !subscriber.next_message(rollcall_testkit::client::HANG_TIMEOUT).await.dup,
                    "{version:?} {qos:?}"
                );
            }
        }
    }
}

/// Each PUBREC, even a repeated one, gets a PUBREL with its packet id.
///
/// [MQTT-2.2.1-5], [MQTT-3.6.2-1], [MQTT-3.6.2-2], [MQTT-3.6.2-3], [MQTT-4.3.3-4], [MQTT-2.3.1-6/3.1.1],
/// [MQTT-4.3.3-1/3.1.1]
async fn pubrec_gets_pubrel(broker: Broker) {
    for version in ALL_VERSIONS {
        let (subscribers, mut publisher) = connect_clients(&broker, version).await;
        publisher.publish(&broker.topic(version.name()), b"x", QoS::ExactlyOnce).await;
        for mut subscriber in subscribers {
            let id = subscriber.next_message_without_ack().await.packet_id.expect("missing packet id");
            for _ in 0..2 {
                // A repeated PUBREC gets another PUBREL.
                subscriber.send(&Packet::PubRec(ack(id))).await.expect("failed to send PUBREC");
                assert_eq!(subscriber.pubrel(id).await, ack(id));
            }
            subscriber.send(&Packet::PubComp(ack(id))).await.expect("failed to send PUBCOMP");
            subscriber.ping().await;
        }
    }
}

/// PUBRELs are sent in the order in which their PUBRECs arrived.
///
/// [MQTT-4.6.0-4/3.1.1]
async fn pubrels_follow_pubrec_order(broker: Broker) {
    const MESSAGES: usize = 10;
    for version in ALL_VERSIONS {
        let (subscribers, mut publisher) = connect_clients(&broker, version).await;
        for _ in 0..MESSAGES {
            publisher.publish(&broker.topic(version.name()), b"x", QoS::ExactlyOnce).await;
        }
        for mut subscriber in subscribers {
            let mut ids = Vec::new();
            for _ in 0..MESSAGES {
                ids.push(subscriber.next_message_without_ack().await.packet_id.expect("missing packet id"));
            }
            // Acknowledge in a different order than the messages were sent.
            ids.reverse();
            for id in &ids {
                subscriber.send(&Packet::PubRec(ack(*id))).await.expect("failed to send PUBREC");
            }
            for id in ids {
                let pubrel =
                    |packet: &Packet| if let Packet::PubRel(rel) = packet { Some(rel.packet_id) } else { None };
                let received = subscriber.wait_for("PUBREL", rollcall_testkit::client::HANG_TIMEOUT, pubrel).await;
                assert_eq!(received, id, "{version:?}");
            }
        }
    }
}

/// After a PUBREC or PUBACK with a failure code, the server sends nothing more for that message.
///
/// [MQTT-4.3.3-4], [MQTT-4.4.0-2]
async fn failed_pubrec_ends_delivery(broker: Broker) {
    let (subscribers, mut publisher) = connect_clients(&broker, Version::V5).await;
    let topic = broker.topic(Version::V5.name());
    publisher.publish(&topic, b"unwanted", QoS::ExactlyOnce).await;
    publisher.publish(&topic, b"unwanted", QoS::AtLeastOnce).await;
    for subscriber in subscribers {
        let mut subscriber = subscriber;
        for _ in 0..2 {
            let message = subscriber.next_message_without_ack().await;
            let packet_id = message.packet_id.expect("missing packet id");
            let refusal = Ack { packet_id, reason: ReasonCode::QuotaExceeded, properties: None };
            let refusal =
                if message.qos == QoS::ExactlyOnce { Packet::PubRec(refusal) } else { Packet::PubAck(refusal) };
            subscriber.send(&refusal).await.expect("failed to send negative acknowledgement");
        }
        subscriber.ping().await;
        match subscriber.receive(std::time::Duration::ZERO).await {
            rollcall_testkit::client::Received::TimedOut => {}
            other => panic!("{other:?} after a negative acknowledgement"),
        }
    }
}

/// Unacknowledged messages are not resent while the connection stays open.
///
/// [MQTT-4.4.0-1]
async fn no_resend_on_live_connection(broker: Broker) {
    for version in ALL_VERSIONS {
        let (subscribers, mut publisher) = connect_clients(&broker, version).await;
        let topic = broker.topic(version.name());
        publisher.publish(&topic, b"1", QoS::AtLeastOnce).await;
        publisher.publish(&topic, b"2", QoS::ExactlyOnce).await;
        publisher.publish(&topic, b"3", QoS::AtLeastOnce).await;
        for mut subscriber in subscribers {
            for expected in ["1", "2", "3"] {
                assert_eq!(subscriber.next_message_without_ack().await.payload, expected, "{version:?}");
            }
            for _ in 0..3 {
                subscriber.ping().await;
            }
            assert_eq!(subscriber.buffered_messages().count(), 0, "{version:?}");
        }
    }
}
