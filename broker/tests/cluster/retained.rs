//! Retained messages are stored by a majority and visible to any subscriber on any node after the PUBACK (P3).

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use rollcall_proto::packet::{Packet, Publish, QoS, RetainHandling, SubscribeOptions, Version};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received, new_publish};
use serde_json::{Value, json};

use crate::PROFILE;

/// How long to check that no further packet arrives.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

fn retained_message(topic: &str, payload: &str) -> Publish {
    Publish { retain: true, ..new_publish(topic, payload, QoS::AtLeastOnce) }
}

async fn assert_no_packet(client: &mut RawClient) {
    match client.receive(QUIET_PERIOD).await {
        Received::TimedOut => {}
        other => panic!("unexpected {other:?}"),
    }
}

#[apply(simulated!)]
async fn subscriber_on_any_node_gets_retained_message_after_puback() {
    let cluster = PROFILE.start(3).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    for round in 0..PROFILE.size(21, 60) {
        let topic = format!("state/{}", round % 7);
        let payload = round.to_string();
        publisher.retain(&topic, payload.as_bytes()).await;
        let version = [Version::V31, Version::V311, Version::V5][round % 3];
        let subscriber = ClientOptions::new(version, format!("subscriber-{round}"));
        let mut subscriber = RawClient::connect(cluster.nodes[round % 3].mqtt(), &subscriber).await;
        subscriber.subscribe(&topic, QoS::AtLeastOnce).await;
        let message = subscriber.next_message(HANG_TIMEOUT).await;
        assert_eq!((&message.payload[..], message.retain), (payload.as_bytes(), true));
        subscriber.disconnect().await;
    }
}

#[apply(simulated!)]
async fn retained_messages_survive_restart_and_match_wildcards_until_deleted() {
    const TOPICS: usize = 200;
    let mut cluster = PROFILE.start(3).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher
        .publish_all((0..TOPICS).map(|number| retained_message(&format!("kept/{number}/state"), &number.to_string())))
        .await;
    publisher.retain("kept/0/state", b"").await;
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    // A persistent session gets them through its inbox, a clean one directly.
    for (node, options) in [(1, ClientOptions::v5("clean")), (2, ClientOptions::v311("durable").persistent())] {
        let mut subscriber = RawClient::connect(cluster.nodes[node].mqtt(), &options).await;
        subscriber.subscribe("kept/+/state", QoS::AtLeastOnce).await;
        let mut found = Vec::new();
        for _ in 1..TOPICS {
            let message = subscriber.next_message(HANG_TIMEOUT).await;
            assert!(message.retain);
            let payload = String::from_utf8(message.payload.to_vec()).expect("invalid UTF-8");
            assert_eq!(&*message.topic, format!("kept/{payload}/state"));
            found.push(payload.parse::<usize>().expect("expected a number"));
        }
        found.sort_unstable();
        assert_eq!(found, (1..TOPICS).collect::<Vec<_>>());
        assert_no_packet(&mut subscriber).await;
    }
}

#[apply(simulated!)]
async fn persistent_session_gets_more_retained_messages_than_inbox_holds() {
    const TOPICS: usize = 600;
    let cluster = PROFILE.start_with(3, &["inbox.max_messages=50"]).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish_all((0..TOPICS).map(|number| retained_message(&format!("many/{number}"), "kept"))).await;
    let options = ClientOptions::v311("durable").persistent();
    let mut subscriber = RawClient::connect(cluster.nodes[1].mqtt(), &options).await;
    subscriber.subscribe("many/+", QoS::AtLeastOnce).await;
    let mut found = Vec::new();
    while let Some(message) =
        subscriber.try_next_message(if found.len() < TOPICS { HANG_TIMEOUT } else { QUIET_PERIOD }).await
    {
        found.push(message.topic.to_string());
    }
    let received = found.len();
    found.sort_unstable();
    found.dedup();
    assert_eq!((received, found.len()), (TOPICS, TOPICS), "each message arrives once");
}

