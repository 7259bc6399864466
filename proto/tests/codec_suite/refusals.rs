//! Tests of the invalid packets that the decoder must reject, with their errors and reason codes.

use bytes::BytesMut;
use rollcall_proto::codec::{DEFAULT_MAX_PACKET_BYTES, DecodeError, Decoder};
use rollcall_proto::packet::{Packet, PacketType, Version};
use rollcall_proto::reason::ReasonCode;

const V31: Version = Version::V31;
const V311: Version = Version::V311;
const V5: Version = Version::V5;

/// Prefixes `body` with a fixed header.
fn frame_packet(first: u8, body: &[u8]) -> BytesMut {
    let len = u8::try_from(body.len()).unwrap();
    assert!(len < 0x80);
    let mut bytes = BytesMut::from(&[first, len][..]);
    bytes.extend_from_slice(body);
    bytes
}

fn decode(version: Version, first: u8, body: &[u8]) -> Result<Packet, DecodeError> {
    let mut decoder = match first >> 4 {
        1 => Decoder::new(DEFAULT_MAX_PACKET_BYTES),
        _ => Decoder::with_version(version, DEFAULT_MAX_PACKET_BYTES),
    };
    decoder.decode(&mut frame_packet(first, body)).map(|packet| packet.expect("packet should be complete"))
}

#[track_caller]
fn assert_rejected(version: Version, first: u8, body: &[u8], error: DecodeError) {
    assert_eq!(decode(version, first, body), Err(error));
}

#[track_caller]
fn assert_accepted(version: Version, first: u8, body: &[u8]) -> Packet {
    decode(version, first, body).unwrap()
}

/// Builds a CONNECT body from the protocol name and level, the flags, and the bytes after the keep alive.
fn connect_body(protocol: &[u8], flags: u8, rest: &[u8]) -> Vec<u8> {
    let name = &protocol[..protocol.len() - 1];
    let mut body = vec![0, u8::try_from(name.len()).unwrap()];
    body.extend_from_slice(protocol);
    body.extend_from_slice(&[flags, 0, 60]);
    body.extend_from_slice(rest);
    body
}

/// The protocol name and level in a CONNECT of MQTT 3.1.
const PROTOCOL_31: &[u8] = b"MQIsdp\x03";
/// The protocol name and level in a CONNECT of MQTT 3.1.1.
const PROTOCOL_311: &[u8] = b"MQTT\x04";
/// The protocol name and level in a CONNECT of MQTT 5.0.
const PROTOCOL_5: &[u8] = b"MQTT\x05";

#[test]
fn unsupported_protocol_has_a_dedicated_error() {
    for (protocol, error) in [
        (&b"MQTT\x06"[..], DecodeError::UnsupportedProtocolLevel(6)),
        (b"MQTT\x03", DecodeError::UnsupportedProtocolLevel(3)),
        (b"MQTT\x85", DecodeError::UnsupportedProtocolLevel(0x85)),
        (b"MQIsdp\x04", DecodeError::UnsupportedProtocolLevel(4)),
        (b"mqtt\x04", DecodeError::UnsupportedProtocolName),
        (b"\x04", DecodeError::UnsupportedProtocolName),
    ] {
        assert_eq!(error.reason_code(), ReasonCode::UnsupportedProtocolVersion);
        assert_eq!(error.reason_code().v3_return_code(), 1);
        assert_rejected(V5, 0x10, &connect_body(protocol, 2, b"\x00\x01c"), error);
    }
}

#[test]
fn version_is_known_after_a_malformed_connect() {
    let mut decoder = Decoder::new(DEFAULT_MAX_PACKET_BYTES);
    let outcome = decoder.decode(&mut frame_packet(0x10, &connect_body(PROTOCOL_5, 1, b"\x00\x00\x01c")));
    assert_eq!(outcome, Err(DecodeError::ReservedConnectFlag));
    assert_eq!(decoder.version(), Some(V5));
}

