//! The admin API: paginated sessions, reading and streaming events, limits, readiness, metrics, and errors as problem
//! JSON.

use futures_util::future::join_all;
use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::events::{event_summary, string_field, u64_field};
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

#[apply(simulated!)]
async fn sessions_are_paginated_with_event_seq() {
    let cluster = PROFILE.start(3).await;
    let mut clients = Vec::new();
    for index in 0..25 {
        let options = ClientOptions::v5(format!("paged-{index:02}")).persistent();
        clients.push(RawClient::connect(cluster.nodes[index % 3].mqtt(), &options).await);
    }
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v311("other")).await.disconnect().await;
    clients.remove(0).disconnect().await;
    // 26 clients have connected, and two have disconnected.
    cluster.nodes[0].api().wait_for_events(28).await;
    let head = cluster.agreed_events().await.len() as u64;
    for node in &cluster.nodes {
        let api = node.api();
        let mut ids = Vec::new();
        let mut cursor = String::new();
        let mut pages = 0;
        loop {
            let page = api.get(&format!("sessions?prefix=paged-&limit=10{cursor}")).await.expect("failed to get page");
            assert_eq!(u64_field(&page, "seq"), head, "on an idle cluster, a page has the seq of the last event");
            let items = page["items"].as_array().expect("missing items").clone();
            assert!(items.len() <= 10, "no page exceeds the limit");
            ids.extend(items.iter().map(|session| string_field(session, "clientid").to_owned()));
            pages += 1;
            match page["next"].as_str() {
                Some(next) => cursor = format!("&cursor={}", rollcall_util::percent::encode(next)),
                None => break,
            }
        }
        ids.sort();
        assert_eq!(ids, (0..25).map(|index| format!("paged-{index:02}")).collect::<Vec<_>>());
        assert_eq!(pages, 3);
    }
    let api = cluster.nodes[1].api();
    let count = async |query: &str| api.get(query).await.expect("failed to get page")["items"].as_array().map(Vec::len);
    assert_eq!(count("sessions?prefix=paged-&online=false").await, Some(1));
    assert_eq!(count("sessions?prefix=paged-&online=true").await, Some(24));
    assert_eq!(count("sessions?prefix=paged-&online=true&node=node-1").await, Some(8));
    assert_eq!(count("sessions?prefix=nobody").await, Some(0));
}

#[apply(simulated!)]
async fn every_node_returns_same_session_details() {
    let cluster = PROFILE.start(3).await;
    let mut client =
        RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("a/strange id?").username("ann")).await;
    client.subscribe("told/+", QoS::AtLeastOnce).await;
    cluster.agreed_events().await;
    let mut sessions = Vec::new();
    for node in &cluster.nodes {
        sessions.push(node.api().session("a/strange id?").await.expect("session not found"));
    }
    assert_eq!(string_field(&sessions[0], "clientid"), "a/strange id?");
    assert_eq!(sessions[0]["online"], true);
    assert!(sessions[0].to_string().contains("told/+"), "the subscriptions are listed: {}", sessions[0]);
    assert_eq!(sessions[0], sessions[1]);
    assert_eq!(sessions[0], sessions[2]);
    assert_eq!(cluster.nodes[0].api().session("nobody").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_can_be_read_from_offset_and_streamed_live() {
    let cluster = PROFILE.start(3).await;
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("before")).await.disconnect().await;
    cluster.nodes[0].api().wait_for_events(2).await;
    let events = cluster.agreed_events().await;
    let api = cluster.nodes[1].api();
    let page = api.get("events?after=0&limit=1").await.expect("failed to get page");
    assert_eq!(page["items"].as_array().map(Vec::len), Some(1), "the page respects the limit");
    let rest = api.events_after(u64_field(&events[0], "seq")).await;
    assert_eq!(rest, events[1..]);

    let mut stream = open_event_stream(&api, 0).await;
    let mut followed = Vec::new();
    while followed.len() < events.len() {
        followed.push(stream.next_event().await);
    }
    assert_eq!(followed, events, "past events come first");
    let client = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("while-followed")).await;
    let live = stream.next_event().await;
    assert_eq!(
        (string_field(&live, "clientid"), event_summary(&live).as_str()),
        ("while-followed", "client.connected")
    );
    assert_eq!(u64_field(&live, "seq"), u64_field(events.last().expect("there are events"), "seq") + 1);
    client.disconnect().await;
}

