//! Ordering across connections and nodes (P11).
//!
//! Everything that a client sends before it disconnects is processed, its next connection starts after that, and the
//! last value that subscribers receive is the retained one.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rollcall_proto::packet::{Connect, Disconnect, Packet, Publish, QoS};
use rollcall_proto::properties::DisconnectProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::disconnect_reasons;
use rollcall_testkit::wait::until;

use crate::PROFILE;

/// How long to check that nothing arrives after the last expected message.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

async fn subscribe_on_every_node(cluster: &TestCluster, filter: &str) -> Vec<RawClient> {
    let mut subscribers = Vec::new();
    for (at, node) in cluster.nodes.iter().enumerate() {
        let mut subscriber = RawClient::connect(node.mqtt(), &ClientOptions::v5(format!("listener-{at}"))).await;
        subscriber.subscribe(filter, QoS::AtLeastOnce).await;
        subscribers.push(subscriber);
    }
    subscribers
}

/// Returns the retained payload that a new subscriber on `node` gets.
pub async fn retained_payload(cluster: &TestCluster, node: usize, topic: &str) -> Bytes {
    let mut subscriber =
        RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(format!("asker-{node}"))).await;
    subscriber.subscribe(topic, QoS::AtLeastOnce).await;
    let message = subscriber.next_message(HANG_TIMEOUT).await;
    assert!(message.retain);
    subscriber.disconnect().await;
    message.payload
}

/// Panics unless the last message that each subscriber gets is `expected`.
async fn assert_last_received(subscribers: &mut [RawClient], expected: &[u8]) {
    let receiving = subscribers.iter_mut().map(async |subscriber| {
        subscriber.messages_before(expected).await;
        while let Some(later) = subscriber.try_next_message(QUIET_PERIOD).await {
            if later.payload != expected {
                subscriber.messages_before(expected).await;
            }
        }
    });
    join_all(receiving).await;
}

#[apply(simulated!)]
async fn reconnect_right_after_disconnect_is_not_a_takeover() {
    let cluster = PROFILE.start(3).await;
    let mut subscribers = subscribe_on_every_node(&cluster, "wills/#").await;
    for round in 0..12 {
        let options = ClientOptions::v5("hasty").persistent().will("wills/hasty", b"never");
        let mut hasty = RawClient::connect(cluster.nodes[round % 3].mqtt(), &options).await;
        let disconnect = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
        hasty.send(&Packet::Disconnect(Box::new(disconnect))).await.expect("failed to send");
    }
    for round in 0..6 {
        let options = ClientOptions::v5("brief").persistent();
        let (mut brief, ack) =
            RawClient::try_connect(cluster.nodes[round % 3].mqtt(), &options).await.expect("no CONNACK received");
        assert!(!ack.session_present, "its DISCONNECT ended the session");
        let properties = DisconnectProperties { session_expiry: Some(0), ..DisconnectProperties::default() };
        let disconnect = Disconnect { reason: ReasonCode::Success, properties };
        brief.send(&Packet::Disconnect(Box::new(disconnect))).await.expect("failed to send");
    }
    until("the last connection has ended", HANG_TIMEOUT, || async {
        let session = cluster.nodes[2].api().session("hasty").await.unwrap_or_default();
        if session["online"] == false { Ok(()) } else { Err(session.to_string()) }
    })
    .await;
    drop(
        RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("marker").will("wills/marker", b"marker")).await,
    );
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.messages_before(b"marker").await, [], "a will was published after a DISCONNECT");
    }
    let events = cluster.agreed_events().await;
    for client in ["hasty", "brief"] {
        let reasons = disconnect_reasons(&events, client);
        assert!(reasons.len() >= 5 && reasons.iter().all(|reason| reason == "normal"), "{client}: {reasons:?}");
    }
}

/// Builds the CONNECT of a device whose will is a retained `offline`.
fn connect_packet_with_retained_will(id: &str) -> Connect {
    let mut connect = ClientOptions::v5(id).will("home/device", b"offline").to_packet();
    let will = connect.will.as_mut().expect("missing will");
    will.retain = true;
    will.qos = QoS::AtLeastOnce;
    connect
}

