//! Retained messages: storing, replacing and deleting them, their delivery, and the RETAIN flag.

use rollcall_proto::packet::{Publish, QoS, RetainHandling, SubscribeOptions, Version};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient, new_publish};

use crate::broker::{ALL_VERSIONS, Broker};

crate::cases![
    retained_message_keeps_its_qos,
    retained_message_replaces_previous,
    empty_payload_deletes_retained,
    plain_publish_leaves_retained_unchanged,
    retained_outlives_publisher_session,
    retain_handling_controls_delivery,
    retain_flag_needs_retain_as_published,
    resubscribe_resends_retained,
    wildcards_match_each_retained_once,
    retained_delivery_survives_reconnect,
];

const QOS_LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

/// Publishes a retained message and waits until it is stored, at any QoS.
async fn publish_retained(client: &mut RawClient, topic: &str, payload: &str, qos: QoS) {
    client.publish_with(Publish { retain: true, ..new_publish(topic, payload, qos) }).await;
    // QoS 0 has no acknowledgement, but that of a later message on the same connection implies it.
    client.publish_with(new_publish(topic, "", QoS::AtLeastOnce)).await;
}

fn with_retain_handling(retain_handling: RetainHandling) -> SubscribeOptions {
    SubscribeOptions { qos: QoS::ExactlyOnce, retain_handling, ..SubscribeOptions::default() }
}

/// Returns the retained messages that a new subscription to `filter` gets.
async fn fetch_retained(broker: &Broker, version: Version, filter: &str) -> Vec<Publish> {
    let end = broker.topic("last/of/the/retained");
    let mut publisher = broker.connect(broker.clean_v5("ends")).await;
    publish_retained(&mut publisher, &end, "end", QoS::AtLeastOnce).await;
    let mut client = broker.connect(broker.clean_session(version, "reads")).await;
    client.subscribe(filter, QoS::ExactlyOnce).await;
    client.subscribe(&end, QoS::ExactlyOnce).await;
    let found = client.messages_before(b"end").await;
    client.disconnect().await;
    found
}

/// A new subscriber gets the last retained message with RETAIN set, at its original QoS.
///
/// [MQTT-3.3.1-5], [MQTT-3.3.1-9], [MQTT-3.3.1-5/3.1.1], [MQTT-3.3.1-6/3.1.1], [MQTT-3.3.1-8/3.1.1]
async fn retained_message_keeps_its_qos(broker: Broker) {
    for from in ALL_VERSIONS {
        let mut publisher = broker.connect(broker.clean_session(from, "publisher")).await;
        for qos in QOS_LEVELS {
            let topic = broker.topic(&format!("{}/{qos:?}", from.name()));
            publish_retained(&mut publisher, &topic, "first", qos).await;
            publish_retained(&mut publisher, &topic, "kept", qos).await;
            for to in ALL_VERSIONS {
                let found = fetch_retained(&broker, to, &topic).await;
                let found: Vec<_> = found.iter().map(|m| (&m.payload[..], m.qos, m.retain, m.dup)).collect();
                assert_eq!(found, [(&b"kept"[..], qos, true, false)], "{from:?} to {to:?}");
            }
        }
    }
}

/// A retained message replaces the previous one on its topic, whatever the QoS of either.
///
/// [MQTT-3.3.1-5], [MQTT-3.3.1-7/3.1.1]
async fn retained_message_replaces_previous(broker: Broker) {
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    for before in QOS_LEVELS {
        for after in QOS_LEVELS {
            let topic = broker.topic(&format!("{before:?}/{after:?}"));
            publish_retained(&mut publisher, &topic, "before", before).await;
            publish_retained(&mut publisher, &topic, "after", after).await;
            let found = fetch_retained(&broker, Version::V311, &topic).await;
            let found: Vec<_> = found.iter().map(|message| (&message.payload[..], message.qos)).collect();
            assert_eq!(found, [(&b"after"[..], after)], "{before:?}, then {after:?}");
        }
    }
}