/// The reserved flag, will options without a will, will QoS 3 and, in 3.1.1, a password without a username are invalid.
///
/// [MQTT-3.1.2-3], [MQTT-3.1.2-11], [MQTT-3.1.2-12], [MQTT-3.1.2-13], [MQTT-3.1.2-3/3.1.1], [MQTT-3.1.2-11/3.1.1],
/// [MQTT-3.1.2-13/3.1.1], [MQTT-3.1.2-14/3.1.1], [MQTT-3.1.2-15/3.1.1], [MQTT-3.1.2-22/3.1.1]
#[test]
fn inconsistent_connect_flags_are_rejected() {
    let id = b"\x00\x01c";
    let id_5 = b"\x00\x00\x01c";
    for (protocol, rest) in [(PROTOCOL_311, &id[..]), (PROTOCOL_5, id_5)] {
        assert_rejected(V5, 0x10, &connect_body(protocol, 0x03, rest), DecodeError::ReservedConnectFlag);
        assert_rejected(V5, 0x10, &connect_body(protocol, 0x0A, rest), DecodeError::InvalidWillFlags);
        assert_rejected(V5, 0x10, &connect_body(protocol, 0x22, rest), DecodeError::InvalidWillFlags);
        assert_rejected(V5, 0x10, &connect_body(protocol, 0x1E, rest), DecodeError::InvalidQoS);
    }
    assert_rejected(
        V5,
        0x10,
        &connect_body(PROTOCOL_311, 0x42, b"\x00\x01c\x00\x01p"),
        DecodeError::PasswordWithoutUsername,
    );
    assert_accepted(V5, 0x10, &connect_body(PROTOCOL_5, 0x42, b"\x00\x00\x01c\x00\x01p"));
    assert_rejected(V5, 0x12, &connect_body(PROTOCOL_311, 2, id), reserved_flags_error(PacketType::Connect, 2));
}

#[test]
fn mqtt_31_tolerates_unused_bits_and_missing_credentials() {
    let Packet::Connect(connect) = assert_accepted(V31, 0x1F, &connect_body(PROTOCOL_31, 0xFB, b"\x00\x01c\x00\x01u"))
    else {
        panic!("a CONNECT was expected");
    };
    assert_eq!(connect.version, V31);
    assert_eq!(connect.username.as_deref(), Some("u"));
    assert_eq!((connect.password, connect.will), (None, None));
    assert_accepted(V31, 0x8A, b"\x00\x01\x00\x01a\x01");
    assert_accepted(V31, 0x6A, b"\x00\x01");
    let Packet::Publish(publish) = assert_accepted(V31, 0x38, b"\x00\x01a") else { panic!("a PUBLISH was expected") };
    assert!(!publish.dup);
}

#[test]
fn decoder_accepts_an_empty_client_id() {
    assert_accepted(V311, 0x10, &connect_body(PROTOCOL_311, 0, b"\x00\x00"));
    assert_accepted(V31, 0x10, &connect_body(PROTOCOL_31, 0, b"\x00\x00"));
}

/// A will topic must not be empty or contain a wildcard [MQTT-3.3.2-2], [MQTT-4.7.3-1].
#[test]
fn bad_will_topic_error_carries_the_client_id() {
    for (protocol, client_id, will) in [
        (PROTOCOL_311, &b"\x00\x02me"[..], &b"\x00\x01#\x00\x00"[..]),
        (PROTOCOL_311, b"\x00\x02me", b"\x00\x00\x00\x00"),
        (PROTOCOL_31, b"\x00\x02me", b"\x00\x01+\x00\x00"),
        (PROTOCOL_5, b"\x00\x00\x02me", b"\x00\x00\x03a/+\x00\x00"),
    ] {
        let rest = [client_id, will, b"\x00\x03you"].concat();
        let Err(error) = decode(V5, 0x10, &connect_body(protocol, 0x86, &rest)) else {
            panic!("will topic was accepted")
        };
        assert_eq!(error.reason_code(), ReasonCode::TopicNameInvalid);
        let DecodeError::BadWillTopic(connect) = error else { panic!("{error}") };
        assert_eq!(&connect.client_id[..], "me");
        assert_eq!(connect.username.as_deref(), Some("you"));
    }
    let worse = connect_body(PROTOCOL_311, 0x86, b"\x00\x02me\x00\x01#\x00\x00\x00\x03yo");
    assert_rejected(V5, 0x10, &worse, DecodeError::UnexpectedEnd);
}

