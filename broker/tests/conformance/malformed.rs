//! Malformed packets and protocol errors close the connection.

use rollcall_proto::packet::Version;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::HANG_TIMEOUT;

use crate::broker::{ALL_VERSIONS, Broker, STRICT_VERSIONS};
use crate::bytes::{length_prefixed, packet_bytes};

crate::cases![
    reserved_header_flags_disconnect,
    qos_3_disconnects,
    dup_on_qos_0_disconnects,
    packet_id_0_disconnects,
    empty_filter_list_disconnects,
    reserved_subscription_options_disconnect,
    wildcard_or_empty_topic_disconnects,
    protocol_error_disconnects_with_code,
    server_only_packet_disconnects,
];

pub const MALFORMED_PACKET: &[ReasonCode] = &[ReasonCode::MalformedPacket];
const MALFORMED_OR_PROTOCOL_ERROR: &[ReasonCode] = &[ReasonCode::ProtocolError, ReasonCode::MalformedPacket];

/// Sends `bytes` from a connected client, and asserts that the connection closes.
///
/// A 5.0 client must first get a DISCONNECT with one of `reasons`, and a 3.x client nothing.
pub async fn assert_disconnects(broker: &Broker, version: Version, bytes: &[u8], reasons: &[ReasonCode]) {
    let mut client = broker.connect(broker.clean_session(version, "clumsy")).await;
    client.send_raw(bytes).await.expect("failed to send bytes");
    let reason = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
    match version {
        Version::V5 => assert!(reason.is_some_and(|reason| reasons.contains(&reason)), "{reason:?} after {bytes:02X?}"),
        Version::V31 | Version::V311 => assert_eq!(reason, None, "{bytes:02X?}"),
    }
}

/// Returns the encoding of an empty property list, which is no bytes before 5.0.
pub fn no_properties(version: Version) -> &'static [u8] {
    if version == Version::V5 { &[0] } else { &[] }
}

/// A packet with wrong reserved flags in its fixed header is malformed.
///
/// [MQTT-2.1.3-1], [MQTT-3.6.1-1], [MQTT-3.8.1-1], [MQTT-3.10.1-1], [MQTT-3.14.1-1], [MQTT-3.15.1-1],
/// [MQTT-2.2.2-1/3.1.1], [MQTT-2.2.2-2/3.1.1], [MQTT-3.6.1-1/3.1.1], [MQTT-3.8.1-1/3.1.1], [MQTT-3.10.1-1/3.1.1],
/// [MQTT-3.14.1-1/3.1.1]
async fn reserved_header_flags_disconnect(broker: Broker) {
    let topic = length_prefixed(broker.topic("flags"));
    for version in STRICT_VERSIONS {
        let subscribe = [&[0, 1], no_properties(version), &topic, &[0]].concat();
        let unsubscribe = [&[0, 1], no_properties(version), &topic].concat();
        let packets: [(u8, u8, &[u8]); 8] = [
            (0x40, 0, &[0, 1]),
            (0x50, 0, &[0, 1]),
            (0x60, 2, &[0, 1]),
            (0x70, 0, &[0, 1]),
            (0x80, 2, &subscribe),
            (0xA0, 2, &unsubscribe),
            (0xC0, 0, &[]),
            (0xE0, 0, &[]),
        ];
        for (kind, valid_flags, body) in packets {
            for invalid in [0b0001, 0b0010, 0b0100, 0b1000].map(|bit| valid_flags ^ bit) {
                assert_disconnects(&broker, version, &packet_bytes(kind | invalid, &[body]), MALFORMED_PACKET).await;
            }
        }
    }
    assert_disconnects(&broker, Version::V5, &[0xF1, 0], MALFORMED_PACKET).await;
}

/// A PUBLISH with both QoS bits set is malformed.
///
/// [MQTT-3.3.1-4], [MQTT-3.3.1-4/3.1.1]
async fn qos_3_disconnects(broker: Broker) {
    let topic = length_prefixed(broker.topic("qos"));
    for version in ALL_VERSIONS {
        let bytes = packet_bytes(0x36, &[&topic, &[0, 1], no_properties(version), b"x"]);
        assert_disconnects(&broker, version, &bytes, MALFORMED_PACKET).await;
    }
}

