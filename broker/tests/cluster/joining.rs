//! A node with an empty disk joins a running cluster and takes over its share of the replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::profile::EIGHT_SHARDS;
use rollcall_testkit::wait::until;
use serde_json::Value;
use tokio::time::{MissedTickBehavior, interval};

use crate::PROFILE;

/// How long to wait for all replicas to move, which they do one at a time, on a busy machine.
const REPLICA_MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until every group has the expected number of replicas, all with the same applied index and state hash.
async fn wait_for_identical_replicas(cluster: &TestCluster) {
    until("every group has identical replicas", REPLICA_MOVE_TIMEOUT, || async {
        let mut replicas: BTreeMap<String, Vec<(u64, String)>> = BTreeMap::new();
        for node in &cluster.nodes {
            let view = node.api().get("cluster?hash=true").await?;
            for group in view["groups"].as_array().ok_or("no groups")? {
                if group["held"] == Value::Bool(true) {
                    let name = group["group"].as_str().unwrap_or_default().to_owned();
                    let hash = group["state_hash"].as_str().unwrap_or_default().to_owned();
                    replicas.entry(name).or_default().push((group["applied"].as_u64().unwrap_or_default(), hash));
                }
            }
        }
        for (group, copies) in &replicas {
            if copies.iter().any(|copy| copy != &copies[0] || copy.1.is_empty()) {
                return Err(format!("{group}: {copies:?}"));
            }
            let expected = if group == "roster" { cluster.nodes.len() } else { 3 };
            if copies.len() != expected {
                return Err(format!("{group} has {} copies", copies.len()));
            }
        }
        let held = |name: &str| replicas.keys().filter(|group| group.starts_with(name)).count();
        if held("shard-") == 8 { Ok(()) } else { Err(format!("groups: {:?}", replicas.keys())) }
    })
    .await;
}

#[apply(simulated!)]
async fn fourth_node_joins_under_load_and_all_replicas_agree() {
    let mut cluster = PROFILE.start_with(3, &[EIGHT_SHARDS]).await;
    for index in 0..20 {
        let options = ClientOptions::v5(format!("asleep-{index}")).persistent();
        let mut client = RawClient::connect(cluster.nodes[index % 3].mqtt(), &options).await;
        client.subscribe("load/#", QoS::AtLeastOnce).await;
        client.disconnect().await;
    }
    let stop = Arc::new(AtomicBool::new(false));
    let node = cluster.nodes[0].mqtt();
    let stopped = stop.clone();
    let publishing = tokio::spawn(async move {
        let mut publisher = RawClient::connect(node, &ClientOptions::v5("publisher")).await;
        let mut count = 0_u32;
        let mut pace = interval(Duration::from_millis(50));
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !stopped.load(Ordering::Relaxed) {
            publisher.publish("load/x", &count.to_be_bytes(), QoS::AtLeastOnce).await;
            count += 1;
            pace.tick().await;
        }
        count
    });
    cluster.join(&PROFILE.prepare(&["inbox.max_messages=1000000", "inbox.max_bytes=1GiB"]));
    cluster.wait_until_ready(3).await;
    until("the new node holds shards", REPLICA_MOVE_TIMEOUT, || {
        let api = cluster.nodes[3].api();
        async move {
            let view = api.get("cluster").await?;
            let groups = view["groups"].as_array().ok_or("no groups")?;
            let held = groups.iter().filter(|group| group["held"] == Value::Bool(true)).count();
            if held >= 6 { Ok(()) } else { Err(format!("the node holds {held} groups")) }
        }
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    let count = publishing.await.expect("publisher task failed");
    wait_for_identical_replicas(&cluster).await;
    // The new node can resume a session, whichever nodes hold its inbox.
    let options = ClientOptions::v5("asleep-0").persistent();
    let (mut client, ack) =
        RawClient::try_connect(cluster.nodes[3].mqtt(), &options).await.expect("no CONNACK received");
    assert!(ack.session_present);
    for number in 0..count {
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, number.to_be_bytes()[..]);
    }
}

#[apply(simulated!)]
async fn connected_client_keeps_receiving_after_its_shard_moves() {
    /// The number of clients: enough for every node to have one in every shard.
    const CLIENTS: usize = 60;
    let mut cluster = PROFILE.start_with(3, &[EIGHT_SHARDS]).await;
    let mut clients = Vec::new();
    for index in 0..CLIENTS {
        let options = ClientOptions::v5(format!("awake-{index}")).persistent();
        let mut client = RawClient::connect(cluster.nodes[index % 3].mqtt(), &options).await;
        client.subscribe(&format!("awake/{index}"), QoS::AtLeastOnce).await;
        clients.push(client);
    }
    cluster.join(&PROFILE.prepare(&[]));
    cluster.wait_until_ready(3).await;
    wait_for_identical_replicas(&cluster).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    for index in 0..CLIENTS {
        publisher.publish(&format!("awake/{index}"), b"still here", QoS::AtLeastOnce).await;
    }
    for (index, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "still here", "awake-{index}");
    }
}

#[apply(simulated!)]
async fn pubacks_do_not_wait_for_moved_replica() {
    // Longer than a client waits for its PUBACK.
    let mut cluster = PROFILE.start_with(3, &[EIGHT_SHARDS, "cluster.claim_timeout=60s"]).await;
    let stop = Arc::new(AtomicBool::new(false));
    let publish = |index: usize| {
        let address = cluster.nodes[index].mqtt();
        let stop = stop.clone();
        tokio::spawn(async move {
            let mut publisher = RawClient::connect(address, &ClientOptions::v5(format!("publisher-{index}"))).await;
            // These topics fall into all shards.
            for number in (0..64).cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
                publisher.retain(&format!("state/{index}/{number}"), b"x").await;
            }
        })
    };
    let publishers = [0, 1, 2].map(publish);
    cluster.join(&PROFILE.prepare(&[]));
    cluster.wait_until_all_ready().await;
    until("the new node holds its share", REPLICA_MOVE_TIMEOUT, || async {
        let view = cluster.nodes[3].api().get("cluster").await?;
        let held = view["groups"].as_array().into_iter().flatten().filter(|group| group["held"] == true).count();
        // The roster, and a quarter of 24 replicas.
        if held == 7 { Ok(()) } else { Err(format!("{held} groups")) }
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    for publisher in publishers {
        publisher.await.expect("publisher task failed");
    }
}
