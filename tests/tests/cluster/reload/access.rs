//! The keys for those who come from other brokers.

use std::net::SocketAddr;

use reqwest::{Method, StatusCode};
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::access::{delete, put};
use rollcall_tests::authority::{Authority, Issued};
use rollcall_tests::client::{Options, RawClient};
use rollcall_tests::import::{connects, free_address};
use rollcall_tests::tunnel;
use rustls::version::TLS13;
use serde_json::json;
use tempfile::TempDir;

use super::Live;

pub(super) async fn what_becomes_of_a_forbidden_will(live: &mut Live) {
    let policy = json!({ "effect": "deny", "actions": ["pub"], "resources": ["closed"] });
    assert_eq!(put(&live.cluster, "policies/closed", policy).await, StatusCode::CREATED);
    let node = live.mqtt();
    let options = Options::v5("with-will").will("closed", b"gone");
    let answer = async || RawClient::try_connect(node, &options).await.expect("a CONNACK").1.reason;
    assert_eq!(answer().await, ReasonCode::NotAuthorized);
    live.set(&[("access.forbidden", "\"drop\"")]).await;
    assert_eq!(answer().await, ReasonCode::Success);
    live.unset(&["access.forbidden"]).await;
    assert!(delete(&live.cluster, "policies/closed").await.is_success());
}

pub(super) async fn which_api_keys_are_valid(live: &mut Live) {
    let file = live.file.with_extension("keys");
    let api = live.cluster.nodes[0].api();
    std::fs::write(&file, "script:3f9c1e7a5b2d8046\n").expect("the file is written");
    let login = json!({ "username": "script", "password": "3f9c1e7a5b2d8046" });
    let answer = async || api.request(Method::POST, "/api/v5/login", Some(&login)).await.expect("an answer").status();
    live.set(&[("http.token", "\"for-the-keys\"")]).await;
    live.api = live.cluster.nodes[0].api().showing("for-the-keys");
    assert_eq!(answer().await, StatusCode::UNAUTHORIZED);
    live.set(&[("http.api_keys_file", &json!(file).to_string())]).await;
    assert_eq!(answer().await, StatusCode::OK);
    live.unset(&["http.api_keys_file", "http.token"]).await;
    live.api = api;
}

pub(super) async fn who_needs_credentials(live: &mut Live) {
    for (key, value, options) in [
        ("listeners.tcp.anonymous", "false", Options::v5("nameless")),
        ("listeners.tcp.client_id_from_username", "true", Options::v5("nameless")),
        ("listeners.tcp.unknown_username", "\"refuse\"", Options::v5("stranger").username("stranger")),
    ] {
        assert!(connects(live.mqtt(), &options).await, "{key}");
        live.set(&[(key, value)]).await;
        assert!(!connects(live.mqtt(), &options).await, "{key}");
        live.unset(&[key]).await;
    }
}

/// The listener `mutual`, which requires client certificates and allows no anonymous clients.
pub(super) struct MutualTls {
    address: SocketAddr,
    authority: Authority,
    identity: Issued,
    _folder: TempDir,
}

impl MutualTls {
    pub fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let authority = Authority::new(folder.path(), "ca");
        MutualTls { address: free_address(), identity: authority.issue("pump"), authority, _folder: folder }
    }

    pub fn settings(&self) -> [String; 7] {
        [
            "type=tls".to_owned(),
            format!("bind={}", self.address),
            "anonymous=false".to_owned(),
            format!("tls.cert={}", self.identity.cert.display()),
            format!("tls.key={}", self.identity.key.display()),
            format!("tls.client_ca={}", self.authority.file("ca").display()),
            "tls.client_auth=required".to_owned(),
        ]
        .map(|setting| format!("listeners.mutual.{setting}"))
    }

    async fn tunnel(&self) -> SocketAddr {
        tunnel::tls(self.address, self.authority.client(&TLS13, Some(&self.identity))).await
    }
}

pub(super) async fn what_a_certificate_proves(live: &mut Live, mutual: &MutualTls) {
    live.set(&[("listeners.mutual.tls.username_from", "\"common_name\"")]).await;
    let client = RawClient::connect(mutual.tunnel().await, &Options::v5("certified")).await;
    assert_eq!(live.api.session("certified").await.expect("a session")["username"], "pump");
    client.disconnect().await;
    live.set(&[("listeners.mutual.tls.client_cert_authenticates", "false")]).await;
    assert!(!connects(mutual.tunnel().await, &Options::v5("certified")).await);
}