/// A QoS 0 PUBLISH with the DUP flag closes the connection.
///
/// [MQTT-3.3.1-2], [MQTT-3.3.1-2/3.1.1]
async fn dup_on_qos_0_disconnects(broker: Broker) {
    let topic = length_prefixed(broker.topic("dup"));
    for version in STRICT_VERSIONS {
        assert_disconnects(
            &broker,
            version,
            &packet_bytes(0x38, &[&topic, no_properties(version), b"x"]),
            MALFORMED_OR_PROTOCOL_ERROR,
        )
        .await;
    }
}

/// A PUBLISH, SUBSCRIBE or UNSUBSCRIBE with packet id 0 closes the connection.
///
/// [MQTT-2.2.1-3], [MQTT-2.3.1-1/3.1.1]
async fn packet_id_0_disconnects(broker: Broker) {
    let topic = length_prefixed(broker.topic("id"));
    for version in STRICT_VERSIONS {
        for bytes in [
            packet_bytes(0x32, &[&topic, &[0, 0], no_properties(version), b"x"]),
            packet_bytes(0x34, &[&topic, &[0, 0], no_properties(version), b"x"]),
            packet_bytes(0x82, &[&[0, 0], no_properties(version), &topic, &[0]]),
            packet_bytes(0xA2, &[&[0, 0], no_properties(version), &topic]),
        ] {
            assert_disconnects(&broker, version, &bytes, MALFORMED_OR_PROTOCOL_ERROR).await;
        }
    }
}

/// A SUBSCRIBE or UNSUBSCRIBE without any filter closes the connection.
///
/// [MQTT-3.8.3-2], [MQTT-3.10.3-2], [MQTT-3.8.3-3/3.1.1], [MQTT-3.10.3-2/3.1.1]
async fn empty_filter_list_disconnects(broker: Broker) {
    for version in ALL_VERSIONS {
        for first in [0x82, 0xA2] {
            assert_disconnects(
                &broker,
                version,
                &packet_bytes(first, &[&[0, 1], no_properties(version)]),
                MALFORMED_OR_PROTOCOL_ERROR,
            )
            .await;
        }
    }
}

/// A reserved bit or value in the subscription options closes the connection.
///
/// [MQTT-3.8.3-5], [MQTT-3.8.3-4/3.1.1]
async fn reserved_subscription_options_disconnect(broker: Broker) {
    let topic = length_prefixed(broker.topic("options"));
    for (version, invalid) in [
        (Version::V311, &[0x03, 0x04, 0x08, 0x10, 0x20, 0x40, 0x80][..]),
        // QoS 3, retain handling 3, and the two bits that are reserved.
        (Version::V5, &[0x03, 0x30, 0x40, 0x80]),
    ] {
        for options in invalid {
            let bytes = packet_bytes(0x82, &[&[0, 1], no_properties(version), &topic, &[*options]]);
            assert_disconnects(&broker, version, &bytes, MALFORMED_OR_PROTOCOL_ERROR).await;
        }
    }
}

/// A PUBLISH with an empty topic, or a wildcard in its topic or response topic, closes the connection.
///
/// [MQTT-3.3.2-2], [MQTT-3.3.2-14], [MQTT-4.7.0-1], [MQTT-4.7.3-1], [MQTT-3.3.2-2/3.1.1], [MQTT-4.7.1-1/3.1.1],
/// [MQTT-4.7.3-1/3.1.1]
async fn wildcard_or_empty_topic_disconnects(broker: Broker) {
    for version in ALL_VERSIONS {
        for invalid in ["", "#", "+", "a/#", "a/+/b", "a+", "#a"] {
            let bytes = packet_bytes(0x30, &[&length_prefixed(invalid), no_properties(version), b"x"]);
            let reasons = [ReasonCode::TopicNameInvalid, ReasonCode::ProtocolError];
            assert_disconnects(&broker, version, &bytes, &reasons).await;
        }
    }
    let topic = length_prefixed(broker.topic("request"));
    for invalid in ["reply/+", "#"] {
        let property = [&[0x08], &length_prefixed(invalid)[..]].concat();
        let bytes = packet_bytes(0x30, &[&topic, &[property.len() as u8], &property, b"x"]);
        let reasons = [ReasonCode::TopicNameInvalid, ReasonCode::ProtocolError];
        assert_disconnects(&broker, Version::V5, &bytes, &reasons).await;
    }
}

