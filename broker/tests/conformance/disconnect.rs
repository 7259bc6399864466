//! DISCONNECT from the client and from the server.

use rollcall_proto::packet::{Disconnect, Packet, QoS, Version};
use rollcall_proto::properties::DisconnectProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, Received, new_publish};

use crate::broker::{ALL_VERSIONS, Broker};
use crate::bytes::{ByteConnection, connect_bytes, encode_packets, length_prefixed};

crate::cases![
    server_sends_nothing_after_disconnect,
    server_disconnect_has_no_session_expiry,
    client_disconnect_gets_no_response,
    packets_after_disconnect_are_ignored,
    invalid_disconnect_code_still_closes,
];

/// After its DISCONNECT for a malformed packet, the server closes without responding to later packets.
///
/// [MQTT-3.14.4-1], [MQTT-3.14.4-2], [MQTT-3.14.2-1], [MQTT-4.13.2-1]
async fn server_sends_nothing_after_disconnect(broker: Broker) {
    // A malformed packet with valid ones before and after it.
    let mut client = ByteConnection::open(&broker).await;
    let topic = length_prefixed(broker.topic("behind"));
    let sent = [
        connect_bytes(5, 2, &[&length_prefixed(broker.client_id("clumsy"))]),
        vec![0xC0, 0],
        vec![0xC1, 0],
        vec![0xC0, 0],
        crate::bytes::packet_bytes(0x82, &[&[0, 1, 0], &topic, &[0]]),
    ]
    .concat();
    client.send(&sent).await;
    let received = client.read_until_closed().await;
    let kinds: Vec<u8> = received.iter().map(|packet| packet[0]).collect();
    assert_eq!(kinds, [0x20, 0xD0, 0xE0], "{received:02X?}");
    assert_eq!(received[2][2], 0x81);
}

/// A DISCONNECT from the server never has a Session Expiry Interval.
///
/// [MQTT-3.14.2-1], [MQTT-3.14.2-2]
async fn server_disconnect_has_no_session_expiry(broker: Broker) {
    let persistent = broker.persistent_session(Version::V5, "stays");
    let mut first = broker.connect(persistent.clone()).await;
    let mut second = broker.connect(persistent.clone()).await;
    let disconnect = first.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
    assert_eq!((disconnect.reason, disconnect.properties.session_expiry), (ReasonCode::SessionTakenOver, None));
    second.send_raw(&[0, 0]).await.expect("failed to send bytes");
    let disconnect = second.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
    assert_eq!((disconnect.reason, disconnect.properties.session_expiry), (ReasonCode::MalformedPacket, None));
}

/// After a client's DISCONNECT, the server closes the connection without sending anything.
///
/// [MQTT-3.14.4-1], [MQTT-3.14.4-2]
async fn client_disconnect_gets_no_response(broker: Broker) {
    for version in ALL_VERSIONS {
        let mut client = broker.connect(broker.clean_session(version, "leaves")).await;
        let disconnect = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
        client.send(&Packet::Disconnect(Box::new(disconnect))).await.expect("failed to send DISCONNECT");
        match client.receive(HANG_TIMEOUT).await {
            Received::Closed => {}
            other => panic!("{other:?} after the DISCONNECT of {version:?}"),
        }
    }
}

/// A PUBLISH that is pipelined behind a DISCONNECT is not delivered.
///
/// [MQTT-3.14.4-1]
async fn packets_after_disconnect_are_ignored(broker: Broker) {
    let topic = broker.topic("follows");
    let mut subscriber = broker.connect(broker.clean_v5("subscriber")).await;
    subscriber.subscribe(&topic, QoS::AtMostOnce).await;
    for version in ALL_VERSIONS {
        let disconnect = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
        let publish = Packet::Publish(new_publish(topic.clone(), "late", QoS::AtMostOnce));
        let both = encode_packets(&[Packet::Disconnect(Box::new(disconnect)), publish], version);
        let mut client = broker.connect(broker.clean_session(version, "leaves")).await;
        client.send_raw(&both).await.expect("failed to send packets");
        client.wait_for_close(HANG_TIMEOUT).await;
    }
    broker.connect(broker.clean_v5("publisher")).await.publish(&topic, b"end", QoS::AtMostOnce).await;
    assert_eq!(subscriber.messages_before(b"end").await, []);
}

/// A DISCONNECT with an invalid reason code gets an error DISCONNECT, and one with a valid code just closes.
///
/// [MQTT-3.14.2-1], [MQTT-4.13.2-1]
async fn invalid_disconnect_code_still_closes(broker: Broker) {
    for (bytes, expected) in [
        (&[0xE0, 1, 0x01][..], Some(true)),
        (&[0xE0, 1, 0x85], Some(true)),
        // A client may send this code, so there is no response.
        (&[0xE0, 1, 0x81], None),
        (&[0xE0, 2, 0x04, 0], None),
    ] {
        let mut client = broker.connect(broker.clean_v5("leaves")).await;
        client.send_raw(bytes).await.expect("failed to send bytes");
        let is_error = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason.is_error());
        assert_eq!(is_error, expected, "{bytes:02X?}");
    }
}
