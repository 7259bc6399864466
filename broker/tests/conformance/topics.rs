//! Topic filter syntax and matching.

use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::HANG_TIMEOUT;

use crate::broker::{ALL_VERSIONS, Broker};
use crate::bytes::{length_prefixed, packet_bytes};
use crate::malformed::{MALFORMED_PACKET, assert_disconnects, no_properties};

crate::cases![
    filters_match_expected_topics,
    invalid_filter_disconnects,
    leading_wildcard_skips_dollar_topics,
    matching_does_not_normalize,
    topics_may_have_65535_bytes,
];

/// Filters with and without wildcards match exactly the expected topics, including empty levels.
///
/// [MQTT-3.3.2-3], [MQTT-3.3.2-3/3.1.1]
async fn filters_match_expected_topics(broker: Broker) {
    const TOPICS: [&str; 9] = ["a", "a/", "a/b", "a/b/c", "a//c", "/a", "b", "b/a", "a/b/c/d"];
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    for (version, (filter, expected)) in ALL_VERSIONS.into_iter().cycle().zip([
        ("a", &["a"][..]),
        ("a/", &["a/"]),
        ("a/b", &["a/b"]),
        ("a/#", &["a", "a/", "a/b", "a/b/c", "a//c", "a/b/c/d"]),
        ("a/b/#", &["a/b", "a/b/c", "a/b/c/d"]),
        ("+", &["a", "b"]),
        ("a/+", &["a/", "a/b"]),
        ("+/a", &["/a", "b/a"]),
        ("a/+/c", &["a/b/c", "a//c"]),
        ("+/+", &["a/", "a/b", "/a", "b/a"]),
        ("/+", &["/a"]),
        ("+/b/#", &["a/b", "a/b/c", "a/b/c/d"]),
        ("a/+/#", &["a/", "a/b", "a/b/c", "a//c", "a/b/c/d"]),
    ]) {
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        client.subscribe(&broker.topic(filter), QoS::AtMostOnce).await;
        client.subscribe(&broker.topic("the/end"), QoS::AtMostOnce).await;
        for topic in TOPICS {
            publisher.publish(&broker.topic(topic), topic.as_bytes(), QoS::AtMostOnce).await;
        }
        publisher.publish(&broker.topic("the/end"), b"end", QoS::AtMostOnce).await;
        let received = client.messages_before(b"end").await;
        assert!(
            received.iter().all(|message| message.topic == broker.topic(&String::from_utf8_lossy(&message.payload)))
        );
        let received: Vec<_> = received.into_iter().map(|message| message.payload).collect();
        assert_eq!(received, expected, "{filter} of {version:?}");
    }
}

/// An empty filter or a misplaced wildcard makes a SUBSCRIBE or UNSUBSCRIBE malformed.
///
/// [MQTT-4.7.1-1], [MQTT-4.7.1-2], [MQTT-4.7.3-1], [MQTT-4.13.1-1], [MQTT-4.7.1-2/3.1.1], [MQTT-4.7.1-3/3.1.1],
/// [MQTT-4.7.3-1/3.1.1], [MQTT-4.8.0-1/3.1.1]
async fn invalid_filter_disconnects(broker: Broker) {
    let invalid = ["", "a#", "a/#/b", "#/", "##", "a/b#", "+#", "a+", "+a/b", "a/++/b", "a/+b"];
    for (version, invalid) in ALL_VERSIONS.into_iter().cycle().zip(invalid) {
        let subscribe = packet_bytes(0x82, &[&[0, 1], no_properties(version), &length_prefixed(invalid), &[0]]);
        let unsubscribe = packet_bytes(0xA2, &[&[0, 1], no_properties(version), &length_prefixed(invalid)]);
        for bytes in [subscribe, unsubscribe] {
            assert_disconnects(&broker, version, &bytes, MALFORMED_PACKET).await;
        }
    }
    let mut client = broker.connect(broker.clean_v5("client")).await;
    for valid in ["#", "+", "+/#", "+/+", "/+", "a/+/b", "/"] {
        let valid = broker.topic(valid);
        assert_eq!(client.subscribe(&valid, QoS::AtMostOnce).await, ReasonCode::Success, "{valid}");
    }
}

