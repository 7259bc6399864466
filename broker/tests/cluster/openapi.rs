//! The OpenAPI document lists every route, and the routes respond as documented.
//!
//! The API client checks the status, the content type and the body of each response, here and in all other tests.

use reqwest::{Method, Response};
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::openapi::OpenApiDocument;
use serde_json::{Value, json};

use crate::PROFILE;

/// Routes that programs rely on, with path parameters written as in the document.
const REQUIRED_ROUTES: &[(&str, &str)] = &[
    ("get", "/healthz"),
    ("get", "/readyz"),
    ("get", "/metrics"),
    ("get", "/api/v1/openapi.json"),
    ("get", "/api/v1/signin"),
    ("post", "/api/v1/signin"),
    ("delete", "/api/v1/signin"),
    ("get", "/api/v1/audit"),
    ("get", "/api/v1/cluster"),
    ("get", "/api/v1/backup"),
    ("get", "/api/v1/nodes"),
    ("delete", "/api/v1/nodes/{name}"),
    ("post", "/api/v1/nodes/{name}/drain"),
    ("post", "/api/v1/rebalance"),
    ("post", "/api/v1/upgrade/finalize"),
    ("get", "/api/v1/sessions"),
    ("get", "/api/v1/sessions/{clientid}"),
    ("delete", "/api/v1/sessions/{clientid}"),
    ("post", "/api/v1/sessions"),
    ("get", "/api/v1/sessions/{clientid}/connection"),
    ("get", "/api/v1/sessions/{clientid}/drops"),
    ("get", "/api/v1/sessions/{clientid}/packets"),
    ("get", "/api/v1/events"),
    ("get", "/api/v1/presence"),
    ("get", "/api/v1/presence/{clientid}"),
    ("delete", "/api/v1/presence/{clientid}"),
    ("get", "/api/v1/presence/{clientid}/history"),
    ("get", "/api/v1/presence-outages"),
    ("put", "/api/v1/presence-groups/{name}"),
    ("get", "/api/v1/presence-groups/{name}/uptime"),
    ("get", "/api/v1/shared-groups"),
    ("get", "/api/v1/shared-groups/{name}"),
    ("put", "/api/v1/shared-groups/{name}"),
    ("delete", "/api/v1/shared-groups/{name}"),
    ("post", "/api/v1/shared-groups/{name}/purge"),
    ("get", "/api/v1/shared-groups/{name}/messages"),
    ("get", "/api/v1/shared-groups/{name}/dead-letters"),
    ("post", "/api/v1/shared-groups/{name}/dead-letters/retry"),
    ("get", "/api/v1/messages"),
    ("post", "/api/v1/publish"),
    ("get", "/api/v1/limits"),
    ("put", "/api/v1/limits"),
    ("get", "/api/v1/shards"),
    ("put", "/api/v1/shards"),
    ("get", "/api/v1/access/settings"),
    ("get", "/api/v1/users"),
    ("put", "/api/v1/users/{name}"),
    ("delete", "/api/v1/users/{name}"),
    ("get", "/api/v1/policies"),
    ("put", "/api/v1/policies/{name}"),
    ("delete", "/api/v1/policies/{name}"),
    ("get", "/api/v1/block-rules"),
    ("put", "/api/v1/block-rules/{name}"),
    ("delete", "/api/v1/block-rules/{name}"),
    ("get", "/api/v1/clients"),
    ("put", "/api/v1/clients/{name}"),
    ("delete", "/api/v1/clients/{name}"),
    ("put", "/api/v1/client-groups/{name}"),
    ("put", "/api/v1/topic-spaces/{name}"),
    ("put", "/api/v1/permission-bindings/{name}"),
    ("get", "/api/v1/sinks"),
    ("put", "/api/v1/sinks/{name}"),
    ("delete", "/api/v1/sinks/{name}"),
    ("post", "/api/v1/sinks/{name}/check"),
    ("post", "/api/v1/sinks/{name}/try"),
    ("get", "/api/v1/sinks/{name}/dead-letters"),
    ("post", "/api/v1/sinks/{name}/dead-letters/retry"),
    ("get", "/api/v1/products"),
    ("put", "/api/v1/products/{product_key}"),
    ("put", "/api/v1/products/{product_key}/devices/{device_name}"),
    ("post", "/api/v1/products/{product_key}/devices/import"),
    ("put", "/api/v1/products/{product_key}/firmware/{version}"),
    ("put", "/api/v1/campaigns/{name}"),
    ("post", "/api/v1/rrpc"),
    ("get", "/api/v1/ca-certificates"),
    ("post", "/api/v1/ca-certificates"),
    ("post", "/api/v1/ca-certificates/registration-code"),
    ("get", "/api/v1/device-certificates"),
    ("post", "/api/v1/device-certificates"),
    ("post", "/api/v1/device-certificates/{sn}/{change}"),
    ("delete", "/api/v1/device-certificates/{sn}"),
];

