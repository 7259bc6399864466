//! Draining, removing, replacing and recovering nodes, from the command line and over HTTP.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::Output;
use std::time::Duration;

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::delete;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{events_of_client, string_field};
use rollcall_testkit::external::command;
use rollcall_testkit::profile::SHORT_LEASES;
use rollcall_testkit::wait::until;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::PROFILE;

/// How long to wait for all replicas to move, which they do one at a time, on a busy machine.
const REPLICA_MOVE_TIMEOUT: Duration = Duration::from_secs(60);

async fn ctl(cluster: &TestCluster, via_node: usize, arguments: &[&str]) -> Output {
    cluster.ctl(via_node, arguments, "").await
}

fn combined_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Waits until every group has exactly these voters, no learners, and a leader among the voters.
pub async fn wait_for_voters(cluster: &TestCluster, via_node: usize, names: &[&str]) {
    until("every group has the expected members", REPLICA_MOVE_TIMEOUT, || async {
        let view = cluster.nodes[via_node].api().get("cluster").await?;
        for group in view["groups"].as_array().ok_or("no groups")? {
            let mut voters: Vec<&str> =
                group["voters"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
            voters.sort_unstable();
            let is_led =
                group["held"] == false || group["leader"].as_str().is_some_and(|leader| names.contains(&leader));
            if voters != names || !is_led || group["learners"].as_array().is_some_and(|learners| !learners.is_empty()) {
                return Err(group.to_string());
            }
        }
        Ok(())
    })
    .await;
}

async fn node_names(cluster: &TestCluster, via_node: usize) -> Vec<String> {
    let nodes = cluster.nodes[via_node].api().get("nodes").await.expect("failed to list nodes");
    nodes["items"]
        .as_array()
        .expect("expected a list")
        .iter()
        .map(|node| string_field(node, "name").to_owned())
        .collect()
}

/// Creates an offline session called `name` with one queued message.
pub async fn create_session_with_message(cluster: &TestCluster, name: &str, node: usize) {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(name).persistent()).await;
    client.subscribe(name, QoS::AtLeastOnce).await;
    client.disconnect().await;
    let mut publisher = RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish(name, b"waits", QoS::AtLeastOnce).await;
}

