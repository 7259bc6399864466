//! Establishing a connection: the order of CONNECT and CONNACK, protocol name and level, and takeover.

use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, Received, new_publish};

use crate::broker::{ALL_VERSIONS, Broker, ListenerPreset, STRICT_VERSIONS};
use crate::bytes::{ByteConnection, connect_bytes, encode_packets, length_prefixed, packet_bytes};

crate::cases![
    packet_before_connect_disconnects,
    second_connect_disconnects,
    unknown_protocol_name_is_refused,
    unsupported_protocol_level_is_refused,
    connack_is_sent_once_and_first,
    packets_after_refused_connect_are_ignored,
    takeover_closes_old_connection,
];

/// A first packet other than CONNECT closes the connection without a response.
///
/// [MQTT-3.1.0-1], [MQTT-3.1.0-1/3.1.1], [MQTT-3.14.0-1]
async fn packet_before_connect_disconnects(broker: Broker) {
    let topic = length_prefixed(broker.topic("early"));
    for bytes in [
        packet_bytes(0x20, &[&[0, 0]]),
        packet_bytes(0x30, &[&topic, b"x"]),
        packet_bytes(0x40, &[&[0, 1]]),
        packet_bytes(0x62, &[&[0, 1]]),
        packet_bytes(0x82, &[&[0, 1], &topic, &[0]]),
        packet_bytes(0xA2, &[&[0, 1], &topic]),
        vec![0xC0, 0],
        vec![0xE0, 0],
        vec![0xF0, 0],
        vec![0x00, 0],
    ] {
        let mut client = ByteConnection::open(&broker).await;
        client.send(&bytes).await;
        client.expect_close().await;
    }
}

/// A second CONNECT on one connection is a protocol error.
///
/// [MQTT-3.1.0-2], [MQTT-3.1.0-2/3.1.1], [MQTT-4.8.0-1/3.1.1]
async fn second_connect_disconnects(broker: Broker) {
    for version in ALL_VERSIONS {
        let connect = broker.clean_session(version, "twice");
        let mut client = broker.connect(connect.clone()).await;
        client.send(&Packet::Connect(Box::new(connect))).await.expect("failed to resend CONNECT");
        let reason = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
        assert_eq!(reason, (version == Version::V5).then_some(ReasonCode::ProtocolError), "{version:?}");
    }
}

/// A protocol name that is unknown or does not fit the protocol level is refused.
///
/// [MQTT-3.1.2-1], [MQTT-3.1.2-1/3.1.1]
async fn unknown_protocol_name_is_refused(broker: Broker) {
    for (name, level) in [("", 4), ("MQTX", 5), ("mqtt", 5), ("MQTTT", 4), ("MQIsdp", 4), ("MQIsdp", 5), ("MQTT", 3)] {
        let body = [&[level, 2, 0, 0][..], &length_prefixed(broker.client_id("name"))].concat();
        let connect = packet_bytes(0x10, &[&length_prefixed(name), &body]);
        let reason = broker.expect_refusal(Version::V311, &connect).await.map(|connack| connack.reason);
        assert!(matches!(reason, None | Some(ReasonCode::UnsupportedProtocolVersion)), "{name} {level}: {reason:?}");
    }
}

/// An unsupported protocol level gets a CONNACK with return code 1.
///
/// [MQTT-3.1.2-2], [MQTT-3.1.2-2/3.1.1]
async fn unsupported_protocol_level_is_refused(broker: Broker) {
    for level in [0, 1, 2, 6, 7, 0x85, 0xFF] {
        let body = [&[level, 2, 0, 0][..], &length_prefixed(broker.client_id("level"))].concat();
        let connect = packet_bytes(0x10, &[&length_prefixed("MQTT"), &body]);
        let mut client = ByteConnection::open(&broker).await;
        client.send(&connect).await;
        client.expect_bytes(&[0x20, 2, 0, 1]).await;
        client.expect_close().await;
    }
}