fn reserved_flags_error(packet_type: PacketType, flags: u8) -> DecodeError {
    DecodeError::ReservedHeaderFlags { packet_type, flags }
}

/// The reserved flags in the fixed header must have their specified values [MQTT-2.1.3-1].
#[test]
fn reserved_header_flags_are_refused() {
    for first in 0x20..=0xFF_u8 {
        let packet_type = PacketType::from_bits(first >> 4).unwrap();
        let flags = first & 0x0F;
        let fixed = match packet_type {
            PacketType::Publish => continue,
            PacketType::PubRel | PacketType::Subscribe | PacketType::Unsubscribe => 2,
            _ => 0,
        };
        let mut decoder = Decoder::with_version(V5, DEFAULT_MAX_PACKET_BYTES);
        let outcome = decoder.decode(&mut BytesMut::from(&[first][..]));
        if flags == fixed {
            assert_eq!(outcome, Ok(None));
        } else {
            assert_eq!(outcome, Err(reserved_flags_error(packet_type, flags)));
        }
    }
    assert_rejected(V311, 0xF0, b"", DecodeError::AuthBeforeV5);
    assert_rejected(V5, 0x00, b"", DecodeError::ReservedPacketType);
}

#[test]
fn varint_has_at_most_four_bytes_and_is_minimal_in_v5() {
    let long = |version| {
        Decoder::with_version(version, DEFAULT_MAX_PACKET_BYTES)
            .decode(&mut BytesMut::from(&b"\xC0\x80\x80\x80\x80"[..]))
    };
    assert_eq!(long(V311), Err(DecodeError::VarintTooLong));
    assert_eq!(long(V5), Err(DecodeError::VarintTooLong));
    let padded = |version| {
        Decoder::with_version(version, DEFAULT_MAX_PACKET_BYTES).decode(&mut BytesMut::from(&b"\xC0\x80\x00"[..]))
    };
    assert_eq!(padded(V311), Ok(Some(Packet::PingReq)));
    assert_eq!(padded(V5), Err(DecodeError::VarintNotMinimal));
    let mut connect_5 = frame_packet(0x10, &connect_body(PROTOCOL_5, 2, b"\x00\x00\x01c"));
    connect_5[1] |= 0x80;
    let padded = BytesMut::from(&[&connect_5[..2], &[0], &connect_5[2..]].concat()[..]);
    let outcome = Decoder::new(DEFAULT_MAX_PACKET_BYTES).decode(&mut padded.clone());
    assert_eq!(outcome, Err(DecodeError::VarintNotMinimal));
    assert_rejected(V5, 0x30, b"\x00\x01a\x80\x00", DecodeError::VarintNotMinimal);
    assert_rejected(V5, 0x30, b"\x00\x01a\x03\x0B\x81\x00", DecodeError::VarintNotMinimal);
    assert_rejected(V5, 0x30, b"\x00\x01a\x80\x80\x80\x80\x00", DecodeError::VarintTooLong);
}

#[test]
fn inconsistent_lengths_are_rejected() {
    assert_rejected(V311, 0x30, b"", DecodeError::UnexpectedEnd);
    assert_rejected(V311, 0x30, b"\x00\x02a", DecodeError::UnexpectedEnd);
    assert_rejected(V311, 0x32, b"\x00\x01a\x00", DecodeError::UnexpectedEnd);
    assert_rejected(V5, 0x30, b"\x00\x01a", DecodeError::UnexpectedEnd);
    assert_rejected(V5, 0x30, b"\x00\x01a\x01", DecodeError::UnexpectedEnd);
    assert_rejected(V5, 0x30, b"\x00\x01a\x01\x01", DecodeError::UnexpectedEnd);
    assert_rejected(V5, 0x30, b"\x00\x01a\x04\x03\x00\x09text", DecodeError::UnexpectedEnd);
    assert_rejected(V311, 0x40, b"\x00\x01\x00", DecodeError::TrailingBytes);
    assert_rejected(V5, 0x40, b"\x00\x01\x00\x00\x00", DecodeError::TrailingBytes);
    assert_rejected(V311, 0xC0, b"\x00", DecodeError::TrailingBytes);
    assert_rejected(V311, 0xE0, b"\x00", DecodeError::TrailingBytes);
    assert_rejected(V311, 0xB0, b"\x00\x01\x00", DecodeError::TrailingBytes);
    assert_rejected(V311, 0x10, &connect_body(PROTOCOL_311, 2, b"\x00\x01c\x00"), DecodeError::TrailingBytes);
    assert_rejected(V5, 0x10, &connect_body(PROTOCOL_5, 2, b"\x00\x00\x01c\x00"), DecodeError::TrailingBytes);
}

