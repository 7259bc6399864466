//! Validation of the flags and fields of a CONNECT.

use rollcall_proto::packet::{ConnAck, Connect, Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::HANG_TIMEOUT;

use crate::broker::{Broker, STRICT_VERSIONS};
use crate::bytes::{connect_bytes, length_prefixed, packet_bytes};

crate::cases![
    reserved_connect_flag_is_refused,
    inconsistent_will_flags_are_refused,
    connect_fields_must_match_flags,
    v3_password_requires_username,
    connect_fields_are_read_in_order,
    invalid_string_in_connect_is_refused,
    truncated_or_padded_connect_is_refused,
];

/// The protocol levels of 3.1.1 and 5.0.
const PROTOCOL_LEVELS: [u8; 2] = [4, 5];

/// Asserts that a CONNECT is refused as malformed: with a reason code in 5.0, and without a CONNACK in 3.1.1.
async fn assert_malformed(broker: &Broker, level: u8, bytes: &[u8]) {
    let version = Version::from_level(level).expect("unsupported protocol version");
    let actual = broker.expect_refusal(version, bytes).await.map(|ConnAck { reason, .. }| reason);
    let expected = (level == 5).then_some(ReasonCode::MalformedPacket);
    assert_eq!(actual, expected, "{bytes:02X?}");
}

/// Encodes the will fields of a CONNECT payload.
fn will_fields(level: u8, topic: &[u8], payload: &[u8]) -> Vec<u8> {
    let properties: &[u8] = if level == 5 { &[0] } else { &[] };
    [properties, &length_prefixed(topic), &length_prefixed(payload)].concat()
}

/// A CONNECT whose reserved flag is set is malformed.
///
/// [MQTT-3.1.2-3], [MQTT-3.1.2-3/3.1.1]
async fn reserved_connect_flag_is_refused(broker: Broker) {
    for level in PROTOCOL_LEVELS {
        assert_malformed(&broker, level, &connect_bytes(level, 0x03, &[&length_prefixed(broker.client_id("flag"))]))
            .await;
    }
}

/// A will QoS or will RETAIN without a will, or a will QoS of 3, makes a CONNECT malformed.
///
/// [MQTT-3.1.2-11], [MQTT-3.1.2-12], [MQTT-3.1.2-13], [MQTT-3.1.2-11/3.1.1], [MQTT-3.1.2-13/3.1.1],
/// [MQTT-3.1.2-14/3.1.1], [MQTT-3.1.2-15/3.1.1]
async fn inconsistent_will_flags_are_refused(broker: Broker) {
    let id = length_prefixed(broker.client_id("flags"));
    for level in PROTOCOL_LEVELS {
        // A QoS, or RETAIN, without a will.
        for flags in [0x08, 0x10, 0x18, 0x20] {
            assert_malformed(&broker, level, &connect_bytes(level, 0x02 | flags, &[&id])).await;
        }
        let will = will_fields(level, broker.topic("will").as_bytes(), b"x");
        assert_malformed(&broker, level, &connect_bytes(level, 0x02 | 0x04 | 0x18, &[&id, &will])).await;
        for flags in [0x00, 0x08, 0x10] {
            assert_accepted(&broker, level, &connect_bytes(level, 0x02 | 0x04 | flags, &[&id, &will])).await;
        }
    }
}

/// A CONNECT must have exactly the will, username and password that its flags announce.
///
/// [MQTT-3.1.2-9], [MQTT-3.1.2-16], [MQTT-3.1.2-17], [MQTT-3.1.2-18], [MQTT-3.1.2-19], [MQTT-3.1.2-9/3.1.1],
/// [MQTT-3.1.2-11/3.1.1], [MQTT-3.1.2-18/3.1.1], [MQTT-3.1.2-19/3.1.1], [MQTT-3.1.2-20/3.1.1], [MQTT-3.1.2-21/3.1.1]
async fn connect_fields_must_match_flags(broker: Broker) {
    let id = length_prefixed(broker.client_id("fields"));
    let user = length_prefixed("user");
    let password = length_prefixed("password");
    for level in PROTOCOL_LEVELS {
        let will = will_fields(level, broker.topic("will").as_bytes(), b"x");
        let topic_only = &will[..will.len() - 3];
        let invalid: [(u8, &[&[u8]]); 8] = [
            (0x02, &[&id, &will]),
            (0x02, &[&id, &user]),
            (0x06, &[&id]),
            (0x06, &[&id, topic_only]),
            (0x82, &[&id]),
            (0x82, &[&id, &user, &password]),
            (0xC2, &[&id, &user]),
            (0xC6, &[&id, &user, &password]),
        ];
        for (flags, fields) in invalid {
            assert_malformed(&broker, level, &connect_bytes(level, flags, fields)).await;
        }
        let valid: [(u8, &[&[u8]]); 4] =
            [(0x02, &[&id]), (0x06, &[&id, &will]), (0x82, &[&id, &user]), (0xC6, &[&id, &will, &user, &password])];
        for (flags, fields) in valid {
            assert_accepted(&broker, level, &connect_bytes(level, flags, fields)).await;
        }
    }
}

async fn assert_accepted(broker: &Broker, level: u8, bytes: &[u8]) {
    let mut client = broker.open_tcp(Version::from_level(level).expect("unsupported protocol version")).await;
    client.send_raw(bytes).await.expect("failed to send CONNECT");
    let connack = |packet: &Packet| if let Packet::ConnAck(connack) = packet { Some(connack.reason) } else { None };
    let reason = client.wait_for("CONNACK", HANG_TIMEOUT, connack).await;
    assert_eq!(reason, ReasonCode::Success, "{bytes:02X?}");
    client.disconnect().await;
}

/// A password without a username is malformed in 3.1.1, and accepted in 5.0.
///
/// [MQTT-3.1.2-22/3.1.1]
async fn v3_password_requires_username(broker: Broker) {
    let fields = [&length_prefixed(broker.client_id("password"))[..], &length_prefixed("password")];
    assert_malformed(&broker, 4, &connect_bytes(4, 0x42, &fields)).await;
    assert_accepted(&broker, 5, &connect_bytes(5, 0x42, &fields)).await;
}

/// The payload of a CONNECT is read as client id, will, username and password, in that order.
///
/// [MQTT-3.1.3-1], [MQTT-3.1.3-3], [MQTT-3.1.2-9], [MQTT-3.1.3-1/3.1.1], [MQTT-3.1.3-3/3.1.1], [MQTT-3.1.2-9/3.1.1]
async fn connect_fields_are_read_in_order(broker: Broker) {
    for level in PROTOCOL_LEVELS {
        let topic = broker.topic(&format!("will/{level}"));
        let mut subscriber = broker.connect(broker.clean_v5("heir")).await;
        subscriber.subscribe(&topic, QoS::AtMostOnce).await;
        let id = broker.client_id("order");
        let fields = [
            &length_prefixed(&id)[..],
            &will_fields(level, topic.as_bytes(), b"the payload"),
            &length_prefixed("user"),
            &length_prefixed("password"),
        ];
        let mut client = broker.open_tcp(Version::from_level(level).expect("unsupported protocol version")).await;
        client.send_raw(&connect_bytes(level, 0xC6, &fields)).await.expect("failed to send CONNECT");
        client.ping().await;
        // A client with the same id takes the session over, which shows that the first field was read as the id.
        let same = Connect { client_id: id.into(), ..broker.clean_v5("") };
        let second = broker.connect(same).await;
        assert!(client.is_closed_within(HANG_TIMEOUT).await, "the first connection was not taken over");
        assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, "the payload");
        second.disconnect().await;
    }
}

