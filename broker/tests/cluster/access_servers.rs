//! Authentication and authorization by HTTP backends that were written for EMQX or mosquitto-go-auth.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use reqwest::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{PASSWORD, connack_reason, may_publish, user_options};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::receiver::{WebhookCall, WebhookReceiver};
use serde_json::{Value, json};

use crate::PROFILE;

fn json_body(call: &WebhookCall) -> Value {
    serde_json::from_slice(&call.body).expect("invalid JSON")
}

/// Returns the topics of the messages that arrive before the one with the payload `end`.
async fn topics_before_marker(client: &mut RawClient) -> Vec<String> {
    client.messages_before(b"end").await.iter().map(|message| message.topic.to_string()).collect()
}

/// Responds to a login like an authentication backend for EMQX, with a different result for each user.
fn emqx_authn_response(call: &WebhookCall) -> (StatusCode, String) {
    let acl = json!([
        { "permission": "allow", "action": "all", "topic": "own/${username}" },
        { "permission": "deny", "action": "subscribe", "topic": "eq allow/#" },
        { "permission": "deny", "action": "subscribe", "topic": "allow/x/secret" },
    ]);
    let response = match &call.body[..] {
        b"u=root&p=secret" => json!({ "result": "allow", "is_superuser": true }),
        b"u=alice&p=secret" => json!({ "result": "allow", "client_attrs": { "site": "north" }, "acl": acl }),
        b"u=late&p=secret" => json!({ "result": "allow", "expire_at": 1_654_254_601 }),
        b"u=brief&p=secret" => return (StatusCode::NO_CONTENT, String::new()),
        b"u=stranger&p=secret" => json!({ "result": "ignore" }),
        _ => json!({ "result": "deny" }),
    };
    (StatusCode::OK, response.to_string())
}

