//! Encoding of strings and variable byte integers in the packets of a connected client.

use rollcall_proto::packet::{QoS, Version};
use rollcall_proto::reason::ReasonCode;

use crate::broker::{Broker, STRICT_VERSIONS};
use crate::bytes::{length_prefixed, packet_bytes};
use crate::malformed::assert_disconnects;

crate::cases![
    invalid_utf_8_disconnects,
    invalid_property_string_disconnects,
    byte_order_mark_is_preserved,
    overlong_varint_disconnects,
];

/// Byte sequences that are not valid MQTT strings: a surrogate, an overlong encoding, a truncated sequence, a code
/// point above U+10FFFF, and U+0000.
pub const INVALID_STRINGS: [&[u8]; 5] = [b"a\xED\xA0\x80b", b"a\xC0\xAFb", b"ab\xE2\x82", b"\xF4\x90\x80\x80", b"a\0b"];

/// Invalid UTF-8 or U+0000 in a topic or filter makes the packet malformed.
///
/// [MQTT-1.5.4-1], [MQTT-1.5.4-2], [MQTT-3.3.2-1], [MQTT-3.8.3-1], [MQTT-3.10.3-1], [MQTT-4.7.3-2],
/// [MQTT-1.5.3-1/3.1.1], [MQTT-1.5.3-2/3.1.1], [MQTT-3.3.2-1/3.1.1], [MQTT-3.8.3-1/3.1.1], [MQTT-3.10.3-1/3.1.1],
/// [MQTT-4.7.3-2/3.1.1]
async fn invalid_utf_8_disconnects(broker: Broker) {
    for version in STRICT_VERSIONS {
        let none: &[u8] = if version == Version::V5 { &[0] } else { &[] };
        for invalid in INVALID_STRINGS.map(length_prefixed) {
            for bytes in [
                packet_bytes(0x30, &[&invalid, none, b"x"]),
                packet_bytes(0x82, &[&[0, 1], none, &invalid, &[0]]),
                packet_bytes(0xA2, &[&[0, 1], none, &invalid]),
            ] {
                assert_disconnects(&broker, version, &bytes, &[ReasonCode::MalformedPacket]).await;
            }
        }
    }
}

/// Invalid UTF-8 or U+0000 in a string property makes a PUBLISH malformed.
///
/// [MQTT-1.5.7-1], [MQTT-3.3.2-13], [MQTT-3.3.2-19]
async fn invalid_property_string_disconnects(broker: Broker) {
    let topic = length_prefixed(broker.topic("properties"));
    for invalid in INVALID_STRINGS.map(length_prefixed) {
        for property in [
            [&[0x03], &invalid[..]].concat(),
            [&[0x08], &invalid[..]].concat(),
            [&[0x26], &invalid[..], &length_prefixed("value")].concat(),
            [&[0x26], &length_prefixed("name")[..], &invalid].concat(),
        ] {
            let bytes = packet_bytes(0x30, &[&topic, &[property.len() as u8], &property, b"x"]);
            assert_disconnects(&broker, Version::V5, &bytes, &[ReasonCode::MalformedPacket]).await;
        }
    }
}

/// U+FEFF in a topic is neither skipped nor stripped.
///
/// [MQTT-1.5.4-3], [MQTT-1.5.3-3/3.1.1]
async fn byte_order_mark_is_preserved(broker: Broker) {
    for version in STRICT_VERSIONS {
        let plain = broker.topic(&format!("{}/mark", version.name()));
        let marked = format!("\u{FEFF}{plain}\u{FEFF}");
        let mut subscriber = broker.connect(broker.clean_session(version, "subscriber")).await;
        subscriber.subscribe(&marked, QoS::AtMostOnce).await;
        let mut publisher = broker.connect(broker.clean_session(version, "publisher")).await;
        publisher.publish(&plain, b"plain", QoS::AtMostOnce).await;
        publisher.publish(&marked, b"marked", QoS::AtMostOnce).await;
        let message = subscriber.next_message(rollcall_testkit::client::HANG_TIMEOUT).await;
        assert_eq!((&*message.topic, &message.payload[..]), (&*marked, &b"marked"[..]));
    }
}

/// A variable byte integer with more bytes than it needs, or more than four, is malformed.
///
/// [MQTT-1.5.5-1]
async fn overlong_varint_disconnects(broker: Broker) {
    let topic = length_prefixed(broker.topic("number"));
    let rest = [&topic[..], &[0], b"x"].concat();
    let long_length = [&[0x30, rest.len() as u8 | 0x80, 0], &rest[..]].concat();
    let long_properties = packet_bytes(0x30, &[&topic, &[0x80, 0], b"x"]);
    let too_long = [&[0x30, 0xFF, 0xFF, 0xFF, 0xFF, 0x01][..], &rest].concat();
    let long_id = packet_bytes(0x82, &[&[0, 1], &[3, 0x0B, 0x81, 0], &topic, &[0]]);
    for bytes in [long_length, long_properties, too_long, long_id] {
        assert_disconnects(&broker, Version::V5, &bytes, &[ReasonCode::MalformedPacket]).await;
    }
}