/// Every string must be valid UTF-8 without U+0000 [MQTT-1.5.4-1], [MQTT-1.5.4-2].
#[test]
fn strings_are_utf8_without_nul() {
    for (bad, error) in [
        (&b"\xC0\x80"[..], DecodeError::InvalidUtf8),
        (b"\xED\xA0\x80", DecodeError::InvalidUtf8),
        (b"\xF5\x80\x80\x80", DecodeError::InvalidUtf8),
        (b"a\xC3", DecodeError::InvalidUtf8),
        (b"a\x00b", DecodeError::NulInString),
    ] {
        let string = [&[0, u8::try_from(bad.len()).unwrap()], bad].concat();
        assert_rejected(V311, 0x30, &string, error.clone());
        assert_rejected(V311, 0x10, &connect_body(PROTOCOL_311, 2, &string), error.clone());
        assert_rejected(V311, 0x82, &[b"\x00\x01", &string[..], b"\x00"].concat(), error.clone());
        assert_rejected(V311, 0xA2, &[b"\x00\x01", &string[..]].concat(), error.clone());
        let user = [&[0x26][..], &string, b"\x00\x00"].concat();
        let length = [u8::try_from(user.len()).unwrap()];
        assert_rejected(V5, 0x30, &[b"\x00\x01a", &length[..], &user].concat(), error);
    }
    assert_accepted(V311, 0x30, "\0\u{3}\u{FEFF}".as_bytes());
}

#[test]
fn publish_with_invalid_topic_or_flags_is_rejected() {
    assert_rejected(V311, 0x36, b"\x00\x01a\x00\x01", DecodeError::InvalidQoS);
    assert_rejected(V311, 0x38, b"\x00\x01a", DecodeError::DupOnQoS0);
    assert_rejected(V311, 0x32, b"\x00\x01a\x00\x00", DecodeError::PacketIdZero);
    for topic in [&b"\x00\x01#"[..], b"\x00\x01+", b"\x00\x03a/+"] {
        assert_rejected(V311, 0x30, topic, DecodeError::TopicNameInvalid);
        assert_rejected(V5, 0x30, &[topic, b"\x00"].concat(), DecodeError::TopicNameInvalid);
    }
    assert_rejected(V31, 0x30, b"\x00\x00", DecodeError::TopicNameInvalid);
    assert_rejected(V5, 0x30, b"\x00\x00\x00", DecodeError::EmptyTopicWithoutAlias);
    assert_rejected(V5, 0x30, b"\x00\x00\x02\x01\x00", DecodeError::EmptyTopicWithoutAlias);
    assert_rejected(V5, 0x30, b"\x00\x00\x03\x23\x00\x00", DecodeError::TopicAliasZero);
    assert_accepted(V5, 0x30, b"\x00\x00\x03\x23\x00\x01");
}

/// A packet identifier must not be 0 [MQTT-2.2.1-3].
#[test]
fn packet_id_0_is_rejected_in_control_packets() {
    for first in [0x40, 0x50, 0x62, 0x70, 0x90, 0xB0] {
        assert_rejected(V311, first, b"\x00\x00", DecodeError::PacketIdZero);
    }
    assert_rejected(V311, 0x82, b"\x00\x00\x00\x01a\x00", DecodeError::PacketIdZero);
    assert_rejected(V311, 0xA2, b"\x00\x00\x00\x01a", DecodeError::PacketIdZero);
}

