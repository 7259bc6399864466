//! UNSUBSCRIBE and UNSUBACK, and delivery after them.

use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, ack};

use crate::broker::{ALL_VERSIONS, Broker};

crate::cases![
    unsubscribe_deletes_only_exact_filter,
    nothing_is_delivered_after_unsuback,
    unknown_filter_gets_unsuback,
    each_filter_is_unsubscribed,
    in_flight_delivery_survives_unsubscribe,
];

/// An UNSUBSCRIBE removes only the subscription with an identical filter.
///
/// [MQTT-3.10.4-1], [MQTT-3.10.4-1/3.1.1]
async fn unsubscribe_deletes_only_exact_filter(broker: Broker) {
    let [topic, plus, hash] = ["a/b", "a/+", "a/#"].map(|rest| broker.topic(rest));
    for version in ALL_VERSIONS {
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for (filter, qos) in [(&topic, QoS::AtMostOnce), (&plus, QoS::AtLeastOnce), (&hash, QoS::ExactlyOnce)] {
            client.subscribe(filter, qos).await;
        }
        // None of these equals a subscribed filter, although they overlap with one or look similar.
        let others = [broker.topic("+/b"), broker.topic("a/b/"), broker.topic("A/b"), broker.topic("a/+/#")];
        for other in &others {
            client.unsubscribe_from(&[other]).await;
        }
        for (gone, left) in [(None, Some(QoS::ExactlyOnce)), (Some(&hash), Some(QoS::AtLeastOnce))]
            .into_iter()
            .chain([(Some(&plus), Some(QoS::AtMostOnce)), (Some(&topic), None)])
        {
            if let Some(gone) = gone {
                client.unsubscribe_from(&[gone]).await;
            }
            publisher.publish(&topic, b"x", QoS::ExactlyOnce).await;
            let Some(left) = left else { continue };
            assert_eq!(client.next_message(HANG_TIMEOUT).await.qos, left, "{version:?} after {gone:?}");
        }
        client.subscribe(&broker.topic("end"), QoS::ExactlyOnce).await;
        publisher.publish(&broker.topic("end"), b"end", QoS::ExactlyOnce).await;
        assert_eq!(client.messages_before(b"end").await, [], "{version:?}");
    }
}

/// A message that is published after the UNSUBACK does not arrive.
///
/// [MQTT-3.10.4-2], [MQTT-3.10.4-2/3.1.1]
async fn nothing_is_delivered_after_unsuback(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic("topic");
        let end = broker.topic("end");
        for connect in [
            broker.clean_session(version, "clean"),
            broker.persistent_session(version, &format!("stays{}", version.level())),
        ] {
            let mut client = broker.connect(connect).await;
            client.subscribe(&end, QoS::AtLeastOnce).await;
            for _ in 0..5 {
                client.subscribe(&topic, QoS::AtLeastOnce).await;
                client.unsubscribe(&topic).await;
                // With three nodes, the publisher cycles through them.
                let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
                for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
                    publisher.publish(&topic, b"late", qos).await;
                }
                publisher.publish(&end, b"end", QoS::AtLeastOnce).await;
                assert_eq!(client.messages_before(b"end").await, [], "{version:?}");
            }
        }
    }
}

/// An UNSUBSCRIBE for an unknown filter gets an UNSUBACK, in 5.0 with No subscription existed.
///
/// [MQTT-3.10.4-4], [MQTT-3.10.4-5], [MQTT-3.11.3-2], [MQTT-3.10.4-4/3.1.1], [MQTT-3.10.4-5/3.1.1]
async fn unknown_filter_gets_unsuback(broker: Broker) {
    for version in ALL_VERSIONS {
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        let unsuback = client.unsubscribe_from(&[&broker.topic("never")]).await;
        let expected = Vec::from_iter((version == Version::V5).then_some(ReasonCode::NoSubscriptionExisted));
        assert_eq!(unsuback.reasons, expected);
    }
}

/// One UNSUBSCRIBE removes all of its filters, and in 5.0 gets a reason code for each.
///
/// [MQTT-3.10.4-6], [MQTT-3.11.3-1], [MQTT-3.11.3-2], [MQTT-3.10.4-6/3.1.1]
async fn each_filter_is_unsubscribed(broker: Broker) {
    let [a, b, never, kept] = ["a", "b", "never", "kept"].map(|rest| broker.topic(rest));
    for version in ALL_VERSIONS {
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        for filter in [&a, &b, &kept] {
            client.subscribe(filter, QoS::AtLeastOnce).await;
        }
        let unsuback = client.unsubscribe_from(&[&a, &b, &never]).await;
        if version == Version::V5 {
            let expected = [ReasonCode::Success, ReasonCode::Success, ReasonCode::NoSubscriptionExisted];
            assert_eq!(unsuback.reasons, expected);
        }
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for topic in [&a, &b] {
            publisher.publish(topic, b"x", QoS::AtLeastOnce).await;
        }
        publisher.publish(&kept, b"end", QoS::AtLeastOnce).await;
        assert_eq!(client.messages_before(b"end").await, [], "{version:?}");
    }
}

/// A QoS 2 delivery that has started completes after the client unsubscribes.
///
/// [MQTT-3.10.4-3], [MQTT-3.10.4-3/3.1.1]
async fn in_flight_delivery_survives_unsubscribe(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        for connect in [
            broker.clean_session(version, "clean"),
            broker.persistent_session(version, &format!("stays{}", version.level())),
        ] {
            let mut client = broker.connect(connect).await;
            client.subscribe(&topic, QoS::ExactlyOnce).await;
            let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
            publisher.publish(&topic, b"begun", QoS::ExactlyOnce).await;
            let id = client.next_message_without_ack().await.packet_id.expect("missing packet id");
            client.unsubscribe(&topic).await;
            client.send(&Packet::PubRec(ack(id))).await.expect("failed to send PUBREC");
            assert_eq!(client.pubrel(id).await, ack(id), "{version:?}");
            client.send(&Packet::PubComp(ack(id))).await.expect("failed to send PUBCOMP");
            client.ping().await;
        }
    }
}
