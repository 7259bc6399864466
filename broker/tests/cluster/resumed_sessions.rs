//! Resuming a session gives a client no subscription or queued message that it is not authorized for now.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{BCRYPT_HASH, connack_reason, delete, put, user_options};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

fn session_options(username: &str, client_id: &str) -> ClientOptions {
    ClientOptions { client_id: client_id.into(), ..user_options(username).persistent() }
}

async fn add_users(cluster: &TestCluster) {
    for name in ["alice", "bob"] {
        assert_eq!(
            put(cluster, &format!("users/{name}"), json!({ "password_hash": BCRYPT_HASH })).await,
            StatusCode::CREATED
        );
    }
}

async fn subscribe_and_disconnect(cluster: &TestCluster, options: &ClientOptions, filters: &[&str]) {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), options).await;
    for filter in filters {
        assert_eq!(client.subscribe(filter, QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1, "{filter}");
    }
    client.disconnect().await;
    until("the session is offline", HANG_TIMEOUT, || async {
        let session = cluster.nodes[0].api().session(&options.client_id).await.unwrap_or_default();
        if session["online"] == false { Ok(()) } else { Err(session.to_string()) }
    })
    .await;
}

async fn publish(cluster: &TestCluster, message: Value) {
    let response = cluster.nodes[0].api().request(Method::POST, "/api/v1/publish", Some(&message)).await;
    assert_eq!(response.expect("HTTP request failed").status(), StatusCode::OK, "{message}");
}

/// Resumes the session, and returns the topics of the delivered messages and the session's remaining filters.
async fn resume_session(cluster: &TestCluster, options: &ClientOptions) -> (Vec<String>, Vec<Value>) {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), options).await;
    publish(cluster, json!({ "topic": "end", "payload": "end", "client_id": options.client_id })).await;
    let topics = client.messages_before(b"end").await.iter().map(|message| message.topic.to_string()).collect();
    let session = cluster.nodes[0].api().session(&options.client_id).await.expect("session not found");
    client.disconnect().await;
    (
        topics,
        session["subscriptions"]
            .as_array()
            .expect("expected a list")
            .iter()
            .map(|subscription| subscription["filter"].clone())
            .collect(),
    )
}

#[apply(simulated!)]
async fn queued_messages_are_reauthorized_on_resume() {
    let cluster = PROFILE.start_with(1, &["access.default=deny"]).await;
    add_users(&cluster).await;
    put(&cluster, "policies/connect", json!({ "effect": "allow", "actions": ["connect"] })).await;
    let allow = |resources: &[&str]| json!({ "effect": "allow", "actions": ["sub"], "resources": resources });
    put(&cluster, "policies/own", allow(&["users/${Username}/#", "news"])).await;
    put(&cluster, "policies/staff", allow(&["staff/#"])).await;
    for client_id in ["phone", "laptop"] {
        let filters = ["users/alice/#", "news", "staff/#", &format!("$share/{client_id}/users/alice/jobs")];
        subscribe_and_disconnect(&cluster, &session_options("alice", client_id), &filters).await;
        publish(&cluster, json!({ "topic": "direct", "client_id": client_id })).await;
    }
    for topic in ["users/alice/door", "staff/pay", "news"] {
        publish(&cluster, json!({ "topic": topic })).await;
    }
    assert_eq!(delete(&cluster, "policies/staff").await, StatusCode::NO_CONTENT);

    let (topics, filters) = resume_session(&cluster, &session_options("bob", "phone")).await;
    assert_eq!(topics, ["news"]);
    assert_eq!(filters, ["news"]);
    let (topics, filters) = resume_session(&cluster, &session_options("alice", "laptop")).await;
    assert_eq!(topics, ["direct", "users/alice/door", "news"]);
    assert_eq!(filters, ["$share/laptop/users/alice/jobs", "news", "users/alice/#"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_backend_reauthorizes_resumed_subscriptions_and_its_outage_loses_nothing() {
    let status = Arc::new(AtomicU16::new(200));
    let response_status = status.clone();
    let acl = WebhookReceiver::start_responding(move |call| {
        let request: Value = serde_json::from_slice(&call.body).expect("invalid JSON");
        let owner = request["topic"].as_str().and_then(|topic| topic.split('/').next());
        let result = if owner == request["username"].as_str() || owner == Some("news") { "allow" } else { "deny" };
        (
            StatusCode::from_u16(response_status.load(Ordering::SeqCst)).expect("invalid status code"),
            json!({ "result": result }).to_string(),
        )
    })
    .await;
    let cluster = PROFILE.start_with(1, &[&format!("access.http.acl_url={}", acl.url)]).await;
    add_users(&cluster).await;
    for client_id in ["phone", "laptop"] {
        subscribe_and_disconnect(&cluster, &session_options("alice", client_id), &["alice/#", "news"]).await;
    }
    for topic in ["alice/door", "news"] {
        publish(&cluster, json!({ "topic": topic })).await;
    }
    let (topics, filters) = resume_session(&cluster, &session_options("bob", "phone")).await;
    assert_eq!(topics, ["news"]);
    assert_eq!(filters, ["news"]);

    status.store(502, Ordering::SeqCst);
    assert_eq!(connack_reason(&cluster, 0, &session_options("alice", "laptop")).await, ReasonCode::ServerUnavailable);
    status.store(200, Ordering::SeqCst);
    assert_eq!(resume_session(&cluster, &session_options("alice", "laptop")).await.0, ["alice/door", "news"]);
}
