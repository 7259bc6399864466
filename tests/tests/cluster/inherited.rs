//! A resumed session gives its client no subscription and no stored message that it could not have now.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::access::{BCRYPT, delete, greeted, put, user};
use rollcall_tests::client::{Options, RawClient, SOON};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::patience::until;
use rollcall_tests::receiver::Receiver;
use serde_json::{Value, json};

use crate::PROFILE;

fn session(username: &str, client_id: &str) -> Options {
    Options { client_id: client_id.into(), ..user(username).persistent() }
}

async fn add_users(cluster: &TestCluster) {
    for name in ["alice", "bob"] {
        assert_eq!(
            put(cluster, &format!("users/{name}"), json!({ "password_hash": BCRYPT })).await,
            StatusCode::CREATED
        );
    }
}

async fn subscribe_and_leave(cluster: &TestCluster, options: &Options, filters: &[&str]) {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), options).await;
    for filter in filters {
        assert_eq!(client.subscribe(filter, QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1, "{filter}");
    }
    client.disconnect().await;
    until("the session is offline", SOON, || async {
        let session = cluster.nodes[0].api().session(&options.client_id).await.unwrap_or_default();
        if session["online"] == false { Ok(()) } else { Err(session.to_string()) }
    })
    .await;
}

async fn publish(cluster: &TestCluster, message: Value) {
    let answer = cluster.nodes[0].api().request(Method::POST, "/api/v1/publish", Some(&message)).await;
    assert_eq!(answer.expect("an answer").status(), StatusCode::OK, "{message}");
}

/// The topics of the messages that the client gets when it resumes the session, and the filters that it then has.
async fn resume(cluster: &TestCluster, options: &Options) -> (Vec<String>, Vec<Value>) {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), options).await;
    publish(cluster, json!({ "topic": "end", "payload": "end", "client_id": options.client_id })).await;
    let topics = client.messages_before(b"end").await.iter().map(|message| message.topic.to_string()).collect();
    let session = cluster.nodes[0].api().session(&options.client_id).await.expect("a session");
    client.disconnect().await;
    (topics, session["subscriptions"].as_array().expect("a list").iter().map(|it| it["filter"].clone()).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_messages_are_only_sent_to_a_client_that_may_read_them_now() {
    let cluster = PROFILE.start_with(1, &["access.default=deny"]).await;
    add_users(&cluster).await;
    put(&cluster, "policies/connect", json!({ "effect": "allow", "actions": ["connect"] })).await;
    let allow = |resources: &[&str]| json!({ "effect": "allow", "actions": ["sub"], "resources": resources });
    put(&cluster, "policies/own", allow(&["users/${Username}/#", "news"])).await;
    put(&cluster, "policies/staff", allow(&["staff/#"])).await;
    for client_id in ["phone", "laptop"] {
        let filters = ["users/alice/#", "news", "staff/#", &format!("$share/{client_id}/users/alice/jobs")];
        subscribe_and_leave(&cluster, &session("alice", client_id), &filters).await;
        publish(&cluster, json!({ "topic": "direct", "client_id": client_id })).await;
    }
    for topic in ["users/alice/door", "staff/pay", "news"] {
        publish(&cluster, json!({ "topic": topic })).await;
    }
    assert_eq!(delete(&cluster, "policies/staff").await, StatusCode::NO_CONTENT);

    let (topics, filters) = resume(&cluster, &session("bob", "phone")).await;
    assert_eq!(topics, ["news"]);
    assert_eq!(filters, ["news"]);
    let (topics, filters) = resume(&cluster, &session("alice", "laptop")).await;
    assert_eq!(topics, ["direct", "users/alice/door", "news"]);
    assert_eq!(filters, ["$share/laptop/users/alice/jobs", "news", "users/alice/#"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_http_server_is_asked_about_inherited_subscriptions_and_its_failure_loses_nothing() {
    let status = Arc::new(AtomicU16::new(200));
    let answered = status.clone();
    let acl = Receiver::answering(move |call| {
        let asked: Value = serde_json::from_slice(&call.body).expect("JSON");
        let owner = asked["topic"].as_str().and_then(|topic| topic.split('/').next());
        let result = if owner == asked["username"].as_str() || owner == Some("news") { "allow" } else { "deny" };
        (
            StatusCode::from_u16(answered.load(Ordering::SeqCst)).expect("a status"),
            json!({ "result": result }).to_string(),
        )
    })
    .await;
    let cluster = PROFILE.start_with(1, &[&format!("access.http.acl_url={}", acl.url)]).await;
    add_users(&cluster).await;
    for client_id in ["phone", "laptop"] {
        subscribe_and_leave(&cluster, &session("alice", client_id), &["alice/#", "news"]).await;
    }
    for topic in ["alice/door", "news"] {
        publish(&cluster, json!({ "topic": topic })).await;
    }
    let (topics, filters) = resume(&cluster, &session("bob", "phone")).await;
    assert_eq!(topics, ["news"]);
    assert_eq!(filters, ["news"]);

    status.store(502, Ordering::SeqCst);
    assert_eq!(greeted(&cluster, 0, &session("alice", "laptop")).await, ReasonCode::ServerUnavailable);
    status.store(200, Ordering::SeqCst);
    assert_eq!(resume(&cluster, &session("alice", "laptop")).await.0, ["alice/door", "news"]);
}
