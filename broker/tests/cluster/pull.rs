//! Pull delivery of lifecycle events: each event is locked by one consumer, whichever node it uses and whichever node
//! fails.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Client, StatusCode};
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::PROFILE;

const CONNECTED_EVENT_TYPE: &str = "Microsoft.EventGrid.MQTTClientSessionConnected";
const SHARED_ACCESS_KEY: &str = "key-of-the-back-end";

/// Calls an operation of the pull API the way Azure's libraries do, and returns the status and body.
async fn call_operation(
    cluster: &TestCluster,
    node: usize,
    operation: &str,
    body: Option<Value>,
) -> (StatusCode, Value) {
    let base = cluster.nodes[node].api().base().to_owned();
    let url = format!("{base}/topics/any/eventsubscriptions/backend:{operation}");
    let request = Client::new().post(url).header("authorization", format!("SharedAccessKey {SHARED_ACCESS_KEY}"));
    let request = if let Some(body) = body { request.json(&body) } else { request };
    let response = request.timeout(4 * HANG_TIMEOUT).send().await.expect("HTTP request failed");
    (response.status(), response.json().await.expect("invalid JSON"))
}

/// Receives events, and returns the client id, delivery count and lock token of each.
async fn receive_events(
    cluster: &TestCluster,
    node: usize,
    max_events: usize,
    max_wait_secs: u64,
) -> Vec<(String, u64, String)> {
    let operation = format!("receive?api-version=2024-06-01&maxEvents={max_events}&maxWaitTime={max_wait_secs}");
    let (status, reply) = call_operation(cluster, node, &operation, None).await;
    assert_eq!(status, StatusCode::OK, "{reply}");
    let text = |value: &Value| value.as_str().expect("expected a string").to_owned();
    let events = reply["value"].as_array().expect("expected a list").iter();
    let events = events.map(|reply| {
        let broker = &reply["brokerProperties"];
        let data = &reply["event"]["data"];
        let count = broker["deliveryCount"].as_u64().expect("expected a number");
        (text(&data["clientSessionName"]), count, text(&broker["lockToken"]))
    });
    events.collect()
}

/// Acknowledges, releases, rejects or renews lock tokens, and returns how many of them were still valid.
async fn settle_tokens(cluster: &TestCluster, node: usize, operation: &str, tokens: &[&String]) -> usize {
    let (status, reply) = call_operation(cluster, node, operation, Some(json!({ "lockTokens": tokens }))).await;
    assert_eq!(status, StatusCode::OK, "{reply}");
    let count = |field: &str| reply[field].as_array().expect("expected a list").len();
    assert_eq!(count("succeededLockTokens") + count("failedLockTokens"), tokens.len(), "{reply}");
    count("succeededLockTokens")
}

async fn connect_and_disconnect(cluster: &TestCluster, node: usize, client_id: &str) {
    RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id)).await.disconnect().await;
}

