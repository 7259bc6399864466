//! An upgrade can be rolled back until it is finalized. Both versions are the current code, with different feature levels.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::{Method, StatusCode};
use rollcall_simulator::scripted::faults;
use rollcall_state::roster::level::MIN_LEVEL as OLD_LEVEL;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::NodeSpec;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use crate::PROFILE;

/// The level of the newer version. It need not have any feature yet.
const NEW_LEVEL: u32 = OLD_LEVEL + 1;
const WAIT_SETTING: &str = "cluster.finalize_after=60s";
const WAIT: Duration = Duration::from_secs(60);
/// Long enough for the leader to check the members' levels several times.
const CHECK_TIME: Duration = Duration::from_secs(5);

async fn status(cluster: &TestCluster, node: usize) -> Value {
    cluster.nodes[node].api().get("cluster?hash=false").await.expect("failed to get the status")
}

async fn wait_for_level(cluster: &TestCluster, level: u32) {
    for node in 0..cluster.nodes.len() {
        until(&format!("the level is {level}"), HANG_TIMEOUT, || async {
            let status = status(cluster, node).await;
            if status["level"] == level { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
    }
}

async fn start_old_cluster(count: u16, settings: &[&str]) -> TestCluster {
    let starting = PROFILE.start_customized(count, settings, |spec| faults::set_feature_level(spec, Some(OLD_LEVEL)));
    let cluster = starting.await;
    wait_for_level(&cluster, OLD_LEVEL).await;
    cluster
}

async fn stop(cluster: &mut TestCluster, node: usize) {
    cluster.nodes[node].terminate();
    cluster.nodes[node].wait_for_exit(HANG_TIMEOUT).await;
}

/// Starts a stopped node with the version that supports `level`, and gives it time to report that.
async fn start_version(cluster: &mut TestCluster, node: usize, level: u32) {
    faults::set_feature_level(&cluster.nodes[node].spec, Some(level));
    cluster.nodes[node].spawn();
    cluster.wait_until_ready(node).await;
    sleep(Duration::from_secs(1)).await;
}

async fn install_on_all(cluster: &mut TestCluster, level: u32) {
    for node in 0..cluster.nodes.len() {
        stop(cluster, node).await;
        start_version(cluster, node, level).await;
    }
}

async fn finalize(cluster: &TestCluster) -> (StatusCode, String) {
    let api = cluster.nodes[0].api();
    let response = api.request(Method::POST, "/api/v1/upgrade/finalize", None).await.expect("HTTP request failed");
    (response.status(), response.text().await.expect("failed to read the response"))
}

fn read_all_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("failed to list directory") {
        let path = entry.expect("failed to list directory").path();
        if path.is_dir() {
            files.append(&mut read_all_files(&path));
        } else {
            let content = fs::read(&path).expect("failed to read file");
            files.insert(path, content);
        }
    }
    files
}

/// Asserts that the level stays until shortly before `end`, and rises shortly after it.
async fn assert_level_rises_at(cluster: &TestCluster, end: Instant) {
    assert!(Instant::now() < end - CHECK_TIME);
    sleep_until(end - CHECK_TIME).await;
    assert_eq!(status(cluster, 0).await["level"], OLD_LEVEL);
    sleep_until(end + CHECK_TIME).await;
    let status = status(cluster, 0).await;
    assert_eq!((&status["level"], &status["upgrade"]), (&NEW_LEVEL.into(), &Value::Null));
}

#[apply(simulated!)]
async fn new_cluster_begins_at_the_highest_level() {
    let install = |spec: &mut NodeSpec| faults::set_feature_level(spec, Some(NEW_LEVEL));
    let cluster = PROFILE.start_customized(3, &["cluster.finalize_after=never"], install).await;
    wait_for_level(&cluster, NEW_LEVEL).await;
    assert_eq!(finalize(&cluster).await.0, StatusCode::OK);
}

#[apply(simulated!)]
async fn majority_raises_the_level_and_no_node_is_ready_below_it() {
    let mut cluster = TestCluster::spawn_customized(3, &PROFILE.prepare(&[]), |_| {});
    let deadline = Instant::now() + HANG_TIMEOUT;
    while cluster.nodes[0].log_lines("formed a cluster").is_empty() {
        assert!(Instant::now() < deadline, "no cluster forms");
        sleep(Duration::from_millis(1)).await;
    }
    cluster.nodes[2].kill();
    for node in &mut cluster.nodes[..2] {
        node.wait_until_ready().await;
        assert_eq!(node.api().get("cluster?hash=false").await.unwrap()["level"], OLD_LEVEL);
    }
}

#[apply(simulated!)]
async fn raising_the_level_of_a_new_cluster_is_no_outage() {
    let cluster = PROFILE.start(1).await;
    let outages = cluster.nodes[0].api().get("presence-outages").await.unwrap();
    assert_eq!(outages["items"], json!([]));
}

#[apply(simulated!)]
async fn node_exits_beside_an_outdated_peer_before_it_changes_its_disk() {
    let mut cluster = start_old_cluster(3, &[]).await;
    cluster.kill_all();
    // Without its data, this node can stand for a version that could not read it.
    fs::remove_dir_all(&cluster.nodes[0].spec.data_dir).unwrap();
    faults::set_feature_level(&cluster.nodes[0].spec, Some(OLD_LEVEL - 1));
    cluster.nodes[0].spawn();
    sleep(CHECK_TIME).await;

    let node = &mut cluster.nodes[1];
    // No earlier release has written this file.
    fs::remove_file(node.spec.data_dir.join("level")).unwrap();
    let before = read_all_files(&node.spec.data_dir);
    node.spawn();
    assert!(!node.wait_for_exit(HANG_TIMEOUT).await.success());
    assert!(node.log_tail(20).contains("stop all nodes, or upgrade to 0.4.0 first"), "{}", node.log_tail(20));
    assert!(read_all_files(&node.spec.data_dir) == before, "the data directory has changed");
}

#[apply(simulated!)]
async fn running_cluster_refuses_an_outdated_peer_and_its_nodes_still_restart() {
    let mut cluster = start_old_cluster(3, &[]).await;
    cluster.nodes[2].kill();
    fs::remove_dir_all(&cluster.nodes[2].spec.data_dir).unwrap();
    faults::set_feature_level(&cluster.nodes[2].spec, Some(OLD_LEVEL - 1));
    cluster.nodes[2].spawn();
    sleep(CHECK_TIME).await;
    assert!(!cluster.nodes[2].log_lines("its version is too old").is_empty());
    cluster.nodes[..2].iter_mut().for_each(|node| node.kill());
    cluster.nodes[..2].iter_mut().for_each(|node| node.spawn());
    for node in &mut cluster.nodes[..2] {
        node.wait_until_ready().await;
    }
}

#[apply(simulated!)]
async fn wait_survives_restarts_and_wrong_clocks() {
    let mut cluster = start_old_cluster(3, &[WAIT_SETTING]).await;
    install_on_all(&mut cluster, NEW_LEVEL).await;
    let end = Instant::now() + WAIT;
    let waiting = status(&cluster, 0).await;
    assert_eq!((&waiting["warnings"], &waiting["upgrade"]["level"]), (&json!([]), &NEW_LEVEL.into()));
    let remaining_ms = waiting["upgrade"]["finalizes_at"].as_u64().unwrap() - waiting["time"].as_u64().unwrap();
    assert!(Duration::from_millis(remaining_ms).abs_diff(WAIT) < CHECK_TIME, "{waiting}");

    sleep(2 * CHECK_TIME).await;
    install_on_all(&mut cluster, NEW_LEVEL).await;
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    cluster.nodes.iter().for_each(|node| faults::set_clock_offset(&node.spec, 7 * 86_400));
    assert_level_rises_at(&cluster, end).await;
}

#[apply(simulated!)]
async fn rollback_restarts_the_wait_although_no_upgraded_node_has_seen_it() {
    let mut cluster = start_old_cluster(1, &[WAIT_SETTING]).await;
    install_on_all(&mut cluster, NEW_LEVEL).await;
    install_on_all(&mut cluster, OLD_LEVEL).await;
    sleep(WAIT).await;
    install_on_all(&mut cluster, NEW_LEVEL).await;
    assert_level_rises_at(&cluster, Instant::now() + WAIT).await;
}

#[apply(simulated!)]
async fn downtime_before_the_upgrade_does_not_count() {
    let mut cluster = start_old_cluster(3, &[WAIT_SETTING]).await;
    cluster.kill_all();
    sleep(2 * WAIT).await;
    for node in &mut cluster.nodes {
        faults::set_feature_level(&node.spec, Some(NEW_LEVEL));
        node.spawn();
    }
    cluster.wait_until_all_ready().await;
    assert_level_rises_at(&cluster, Instant::now() + WAIT).await;
}

#[apply(simulated!)]
async fn level_waits_for_an_offline_node_after_the_deadline() {
    let mut cluster = start_old_cluster(3, &["cluster.finalize_after=20s"]).await;
    install_on_all(&mut cluster, NEW_LEVEL).await;
    stop(&mut cluster, 2).await;
    sleep(Duration::from_secs(20) + CHECK_TIME).await;
    let waiting = status(&cluster, 0).await;
    assert_eq!((&waiting["level"], &waiting["upgrade"]["offline_nodes"]), (&OLD_LEVEL.into(), &json!(["node-2"])));
    start_version(&mut cluster, 2, NEW_LEVEL).await;
    wait_for_level(&cluster, NEW_LEVEL).await;
}

#[apply(simulated!)]
async fn upgrade_without_a_wait_is_finalized_at_once() {
    let mut cluster = start_old_cluster(3, &["cluster.finalize_after=0s"]).await;
    install_on_all(&mut cluster, NEW_LEVEL).await;
    wait_for_level(&cluster, NEW_LEVEL).await;
}

#[apply(simulated!)]
async fn finalizing_needs_all_nodes() {
    let mut cluster = start_old_cluster(3, &["cluster.finalize_after=never"]).await;
    stop(&mut cluster, 0).await;
    start_version(&mut cluster, 0, NEW_LEVEL).await;
    stop(&mut cluster, 2).await;
    assert_eq!(status(&cluster, 0).await["upgrade"]["outdated_nodes"], json!(["node-1", "node-2"]));
    let (code, refusal) = finalize(&cluster).await;
    assert_eq!(code, StatusCode::CONFLICT);
    assert!(
        refusal.contains("node-1 runs an older version") && refusal.contains("node-2 does not respond"),
        "{refusal}"
    );

    start_version(&mut cluster, 2, OLD_LEVEL).await;
    install_on_all(&mut cluster, NEW_LEVEL).await;
    let expected = json!({ "level": NEW_LEVEL, "finalized": false, "finalizes_at": null, "outdated_nodes": [], "offline_nodes": [] });
    assert_eq!(status(&cluster, 1).await["upgrade"], expected);

    assert_eq!(finalize(&cluster).await, (StatusCode::OK, json!({ "level": NEW_LEVEL, "upgrade": null }).to_string()));
    let audit = cluster.nodes[1].api().get("audit?search=finalize").await.unwrap();
    assert_eq!(audit["items"][0]["what"], "finalize the upgrade", "{audit}");
}
