//! Generates random valid packets, and mutates their bytes.

use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use rand::Rng;
use rand::rngs::SmallRng;
use rollcall_proto::codec::encode;
use rollcall_proto::packet::{
    Ack, Auth, Connect, Disconnect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Unsubscribe, Version,
    Will,
};
use rollcall_proto::properties::{
    AuthProperties, ConnectProperties, DisconnectProperties, PublishProperties, SubscribeProperties,
    UnsubscribeProperties, WillProperties,
};
use rollcall_proto::reason::ReasonCode;

/// Values at which lengths and identifiers change their meaning.
const BOUNDARY_BYTES: [u8; 10] = [0x00, 0x01, 0x7F, 0x80, 0x81, 0xFE, 0xFF, b'#', b'+', b'$'];
/// The number of distinct client ids. It is small, so that sessions are taken over and resumed.
const CLIENT_ID_COUNT: u32 = 32;

pub fn random_version(rng: &mut SmallRng) -> Version {
    [Version::V31, Version::V311, Version::V5, Version::V5][rng.random_range(0..4)]
}

pub fn encode_to_vec(packet: &Packet, version: Version) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    encode(packet, version, &mut bytes).expect("failed to encode a valid packet");
    bytes.to_vec()
}

pub fn random_connect(version: Version, rng: &mut SmallRng) -> Packet {
    let will = rng.random_bool(0.3).then(|| Will {
        topic: random_topic(rng),
        payload: Bytes::from_static(b"gone"),
        qos: random_qos(rng),
        retain: rng.random_bool(0.1),
        properties: WillProperties { delay_interval: Some(1), ..WillProperties::default() },
    });
    let is_v5 = version == Version::V5;
    Packet::Connect(Box::new(Connect {
        version,
        is_bridge: false,
        clean_start: rng.random_bool(0.7),
        keep_alive: rng.random_range(0..3),
        client_id: ByteString::from(format!("fuzz-{}", rng.random_range(0..CLIENT_ID_COUNT))),
        username: rng.random_bool(0.3).then(|| "user".into()),
        password: None,
        will: will.map(|will| if is_v5 { will } else { Will { properties: WillProperties::default(), ..will } }),
        properties: match is_v5 {
            true => ConnectProperties {
                session_expiry: Some(rng.random_range(0..3)),
                receive_maximum: Some(rng.random_range(1..5)),
                maximum_packet_size: rng.random_bool(0.2).then_some(200),
                topic_alias_maximum: Some(3),
                user: [("k", "v")].into(),
                ..ConnectProperties::default()
            },
            false => ConnectProperties::default(),
        },
    }))
}

/// Returns any packet that a connected client may send.
pub fn random_packet(version: Version, rng: &mut SmallRng) -> Packet {
    let is_v5 = version == Version::V5;
    let packet_id = PacketId::new(rng.random_range(1..6)).expect("packet ids start at 1");
    let ack = Ack { packet_id, reason: ReasonCode::Success, properties: None };
    match rng.random_range(0..if is_v5 { 11 } else { 10 }) {
        0..3 => random_publish(is_v5, packet_id, rng),
        3 => Packet::PubAck(ack),
        4 => Packet::PubRec(ack),
        5 => Packet::PubRel(ack),
        6 => Packet::PubComp(ack),
        7 => Packet::Subscribe(Box::new(Subscribe {
            packet_id,
            filters: vec![(
                random_filter(rng),
                SubscribeOptions { qos: random_qos(rng), ..SubscribeOptions::default() },
            )],
            properties: SubscribeProperties {
                subscription_id: (is_v5 && rng.random_bool(0.5)).then_some(7),
                ..SubscribeProperties::default()
            },
        })),
        8 => Packet::Unsubscribe(Box::new(Unsubscribe {
            packet_id,
            filters: vec![random_filter(rng)],
            properties: UnsubscribeProperties::default(),
        })),
        9 => match rng.random_bool(0.9) {
            true => Packet::PingReq,
            false => Packet::Disconnect(Box::new(Disconnect {
                reason: ReasonCode::Success,
                properties: DisconnectProperties::default(),
            })),
        },
        _ => Packet::Auth(Box::new(Auth {
            reason: ReasonCode::ReAuthenticate,
            properties: AuthProperties { authentication_method: Some("x".into()), ..AuthProperties::default() },
        })),
    }
}

fn random_publish(is_v5: bool, packet_id: PacketId, rng: &mut SmallRng) -> Packet {
    let qos = random_qos(rng);
    let properties = PublishProperties {
        message_expiry: Some(1),
        topic_alias: rng.random_bool(0.3).then_some(1),
        user: [("k", "v")].into(),
        ..PublishProperties::default()
    };
    Packet::Publish(Publish {
        dup: false,
        qos,
        retain: rng.random_bool(0.05),
        topic: random_topic(rng),
        packet_id: (qos != QoS::AtMostOnce).then_some(packet_id),
        properties: (is_v5 && rng.random_bool(0.5)).then(|| Box::new(properties)),
        payload: vec![b'x'; rng.random_range(0..64)].into(),
    })
}

fn random_qos(rng: &mut SmallRng) -> QoS {
    [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][rng.random_range(0..3)]
}

fn random_topic(rng: &mut SmallRng) -> ByteString {
    ["fuzz/a", "fuzz/a/b", "fuzz", "/"][rng.random_range(0..4)].into()
}

fn random_filter(rng: &mut SmallRng) -> ByteString {
    ["fuzz/a", "fuzz/+", "fuzz/#", "$share/g/fuzz/#", "$events/#", "+/+"][rng.random_range(0..6)].into()
}

/// Applies one to three small random changes to `bytes`.
pub fn mutate(bytes: &mut Vec<u8>, rng: &mut SmallRng) {
    for _ in 0..rng.random_range(1..4) {
        if bytes.is_empty() {
            bytes.push(rng.random());
        }
        let at = rng.random_range(0..bytes.len());
        match rng.random_range(0..7) {
            0 => bytes[at] ^= 1 << rng.random_range(0..8),
            1 => bytes[at] = BOUNDARY_BYTES[rng.random_range(0..BOUNDARY_BYTES.len())],
            2 => bytes.insert(at, rng.random()),
            3 => {
                bytes.remove(at);
            }
            4 => bytes.truncate(at),
            5 => {
                let until = (at + rng.random_range(1..9)).min(bytes.len());
                let repeated = bytes[at..until].to_vec();
                bytes.splice(at..at, repeated);
            }
            _ => bytes.extend((0..rng.random_range(1..16)).map(|_| rng.random::<u8>())),
        }
    }
}
