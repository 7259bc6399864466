//! Will messages: when they are published, and with which flags and properties.

use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use rollcall_proto::packet::{Connect, Publish, QoS, SubscribeOptions, Version, Will};
use rollcall_proto::properties::{SubscribeProperties, UserProperties, WillProperties};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient};
use tokio::time::Instant;

use crate::broker::{ALL_VERSIONS, Broker, STRICT_VERSIONS};

crate::cases![
    will_is_published_on_connection_loss,
    will_retain_flag_is_honored,
    disconnect_discards_will,
    will_is_published_once,
    no_will_publishes_nothing,
    disconnect_with_will_publishes_will,
    protocol_error_publishes_will,
    reconnect_cancels_delayed_will,
    will_waits_for_delay_or_session_end,
    will_properties_are_forwarded,
];

pub fn new_will(topic: impl Into<ByteString>, payload: &'static str, qos: QoS) -> Will {
    let payload = Bytes::from_static(payload.as_bytes());
    Will { topic: topic.into(), payload, qos, retain: false, properties: WillProperties::default() }
}

pub fn with_will(connect: Connect, will: Will) -> Connect {
    Connect { will: Some(will), ..connect }
}

fn with_delay(seconds: u32, will: Will) -> Will {
    let properties = WillProperties { delay_interval: Some(seconds), ..WillProperties::default() };
    Will { properties, ..will }
}

/// Connects a subscriber to this case's wills, with Retain As Published.
async fn subscribe_to_wills(broker: &Broker) -> RawClient {
    let mut subscriber = broker.connect(broker.clean_v5("heir")).await;
    let options = SubscribeOptions { qos: QoS::ExactlyOnce, retain_as_published: true, ..Default::default() };
    subscriber.subscribe_with(&[(&broker.topic("will/#"), options)], SubscribeProperties::default()).await;
    subscriber
}

/// Drops one more client with a will as a marker, and returns the wills that arrive before it.
async fn wills_before_marker(broker: &Broker, subscriber: &mut RawClient) -> Vec<Publish> {
    let last = with_will(broker.clean_v5("last"), new_will(broker.topic("will/last"), "last", QoS::AtLeastOnce));
    drop(broker.connect(last).await);
    subscriber.messages_before(b"last").await
}

/// A broken connection's will is published with its topic, QoS and payload.
///
/// [MQTT-3.1.2-7], [MQTT-3.1.2-8], [MQTT-3.1.2-9], [MQTT-3.1.2-12], [MQTT-3.1.2-8/3.1.1], [MQTT-3.1.2-9/3.1.1],
/// [MQTT-3.1.2-14/3.1.1]
async fn will_is_published_on_connection_loss(broker: Broker) {
    let mut subscriber = subscribe_to_wills(&broker).await;
    for version in ALL_VERSIONS {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let topic = broker.topic(&format!("will/{}/{qos:?}", version.name()));
            let client = broker
                .connect(with_will(broker.clean_session(version, "dies"), new_will(topic.clone(), "x", qos)))
                .await;
            drop(client);
            let message = subscriber.next_message(HANG_TIMEOUT).await;
            assert_eq!((message.topic, message.qos, &message.payload[..]), (topic, qos, &b"x"[..]), "{version:?}");
        }
    }
}

/// A will is retained only if its RETAIN flag is set.
///
/// [MQTT-3.1.2-14], [MQTT-3.1.2-15], [MQTT-3.1.2-16/3.1.1], [MQTT-3.1.2-17/3.1.1]
async fn will_retain_flag_is_honored(broker: Broker) {
    let mut subscriber = subscribe_to_wills(&broker).await;
    for version in ALL_VERSIONS {
        let topics = [false, true].map(|retain| broker.topic(&format!("will/{}/{retain}", version.name())));
        for (topic, retain) in topics.iter().zip([false, true]) {
            let will = Will { retain, ..new_will(topic.clone(), "left", QoS::AtLeastOnce) };
            drop(broker.connect(with_will(broker.clean_session(version, "dies"), will)).await);
            assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.retain, retain, "{version:?}");
        }
        let mut late = broker.connect(broker.clean_v5("late")).await;
        for topic in &topics {
            late.subscribe(topic, QoS::AtLeastOnce).await;
        }
        let message = late.next_message(HANG_TIMEOUT).await;
        assert_eq!((&message.topic, message.retain), (&topics[1], true), "{version:?}");
        late.disconnect().await;
    }
}

/// A normal DISCONNECT discards the will.
///
/// [MQTT-3.1.2-10], [MQTT-3.14.4-3], [MQTT-3.1.2-10/3.1.1], [MQTT-3.14.4-3/3.1.1]
async fn disconnect_discards_will(broker: Broker) {
    let mut subscriber = subscribe_to_wills(&broker).await;
    for version in ALL_VERSIONS {
        for connect in [broker.clean_session(version, "calm"), broker.persistent_session(version, "stays")] {
            let will = new_will(broker.topic("will/calm"), "no", QoS::AtLeastOnce);
            broker.connect(with_will(connect, will)).await.disconnect().await;
        }
    }
    assert_eq!(wills_before_marker(&broker, &mut subscriber).await, []);
}

