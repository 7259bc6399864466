//! Messages and disconnects are counted by presence group, once in the sum over all nodes.

use reqwest::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_testkit::access::{connack_reason, delete, put};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::samples::{MetricSample, fetch_samples, sum_samples};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

const DISCONNECTS: &str = "rollcall_group_disconnects_total";
const RECEIVED: &str = "rollcall_group_messages_received_total";
const SENT: &str = "rollcall_group_messages_sent_total";

async fn put_group(cluster: &TestCluster, name: &str, definition: Value) {
    assert_eq!(put(cluster, &format!("presence-groups/{name}"), definition).await, StatusCode::NO_CONTENT);
}

async fn scrape_running_nodes(cluster: &TestCluster) -> Vec<MetricSample> {
    let mut samples = Vec::new();
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        samples.extend(fetch_samples(&node.api()).await);
    }
    samples
}

/// Waits until the series of `metric` that have these labels add up to `expected`, over all running nodes.
async fn wait_for_sum(cluster: &TestCluster, metric: &str, labels: &[(&str, &str)], expected: u32) {
    until(&format!("{metric} {labels:?} is {expected}"), 2 * HANG_TIMEOUT, || async {
        let sum = sum_samples(&scrape_running_nodes(cluster).await, metric, labels);
        if sum == f64::from(expected) { Ok(()) } else { Err(format!("it is {sum}")) }
    })
    .await;
}

async fn connect(cluster: &TestCluster, node: usize, client_id: &str) -> RawClient {
    RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id)).await
}

async fn send_messages(publisher: &mut RawClient, subscriber: &mut RawClient, count: u32) {
    for _ in 0..count {
        publisher.publish("readings", b"21.5", QoS::AtLeastOnce).await;
        subscriber.next_message(HANG_TIMEOUT).await;
    }
}

#[apply(simulated!)]
async fn message_counters_follow_the_current_groups_of_connected_clients() {
    let cluster = PROFILE.start(1).await;
    let mut publisher = connect(&cluster, 0, "north-1").await;
    let mut subscriber = connect(&cluster, 0, "south-1").await;
    subscriber.subscribe("readings", QoS::AtLeastOnce).await;

    put_group(&cluster, "site", json!({"client_id": "north-*"})).await;
    put_group(&cluster, "all", json!({"client_id": "*"})).await;
    send_messages(&mut publisher, &mut subscriber, 3).await;
    wait_for_sum(&cluster, RECEIVED, &[("group", "site")], 3).await;
    wait_for_sum(&cluster, SENT, &[("group", "all")], 3).await;

    put_group(&cluster, "site", json!({"client_id": "south-*"})).await;
    send_messages(&mut publisher, &mut subscriber, 2).await;
    wait_for_sum(&cluster, RECEIVED, &[("group", "all")], 5).await;
    wait_for_sum(&cluster, SENT, &[("group", "site")], 2).await;
    wait_for_sum(&cluster, RECEIVED, &[("group", "site")], 3).await;

    assert_eq!(delete(&cluster, "presence-groups/site").await, StatusCode::NO_CONTENT);
    until("the series of the deleted group are gone", HANG_TIMEOUT, || async {
        let samples = scrape_running_nodes(&cluster).await;
        let is_of_site = |sample: &&MetricSample| sample.labels.get("group").is_some_and(|group| group == "site");
        samples.iter().find(is_of_site).map_or(Ok(()), |sample| Err(sample.series()))
    })
    .await;
}

#[apply(simulated!)]
async fn each_ended_connection_is_counted_once_despite_crash_and_restart() {
    let mut cluster = PROFILE.start(3).await;
    put_group(&cluster, "north", json!({"client_id": "north-*", "max_connections": 2})).await;
    let crashing = cluster.follower().await;
    let survivor = cluster.others(crashing)[0];
    connect(&cluster, survivor, "south-1").await.disconnect().await;
    connect(&cluster, crashing, "north-left").await.disconnect().await;
    wait_for_sum(&cluster, DISCONNECTS, &[("group", "north"), ("reason", "normal")], 1).await;
    let _lost = connect(&cluster, crashing, "north-lost").await;
    let _replaced = connect(&cluster, crashing, "north-moved").await;
    assert!(connack_reason(&cluster, survivor, &ClientOptions::v5("north-refused")).await.is_error());

    // The count of `north-left` is lost with its node. `north-moved` may return before the node is declared down.
    cluster.nodes[crashing].kill();
    let _moved = connect(&cluster, survivor, "north-moved").await;
    wait_for_sum(&cluster, DISCONNECTS, &[], 2).await;

    cluster.nodes[crashing].spawn();
    cluster.wait_until_all_ready().await;
    connect(&cluster, crashing, "north-left").await.disconnect().await;
    wait_for_sum(&cluster, DISCONNECTS, &[("reason", "normal")], 1).await;
    cluster.wait_for_same_seq().await;
    assert_eq!(sum_samples(&scrape_running_nodes(&cluster).await, DISCONNECTS, &[]), 3.0);
}