#[apply(simulated!)]
async fn old_will_is_published_before_messages_of_next_connection() {
    let cluster = PROFILE.start(3).await;
    let mut subscribers = subscribe_on_every_node(&cluster, "home/device").await;
    let mut last = None;
    for round in 0..12 {
        if round % 2 == 0 {
            // In even rounds the old connection breaks. In odd rounds it stays open and is taken over.
            drop(last.take());
        }
        let mut next =
            RawClient::connect(cluster.nodes[round % 3].mqtt(), connect_packet_with_retained_will("device")).await;
        let online = format!("online {round}");
        next.retain("home/device", online.as_bytes()).await;
        assert_eq!(retained_payload(&cluster, (round + 1) % 3, "home/device").await, online);
        assert_last_received(&mut subscribers, online.as_bytes()).await;
        last = Some(next);
    }
}

#[apply(simulated!)]
async fn messages_sent_before_disconnect_are_delivered() {
    let cluster = PROFILE.start(3).await;
    let mut subscribers = subscribe_on_every_node(&cluster, "shots/#").await;
    for round in 0..20 {
        let mut client = RawClient::connect(cluster.nodes[round % 3].mqtt(), &ClientOptions::v311("one-shot")).await;
        let kept = Publish { retain: true, ..new_publish(format!("shots/kept/{round}"), "x", QoS::AtMostOnce) };
        client.send(&Packet::Publish(kept)).await.expect("failed to send");
        for _ in 0..4 {
            client
                .send(&Packet::Publish(new_publish("shots/then", "y", QoS::AtMostOnce)))
                .await
                .expect("failed to send");
        }
        let disconnect = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
        client.send(&Packet::Disconnect(Box::new(disconnect))).await.expect("failed to send");
    }
    for subscriber in &mut subscribers {
        let mut topics = Vec::new();
        while let Some(message) =
            subscriber.try_next_message(if topics.len() < 100 { HANG_TIMEOUT } else { QUIET_PERIOD }).await
        {
            topics.push(message.topic.to_string());
        }
        let kept = topics.iter().filter(|topic| topic.starts_with("shots/kept/")).count();
        assert_eq!((kept, topics.len()), (20, 100), "{topics:?}");
    }
}

#[apply(simulated!)]
async fn message_retained_after_suback_is_delivered_once() {
    let cluster = PROFILE.start(3).await;
    for round in 0..PROFILE.size(12, 24) {
        let qos = if round % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let topic = format!("doors/{round}/state");
        let filter = if round % 4 < 2 { topic.clone() } else { format!("doors/{round}/#") };
        let mut publisher = RawClient::connect(cluster.nodes[round % 3].mqtt(), &ClientOptions::v5("publisher")).await;
        let mut subscriber =
            RawClient::connect(cluster.nodes[(round + 1) % 3].mqtt(), &ClientOptions::v5("subscriber")).await;
        subscriber.subscribe(&filter, qos).await;
        publisher.publish_with(Publish { retain: true, ..new_publish(topic, "open", qos) }).await;
        assert!(!subscriber.next_message(HANG_TIMEOUT).await.retain, "a live delivery has no RETAIN flag");
        let again = subscriber.try_next_message(QUIET_PERIOD).await;
        assert!(again.is_none(), "round {round}: {again:?}");
    }
}

#[apply(simulated!)]
async fn concurrent_retained_publishes_end_with_stored_value_for_all_subscribers() {
    let cluster = PROFILE.start(3).await;
    let mut subscribers = subscribe_on_every_node(&cluster, "rivals").await;
    let mut one = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("one")).await;
    let mut other = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("other")).await;
    for round in 0..20 {
        let by_one = format!("one {round}");
        let by_other = format!("other {round}");
        tokio::join!(one.retain("rivals", by_one.as_bytes()), other.retain("rivals", by_other.as_bytes()));
        let kept = retained_payload(&cluster, round % 3, "rivals").await;
        assert_last_received(&mut subscribers, &kept).await;
    }
}
