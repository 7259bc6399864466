//! `rollcall recover` with several survivors, and clusters that run beside a recovered one.

use std::fs;

use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::TestNode;
use rollcall_testkit::profile::SHORT_LEASES;
use rollcall_testkit::wait::until;

use crate::PROFILE;
use crate::backup::combined_output;
use crate::membership::{assert_session_has_message, create_session_with_message, recover_command};
use crate::node_links::wait_for_log_line;

/// Enough sessions for each shard to have some.
const SESSION_COUNT: usize = 30;

/// Runs `rollcall recover`, asserts whether it succeeds, and returns its output.
async fn recover(cluster: &TestCluster, node: usize, arguments: &[&str], succeeds: bool) -> String {
    let output = recover_command(cluster, node, arguments).output().await.expect("failed to run process");
    assert_eq!(output.status.success(), succeeds, "{}", combined_output(&output));
    combined_output(&output)
}

async fn wait_for_three_replicas(cluster: &TestCluster) {
    let output = cluster.ctl(0, &["wait", "--nodes", "5", "--replicas", "3", "--timeout", "3m"], "").await;
    assert!(output.status.success(), "{}", combined_output(&output));
}

/// Waits until a node reports a warning of this kind, or until it reports none.
pub async fn wait_for_warning(node: &TestNode, about: &str, is_expected: bool) {
    until(&format!("{} warns of {about}: {is_expected}", node.spec.name), HANG_TIMEOUT, || async {
        let view = node.api().get("cluster?hash=false").await?;
        let is_reported = view["warnings"].as_array().into_iter().flatten().any(|warning| warning["about"] == about);
        if is_reported == is_expected { Ok(()) } else { Err(view["warnings"].to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_survivors_of_five_keep_every_shard() {
    let mut cluster = PROFILE.start_with(5, &["cluster.shards=5"]).await;
    for session in 0..SESSION_COUNT {
        create_session_with_message(&cluster, &format!("away-{session}"), 0).await;
    }
    wait_for_three_replicas(&cluster).await;
    let view = cluster.nodes[0].api().get("cluster").await.unwrap();
    let voters = view["groups"][1]["voters"].as_array().unwrap();
    let (lost, survivors): (Vec<usize>, Vec<usize>) =
        (0..5).partition(|node| voters[..2].contains(&format!("node-{node}").into()));
    cluster.kill_all();

    let refusal = recover(&cluster, survivors[0], &["--accept-data-loss"], false).await;
    assert!(refusal.contains("no survivor in this plan has all of shard-"), "{refusal}");
    let mut reports = String::new();
    for node in &survivors {
        let report = recover(&cluster, *node, &["--report"], true).await;
        reports += &format!("\u{FEFF}{}\r\n\r\n", report.trim());
    }
    let file = cluster.scratch_path("survivors").display().to_string();
    fs::write(&file, reports).unwrap();
    let plan = recover(&cluster, survivors[0], &["--survivors", &file], false).await;
    assert!(plan.contains("a majority is left") && plan.contains("only the other voters"), "{plan}");
    let accepted = ["--survivors", &file, "--accept-data-loss"];
    assert!(recover(&cluster, lost[0], &accepted, false).await.contains("no report of this node"));
    for node in survivors.iter().chain(&survivors) {
        recover(&cluster, *node, &accepted, true).await;
    }

    lost.iter().for_each(|node| fs::remove_dir_all(&cluster.nodes[*node].spec.data_dir).unwrap());
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    wait_for_three_replicas(&cluster).await;
    cluster.wait_until_all_ready().await;
    for session in 0..SESSION_COUNT {
        assert_session_has_message(&cluster, &format!("away-{session}"), session % 5).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_nodes_that_start_before_the_recovered_one_are_reported_on_both_sides() {
    let mut cluster = PROFILE.start_with(3, &SHORT_LEASES).await;
    cluster.kill_all();
    recover(&cluster, 0, &["--accept-data-loss"], true).await;
    cluster.nodes[1..].iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_ready(1).await;
    cluster.wait_until_ready(2).await;
    cluster.nodes[0].spawn();
    for node in &cluster.nodes {
        wait_for_warning(node, "second_cluster", true).await;
        assert!(!node.spec.data_dir.join("set-aside").exists());
    }
    cluster.nodes[1..].iter_mut().for_each(TestNode::kill);
    wait_for_warning(&cluster.nodes[0], "second_cluster", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forgotten_survivor_is_told_to_finish_the_recovery() {
    let mut cluster = PROFILE.start(3).await;
    // It is out of date, so the roster continues from another node.
    cluster.nodes[0].terminate();
    cluster.nodes[0].wait_for_exit(HANG_TIMEOUT).await;
    create_session_with_message(&cluster, "away", 1).await;
    cluster.nodes[1..].iter_mut().for_each(TestNode::kill);
    let mut reports = String::new();
    for node in 0..3 {
        reports += &recover(&cluster, node, &["--report"], true).await;
    }
    let file = cluster.scratch_path("survivors").display().to_string();
    fs::write(&file, reports).unwrap();
    let accepted = ["--survivors", &file, "--accept-data-loss"];
    for node in [1, 2] {
        recover(&cluster, node, &accepted, true).await;
    }
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    wait_for_log_line(&cluster.nodes[0], "the recovered cluster needs the data of this node").await;
    assert_eq!(cluster.nodes[0].log_lines("empty its node.data_dir"), [""; 0]);

    cluster.nodes[0].kill();
    recover(&cluster, 0, &accepted, true).await;
    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;
    assert_session_has_message(&cluster, "away", 0).await;
}
