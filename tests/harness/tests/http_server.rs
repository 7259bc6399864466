//! Checks that the fake HTTP server can go offline and come back.
//!
//! This is an executable of its own because a process spawned by another test would briefly keep the listener open.

use rollcall_harness::http_server::{HttpServer, Request};

#[tokio::test]
async fn offline_server_fails_requests_and_returns_on_the_same_port() {
    let mut server = HttpServer::start(|request: Request| async { request.into_body() }).await;
    let url = format!("http://127.0.0.1:{}/", server.port());
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let echo = async || client.post(&url).body("hello").send().await?.text().await;

    assert_eq!(echo().await.unwrap(), "hello");
    server.go_offline().await;
    assert!(echo().await.is_err(), "the pooled connection is closed too");
    server.go_online().await;
    assert_eq!(echo().await.unwrap(), "hello");
}