/// Invalid packets and properties close the connection, in 5.0 after a DISCONNECT with the reason.
///
/// [MQTT-4.13.1-1], [MQTT-4.13.2-1], [MQTT-4.8.0-1/3.1.1]
async fn protocol_error_disconnects_with_code(broker: Broker) {
    let topic = length_prefixed(broker.topic("wrong"));
    let publish = |properties: &[u8]| packet_bytes(0x30, &[&topic, &[properties.len() as u8], properties, b"x"]);
    let subscribe =
        |properties: &[u8]| packet_bytes(0x82, &[&[0, 1], &[properties.len() as u8], properties, &topic, &[0]]);
    for (what, bytes, reasons) in [
        ("packet type 0", vec![0, 0], MALFORMED_PACKET),
        ("an unknown property", publish(&[0x7F, 0]), MALFORMED_PACKET),
        ("a property of another packet", publish(&[0x11, 0, 0, 0, 1]), MALFORMED_OR_PROTOCOL_ERROR),
        ("a property twice", publish(&[0x01, 0, 0x01, 0]), MALFORMED_OR_PROTOCOL_ERROR),
        ("a flag that is neither 0 nor 1", publish(&[0x01, 2]), MALFORMED_OR_PROTOCOL_ERROR),
        ("a property that is cut off", publish(&[0x02, 0, 0]), MALFORMED_PACKET),
        ("subscription identifier 0", subscribe(&[0x0B, 0]), MALFORMED_OR_PROTOCOL_ERROR),
        ("two subscription identifiers", subscribe(&[0x0B, 1, 0x0B, 2]), MALFORMED_OR_PROTOCOL_ERROR),
        ("an unknown reason", vec![0x40, 3, 0, 1, 0x55], MALFORMED_OR_PROTOCOL_ERROR),
        ("PINGREQ with a body", vec![0xC0, 1, 0], MALFORMED_PACKET),
        ("a topic longer than its packet", vec![0x30, 4, 0, 9, b'a', 0], MALFORMED_PACKET),
    ] {
        let mut client = broker.connect(broker.clean_v5("wrong")).await;
        client.send_raw(&bytes).await.expect("failed to send bytes");
        let reason = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
        assert!(reason.is_some_and(|reason| reasons.contains(&reason)), "{what}: {reason:?}");
    }
    for bytes in [vec![0, 0], vec![0xC0, 1, 0], vec![0xF0, 0], vec![0x30, 4, 0, 9, b'a', 0]] {
        assert_disconnects(&broker, Version::V311, &bytes, MALFORMED_PACKET).await;
    }
}

/// A CONNACK, SUBACK, UNSUBACK or PINGRESP from a client closes the connection.
///
/// [MQTT-4.13.1-1], [MQTT-4.8.0-1/3.1.1]
async fn server_only_packet_disconnects(broker: Broker) {
    for version in ALL_VERSIONS {
        let suback = packet_bytes(0x90, &[&[0, 1], no_properties(version), &[0]]);
        let unsuback: &[u8] = if version == Version::V5 { &[0xB0, 4, 0, 1, 0, 0] } else { &[0xB0, 2, 0, 1] };
        let connack: &[u8] = if version == Version::V5 { &[0x20, 3, 0, 0, 0] } else { &[0x20, 2, 0, 0] };
        for bytes in [connack, &suback, unsuback, &[0xD0, 0]] {
            assert_disconnects(&broker, version, bytes, MALFORMED_OR_PROTOCOL_ERROR).await;
        }
    }
}
