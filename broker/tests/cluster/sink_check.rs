//! `POST /api/v1/sinks/{name}/check` connects to a destination, and neither saves the sink nor delivers anything.
//!
//! The suite `forwarding` checks real Kafka and PostgreSQL servers.

use reqwest::{Method, StatusCode};
use rollcall_testkit::access::{PASSWORD, put};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{check_sink, set_sink};
use rollcall_testkit::ports::PortBlock;
use rollcall_testkit::receiver::{ValidationPolicy, WebhookReceiver};
use serde_json::{Value, json};

use crate::PROFILE;

async fn assert_check(cluster: &TestCluster, sink: &Value, expected_ok: bool, expected_detail: &str) {
    let (ok, detail) = check_sink(cluster, "checked", sink).await;
    assert!(ok == expected_ok && detail.contains(expected_detail), "{sink}: {ok}: {detail}");
    assert!(!detail.contains("hidden"), "{detail}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_type_of_sink_is_checked_and_nothing_is_saved_or_delivered() {
    let cluster = PROFILE.start_with(1, &["sinks.timeout=5s"]).await;
    let receiver = WebhookReceiver::start().await;
    let selective = WebhookReceiver::start_with(ValidationPolicy::AllowOnly("other"), |_| StatusCode::OK).await;
    let mut ports = PortBlock::reserve();
    let closed = format!("127.0.0.1:{}", ports.take(1));
    for (sink, ok, detail) in [
        (json!({ "type": "webhook", "url": receiver.url }), true, "reachable"),
        (json!({ "type": "webhook", "url": selective.url }), false, "other origins"),
        (json!({ "type": "webhook", "url": format!("http://{closed}/?code=hidden") }), false, "refused"),
        (json!({ "type": "file" }), true, "checked.ndjson"),
        (json!({ "type": "topic", "topic": "presence" }), true, "valid"),
        (json!({ "type": "pull", "secret": "hidden" }), true, "valid"),
        (json!({ "type": "postgres", "url": format!("postgres://a@{closed}/b"), "table": "c" }), false, "refused"),
        (json!({ "type": "bridge", "url": format!("mqtt://{closed}"), "topics": ["# out 1"] }), false, "refused"),
    ] {
        assert_check(&cluster, &sink, ok, detail).await;
    }
    let api = cluster.nodes[0].api();
    assert_eq!(api.get("sinks").await.expect("failed to list sinks")["items"], json!([]));
    assert_eq!(receiver.validation_requests().len(), 1);
    assert!(receiver.calls().is_empty());
    let invalid = api.request(Method::POST, "/api/v1/sinks/checked/check", Some(&json!({ "type": "webhook" }))).await;
    assert_eq!(invalid.expect("HTTP request failed").status(), StatusCode::UNPROCESSABLE_ENTITY);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_is_verified_only_if_it_has_agreed_to_deliveries() {
    let cluster = PROFILE.start(1).await;
    let consenting = WebhookReceiver::start().await;
    let silent = WebhookReceiver::start_with(ValidationPolicy::NoHeaders, |_| StatusCode::OK).await;
    let without_routes = rollcall_testkit::http::spawn_http_server(axum::Router::new()).await;
    for (url, expected) in [
        (&consenting.url, [true, true]),
        (&silent.url, [true, false]),
        (&format!("http://{without_routes}/"), [false, false]),
    ] {
        let sink = json!({ "type": "webhook", "url": url });
        let response = cluster.nodes[0].api().request(Method::POST, "/api/v1/sinks/hook/check", Some(&sink)).await;
        let check: Value = response.expect("HTTP request failed").json().await.expect("invalid JSON");
        assert_eq!(json!([check["ok"], check["verified"]]), json!(expected), "{check}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redacted_secret_stands_for_the_stored_one() {
    let (cluster, remote) = tokio::join!(PROFILE.start(1), PROFILE.start(1));
    assert_eq!(put(&remote, "users/site", json!({ "password": PASSWORD })).await, StatusCode::CREATED);
    let url = format!("mqtt://{}", remote.nodes[0].mqtt());
    let bridge =
        |secret| json!({ "type": "bridge", "url": url, "topics": ["# out 1"], "username": "site", "secret": secret });
    set_sink(&cluster, "checked", bridge(PASSWORD)).await;
    assert_check(&cluster, &bridge("…"), true, "accepted").await;
    assert_check(&cluster, &bridge("hidden"), false, "refuses").await;
    // The failed check has not replaced the stored secret.
    assert_check(&cluster, &bridge("…"), true, "accepted").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saving_a_sink_prints_its_failed_check_and_succeeds() {
    let cluster = PROFILE.start(1).await;
    let mut ports = PortBlock::reserve();
    let url = format!("postgres://a@127.0.0.1:{}/b", ports.take(1));
    let saved = cluster.ctl(0, &["sinks", "set", "db", "--postgres", &url, "--table", "c"], "").await;
    let printed = String::from_utf8_lossy(&saved.stdout);
    assert!(saved.status.success() && printed.contains("refused"), "{saved:?}");
    assert!(printed.starts_with("db was created\nwarning: the connection test failed"), "{printed}");
}
