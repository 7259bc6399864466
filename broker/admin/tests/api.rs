//! Tests the admin API of an in-process node by calling its router directly, without sockets.

#![cfg(test)]

use std::time::Duration;

use axum::{
    body::Body,
    http::{Method, StatusCode},
};
use futures_util::StreamExt;
use rollcall_admin::Role::{Admin, Operator, Viewer};
use rollcall_admin::{AdminState, ApiRoutes, required_roles, router};
use rollcall_cluster::{ClaimOutcome, Cluster, SubscriptionLimits};
use rollcall_config::{Config, ConfigSources, EffectiveConfig};
use rollcall_core::node::{BrokerNode, JoinedNode};
use rollcall_core::plugin::Plugins;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::roster::{Claim, Subscription, SubscriptionOptions};
use rollcall_sinks::SinkManager;
use rollcall_sinks::cipher::SecretCipher;
use serde_json::{Value, json};
use tower::ServiceExt;

struct TestResponse {
    status: StatusCode,
    headers: axum::http::HeaderMap,
    body: Vec<u8>,
}

impl TestResponse {
    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    fn assert_problem(&self, status: StatusCode) {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.body));
        assert_eq!(self.headers["content-type"], "application/problem+json");
        let body = self.json();
        assert!(body["type"].as_str().is_some_and(|kind| kind.starts_with("urn:rollcall:problem:")), "{body}");
        assert!(!body["title"].as_str().unwrap().is_empty());
        assert_eq!(body["status"], status.as_u16());
        assert!(!body["detail"].as_str().unwrap().is_empty());
    }
}

fn default_config_with_overrides(set: &[&str]) -> Config {
    let set = set.iter().map(ToString::to_string).collect();
    EffectiveConfig::load(&ConfigSources { set, ..ConfigSources::default() }).unwrap().config
}

/// Returns the API state of a node that has not opened its data directory yet.
fn starting_state(set: &[&str]) -> AdminState {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    AdminState::new(&default_config_with_overrides(set), recorder.handle(), &[]).unwrap()
}

/// A ready single-node cluster and its API state.
struct ReadyNode {
    state: AdminState,
    cluster: Cluster,
    _node: BrokerNode,
    _dir: tempfile::TempDir,
}