/// Resumes a session of [`create_session_with_message`], and asserts that it gets its message.
pub async fn assert_session_has_message(cluster: &TestCluster, name: &str, node: usize) {
    let options = ClientOptions::v5(name).persistent();
    let (mut client, ack) =
        RawClient::try_connect(cluster.nodes[node].mqtt(), &options).await.expect("no CONNACK received");
    assert!(ack.session_present, "{name}");
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, b"waits"[..]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_through_another_node_redirects_clients() {
    let mut cluster = PROFILE.start(3).await;
    let mut client = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("sent-away")).await;
    let output = ctl(&cluster, 0, &["drain", "node-1"]).await;
    assert!(
        output.status.success() && combined_output(&output).contains("node-1 has stopped"),
        "{}",
        combined_output(&output)
    );
    let disconnect = client.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
    assert_eq!(disconnect.reason, ReasonCode::UseAnotherServer);
    let others = [0, 2].map(|other: usize| cluster.nodes[other].mqtt().to_string());
    let reference = disconnect.properties.server_reference.expect("missing server reference");
    assert!(others.contains(&reference.to_string()), "{reference}");
    assert!(cluster.nodes[1].wait_for_exit(HANG_TIMEOUT).await.success());
    let events = events_of_client(&cluster.nodes[0].api().events_after(0).await, "sent-away");
    assert_eq!(string_field(events.last().expect("client has no events"), "reason"), "go_away");
    let again = ctl(&cluster, 0, &["drain", "node-1"]).await;
    assert!(
        !again.status.success() && combined_output(&again).contains("has stopped already"),
        "{}",
        combined_output(&again)
    );
    let unknown = ctl(&cluster, 0, &["drain", "node-7"]).await;
    assert!(combined_output(&unknown).contains("there are node-0, node-1, node-2"), "{}", combined_output(&unknown));
    // A node can also be drained through its own API.
    let output = ctl(&cluster, 0, &["drain", "node-0", "--no-wait"]).await;
    assert!(combined_output(&output).contains("node-0 has started to drain"), "{}", combined_output(&output));
    assert!(cluster.nodes[0].wait_for_exit(REPLICA_MOVE_TIMEOUT).await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_live_node_loses_nothing() {
    let mut cluster = PROFILE.start_with(3, &SHORT_LEASES).await;
    cluster.join(&PROFILE.prepare(&SHORT_LEASES));
    cluster.wait_until_ready(3).await;
    for (number, name) in ["a", "b", "c", "d", "e", "f", "g", "h"].into_iter().enumerate() {
        create_session_with_message(&cluster, name, number % 4).await;
    }
    let leader = cluster.leader().await;
    let name = format!("node-{leader}");
    let mut client = RawClient::connect(cluster.nodes[leader].mqtt(), &ClientOptions::v5("sent-away")).await;
    let output = ctl(&cluster, leader, &["node", "remove", &name]).await;
    assert!(
        output.status.success() && combined_output(&output).contains("is no longer a member"),
        "{}",
        combined_output(&output)
    );
    assert_eq!(
        client.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT").reason,
        ReasonCode::UseAnotherServer
    );
    assert!(cluster.nodes[leader].wait_for_exit(HANG_TIMEOUT).await.success());
    let rest = cluster.others(leader);
    let left: Vec<String> = rest.iter().map(|index| format!("node-{index}")).collect();
    assert_eq!(node_names(&cluster, rest[0]).await, left);
    wait_for_voters(&cluster, rest[0], &left.iter().map(String::as_str).collect::<Vec<_>>()).await;
    for (number, name) in ["a", "b", "c", "d", "e", "f", "g", "h"].into_iter().enumerate() {
        assert_session_has_message(&cluster, name, rest[number % 3]).await;
    }
    // Restarted on its old disk, the node logs that it is no longer a member.
    cluster.nodes[leader].spawn();
    until("the removed node logs its removal", REPLICA_MOVE_TIMEOUT, || {
        let lines = cluster.nodes[leader].log_lines("was removed from the cluster");
        async move { if lines.is_empty() { Err("not yet".to_owned()) } else { Ok(()) } }
    })
    .await;
    assert!(cluster.nodes[leader].api().check_ready().await.is_err());
    assert_eq!(node_names(&cluster, rest[0]).await, left);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_that_would_lose_quorum_is_refused() {
    let mut cluster = PROFILE.start_with(3, &SHORT_LEASES).await;
    cluster.nodes[2].kill();
    until("the node is marked as down", REPLICA_MOVE_TIMEOUT, || async {
        let nodes = cluster.nodes[0].api().get("nodes").await?;
        if nodes["items"][2]["state"] == "down" { Ok(()) } else { Err(nodes.to_string()) }
    })
    .await;
    let output = ctl(&cluster, 0, &["node", "remove", "node-1"]).await;
    assert!(
        !output.status.success() && combined_output(&output).contains("1 of 2 voters up"),
        "{}",
        combined_output(&output)
    );
    let response = cluster.nodes[0]
        .api()
        .request(Method::DELETE, "/api/v1/nodes/node-9", None)
        .await
        .expect("HTTP request failed");
    assert_eq!(response.status(), 404);
    // The dead node can be removed, which leaves two voters.
    let output = ctl(&cluster, 0, &["node", "remove", "node-2"]).await;
    assert!(output.status.success(), "{}", combined_output(&output));
    wait_for_voters(&cluster, 0, &["node-0", "node-1"]).await;
    let single = PROFILE.start(1).await;
    let output = ctl(&single, 0, &["node", "remove", "node-0"]).await;
    assert!(combined_output(&output).contains("the only node"), "{}", combined_output(&output));
}

#[apply(simulated!)]
async fn node_with_wiped_disk_replaces_its_old_member() {
    const ALL_NODES: [&str; 3] = ["node-0", "node-1", "node-2"];
    let mut cluster = PROFILE.start(3).await;
    for (number, name) in ["a", "b", "c", "d"].into_iter().enumerate() {
        create_session_with_message(&cluster, name, number % 3).await;
    }
    let lost = cluster.leader().await;
    cluster.nodes[lost].kill();
    std::fs::remove_dir_all(&cluster.nodes[lost].spec.data_dir).expect("failed to remove data dir");
    cluster.nodes[lost].spawn();
    cluster.wait_until_ready(lost).await;
    let rest = cluster.others(lost);
    until("the old member is removed", REPLICA_MOVE_TIMEOUT, || async {
        let names = node_names(&cluster, rest[0]).await;
        if names == ALL_NODES { Ok(()) } else { Err(format!("{names:?}")) }
    })
    .await;
    wait_for_voters(&cluster, rest[0], &ALL_NODES).await;
    // The replacement is a voter: together with one other node it forms a quorum.
    cluster.nodes[rest[0]].kill();
    cluster.wait_until_ready(rest[1]).await;
    for name in ["a", "b", "c", "d"] {
        assert_session_has_message(&cluster, name, lost).await;
    }
}

#[apply(simulated!)]
async fn removal_completes_although_the_target_of_its_shard_has_lost_its_disk() {
    let mut cluster = PROFILE.start(3).await;
    create_session_with_message(&cluster, "pump", 0).await;
    cluster.join(&[]);
    cluster.wait_until_ready(3).await;
    // The fourth node still counts as up when the shard is placed on it.
    cluster.nodes[3].kill();
    assert!(delete(&cluster, "nodes/node-2").await.is_success());
    std::fs::remove_dir_all(&cluster.nodes[3].spec.data_dir).expect("failed to remove data dir");
    cluster.nodes[3].spawn();
    wait_for_voters(&cluster, 0, &["node-0", "node-1", "node-3"]).await;
    cluster.wait_until_ready(3).await;
    assert_session_has_message(&cluster, "pump", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebalance_moves_surplus_connections_to_other_nodes() {
    const CLIENTS: usize = 90;
    let cluster = PROFILE.start(3).await;
    let addresses: BTreeMap<String, SocketAddr> =
        cluster.nodes.iter().map(|node| (node.mqtt().to_string(), node.mqtt())).collect();
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let first = cluster.nodes[0].mqtt();
        let addresses = addresses.clone();
        let options = ClientOptions::v5(format!("client-{number}"));
        let mut client = RawClient::connect(first, &options).await;
        // Follow the server reference, like a compliant MQTT 5.0 client.
        clients.spawn(async move {
            while let Some(disconnect) = client.wait_for_close(Duration::from_secs(3600)).await {
                let reference = disconnect.properties.server_reference.expect("missing server reference").to_string();
                // Longer than the time for which the connection counts must be stable to count as settled.
                sleep(Duration::from_millis(2_500)).await;
                client = RawClient::connect(addresses[&reference], &options).await;
            }
        });
    }
    let output = ctl(&cluster, 1, &["rebalance"]).await;
    assert!(
        output.status.success() && combined_output(&output).contains("spread evenly"),
        "{}",
        combined_output(&output)
    );
    let nodes = cluster.nodes[1].api().get("nodes").await.expect("failed to list nodes");
    let counts: Vec<u64> =
        nodes["items"].as_array().expect("expected a list").iter().filter_map(|n| n["connections"].as_u64()).collect();
    assert_eq!(counts, [30, 30, 30]);
    let events = cluster.nodes[1].api().events_after(0).await;
    let redirected = events.iter().filter(|event| event["reason"] == "go_away").count();
    assert_eq!(redirected, CLIENTS * 2 / 3, "only the surplus is moved");
    clients.abort_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebalance_behind_a_load_balancer_ends_even_and_disturbs_only_the_surplus() {
    const CLIENTS: usize = 60;
    let cluster = PROFILE.start(2).await;
    let addresses = [cluster.nodes[0].mqtt(), cluster.nodes[1].mqtt()];
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let options = ClientOptions::v5(format!("client-{number}"));
        let mut client = RawClient::connect(addresses[0], &options).await;
        clients.spawn(async move {
            // Every other client is sent back to the full node once.
            for address in addresses.iter().cycle().skip(number) {
                client.wait_for_close(Duration::from_secs(3600)).await;
                client = RawClient::connect(*address, &options).await;
            }
        });
    }
    let output = ctl(&cluster, 1, &["rebalance"]).await;
    assert!(output.status.success(), "{}", combined_output(&output));
    let events = cluster.nodes[1].api().events_after(0).await;
    let redirected = events.iter().filter(|event| event["reason"] == "go_away");
    let disturbed: BTreeSet<String> = redirected.map(|event| event["clientid"].to_string()).collect();
    assert_eq!(disturbed.len(), CLIENTS / 2);
    clients.abort_all();
}

pub fn recover_command(cluster: &TestCluster, node: usize, extra_arguments: &[&str]) -> tokio::process::Command {
    let mut recover = command(&rollcall_binary().display().to_string(), &["recover"]);
    recover.args(extra_arguments);
    for setting in &cluster.nodes[node].spec.settings {
        recover.args(["--set", setting]);
    }
    recover
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovered_node_forms_cluster_that_only_fresh_nodes_join() {
    let mut cluster = PROFILE.start_with(3, &SHORT_LEASES).await;
    for (number, name) in ["a", "b", "c", "d"].into_iter().enumerate() {
        create_session_with_message(&cluster, name, number % 3).await;
    }
    cluster.wait_for_same_seq().await;
    let seq = cluster.nodes[0].api().last_seq().await.expect("failed to get last event seq");
    let output = recover_command(&cluster, 0, &["--accept-data-loss"]).output().await.expect("failed to run process");
    assert!(
        !output.status.success() && combined_output(&output).contains("in use by another process"),
        "{}",
        combined_output(&output)
    );
    cluster.kill_all();
    let output = recover_command(&cluster, 0, &[]).output().await.expect("failed to run process");
    assert!(
        !output.status.success() && combined_output(&output).contains("nothing was changed"),
        "{}",
        combined_output(&output)
    );
    assert!(
        combined_output(&output).contains("node-0 node-1 node-2"),
        "the output lists the former voters: {}",
        combined_output(&output)
    );
    let output = recover_command(&cluster, 0, &["--accept-data-loss"]).output().await.expect("failed to run process");
    assert!(output.status.success(), "{}", combined_output(&output));
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    until("the other members are removed", REPLICA_MOVE_TIMEOUT, || async {
        let names = node_names(&cluster, 0).await;
        if names == ["node-0"] { Ok(()) } else { Err(format!("{names:?}")) }
    })
    .await;
    assert!(
        cluster.nodes[0].api().last_seq().await.expect("failed to get last event seq") >= seq,
        "the event log continues"
    );
    // These two nodes were a majority of the old cluster.
    for node in [1, 2] {
        cluster.nodes[node].spawn();
    }
    for node in [1, 2] {
        until("the old node logs its removal", REPLICA_MOVE_TIMEOUT, || {
            let lines = cluster.nodes[node].log_lines("was removed from the cluster");
            async move { if lines.is_empty() { Err("not yet".to_owned()) } else { Ok(()) } }
        })
        .await;
        assert!(cluster.nodes[node].api().check_ready().await.is_err());
    }
    for node in [1, 2] {
        cluster.nodes[node].kill();
        std::fs::remove_dir_all(&cluster.nodes[node].spec.data_dir).expect("failed to remove data dir");
        cluster.nodes[node].spawn();
    }
    cluster.wait_until_all_ready().await;
    wait_for_voters(&cluster, 0, &["node-0", "node-1", "node-2"]).await;
    cluster.nodes[0].kill();
    cluster.wait_until_ready(1).await;
    for (number, name) in ["a", "b", "c", "d"].into_iter().enumerate() {
        assert_session_has_message(&cluster, name, 1 + number % 2).await;
    }
}
