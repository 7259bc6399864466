//! Reloading the access keys that exist for compatibility with other brokers.

use std::net::SocketAddr;

use reqwest::{Method, StatusCode};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{delete, put};
use rollcall_testkit::authority::{IssuedCertificate, TestCa};
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::import::{can_connect, free_address};
use rollcall_testkit::tunnel;
use rustls::version::TLS13;
use serde_json::json;
use tempfile::TempDir;

use super::ReloadFixture;

/// Checks that `access.deny_action=drop` accepts a client whose will topic is forbidden.
pub(super) async fn check_forbidden_will_key(fixture: &mut ReloadFixture) {
    let policy = json!({ "effect": "deny", "actions": ["pub"], "resources": ["closed"] });
    assert_eq!(put(&fixture.cluster, "policies/closed", policy).await, StatusCode::CREATED);
    let node = fixture.mqtt();
    let options = ClientOptions::v5("with-will").will("closed", b"gone");
    let connack_reason = async || RawClient::try_connect(node, &options).await.expect("no CONNACK received").1.reason;
    assert_eq!(connack_reason().await, ReasonCode::NotAuthorized);
    fixture.set(&[("access.deny_action", "\"drop\"")]).await;
    assert_eq!(connack_reason().await, ReasonCode::Success);
    fixture.unset(&["access.deny_action"]).await;
    assert!(delete(&fixture.cluster, "policies/closed").await.is_success());
}

/// Checks that the keys in `http.api_keys_file` can log in once it is set.
pub(super) async fn check_api_keys_file_key(fixture: &mut ReloadFixture) {
    let file = fixture.file.with_extension("keys");
    let api = fixture.cluster.nodes[0].api();
    std::fs::write(&file, "script:3f9c1e7a5b2d8046\n").expect("failed to write file");
    let login = json!({ "username": "script", "password": "3f9c1e7a5b2d8046" });
    let login_status =
        async || api.request(Method::POST, "/api/v5/login", Some(&login)).await.expect("HTTP request failed").status();
    fixture.set(&[("http.token", "\"for-the-keys\"")]).await;
    fixture.api = fixture.cluster.nodes[0].api().with_token("for-the-keys");
    assert_eq!(login_status().await, StatusCode::UNAUTHORIZED);
    fixture.set(&[("http.api_keys_file", &json!(file).to_string())]).await;
    assert_eq!(login_status().await, StatusCode::OK);
    fixture.unset(&["http.api_keys_file", "http.token"]).await;
    fixture.api = api;
}

/// Checks the listener's keys that refuse clients without a known username.
pub(super) async fn check_anonymous_access_keys(fixture: &mut ReloadFixture) {
    for (key, value, options) in [
        ("listeners.tcp.anonymous", "false", ClientOptions::v5("nameless")),
        ("listeners.tcp.client_id_from_username", "true", ClientOptions::v5("nameless")),
        ("listeners.tcp.unknown_username", "\"refuse\"", ClientOptions::v5("stranger").username("stranger")),
    ] {
        assert!(can_connect(fixture.mqtt(), &options).await, "{key}");
        fixture.set(&[(key, value)]).await;
        assert!(!can_connect(fixture.mqtt(), &options).await, "{key}");
        fixture.unset(&[key]).await;
    }
}

/// The listener `mutual`, which requires client certificates and allows no anonymous clients.
pub(super) struct MutualTlsListener {
    address: SocketAddr,
    authority: TestCa,
    identity: IssuedCertificate,
    _dir: TempDir,
}

impl MutualTlsListener {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let authority = TestCa::new(dir.path(), "ca");
        MutualTlsListener { address: free_address(), identity: authority.issue("pump"), authority, _dir: dir }
    }

    pub fn settings(&self) -> [String; 7] {
        [
            "type=tls".to_owned(),
            format!("bind={}", self.address),
            "anonymous=false".to_owned(),
            format!("tls.cert={}", self.identity.cert.display()),
            format!("tls.key={}", self.identity.key.display()),
            format!("tls.client_ca={}", self.authority.ca_certificate_path("ca").display()),
            "tls.client_auth=required".to_owned(),
        ]
        .map(|setting| format!("listeners.mutual.{setting}"))
    }

    /// Returns a local address that forwards plain TCP to this listener over TLS, with a valid client certificate.
    async fn open_tunnel(&self) -> SocketAddr {
        tunnel::tls(self.address, self.authority.client_config(&TLS13, Some(&self.identity))).await
    }
}

/// Checks the keys that take the username from a client certificate and let it authenticate the client.
pub(super) async fn check_client_certificate_keys(fixture: &mut ReloadFixture, mutual: &MutualTlsListener) {
    fixture.set(&[("listeners.mutual.tls.username_from", "\"common_name\"")]).await;
    let client = RawClient::connect(mutual.open_tunnel().await, &ClientOptions::v5("certified")).await;
    assert_eq!(fixture.api.session("certified").await.expect("session not found")["username"], "pump");
    client.disconnect().await;
    fixture.set(&[("listeners.mutual.tls.client_cert_authenticates", "false")]).await;
    assert!(!can_connect(mutual.open_tunnel().await, &ClientOptions::v5("certified")).await);
}