/// Returns a valid request body for a route.
fn request_body_for(path: &str) -> Value {
    match path {
        "/api/v1/sessions" => json!({ "action": "disconnect", "clientids": ["nobody"] }),
        "/api/v1/users" => json!({ "users": [] }),
        "/api/v1/import" => json!({ "items": [] }),
        "/api/v1/receipts" => json!({ "topics": ["cmd/#"] }),
        "/api/v1/shards" => json!({ "count": 2 }),
        "/api/v1/publish" => json!({ "topic": "documented", "payload": "hello" }),
        "/api/v1/users/{name}" => json!({ "password": "secret" }),
        "/api/v1/policies/{name}" => json!({ "effect": "allow", "actions": ["connect"] }),
        "/api/v1/block-rules/{name}" => json!({ "client_id": "nobody" }),
        "/api/v1/clients/{name}" => json!({ "state": "Enabled" }),
        "/api/v1/client-groups/{name}" => json!({ "query": "attributes.a = 1" }),
        "/api/v1/presence-groups/{name}" => json!({ "client_id": "*" }),
        "/api/v1/shared-groups/{name}" => json!({ "filter": "jobs/#" }),
        "/api/v1/topic-spaces/{name}" => json!({ "templates": ["a/#"] }),
        "/api/v1/permission-bindings/{name}" => {
            json!({ "client_group": "$all", "topic_space": "a", "permission": "Publisher" })
        }
        "/api/v1/products/{product_key}" => json!({ "product_secret": "secret" }),
        "/api/v1/products/{product_key}/devices/{device_name}" => json!({ "device_secret": "secret" }),
        "/api/v1/campaigns/{name}" => json!({ "product_key": "documented", "version": "1" }),
        "/api/v1/rrpc" => json!({ "product_key": "documented", "device_name": "documented" }),
        "/api/v1/sinks/{name}/replay" => json!({ "after": 0 }),
        "/api/v1/sinks/{name}/try" => json!({ "sink": { "type": "file" }, "sample": { "event": {} } }),
        "/api/v1/sinks/{name}/test" | "/api/v1/document/diff" | "/api/v1/document/apply" => json!({}),
        "/api/v1/sinks/{name}" | "/api/v1/sinks/{name}/check" => json!({ "type": "topic", "topic": "presence" }),
        _ => json!({ "max_connections": 1000 }),
    }
}

/// Returns each documented operation as `(method, path, operation)`.
fn documented_operations(document: &Value) -> Vec<(String, String, Value)> {
    let mut all = Vec::new();
    for (path, item) in document["paths"].as_object().expect("document has no paths") {
        for (method, operation) in item.as_object().expect("invalid path item") {
            if ["get", "put", "post", "delete", "patch"].contains(&method.as_str()) {
                all.push((method.clone(), path.clone(), operation.clone()));
            }
        }
    }
    all
}