/// Invalid UTF-8 or U+0000 in the client id, will topic or username makes a CONNECT malformed.
///
/// [MQTT-3.1.3-4], [MQTT-3.1.3-11], [MQTT-3.1.3-12], [MQTT-1.5.4-1], [MQTT-1.5.4-2], [MQTT-3.1.3-4/3.1.1],
/// [MQTT-3.1.3-10/3.1.1], [MQTT-3.1.3-11/3.1.1], [MQTT-1.5.3-1/3.1.1], [MQTT-1.5.3-2/3.1.1]
async fn invalid_string_in_connect_is_refused(broker: Broker) {
    let id = length_prefixed(broker.client_id("strings"));
    for level in PROTOCOL_LEVELS {
        for invalid in crate::strings::INVALID_STRINGS {
            assert_malformed(&broker, level, &connect_bytes(level, 0x02, &[&length_prefixed(invalid)])).await;
            assert_malformed(&broker, level, &connect_bytes(level, 0x06, &[&id, &will_fields(level, invalid, b"x")]))
                .await;
            assert_malformed(&broker, level, &connect_bytes(level, 0x82, &[&id, &length_prefixed(invalid)])).await;
        }
    }
}

/// A CONNECT that is too short, too long or has header flags is malformed.
///
/// [MQTT-3.1.4-1], [MQTT-3.1.4-1/3.1.1], [MQTT-3.2.2-6/3.1.1]
async fn truncated_or_padded_connect_is_refused(broker: Broker) {
    for version in STRICT_VERSIONS {
        let whole = connect_bytes(version.level(), 0x02, &[&length_prefixed(broker.client_id("whole"))]);
        let body = &whole[2..];
        for shorter in 7..body.len() {
            assert_malformed(&broker, version.level(), &packet_bytes(0x10, &[&body[..shorter]])).await;
        }
        assert_malformed(&broker, version.level(), &packet_bytes(0x10, &[body, &[0]])).await;
        assert_malformed(&broker, version.level(), &packet_bytes(0x11, &[body])).await;
    }
}
