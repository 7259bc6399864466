//! The node with which a cluster began, and whose `cluster.peers` is still empty, leaves or loses its data.

use std::fs;

use rollcall_chaos::disk::damage;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::TestNode;
use rollcall_testkit::profile::SHORT_LEASES;
use rollcall_testkit::wait::until;

use crate::PROFILE;
use crate::damage::{publish_numbers, wait_for_repair};
use crate::disk_faults::{assert_queued, create_offline_session};
use crate::divergence::set_aside_folder;
use crate::membership::wait_for_voters;
use crate::node_links::wait_for_log_line;
use crate::recovery::wait_for_warning;

const ALL_NODES: [&str; 3] = ["node-0", "node-1", "node-2"];
const SECOND_CLUSTER_REPORT: &str = "has formed a second cluster";

/// Starts one node without peers, stores the numbers 0 to 4 on it, and adds two nodes.
async fn grow_from_one_node() -> TestCluster {
    let mut cluster = PROFILE.start_with(1, &SHORT_LEASES).await;
    create_offline_session(&cluster).await;
    publish_numbers(&cluster, 0, 0..5).await;
    for _ in 0..2 {
        cluster.join(&PROFILE.prepare(&SHORT_LEASES));
    }
    cluster.wait_until_all_ready().await;
    // Only the first node has every shard from the start, and so knows the real voters of each.
    wait_for_voters(&cluster, 0, &ALL_NODES).await;
    for node in &cluster.nodes {
        assert_eq!(node.log_lines("reached the wrong node"), [""; 0]);
    }
    cluster
}

/// Kills all nodes, and lets the first form a cluster on an empty disk.
async fn form_second_cluster(cluster: &mut TestCluster) {
    cluster.kill_all();
    fs::remove_dir_all(&cluster.nodes[0].spec.data_dir).expect("failed to remove data dir");
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
}

/// Waits until the first node is a voter again, and checks that its messages join the earlier ones.
async fn assert_first_node_is_back(cluster: &mut TestCluster) {
    wait_for_voters(cluster, 0, &ALL_NODES).await;
    cluster.wait_until_all_ready().await;
    publish_numbers(cluster, 0, 5..10).await;
    assert_queued(cluster, 1, &(0..10).collect::<Vec<_>>()).await;
}

async fn missing_peers_warnings(node: &TestNode) -> Vec<String> {
    let view = node.api().get("cluster?hash=false").await.expect("failed to get the status");
    let warnings =
        view["warnings"].as_array().expect("no warnings").iter().filter(|warning| warning["about"] == "peers_missing");
    warnings.map(|warning| warning["text"].to_string()).collect()
}

#[apply(simulated!)]
async fn member_without_peers_is_a_warning_on_every_node_once_it_is_not_alone() {
    let mut cluster = PROFILE.start(1).await;
    assert_eq!(missing_peers_warnings(&cluster.nodes[0]).await, [""; 0]);
    cluster.join(&PROFILE.prepare(&[]));
    cluster.wait_until_all_ready().await;
    for node in &cluster.nodes {
        until("the node warns", HANG_TIMEOUT, || async {
            match &missing_peers_warnings(node).await[..] {
                [warning] if warning.contains("cluster.peers of node-0") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_voter_of_two_nodes_can_be_removed() {
    let mut cluster = PROFILE.start(1).await;
    create_offline_session(&cluster).await;
    publish_numbers(&cluster, 0, 0..5).await;
    cluster.join(&PROFILE.prepare(&[]));
    cluster.wait_until_all_ready().await;
    assert!(cluster.ctl(1, &["node", "remove", "node-0"], "").await.status.success());
    wait_for_voters(&cluster, 1, &["node-1"]).await;
    assert!(cluster.nodes[0].wait_for_exit(HANG_TIMEOUT).await.success());
    assert_queued(&cluster, 1, &[0, 1, 2, 3, 4]).await;
}

#[apply(simulated!)]
async fn empty_node_without_peers_rejoins_the_cluster_that_calls_it() {
    let mut cluster = grow_from_one_node().await;
    cluster.nodes[0].kill();
    fs::remove_dir_all(&cluster.nodes[0].spec.data_dir).expect("failed to remove data dir");
    cluster.nodes[0].spawn();
    assert_first_node_is_back(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_cluster_serves_on_beside_one_caller_and_is_set_aside_only_for_a_majority() {
    let mut cluster = grow_from_one_node().await;
    form_second_cluster(&mut cluster).await;

    cluster.nodes[1].spawn();
    wait_for_warning(&cluster.nodes[0], "second_cluster", true).await;
    cluster.wait_until_ready(0).await;
    assert!(!cluster.nodes[0].spec.data_dir.join("set-aside").exists());

    cluster.nodes[2].spawn();
    wait_for_log_line(&cluster.nodes[0], SECOND_CLUSTER_REPORT).await;
    assert_first_node_is_back(&mut cluster).await;
    assert!(set_aside_folder(&cluster.nodes[0]).join("raft-log").is_dir());
    wait_for_repair(&cluster.nodes[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_node_rejoins_although_another_has_joined_its_second_cluster() {
    let mut cluster = grow_from_one_node().await;
    form_second_cluster(&mut cluster).await;
    cluster.join(&PROFILE.prepare(&SHORT_LEASES));
    cluster.wait_until_ready(3).await;
    cluster.nodes[3].kill();

    cluster.nodes[1..3].iter_mut().for_each(TestNode::spawn);
    wait_for_log_line(&cluster.nodes[0], SECOND_CLUSTER_REPORT).await;
    assert_first_node_is_back(&mut cluster).await;
}

#[apply(simulated!)]
async fn server_with_another_name_keeps_its_data_at_the_address_of_a_member() {
    let mut cluster = grow_from_one_node().await;
    cluster.nodes[0].spec.settings.push("node.name=unrelated".into());
    form_second_cluster(&mut cluster).await;
    create_offline_session(&cluster).await;
    publish_numbers(&cluster, 0, 10..15).await;

    cluster.nodes[1..].iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_all_ready().await;
    wait_for_warning(&cluster.nodes[1], "node_silent", true).await;
    wait_for_warning(&cluster.nodes[0], "second_cluster", true).await;
    assert_queued(&cluster, 0, &[10, 11, 12, 13, 14]).await;
}

#[apply(simulated!)]
async fn damaged_node_without_peers_is_repaired_by_the_nodes_that_call_it() {
    let mut cluster = grow_from_one_node().await;
    cluster.nodes[0].kill();
    assert!(damage::flip_bit(&cluster.nodes[0].spec.data_dir.join("raft-log")).unwrap());
    cluster.nodes[0].spawn();
    assert_first_node_is_back(&mut cluster).await;
    wait_for_repair(&cluster.nodes[0]).await;
    for node in &cluster.nodes[1..] {
        assert_eq!(node.log_lines("differs from"), [""; 0]);
    }
}