#[apply(simulated!)]
async fn every_route_is_documented_and_responds_as_documented() {
    let cluster = PROFILE.start_with(1, &["device_http.bind=127.0.0.1:0"]).await;
    let api = cluster.nodes[0].api();
    let _client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("documented").persistent()).await;
    let document = api.get("openapi.json").await.expect("failed to get OpenAPI document");
    assert!(document["openapi"].as_str().is_some_and(|version| version.starts_with("3.")), "{}", document["openapi"]);
    let mut operations = documented_operations(&document);
    // Create resources first and delete them last. A sub-resource is created after its parent and deleted before it,
    // and so is a campaign relative to products.
    operations.sort_by_key(|(method, path, _)| {
        let creates = method == "put";
        let removes = method == "delete";
        let length = if removes { usize::MAX - path.len() } else { path.len() };
        (!creates, removes, path.contains("campaigns") == creates, length)
    });
    for (method, path) in REQUIRED_ROUTES {
        assert!(operations.iter().any(|(m, p, _)| m == method && p == path), "{method} {path} is not documented");
    }
    for (method, path, _) in operations {
        assert_responds_as_documented(&cluster, &method, &path).await;
    }
}

async fn assert_responds_as_documented(cluster: &TestCluster, method: &str, path: &str) {
    // Draining the only node would end the test.
    if path.contains("drain") {
        return;
    }
    let concrete = path.replace("{clientid}", "documented").replace("{name}", "node-0");
    let concrete =
        ["{product_key}", "{device_name}"].iter().fold(concrete, |path, name| path.replace(name, "documented"));
    let concrete = concrete.replace("{version}", "1").replace("node-0/{change}", "node-0/pause");
    let concrete =
        concrete.replace("changes/{change}", "changes/7").replace("/retained", "/retained?filter=documented");
    let concrete = if path.ends_with("/delayed") { format!("{concrete}?filter=documented") } else { concrete };
    let concrete = concrete.replace("v1/messages", "v1/messages?filter=documented");
    let concrete = concrete.replace("/packets", "/packets?seconds=1");
    let concrete = concrete.replace("access/check", "access/check?clientid=documented&action=connect");
    let concrete = concrete.replace("access/dry-run", "access/dry-run?section=users&name=documented");
    let concrete = concrete
        .replace("{sn}", "1b")
        .replace("{id}", "1-1")
        .replace("{switch}", "activate")
        .replace("{change}", "activate");
    let has_body = ["/publish", "/replay", "/test", "/rrpc", "/v1/import", "}/check", "}/try", "/diff", "/apply"]
        .iter()
        .any(|end| path.ends_with(end))
        || (method == "post" && ["/api/v1/sessions", "/api/v1/users"].contains(&path));
    let body = (method == "put" || has_body).then(|| request_body_for(path));
    let verb = Method::from_bytes(method.to_uppercase().as_bytes()).expect("invalid HTTP method");
    let response = cluster.nodes[0].api().request(verb, &concrete, body.as_ref()).await.expect("HTTP request failed");
    let status = response.status();
    // Expected failures: the only node cannot be removed, and no certificate exists.
    let refused = match status.as_u16() {
        // The device is not connected, and the client is.
        409 => method == "delete" && (path.contains("nodes") || path.contains("/presence/")) || path.ends_with("rrpc"),
        // No validation link with a code was issued.
        400 => path.ends_with("/validate"),
        // The change or message does not exist.
        404 if path.contains("/changes/") || path.ends_with("{id}") => true,
        404 | 415 | 422 => path.contains("certificates/{sn}") || method == "post" && path.ends_with("certificates"),
        _ => false,
    };
    assert!(status.is_success() || refused, "{method} {path} fails with {status}");
}