/// A reader of server-sent events.
struct EventStream {
    response: reqwest::Response,
    buffer: String,
}

async fn open_event_stream(api: &ApiClient, after: u64) -> EventStream {
    let url = format!("{}/api/v1/events?after={after}", api.base());
    let request = reqwest::Client::new().get(url).header("accept", "text/event-stream");
    let response = request.send().await.expect("failed to open stream");
    assert_eq!(response.status(), StatusCode::OK);
    let kind = response.headers()["content-type"].to_str().expect("invalid content type").to_owned();
    assert!(kind.starts_with("text/event-stream"), "{kind}");
    EventStream { response, buffer: String::new() }
}

impl EventStream {
    async fn next_event(&mut self) -> Value {
        loop {
            if let Some((block, rest)) = self.buffer.split_once("\n\n") {
                let field = |name: &str| block.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
                let found =
                    field("data:").map(|data| serde_json::from_str::<Value>(data).expect("event is not valid JSON"));
                let id = field("id:").map(str::to_owned);
                self.buffer = rest.to_owned();
                // A block without data is a keep-alive.
                let Some(event) = found else { continue };
                assert_eq!(id, Some(u64_field(&event, "seq").to_string()), "the id of an event is its seq");
                return event;
            }
            let chunk =
                tokio::time::timeout(HANG_TIMEOUT, self.response.chunk()).await.expect("timed out reading stream");
            let chunk = chunk.expect("failed to read stream").expect("stream ended");
            self.buffer.push_str(std::str::from_utf8(&chunk).expect("invalid UTF-8"));
        }
    }
}

#[apply(simulated!)]
async fn reading_events_beyond_retention_returns_410() {
    let cluster = PROFILE.start_with(1, &["events.max_stored=1000"]).await;
    let clients = (0..50).map(async |number| {
        for _ in 0..20 {
            RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(format!("busy-{number}")))
                .await
                .disconnect()
                .await;
        }
    });
    join_all(clients).await;
    let api = cluster.nodes[0].api();
    let head = until("all events are in the log", HANG_TIMEOUT, || async {
        let head = api.last_seq().await?;
        if head >= 2_000 { Ok(head) } else { Err(format!("{head} of 2000")) }
    })
    .await;
    for after in [0, head - 1_001] {
        let path = format!("/api/v1/events?after={after}&limit=10");
        let response = api.request(Method::GET, &path, None).await.expect("HTTP request failed");
        assert_problem(response, StatusCode::GONE).await;
    }
    assert_eq!(api.events_after(head - 1_000).await.len(), 1_000, "events within the retention are kept");
}

/// Asserts that the response has this status and an RFC 9457 problem JSON body with the same status.
async fn assert_problem(response: reqwest::Response, status: StatusCode) {
    assert_eq!(response.status(), status);
    let kind = response.headers().get("content-type").map(|kind| kind.to_str().unwrap_or_default().to_owned());
    assert_eq!(kind.as_deref(), Some("application/problem+json"));
    let body: Value = response.json().await.expect("invalid problem JSON");
    assert!(!string_field(&body, "title").is_empty(), "a problem has a title: {body}");
    assert_eq!(body["status"], status.as_u16(), "{body}");
}