/// Exactly one CONNACK is sent, before queued messages and responses to pipelined packets.
///
/// [MQTT-3.1.4-5], [MQTT-3.2.0-1], [MQTT-3.2.0-2], [MQTT-3.2.2-8], [MQTT-3.1.4-4/3.1.1], [MQTT-3.2.0-1/3.1.1]
async fn connack_is_sent_once_and_first(broker: Broker) {
    for version in STRICT_VERSIONS {
        let topic = broker.topic(version.name());
        let persistent = broker.persistent_session(version, &format!("stays{}", version.level()));
        let mut client = broker.connect(persistent.clone()).await;
        client.subscribe(&topic, QoS::AtLeastOnce).await;
        client.disconnect().await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        publisher.publish(&topic, b"waits", QoS::AtLeastOnce).await;
        // Both a queued message and the response to a pipelined PINGREQ compete with the CONNACK.
        let mut client = broker.open_tcp(version).await;
        let both = encode_packets(&[Packet::Connect(Box::new(persistent)), Packet::PingReq], version);
        client.send_raw(&both).await.expect("failed to send packets");
        let mut received = Vec::new();
        while !received.contains(&Packet::PingResp)
            || !received.iter().any(|packet| matches!(packet, Packet::Publish(_)))
        {
            match client.receive(HANG_TIMEOUT).await {
                Received::Packet(packet) => received.push(packet),
                other => panic!("{other:?} after {received:?}"),
            }
        }
        assert!(
            matches!(&received[0], Packet::ConnAck(connack) if connack.reason == ReasonCode::Success),
            "{received:?}"
        );
        assert_eq!(received.iter().filter(|packet| matches!(packet, Packet::ConnAck(_))).count(), 1, "{received:?}");
    }
}

/// A PUBLISH that is pipelined behind a refused CONNECT is not delivered.
///
/// [MQTT-3.1.4-6], [MQTT-3.1.4-5/3.1.1]
async fn packets_after_refused_connect_are_ignored(broker: Broker) {
    let topic = broker.topic("refused");
    let mut subscriber = broker.connect(broker.clean_v5("subscriber")).await;
    subscriber.subscribe(&topic, QoS::AtMostOnce).await;
    for (version, level) in [(Version::V311, 4), (Version::V5, 5)] {
        let publish = Packet::Publish(new_publish(topic.clone(), "from nobody", QoS::AtMostOnce));
        let refused = connect_bytes(level, 2, &[&length_prefixed("not-only-letters")]);
        let both = [&refused[..], &encode_packets(&[publish], version)].concat();
        let reason = broker
            .with_listener(ListenerPreset::SmallLimits)
            .expect_refusal(version, &both)
            .await
            .expect("no CONNACK received");
        assert_eq!(reason.reason, ReasonCode::ClientIdentifierNotValid);
    }
    broker.connect(broker.clean_v5("publisher")).await.publish(&topic, b"end", QoS::AtMostOnce).await;
    assert_eq!(subscriber.messages_before(b"end").await, []);
}

/// A new connection with the same client id closes the old one, for every pair of versions.
///
/// [MQTT-3.1.3-2], [MQTT-3.1.4-3], [MQTT-3.1.3-2/3.1.1], [MQTT-3.1.4-2/3.1.1]
async fn takeover_closes_old_connection(broker: Broker) {
    for old in ALL_VERSIONS {
        for new in ALL_VERSIONS {
            let mut first = broker.connect(broker.clean_session(old, "same")).await;
            let mut bystander = broker.connect(broker.clean_session(old, "other")).await;
            let mut second = broker.connect(broker.clean_session(new, "same")).await;
            let reason = first.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
            let expected = (old == Version::V5).then_some(ReasonCode::SessionTakenOver);
            assert_eq!(reason, expected, "{old:?}, then {new:?}");
            second.ping().await;
            bystander.ping().await;
        }
    }
}
