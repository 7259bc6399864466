//! Health warnings in the API, the command line, metrics and logs.

use std::process::Output;
use std::time::Duration;

use reqwest::{Method, StatusCode};
use rollcall_chaos::disk::{DiskOperation, FaultyDisk, InjectedErrno};
use rollcall_proto::packet::QoS;
use rollcall_testkit::access::put;
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{set_sink, wait_for_sink};
use rollcall_testkit::node::TestNode;
use rollcall_testkit::receiver::{ValidationPolicy, WebhookReceiver};
use rollcall_testkit::samples::{fetch_samples, sum_samples};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

fn stdout_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Waits until the output of `rollcall ctl health` contains `needle`, or lacks it if `is_expected` is false. Returns
/// the output.
async fn wait_for_health_text(cluster: &TestCluster, needle: &str, is_expected: bool) -> String {
    until(&format!("health mentions {needle}: {is_expected}"), HANG_TIMEOUT, || async {
        let health = cluster.ctl(0, &["health"], "").await;
        let text = stdout_text(&health);
        if text.contains(needle) == is_expected { Ok(text) } else { Err(format!("{health:?}")) }
    })
    .await
}

/// Waits until a node lists a warning of the kind `about` that contains `text`.
pub async fn wait_for_warning(node: &TestNode, about: &str, text: &str) {
    // Presence groups are sampled once a minute.
    until(&format!("health reports {about}: {text}"), HANG_TIMEOUT + Duration::from_secs(60), || async {
        let status = node.api().get("cluster?hash=false").await?;
        let mut warnings = status["warnings"].as_array().expect("no warnings").iter();
        let is_listed = warnings.any(|warning| warning["about"] == about && warning["text"].to_string().contains(text));
        if is_listed && status["health"]["state"] != "serving" { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

/// Returns how many nodes the first node reports as up and as unknown.
async fn node_state_counts(cluster: &TestCluster) -> [f64; 2] {
    let samples = fetch_samples(&cluster.nodes[0].api()).await;
    ["up", "unknown"].map(|state| sum_samples(&samples, "rollcall_cluster_nodes", &[("state", state)]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_loss_is_reported_and_undecided_change_can_be_tracked() {
    // Without a quorum, a change gets its response after the claim timeout. It is proposed only if no heartbeat is pending.
    let mut cluster = PROFILE.start_with(3, &["cluster.claim_timeout=5s", "presence.precision=1h"]).await;
    assert!(!stdout_text(&cluster.ctl(0, &["status"], "").await).contains("WARNING"));
    assert_eq!(node_state_counts(&cluster).await, [3.0, 0.0]);
    cluster.nodes[1].kill();
    wait_for_health_text(&cluster, "node-1 does not answer", true).await;
    cluster.nodes[2].kill();
    wait_for_health_text(&cluster, "reaches no majority", true).await;
    wait_for_health_text(&cluster, "does not answer", false).await;
    let status = stdout_text(&cluster.ctl(0, &["status"], "").await);
    assert!(status.starts_with("No majority: nobody can connect") && status.contains("\nWARNING since "), "{status}");
    let nodes = until("both are shown as silent", HANG_TIMEOUT, || async {
        let nodes = cluster.ctl(0, &["nodes"], "").await;
        if stdout_text(&nodes).matches("up, silent since").count() == 2 { Ok(nodes) } else { Err(format!("{nodes:?}")) }
    })
    .await;
    assert!(stderr_text(&nodes).contains("reaches no majority"), "{nodes:?}");
    let waited = cluster.ctl(0, &["wait", "--timeout", "1s"], "").await;
    assert!(!waited.status.success() && stderr_text(&waited).contains("reaches no majority"), "{waited:?}");
    assert_eq!(node_state_counts(&cluster).await, [1.0, 2.0]);
    let api = cluster.nodes[0].api();
    assert!(api.metric("rollcall_majority_silence_seconds").await > 2.0);

    let limits = json!({ "max_connections": 77 });
    let response = api.request(Method::PUT, "/api/v1/limits", Some(&limits)).await.expect("HTTP request failed");
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    let problem: Value = response.json().await.expect("invalid problem JSON");
    assert_eq!(problem["title"], "Not decided yet", "{problem}");
    let change = format!("changes/{}", problem["change"]);
    assert_eq!(api.get(&change).await.expect("change not found")["state"], "undecided");

    cluster.nodes[1].spawn();
    cluster.nodes[2].spawn();
    let decided = until("the change is decided", HANG_TIMEOUT, || async {
        let change_status = api.get(&change).await?;
        if change_status["state"] == "undecided" { Err(change_status.to_string()) } else { Ok(change_status) }
    })
    .await;
    // An undecided change may or may not be applied, but the reported state must match what happened.
    let is_applied = api.get("limits").await.expect("failed to get limits")["max_connections"] == 77;
    assert_eq!(decided["state"], if is_applied { "made" } else { "not_made" }, "{decided}");
    cluster.wait_until_all_ready().await;
    wait_for_health_text(&cluster, "reaches no majority", false).await;
    // The first node learns from its next round of pings that the others respond again.
    until("all nodes count as up", HANG_TIMEOUT, || async {
        let counts = node_state_counts(&cluster).await;
        if counts == [3.0, 0.0] { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_reports_failing_sink_open_listener_and_expired_certificate() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let old = TestCa::new(dir.path(), "authority").issue_with_validity("old", Duration::ZERO);
    let tls = [
        "listeners.old.type=tls".to_owned(),
        "listeners.old.bind=127.0.0.1:0".to_owned(),
        format!("listeners.old.tls.cert={}", old.cert.display()),
        format!("listeners.old.tls.key={}", old.key.display()),
        "listeners.open.bind=0.0.0.0:0".to_owned(),
    ];
    let cluster = PROFILE.start_with(1, &tls.each_ref().map(String::as_str)).await;
    let node = &cluster.nodes[0];
    wait_for_health_text(&cluster, "the certificate of the listener old has expired", true).await;
    wait_for_health_text(&cluster, "the listener open at 0.0.0.0:0 is open", true).await;
    assert!(!node.log_lines("the certificate has expired").is_empty());
    assert!(!node.log_lines("the listener open at").is_empty());

    let sink = json!({ "type": "webhook", "url": "http://127.0.0.1:1/" });
    assert_eq!(put(&cluster, "sinks/backend", sink).await, StatusCode::CREATED);
    RawClient::connect(node.mqtt(), &ClientOptions::v5("pump-7")).await.disconnect().await;
    wait_for_health_text(&cluster, "the sink backend is failing", true).await;
    let listed = stdout_text(&cluster.ctl(0, &["sinks", "list"], "").await);
    assert!(listed.contains("FAILING_SINCE") && listed.contains("127.0.0.1:1"), "{listed}");
    assert!(!node.log_lines("sink is failing").is_empty());
}

#[apply(simulated!)]
async fn clean_shutdown_logs_no_error() {
    let mut cluster = PROFILE.start(3).await;
    let mut clients = Vec::new();
    for node in &cluster.nodes {
        clients.push(RawClient::connect(node.mqtt(), &ClientOptions::v5(format!("at-{}", node.spec.name))).await);
    }
    for node in &mut cluster.nodes {
        node.terminate();
        assert!(node.wait_for_exit(HANG_TIMEOUT).await.success());
        let errors = node.log_lines("\"ERROR\"");
        assert!(errors.is_empty(), "{}", errors.join("\n"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_fails_with_a_wrong_token_and_warns_without_one() {
    let cluster = TestCluster::spawn_customized(1, &["http.token=a-long-random-admin-token"], |_| {});
    let anonymous = until("the node is ready", HANG_TIMEOUT, || async {
        let health = cluster.ctl(0, &["health"], "").await;
        if health.status.success() { Ok(health) } else { Err(format!("{health:?}")) }
    })
    .await;
    assert!(stderr_text(&anonymous).contains("the health of the cluster is unknown"), "{anonymous:?}");
    let wrong = cluster.ctl(0, &["--token", "wrong", "health"], "").await;
    assert!(!wrong.status.success() && wrong.stdout.is_empty() && stderr_text(&wrong).contains("401"), "{wrong:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_need_attention_until_they_are_discarded() {
    let cluster = PROFILE.start(1).await;
    let node = &cluster.nodes[0];
    let receiver = WebhookReceiver::start_with(ValidationPolicy::NoHeaders, |_| StatusCode::BAD_REQUEST).await;
    set_sink(&cluster, "backend", json!({ "type": "webhook", "url": receiver.url, "messages": ["plant/#"] })).await;
    let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5("pump-7")).await;
    client.publish("plant/7", b"900", QoS::AtLeastOnce).await;
    wait_for_sink(&cluster, "backend", |sink| sink["dead_letters"] == 1).await;
    wait_for_warning(node, "dead_letters", "backend has 1 dead letter (last error: it answered 400").await;
    let listed = stdout_text(&cluster.ctl(0, &["sinks", "list"], "").await);
    assert!(listed.contains("dead letters") && !listed.contains("running"), "{listed}");
    let samples = fetch_samples(&node.api()).await;
    assert_eq!(sum_samples(&samples, "rollcall_health_warnings", &[("about", "dead_letters")]), 1.0);
    assert_eq!(node.api().get("nodes").await.unwrap()["items"][0]["connections"], 1, "the sink is no client");

    assert!(cluster.ctl(0, &["sinks", "discard", "backend"], "").await.status.success());
    wait_for_health_text(&cluster, "dead letter", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_reports_the_certificate_and_the_failed_disk_of_another() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let identity = TestCa::new(dir.path(), "ca").issue_with_validity("node", Duration::from_secs(3_600));
    let tls = [
        "type=tls".to_owned(),
        "bind=127.0.0.1:0".to_owned(),
        "tls.reload_interval=1s".to_owned(),
        format!("tls.cert={}", identity.cert.display()),
        format!("tls.key={}", identity.key.display()),
    ];
    let mut cluster = PROFILE
        .start_customized(3, &["node.exit_delay=1h"], |spec| {
            if spec.name == "node-2" {
                spec.settings.extend(tls.iter().map(|setting| format!("listeners.secure.{setting}")));
                spec.env = FaultyDisk::for_data_dir(&spec.data_dir).env();
            }
        })
        .await;
    let observer = &cluster.nodes[0];
    wait_for_warning(observer, "certificate_expiring", "on node-2: the certificate of the listener secure").await;
    let valid = std::fs::read(&identity.cert).unwrap();
    std::fs::write(&identity.cert, "no certificate").unwrap();
    wait_for_warning(observer, "certificate_invalid", "on node-2").await;
    std::fs::write(&identity.cert, valid).unwrap();
    wait_for_health_text(&cluster, "unreadable or invalid", false).await;

    FaultyDisk::for_data_dir(&cluster.nodes[2].spec.data_dir).inject_error(DiskOperation::Sync, InjectedErrno::Io);
    // The claim makes every node sync, whether or not it survives an election.
    let _ = RawClient::try_connect(observer.mqtt(), &ClientOptions::v5("pump-7")).await;
    wait_for_warning(observer, "disk_failed", "the last report of node-2").await;
    cluster.nodes[2].kill();
    wait_for_warning(&cluster.nodes[0], "disk_failed", "Input/output error").await;
}

#[apply(simulated!)]
async fn outage_of_a_group_is_reported_although_most_of_its_devices_are_gone() {
    let cluster = PROFILE.start(1).await;
    let node = &cluster.nodes[0];
    let mut clients = Vec::new();
    for number in 0..65 {
        clients
            .push(RawClient::connect(node.mqtt(), &ClientOptions::v5(format!("north-{number}")).keep_alive(0)).await);
        clients.truncate(30);
    }
    assert!(put(&cluster, "presence-groups/north", json!({"client_id": "north-*"})).await.is_success());
    // The baseline is learned while the clients stay connected.
    assert!(!clients[0].is_closed_within(Duration::from_secs(230)).await);
    assert_eq!(node.api().get("cluster").await.unwrap()["warnings"], json!([]));
    drop(clients);
    wait_for_warning(node, "group_offline", "north").await;
}

#[apply(simulated!)]
async fn policy_that_trusts_client_ids_needs_attention() {
    let cluster = PROFILE.start(1).await;
    let policy = json!({ "priority": 1, "effect": "allow", "actions": ["pub"], "resources": ["plant/${ClientId}/#"] });
    assert!(put(&cluster, "policies/own-topics", policy).await.is_success());
    wait_for_warning(&cluster.nodes[0], "client_id_unbound", "own-topics").await;
}
