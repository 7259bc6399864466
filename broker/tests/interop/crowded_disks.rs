//! Splits, repairs and floods on disks that have little room left.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::footprint::disk_usage_bytes;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::full_disk::{PAYLOAD, retain_all, start_with_small_disks, wait_for_warning};

/// They have the same proportion to a disk of 128 MiB as the defaults have to the chart's 10 GiB.
const SCALED_LIMITS: [&str; 3] = ["disk.reserve=6MiB", "inbox.max_memory=3MiB", "cluster.snapshot_threshold=2MiB"];
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

async fn wait_for_shards(cluster: &TestCluster, is_expected: impl Fn(&Value) -> bool) {
    until("the shards have settled", SETTLE_TIMEOUT, || async {
        let shards = cluster.nodes[0].api().get("shards").await?;
        if shards["progress"].is_null() && is_expected(&shards) { Ok(()) } else { Err(shards.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn split_of_a_disk_that_is_85_percent_full_copies_no_message() {
    const FILLED_BYTES: u64 = (128 << 20) * 85 / 100;
    let (cluster, _disks) = start_with_small_disks(1, &SCALED_LIMITS).await;
    let node = &cluster.nodes[0];
    let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v311("writer")).await;
    let mut count = 0;
    while disk_usage_bytes(&node.spec.data_dir.join("bodies")) < FILLED_BYTES - (12 << 20) {
        retain_all(&mut client, count..count + 10, PAYLOAD).await;
        count += 10;
    }
    assert!(put(&cluster, "shards", json!({ "count": 4 })).await.is_success());
    wait_for_shards(&cluster, |shards| shards["items"].as_array().is_some_and(|items| items.len() == 4)).await;

    // These replace each other, and make each shard take several snapshots. An MQTT 3.1.1 publisher waits while the log
    // is purged, and would wait for ever on a disk that the split has filled.
    for _ in 0..60 {
        retain_all(&mut client, count..count + 16, &PAYLOAD[..20_000]).await;
    }
    let file_bytes = disk_usage_bytes(&node.spec.data_dir.join("bodies"));
    let stored_bytes = (count * PAYLOAD.len()) as u64;
    assert!(file_bytes < stored_bytes + (4 << 20), "{file_bytes} bytes of files for {stored_bytes} of messages");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repair_waits_for_a_node_with_room_and_health_says_so() {
    let settings = [&SCALED_LIMITS[..], &["cluster.shards=1"]].concat();
    let (mut cluster, disks) = start_with_small_disks(4, &settings).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v311("writer")).await;
    retain_all(&mut client, 0..300, PAYLOAD).await;
    let shards = cluster.nodes[0].api().get("shards").await.unwrap();
    let has_replica = |node: &usize| shards["items"][0]["nodes"].to_string().contains(&format!("node-{node}"));
    let spare = (0..4).find(|node| !has_replica(node)).unwrap();
    let lost = (1..4).find(has_replica).unwrap();
    disks[spare].fill(24 << 20);
    cluster.nodes[lost].kill();
    until("the dead node is removed", SETTLE_TIMEOUT, || async {
        let status =
            cluster.nodes[0].api().request(Method::DELETE, &format!("/api/v1/nodes/node-{lost}"), None).await?.status();
        if status == 404 { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    wait_for_warning(&cluster, "shard_without_room", "shard-1 (29 MiB)").await;

    disks[spare].remove_filler();
    wait_for_shards(&cluster, |shards| shards["items"][0]["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3))
        .await;
}

/// Publishes for all sessions until that is refused, and returns the payloads' first bytes that were acknowledged.
async fn flood(cluster: &TestCluster, publisher: u8, qos: QoS, payload_bytes: usize) -> Vec<[u8; 2]> {
    let node = &cluster.nodes[usize::from(publisher) % cluster.nodes.len()];
    let mut client =
        RawClient::connect(node.mqtt(), &ClientOptions::v5(format!("publisher-{publisher}")).persistent()).await;
    let mut acknowledged = Vec::new();
    for number in 0..=u8::MAX {
        let mut payload = vec![0; payload_bytes];
        payload[..2].copy_from_slice(&[publisher, number]);
        match client.publish_with(new_publish("all", payload, qos)).await {
            ReasonCode::Success => acknowledged.push([publisher, number]),
            ReasonCode::QuotaExceeded => return acknowledged,
            other => panic!("{other:?}"),
        }
    }
    panic!("the disks have not filled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flood_stops_no_node_and_all_acknowledged_messages_arrive() {
    const SESSION_COUNT: usize = 8;
    const PUBLISHER_COUNT: u8 = 24;
    let session = |number: usize| ClientOptions::v5(format!("absent-{number}")).persistent();
    for (qos, payload_bytes) in [(QoS::AtLeastOnce, 1_900_000), (QoS::ExactlyOnce, 500_000)] {
        let (mut cluster, _disks) = start_with_small_disks(3, &["cluster.shards=4", "inbox.max_bytes=1GiB"]).await;
        for number in 0..SESSION_COUNT {
            let mut subscriber = RawClient::connect(cluster.nodes[0].mqtt(), &session(number)).await;
            subscriber.subscribe("all", QoS::AtLeastOnce).await;
            subscriber.disconnect().await;
        }
        let floods =
            join_all((0..PUBLISHER_COUNT).map(|publisher| flood(&cluster, publisher, qos, payload_bytes))).await;
        let acknowledged: BTreeSet<[u8; 2]> = floods.into_iter().flatten().collect();
        assert!(!acknowledged.is_empty());
        let receive = async |number: usize| {
            let mut subscriber = RawClient::connect(cluster.nodes[number % 3].mqtt(), &session(number)).await;
            let mut missing = acknowledged.clone();
            while !missing.is_empty() {
                missing.remove(&subscriber.next_message(HANG_TIMEOUT).await.payload[..2]);
            }
            subscriber.disconnect().await;
        };
        join_all((0..SESSION_COUNT).map(receive)).await;
        cluster.nodes.iter_mut().for_each(|node| node.assert_alive());
    }
}
