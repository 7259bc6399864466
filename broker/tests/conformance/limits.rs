//! A listener announces its limits in the CONNACK and enforces them.

use bytes::Bytes;
use rollcall_proto::packet::{Packet, PacketId, Publish, QoS, Version, Will};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, new_publish};

use crate::broker::{ALL_VERSIONS, Broker, ListenerPreset};
use crate::bytes::encode_packets;
use crate::wills::{new_will, with_will};

crate::cases![
    connack_announces_listener_limits,
    subscription_above_maximum_qos_is_downgraded,
    unsupported_will_is_refused,
    publish_above_maximum_qos_disconnects,
    unsupported_retain_disconnects,
    oversized_packet_disconnects,
    exceeding_receive_maximum_disconnects,
];

/// The CONNACK announces a listener's maximum QoS, lack of retained messages and maximum packet size.
///
/// [MQTT-3.2.2-9]
async fn connack_announces_listener_limits(broker: Broker) {
    let announced = broker.try_connect(broker.clean_v5("asks")).await.1.properties;
    assert_eq!((announced.maximum_qos, announced.retain_available), (None, None), "no limits are announced");
    let announced =
        broker.with_listener(ListenerPreset::Restricted).try_connect(broker.clean_v5("asks")).await.1.properties;
    assert_eq!((announced.maximum_qos, announced.retain_available), (Some(QoS::AtLeastOnce), Some(false)));
    let announced =
        broker.with_listener(ListenerPreset::SmallLimits).try_connect(broker.clean_v5("asks")).await.1.properties;
    assert_eq!(announced.maximum_packet_size, Some(1024));
}

/// A subscription above the listener's maximum QoS is granted that maximum.
///
/// [MQTT-3.2.2-10]
async fn subscription_above_maximum_qos_is_downgraded(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        let mut client =
            broker.with_listener(ListenerPreset::Restricted).connect(broker.clean_session(version, "narrow")).await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let granted = client.subscribe(&topic, qos).await;
            assert_eq!(granted.byte(), qos.min(QoS::AtLeastOnce) as u8, "{granted:?} for {qos:?}");
            publisher.publish(&topic, b"x", QoS::ExactlyOnce).await;
            assert_eq!(client.next_message(HANG_TIMEOUT).await.qos as u8, granted.byte());
        }
    }
}

/// A CONNECT is refused if the listener does not support its will's QoS or RETAIN flag.
///
/// [MQTT-3.2.2-12], [MQTT-3.2.2-13], [MQTT-3.2.2-7]
async fn unsupported_will_is_refused(broker: Broker) {
    let restricted = broker.with_listener(ListenerPreset::Restricted);
    let topic = broker.topic("will");
    for (qos, retain, code) in [
        (QoS::ExactlyOnce, false, ReasonCode::QoSNotSupported),
        (QoS::AtLeastOnce, true, ReasonCode::RetainNotSupported),
    ] {
        let will = Will { retain, ..new_will(topic.clone(), "x", qos) };
        for version in ALL_VERSIONS {
            let connect = with_will(broker.clean_session(version, "dies"), will.clone());
            let bytes = encode_packets(&[Packet::Connect(Box::new(connect))], version);
            let reason = restricted.expect_refusal(version, &bytes).await.map(|connack| connack.reason);
            assert_eq!(reason, (version == Version::V5).then_some(code), "{version:?}");
        }
    }
    restricted
        .connect(with_will(broker.clean_v5("dies"), new_will(topic, "x", QoS::AtLeastOnce)))
        .await
        .disconnect()
        .await;
}

/// Sends a PUBLISH that must close the connection, and returns the reason code of the DISCONNECT if there was one.
async fn publish_until_closed(broker: &Broker, version: Version, message: Publish) -> Option<ReasonCode> {
    let mut client = broker.connect(broker.clean_session(version, "publishes")).await;
    client.send(&Packet::Publish(message)).await.expect("failed to send PUBLISH");
    client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason)
}

/// A PUBLISH above the listener's maximum QoS closes the connection.
///
/// [MQTT-3.2.2-11]
async fn publish_above_maximum_qos_disconnects(broker: Broker) {
    for version in ALL_VERSIONS {
        let message = new_publish(broker.topic("above"), "x", QoS::ExactlyOnce);
        let message = Publish { packet_id: PacketId::new(1), ..message };
        let reason = publish_until_closed(&broker.with_listener(ListenerPreset::Restricted), version, message).await;
        assert_eq!(reason, (version == Version::V5).then_some(ReasonCode::QoSNotSupported));
    }
}

/// A retained PUBLISH closes the connection on a listener without retained messages.
///
/// [MQTT-3.2.2-14]
async fn unsupported_retain_disconnects(broker: Broker) {
    for version in ALL_VERSIONS {
        let message = Publish { retain: true, ..new_publish(broker.topic("kept"), "x", QoS::AtMostOnce) };
        let reason = publish_until_closed(&broker.with_listener(ListenerPreset::Restricted), version, message).await;
        assert_eq!(reason, (version == Version::V5).then_some(ReasonCode::RetainNotSupported));
    }
}

/// A packet of exactly the listener's maximum size is accepted, and one more byte closes the connection.
///
/// [MQTT-3.2.2-15]
async fn oversized_packet_disconnects(broker: Broker) {
    let small = broker.with_listener(ListenerPreset::SmallLimits);
    for version in ALL_VERSIONS {
        // The header takes three bytes, the topic's length two, and 5.0 has a byte for no properties.
        let topic = broker.topic("large");
        let fits = 1024 - 3 - 2 - topic.len() - usize::from(version == Version::V5);
        let mut subscriber = broker.connect(broker.clean_v5("subscriber")).await;
        subscriber.subscribe(&topic, QoS::AtMostOnce).await;
        let message = |len: usize| Publish {
            payload: Bytes::from(vec![b'x'; len]),
            ..new_publish(topic.clone(), "", QoS::AtMostOnce)
        };
        small.connect(broker.clean_session(version, "fits")).await.publish_with(message(fits)).await;
        assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload.len(), fits);
        let reason = publish_until_closed(&small, version, message(fits + 1)).await;
        assert_eq!(reason, (version == Version::V5).then_some(ReasonCode::PacketTooLarge));
    }
}

/// A client with more unfinished QoS 2 publishes than the server's Receive Maximum is disconnected.
///
/// [MQTT-3.3.4-7]
async fn exceeding_receive_maximum_disconnects(broker: Broker) {
    let (mut client, connack) = broker.try_connect(broker.clean_v5("eager")).await;
    let receive_maximum = connack.properties.receive_maximum.expect("missing receive maximum");
    let exactly_once = |number| {
        let message = new_publish(broker.topic("many"), "x", QoS::ExactlyOnce);
        Packet::Publish(Publish { packet_id: PacketId::new(number), ..message })
    };
    for number in 1..=receive_maximum {
        client.send(&exactly_once(number)).await.expect("failed to send PUBLISH");
    }
    for number in 1..=receive_maximum {
        client.pubrec(PacketId::new(number).expect("value is not zero")).await;
    }
    client.ping().await;
    client.send(&exactly_once(receive_maximum + 1)).await.expect("failed to send PUBLISH");
    let reason = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
    assert_eq!(reason, Some(ReasonCode::ReceiveMaximumExceeded));
}
