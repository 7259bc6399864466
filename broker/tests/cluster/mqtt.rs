//! Messages between clients of different nodes and protocol versions.

use bytes::BytesMut;
use rollcall_proto::codec::encode;
use rollcall_proto::packet::{Packet, Publish, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};

use crate::PROFILE;

const ALL_VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];
const QOS_LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

#[apply(simulated!)]
async fn all_versions_interoperate_across_nodes_at_every_qos() {
    let cluster = PROFILE.start(3).await;
    for (i, from) in ALL_VERSIONS.into_iter().enumerate() {
        for (j, to) in ALL_VERSIONS.into_iter().enumerate() {
            let here = cluster.nodes[i].mqtt();
            let there = cluster.nodes[(j + 1) % 3].mqtt();
            let mut publisher = RawClient::connect(here, &ClientOptions::new(from, format!("from-{i}{j}"))).await;
            let mut subscriber = RawClient::connect(there, &ClientOptions::new(to, format!("to-{i}{j}"))).await;
            subscriber.subscribe("any/+/way", QoS::ExactlyOnce).await;
            for qos in QOS_LEVELS {
                publisher.publish("any/old/way", &[0xFF, 0, qos as u8], qos).await;
                let message = subscriber.next_message(HANG_TIMEOUT).await;
                assert_eq!((message.qos, &message.payload[..]), (qos, &[0xFF, 0, qos as u8][..]), "{from:?} to {to:?}");
            }
            subscriber.disconnect().await;
            publisher.disconnect().await;
        }
    }
}

#[apply(simulated!)]
async fn delivery_qos_is_minimum_of_published_and_granted() {
    let cluster = PROFILE.start(3).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    let mut subscriber = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("subscriber")).await;
    for granted in QOS_LEVELS {
        subscriber.subscribe("lower/of/both", granted).await;
        for published in QOS_LEVELS {
            publisher.publish("lower/of/both", b"x", published).await;
            assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.qos, published.min(granted));
        }
    }
}

#[apply(simulated!)]
async fn messages_of_one_publisher_stay_in_order_across_nodes() {
    const MESSAGES: u32 = PROFILE.size(300, 2_000);
    let cluster = PROFILE.start(3).await;
    let mut subscriber = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("subscriber")).await;
    subscriber.subscribe("ordered", QoS::AtLeastOnce).await;
    let node = cluster.nodes[0].mqtt();
    let publishing = tokio::spawn(async move {
        let mut publisher = RawClient::connect(node, &ClientOptions::v5("publisher")).await;
        for number in 0..MESSAGES {
            publisher.publish("ordered", &number.to_be_bytes(), QoS::AtLeastOnce).await;
        }
    });
    for number in 0..MESSAGES {
        assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, number.to_be_bytes()[..]);
    }
    publishing.await.expect("publisher task failed");
}

#[apply(simulated!)]
async fn burst_across_topics_and_shared_subscriptions_stays_in_order() {
    const MESSAGES: usize = 600;
    const TOPICS: [&str; 8] = ["all/a", "all/a", "all/b", "shared", "shared", "all/kept", "all/b", "all/b"];
    let cluster = PROFILE.start(3).await;
    let mut subscribers = Vec::new();
    for number in 0..6 {
        let options = ClientOptions::v5(format!("subscriber-{number}"));
        let mut subscriber = RawClient::connect(cluster.nodes[number % 3].mqtt(), &options).await;
        subscriber.subscribe("all/+", QoS::AtMostOnce).await;
        subscriber.subscribe(&format!("$share/{number}/shared"), QoS::AtMostOnce).await;
        subscribers.push(subscriber);
    }
    let mut burst = BytesMut::new();
    for (number, topic) in (0..MESSAGES).zip(TOPICS.into_iter().cycle()) {
        let retain = topic == "all/kept" && number < MESSAGES / 10;
        let message = Publish { retain, ..new_publish(topic, number.to_string(), QoS::AtMostOnce) };
        encode(&Packet::Publish(message), Version::V5, &mut burst).expect("failed to encode packet");
    }
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.send_raw(&burst).await.expect("failed to send");
    for subscriber in &mut subscribers {
        for number in 0..MESSAGES {
            assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, number.to_string());
        }
    }
}

#[apply(simulated!)]
async fn will_is_published_on_connection_loss_but_not_on_disconnect() {
    let cluster = PROFILE.start(3).await;
    let mut subscriber = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("heir")).await;
    subscriber.subscribe("wills/#", QoS::AtMostOnce).await;
    let node = cluster.nodes[0].mqtt();
    RawClient::connect(node, &ClientOptions::v5("calm").will("wills/calm", b"no")).await.disconnect().await;
    drop(RawClient::connect(node, &ClientOptions::v311("sudden").will("wills/sudden", b"yes")).await);
    let first = subscriber.next_message(HANG_TIMEOUT).await;
    assert_eq!(
        (&*first.topic, &first.payload[..]),
        ("wills/sudden", &b"yes"[..]),
        "only the broken connection's will is published"
    );
    let with_will = RawClient::connect(node, &ClientOptions::v5("asked").will("wills/asked", b"too")).await;
    with_will.disconnect_with(ReasonCode::DisconnectWithWill).await;
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.topic, "wills/asked");
}

#[apply(simulated!)]
async fn persistent_session_keeps_subscriptions_on_another_node() {
    let cluster = PROFILE.start(3).await;
    for (version, id) in [(Version::V5, "moves-5"), (Version::V311, "moves-311")] {
        let options = ClientOptions::new(version, id).persistent();
        let mut first = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
        first.subscribe(&format!("moves/{id}"), QoS::AtLeastOnce).await;
        first.disconnect().await;
        let (mut second, ack) =
            RawClient::try_connect(cluster.nodes[1].mqtt(), &options).await.expect("no CONNACK received");
        assert!(ack.session_present, "{id} finds its session");
        let mut publisher = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("publisher")).await;
        publisher.publish(&format!("moves/{id}"), b"here", QoS::AtLeastOnce).await;
        assert_eq!(second.next_message(HANG_TIMEOUT).await.payload, "here");
        second.disconnect().await;
        let clean = ClientOptions::new(version, id);
        let (third, ack) = RawClient::try_connect(cluster.nodes[2].mqtt(), &clean).await.expect("no CONNACK received");
        assert!(!ack.session_present, "a clean start finds nothing");
        third.disconnect().await;
    }
}

#[apply(simulated!)]
async fn publish_to_events_topic_is_refused_and_not_delivered() {
    let cluster = PROFILE.start(3).await;
    let mut watcher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("watcher")).await;
    watcher.subscribe("$events/client_connected", QoS::AtMostOnce).await;
    let forged = b"{\"clientid\":\"ghost\"}";
    let mut forger = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("forger")).await;
    assert!(!forger.try_publish("$events/client_connected", forged).await);
    forger.publish("$events/client_connected", forged, QoS::AtMostOnce).await;
    let after = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("after-the-forger")).await;
    loop {
        let payload = watcher.next_message(HANG_TIMEOUT).await.payload;
        let payload = String::from_utf8_lossy(&payload).into_owned();
        assert!(!payload.contains("ghost"), "a forged event was delivered: {payload}");
        if payload.contains("after-the-forger") {
            break;
        }
    }
    after.disconnect().await;
}