#[apply(simulated!)]
async fn every_error_is_problem_json() {
    let cluster = PROFILE.start(1).await;
    let api = cluster.nodes[0].api();
    for (method, path, status) in [
        (Method::GET, "/api/v1/nothing-here", StatusCode::NOT_FOUND),
        (Method::GET, "/api/v1/sessions/nobody", StatusCode::NOT_FOUND),
        (Method::DELETE, "/api/v1/sessions/nobody", StatusCode::NOT_FOUND),
        (Method::POST, "/api/v1/reasons", StatusCode::METHOD_NOT_ALLOWED),
        (Method::DELETE, "/api/v1/limits", StatusCode::METHOD_NOT_ALLOWED),
        (Method::GET, "/api/v1/events?after=minus-one", StatusCode::BAD_REQUEST),
        (Method::GET, "/api/v1/events?limit=0", StatusCode::BAD_REQUEST),
        (Method::GET, "/api/v1/sessions?limit=many", StatusCode::BAD_REQUEST),
        (Method::GET, "/api/v1/sessions?cursor=%00nonsense", StatusCode::BAD_REQUEST),
        (Method::GET, "/api/v1/sessions?online=perhaps", StatusCode::BAD_REQUEST),
    ] {
        let response = api.request(method.clone(), path, None).await.expect("HTTP request failed");
        println!("{method} {path}");
        assert_problem(response, status).await;
    }
    for body in
        [json!({"max_connections": -1}), json!({"max_conections": 5}), json!([]), json!({"max_connections": "x"})]
    {
        let response = api.request(Method::PUT, "/api/v1/limits", Some(&body)).await.expect("HTTP request failed");
        let status = response.status();
        assert!(status == StatusCode::BAD_REQUEST || status == StatusCode::UNPROCESSABLE_ENTITY, "{body}: {status}");
        assert_problem(response, status).await;
    }
}

#[apply(simulated!)]
async fn limit_set_on_one_node_applies_to_all_immediately() {
    let cluster = PROFILE.start(3).await;
    let api = cluster.nodes[0].api();
    let first = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("first")).await;
    let limits = json!({"max_connections": 1});
    let response = api.request(Method::PUT, "/api/v1/limits", Some(&limits)).await.expect("HTTP request failed");
    assert!(response.status().is_success(), "{}", response.status());
    let (_, ack) = RawClient::try_connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("second"))
        .await
        .expect("no CONNACK received");
    assert_eq!(ack.reason, ReasonCode::QuotaExceeded);
    for node in &cluster.nodes {
        // A follower responds from its own copy, which may lag.
        until("the node shows the limit", HANG_TIMEOUT, || async {
            let limits = node.api().get("limits").await?;
            if limits["max_connections"] == 1 { Ok(()) } else { Err(limits.to_string()) }
        })
        .await;
    }
    let lifted = json!({"max_connections": null});
    let response = api.request(Method::PUT, "/api/v1/limits", Some(&lifted)).await.expect("HTTP request failed");
    assert!(response.status().is_success(), "{}", response.status());
    RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("third")).await.disconnect().await;
    first.disconnect().await;
}

#[apply(simulated!)]
async fn health_readiness_nodes_and_metrics_routes_report_state() {
    let mut cluster = PROFILE.start(3).await;
    let api = cluster.nodes[0].api();
    let _client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("counted")).await;
    let healthy = api.request(Method::GET, "/healthz", None).await.expect("HTTP request failed");
    assert!(healthy.status().is_success());
    let nodes = api.get("nodes").await.expect("failed to list nodes");
    let mut names: Vec<&str> =
        nodes["items"].as_array().expect("missing items").iter().map(|n| string_field(n, "name")).collect();
    names.sort_unstable();
    assert_eq!(names, ["node-0", "node-1", "node-2"], "{nodes}");
    let metrics = api
        .request(Method::GET, "/metrics", None)
        .await
        .expect("HTTP request failed")
        .text()
        .await
        .expect("failed to read response body");
    let samples = metrics.lines().filter(|line| line.starts_with("rollcall_")).count();
    assert!(samples > 5, "too few rollcall_ samples:\n{metrics}");
    assert!(!metrics.contains("counted"), "a client id is never a label");

    // With two of three nodes down, the third is alive but must stop serving once its lease expires.
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    until("the node without a quorum reports that it is not ready", HANG_TIMEOUT, || async {
        let status = api.request(Method::GET, "/readyz", None).await?.status();
        if status == StatusCode::SERVICE_UNAVAILABLE { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    assert!(api.request(Method::GET, "/healthz", None).await.expect("HTTP request failed").status().is_success());
}