#[test]
fn subscribe_requires_a_filter_and_valid_options() {
    let one = |options: u8| [&b"\x00\x01\x00\x01a"[..], &[options]].concat();
    let one_5 = |options: u8| [&b"\x00\x01\x00\x00\x01a"[..], &[options]].concat();
    assert_rejected(V311, 0x82, b"\x00\x01", DecodeError::EmptyList(PacketType::Subscribe));
    assert_rejected(V5, 0x82, b"\x00\x01\x00", DecodeError::EmptyList(PacketType::Subscribe));
    assert_rejected(V311, 0xA2, b"\x00\x01", DecodeError::EmptyList(PacketType::Unsubscribe));
    assert_rejected(V311, 0x90, b"\x00\x01", DecodeError::EmptyList(PacketType::SubAck));
    assert_rejected(V5, 0xB0, b"\x00\x01\x00", DecodeError::EmptyList(PacketType::UnsubAck));
    assert_rejected(V311, 0x82, &one(3), DecodeError::InvalidQoS);
    assert_rejected(V311, 0x82, &one(4), DecodeError::ReservedSubscribeOptions);
    assert_rejected(V5, 0x82, &one_5(0x40), DecodeError::ReservedSubscribeOptions);
    assert_rejected(V5, 0x82, &one_5(0x30), DecodeError::InvalidRetainHandling);
    assert_rejected(V5, 0x82, b"\x00\x01\x00\x00\x0A$share/g/a\x04", DecodeError::NoLocalOnShared);
    assert_accepted(V5, 0x82, b"\x00\x01\x00\x00\x0A$share/g/a\x01");
    assert_accepted(V311, 0x82, b"\x00\x01\x00\x02#a\x00");
    assert_accepted(V311, 0x82, b"\x00\x01\x00\x00\x00");
}

#[test]
fn reason_code_must_be_valid_for_the_packet_type() {
    let not_allowed = |packet_type, code| DecodeError::ReasonNotAllowed { packet_type, code };
    assert_rejected(V5, 0x40, b"\x00\x01\x01", not_allowed(PacketType::PubAck, 0x01));
    assert_rejected(V5, 0x62, b"\x00\x01\x80", not_allowed(PacketType::PubRel, 0x80));
    assert_rejected(V5, 0x90, b"\x00\x01\x00\x03", not_allowed(PacketType::SubAck, 0x03));
    assert_rejected(V311, 0x90, b"\x00\x01\x87", not_allowed(PacketType::SubAck, 0x87));
    assert_rejected(V5, 0xB0, b"\x00\x01\x00\x01", not_allowed(PacketType::UnsubAck, 0x01));
    assert_rejected(V5, 0xE0, b"\x01", not_allowed(PacketType::Disconnect, 0x01));
    assert_rejected(V5, 0xF0, b"\x04\x00", not_allowed(PacketType::Auth, 0x04));
    assert_rejected(V5, 0x20, b"\x00\x01\x00", not_allowed(PacketType::ConnAck, 0x01));
    assert_rejected(V311, 0x20, b"\x00\x06", not_allowed(PacketType::ConnAck, 0x06));
    assert_rejected(V311, 0x20, b"\x02\x00", DecodeError::InvalidConnAckFlags);
    assert_rejected(V311, 0x20, b"\x01\x05", DecodeError::InvalidConnAckFlags);
}

#[test]
fn authentication_data_requires_a_method() {
    let data = b"\x04\x16\x00\x01d";
    assert_rejected(V5, 0xF0, &[&[0x18], &data[..]].concat(), DecodeError::AuthenticationMethodMissing);
    assert_rejected(V5, 0xF0, b"\x18\x00", DecodeError::AuthenticationMethodMissing);
    assert_rejected(V5, 0x20, &[&[0, 0], &data[..]].concat(), DecodeError::AuthenticationMethodMissing);
    let body = connect_body(PROTOCOL_5, 2, &[&data[..], b"\x00\x01c"].concat());
    assert_rejected(V5, 0x10, &body, DecodeError::AuthenticationMethodMissing);
    assert_accepted(V5, 0xF0, b"");
}

