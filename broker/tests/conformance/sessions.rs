//! Session state across connections: Clean Start, Session Present and session expiry.

use rollcall_proto::packet::{ConnAck, Connect, Packet, QoS, Version};
use rollcall_proto::properties::DisconnectProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient};

use crate::broker::{ALL_VERSIONS, Broker, STRICT_VERSIONS};

crate::cases![
    session_survives_reconnect,
    clean_start_discards_session,
    new_session_is_not_present,
    offline_session_queues_messages,
    session_without_expiry_ends_on_disconnect,
    disconnect_can_change_session_expiry,
    every_matching_session_gets_message,
];

/// Connects, subscribes at QoS 2 and disconnects.
pub async fn create_offline_session(broker: &Broker, connect: &Connect, filter: &str) {
    let mut client = broker.connect(connect.clone()).await;
    client.subscribe(filter, QoS::ExactlyOnce).await;
    client.disconnect().await;
}

/// Reconnects, and asserts that the session is present.
pub async fn resume_session(broker: &Broker, connect: &Connect) -> RawClient {
    let (client, connack) = broker.try_connect(connect.clone()).await;
    // 3.1 has no such flag.
    let present = connack.session_present || connect.version == Version::V31;
    assert_eq!((connack.reason, present), (ReasonCode::Success, true), "{}", connect.client_id);
    client
}

/// A persistent session keeps its subscription across closed and broken connections.
///
/// [MQTT-3.1.2-5], [MQTT-3.1.2-23], [MQTT-3.1.3-2], [MQTT-3.2.2-3], [MQTT-3.1.2-4/3.1.1], [MQTT-3.1.3-2/3.1.1],
/// [MQTT-3.2.2-2/3.1.1], [MQTT-4.1.0-1/3.1.1]
async fn session_survives_reconnect(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        let persistent = broker.persistent_session(version, "stays");
        create_offline_session(&broker, &persistent, &topic).await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for broken in [false, true] {
            let mut client = resume_session(&broker, &persistent).await;
            publisher.publish(&topic, b"live", QoS::AtMostOnce).await;
            assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "live", "the subscription is kept");
            if broken { drop(client) } else { client.disconnect().await }
        }
        let mut client = resume_session(&broker, &persistent).await;
        client.unsubscribe(&topic).await;
        client.disconnect().await;
        // Discard the session, because the next version uses the same client id.
        broker.connect(broker.clean_session(version, "stays")).await.disconnect().await;
    }
}

/// Clean Start discards the subscriptions and queued messages of an existing session.
///
/// [MQTT-3.1.2-4], [MQTT-3.1.4-4], [MQTT-3.2.2-2], [MQTT-3.1.2-6/3.1.1], [MQTT-3.1.4-3/3.1.1], [MQTT-3.2.2-1/3.1.1]
async fn clean_start_discards_session(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        let end = broker.topic("end");
        let persistent = broker.persistent_session(version, "stays");
        create_offline_session(&broker, &persistent, &topic).await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        publisher.publish(&topic, b"waits in vain", QoS::AtLeastOnce).await;
        let clean = Connect { clean_start: true, ..persistent.clone() };
        let (mut client, ConnAck { session_present, .. }) = broker.try_connect(clean).await;
        assert!(!session_present, "{version:?}");
        client.subscribe(&end, QoS::AtLeastOnce).await;
        publisher.publish(&topic, b"for nobody", QoS::AtLeastOnce).await;
        publisher.publish(&end, b"end", QoS::AtLeastOnce).await;
        assert_eq!(client.messages_before(b"end").await, [], "{version:?}");
        client.disconnect().await;
    }
}

/// Session Present is false for a new persistent session, and true when it is resumed.
///
/// [MQTT-3.1.2-6], [MQTT-3.2.2-3], [MQTT-3.1.2-4/3.1.1], [MQTT-3.2.2-3/3.1.1]
async fn new_session_is_not_present(broker: Broker) {
    for version in STRICT_VERSIONS {
        let persistent = broker.persistent_session(version, &format!("new{}", version.level()));
        let (client, connack) = broker.try_connect(persistent.clone()).await;
        assert_eq!((connack.reason, connack.session_present), (ReasonCode::Success, false), "{version:?}");
        client.disconnect().await;
        resume_session(&broker, &persistent).await.disconnect().await;
    }
}

