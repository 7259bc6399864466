//! Tests the codec against bytes written out from the specifications, so that encoder and decoder cannot share a
//! mistake.

use super::*;

fn decode_one(version: MqttVersion, bytes: &[u8]) -> InboundPacket {
    let (packet, used) = decode(version, bytes).expect("well-formed").expect("complete");
    assert_eq!(used, bytes.len());
    packet
}

fn message(duplicate: bool) -> PublishPacket {
    PublishPacket { qos: 2, duplicate, retain: false, packet_id: 0x0102, topic: "a/b".into(), payload: b"x".to_vec() }
}

fn persistent_connect(version: MqttVersion) -> ConnectPacket {
    let client_id = "id".into();
    let session_expiry_secs = NEVER_EXPIRES;
    let will = None;
    let login = None;
    ConnectPacket {
        version,
        client_id,
        clean_start: false,
        session_expiry_secs,
        keep_alive_secs: 60,
        receive_maximum: 9,
        max_packet_bytes: None,
        will,
        login,
    }
}

#[test]
fn connect_encodes_session_that_never_expires() {
    let mut old = Vec::new();
    let mut new = Vec::new();
    connect(&mut old, &persistent_connect(MqttVersion::V311));
    assert_eq!(old, b"\x10\x0E\x00\x04MQTT\x04\x00\x00\x3C\x00\x02id");
    connect(&mut new, &persistent_connect(MqttVersion::V5));
    assert_eq!(new, b"\x10\x17\x00\x04MQTT\x05\x00\x00\x3C\x08\x11\xFF\xFF\xFF\xFF\x21\x00\x09\x00\x02id");
}

#[test]
fn connect_encodes_credentials_after_the_will() {
    let will = Some(WillMessage { qos: 2, retain: false, topic: "w".into(), payload: b"x".to_vec(), delay_secs: 3 });
    let login = Some(Login { username: "u".into(), password: "pw".into() });
    let mut bytes = Vec::new();
    connect(&mut bytes, &ConnectPacket { clean_start: true, will, login, ..persistent_connect(MqttVersion::V311) });
    assert_eq!(bytes, b"\x10\x1B\x00\x04MQTT\x04\xD6\x00\x3C\x00\x02id\x00\x01w\x00\x01x\x00\x01u\x00\x02pw");
}

#[test]
fn connect_encodes_the_will() {
    let will = Some(WillMessage { qos: 2, retain: false, topic: "w".into(), payload: b"x".to_vec(), delay_secs: 3 });
    let mut old = Vec::new();
    connect(
        &mut old,
        &ConnectPacket { clean_start: true, will: will.clone(), ..persistent_connect(MqttVersion::V311) },
    );
    assert_eq!(old, b"\x10\x14\x00\x04MQTT\x04\x16\x00\x3C\x00\x02id\x00\x01w\x00\x01x");
    let retained = will.clone().map(|will| WillMessage { qos: 1, retain: true, ..will });
    old.clear();
    connect(&mut old, &ConnectPacket { clean_start: true, will: retained, ..persistent_connect(MqttVersion::V311) });
    assert_eq!(old, b"\x10\x14\x00\x04MQTT\x04\x2E\x00\x3C\x00\x02id\x00\x01w\x00\x01x");
    let mut new = Vec::new();
    connect(
        &mut new,
        &ConnectPacket { clean_start: true, session_expiry_secs: 0, will, ..persistent_connect(MqttVersion::V5) },
    );
    let expected = b"\x10\x23\x00\x04MQTT\x05\x16\x00\x3C\x08\x11\x00\x00\x00\x00\x21\x00\x09\x00\x02id\x05\x18\x00\x00\x00\x03\x00\x01w\x00\x01x";
    assert_eq!(new, expected);
}

#[test]
fn client_packets_match_the_specification() {
    let mut sent = Vec::new();
    publish(&mut sent, MqttVersion::V311, &message(true));
    assert_eq!(sent, b"\x3C\x08\x00\x03a/b\x01\x02x");
    sent.clear();
    publish(&mut sent, MqttVersion::V5, &message(false));
    assert_eq!(sent, b"\x34\x09\x00\x03a/b\x01\x02\x00x");
    sent.clear();
    subscribe(&mut sent, MqttVersion::V5, 1, "a/+", 2);
    assert_eq!(sent, b"\x82\x09\x00\x01\x00\x00\x03a/+\x02");
    sent.clear();
    publish(&mut sent, MqttVersion::V311, &PublishPacket { qos: 0, retain: true, ..message(false) });
    assert_eq!(sent, b"\x31\x06\x00\x03a/bx");
    sent.clear();
    publish_with_expiry(&mut sent, 9, &message(false));
    assert_eq!(sent, b"\x34\x0E\x00\x03a/b\x01\x02\x05\x02\x00\x00\x00\x09x");
    sent.clear();
    disconnect_with_will(&mut sent);
    assert_eq!(sent, b"\xE0\x01\x04");
    sent.clear();
    disconnect_with_expiry(&mut sent, 9);
    assert_eq!(sent, b"\xE0\x07\x00\x05\x11\x00\x00\x00\x09");
    sent.clear();
    for ack in [AckReply::PubAck(1), AckReply::PubRec(2), AckReply::PubRel(3), AckReply::PubComp(4)] {
        reply(&mut sent, ack);
    }
    ping(&mut sent);
    disconnect(&mut sent);
    let expected = b"\x40\x02\x00\x01\x50\x02\x00\x02\x62\x02\x00\x03\x70\x02\x00\x04\xC0\x00\xE0\x00";
    assert_eq!(sent, expected);
}