/// A valid sample of each property [MQTT 5.0 §2.2.2.2], and the packets that may carry it.
const PROPERTY_SAMPLES: &[(&[u8], &[PropertyLocation])] = {
    use PropertyLocation::*;
    &[
        (b"\x01\x01", &[Publish, Will]),
        (b"\x02\x00\x00\x00\x01", &[Publish, Will]),
        (b"\x03\x00\x01x", &[Publish, Will]),
        (b"\x08\x00\x01x", &[Publish, Will]),
        (b"\x09\x00\x01x", &[Publish, Will]),
        (b"\x0B\x01", &[Publish, Subscribe]),
        (b"\x11\x00\x00\x00\x01", &[Connect, ConnAck, Disconnect]),
        (b"\x12\x00\x01x", &[ConnAck]),
        (b"\x13\x00\x01", &[ConnAck]),
        (b"\x15\x00\x01x", &[Connect, ConnAck, Auth]),
        (b"\x16\x00\x01x", &[Connect, ConnAck, Auth]),
        (b"\x17\x01", &[Connect]),
        (b"\x18\x00\x00\x00\x01", &[Will]),
        (b"\x19\x01", &[Connect]),
        (b"\x1A\x00\x01x", &[ConnAck]),
        (b"\x1C\x00\x01x", &[ConnAck, Disconnect]),
        (b"\x1F\x00\x01x", &[ConnAck, PubAck, PubRec, PubRel, PubComp, SubAck, UnsubAck, Disconnect, Auth]),
        (b"\x21\x00\x01", &[Connect, ConnAck]),
        (b"\x22\x00\x01", &[Connect, ConnAck]),
        (b"\x23\x00\x01", &[Publish]),
        (b"\x24\x01", &[ConnAck]),
        (b"\x25\x01", &[ConnAck]),
        (b"\x26\x00\x01x\x00\x01y", ALL_LOCATIONS),
        (b"\x27\x00\x00\x00\x01", &[Connect, ConnAck]),
        (b"\x28\x01", &[ConnAck]),
        (b"\x29\x01", &[ConnAck]),
        (b"\x2A\x01", &[ConnAck]),
    ]
};

#[derive(Debug, Clone, Copy, PartialEq)]
enum PropertyLocation {
    Connect,
    Will,
    ConnAck,
    Publish,
    PubAck,
    PubRec,
    PubRel,
    PubComp,
    Subscribe,
    SubAck,
    Unsubscribe,
    UnsubAck,
    Disconnect,
    Auth,
}

const ALL_LOCATIONS: &[PropertyLocation] = {
    use PropertyLocation::*;
    &[
        Connect,
        Will,
        ConnAck,
        Publish,
        PubAck,
        PubRec,
        PubRel,
        PubComp,
        Subscribe,
        SubAck,
        Unsubscribe,
        UnsubAck,
        Disconnect,
        Auth,
    ]
};

/// Decodes a packet that has these properties at `location`.
fn decode_with_properties(location: PropertyLocation, properties: &[u8]) -> Result<Packet, DecodeError> {
    let mut block = vec![u8::try_from(properties.len()).unwrap()];
    block.extend_from_slice(properties);
    let around = |before: &[u8], after: &[u8]| [before, &block, after].concat();
    match location {
        PropertyLocation::Connect => decode(V5, 0x10, &connect_body(PROTOCOL_5, 2, &around(b"", b"\x00\x01c"))),
        PropertyLocation::Will => {
            decode(V5, 0x10, &connect_body(PROTOCOL_5, 6, &around(b"\x00\x00\x01c", b"\x00\x01t\x00\x00")))
        }
        PropertyLocation::ConnAck => decode(V5, 0x20, &around(b"\x00\x00", b"")),
        PropertyLocation::Publish => decode(V5, 0x30, &around(b"\x00\x01t", b"payload")),
        PropertyLocation::PubAck => decode(V5, 0x40, &around(b"\x00\x01\x00", b"")),
        PropertyLocation::PubRec => decode(V5, 0x50, &around(b"\x00\x01\x00", b"")),
        PropertyLocation::PubRel => decode(V5, 0x62, &around(b"\x00\x01\x00", b"")),
        PropertyLocation::PubComp => decode(V5, 0x70, &around(b"\x00\x01\x00", b"")),
        PropertyLocation::Subscribe => decode(V5, 0x82, &around(b"\x00\x01", b"\x00\x01a\x00")),
        PropertyLocation::SubAck => decode(V5, 0x90, &around(b"\x00\x01", b"\x00")),
        PropertyLocation::Unsubscribe => decode(V5, 0xA2, &around(b"\x00\x01", b"\x00\x01a")),
        PropertyLocation::UnsubAck => decode(V5, 0xB0, &around(b"\x00\x01", b"\x00")),
        PropertyLocation::Disconnect => decode(V5, 0xE0, &around(b"\x00", b"")),
        PropertyLocation::Auth => decode(V5, 0xF0, &around(b"\x18", b"")),
    }
}