/// Responds like an authorization backend for EMQX. The first level of the topic is the result, such as `allow` or
/// `deny`.
fn emqx_authz_response(call: &WebhookCall) -> (StatusCode, String) {
    match json_body(call)["topic"].as_str().and_then(|topic| topic.split('/').next()) {
        Some("broken") => (StatusCode::INTERNAL_SERVER_ERROR, String::new()),
        result => (StatusCode::OK, json!({ "result": result }).to_string()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emqx_http_backend_controls_connect_publish_and_subscribe() {
    let users = WebhookReceiver::start_responding(emqx_authn_response).await;
    let acl = WebhookReceiver::start_responding(emqx_authz_response).await;
    let settings = [
        "access.default=deny",
        "access.http.format=emqx",
        "access.http.token=k3y",
        &format!("access.http.url={}", users.url),
        "access.http.headers=Content-Type: application/x-www-form-urlencoded,X-Key: ${token}",
        "access.http.body=u=${username},p=${password}",
        &format!("access.http.acl_url={}", acl.url),
        "access.http.acl_body=who=${username}@${client_attrs.site},topic=${topic},action=${action},qos=${qos}",
    ];
    let cluster = PROFILE.start_with(1, &settings).await;
    for (options, code) in [
        (user_options("brief").will("allow/will", b""), ReasonCode::Success),
        (user_options("brief").will("deny/will", b""), ReasonCode::NotAuthorized),
        (user_options("eve"), ReasonCode::BadUserNameOrPassword),
        (user_options("stranger"), ReasonCode::NotAuthorized),
        (user_options("late"), ReasonCode::NotAuthorized),
    ] {
        assert_eq!(connack_reason(&cluster, 0, &options).await, code, "{}", options.client_id);
    }
    assert_eq!(users.calls()[0].header("x-key"), "k3y");
    let mut alice = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("alice")).await;
    for (topic, is_allowed) in
        [("allow/a", true), ("deny/a", false), ("ignore/a", false), ("own/alice", true)].repeat(2)
    {
        assert_eq!(may_publish(&mut alice, topic).await, is_allowed, "{topic}");
    }
    assert_eq!(acl.calls().len(), 5, "two wills, and three topics once each");
    assert_eq!(
        json_body(&acl.calls()[2]),
        json!({ "who": "alice@north", "topic": "allow/a", "action": "publish", "qos": "1" })
    );
    for (filter, is_allowed) in [
        ("$share/g/allow/x/#", true),
        ("allow/#", false),
        ("allow/x/secret", false),
        ("deny/#", false),
        ("broken", false),
    ] {
        assert_eq!(!alice.subscribe(filter, QoS::AtMostOnce).await.is_error(), is_allowed, "{filter}");
    }
    assert_eq!(alice.publish_with(new_publish("broken", "", QoS::AtLeastOnce)).await, ReasonCode::UnspecifiedError);

    // Neither a message with a cached decision nor the DISCONNECT overtakes a message that waits for its decision.
    let mut root = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("root")).await;
    assert_eq!(root.subscribe("+/order/#", QoS::AtMostOnce).await, ReasonCode::Success);
    let topics: Vec<_> = (0..40).map(|number| format!("allow/order/{}", number * (number % 2))).collect();
    for topic in &topics {
        alice.publish(topic, b"", QoS::AtMostOnce).await;
    }
    alice.publish("allow/order", b"end", QoS::AtMostOnce).await;
    alice.disconnect().await;
    assert_eq!(topics_before_marker(&mut root).await, topics);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn go_auth_backend_authorizes_each_delivery_and_its_outage_loses_no_queued_message() {
    let is_down = Arc::new(AtomicBool::new(false));
    let fails = is_down.clone();
    let server = WebhookReceiver::start_responding(move |call| {
        let request = json_body(call);
        let is_ok = match (request["acc"].as_u64(), request["topic"].as_str()) {
            (Some(1), _) if fails.load(Ordering::SeqCst) => return (StatusCode::BAD_GATEWAY, String::new()),
            (Some(1), Some(topic)) => topic.starts_with("open/") && request["username"] == request["clientid"],
            (Some(acc), _) => acc == 4,
            (None, _) => request["password"] == PASSWORD || request == json!({ "username": "root" }),
        };
        (StatusCode::OK, json!({ "Ok": is_ok, "Error": "" }).to_string())
    })
    .await;
    let [user_url, superuser_url, acl_url] =
        ["url", "superuser_url", "acl_url"].map(|key| format!("access.http.{key}={}", server.url));
    let settings =
        ["access.http.format=go-auth", "access.http.response_mode=json", &user_url, &superuser_url, &acl_url];
    let cluster = PROFILE.start_with(1, &settings).await;
    for options in [ClientOptions::v5("nobody"), user_options("eve").credentials("eve", "guess")] {
        assert_eq!(connack_reason(&cluster, 0, &options).await, ReasonCode::BadUserNameOrPassword);
    }
    let connect = async |options: ClientOptions| RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    let mut root = connect(user_options("root")).await;
    let mut alice = connect(user_options("alice")).await;
    let mut bob = connect(user_options("bob").persistent()).await;
    assert!(!may_publish(&mut alice, "open/0").await);
    root.retain("closed/retained", b"x").await;
    for client in [&mut alice, &mut bob] {
        assert_eq!(client.subscribe("#", QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    }
    bob.disconnect().await;
    let topics: Vec<_> = (0..80).map(|number| format!("open/{}", number * (number % 2))).collect();
    for topic in &topics {
        root.publish("closed/live", b"", QoS::AtLeastOnce).await;
        root.publish_without_waiting(topic, b"").await;
    }
    root.publish("open/last", b"end", QoS::AtLeastOnce).await;
    assert_eq!(topics_before_marker(&mut alice).await, topics);
    is_down.store(true, Ordering::SeqCst);
    connect(user_options("bob").persistent()).await.wait_for_close(HANG_TIMEOUT).await;
    is_down.store(false, Ordering::SeqCst);
    assert_eq!(topics_before_marker(&mut connect(user_options("bob").persistent()).await).await, topics);
}