/// A filter that starts with a wildcard does not match topics that start with `$`.
///
/// [MQTT-4.7.2-1], [MQTT-4.7.2-1/3.1.1]
async fn leading_wildcard_skips_dollar_topics(broker: Broker) {
    // The case's own name is in the second level, because other cases share the first.
    let own = broker.client_id("dollar");
    for version in ALL_VERSIONS {
        for (filter, expected) in [
            (format!("+/{own}"), vec!["t"]),
            (format!("+/{own}/#"), vec!["t"]),
            (format!("$x/{own}"), vec!["$x"]),
            (format!("$x/{own}/#"), vec!["$x"]),
            (format!("$x/+/{own}"), vec![]),
        ] {
            let mut client = broker.connect(broker.clean_session(version, "client")).await;
            client.subscribe(&filter, QoS::AtMostOnce).await;
            client.subscribe(&broker.topic("end"), QoS::AtMostOnce).await;
            let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
            for first in ["$x", "t"] {
                publisher.publish(&format!("{first}/{own}"), first.as_bytes(), QoS::AtMostOnce).await;
            }
            publisher.publish(&broker.topic("end"), b"end", QoS::AtMostOnce).await;
            let received: Vec<_> = client.messages_before(b"end").await.into_iter().map(|m| m.payload).collect();
            assert_eq!(received, expected, "{filter} of {version:?}");
        }
    }
}

/// Topics that differ only in Unicode form, case, spaces or slashes do not match each other.
///
/// [MQTT-4.7.3-4], [MQTT-4.7.3-4/3.1.1]
async fn matching_does_not_normalize(broker: Broker) {
    // Composed and decomposed forms, letter case, spaces, a noncharacter, and slashes.
    const SIMILAR_TOPICS: [&str; 12] =
        ["\u{E9}", "e\u{301}", "E\u{301}", "e", "E", " e", "e ", "e/", "/e", "//e", "e\u{FFFE}", "e\u{200B}"];
    let mut clients = Vec::new();
    for (version, (number, name)) in ALL_VERSIONS.into_iter().cycle().zip(SIMILAR_TOPICS.iter().enumerate()) {
        let mut client = broker.connect(broker.clean_session(version, &format!("client{number}"))).await;
        client.subscribe(&broker.topic(name), QoS::AtMostOnce).await;
        client.subscribe(&broker.topic("end"), QoS::AtMostOnce).await;
        clients.push((name, client));
    }
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    for name in SIMILAR_TOPICS {
        publisher.publish(&broker.topic(name), name.as_bytes(), QoS::AtMostOnce).await;
    }
    publisher.publish(&broker.topic("end"), b"end", QoS::AtMostOnce).await;
    for (name, client) in &mut clients {
        let received: Vec<_> = client.messages_before(b"end").await.into_iter().map(|m| (m.topic, m.payload)).collect();
        assert_eq!(received, [(broker.topic(name), (**name).into())], "{name:?}");
    }
}

/// A topic and a filter of the maximum length work like any other.
///
/// [MQTT-4.7.3-3], [MQTT-4.7.3-3/3.1.1]
async fn topics_may_have_65535_bytes(broker: Broker) {
    for version in ALL_VERSIONS {
        let start = broker.topic(version.name());
        let max_length_topic = format!("{start}/{}", "x".repeat(65_535 - start.len() - 1));
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        client.subscribe(&max_length_topic, QoS::AtMostOnce).await;
        client.publish(&max_length_topic, b"long", QoS::AtLeastOnce).await;
        let message = client.next_message(HANG_TIMEOUT).await;
        assert_eq!((&*message.topic, &message.payload[..]), (&*max_length_topic, &b"long"[..]));
        // A longer topic cannot be encoded. Instead, send the maximum length with too few bytes after it.
        let cut = packet_bytes(0x30, &[&length_prefixed(&max_length_topic)[..1_000]]);
        assert_disconnects(&broker, version, &cut, &[ReasonCode::MalformedPacket]).await;
    }
}
