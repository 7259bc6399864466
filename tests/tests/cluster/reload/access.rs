//! The keys for those who come from other brokers.

use reqwest::{Method, StatusCode};
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::access::{delete, put};
use rollcall_tests::client::{Options, RawClient};
use serde_json::json;

use super::Live;

pub(super) async fn what_becomes_of_a_forbidden_will(live: &mut Live) {
    let policy = json!({ "effect": "deny", "actions": ["pub"], "resources": ["closed"] });
    assert_eq!(put(&live.cluster, "policies/closed", policy).await, StatusCode::CREATED);
    let (node, options) = (live.mqtt(), Options::v5("with-will").will("closed", b"gone"));
    let answer = async || RawClient::try_connect(node, &options).await.expect("a CONNACK").1.reason;
    assert_eq!(answer().await, ReasonCode::NotAuthorized);
    live.set(&[("access.forbidden", "\"drop\"")]).await;
    assert_eq!(answer().await, ReasonCode::Success);
    live.unset(&["access.forbidden"]).await;
    assert!(delete(&live.cluster, "policies/closed").await.is_success());
}

pub(super) async fn which_api_keys_are_valid(live: &mut Live) {
    let (file, api) = (live.file.with_extension("keys"), live.cluster.nodes[0].api());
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
