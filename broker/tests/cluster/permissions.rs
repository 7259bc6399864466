//! Permissions also apply on paths other than MQTT's PUBLISH and SUBSCRIBE.

use reqwest::{Client, Method, StatusCode, header};
use rollcall_proto::packet::QoS;
use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, delete, put, user_options};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::ports;
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::wait::until;
use serde_json::json;
use tokio::time::timeout;

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_publish_cannot_use_id_of_another_registered_client() {
    let address = format!("127.0.0.1:{}", ports::reserve_consecutive(1));
    let settings = ["listeners.web.type=ws", "listeners.web.dialect=tencent", &format!("listeners.web.bind={address}")];
    let cluster = PROFILE.start_with(1, &settings).await;
    for name in ["pump", "eve"] {
        put(&cluster, &format!("users/{name}"), json!({ "password_hash": BCRYPT_HASH })).await;
    }
    put(&cluster, "clients/pump", json!({})).await;
    let _pump = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("pump")).await;
    for (username, status) in [("eve", StatusCode::FORBIDDEN), ("pump", StatusCode::OK)] {
        let request = Client::new().post(format!("http://{address}/topics/state?client_id=pump"));
        assert_eq!(
            request.basic_auth(username, Some(PASSWORD)).send().await.expect("HTTP request failed").status(),
            status,
            "{username}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn system_topics_and_sink_sessions_cannot_be_reached_from_outside() {
    let cluster = PROFILE.start_with(1, &["listeners.tcp.dialect=tencent"]).await;
    let api = cluster.nodes[0].api();
    let post =
        async |path: &str, body| api.request(Method::POST, path, Some(&body)).await.expect("HTTP request failed");
    for path in ["/api/v1/publish", "/api/v5/publish"] {
        let forged = json!({ "topic": "$SYS/broker/uptime", "payload": "0" });
        assert!(post(path, forged).await.status().is_client_error(), "{path}");
    }
    let receiver = WebhookReceiver::start().await;
    put(&cluster, "sinks/hook", json!({ "type": "webhook", "url": receiver.url, "messages": ["wanted"] })).await;
    post("/api/v1/sinks/hook/pause", json!({})).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("client")).await;
    client.publish("a/p2p/$sink/hook", b"forged", QoS::AtLeastOnce).await;
    client.publish("wanted", b"genuine", QoS::AtLeastOnce).await;
    assert_eq!(
        post("/api/v1/publish", json!({ "topic": "a", "client_id": "$sink/hook" })).await.status(),
        StatusCode::NOT_FOUND
    );
    assert_eq!(delete(&cluster, "sessions/%24sink%2Fhook?purge=true").await, StatusCode::NOT_FOUND);
    let response = api.request(Method::DELETE, "/api/v5/clients/%24sink%2Fhook", None).await;
    assert_eq!(response.expect("HTTP request failed").status(), StatusCode::NOT_FOUND);
    post("/api/v1/sessions", json!({ "action": "forget", "clientids": ["$sink/hook"] })).await;
    post("/api/v1/sinks/hook/resume", json!({})).await;
    let first = until("the sink gets a message", HANG_TIMEOUT, || async {
        receiver.accepted_events().into_iter().next().ok_or("none yet".to_owned())
    });
    assert_eq!(first.await["subject"], "wanted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acl_in_login_response_denies_as_in_emqx() {
    let server = WebhookReceiver::start_responding(|call| {
        let topic = if String::from_utf8_lossy(&call.body).contains("nothing") { "#" } else { "s/+" };
        json!({ "result": "allow", "acl": [{ "permission": "deny", "action": "subscribe", "topic": topic }] })
            .to_string()
    })
    .await;
    let cluster = PROFILE.start_with(1, &["access.http.format=emqx", &format!("access.http.url={}", server.url)]).await;
    for (name, filter, is_denied) in
        [("nothing", "$events/#", true), ("nothing", "$SYS/#", true), ("some", "s/#", true), ("some", "t/#", false)]
    {
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &user_options(name)).await;
        assert_eq!(client.subscribe(filter, QoS::AtMostOnce).await.is_error(), is_denied, "{name}: {filter}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn viewer_sees_dead_letters_without_topics_and_payloads() {
    const PAYLOAD_BASE64: &str = "YSBmb3J0dW5l";
    let receiver = WebhookReceiver::start_responding(|_| StatusCode::BAD_REQUEST).await;
    let cluster = PROFILE.start_with(1, &["http.token=adm1n", "http.viewer_token=v1ewer"]).await;
    let admin = cluster.nodes[0].api().with_token("adm1n");
    let sink = json!({ "type": "webhook", "url": receiver.url, "messages": ["pay/#"] });
    admin.request(Method::PUT, "/api/v1/sinks/hook", Some(&sink)).await.expect("HTTP request failed");
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("client")).await;
    client.publish("pay/ann", b"a fortune", QoS::AtLeastOnce).await;
    until("the admin sees the payload", HANG_TIMEOUT, || async {
        let letters = admin.get("sinks/hook/dead-letters").await?.to_string();
        if letters.contains(PAYLOAD_BASE64) { Ok(()) } else { Err(letters) }
    })
    .await;
    let letters =
        cluster.nodes[0].api().with_token("v1ewer").get("sinks/hook/dead-letters").await.expect("failed to get list");
    assert_eq!(letters["items"][0]["attempts"], 1);
    assert!(!letters.to_string().contains(PAYLOAD_BASE64) && !letters.to_string().contains("pay/ann"), "{letters}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_end_on_sign_out_or_token_rotation() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let file = dir.path().join("rollcall.toml");
    std::fs::write(&file, "http.operator_token = \"old\"").expect("failed to write file");
    let cluster = PROFILE.start_customized(1, &["http.token=adm1n"], |spec| spec.file = Some(file.clone())).await;
    let admin = cluster.nodes[0].api().with_token("adm1n");
    let signed_in = admin.request(Method::POST, "/api/v1/signin", None).await.expect("HTTP request failed");
    let cookie = signed_in.headers()[header::SET_COOKIE]
        .to_str()
        .expect("invalid header value")
        .split(';')
        .next()
        .expect("missing cookie")
        .to_owned();
    let request = |method: Method, path: &str| Client::new().request(method, format!("{}/api/v1/{path}", admin.base()));
    let mut streams = Vec::new();
    for path in ["messages?filter=a", "events", "sessions/a/packets?seconds=300"] {
        for (name, value) in [(header::COOKIE, &*cookie), (header::AUTHORIZATION, "Bearer old")] {
            let opening = request(Method::GET, path).header(header::ACCEPT, "text/event-stream").header(name, value);
            let stream = opening.send().await.expect("HTTP request failed");
            assert_eq!(stream.status(), StatusCode::OK, "{path}");
            streams.push(stream);
        }
    }
    let signing_out = request(Method::DELETE, "signin").header(header::COOKIE, &cookie).header("x-rollcall-page", "1");
    assert_eq!(signing_out.send().await.expect("HTTP request failed").status(), StatusCode::NO_CONTENT);
    std::fs::write(&file, "http.operator_token = \"new\"").expect("failed to write file");
    admin.request(Method::POST, "/api/v1/reload", None).await.expect("HTTP request failed");
    for stream in streams {
        let url = stream.url().to_string();
        assert!(timeout(HANG_TIMEOUT, stream.bytes()).await.is_ok(), "{url} did not end");
    }
}
