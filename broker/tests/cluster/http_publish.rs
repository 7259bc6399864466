//! Publishing over HTTP, to all matching subscribers or to a single client.

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use serde_json::{Value, json};

use crate::PROFILE;

async fn publish(cluster: &TestCluster, node: usize, body: Value) -> (u16, Value) {
    let response = cluster.nodes[node].api().request(Method::POST, "/api/v1/publish", Some(&body)).await;
    let response = response.expect("HTTP request failed");
    (response.status().as_u16(), response.json().await.expect("invalid JSON"))
}

#[apply(simulated!)]
async fn http_publish_reaches_all_subscribers_or_one_client_on_any_node() {
    let mut cluster = PROFILE.start(3).await;
    let matched = (200, json!({ "matched": true }));
    let unmatched = (200, json!({ "matched": false }));
    assert_eq!(publish(&cluster, 0, json!({ "topic": "a/b", "payload": "nobody" })).await, unmatched);
    let mut clients = Vec::new();
    for index in 0..3 {
        let mut client =
            RawClient::connect(cluster.nodes[index].mqtt(), &ClientOptions::v5(format!("live-{index}"))).await;
        client.subscribe("a/+", QoS::ExactlyOnce).await;
        clients.push(client);
    }
    let all = json!({ "topic": "a/b", "payload": "AP8=", "encoding": "base64", "qos": 2 });
    assert_eq!(publish(&cluster, 0, all).await, matched);
    for client in &mut clients {
        let message = client.next_message(HANG_TIMEOUT).await;
        assert_eq!((&*message.payload, message.qos), (&[0, 255][..], QoS::ExactlyOnce));
    }
    let kept = json!({ "topic": "kept", "payload": "for later", "retain": true });
    assert_eq!(publish(&cluster, 2, kept).await, unmatched);
    let away = ClientOptions::v5("away").persistent();
    let mut later = RawClient::connect(cluster.nodes[1].mqtt(), &away).await;
    later.subscribe("kept", QoS::AtLeastOnce).await;
    assert_eq!(later.next_message(HANG_TIMEOUT).await.payload, "for later");

    let direct_message =
        |client_id: &str, qos: u8| json!({ "topic": "to/one", "payload": "psst", "client_id": client_id, "qos": qos });
    for (client_id, client) in [("live-1", 1), ("live-0", 0)] {
        for qos in [0, 1] {
            assert_eq!(publish(&cluster, 0, direct_message(client_id, qos)).await, matched);
            let message = clients[client].next_message(HANG_TIMEOUT).await;
            assert_eq!((&*message.topic, &*message.payload, message.qos as u8), ("to/one", &b"psst"[..], qos));
        }
    }
    assert_eq!(publish(&cluster, 0, direct_message("away", 1)).await, matched);
    assert_eq!(later.next_message(HANG_TIMEOUT).await.payload, "psst", "delivered from the inbox");
    later.disconnect().await;
    cluster.wait_for_same_seq().await;
    assert_eq!(
        publish(&cluster, 2, direct_message("away", 0)).await,
        unmatched,
        "QoS 0 is not queued for offline sessions"
    );
    assert_eq!(publish(&cluster, 2, direct_message("away", 1)).await, matched);
    assert_eq!(publish(&cluster, 2, direct_message("nobody", 1)).await.0, 404);
    for client in &mut clients {
        client.ping().await;
        assert_eq!(client.buffered_messages().count(), 0, "the message was for another client");
    }
    // An acknowledged message is on a majority of disks.
    cluster.nodes[2].kill();
    let mut back = RawClient::connect(cluster.nodes[0].mqtt(), &away).await;
    assert_eq!(back.next_message(HANG_TIMEOUT).await.payload, "psst");
}

#[apply(simulated!)]
async fn invalid_http_publish_is_rejected_with_reason() {
    let cluster = PROFILE.start_with(1, &["inbox.max_bytes=64KiB", "listeners.tcp.max_packet_size=64KiB"]).await;
    for (body, status, expected_error) in [
        (json!({ "topic": "$events/client/connected" }), 422, "only the cluster itself"),
        (json!({ "topic": "a/#" }), 422, "topic: \"a/#\""),
        (json!({ "topic": "" }), 422, "topic"),
        (json!({ "topic": "a", "qos": 3 }), 422, "qos: 3"),
        (json!({ "topic": "a", "payload": "not base64!", "encoding": "base64" }), 422, "payload"),
        (json!({ "topic": "a", "client_id": "one", "retain": true }), 422, "retain"),
        (json!({ "topic": "a", "payload": "x".repeat(64 << 10) }), 413, "inbox.max_bytes"),
    ] {
        let (actual_status, problem) = publish(&cluster, 0, body).await;
        assert_eq!(actual_status, status, "{problem}");
        assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains(expected_error)), "{problem}");
    }
}