/// A retained PUBLISH with an empty payload is delivered live and deletes the stored message.
///
/// [MQTT-3.3.1-6], [MQTT-3.3.1-7], [MQTT-3.3.1-10/3.1.1], [MQTT-3.3.1-11/3.1.1]
async fn empty_payload_deletes_retained(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        let mut publisher = broker.connect(broker.clean_session(version, "publisher")).await;
        let mut subscriber = broker.connect(broker.clean_session(version, "subscriber")).await;
        subscriber.subscribe(&topic, QoS::AtLeastOnce).await;
        for kept in ["", "something", ""] {
            publisher
                .publish_with(Publish { retain: true, ..new_publish(topic.clone(), kept, QoS::AtLeastOnce) })
                .await;
            let message = subscriber.next_message(HANG_TIMEOUT).await;
            assert_eq!((&message.payload[..], message.retain), (kept.as_bytes(), false));
            let found = fetch_retained(&broker, version, &topic).await.len();
            assert_eq!(found, usize::from(!kept.is_empty()), "{version:?} {kept:?}");
        }
    }
}

/// A PUBLISH without RETAIN neither stores, replaces nor deletes a retained message.
///
/// [MQTT-3.3.1-8], [MQTT-3.3.1-12/3.1.1]
async fn plain_publish_leaves_retained_unchanged(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        let fresh = broker.topic(&format!("fresh/{}", version.name()));
        let mut publisher = broker.connect(broker.clean_session(version, "publisher")).await;
        publish_retained(&mut publisher, &topic, "kept", QoS::AtLeastOnce).await;
        for qos in QOS_LEVELS {
            for payload in ["passing", ""] {
                publisher.publish(&topic, payload.as_bytes(), qos).await;
                publisher.publish(&fresh, payload.as_bytes(), qos).await;
            }
        }
        let found: Vec<_> =
            fetch_retained(&broker, version, &topic).await.into_iter().map(|message| message.payload).collect();
        assert_eq!(found, ["kept"], "{version:?}");
        assert_eq!(fetch_retained(&broker, version, &fresh).await, [], "{version:?}");
    }
}

/// A retained message remains after its publisher's session has ended.
///
/// [MQTT-3.1.2-7/3.1.1]
async fn retained_outlives_publisher_session(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        for connect in [broker.persistent_session(version, "publisher"), broker.clean_session(version, "publisher")] {
            let mut publisher = broker.connect(connect).await;
            publish_retained(&mut publisher, &topic, "kept", QoS::AtLeastOnce).await;
            publisher.disconnect().await;
        }
        assert_eq!(fetch_retained(&broker, version, &topic).await.len(), 1, "{version:?}");
    }
}

/// Retain Handling sends retained messages always, only for a new subscription, or never.
///
/// [MQTT-3.3.1-9], [MQTT-3.3.1-10], [MQTT-3.3.1-11], [MQTT-3.8.4-4]
async fn retain_handling_controls_delivery(broker: Broker) {
    let topic = broker.topic("kept");
    let end = broker.topic("end");
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    publish_retained(&mut publisher, &topic, "kept", QoS::AtLeastOnce).await;
    publish_retained(&mut publisher, &end, "end", QoS::AtLeastOnce).await;
    let mut client = broker.connect(broker.clean_v5("subscriber")).await;
    for (handling, expected) in [
        (RetainHandling::DoNotSend, 0),
        (RetainHandling::SendIfNew, 0),
        (RetainHandling::Send, 1),
        (RetainHandling::SendIfNew, 0),
        (RetainHandling::Send, 1),
    ] {
        let filters = [(&*topic, with_retain_handling(handling)), (&*end, with_retain_handling(RetainHandling::Send))];
        client.subscribe_with(&filters, SubscribeProperties::default()).await;
        assert_eq!(client.messages_before(b"end").await.len(), expected, "{handling:?}");
    }
    client.unsubscribe(&topic).await;
    let filters = [
        (&*topic, with_retain_handling(RetainHandling::SendIfNew)),
        (&*end, with_retain_handling(RetainHandling::Send)),
    ];
    client.subscribe_with(&filters, SubscribeProperties::default()).await;
    assert_eq!(client.messages_before(b"end").await.len(), 1, "the subscription is new again");
}

