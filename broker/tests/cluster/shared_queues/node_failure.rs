//! A queue and its unacknowledged messages survive the loss of any node, and a restart of all nodes.

use std::collections::BTreeSet;

use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::json;

use super::NO_ACK_TIMEOUT;
use super::group::{TestGroup, ack_until_received, expect_and_ack, expect_without_ack, with_window};
use crate::PROFILE;

#[apply(simulated!)]
async fn queue_survives_death_of_follower() {
    let mut cluster = PROFILE.start_with(3, &[NO_ACK_TIMEOUT]).await;
    let follower = (shard_leader(&cluster).await + 1) % 3;
    assert_failover(&mut cluster, "follower", follower).await;
}

#[apply(simulated!)]
async fn queue_survives_death_of_leader() {
    // Three nodes have one shard, whose leader is the node that dispatches.
    let mut cluster = PROFILE.start_with(3, &[NO_ACK_TIMEOUT]).await;
    let leader = shard_leader(&cluster).await;
    assert_failover(&mut cluster, "leader", leader).await;
}

async fn shard_leader(cluster: &TestCluster) -> usize {
    until("the shard has a leader", HANG_TIMEOUT, || async {
        let view = cluster.nodes[0].api().get("cluster").await?;
        let shard = view["groups"].as_array().into_iter().flatten().find(|group| group["group"] != "roster");
        let leader = shard.and_then(|shard| shard["leader"].as_str());
        cluster.nodes.iter().position(|node| Some(&*node.spec.name) == leader).ok_or_else(|| view.to_string())
    })
    .await
}

/// Kills `victim` while a member on it holds the first messages of a key, and restarts it afterwards.
async fn assert_failover(cluster: &mut TestCluster, name: &str, victim: usize) {
    let group = TestGroup::declared(cluster, name, json!({ "strategy": "topic" })).await;
    let mut dying = group.join(victim, with_window(&group.options("dying").persistent(), 3)).await;
    group.publish(0..20).await;
    expect_without_ack(&mut dying, 0..3).await;
    let mut surviving = group.join(victim + 1, &group.options("surviving")).await;

    cluster.nodes[victim].kill();
    let mut received = ack_until_received(&mut surviving, 0..20).await;
    let mut seen = BTreeSet::new();
    received.retain(|&number| seen.insert(number));
    assert_eq!(received, Vec::from_iter(0..20), "first deliveries after the {name} died");

    cluster.nodes[victim].spawn();
    cluster.wait_until_ready(victim).await;
    group.publish(20..25).await;
    ack_until_received(&mut surviving, 20..25).await;
}

#[apply(simulated!)]
async fn declared_group_survives_death_of_all_nodes() {
    let mut cluster = PROFILE.start_with(3, &[NO_ACK_TIMEOUT]).await;
    let group = TestGroup::declared(&cluster, "restart", json!({ "strategy": "client", "max_messages": 500 })).await;
    let mut member = group.join(0, &group.options("before")).await;
    group.publish(0..20).await;
    expect_and_ack(&mut member, 0..5).await;
    group.wait_for_status(json!({ "queued": 15 })).await;

    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    group.publish(20..25).await;
    group.wait_for_status(json!({ "declared": true, "strategy": "client", "max_messages": 500, "queued": 20 })).await;
    let mut member = group.join(1, &group.options("after")).await;
    expect_and_ack(&mut member, 5..25).await;
    group.assert_drained_by(&mut member).await;
}