#[apply(simulated!)]
async fn retain_handling_option_controls_retained_delivery() {
    let cluster = PROFILE.start(3).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.retain("wanted", b"now").await;
    let mut subscriber = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("subscriber")).await;
    let options = |retain_handling| SubscribeOptions { qos: QoS::AtLeastOnce, retain_handling, ..Default::default() };
    subscriber.subscribe_with(&[("wanted", options(RetainHandling::DoNotSend))], SubscribeProperties::default()).await;
    assert_no_packet(&mut subscriber).await;
    subscriber.subscribe_with(&[("wanted", options(RetainHandling::SendIfNew))], SubscribeProperties::default()).await;
    assert_no_packet(&mut subscriber).await;
    subscriber.subscribe_with(&[("wanted", options(RetainHandling::Send))], SubscribeProperties::default()).await;
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, "now");
    subscriber.subscribe_with(&[("+", options(RetainHandling::SendIfNew))], SubscribeProperties::default()).await;
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, "now");
    assert_no_packet(&mut subscriber).await;
}

#[apply(simulated!)]
async fn later_message_does_not_overtake_retained_message() {
    let cluster = PROFILE.start(3).await;
    let mut subscriber = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("subscriber")).await;
    subscriber.subscribe("order", QoS::AtMostOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    for number in 0..100_u32 {
        let publish = Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: number % 10 == 0,
            topic: "order".into(),
            packet_id: None,
            properties: None,
            payload: Bytes::copy_from_slice(&number.to_be_bytes()),
        };
        publisher.send(&Packet::Publish(publish)).await.expect("failed to send PUBLISH");
    }
    for number in 0..100_u32 {
        let message = subscriber.next_message(HANG_TIMEOUT).await;
        assert_eq!(message.payload, number.to_be_bytes()[..]);
        assert!(!message.retain, "a live message keeps RETAIN only with Retain As Published [MQTT-3.3.1-12]");
    }
}

#[apply(simulated!)]
async fn api_lists_retained_messages_in_order_and_deletes_by_filter() {
    const TOPICS: usize = 300;
    let cluster = PROFILE.start(3).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    let mut expected: Vec<String> = (0..TOPICS).map(|number| format!("room/{number}/state")).collect();
    publisher.publish_all(expected.iter().map(|topic| retained_message(topic, topic))).await;
    publisher.retain("roof", b"\xff\x00").await;
    expected.sort_unstable();
    let api = cluster.nodes[1].api();
    let mut found = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = api.get(&format!("retained?filter=room/%23&limit=70{cursor}")).await.expect("failed to get page");
        for item in page["items"].as_array().expect("missing items") {
            assert_eq!((&item["payload"], &item["clientid"]), (&item["topic"], &json!("publisher")));
            found.push(item["topic"].as_str().expect("missing topic").to_owned());
        }
        let Some(next) = page["next"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(found, expected);
    let roof = api.get("retained?filter=roof").await.expect("failed to get retained message");
    let assert_field = |field: &str, value: Value| assert_eq!(roof["items"][0][field], value, "{roof}");
    assert_field("payload", json!("/wA="));
    assert_field("encoding", json!("base64"));

    let mut subscriber = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("subscriber")).await;
    subscriber.subscribe("room/7/state", QoS::AtLeastOnce).await;
    assert!(subscriber.next_message(HANG_TIMEOUT).await.retain);
    let cleared =
        api.request(Method::DELETE, "/api/v1/retained?filter=room/%23", None).await.expect("HTTP request failed");
    assert_eq!(cleared.json::<Value>().await.expect("invalid JSON"), json!({ "cleared": TOPICS, "more": false }));
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, b""[..], "subscribers get the deletion");
    let rest = cluster.nodes[2].api().get("retained").await.expect("failed to get page");
    assert_eq!(rest["items"].as_array().map(Vec::len), Some(1), "{rest}");
    for (method, query) in [(Method::DELETE, ""), (Method::GET, "?filter=a/%23/b"), (Method::GET, "?filter=$share/a/b")]
    {
        let refused =
            api.request(method, &format!("/api/v1/retained{query}"), None).await.expect("HTTP request failed");
        assert_eq!(refused.status(), 400, "{query}");
    }
}
