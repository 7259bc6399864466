//! SUBSCRIBE and SUBACK.

use rollcall_proto::packet::{QoS, SubscribeOptions, Version};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::HANG_TIMEOUT;

use crate::broker::{ALL_VERSIONS, Broker};
use crate::bytes::{ByteConnection, connect_bytes, length_prefixed, packet_bytes};

crate::cases![
    suback_has_codes_in_filter_order,
    suback_codes_match_protocol_version,
    each_filter_is_a_subscription,
    resubscribe_replaces_subscription,
    resubscribe_loses_no_message,
    delivery_uses_lower_qos,
];

const QOS_LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

fn with_qos(qos: QoS) -> SubscribeOptions {
    SubscribeOptions { qos, ..SubscribeOptions::default() }
}

/// A SUBACK has one reason code for each filter, in the order of the SUBSCRIBE.
///
/// [MQTT-3.8.4-1], [MQTT-3.8.4-2], [MQTT-3.8.4-6], [MQTT-3.8.4-7], [MQTT-3.9.3-1], [MQTT-3.9.3-2], [MQTT-2.2.1-6],
/// [MQTT-3.8.4-1/3.1.1], [MQTT-3.8.4-2/3.1.1], [MQTT-3.8.4-5/3.1.1], [MQTT-3.9.3-1/3.1.1]
async fn suback_has_codes_in_filter_order(broker: Broker) {
    let [a, b, c] = ["a", "b", "c"].map(|rest| broker.topic(rest));
    for version in ALL_VERSIONS {
        let failed = if version == Version::V5 { ReasonCode::TopicFilterInvalid } else { ReasonCode::UnspecifiedError };
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        let filters = [
            (&*c, with_qos(QoS::ExactlyOnce)),
            ("$share/no/$events/a", with_qos(QoS::ExactlyOnce)),
            (&*a, with_qos(QoS::AtMostOnce)),
            ("$share/no/$events/b", with_qos(QoS::AtMostOnce)),
            (&*b, with_qos(QoS::AtLeastOnce)),
        ];
        let suback = client.subscribe_with(&filters, SubscribeProperties::default()).await;
        let expected = [ReasonCode::GrantedQoS2, failed, ReasonCode::Success, failed, ReasonCode::GrantedQoS1];
        assert_eq!(suback.reasons, expected, "{version:?}");
    }
}

/// A refused filter gets the code 0x80 before 5.0, and a specific reason code in 5.0.
///
/// [MQTT-3.9.3-2], [MQTT-3.9.3-1], [MQTT-3.9.3-2/3.1.1], [MQTT-3.9.3-1/3.1.1]
async fn suback_codes_match_protocol_version(broker: Broker) {
    let good = length_prefixed(broker.topic("good"));
    let invalid = length_prefixed("$share/no/$events/a");
    for (level, none, failed) in [(3, &[][..], 0x80), (4, &[], 0x80), (5, &[0], 0x8F)] {
        let mut client = ByteConnection::open(&broker).await;
        client.send(&connect_bytes(level, 2, &[&length_prefixed(broker.client_id("bytes"))])).await;
        client.read_packet().await;
        let filters = [&good[..], &[0], &invalid, &[0], &good, &[1], &invalid, &[2], &good, &[2]].concat();
        client.send(&packet_bytes(0x82, &[&[0, 9], none, &filters])).await;
        let expected = packet_bytes(0x90, &[&[0, 9], none, &[0, failed, 1, failed, 2]]);
        client.expect_bytes(&expected).await;
        client.send(&[0xE0, 0]).await;
        client.expect_close().await;
    }
}

/// Each filter of one SUBSCRIBE becomes a subscription with its own QoS.
///
/// [MQTT-3.8.4-5], [MQTT-3.8.4-4/3.1.1]
async fn each_filter_is_a_subscription(broker: Broker) {
    for version in ALL_VERSIONS {
        let topics: Vec<_> = (0..20).map(|number| broker.topic(&format!("{}/{number}", version.name()))).collect();
        let filters: Vec<_> =
            topics.iter().zip(QOS_LEVELS.iter().cycle()).map(|(t, qos)| (&**t, with_qos(*qos))).collect();
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        let suback = client.subscribe_with(&filters, SubscribeProperties::default()).await;
        assert_eq!(suback.reasons.len(), filters.len());
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for (topic, options) in &filters {
            publisher.publish(topic, b"x", QoS::ExactlyOnce).await;
            let message = client.next_message(HANG_TIMEOUT).await;
            assert_eq!((&*message.topic, message.qos), (*topic, options.qos), "{version:?}");
        }
    }
}

