//! Message expiry and session expiry.

use rollcall_proto::packet::{Connect, Packet, PacketId, Publish, QoS, Version};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, ack, new_publish};
use tokio::time::Instant;

use crate::broker::Broker;
use crate::sessions::{create_offline_session, resume_session};

crate::cases![
    queued_message_expiry_counts_down,
    retained_message_expires,
    in_flight_message_does_not_expire,
    inbound_qos_2_completes_after_expiry,
    expired_session_is_discarded,
    connected_session_does_not_expire,
];

/// An expiry that passes during a case, but leaves a busy machine enough time for the steps before it.
const SHORT_EXPIRY_SECS: u32 = 4;
/// An expiry that does not pass during a case.
const LONG_EXPIRY_SECS: u32 = 1_000;

fn expiring_message(topic: &str, payload: &str, qos: QoS, seconds: u32) -> Publish {
    let properties = PublishProperties { message_expiry: Some(seconds), ..PublishProperties::default() };
    Publish { properties: Some(Box::new(properties)), ..new_publish(topic, payload, qos) }
}

/// Waits until more than [`SHORT_EXPIRY_SECS`] have passed on the broker's clock, using a delayed will as the timer.
async fn wait_past_short_expiry(broker: &Broker) {
    let topic = broker.topic("timer");
    let mut watcher = broker.connect(broker.clean_v5("watcher")).await;
    watcher.subscribe(&topic, QoS::AtMostOnce).await;
    let timer =
        ClientOptions::v5(broker.client_id("timer")).persistent().will(&topic, b"").will_delay(SHORT_EXPIRY_SECS + 1);
    drop(broker.connect(&timer).await);
    watcher.next_message(HANG_TIMEOUT).await;
}

fn remaining_expiry(message: &Publish) -> Option<u32> {
    message.properties.as_ref().and_then(|properties| properties.message_expiry)
}

/// A queued message is dropped once it expires, and otherwise arrives with its remaining expiry.
///
/// [MQTT-3.3.2-5], [MQTT-3.3.2-6]
async fn queued_message_expiry_counts_down(broker: Broker) {
    let topic = broker.topic("expires");
    let v5 = broker.persistent_session(Version::V5, "v5");
    let v311 = broker.persistent_session(Version::V311, "v311");
    for persistent in [&v5, &v311] {
        create_offline_session(&broker, persistent, &topic).await;
    }
    let mut live = broker.connect(broker.clean_v5("live")).await;
    live.subscribe(&topic, QoS::ExactlyOnce).await;
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    let published = Instant::now();
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        publisher.publish_with(expiring_message(&topic, "short", qos, SHORT_EXPIRY_SECS)).await;
        publisher.publish_with(expiring_message(&topic, "long", qos, LONG_EXPIRY_SECS)).await;
    }
    publisher.publish_with(new_publish(topic.clone(), "end", QoS::AtLeastOnce)).await;
    assert_eq!(live.messages_before(b"end").await.len(), 4, "an online subscriber gets all messages");
    wait_past_short_expiry(&broker).await;
    for persistent in [&v5, &v311] {
        let received = resume_session(&broker, persistent).await.messages_before(b"end").await;
        assert!(received.iter().all(|message| message.payload == "long"), "{received:?}");
        assert_eq!(received.len(), 2);
        for message in received.iter().filter(|_| persistent.version == Version::V5) {
            let waited = published.elapsed().as_secs() as u32;
            let left = remaining_expiry(message).expect("missing message expiry");
            assert!(
                (LONG_EXPIRY_SECS - waited - 1..LONG_EXPIRY_SECS).contains(&left),
                "{left} of {LONG_EXPIRY_SECS} seconds after {waited}"
            );
        }
    }
}

/// A retained message is dropped once it expires, and otherwise arrives with its remaining expiry.
///
/// [MQTT-3.3.2-5], [MQTT-3.3.2-6]
async fn retained_message_expires(broker: Broker) {
    let [short, long, end] = ["short", "long", "z"].map(|rest| broker.topic(rest));
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    for (topic, seconds) in [(&short, SHORT_EXPIRY_SECS), (&long, LONG_EXPIRY_SECS), (&end, LONG_EXPIRY_SECS)] {
        let payload = if topic == &end { "end" } else { "x" };
        let message = Publish { retain: true, ..expiring_message(topic, payload, QoS::AtLeastOnce, seconds) };
        publisher.publish_with(message).await;
    }
    wait_past_short_expiry(&broker).await;
    let mut client = broker.connect(broker.clean_v5("client")).await;
    for topic in [&short, &long, &end] {
        client.subscribe(topic, QoS::AtMostOnce).await;
    }
    let received = client.messages_before(b"end").await;
    let [message] = &received[..] else { panic!("{received:?}") };
    assert_eq!(message.topic, long);
    assert!(remaining_expiry(message).is_some_and(|left| left < LONG_EXPIRY_SECS), "{message:?}");
}

