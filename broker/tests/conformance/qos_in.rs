//! QoS 1 and 2 from client to broker.

use rollcall_proto::packet::{Packet, PacketId, Publish, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{RawClient, ack, new_publish};

use crate::broker::{ALL_VERSIONS, Broker};

crate::cases![
    publish_is_acknowledged_per_qos,
    packet_id_is_new_after_puback,
    duplicate_qos_2_is_delivered_once,
    packet_id_is_new_after_pubcomp,
    packet_id_is_new_after_failed_pubrec,
    acks_follow_publish_order,
    unknown_pubrel_gets_pubcomp,
    unauthorized_publish_is_refused,
];

fn packet_id(number: u16) -> PacketId {
    PacketId::new(number).expect("value is not zero")
}

/// Sends a PUBLISH with this packet id, without waiting for an acknowledgement.
async fn send_publish(client: &mut RawClient, message: Publish, number: u16, dup: bool) {
    let publish = Publish { packet_id: Some(packet_id(number)), dup, ..message };
    client.send(&Packet::Publish(publish)).await.expect("failed to send PUBLISH");
}

/// Sends a PUBREL and waits for its PUBCOMP.
async fn send_pubrel(client: &mut RawClient, number: u16) {
    client.send(&Packet::PubRel(ack(packet_id(number)))).await.expect("failed to send PUBREL");
    client.pubcomp(packet_id(number)).await;
}

/// Connects a QoS 2 subscriber, and publishers with a clean and a persistent session.
async fn connect_clients(broker: &Broker, version: Version) -> (RawClient, [RawClient; 2]) {
    let mut subscriber = broker.connect(broker.clean_v5("subscriber")).await;
    subscriber.subscribe(&broker.topic("#"), QoS::ExactlyOnce).await;
    let clean = broker.connect(broker.clean_session(version, "clean")).await;
    let persistent = broker.connect(broker.persistent_session(version, &format!("stays{}", version.level()))).await;
    (subscriber, [clean, persistent])
}

/// Publishes a marker, and returns the payloads that the subscriber receives before it.
async fn received_payloads(subscriber: &mut RawClient, publisher: &mut RawClient, topic: &str) -> Vec<String> {
    publisher.publish(topic, b"end", QoS::ExactlyOnce).await;
    let received = subscriber.messages_before(b"end").await;
    received.into_iter().map(|message| String::from_utf8_lossy(&message.payload).into_owned()).collect()
}

/// QoS 1 gets a PUBACK, and QoS 2 a PUBREC and PUBCOMP, with the packet id of the PUBLISH.
///
/// [MQTT-2.2.1-5], [MQTT-3.3.4-1], [MQTT-3.4.2-1], [MQTT-3.5.2-1], [MQTT-3.7.2-1], [MQTT-4.3.2-4], [MQTT-4.3.3-8],
/// [MQTT-4.3.3-11], [MQTT-2.3.1-6/3.1.1], [MQTT-3.3.4-1/3.1.1], [MQTT-4.3.2-2/3.1.1], [MQTT-4.3.3-2/3.1.1]
async fn publish_is_acknowledged_per_qos(broker: Broker) {
    for version in ALL_VERSIONS {
        let (mut subscriber, publishers) = connect_clients(&broker, version).await;
        let topic = broker.topic("answered");
        for mut publisher in publishers {
            send_publish(&mut publisher, new_publish(topic.clone(), "1", QoS::AtLeastOnce), 11, false).await;
            assert_eq!(publisher.puback(packet_id(11)).await, ack(packet_id(11)));
            send_publish(&mut publisher, new_publish(topic.clone(), "2", QoS::ExactlyOnce), 12, false).await;
            assert_eq!(publisher.pubrec(packet_id(12)).await, ack(packet_id(12)));
            publisher.send(&Packet::PubRel(ack(packet_id(12)))).await.expect("failed to send PUBREL");
            assert_eq!(publisher.pubcomp(packet_id(12)).await, ack(packet_id(12)));
            assert_eq!(received_payloads(&mut subscriber, &mut publisher, &topic).await, ["1", "2"], "{version:?}");
        }
    }
}

/// After a PUBACK, a PUBLISH with the same packet id is a new message, even with DUP.
///
/// [MQTT-4.3.2-5], [MQTT-4.3.2-2/3.1.1]
async fn packet_id_is_new_after_puback(broker: Broker) {
    for version in ALL_VERSIONS {
        let (mut subscriber, publishers) = connect_clients(&broker, version).await;
        let topic = broker.topic("again");
        for mut publisher in publishers {
            for (payload, dup) in [("1", false), ("2", true), ("3", false)] {
                send_publish(&mut publisher, new_publish(topic.clone(), payload, QoS::AtLeastOnce), 7, dup).await;
                publisher.puback(packet_id(7)).await;
            }
            assert_eq!(
                received_payloads(&mut subscriber, &mut publisher, &topic).await,
                ["1", "2", "3"],
                "{version:?}"
            );
        }
    }
}

/// A QoS 2 PUBLISH that is repeated before its PUBREL gets another PUBREC, but is delivered once.
///
/// [MQTT-4.3.3-10], [MQTT-4.3.3-2/3.1.1]
async fn duplicate_qos_2_is_delivered_once(broker: Broker) {
    for version in ALL_VERSIONS {
        let (mut subscriber, publishers) = connect_clients(&broker, version).await;
        let topic = broker.topic("once");
        for mut publisher in publishers {
            for dup in [false, true, true] {
                send_publish(&mut publisher, new_publish(topic.clone(), "once", QoS::ExactlyOnce), 7, dup).await;
                publisher.pubrec(packet_id(7)).await;
            }
            send_pubrel(&mut publisher, 7).await;
            assert_eq!(received_payloads(&mut subscriber, &mut publisher, &topic).await, ["once"], "{version:?}");
        }
    }
}

/// After a PUBCOMP, a PUBLISH with the same packet id is a new message, even with DUP.
///
/// [MQTT-4.3.3-12], [MQTT-4.3.3-2/3.1.1]
async fn packet_id_is_new_after_pubcomp(broker: Broker) {
    for version in ALL_VERSIONS {
        let (mut subscriber, publishers) = connect_clients(&broker, version).await;
        let topic = broker.topic("new");
        for mut publisher in publishers {
            for (payload, dup) in [("1", false), ("2", true)] {
                send_publish(&mut publisher, new_publish(topic.clone(), payload, QoS::ExactlyOnce), 7, dup).await;
                publisher.pubrec(packet_id(7)).await;
                send_pubrel(&mut publisher, 7).await;
            }
            assert_eq!(received_payloads(&mut subscriber, &mut publisher, &topic).await, ["1", "2"], "{version:?}");
        }
    }
}

/// After a PUBREC with a failure code, a PUBLISH with the same packet id is a new message.
///
/// [MQTT-4.3.3-9]
async fn packet_id_is_new_after_failed_pubrec(broker: Broker) {
    let (mut subscriber, publishers) = connect_clients(&broker, Version::V5).await;
    let topic = broker.topic("refused");
    for mut publisher in publishers {
        send_publish(&mut publisher, new_publish("$events/forged", "x", QoS::ExactlyOnce), 7, false).await;
        assert_eq!(publisher.pubrec(packet_id(7)).await.reason, ReasonCode::NotAuthorized);
        send_publish(&mut publisher, new_publish(topic.clone(), "new", QoS::ExactlyOnce), 7, true).await;
        assert_eq!(publisher.pubrec(packet_id(7)).await.reason, ReasonCode::Success);
        send_pubrel(&mut publisher, 7).await;
        assert_eq!(received_payloads(&mut subscriber, &mut publisher, &topic).await, ["new"]);
    }
}

/// PUBACKs and PUBRECs are sent in the order in which their PUBLISH packets arrived.
///
/// [MQTT-4.6.0-2/3.1.1], [MQTT-4.6.0-3/3.1.1]
async fn acks_follow_publish_order(broker: Broker) {
    const MESSAGES: u16 = 50;
    for version in ALL_VERSIONS {
        let (mut subscriber, publishers) = connect_clients(&broker, version).await;
        for mut publisher in publishers {
            for number in 1..=MESSAGES {
                let qos = if number % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
                // Some messages have no subscriber, so they would be acknowledged first if order were not preserved.
                let topic = if number % 3 == 0 { "$nobody".into() } else { broker.topic("order") };
                send_publish(&mut publisher, new_publish(topic, number.to_string(), qos), number, false).await;
            }
            let mut responses = Vec::new();
            while responses.len() < usize::from(MESSAGES) {
                let response = |packet: &Packet| match packet {
                    Packet::PubAck(ack) | Packet::PubRec(ack) => Some(ack.packet_id.get()),
                    _ => None,
                };
                responses.push(
                    publisher.wait_for("an acknowledgement", rollcall_testkit::client::HANG_TIMEOUT, response).await,
                );
            }
            assert_eq!(responses, (1..=MESSAGES).collect::<Vec<_>>(), "{version:?}");
            for number in (1..=MESSAGES).step_by(2) {
                send_pubrel(&mut publisher, number).await;
            }
            received_payloads(&mut subscriber, &mut publisher, &broker.topic("end")).await;
        }
    }
}

/// A PUBREL for an unknown packet id gets a PUBCOMP, in 5.0 with Packet Identifier not found.
///
/// [MQTT-3.7.2-1], [MQTT-4.3.3-11]
async fn unknown_pubrel_gets_pubcomp(broker: Broker) {
    for version in ALL_VERSIONS {
        let (_, publishers) = connect_clients(&broker, version).await;
        for mut publisher in publishers {
            publisher.send(&Packet::PubRel(ack(packet_id(99)))).await.expect("failed to send PUBREL");
            let expected =
                if version == Version::V5 { ReasonCode::PacketIdentifierNotFound } else { ReasonCode::Success };
            assert_eq!(publisher.pubcomp(packet_id(99)).await.reason, expected);
        }
    }
}

/// An unauthorized PUBLISH is not delivered: 5.0 gets a failure code, and 3.x is disconnected.
///
/// [MQTT-3.4.2-1], [MQTT-3.5.2-1], [MQTT-3.3.5-2/3.1.1]
async fn unauthorized_publish_is_refused(broker: Broker) {
    for version in ALL_VERSIONS {
        for (number, exactly_once) in [(41, false), (42, true)] {
            let qos = if exactly_once { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
            let (mut subscriber, publishers) = connect_clients(&broker, version).await;
            subscriber.subscribe("$events/forged", QoS::ExactlyOnce).await;
            for mut publisher in publishers {
                send_publish(&mut publisher, new_publish("$events/forged", "x", qos), number, false).await;
                if version != Version::V5 {
                    // Before 5.0, an acknowledgement cannot carry a refusal.
                    assert_eq!(publisher.wait_for_close(rollcall_testkit::client::HANG_TIMEOUT).await, None);
                    continue;
                }
                let id = packet_id(number);
                let response = if exactly_once { publisher.pubrec(id).await } else { publisher.puback(id).await };
                assert_eq!(response.reason, ReasonCode::NotAuthorized);
                publisher.ping().await;
            }
            let mut publisher = broker.connect(broker.clean_v5("allowed")).await;
            assert_eq!(received_payloads(&mut subscriber, &mut publisher, &broker.topic("allowed")).await, [""; 0]);
        }
    }
}
