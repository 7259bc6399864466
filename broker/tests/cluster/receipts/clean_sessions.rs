//! Receipts for the subscribers that have no queue.

use rollcall_proto::packet::{Ack, Packet, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use serde_json::{Value, json};

use super::{expect_receipt, start_backend};
use crate::PROFILE;

async fn clean_subscriber(cluster: &TestCluster, node: usize, client_id: &str, qos: QoS) -> RawClient {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id)).await;
    client.subscribe("cmd", qos).await;
    client
}

async fn enable(cluster: &TestCluster) {
    assert!(put(cluster, "receipts", json!({ "topics": ["#"], "clean_sessions": true })).await.is_success());
}

/// Returns the next receipts other than `not_queued`, sorted, each as one line.
async fn next_outcomes(backend: &mut RawClient, count: usize) -> Vec<String> {
    let mut outcomes = Vec::new();
    while outcomes.len() < count {
        let receipt: Value =
            serde_json::from_slice(&backend.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON");
        if receipt["outcome"] != "not_queued" {
            assert_eq!(receipt["durable"], false);
            let fields =
                ["clientid", "outcome", "cause", "reason_code", "may_have_been_sent"].map(|name| &receipt[name]);
            let words: Vec<_> = fields.iter().filter(|value| !value.is_null()).map(ToString::to_string).collect();
            outcomes.push(words.join(" ").replace('"', ""));
        }
    }
    outcomes.sort();
    outcomes
}

#[apply(simulated!)]
async fn each_subscriber_on_any_node_yields_one_receipt_that_agrees_with_its_answer() {
    let cluster = PROFILE.start(3).await;
    let mut backend = start_backend(&cluster).await;
    backend.publish("cmd", b"lost", QoS::AtLeastOnce).await;
    expect_receipt(&mut backend, json!({ "outcome": "not_queued", "live_subscribers": 0 })).await;
    let mut accepting = clean_subscriber(&cluster, 0, "accepting", QoS::ExactlyOnce).await;
    accepting.subscribe("+", QoS::AtLeastOnce).await;
    backend.publish("cmd", b"without a receipt of its own", QoS::AtLeastOnce).await;
    accepting.next_message(HANG_TIMEOUT).await;
    expect_receipt(&mut backend, json!({ "outcome": "not_queued", "live_subscribers": 1 })).await;

    enable(&cluster).await;
    let mut refusing = clean_subscriber(&cluster, 1, "refusing", QoS::AtLeastOnce).await;
    let mut leaving = clean_subscriber(&cluster, 2, "leaving", QoS::AtLeastOnce).await;
    backend.publish("cmd", b"open", QoS::ExactlyOnce).await;
    expect_receipt(&mut backend, json!({ "outcome": "not_queued", "live_subscribers": 3 })).await;
    accepting.next_message(HANG_TIMEOUT).await;
    let packet_id = refusing.next_message_without_ack().await.packet_id.expect("QoS 0");
    refusing.send(&Packet::PubAck(Ack::new(packet_id, ReasonCode::QuotaExceeded))).await.expect("failed to send");
    leaving.next_message_without_ack().await;
    drop(leaving);
    let expected = ["accepting acknowledged", "leaving session_ended true", "refusing refused 151"];
    assert_eq!(next_outcomes(&mut backend, 3).await, expected);
}

#[apply(simulated!)]
async fn messages_that_are_dropped_unsent_or_unacknowledgeable_say_so() {
    let cluster = PROFILE.start_with(1, &["inbox.max_messages=20", "session.max_inflight=1"]).await;
    let mut backend = start_backend(&cluster).await;
    enable(&cluster).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    let mut at_qos0 = clean_subscriber(&cluster, 0, "at-qos0", QoS::AtMostOnce).await;
    publisher.publish("cmd", b"open", QoS::AtLeastOnce).await;
    assert_eq!(next_outcomes(&mut backend, 1).await, ["at-qos0 sent"]);
    at_qos0.unsubscribe("cmd").await;

    let stalled = clean_subscriber(&cluster, 0, "stalled", QoS::AtLeastOnce).await;
    for _ in 0..22 {
        publisher.publish("cmd", b"open", QoS::AtLeastOnce).await;
    }
    assert_eq!(next_outcomes(&mut backend, 1).await, ["stalled dropped queue_full false"]);
    drop(stalled);
    assert!(next_outcomes(&mut backend, 10).await.iter().all(|outcome| outcome.starts_with("stalled session_ended")));
}
