//! The causes of a missing message on the live page, in a browser.

use reqwest::Method;
use rollcall_testkit::access::put;
use rollcall_testkit::browser::BrowserScript;
use serde_json::json;

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_names_typo_denial_and_slow_subscriber_and_shows_a_receipt() {
    let cluster = PROFILE.start_with(1, &["inbox.max_messages=100"]).await;
    for (path, body) in [
        ("policies/a-second", json!({ "priority": 2, "effect": "allow", "actions": ["sub"] })),
        ("policies/b-first", json!({ "priority": 1, "effect": "deny", "actions": ["pub"], "resources": ["secret"] })),
        ("receipts", json!({ "topics": ["cmd/#"], "clean_sessions": true })),
        ("sinks/archive", json!({ "type": "file" })),
        ("shared-groups/billing", json!({ "filter": "bills/#" })),
    ] {
        assert!(put(&cluster, path, body).await.is_success(), "{path}");
    }
    let node = &cluster.nodes[0];
    let paused = node.api().request(Method::POST, "/api/v1/sinks/archive/pause", Some(&json!({}))).await;
    assert!(paused.expect("HTTP request failed").status().is_success());
    let mqtt_url = format!("mqtt://{}", node.mqtt());
    BrowserScript::start("page_causes.js", &cluster, &[node.api().base(), &mqtt_url]).finish(9).await;
}
