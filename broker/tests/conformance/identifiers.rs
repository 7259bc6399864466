//! Client ids, and packet identifiers.

use std::collections::BTreeSet;

use rollcall_proto::packet::{Connect, Packet, PacketId, Publish, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, Received, ack, new_publish};

use crate::broker::{ALL_VERSIONS, Broker, ListenerPreset, STRICT_VERSIONS};
use crate::bytes::{connect_bytes, encode_packets, length_prefixed, packet_bytes};

crate::cases![
    alphanumeric_ids_up_to_23_are_accepted,
    empty_client_id_gets_unique_id,
    v3_persistent_session_needs_client_id,
    invalid_client_id_is_refused,
    in_flight_packet_ids_are_unique,
    packet_id_in_use_is_tolerated,
    packet_id_is_reusable_after_ack,
];

/// Client ids of 1 to 23 digits and letters are accepted, even by a strict listener.
///
/// [MQTT-3.1.3-5], [MQTT-3.1.3-5/3.1.1]
async fn alphanumeric_ids_up_to_23_are_accepted(broker: Broker) {
    const ALPHANUMERIC: &str = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    for listener in [ListenerPreset::Default, ListenerPreset::SmallLimits] {
        for version in ALL_VERSIONS {
            for client_id in
                ["Q", "Q8", &ALPHANUMERIC[..23], &ALPHANUMERIC[23..46], &ALPHANUMERIC[ALPHANUMERIC.len() - 23..]]
            {
                let connect = Connect { client_id: client_id.into(), ..broker.clean_session(version, "") };
                broker.with_listener(listener).connect(connect).await.disconnect().await;
            }
        }
    }
}

/// Each client with an empty id is assigned its own, which a 5.0 CONNACK reports.
///
/// [MQTT-3.1.3-6], [MQTT-3.1.3-7], [MQTT-3.2.2-16], [MQTT-3.1.3-6/3.1.1]
async fn empty_client_id_gets_unique_id(broker: Broker) {
    let nameless = |version| Connect { client_id: "".into(), ..broker.clean_session(version, "") };
    let mut clients = Vec::new();
    let mut ids = BTreeSet::new();
    for _ in 0..6 {
        let (client, connack) = broker.try_connect(nameless(Version::V5)).await;
        let client_id = connack.properties.assigned_client_id.expect("missing assigned client id");
        assert!(!client_id.is_empty() && ids.insert(client_id.clone()), "{client_id:?} is not new");
        clients.push((client, client_id));
    }
    let mut unnamed = Vec::new();
    for _ in 0..3 {
        unnamed.push(broker.connect(nameless(Version::V311)).await);
    }
    // None of the clients was taken over by another.
    for client in clients.iter_mut().map(|(client, _)| client).chain(&mut unnamed) {
        client.ping().await;
    }
    // An assigned id works like one that the client chose.
    let (mut first, client_id) = clients.remove(0);
    let mut second = broker.connect(Connect { client_id, ..broker.clean_v5("") }).await;
    let reason = first.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
    assert_eq!(reason, Some(ReasonCode::SessionTakenOver));
    second.ping().await;
}

/// An empty client id is refused in 3.1 and for a persistent 3.1.1 session, but accepted in 5.0.
///
/// [MQTT-3.1.3-7/3.1.1], [MQTT-3.1.3-8/3.1.1], [MQTT-3.2.2-4/3.1.1], [MQTT-3.2.2-5/3.1.1]
async fn v3_persistent_session_needs_client_id(broker: Broker) {
    for (version, flags) in [(Version::V31, 0), (Version::V31, 2), (Version::V311, 0)] {
        let refusal =
            broker.expect_refusal(version, &connect_bytes(version.level(), flags, &[&length_prefixed("")])).await;
        let refusal = refusal.map(|connack| (connack.reason, connack.session_present));
        assert_eq!(refusal, Some((ReasonCode::ClientIdentifierNotValid, false)), "{version:?} {flags}");
    }
    let persistent = Connect { client_id: "".into(), ..broker.persistent_session(Version::V5, "") };
    assert_eq!(broker.try_connect(persistent).await.1.reason, ReasonCode::Success);
}

/// A client id that the listener does not allow gets a failure CONNACK without Session Present.
///
/// [MQTT-3.1.3-8], [MQTT-3.1.4-2], [MQTT-3.2.2-6], [MQTT-3.2.2-7], [MQTT-3.2.2-8], [MQTT-4.13.2-1],
/// [MQTT-3.1.3-9/3.1.1], [MQTT-3.2.2-4/3.1.1], [MQTT-3.2.2-5/3.1.1]
async fn invalid_client_id_is_refused(broker: Broker) {
    for version in ALL_VERSIONS {
        for invalid in ["with-dash", "ümlaut", "more123456789012345678901"] {
            // A refusal never reports a session as present, even if one exists.
            let connect = Connect { client_id: invalid.into(), ..broker.persistent_session(version, "") };
            broker.connect(connect.clone()).await.disconnect().await;
            let bytes = encode_packets(&[Packet::Connect(Box::new(connect))], version);
            let refusal = broker.with_listener(ListenerPreset::SmallLimits).expect_refusal(version, &bytes).await;
            let refusal = refusal.map(|connack| (connack.reason, connack.session_present));
            assert_eq!(refusal, Some((ReasonCode::ClientIdentifierNotValid, false)), "{version:?} {invalid}");
        }
    }
}

