//! What all kinds of sinks have in common: pause, lag, replay, limits, and errors for bad definitions.

use reqwest::Method;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{call_sink_api, set_sink, wait_for_sink};
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::{ctl_sinks, publish, read_or_empty};

/// Waits until the lines of a sink's file have these values in one field.
async fn wait_for_file_values(cluster: &TestCluster, name: &str, field: &str, expected: Value) {
    let file = cluster.nodes[0].spec.data_dir.join(format!("sinks/{name}.ndjson"));
    until(&format!("{name} has {expected}"), HANG_TIMEOUT, || async {
        let value = |line| serde_json::from_str::<Value>(line).unwrap_or_default()[field].clone();
        let text = read_or_empty(&file);
        let found: Value = text.lines().map(value).collect();
        (found == expected).then_some(()).ok_or(found.to_string())
    })
    .await;
}

#[tokio::test]
async fn paused_sink_reports_lag_resumes_and_can_replay() {
    let cluster = TestCluster::start_with(1, &["inbox.max_messages=2", "sinks.max_messages=4"]).await;
    ctl_sinks(&cluster, &["set", "log", "--file", "--messages", "a/#", "--mode", "json", "--keep", "2"], "").await;
    ctl_sinks(&cluster, &["pause", "log"], "").await;
    let details = ctl_sinks(&cluster, &["show", "log", "--json"], "").await;
    ctl_sinks(&cluster, &["set", "log", "--from", "-"], &details.replace("a/#", "a/+")).await;
    publish(&cluster, &[("a/1", b"0"), ("a/1", b"1"), ("a/1", b"[\n2]"), ("a/1", b"three"), ("a/1", b"4")]).await;
    let sink = wait_for_sink(&cluster, "log", |sink| {
        sink["position"]["missed"] == 1 && sink["lag_seconds"].as_u64() > Some(0)
    })
    .await;
    assert_eq!((&sink["paused"], &sink["lag"]), (&json!(true), &json!(4)));
    for (metric, expected) in [("lag_events", 4.0), ("queue_ratio", 1.0), ("paused", 1.0), ("missed_events", 1.0)] {
        assert_eq!(cluster.nodes[0].api().metric(&format!("rollcall_sink_{metric}{{sink=\"log\"}}")).await, expected);
    }

    ctl_sinks(&cluster, &["resume", "log"], "").await;
    wait_for_file_values(&cluster, "log", "data", json!([1, [2], "three", 4])).await;
    wait_for_sink(&cluster, "log", |sink| sink["position"]["inbox"]["after"] == 5 && sink["lag"] == 0).await;
    let too_far = call_sink_api(&cluster, Method::POST, "log/replay", json!({ "after": 2 })).await;
    assert!(too_far.expect_err("replay of dropped messages succeeded").to_string().contains("from 3 to 5"));
    ctl_sinks(&cluster, &["replay", "log", "--after", "4"], "").await;
    wait_for_file_values(&cluster, "log", "data", json!([1, [2], "three", 4, 4])).await;
    ctl_sinks(&cluster, &["test", "log", "--payload", "hello"], "").await;
    wait_for_file_values(&cluster, "log", "data", json!([1, [2], "three", 4, 4, "hello"])).await;
}

#[tokio::test]
async fn message_published_right_after_update_goes_to_new_url() {
    let cluster = TestCluster::start(1).await;
    let mut receivers = Vec::new();
    for _ in 0..5 {
        let receiver = WebhookReceiver::start().await;
        set_sink(&cluster, "moving", json!({ "type": "webhook", "url": receiver.url, "messages": ["a"] })).await;
        publish(&cluster, &[("a", b"1")]).await;
        until("the new URL has received the message", HANG_TIMEOUT, || async {
            receiver.calls().iter().any(|call| !call.body.is_empty()).then_some(()).ok_or("nothing yet".to_owned())
        })
        .await;
        // The old address would still accept it.
        receivers.push(receiver);
    }
}

#[tokio::test]
async fn events_are_replayed_and_invalid_definitions_are_rejected() {
    let cluster = TestCluster::start(1).await;
    set_sink(&cluster, "audit", json!({ "type": "file", "mode": "native" })).await;
    publish(&cluster, &[]).await;
    wait_for_sink(&cluster, "audit", |sink| sink["position"]["after"] == 2).await;
    ctl_sinks(&cluster, &["replay", "audit", "--after", "1"], "").await;
    wait_for_file_values(&cluster, "audit", "seq", json!([1, 2, 2])).await;
    // Update the sink before its position is stored again.
    set_sink(&cluster, "audit", json!({ "type": "file", "mode": "json" })).await;
    wait_for_sink(&cluster, "audit", |sink| sink["position"]["after"] == 2).await;
    publish(&cluster, &[]).await;
    wait_for_file_values(&cluster, "audit", "seq", json!([1, 2, 2, 3, 4])).await;

    for (sink, expected_error) in [
        (json!({ "type": "kafka", "url": "127.0.0.1:1", "topic": "t" }), "kafka://HOST:PORT"),
        (json!({ "type": "kafka", "url": "kafka://127.0.0.1:1", "topic": "a/b" }), "name of a Kafka topic"),
        (json!({ "type": "kafka", "url": "kafka://127.0.0.1:1", "topic": "${Level}" }), "is not one of"),
        (json!({ "type": "kafka", "url": "kafka://127.0.0.1:1", "topic": "t", "secret": "hunter2" }), "give sasl"),
        (
            json!({ "type": "kafka_source", "url": "kafka://127.0.0.1:1", "topic": "$SYS/a", "topics": ["t"] }),
            "only the cluster",
        ),
        (json!({ "type": "postgres", "url": "postgres://a:hunter2@127.0.0.1:1/b", "table": "t" }), "as the secret"),
        (json!({ "type": "postgres", "url": "postgres://127.0.0.1:1/b" }), "needs a table"),
        (json!({ "type": "bridge", "url": "mqtt://a:hunter2@127.0.0.1:1", "topics": ["a"] }), "without a user"),
        (json!({ "type": "bridge", "url": "mqtt://127.0.0.1:1", "topics": ["a up"] }), "in, out or both"),
    ] {
        let refusal = call_sink_api(&cluster, Method::PUT, "bad", sink).await.expect_err(expected_error).to_string();
        assert!(refusal.contains(expected_error) && !refusal.contains("hunter2"), "{refusal}");
    }
}