#[test]
fn long_packet_has_multi_byte_remaining_length() {
    let mut sent = Vec::new();
    let long = PublishPacket { payload: vec![b'x'; 300], ..message(false) };
    publish(&mut sent, MqttVersion::V311, &long);
    assert_eq!(sent[1..3], [0xB3, 0x02]);
    assert_eq!(decode_one(MqttVersion::V311, &sent), InboundPacket::Publish(long));
}

#[test]
fn broker_packets_are_decoded() {
    let connack = |session_present, code, receive_maximum| {
        InboundPacket::ConnAck(ConnAckPacket { session_present, code, receive_maximum })
    };
    assert_eq!(decode_one(MqttVersion::V311, b"\x20\x02\x01\x00"), connack(true, 0, u16::MAX));
    let properties = b"\x20\x13\x00\x00\x10\x24\x01\x21\x00\x14\x26\x00\x01k\x00\x02vv\x22\x00\x20";
    assert_eq!(decode_one(MqttVersion::V5, properties), connack(false, 0, 20));
    assert_eq!(decode_one(MqttVersion::V5, b"\x20\x03\x00\x88\x00"), connack(false, 0x88, u16::MAX));

    assert_eq!(decode_one(MqttVersion::V311, b"\x3C\x08\x00\x03a/b\x01\x02x"), InboundPacket::Publish(message(true)));
    let expiry = b"\x34\x0E\x00\x03a/b\x01\x02\x05\x02\x00\x00\x00\x09x";
    assert_eq!(decode_one(MqttVersion::V5, expiry), InboundPacket::Publish(message(false)));

    assert_eq!(
        decode_one(MqttVersion::V311, b"\x40\x02\x00\x07"),
        InboundPacket::PubAck(AckPacket { packet_id: 7, code: 0 })
    );
    assert_eq!(
        decode_one(MqttVersion::V5, b"\x50\x03\x00\x07\x97"),
        InboundPacket::PubRec(AckPacket { packet_id: 7, code: 0x97 })
    );
    assert_eq!(
        decode_one(MqttVersion::V5, b"\x62\x02\x00\x07"),
        InboundPacket::PubRel(AckPacket { packet_id: 7, code: 0 })
    );
    assert_eq!(
        decode_one(MqttVersion::V5, b"\x70\x04\x00\x07\x92\x00"),
        InboundPacket::PubComp(AckPacket { packet_id: 7, code: 0x92 })
    );
    assert_eq!(decode_one(MqttVersion::V311, b"\x90\x03\x00\x01\x02"), InboundPacket::SubAck { codes: vec![2] });
    assert_eq!(decode_one(MqttVersion::V5, b"\x90\x04\x00\x01\x00\x87"), InboundPacket::SubAck { codes: vec![0x87] });
    assert_eq!(decode_one(MqttVersion::V5, b"\xD0\x00"), InboundPacket::PingResp);
    assert_eq!(
        decode_one(MqttVersion::V5, b"\xE0\x02\x8E\x00"),
        InboundPacket::Disconnect { code: 0x8E, server_reference: None }
    );
    let server_reference = Some("a:1".to_owned());
    assert_eq!(
        decode_one(MqttVersion::V5, b"\xE0\x08\x9C\x06\x1C\x00\x03a:1"),
        InboundPacket::Disconnect { code: 0x9C, server_reference }
    );
}

#[test]
fn incomplete_packet_decodes_to_none() {
    let whole = b"\x3C\x08\x00\x03a/b\x01\x02x";
    for length in 0..whole.len() {
        assert_eq!(decode(MqttVersion::V311, &whole[..length]), Ok(None));
    }
    let two = [whole.as_slice(), whole].concat();
    assert_eq!(decode(MqttVersion::V311, &two).expect("well-formed").expect("complete").1, whole.len());
}

#[test]
fn malformed_packet_is_rejected() {
    for malformed in [
        b"\x36\x08\x00\x03a/b\x01\x02x".as_slice(),
        b"\x34\x08\x00\x03a/b\x00\x00x",
        b"\x34\x04\x00\x03a/",
        b"\x30\x03\x00\x01\xFF",
        b"\x60\x02\x00\x01",
        b"\x40\x01\x00",
        b"\x30\xFF\xFF\xFF\xFF\x01",
        b"\xE0\x00",
    ] {
        assert!(decode(MqttVersion::V311, malformed).is_err(), "{malformed:02x?}");
    }
    assert!(decode(MqttVersion::V5, b"\x20\x05\x00\x00\x02\x99\x00").is_err());
}
