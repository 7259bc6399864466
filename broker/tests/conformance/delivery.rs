//! Message delivery: order, overlapping subscriptions, subscription identifiers and No Local.

use rollcall_proto::packet::{QoS, SubscribeOptions, Version};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient};

use crate::broker::{ALL_VERSIONS, Broker};

crate::cases![
    publisher_order_is_preserved,
    overlapping_filters_deliver_once_at_max_qos,
    message_has_all_subscription_ids,
    no_local_suppresses_own_messages,
    client_receives_own_messages,
];

const QOS_LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

/// One publisher's messages on one topic arrive in order, at each QoS and for each kind of session.
///
/// [MQTT-4.6.0-5], [MQTT-4.6.0-6], [MQTT-4.6.0-5/3.1.1], [MQTT-4.6.0-6/3.1.1]
async fn publisher_order_is_preserved(broker: Broker) {
    const MESSAGES: u32 = 300;
    for qos in QOS_LEVELS {
        let topic = broker.topic(&format!("{qos:?}"));
        let mut subscribers = Vec::new();
        for version in ALL_VERSIONS {
            for (name, connect) in
                [("clean", broker.clean_session(version, "")), ("stays", broker.persistent_session(version, ""))]
            {
                let client_id = broker.client_id(&format!("{name}{}{qos:?}", version.level())).into();
                let mut client = broker.connect(rollcall_proto::packet::Connect { client_id, ..connect }).await;
                client.subscribe(&topic, qos).await;
                subscribers.push(client);
            }
        }
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        let publishing = tokio::spawn(async move {
            for number in 0..MESSAGES {
                publisher.publish(&topic, &number.to_be_bytes(), qos).await;
            }
        });
        for client in &mut subscribers {
            for number in 0..MESSAGES {
                assert_eq!(
                    client.next_message(HANG_TIMEOUT).await.payload,
                    number.to_be_bytes()[..],
                    "{:?}",
                    client.version()
                );
            }
        }
        publishing.await.expect("publisher task failed");
    }
}

/// A message that matches several filters of a client arrives once, at the highest granted QoS.
///
/// [MQTT-3.3.4-2], [MQTT-3.3.5-1/3.1.1]
async fn overlapping_filters_deliver_once_at_max_qos(broker: Broker) {
    let filters = ["over/lap", "over/+", "over/#", "+/lap"];
    for version in ALL_VERSIONS {
        for connect in [
            broker.clean_session(version, "clean"),
            broker.persistent_session(version, &format!("stays{}", version.level())),
        ] {
            let mut client = broker.connect(connect).await;
            let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
            for (filter, qos) in filters.into_iter().zip([QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce]) {
                client.subscribe(&broker.topic(filter), qos).await;
                publisher.publish(&broker.topic("over/lap"), b"x", QoS::ExactlyOnce).await;
                publisher.publish(&broker.topic("over/lap"), b"end", QoS::ExactlyOnce).await;
                let mut received = client.messages_before(b"end").await;
                assert_eq!(received.len(), 1, "one copy");
                assert_eq!(received.remove(0).qos, qos, "{version:?}");
            }
        }
    }
}

async fn subscribe_with_id(client: &mut RawClient, filter: &str, qos: QoS, subscription_id: Option<u32>) {
    let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
    let properties = SubscribeProperties { subscription_id, ..SubscribeProperties::default() };
    client.subscribe_with(&[(filter, options)], properties).await;
}

/// A delivered message carries the identifier of every matching subscription that has one.
///
/// [MQTT-3.3.4-3], [MQTT-3.3.4-4]
async fn message_has_all_subscription_ids(broker: Broker) {
    const MAX_SUBSCRIPTION_ID: u32 = 268_435_455;
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        let mut client = broker.connect(connect).await;
        subscribe_with_id(&mut client, &broker.topic("a/b"), QoS::AtMostOnce, Some(1)).await;
        subscribe_with_id(&mut client, &broker.topic("a/+"), QoS::ExactlyOnce, Some(MAX_SUBSCRIPTION_ID)).await;
        subscribe_with_id(&mut client, &broker.topic("a/#"), QoS::AtLeastOnce, None).await;
        let mut publisher = broker.connect(broker.clean_session(Version::V311, "publisher")).await;
        for qos in QOS_LEVELS {
            for (topic, expected) in
                [("a/b", &[1, MAX_SUBSCRIPTION_ID][..]), ("a/c", &[MAX_SUBSCRIPTION_ID]), ("a/b/c", &[])]
            {
                publisher.publish(&broker.topic(topic), b"x", qos).await;
                let message = client.next_message(HANG_TIMEOUT).await;
                let mut ids = message.properties.unwrap_or_default().subscription_ids;
                ids.sort_unstable();
                assert_eq!(ids, expected, "{topic} {qos:?}");
            }
        }
    }
}

/// A subscription with No Local does not get the client's own messages.
///
/// [MQTT-3.8.3-3]
async fn no_local_suppresses_own_messages(broker: Broker) {
    let topic = broker.topic("own");
    let options = SubscribeOptions { qos: QoS::ExactlyOnce, no_local: true, ..SubscribeOptions::default() };
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        let mut client = broker.connect(connect.clone()).await;
        client.subscribe_with(&[(&topic, options)], SubscribeProperties::default()).await;
        for qos in QOS_LEVELS {
            client.publish(&topic, b"own", qos).await;
            broker.connect(broker.clean_v5("other")).await.publish(&topic, b"end", qos).await;
            assert_eq!(client.messages_before(b"end").await, [], "{qos:?}");
        }
        client.disconnect().await;
    }
}

/// Without No Local, a subscriber gets the messages that it publishes itself.
///
/// [MQTT-4.5.0-1], [MQTT-4.5.0-1/3.1.1]
async fn client_receives_own_messages(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        client.subscribe(&topic, QoS::ExactlyOnce).await;
        for qos in QOS_LEVELS {
            client.publish(&topic, b"own", qos).await;
            let message = client.next_message(HANG_TIMEOUT).await;
            assert_eq!((message.qos, &message.payload[..]), (qos, &b"own"[..]), "{version:?}");
        }
    }
}