/// A live message keeps its RETAIN flag only for subscriptions with Retain As Published.
///
/// [MQTT-3.3.1-12], [MQTT-3.3.1-13], [MQTT-3.3.1-9/3.1.1]
async fn retain_flag_needs_retain_as_published(broker: Broker) {
    let topic = broker.topic("live");
    let mut subscribers = Vec::new();
    for retain_as_published in [false, true] {
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, retain_as_published, ..SubscribeOptions::default() };
        for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
            let name = format!("{}{retain_as_published}", connect.client_id);
            let mut client =
                broker.connect(rollcall_proto::packet::Connect { client_id: name.into(), ..connect }).await;
            client.subscribe_with(&[(&topic, options)], SubscribeProperties::default()).await;
            subscribers.push((retain_as_published, client));
        }
    }
    for version in [Version::V31, Version::V311] {
        let mut client = broker.connect(broker.clean_session(version, &format!("v{}", version.level()))).await;
        client.subscribe(&topic, QoS::AtLeastOnce).await;
        subscribers.push((false, client));
    }
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    for qos in QOS_LEVELS {
        for retain in [false, true] {
            publisher.publish_with(Publish { retain, ..new_publish(topic.clone(), "x", qos) }).await;
            for (as_published, client) in &mut subscribers {
                let retain_flag = client.next_message(HANG_TIMEOUT).await.retain;
                assert_eq!(retain_flag, retain && *as_published, "{:?} {qos:?}", client.version());
            }
        }
    }
}

/// Subscribing to the same filter again sends its retained message again.
///
/// [MQTT-3.8.4-4], [MQTT-3.8.4-3/3.1.1]
async fn resubscribe_resends_retained(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        publish_retained(&mut publisher, &topic, "kept", QoS::AtLeastOnce).await;
        let mut client = broker.connect(broker.clean_session(version, "again")).await;
        for qos in QOS_LEVELS {
            client.subscribe(&topic, qos).await;
            let message = client.next_message(HANG_TIMEOUT).await;
            assert_eq!((message.qos, message.retain), (qos.min(QoS::AtLeastOnce), true), "{version:?}");
        }
    }
}

/// A new wildcard subscription gets each matching retained message once.
///
/// [MQTT-3.3.1-9], [MQTT-3.3.1-6/3.1.1]
async fn wildcards_match_each_retained_once(broker: Broker) {
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    for rest in ["a", "a/b", "a/b/c", "a/x/c", "b"] {
        publish_retained(&mut publisher, &broker.topic(rest), rest, QoS::AtLeastOnce).await;
    }
    for (filter, expected) in [
        ("a", &["a"][..]),
        ("a/#", &["a", "a/b", "a/b/c", "a/x/c"]),
        ("a/+", &["a/b"]),
        ("a/+/c", &["a/b/c", "a/x/c"]),
        ("+", &["a", "b"]),
        ("c/#", &[]),
    ] {
        let found = fetch_retained(&broker, Version::V311, &broker.topic(filter)).await;
        let mut found: Vec<_> = found.into_iter().map(|message| message.payload).collect();
        found.sort();
        assert_eq!(found, expected, "{filter}");
    }
}

/// A persistent session gets all retained messages even if its connection breaks right after the SUBACK.
///
/// [MQTT-3.3.1-9], [MQTT-3.3.1-6/3.1.1]
async fn retained_delivery_survives_reconnect(broker: Broker) {
    const TOPICS: usize = 300;
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    for number in 0..TOPICS {
        publisher.retain(&broker.topic(&format!("{number}")), b"kept").await;
    }
    for version in ALL_VERSIONS {
        let mut connect = broker.clean_session(version, "leaves");
        connect.clean_start = false;
        connect.properties.session_expiry = Some(60);
        let mut client = broker.connect(connect.clone()).await;
        client.subscribe(&broker.topic("#"), QoS::AtLeastOnce).await;
        drop(client);
        let mut again = broker.connect(connect).await;
        let mut missing: std::collections::BTreeSet<String> =
            (0..TOPICS).map(|number| broker.topic(&format!("{number}")).to_string()).collect();
        while !missing.is_empty() {
            missing.remove(&*again.next_message(HANG_TIMEOUT).await.topic);
        }
        again.disconnect().await;
    }
}