/// Subscribing to the same filter again replaces the subscription's QoS and identifier.
///
/// [MQTT-3.8.4-3], [MQTT-3.8.4-3/3.1.1]
async fn resubscribe_replaces_subscription(broker: Broker) {
    for version in ALL_VERSIONS {
        for is_persistent in [false, true] {
            let topic = broker.topic(version.name());
            let connect = if is_persistent {
                broker.persistent_session(version, "client")
            } else {
                broker.clean_session(version, "client")
            };
            let mut client = broker.connect(connect).await;
            let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
            for granted in [QoS::ExactlyOnce, QoS::AtMostOnce, QoS::AtLeastOnce] {
                client.subscribe(&topic, granted).await;
                publisher.publish(&topic, b"x", QoS::ExactlyOnce).await;
                assert_eq!(client.next_message(HANG_TIMEOUT).await.qos, granted, "{version:?}");
            }
            publisher.publish(&topic, b"end", QoS::AtLeastOnce).await;
            assert_eq!(client.messages_before(b"end").await, [], "one copy for one subscription");
            client.unsubscribe(&topic).await;
            client.disconnect().await;
            broker.connect(broker.clean_session(version, "client")).await.disconnect().await;
        }
    }
    // The whole subscription is replaced, not only its QoS.
    let topic = broker.topic("identifiers");
    let mut client = broker.connect(broker.clean_v5("identified")).await;
    for subscription_id in [Some(1), Some(2), None] {
        let properties = SubscribeProperties { subscription_id, ..SubscribeProperties::default() };
        client.subscribe_with(&[(&topic, with_qos(QoS::AtMostOnce))], properties).await;
        broker.connect(broker.clean_v5("publisher")).await.publish(&topic, b"x", QoS::AtMostOnce).await;
        let properties = client.next_message(HANG_TIMEOUT).await.properties.unwrap_or_default();
        assert_eq!(properties.subscription_ids, Vec::from_iter(subscription_id));
    }
}

/// No message is lost or duplicated while a subscription is replaced repeatedly.
///
/// [MQTT-3.8.4-4], [MQTT-3.8.4-3/3.1.1]
async fn resubscribe_loses_no_message(broker: Broker) {
    const MESSAGES: u32 = 200;
    let topic = broker.topic("flow");
    let mut client = broker.connect(broker.clean_v5("client")).await;
    client.subscribe(&topic, QoS::ExactlyOnce).await;
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    let publishing = tokio::spawn({
        let topic = topic.clone();
        async move {
            for number in 0..MESSAGES {
                publisher.publish(&topic, number.to_string().as_bytes(), QoS::AtLeastOnce).await;
            }
            publisher.publish(&topic, b"end", QoS::AtLeastOnce).await;
        }
    });
    for _ in 0..20 {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            client.subscribe(&topic, qos).await;
        }
    }
    let received: Vec<_> = client.messages_before(b"end").await.into_iter().map(|message| message.payload).collect();
    let expected: Vec<_> = (0..MESSAGES).map(|number| number.to_string()).collect();
    assert_eq!(received, expected);
    publishing.await.expect("publisher task failed");
}

/// A message is delivered at the lower of its published QoS and the granted QoS.
///
/// [MQTT-3.8.4-8], [MQTT-3.8.4-6/3.1.1]
async fn delivery_uses_lower_qos(broker: Broker) {
    for version in ALL_VERSIONS {
        for (name, connect) in
            [("clean", broker.clean_session(version, "clean")), ("stays", broker.persistent_session(version, "stays"))]
        {
            let mut client = broker.connect(connect).await;
            for granted in QOS_LEVELS {
                let topic = broker.topic(&format!("{name}/{}/{granted:?}", version.name()));
                client.subscribe(&topic, granted).await;
                let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
                for published in QOS_LEVELS {
                    publisher.publish(&topic, b"x", published).await;
                    assert_eq!(
                        client.next_message(HANG_TIMEOUT).await.qos,
                        published.min(granted),
                        "{version:?} {name}"
                    );
                }
            }
            client.disconnect().await;
        }
    }
}