/// Returns the authentication method property if the packet would be invalid without it.
fn auth_method_property_if_required(location: PropertyLocation, property: &[u8]) -> &'static [u8] {
    match property[0] {
        0x15 => b"",
        0x16 if matches!(location, PropertyLocation::Connect | PropertyLocation::ConnAck) => b"\x15\x00\x01x",
        _ if location == PropertyLocation::Auth => b"\x15\x00\x01x",
        _ => b"",
    }
}

#[test]
fn property_is_accepted_only_in_its_packet_types() {
    for &location in ALL_LOCATIONS {
        for &(property, locations) in PROPERTY_SAMPLES {
            let method = auth_method_property_if_required(location, property);
            let outcome = decode_with_properties(location, &[property, method].concat());
            if locations.contains(&location) {
                assert!(outcome.is_ok(), "{location:?} {property:?} {outcome:?}");
            } else {
                let Err(error @ DecodeError::PropertyNotAllowed { .. }) = outcome else { panic!("{outcome:?}") };
                assert_eq!(error.reason_code(), ReasonCode::MalformedPacket);
            }
        }
        for id in 0..=u8::MAX {
            if PROPERTY_SAMPLES.iter().all(|(property, _)| property[0] != id) {
                let encoded = if id < 0x80 { vec![id, 0] } else { vec![id, 1, 0] };
                let outcome = decode_with_properties(location, &encoded);
                assert!(matches!(outcome, Err(DecodeError::PropertyNotAllowed { .. })), "{id:#x} {outcome:?}");
            }
        }
    }
}

#[test]
fn only_user_properties_and_publish_subscription_ids_may_repeat() {
    for &(property, locations) in PROPERTY_SAMPLES {
        for &location in locations {
            let method = auth_method_property_if_required(location, property);
            let outcome = decode_with_properties(location, &[property, property, method].concat());
            if property[0] == 0x26 || property[0] == 0x0B && location == PropertyLocation::Publish {
                assert!(outcome.is_ok(), "{location:?} {property:?}");
            } else {
                let error = DecodeError::DuplicateProperty(property[0]);
                assert_eq!(error.reason_code(), ReasonCode::ProtocolError);
                assert_eq!(outcome, Err(error), "{location:?}");
            }
        }
    }
}

#[test]
fn out_of_range_property_value_is_rejected() {
    for (property, locations) in [
        (&b"\x01\x02"[..], &[PropertyLocation::Publish, PropertyLocation::Will][..]),
        (b"\x08\x00\x01+", &[PropertyLocation::Publish, PropertyLocation::Will]),
        (b"\x08\x00\x00", &[PropertyLocation::Publish, PropertyLocation::Will]),
        (b"\x0B\x00", &[PropertyLocation::Publish, PropertyLocation::Subscribe]),
        (b"\x17\x02", &[PropertyLocation::Connect]),
        (b"\x19\x02", &[PropertyLocation::Connect]),
        (b"\x21\x00\x00", &[PropertyLocation::Connect, PropertyLocation::ConnAck]),
        (b"\x24\x02", &[PropertyLocation::ConnAck]),
        (b"\x25\x02", &[PropertyLocation::ConnAck]),
        (b"\x27\x00\x00\x00\x00", &[PropertyLocation::Connect, PropertyLocation::ConnAck]),
        (b"\x28\x02", &[PropertyLocation::ConnAck]),
        (b"\x29\x02", &[PropertyLocation::ConnAck]),
        (b"\x2A\x02", &[PropertyLocation::ConnAck]),
    ] {
        for &location in locations {
            let error = DecodeError::InvalidPropertyValue(property[0]);
            assert_eq!(error.reason_code(), ReasonCode::ProtocolError);
            assert_eq!(decode_with_properties(location, property), Err(error), "{location:?}");
        }
    }
}