fn ids_and_delivery_counts(received: &[(String, u64, String)]) -> Vec<(&str, u64)> {
    received.iter().map(|(name, count, _)| (name.as_str(), *count)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledgements_and_locks_survive_leader_failure() {
    let mut cluster = PROFILE.start(3).await;
    let sink = json!({ "type": "pull", "secret": SHARED_ACCESS_KEY, "types": [CONNECTED_EVENT_TYPE] });
    assert_eq!(put(&cluster, "sinks/backend", sink).await, StatusCode::CREATED);
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    for client_id in ["a", "b", "c", "d"] {
        connect_and_disconnect(&cluster, others[0], client_id).await;
    }
    let received = receive_events(&cluster, leader, 3, 10).await;
    assert_eq!(ids_and_delivery_counts(&received), [("a", 1), ("b", 1), ("c", 1)]);
    let [a, b, c] = [0, 1, 2].map(|index| &received[index].2);
    assert_eq!(settle_tokens(&cluster, leader, "acknowledge", &[a]).await, 1);
    assert_eq!(settle_tokens(&cluster, leader, "release", &[b]).await, 1);
    cluster.nodes[leader].kill();

    let renewed = until("another node leads", 4 * HANG_TIMEOUT, || async {
        let (status, reply) =
            call_operation(&cluster, others[0], "renewLock", Some(json!({ "lockTokens": [c] }))).await;
        if status.is_success() { Ok(reply) } else { Err(reply.to_string()) }
    })
    .await;
    assert_eq!(renewed["succeededLockTokens"], json!([c]));
    let rest = receive_events(&cluster, others[1], 10, 10).await;
    assert_eq!(ids_and_delivery_counts(&rest), [("b", 2), ("d", 1)]);
    assert_eq!(
        settle_tokens(&cluster, others[0], "acknowledge", &[b, &rest[0].2, &rest[1].2]).await,
        2,
        "one lock token is outdated"
    );
    assert_eq!(
        settle_tokens(&cluster, others[1], "acknowledge", &[a, c]).await,
        1,
        "the first one has been acknowledged before"
    );
    assert!(receive_events(&cluster, others[0], 10, 1).await.is_empty());
    assert_eq!(sink_counts(&cluster, others[0]).await, [0, 0, 0]);
}

/// Returns the sink's lag, its received but unacknowledged events, and its dead letters.
async fn sink_counts(cluster: &TestCluster, node: usize) -> [u64; 3] {
    let details = cluster.nodes[node].api().get("sinks/backend").await.expect("failed to get sink");
    ["lag", "waiting", "dead_letters"].map(|field| details[field].as_u64().expect("expected a number"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_is_redelivered_after_lock_expiry_until_dead_lettered() {
    let cluster = PROFILE.start_with(1, &["sinks.visibility_timeout=4s", "sinks.max_attempts=2"]).await;
    let sink = json!({ "type": "pull", "secret": SHARED_ACCESS_KEY, "types": [CONNECTED_EVENT_TYPE] });
    assert_eq!(put(&cluster, "sinks/backend", sink).await, StatusCode::CREATED);
    connect_and_disconnect(&cluster, 0, "device").await;
    let first = receive_events(&cluster, 0, 1, 10).await;
    assert!(receive_events(&cluster, 0, 1, 1).await.is_empty(), "the event is locked");
    let renewed_at = Instant::now();
    assert_eq!(settle_tokens(&cluster, 0, "renewLock", &[&first[0].2]).await, 1);
    let second = receive_events(&cluster, 0, 1, 30).await;
    assert!(renewed_at.elapsed() >= Duration::from_millis(3_950), "{:?}", renewed_at.elapsed());
    assert_eq!((ids_and_delivery_counts(&second), sink_counts(&cluster, 0).await), (vec![("device", 2)], [0, 1, 0]));
    assert_eq!(settle_tokens(&cluster, 0, "acknowledge", &[&first[0].2]).await, 0, "the lock has expired");
    until("the event is a dead letter", HANG_TIMEOUT, || async {
        assert!(receive_events(&cluster, 0, 1, 1).await.is_empty(), "there is no third attempt");
        let progress = sink_counts(&cluster, 0).await;
        if progress == [0, 0, 1] { Ok(()) } else { Err(format!("{progress:?}")) }
    })
    .await;

    // An operator retries the dead letter, and the consumer rejects it.
    for _ in 0..2 {
        assert!(cluster.ctl(0, &["sinks", "retry", "backend"], "").await.status.success());
        let again = receive_events(&cluster, 0, 1, 10).await;
        assert_eq!(ids_and_delivery_counts(&again), [("device", 1)]);
        assert_eq!(settle_tokens(&cluster, 0, "reject", &[&again[0].2]).await, 1);
        assert_eq!(sink_counts(&cluster, 0).await, [0, 0, 1]);
    }
    assert!(cluster.ctl(0, &["sinks", "retry", "backend"], "").await.status.success());
    let again = receive_events(&cluster, 0, 1, 10).await;
    assert_eq!(settle_tokens(&cluster, 0, "acknowledge", &[&again[0].2]).await, 1);
    assert_eq!(sink_counts(&cluster, 0).await, [0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_consumers_each_get_distinct_events() {
    const CONSUMERS: usize = 12;
    const CLIENTS: usize = 40;
    let cluster = PROFILE.start(2).await;
    let created = cluster
        .ctl(
            0,
            &["sinks", "set", "backend", "--pull", "--only", CONNECTED_EVENT_TYPE],
            &format!("{SHARED_ACCESS_KEY}\n"),
        )
        .await;
    assert!(created.status.success(), "{created:?}");
    let cluster = &cluster;
    let count = &AtomicUsize::new(0);
    let consumers = join_all((0..CONSUMERS).map(|consumer| async move {
        let mut all = Vec::new();
        while count.load(Ordering::Relaxed) < CLIENTS {
            let received = receive_events(cluster, consumer % 2, 7, 1).await;
            let tokens: Vec<&String> = received.iter().map(|(_, _, token)| token).collect();
            assert_eq!(settle_tokens(cluster, (consumer + 1) % 2, "acknowledge", &tokens).await, tokens.len());
            count.fetch_add(received.len(), Ordering::Relaxed);
            all.extend(received.into_iter().map(|(name, _, _)| name));
        }
        all
    }));
    let devices = async {
        for device in 0..CLIENTS {
            connect_and_disconnect(cluster, device % 2, &format!("device-{device:02}")).await;
        }
    };
    let (received, ()) = tokio::join!(consumers, devices);
    let mut received: Vec<String> = received.into_iter().flatten().collect();
    received.sort();
    assert_eq!(received, (0..CLIENTS).map(|device| format!("device-{device:02}")).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_key_and_bad_requests_get_azure_error_format() {
    let cluster = PROFILE.start_with(1, &["http.token=of-the-operator"]).await;
    let api = cluster.nodes[0].api();
    let operator = api.clone().with_token("of-the-operator");
    for (name, kind) in
        [("backend", json!({ "type": "pull", "secret": SHARED_ACCESS_KEY })), ("audit", json!({ "type": "file" }))]
    {
        let created = operator.request(reqwest::Method::PUT, &format!("/api/v1/sinks/{name}"), Some(&kind)).await;
        assert_eq!(created.expect("HTTP request failed").status(), StatusCode::CREATED);
    }
    let error_status_and_code = async |subscription: &str, key: &str, body: &'static str| {
        let url = format!("{}/topics/any/eventsubscriptions/{subscription}", api.base());
        let request = Client::new().post(url).header("authorization", key).body(body).timeout(HANG_TIMEOUT);
        let response = request.send().await.expect("HTTP request failed");
        let status = response.status();
        let reply = response.json::<Value>().await.expect("invalid JSON");
        assert!(reply["error"]["message"].as_str().is_some_and(|message| !message.is_empty()), "{reply}");
        (status.as_u16(), reply["error"]["code"].as_str().expect("missing code").to_owned())
    };
    let authorization = format!("SharedAccessKey {SHARED_ACCESS_KEY}");
    for key in ["SharedAccessKey wrong", "SharedAccessKey ", "Bearer of-the-operator", SHARED_ACCESS_KEY] {
        assert_eq!(error_status_and_code("backend:receive", key, "").await, (401, "Unauthorized".into()), "{key}");
    }
    for subscription in ["nowhere:receive", "audit:receive"] {
        assert_eq!(error_status_and_code(subscription, &authorization, "").await.0, 401, "{subscription}");
    }
    for (subscription, body, status) in [
        ("backend:receive?maxEvents=101", "", 400),
        ("backend:receive?maxWaitTime=soon", "", 400),
        ("backend:release?releaseDelayInSeconds=3601", r#"{"lockTokens":[]}"#, 400),
        ("backend:acknowledge", r#"{"tokens":[]}"#, 400),
        ("backend:acknowledge", "{", 400),
        ("backend:forget", "", 404),
        ("backend", "", 404),
    ] {
        assert_eq!(error_status_and_code(subscription, &authorization, body).await.0, status, "{subscription}");
    }
}