/// An offline session gets its QoS 1 and 2 messages when it is resumed.
///
/// [MQTT-4.5.0-1], [MQTT-3.1.2-5/3.1.1], [MQTT-4.5.0-1/3.1.1]
async fn offline_session_queues_messages(broker: Broker) {
    for version in ALL_VERSIONS {
        let topic = broker.topic(version.name());
        let persistent = broker.persistent_session(version, &format!("stays{}", version.level()));
        create_offline_session(&broker, &persistent, &topic).await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for (payload, qos) in [("1", QoS::AtLeastOnce), ("2", QoS::ExactlyOnce), ("end", QoS::AtLeastOnce)] {
            publisher.publish(&topic, payload.as_bytes(), qos).await;
        }
        let received = resume_session(&broker, &persistent).await.messages_before(b"end").await;
        let received: Vec<_> = received.into_iter().map(|message| (message.qos, message.payload)).collect();
        assert_eq!(received, [(QoS::AtLeastOnce, "1".into()), (QoS::ExactlyOnce, "2".into())], "{version:?}");
    }
}

/// A session with an expiry of 0, or a clean 3.1.1 session, ends with its connection.
///
/// [MQTT-3.1.2-23], [MQTT-4.1.0-2], [MQTT-3.1.2-6/3.1.1]
async fn session_without_expiry_ends_on_disconnect(broker: Broker) {
    for (version, session_expiry) in [(Version::V5, None), (Version::V5, Some(0)), (Version::V311, None)] {
        let mut ends = broker.clean_session(version, "ends");
        ends.properties.session_expiry = session_expiry;
        create_offline_session(&broker, &ends, &broker.topic("ends")).await;
        let (client, connack) = broker.try_connect(Connect { clean_start: false, ..ends }).await;
        assert!(!connack.session_present, "{version:?} {session_expiry:?}");
        client.disconnect().await;
        broker.connect(broker.clean_session(version, "ends")).await.disconnect().await;
    }
}

/// A DISCONNECT can change the session expiry, unless that was 0 in the CONNECT.
///
/// [MQTT-3.1.2-23], [MQTT-4.1.0-2]
async fn disconnect_can_change_session_expiry(broker: Broker) {
    let disconnect = |session_expiry| {
        let properties = DisconnectProperties { session_expiry: Some(session_expiry), ..Default::default() };
        Packet::Disconnect(Box::new(rollcall_proto::packet::Disconnect { reason: ReasonCode::Success, properties }))
    };
    let persistent = broker.persistent_session(Version::V5, "stays");
    for (session_expiry, present) in [(7200, true), (0, false)] {
        let mut client = broker.connect(persistent.clone()).await;
        client.send(&disconnect(session_expiry)).await.expect("failed to send DISCONNECT");
        assert_eq!(client.wait_for_close(HANG_TIMEOUT).await, None);
        let (client, connack) = broker.try_connect(persistent.clone()).await;
        assert_eq!(connack.session_present, present, "after requesting {session_expiry} seconds");
        client.disconnect().await;
    }
    // A session whose expiry was 0 at CONNECT cannot be extended at DISCONNECT.
    let mut client = broker.connect(broker.clean_v5("ends")).await;
    client.send(&disconnect(10)).await.expect("failed to send DISCONNECT");
    let reason = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
    assert_eq!(reason, Some(ReasonCode::ProtocolError));
}

/// A message reaches every session with a matching filter, and no other.
///
/// [MQTT-4.5.0-1], [MQTT-4.5.0-1/3.1.1]
async fn every_matching_session_gets_message(broker: Broker) {
    let mut live = Vec::new();
    for version in ALL_VERSIONS {
        for (name, filter) in [("name", "to/all"), ("plus", "to/+"), ("hash", "#"), ("other", "to/none")] {
            let connect = broker.clean_session(version, &format!("{name}{}", version.level()));
            let mut client = broker.connect(connect).await;
            client.subscribe(&broker.topic(filter), QoS::AtLeastOnce).await;
            client.subscribe(&broker.topic("end"), QoS::AtLeastOnce).await;
            live.push((name, client));
        }
    }
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    publisher.publish(&broker.topic("to/all"), b"all", QoS::AtLeastOnce).await;
    publisher.publish(&broker.topic("end"), b"end", QoS::AtLeastOnce).await;
    for (name, client) in &mut live {
        let received = client.messages_before(b"end").await.len();
        assert_eq!(received, usize::from(*name != "other"), "{name} {:?}", client.version());
    }
}
