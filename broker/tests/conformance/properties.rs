//! The properties of a 5.0 PUBLISH, including topic aliases.

use std::collections::BTreeMap;

use bytes::Bytes;
use bytestring::ByteString;
use rollcall_proto::packet::{Packet, PacketId, Publish, QoS, SubscribeOptions, Version};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient, new_publish};

use crate::broker::Broker;
use crate::bytes::{length_prefixed, packet_bytes};

crate::cases![
    publish_properties_are_forwarded,
    v3_subscriber_gets_no_properties,
    topic_alias_resolves_to_topic,
    topic_aliases_end_with_connection,
    topic_alias_out_of_range_disconnects,
    outbound_aliases_respect_client_maximum,
    subscription_id_in_publish_disconnects,
    unrequested_information_is_omitted,
];

fn with_properties(message: Publish, properties: PublishProperties) -> Publish {
    Publish { properties: Some(Box::new(properties)), ..message }
}

fn all_properties() -> PublishProperties {
    let user = [("z", "1"), ("a", "2"), ("z", "1"), ("", ""), ("ü", "\u{10FFFF}")];
    PublishProperties {
        payload_format: Some(true),
        response_topic: Some("reply/to/me".into()),
        correlation_data: Some(Bytes::from_static(&[0, 1, 0xFF, 0])),
        user: user.into(),
        content_type: Some("text/plain; charset=utf-8".into()),
        ..PublishProperties::default()
    }
}

/// Subscribers get the properties of a PUBLISH unchanged, live and retained.
///
/// [MQTT-3.3.2-4], [MQTT-3.3.2-15], [MQTT-3.3.2-16], [MQTT-3.3.2-17], [MQTT-3.3.2-18], [MQTT-3.3.2-20]
async fn publish_properties_are_forwarded(broker: Broker) {
    let topic = broker.topic("all");
    let mut subscribers = Vec::new();
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        let mut client = broker.connect(connect).await;
        client.subscribe(&topic, QoS::ExactlyOnce).await;
        subscribers.push(client);
    }
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    let unformatted = PublishProperties { payload_format: Some(false), ..PublishProperties::default() };
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        for retain in [false, true] {
            for properties in [all_properties(), unformatted.clone()] {
                let message = Publish { retain, ..new_publish(topic.clone(), "text", qos) };
                publisher.publish_with(with_properties(message, properties.clone())).await;
                for client in &mut subscribers {
                    let received = client.next_message(HANG_TIMEOUT).await.properties.map(|properties| *properties);
                    assert_eq!(received, Some(properties.clone()), "{qos:?}");
                }
            }
        }
    }
    // The retained message is the last one that was published.
    let mut late = broker.connect(broker.clean_v5("late")).await;
    late.subscribe(&topic, QoS::AtMostOnce).await;
    assert_eq!(late.next_message(HANG_TIMEOUT).await.properties, Some(Box::new(unformatted)));
}

/// A 3.x subscriber gets a 5.0 message without its properties.
///
/// [MQTT-7.0.0-2/3.1.1]
async fn v3_subscriber_gets_no_properties(broker: Broker) {
    let topic = broker.topic("spared");
    for version in [Version::V31, Version::V311] {
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        client.subscribe(&topic, QoS::AtLeastOnce).await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        publisher
            .publish_with(with_properties(new_publish(topic.clone(), "text", QoS::AtLeastOnce), all_properties()))
            .await;
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "text");
    }
}

fn aliased_message(topic: impl Into<ByteString>, alias: u16, payload: &str, qos: QoS) -> Publish {
    let properties = PublishProperties { topic_alias: Some(alias), ..PublishProperties::default() };
    with_properties(new_publish(topic, payload, qos), properties)
}

/// A publisher's topic alias stands for its latest topic, and is not forwarded to subscribers.
///
/// [MQTT-3.3.2-12]
async fn topic_alias_resolves_to_topic(broker: Broker) {
    let mut subscriber = broker.connect(broker.clean_v5("subscriber")).await;
    subscriber.subscribe(&broker.topic("+"), QoS::ExactlyOnce).await;
    let (mut publisher, connack) = broker.try_connect(broker.clean_v5("publisher")).await;
    let alias_maximum = connack.properties.topic_alias_maximum.expect("missing topic alias maximum");
    for alias in 1..=alias_maximum {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let topic = broker.topic(&format!("{alias}-{qos:?}"));
            publisher.publish_with(aliased_message(topic.clone(), alias, "set", qos)).await;
            publisher.publish_with(aliased_message("", alias, "used", qos)).await;
            for payload in ["set", "used"] {
                let message = subscriber.next_message(HANG_TIMEOUT).await;
                assert_eq!((&message.topic, message.payload), (&topic, payload.into()));
                assert_eq!(message.properties, None, "the publisher's alias is not forwarded");
            }
        }
    }
}

/// Waits for the connection to close, and returns the reason code of the DISCONNECT if there was one.
async fn wait_for_disconnect_reason(client: &mut RawClient) -> Option<ReasonCode> {
    client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason)
}

/// A topic alias of an earlier connection is unknown, even in a resumed session.
///
/// [MQTT-3.3.2-7]
async fn topic_aliases_end_with_connection(broker: Broker) {
    let persistent = broker.persistent_session(Version::V5, "publisher");
    let mut publisher = broker.connect(persistent.clone()).await;
    publisher.publish_with(aliased_message(broker.topic("alias"), 1, "set", QoS::AtLeastOnce)).await;
    publisher.publish_with(aliased_message("", 1, "used", QoS::AtLeastOnce)).await;
    let mut again = broker.connect(persistent).await;
    again.publish_with(aliased_message("", 1, "used", QoS::AtMostOnce)).await;
    assert!(matches!(
        wait_for_disconnect_reason(&mut again).await,
        Some(ReasonCode::ProtocolError | ReasonCode::TopicAliasInvalid)
    ));
}