/// The server gives each unacknowledged message a different, non-zero packet id.
///
/// [MQTT-2.2.1-4], [MQTT-4.3.2-1], [MQTT-4.3.3-1], [MQTT-2.3.1-4/3.1.1], [MQTT-4.3.2-1/3.1.1], [MQTT-4.3.3-1/3.1.1]
async fn in_flight_packet_ids_are_unique(broker: Broker) {
    const MESSAGES: usize = 20;
    for version in STRICT_VERSIONS {
        for connect in [broker.clean_session(version, "clean"), broker.persistent_session(version, "stays")] {
            let topic = broker.topic(version.name());
            let mut subscriber = broker.connect(connect).await;
            subscriber.subscribe(&topic, QoS::ExactlyOnce).await;
            let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
            for number in 0..MESSAGES {
                let qos = if number % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
                publisher.publish(&topic, b"x", qos).await;
            }
            let mut ids = BTreeSet::new();
            for _ in 0..MESSAGES {
                // A packet with identifier 0 could not even be decoded.
                let id = subscriber.next_message_without_ack().await.packet_id.expect("missing packet id");
                assert!(ids.insert(id), "{id} is used twice");
            }
            subscriber.disconnect().await;
        }
    }
}

/// A SUBSCRIBE with the packet id of an unfinished QoS 2 exchange breaks the client's duty, but is not ambiguous. It is
/// granted, and the exchange goes on.
async fn packet_id_in_use_is_tolerated(broker: Broker) {
    let id = PacketId::new(5);
    let exactly_once = |topic| {
        let publish = new_publish(broker.topic(topic), "x", QoS::ExactlyOnce);
        Packet::Publish(Publish { packet_id: id, ..publish })
    };
    let mut client = broker.connect(broker.clean_v5("client")).await;
    client.send(&exactly_once("in/use")).await.expect("failed to send PUBLISH");
    client.pubrec(id.expect("value is not zero")).await;
    // SUBSCRIBE with the identifier of a PUBLISH whose PUBREL is still outstanding.
    let subscribe = packet_bytes(0x82, &[&[0, 5, 0], &length_prefixed(broker.topic("in/use")), &[0]]);
    client.send_raw(&subscribe).await.expect("failed to send SUBSCRIBE");
    match client.receive(HANG_TIMEOUT).await {
        Received::Packet(Packet::SubAck(response)) => assert_eq!(response.reasons, [ReasonCode::Success]),
        other => panic!("{other:?} after an identifier in use"),
    }
    let id = id.expect("value is not zero");
    client.send(&Packet::PubRel(ack(id))).await.expect("failed to send PUBREL");
    assert_eq!(client.pubcomp(id).await.reason, ReasonCode::Success);
}

/// Each acknowledgement has the packet id of its request, which the client may then use again.
///
/// [MQTT-2.2.1-5], [MQTT-2.2.1-6], [MQTT-2.3.1-6/3.1.1], [MQTT-2.3.1-7/3.1.1]
async fn packet_id_is_reusable_after_ack(broker: Broker) {
    for version in ALL_VERSIONS {
        let none: &[u8] = if version == Version::V5 { &[0] } else { &[] };
        let topic = broker.topic("free");
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        for number in [1, 2, 0xFFFF] {
            let id = PacketId::new(number).expect("value is not zero");
            let bytes = number.to_be_bytes();
            for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
                let publish = new_publish(topic.clone(), "x", qos);
                let publish = Publish { packet_id: Some(id), ..publish };
                client.send(&Packet::Publish(publish)).await.expect("failed to send PUBLISH");
                if qos == QoS::AtLeastOnce {
                    client.puback(id).await;
                } else {
                    client.pubrec(id).await;
                    client.send(&Packet::PubRel(ack(id))).await.expect("failed to send PUBREL");
                    client.pubcomp(id).await;
                }
            }
            let other = length_prefixed(broker.topic("other"));
            client
                .send_raw(&packet_bytes(0x82, &[&bytes, none, &other, &[1]]))
                .await
                .expect("failed to send SUBSCRIBE");
            let suback = |packet: &Packet| if let Packet::SubAck(ack) = packet { Some(ack.packet_id) } else { None };
            assert_eq!(client.wait_for("SUBACK", HANG_TIMEOUT, suback).await, id);
            client.send_raw(&packet_bytes(0xA2, &[&bytes, none, &other])).await.expect("failed to send UNSUBSCRIBE");
            let unsuback =
                |packet: &Packet| if let Packet::UnsubAck(ack) = packet { Some(ack.packet_id) } else { None };
            assert_eq!(client.wait_for("UNSUBACK", HANG_TIMEOUT, unsuback).await, id);
        }
    }
}