async fn start_node() -> ReadyNode {
    let dir = tempfile::tempdir().unwrap();
    let data = format!("node.data_dir={}", dir.path().join("data").display());
    let binds = ["listeners.tcp.bind=127.0.0.1:0", "http.bind=127.0.0.1:0", "cluster.rpc_bind=127.0.0.1:0"];
    let set = [&binds[..], &[&data, "http.max_event_streams=1"]].concat();
    let config = default_config_with_overrides(&set);
    let joined = JoinedNode::join(&config, None).await.unwrap();
    let sinks = SinkManager::start(&config, &joined.node, SecretCipher::new(&config.node).unwrap(), None);
    let node = joined.listen(Plugins::default());
    let state = starting_state(&set);
    let cluster = node.cluster.clone();
    state.attach(&node, sinks);
    tokio::time::timeout(Duration::from_secs(120), async {
        while cluster.lifecycle().readiness().is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
    .unwrap();
    ReadyNode { state, cluster, _node: node, _dir: dir }
}

impl ReadyNode {
    async fn get(&self, path: &str) -> TestResponse {
        request_with_token(self.state.clone(), "GET", path, None).await
    }

    /// Creates a persistent session with one subscription, and returns its epoch.
    async fn connect(&self, client_id: &str) -> u64 {
        let claim = Claim {
            client_id: client_id.into(),
            connection: 1_000_000,
            protocol_level: 5,
            session_expiry_secs: 3_600,
            ..Claim::default()
        };
        let ClaimOutcome::Granted { epoch, .. } = self.cluster.sessions().claim(claim).await.unwrap() else {
            panic!("claim was refused")
        };
        let subscription = Subscription {
            filter: "told/+".into(),
            options: Some(SubscriptionOptions { qos: 1, ..SubscriptionOptions::default() }),
        };
        self.cluster
            .sessions()
            .subscribe(ClientId::from_validated(client_id), epoch, vec![subscription], SubscriptionLimits::UNLIMITED)
            .await
            .unwrap();
        epoch.0
    }
}

/// Passes one request through a new router for `state`, and reads the whole response.
async fn call_router(state: AdminState, request: axum::http::Request<Body>) -> TestResponse {
    let response = router(state, ApiRoutes::new()).oneshot(request).await.unwrap();
    let (parts, body) = response.into_parts();
    let body = axum::body::to_bytes(body, 1 << 20).await.unwrap().to_vec();
    TestResponse { status: parts.status, headers: parts.headers, body }
}

async fn request_with_token(state: AdminState, method: &str, path: &str, token: Option<&str>) -> TestResponse {
    let mut request = axum::http::Request::builder().method(method).uri(path);
    if let Some(token) = token {
        request = request.header("authorization", token);
    }
    call_router(state, request.body(Body::empty()).unwrap()).await
}

async fn request_starting_node(method: &str, path: &str) -> TestResponse {
    request_with_token(starting_state(&[]), method, path, None).await
}

#[tokio::test]
async fn unknown_route_returns_404_problem() {
    request_starting_node("GET", "/nowhere").await.assert_problem(StatusCode::NOT_FOUND);
    request_starting_node("GET", "/api/v1/nowhere").await.assert_problem(StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn unsupported_method_returns_405_with_allow_header() {
    for (method, path) in [("DELETE", "/healthz"), ("POST", "/api/v1/nodes"), ("DELETE", "/api/v1/limits")] {
        let response = request_starting_node(method, path).await;
        response.assert_problem(StatusCode::METHOD_NOT_ALLOWED);
        assert!(response.headers["allow"].to_str().unwrap().contains("GET"), "{:?}", response.headers);
    }
}

#[tokio::test]
async fn starting_node_serves_only_liveness_and_metrics() {
    assert_eq!(request_starting_node("GET", "/healthz").await.status, StatusCode::OK);
    assert_eq!(request_starting_node("GET", "/metrics").await.status, StatusCode::OK);
    for path in ["/readyz", "/api/v1/cluster", "/api/v1/nodes", "/api/v1/sessions", "/api/v1/events", "/api/v1/limits"]
    {
        request_starting_node("GET", path).await.assert_problem(StatusCode::SERVICE_UNAVAILABLE);
    }
}

#[tokio::test]
async fn only_probes_are_public_when_a_token_is_set() {
    let guarded = || starting_state(&["http.token=s3cret"]);
    for bad_token in [None, Some("Bearer wrong"), Some("s3cret"), Some("Basic s3cret"), Some("Bearer s3cret2")] {
        for path in ["/metrics", "/api/v1/openapi.json", "/api/v1/nowhere"] {
            request_with_token(guarded(), "GET", path, bad_token).await.assert_problem(StatusCode::UNAUTHORIZED);
        }
    }
    assert_eq!(request_with_token(guarded(), "GET", "/healthz", None).await.status, StatusCode::OK);
    request_with_token(guarded(), "GET", "/readyz", None).await.assert_problem(StatusCode::SERVICE_UNAVAILABLE);
    for good_token in ["Bearer s3cret", "bearer s3cret"] {
        assert_eq!(request_with_token(guarded(), "GET", "/metrics", Some(good_token)).await.status, StatusCode::OK);
    }
    for path in ["/api/v1/backup", "/api/v1/retained", "/api/v1/sessions/pump-7/packets"] {
        let state = starting_state(&["http.token=s3cret", "http.viewer_token=look"]);
        request_with_token(state, "GET", path, Some("Bearer look")).await.assert_problem(StatusCode::FORBIDDEN);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_queries_return_problems() {
    let node = start_node().await;
    for path in [
        "/api/v1/events?after=minus-one",
        "/api/v1/events?limit=0",
        "/api/v1/events?limit=10001",
        "/api/v1/events?aftr=1",
        "/api/v1/sessions?limit=many",
        "/api/v1/sessions?cursor=%00nonsense",
        "/api/v1/sessions?online=perhaps",
        "/api/v1/sessions?node=nowhere",
        "/api/v1/sessions/%ff",
        "/api/v1/cluster?hash=2",
        "/api/v1/access/check?clientid=a&action=eat",
        "/api/v1/access/check?clientid=a&action=pub",
        "/api/v1/access/check?clientid=a&action=pub&topic=a/%23",
        "/api/v1/retained?filter=a%23",
        "/api/v1/delayed?filter=a%23",
        "/api/v1/delayed?cursor=nonsense",
        "/api/v1/users?never_connected=perhaps",
    ] {
        node.get(path).await.assert_problem(StatusCode::BAD_REQUEST);
    }
    node.get("/api/v1/sessions/nobody").await.assert_problem(StatusCode::NOT_FOUND);
    let response = request_with_token(node.state.clone(), "DELETE", "/api/v1/sessions/nobody", None).await;
    response.assert_problem(StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn put_limits_replaces_all_and_rejects_invalid_bodies() {
    let node = start_node().await;
    let put = async |body: &str| {
        let request = axum::http::Request::put("/api/v1/limits").header("content-type", "application/json");
        call_router(node.state.clone(), request.body(Body::from(body.to_owned())).unwrap()).await
    };
    let response = put(r#"{"max_connections": 7, "max_connections_per_node": 5}"#).await;
    assert_eq!(response.status, StatusCode::OK);
    for (body, status) in [
        (r#"{"max_connections": -1}"#, StatusCode::UNPROCESSABLE_ENTITY),
        (r#"{"max_conections": 5}"#, StatusCode::UNPROCESSABLE_ENTITY),
        ("[]", StatusCode::UNPROCESSABLE_ENTITY),
        ("{", StatusCode::BAD_REQUEST),
    ] {
        put(body).await.assert_problem(status);
    }
    let json = node.get("/api/v1/limits").await.json();
    assert_eq!(json, json!({"max_connections": 7, "max_connections_per_node": 5}));
    put(r#"{"max_connections": 9}"#).await;
    let json = node.get("/api/v1/limits").await.json();
    assert_eq!(json, json!({"max_connections": 9, "max_connections_per_node": null}));
}

#[tokio::test(flavor = "multi_thread")]
async fn session_can_be_listed_shown_kicked_and_purged() {
    let node = start_node().await;
    let epoch = node.connect("a/strange id?").await;
    let list = node.get("/api/v1/sessions?prefix=a/&online=true&node=node-0").await.json();
    assert_eq!(list["items"].as_array().unwrap().len(), 1, "{list}");
    assert_eq!(list["items"][0]["clientid"], "a/strange id?");
    assert_eq!(list["next"], Value::Null);
    assert_eq!(list["seq"], 2, "seq must include the connected and subscribed events");
    let path = "/api/v1/sessions/a%2Fstrange%20id%3F";
    let json = node.get(path).await.json();
    assert_eq!((&json["epoch"], &json["online"], &json["node"]), (&json!(epoch), &json!(true), &json!("node-0")));
    assert_eq!(json["subscriptions"][0]["filter"], "told/+");
    let kick = request_with_token(node.state.clone(), "DELETE", path, None).await;
    assert_eq!(kick.status, StatusCode::NO_CONTENT);
    assert_eq!(node.get(path).await.json()["online"], false);
    let purge = request_with_token(node.state.clone(), "DELETE", &format!("{path}?purge=true"), None).await;
    assert_eq!(purge.status, StatusCode::NO_CONTENT);
    node.get(path).await.assert_problem(StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn session_pages_continue_at_the_cursor() {
    let node = start_node().await;
    for index in 0..5 {
        node.connect(&format!("paged-{index}")).await;
    }
    let mut ids = Vec::new();
    let mut query = "?limit=2".to_owned();
    loop {
        let page = node.get(&format!("/api/v1/sessions{query}")).await.json();
        ids.extend(page["items"].as_array().unwrap().iter().map(|item| item["clientid"].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { break };
        query = format!("?limit=2&cursor={next}");
    }
    ids.sort();
    assert_eq!(ids, (0..5).map(|index| format!("paged-{index}")).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_read_in_pages() {
    let node = start_node().await;
    node.connect("one").await;
    node.connect("two").await;
    let page = node.get("/api/v1/events?limit=3").await.json();
    let events: Vec<_> = page["items"].as_array().unwrap().iter().map(|event| event["event"].clone()).collect();
    assert_eq!(events, ["client.connected", "client.subscribed", "client.connected"]);
    assert_eq!((&page["next"], &page["seq"]), (&json!("3"), &json!(4)));
    let rest = node.get("/api/v1/events?after=3").await.json();
    assert_eq!(rest["items"].as_array().unwrap().len(), 1);
    assert_eq!(rest["next"], Value::Null);
}

fn sse_request(last_id: &str) -> axum::http::Request<Body> {
    let request = axum::http::Request::get("/api/v1/events?after=0").header("accept", "text/event-stream");
    request.header("last-event-id", last_id).body(Body::empty()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn event_stream_resumes_at_last_event_id_and_streams_are_limited() {
    let node = start_node().await;
    node.connect("before").await;
    let response = router(node.state.clone(), ApiRoutes::new()).oneshot(sse_request("1")).await.unwrap();
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let mut chunks = response.into_body().into_data_stream();
    let mut text = String::new();
    node.connect("while followed").await;
    while !text.contains("id: 4") {
        text.push_str(std::str::from_utf8(&chunks.next().await.unwrap().unwrap()).unwrap());
    }
    let ids: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("id: ")).collect();
    assert_eq!(ids, ["2", "3", "4"], "{text}");
    assert!(text.contains("data: {\"clientid\":\"while followed\","), "{text}");

    let second = call_router(node.state.clone(), sse_request("1")).await;
    second.assert_problem(StatusCode::SERVICE_UNAVAILABLE);
    drop(chunks);
    let third = router(node.state.clone(), ApiRoutes::new()).oneshot(sse_request("1")).await.unwrap();
    assert_eq!(third.status(), StatusCode::OK, "closing a stream must free its permit");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_and_node_routes_report_current_state() {
    let node = start_node().await;
    let json = node.get("/api/v1/cluster").await.json();
    let group = &json["groups"][0];
    assert_eq!((&group["group"], &group["leader"]), (&json!("roster"), &json!("node-0")), "{json}");
    assert_eq!(group["state_hash"].as_str().map(str::len), Some(16), "{json}");
    let before = group["state_hash"].clone();
    node.connect("one").await;
    let after = node.get("/api/v1/cluster").await.json()["groups"][0]["state_hash"].clone();
    assert_ne!(before, after, "the hash must change with the state");
    let nodes = node.get("/api/v1/nodes").await.json();
    assert_eq!((&nodes["items"][0]["name"], &nodes["items"][0]["state"]), (&json!("node-0"), &json!("up")), "{nodes}");
    assert_eq!(node.get("/readyz").await.status, StatusCode::OK);
    assert!(String::from_utf8(node.get("/metrics").await.body).is_ok());
}

#[test]
fn operational_routes_need_operator_and_access_changes_need_admin() {
    let roles = required_roles(ApiRoutes::new());
    for (method, route, role) in [
        (Method::DELETE, "sessions/{clientid}", Some(Operator)),
        (Method::POST, "nodes/{name}/drain", Some(Operator)),
        (Method::POST, "publish", Some(Operator)),
        (Method::GET, "retained", Some(Operator)),
        (Method::HEAD, "retained", Some(Operator)),
        (Method::GET, "delayed", Some(Operator)),
        (Method::DELETE, "delayed", Some(Operator)),
        (Method::DELETE, "delayed/{id}", Some(Operator)),
        (Method::GET, "top/topics", Some(Operator)),
        (Method::POST, "sessions", Some(Admin)),
        (Method::DELETE, "nodes/{name}", Some(Admin)),
        (Method::PUT, "users/{name}", Some(Admin)),
        (Method::POST, "shared-groups/{name}/purge", Some(Admin)),
        (Method::POST, "reload", Some(Admin)),
        (Method::GET, "backup", Some(Admin)),
        (Method::GET, "sessions", Some(Viewer)),
        (Method::GET, "signin", None),
        (Method::POST, "signin", Some(Viewer)),
    ] {
        assert_eq!(roles.required_role(&method, Some(&format!("/api/v1/{route}"))), role, "{method} {route}");
    }
}