/// A QoS 2 message that was already sent is resent after a reconnect, even past its expiry.
///
/// [MQTT-4.3.3-7]
async fn in_flight_message_does_not_expire(broker: Broker) {
    let topic = broker.topic("sent");
    let persistent = broker.persistent_session(Version::V5, "stays");
    create_offline_session(&broker, &persistent, &topic).await;
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    publisher.publish_with(expiring_message(&topic, "sent", QoS::ExactlyOnce, SHORT_EXPIRY_SECS)).await;
    let mut client = resume_session(&broker, &persistent).await;
    let id = client.next_message_without_ack().await.packet_id;
    wait_past_short_expiry(&broker).await;
    // The client reconnects and acknowledges the message after it would have expired.
    client.ping().await;
    drop(client);
    let mut client = resume_session(&broker, &persistent).await;
    let again = client.next_message_without_ack().await;
    assert_eq!((again.packet_id, &again.payload[..], again.dup), (id, &b"sent"[..], true));
    let id = id.expect("missing packet id");
    client.send(&Packet::PubRec(ack(id))).await.expect("failed to send PUBREC");
    client.pubrel(id).await;
    client.send(&Packet::PubComp(ack(id))).await.expect("failed to send PUBCOMP");
    client.disconnect().await;
}

/// A client's QoS 2 exchange completes although the message has expired meanwhile.
///
/// [MQTT-4.3.3-13]
async fn inbound_qos_2_completes_after_expiry(broker: Broker) {
    let topic = broker.topic("exchange");
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        let mut publisher = broker.connect(connect).await;
        let id = PacketId::new(9).expect("value is not zero");
        let message =
            Publish { packet_id: Some(id), ..expiring_message(&topic, "x", QoS::ExactlyOnce, SHORT_EXPIRY_SECS) };
        publisher.send(&Packet::Publish(message.clone())).await.expect("failed to send PUBLISH");
        publisher.pubrec(id).await;
        wait_past_short_expiry(&broker).await;
        publisher.send(&Packet::Publish(Publish { dup: true, ..message })).await.expect("failed to resend PUBLISH");
        publisher.pubrec(id).await;
        publisher.send(&Packet::PubRel(ack(id))).await.expect("failed to send PUBREL");
        assert_eq!(publisher.pubcomp(id).await.reason, ReasonCode::Success);
    }
}

fn with_session_expiry(connect: Connect, seconds: u32) -> Connect {
    let mut connect = connect;
    connect.properties.session_expiry = Some(seconds);
    connect
}

async fn is_session_present(broker: &Broker, connect: Connect) -> bool {
    let (client, connack) = broker.try_connect(connect).await;
    client.disconnect().await;
    connack.session_present
}

/// A session is gone after its expiry interval, whether its connection was closed or broken.
///
/// [MQTT-3.1.2-23], [MQTT-4.1.0-2]
async fn expired_session_is_discarded(broker: Broker) {
    let short = with_session_expiry(broker.persistent_session(Version::V5, "short"), SHORT_EXPIRY_SECS);
    let broken = with_session_expiry(broker.persistent_session(Version::V5, "broken"), SHORT_EXPIRY_SECS);
    let long = with_session_expiry(broker.persistent_session(Version::V5, "long"), LONG_EXPIRY_SECS);
    for persistent in [&short, &long] {
        create_offline_session(&broker, persistent, &broker.topic("session")).await;
    }
    drop(broker.connect(broken.clone()).await);
    assert!(is_session_present(&broker, long.clone()).await);
    wait_past_short_expiry(&broker).await;
    assert!(!is_session_present(&broker, short).await, "the session has expired");
    assert!(!is_session_present(&broker, broken).await, "the session of a broken connection has expired too");
    assert!(is_session_present(&broker, long).await);
}

/// A session outlasts its expiry interval while its client is connected.
///
/// [MQTT-4.1.0-1], [MQTT-4.1.0-2/3.1.1]
async fn connected_session_does_not_expire(broker: Broker) {
    let topic = broker.topic("lasts");
    let mut clients: Vec<RawClient> = Vec::new();
    for connect in [
        broker.clean_v5("none"),
        with_session_expiry(broker.persistent_session(Version::V5, "short"), SHORT_EXPIRY_SECS),
        broker.clean_session(Version::V311, "clean"),
    ] {
        let mut client = broker.connect(connect).await;
        client.subscribe(&topic, QoS::AtLeastOnce).await;
        clients.push(client);
    }
    wait_past_short_expiry(&broker).await;
    broker.connect(broker.clean_v5("publisher")).await.publish(&topic, b"still", QoS::AtLeastOnce).await;
    for client in &mut clients {
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "still");
    }
}