/// A published will is removed from its session, so later connections do not publish it again.
///
/// [MQTT-3.1.2-10], [MQTT-3.1.2-10/3.1.1], [MQTT-3.1.2-12/3.1.1]
async fn will_is_published_once(broker: Broker) {
    let mut subscriber = subscribe_to_wills(&broker).await;
    for version in STRICT_VERSIONS {
        let persistent = broker.persistent_session(version, &format!("stays{}", version.level()));
        drop(
            broker
                .connect(with_will(persistent.clone(), new_will(broker.topic("will/once"), "x", QoS::AtLeastOnce)))
                .await,
        );
        assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, "x");
        // The session continues without a will.
        drop(broker.connect(persistent.clone()).await);
        let mut client = broker.connect(persistent).await;
        client.ping().await;
        assert_eq!(wills_before_marker(&broker, &mut subscriber).await, [], "{version:?}");
    }
}

/// A broken connection without a will publishes nothing.
///
/// [MQTT-3.1.2-12/3.1.1]
async fn no_will_publishes_nothing(broker: Broker) {
    let mut everything = broker.connect(broker.clean_v5("everything")).await;
    everything.subscribe(&broker.topic("#"), QoS::AtLeastOnce).await;
    for version in ALL_VERSIONS {
        let mut client = broker.connect(broker.clean_session(version, "dies")).await;
        client.subscribe(&broker.topic("own"), QoS::AtLeastOnce).await;
        drop(client);
    }
    assert_eq!(wills_before_marker(&broker, &mut everything).await, []);
}

/// A DISCONNECT with the reason Disconnect with Will Message publishes the will.
///
/// [MQTT-3.1.2-8]
async fn disconnect_with_will_publishes_will(broker: Broker) {
    let mut subscriber = subscribe_to_wills(&broker).await;
    let connect = with_will(broker.clean_v5("asks"), new_will(broker.topic("will/asked"), "x", QoS::AtLeastOnce));
    broker.connect(connect).await.disconnect_with(ReasonCode::DisconnectWithWill).await;
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.topic, broker.topic("will/asked"));
}

/// The will is published when the server closes a connection for an invalid packet.
///
/// [MQTT-3.1.2-8], [MQTT-3.1.2-8/3.1.1]
async fn protocol_error_publishes_will(broker: Broker) {
    let mut subscriber = subscribe_to_wills(&broker).await;
    for version in ALL_VERSIONS {
        let topic = broker.topic(&format!("will/{}", version.name()));
        let clumsy = with_will(broker.clean_session(version, "clumsy"), new_will(topic.clone(), "x", QoS::AtLeastOnce));
        let mut client = broker.connect(clumsy).await;
        client.send_raw(&[0x00, 0x00]).await.expect("failed to send bytes");
        client.wait_for_close(HANG_TIMEOUT).await;
        assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.topic, topic);
    }
}

/// Resuming the session within the Will Delay Interval cancels the will.
///
/// [MQTT-3.1.3-9], [MQTT-3.1.2-8]
async fn reconnect_cancels_delayed_will(broker: Broker) {
    let mut subscriber = subscribe_to_wills(&broker).await;
    let delayed = |name| with_delay(4, new_will(broker.topic("will/delayed"), name, QoS::AtLeastOnce));
    let persistent = broker.persistent_session(Version::V5, "back");
    drop(broker.connect(with_will(persistent.clone(), delayed("no"))).await);
    let mut back = broker.connect(persistent).await;
    back.ping().await;
    // This will is due after the cancelled one would have been.
    drop(broker.connect(with_will(broker.persistent_session(Version::V5, "gone"), delayed("yes"))).await);
    assert_eq!(subscriber.messages_before(b"yes").await, []);
}

/// A delayed will is published after its delay or when its session ends, whichever is first.
///
/// [MQTT-3.1.2-8]
async fn will_waits_for_delay_or_session_end(broker: Broker) {
    // One second of log time, whose clock runs at most one per cent fast.
    const MIN_DELAY: Duration = Duration::from_millis(990);
    let mut subscriber = subscribe_to_wills(&broker).await;
    let short = with_delay(3_600, new_will(broker.topic("will/short"), "x", QoS::AtLeastOnce));
    drop(broker.connect(with_will(broker.clean_v5("short"), short)).await);
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.topic, broker.topic("will/short"), "no session to wait for");
    let long = with_delay(1, new_will(broker.topic("will/long"), "x", QoS::AtLeastOnce));
    let client = broker.connect(with_will(broker.persistent_session(Version::V5, "long"), long)).await;
    let died = Instant::now();
    drop(client);
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.topic, broker.topic("will/long"));
    assert!(died.elapsed() >= MIN_DELAY, "published after {:?}", died.elapsed());
}

/// Subscribers get a will's properties unchanged, with the user properties in order.
///
/// [MQTT-3.1.3-10]
async fn will_properties_are_forwarded(broker: Broker) {
    let mut subscriber = subscribe_to_wills(&broker).await;
    let user = UserProperties::from([("b", "2"), ("a", "1"), ("b", "2"), ("", "")]);
    let properties = WillProperties {
        payload_format: Some(true),
        content_type: Some("text/plain".into()),
        response_topic: Some("reply".into()),
        correlation_data: Some(Bytes::from_static(&[0, 255])),
        user: user.clone(),
        ..WillProperties::default()
    };
    let will = Will { properties, ..new_will(broker.topic("will/properties"), "x", QoS::AtMostOnce) };
    drop(broker.connect(with_will(broker.clean_v5("dies"), will)).await);
    let properties = *subscriber.next_message(HANG_TIMEOUT).await.properties.expect("missing properties");
    assert_eq!(properties.user, user);
    assert_eq!(properties.payload_format, Some(true));
    assert_eq!(properties.content_type.as_deref(), Some("text/plain"));
    assert_eq!(properties.response_topic.as_deref(), Some("reply"));
    assert_eq!(properties.correlation_data.as_deref(), Some(&[0, 255][..]));
}
