//! Other servers may close kept connections, and may have a private CA.
//!
//! The suite `forwarding` tests silent addresses, Kafka and PostgreSQL.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use axum::Router;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::{EncodingKey, Header, encode};
use reqwest::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{connack_reason, user_options, wait_until_accepted};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::external::command;
use rollcall_testkit::forwarding::{set_sink, wait_for_sink};
use rollcall_testkit::http::spawn_http_server;
use rollcall_testkit::tunnel::terminate_tls;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::PROFILE;

const ALLOW_RESPONSE: &str = "HTTP/1.1 200 OK\r\ncontent-length: 18\r\n\r\n{\"result\":\"allow\"}";
const IDLE_TIMEOUT_RESPONSE: &str = "HTTP/1.1 408 Request Timeout\r\ncontent-length: 0\r\n\r\n";

async fn read_request(stream: &mut BufReader<TcpStream>) -> io::Result<()> {
    let mut body: Vec<u8> = Vec::new();
    let mut line = String::new();
    while stream.read_line(&mut line).await? > "\r\n".len() {
        if let Some(length) = line.to_lowercase().strip_prefix("content-length:") {
            body.resize(length.trim().parse().expect("invalid length"), 0);
        }
        line.clear();
    }
    stream.read_exact(&mut body).await.map(drop)
}

/// Answers one request. At the next one, it sends `last_response` and closes, or resets the connection if that is `None`.
async fn serve_once(stream: TcpStream, last_response: Option<&'static str>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    read_request(&mut stream).await?;
    stream.write_all(ALLOW_RESPONSE.as_bytes()).await?;
    // Closing a socket with unread bytes resets the connection.
    let Some(response) = last_response else { return stream.get_ref().peek(&mut [0]).await.map(drop) };
    read_request(&mut stream).await?;
    stream.write_all(response.as_bytes()).await
}

/// Starts a server that gives up each kept connection when it is used again, in three different ways.
async fn start_closing_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind");
    let address = listener.local_addr().expect("failed to get the local address");
    tokio::spawn(async move {
        let mut last_responses = [None, Some(""), Some(IDLE_TIMEOUT_RESPONSE)];
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_once(stream, last_responses[0]));
            last_responses.rotate_left(1);
        }
    });
    address
}

/// Puts TLS with a new CA before a server. Returns the URL and the CA's file.
async fn with_private_ca(server: SocketAddr, dir: &Path) -> (String, PathBuf) {
    let authority = TestCa::new(dir, "ca");
    let address = terminate_tls(server, &authority.issue("server")).await;
    (format!("https://{address}"), authority.ca_certificate_path("ca"))
}

async fn start_fixed_server(status: StatusCode, body: String) -> SocketAddr {
    spawn_http_server(Router::new().fallback(move || std::future::ready((status, body.clone())))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authentication_server_with_a_private_ca_may_close_kept_connections() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let (url, ca) = with_private_ca(start_closing_server().await, dir.path()).await;
    let url = format!("access.http.url={url}");
    let ca = format!("access.http.ca={}", ca.display());
    let cluster = PROFILE.start_with(1, &["access.anonymous=false", "access.http.timeout=1m", &url, &ca]).await;
    for number in 0..10 {
        assert_eq!(connack_reason(&cluster, 0, &user_options(&format!("user-{number}"))).await, ReasonCode::Success);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_connection_is_no_failure_of_a_webhook() {
    let url = format!("http://{}/", start_closing_server().await);
    let cluster = PROFILE.start(1).await;
    set_sink(&cluster, "hook", json!({ "type": "webhook", "url": url, "messages": ["m"] })).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    for delivered in 1..=4 {
        client.publish("m", b"1", QoS::AtLeastOnce).await;
        wait_for_sink(&cluster, "hook", |sink| sink["position"]["delivered"] == delivered).await;
    }
    assert_eq!(cluster.nodes[0].api().metric("rollcall_sink_failures_total{sink=\"hook\"}").await, 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_set_is_fetched_from_a_server_with_a_private_ca() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let secret = [7_u8; 32];
    let keys = json!({ "keys": [{ "kty": "oct", "kid": "a", "k": BASE64_URL_SAFE_NO_PAD.encode(secret) }] });
    let (url, ca) = with_private_ca(start_fixed_server(StatusCode::OK, keys.to_string()).await, dir.path()).await;
    let url = format!("access.jwt.jwks={url}");
    let ca = format!("access.jwt.ca={}", ca.display());
    let cluster = PROFILE.start_with(1, &["access.anonymous=false", &url, &ca]).await;
    let header = Header { kid: Some("a".to_owned()), ..Header::default() };
    let token = encode(&header, &json!({ "sub": "app" }), &EncodingKey::from_secret(&secret)).expect("failed to sign");
    wait_until_accepted(&cluster, 0, &ClientOptions::v5("app").credentials("app", &token)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn object_storage_and_sts_are_trusted_through_aws_ca_bundle() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let server = start_fixed_server(StatusCode::FORBIDDEN, "<Code>ReachedOverTls</Code>".to_owned()).await;
    let (url, ca) = with_private_ca(server, dir.path()).await;
    let token = dir.path().join("token").display().to_string();
    std::fs::write(&token, "identity").expect("failed to write file");
    let program = rollcall_binary().display().to_string();
    let data_dir = format!("node.data_dir={}", dir.path().join("data").display());
    for credentials in [
        [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")],
        [("AWS_ROLE_ARN", "a"), ("AWS_WEB_IDENTITY_TOKEN_FILE", token.as_str())],
    ] {
        let mut restore = command(&program, &["restore", "s3://bucket/backup", "--set", &data_dir]);
        restore.env_clear().envs(credentials).env("AWS_ENDPOINT_URL", &url).env("AWS_CA_BUNDLE", &ca);
        let output = restore.output().await.expect("failed to run rollcall");
        assert!(String::from_utf8_lossy(&output.stderr).contains("ReachedOverTls"), "{output:?}");
    }
}