#[apply(simulated!)]
async fn streamed_messages_and_packets_match_their_schemas() {
    let cluster = PROFILE.start(1).await;
    let api = cluster.nodes[0].api();
    let document = OpenApiDocument(api.get("openapi.json").await.expect("failed to get OpenAPI document"));
    let messages = api.request(Method::GET, "/api/v1/messages?filter=streamed", None).await;
    let packets = api.request(Method::GET, "/api/v1/sessions/streamed/packets", None).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("streamed")).await;
    client.publish("streamed", b"\xff", QoS::AtLeastOnce).await;
    for (response, path, media_type) in [
        (messages, "/api/v1/messages", "text/event-stream"),
        (packets, "/api/v1/sessions/{clientid}/packets", "application/x-ndjson"),
    ] {
        let schema = &document.0["paths"][path]["get"]["responses"]["200"]["content"][media_type]["schema"];
        assert!(schema.is_object(), "{path} has no schema for {media_type}");
        for item in read_until_payload(response.expect("failed to open stream")).await {
            document.check_value(schema, &item).unwrap_or_else(|violation| panic!("{path}: {violation}"));
        }
    }
}

#[apply(simulated!)]
async fn users_import_reports_its_progress_in_the_accepted_format() {
    let cluster = PROFILE.start(1).await;
    let api = cluster.nodes[0].api();
    let batch = json!({ "users": [{ "username": "imported", "user": { "password": "secret" } }] });
    for (media_type, last_line) in
        [("application/x-ndjson", r#"{"index":0}"#), ("text/event-stream", r#"data: {"index":0}"#)]
    {
        let request = api.build_request(Method::POST, "/api/v1/users").header("accept", media_type).json(&batch);
        let response = api.send(request).await.expect("HTTP request failed");
        assert_eq!(response.headers()["content-type"], media_type);
        let text = response.text().await.expect("the stream did not end");
        assert_eq!(text.trim_end().lines().last(), Some(last_line));
    }
}

/// Reads the JSON objects of a stream until one has a `payload`.
async fn read_until_payload(mut response: Response) -> Vec<Value> {
    let mut text = String::new();
    while !(text.contains("\"payload\"") && text.ends_with('\n')) {
        let chunk = response.chunk().await.expect("failed to read stream").expect("the stream ended");
        text.push_str(&String::from_utf8_lossy(&chunk));
    }
    let lines = text.lines().map(|line| line.trim_start_matches("data: ")).filter(|line| line.starts_with('{'));
    lines.map(|line| serde_json::from_str(line).expect("invalid JSON")).collect()
}

#[apply(simulated!)]
async fn errors_in_bodies_name_the_field() {
    let cluster = PROFILE.start(1).await;
    for (method, path, body, field) in [
        (Method::PUT, "limits", json!({ "max_connections": "many" }), "max_connections: "),
        (Method::PUT, "policies/a", json!({ "effect": "allow", "actions": ["pub", "fly"] }), "actions[1]: "),
        (Method::PUT, "users/a", json!({ "password": 7 }), "password: "),
        (Method::PUT, "sinks/a", json!({ "type": "file", "enabled": "yes" }), "enabled: "),
        (Method::POST, "publish", json!({ "topic": "a", "payload": "", "retain": 1 }), "retain: "),
    ] {
        let response = cluster.nodes[0].api().request(method, &format!("/api/v1/{path}"), Some(&body)).await;
        let problem: Value = response.expect("HTTP request failed").json().await.expect("invalid JSON");
        assert!(problem["detail"].as_str().is_some_and(|detail| detail.starts_with(field)), "{path}: {problem}");
    }
}

#[apply(simulated!)]
async fn every_operation_documents_its_errors_as_problem_json() {
    let cluster = PROFILE.start(1).await;
    let document = cluster.nodes[0].api().get("openapi.json").await.expect("failed to get OpenAPI document");
    for (method, path, operation) in documented_operations(&document) {
        for (status, response) in operation["responses"].as_object().expect("operation has no responses") {
            let is_error = status.starts_with('4') || status.starts_with('5') || status == "default";
            if is_error && path.starts_with("/api/") {
                let content = &response["content"]["application/problem+json"];
                assert!(content.is_object(), "{method} {path}: {status} is not problem JSON: {response}");
            }
        }
    }
}
