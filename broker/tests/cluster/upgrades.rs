//! An upgrade can be rolled back until it is finalized. The older version is the current code with a lower feature level.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use rollcall_simulator::scripted::faults;
use rollcall_state::roster::level::{MAX_AUTOMATIC_LEVEL as OLD_LEVEL, MAX_SUPPORTED_LEVEL as NEW_LEVEL};
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use crate::PROFILE;

const WAIT_SETTING: &str = "cluster.finalize_after=60s";
const WAIT: Duration = Duration::from_secs(60);
/// Long enough for the leader to check the members' levels several times.
const CHECK_TIME: Duration = Duration::from_secs(5);
/// A SHA-crypt hash, which the older version cannot verify.
const NEW_KIND_OF_HASH: &str = "$5$saltstring$5B8vYftHB5XPWmCOQUOgvnZ3pfxNNJVOvWHTmXrNWS5";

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
    let starting = PROFILE.start_customized(count, settings, |spec| faults::limit_feature_level(spec, Some(OLD_LEVEL)));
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
    faults::limit_feature_level(&cluster.nodes[node].spec, Some(level));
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

async fn request(cluster: &TestCluster, method: Method, path: &str, body: Option<&Value>) -> (StatusCode, String) {
    let response =
        cluster.nodes[0].api().request(method, &format!("/api/v1/{path}"), body).await.expect("HTTP request failed");
    (response.status(), response.text().await.expect("failed to read the response"))
}

async fn finalize(cluster: &TestCluster) -> (StatusCode, String) {
    request(cluster, Method::POST, "upgrade/finalize", None).await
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
    let cluster = PROFILE.start_with(3, &["cluster.finalize_after=never"]).await;
    wait_for_level(&cluster, NEW_LEVEL).await;
    assert_eq!(finalize(&cluster).await.0, StatusCode::OK);
}

#[apply(simulated!)]
async fn new_cluster_reaches_the_highest_level_if_its_first_leader_dies_on_the_way() {
    // Each step then takes long enough to be seen.
    let settings = PROFILE.prepare(&["cluster.finalize_after=never", "cluster.batch_interval=50ms"]);
    let mut cluster = TestCluster::spawn_customized(3, &settings, |_| {});
    let api = cluster.nodes[0].api().without_response_checks();
    let deadline = Instant::now() + HANG_TIMEOUT;
    while !api.get("cluster?hash=false").await.is_ok_and(|status| status["level"].as_u64() > Some(3)) {
        assert!(Instant::now() < deadline, "the level does not rise");
        sleep(Duration::from_millis(10)).await;
    }
    let leader = cluster.leader().await;
    cluster.nodes[leader].kill();
    sleep(CHECK_TIME).await;
    assert!(status(&cluster, cluster.others(leader)[0]).await["level"].as_u64() < Some(OLD_LEVEL.into()));
    start_version(&mut cluster, leader, NEW_LEVEL).await;
    wait_for_level(&cluster, NEW_LEVEL).await;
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
        faults::limit_feature_level(&node.spec, None);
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
async fn finalizing_needs_all_nodes_and_turns_on_the_new_features() {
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
    let user = json!({ "password_hash": NEW_KIND_OF_HASH });
    let (code, refusal) = request(&cluster, Method::PUT, "users/pump", Some(&user)).await;
    assert!(code == StatusCode::CONFLICT && refusal.contains("rollcall ctl upgrade finalize"), "{refusal}");
    let expected = json!({ "level": NEW_LEVEL, "finalized": false, "finalizes_at": null, "outdated_nodes": [], "offline_nodes": [] });
    assert_eq!(status(&cluster, 1).await["upgrade"], expected);

    assert_eq!(finalize(&cluster).await, (StatusCode::OK, json!({ "level": NEW_LEVEL, "upgrade": null }).to_string()));
    assert!(request(&cluster, Method::PUT, "users/pump", Some(&user)).await.0.is_success());
    let audit = cluster.nodes[1].api().get("audit?search=finalize").await.unwrap();
    assert_eq!(audit["items"][0]["what"], "finalize the upgrade", "{audit}");
}