/// A topic alias of 0 or above the server's maximum closes the connection.
///
/// [MQTT-3.3.2-8], [MQTT-3.3.2-9], [MQTT-3.2.2-17]
async fn topic_alias_out_of_range_disconnects(broker: Broker) {
    let (mut client, connack) = broker.try_connect(broker.clean_v5("client")).await;
    let alias_maximum = connack.properties.topic_alias_maximum.expect("missing topic alias maximum");
    client.publish_with(aliased_message(broker.topic("alias"), alias_maximum + 1, "x", QoS::AtMostOnce)).await;
    assert_eq!(wait_for_disconnect_reason(&mut client).await, Some(ReasonCode::TopicAliasInvalid));
    let bytes = packet_bytes(0x30, &[&length_prefixed(broker.topic("alias")), &[3, 0x23, 0, 0], b"x"]);
    let mut client = broker.connect(broker.clean_v5("client")).await;
    client.send_raw(&bytes).await.expect("failed to send PUBLISH");
    assert_eq!(wait_for_disconnect_reason(&mut client).await, Some(ReasonCode::TopicAliasInvalid));
}

/// The server uses topic aliases only up to the client's Topic Alias Maximum.
///
/// [MQTT-3.1.2-26], [MQTT-3.1.2-27], [MQTT-3.3.2-11]
async fn outbound_aliases_respect_client_maximum(broker: Broker) {
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    let levels = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
    let allowances = [None, Some(0), Some(1), Some(u16::MAX)];
    for (allowed, qos) in allowances.into_iter().flat_map(|alias_maximum| levels.map(|qos| (alias_maximum, qos))) {
        let mut connect = broker.clean_v5("subscriber");
        connect.properties.topic_alias_maximum = allowed;
        let mut client = broker.connect(connect).await;
        client.subscribe(&broker.topic("#"), qos).await;
        let mut known = BTreeMap::new();
        let mut omitted_topic_count = 0;
        for round in 0..4 {
            for topic in [broker.topic("alias"), broker.topic("other"), broker.topic(&format!("{round}"))] {
                publisher.publish_with(aliased_message(topic.clone(), 1, "x", qos)).await;
                let message = client.next_message(HANG_TIMEOUT).await;
                let alias = message.properties.unwrap_or_default().topic_alias;
                assert!(alias.is_none_or(|alias| (1..=allowed.unwrap_or(0)).contains(&alias)), "{alias:?}");
                if let Some(alias) = alias.filter(|_| !message.topic.is_empty()) {
                    known.insert(alias, message.topic.clone());
                }
                omitted_topic_count += usize::from(message.topic.is_empty());
                let actual_topic = if message.topic.is_empty() {
                    &known[&alias.expect("missing topic alias")]
                } else {
                    &message.topic
                };
                assert_eq!(*actual_topic, topic);
            }
        }
        // The topic is omitted from the second and later messages on "alias" and on "other".
        assert_eq!(omitted_topic_count, 3 * usize::from(allowed.unwrap_or(0).min(2)), "{allowed:?} {qos:?}");
    }
}

/// A client's PUBLISH with a subscription identifier closes the connection.
///
/// [MQTT-3.3.4-6]
async fn subscription_id_in_publish_disconnects(broker: Broker) {
    let properties = PublishProperties { subscription_ids: vec![1], ..PublishProperties::default() };
    let message = with_properties(new_publish(broker.topic("id"), "x", QoS::AtMostOnce), properties);
    let mut client = broker.connect(broker.clean_v5("client")).await;
    client.send(&Packet::Publish(message)).await.expect("failed to send PUBLISH");
    let reason = wait_for_disconnect_reason(&mut client).await;
    assert!(matches!(reason, Some(ReasonCode::ProtocolError | ReasonCode::MalformedPacket)), "{reason:?}");
}

/// A client that requests no response or problem information gets none in its CONNACK and acknowledgements.
///
/// [MQTT-3.1.2-28], [MQTT-3.1.2-29]
async fn unrequested_information_is_omitted(broker: Broker) {
    for requested in [None, Some(false)] {
        let mut connect = broker.clean_v5("client");
        connect.properties.request_response_information = requested;
        connect.properties.request_problem_information = Some(false);
        let (mut client, connack) = broker.try_connect(connect).await;
        assert_eq!(connack.properties.response_information, None);
        let options = SubscribeOptions::default();
        let suback = client.subscribe_with(&[("$share/g/$events/#", options)], Default::default()).await;
        assert!(suback.reasons[0].is_error() && suback.properties.is_empty(), "{suback:?}");
        let unsuback = client.unsubscribe_from(&["never"]).await;
        assert!(unsuback.properties.is_empty(), "{unsuback:?}");
        for (qos, number) in [(QoS::AtLeastOnce, 50), (QoS::ExactlyOnce, 51)] {
            let id = PacketId::new(number);
            let refused = Publish { packet_id: id, ..new_publish("$events/forged", "x", qos) };
            client.send(&Packet::Publish(refused)).await.expect("failed to send PUBLISH");
            let id = id.expect("value is not zero");
            let response = if qos == QoS::AtLeastOnce { client.puback(id).await } else { client.pubrec(id).await };
            assert!(response.reason.is_error() && response.properties.is_none(), "{response:?}");
        }
    }
}
