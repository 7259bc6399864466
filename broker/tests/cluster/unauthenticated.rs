//! Unauthenticated clients cannot exhaust resources that others need.

use reqwest::{Method, StatusCode};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{connack_reason, user_options};
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::receiver::WebhookReceiver;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logins_that_fail_in_http_backend_do_not_lock_out_other_clients() {
    let server = WebhookReceiver::start_responding(|call| {
        let body = String::from_utf8_lossy(&call.body);
        let status = match body.len() {
            10_000.. => StatusCode::PAYLOAD_TOO_LARGE,
            _ if body.contains("\\u0001") => StatusCode::INTERNAL_SERVER_ERROR,
            _ if body.contains("again") => StatusCode::TOO_MANY_REQUESTS,
            _ if body.contains("odd") => StatusCode::BAD_REQUEST,
            _ => StatusCode::OK,
        };
        (status, json!({ "result": "allow" }).to_string())
    })
    .await;
    let cluster = PROFILE.start_with(1, &["access.anonymous=false", &format!("access.http.url={}", server.url)]).await;
    let long = "x".repeat(20_000);
    for (round, password) in [&*long, "\u{1}", "again", "odd"].into_iter().enumerate() {
        for attempt in 0..6 {
            let stranger = user_options("stranger").credentials(&format!("stranger-{attempt}"), password);
            assert!(connack_reason(&cluster, 0, &stranger).await.is_error(), "round {round}");
        }
        assert_eq!(
            connack_reason(&cluster, 0, &user_options(&format!("pump-{round}"))).await,
            ReasonCode::Success,
            "round {round}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_http_connections_are_evicted_for_new_requests() {
    const NO_BODY: &str = "POST /api/v5/login HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n\
                           Content-Length: 100\r\nExpect: 100-continue\r\n\r\n";
    const KEEP_ALIVE: &str = "GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n";
    let cluster = PROFILE.start_with(1, &["http.token=adm1n", "http.max_connections=8"]).await;
    let mut held = Vec::new();
    for request in [[NO_BODY; 12], [KEEP_ALIVE; 12]].concat() {
        let mut stream =
            TcpStream::connect(("127.0.0.1", cluster.nodes[0].spec.http_port)).await.expect("failed to connect");
        stream.write_all(request.as_bytes()).await.expect("failed to send");
        timeout(HANG_TIMEOUT, stream.read_exact(&mut [0; 12]))
            .await
            .expect("timed out waiting for response")
            .expect("failed to read status line");
        held.push(stream);
    }
    cluster.nodes[0].api().check_ready().await.expect("the node is not ready");
}

#[apply(simulated!)]
async fn oversized_login_is_refused_before_parsing() {
    let cluster = PROFILE.start_with(1, &["http.token=adm1n"]).await;
    let body = json!({ "username": "a", "password": "b", "more": vec![[0]; 10_000] });
    let response =
        cluster.nodes[0].api().request(Method::POST, "/api/v5/login", Some(&body)).await.expect("HTTP request failed");
    assert_eq!(response.status(), StatusCode::PAYLOAD_TOO_LARGE);
}
