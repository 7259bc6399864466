//! A dry run predicts which clients a change of the registry would disconnect.

use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_testkit::access::{delete, put, wait_until_accepted};
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use serde_json::{Value, json};

use crate::PROFILE;

/// How long a client that must stay connected is watched.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// Requests a dry run of saving `entry` as `name` in `section`, or of deleting it if `entry` is `None`.
async fn dry_run(cluster: &TestCluster, section: &str, name: &str, entry: Option<&Value>) -> Value {
    let mut url = reqwest::Url::parse("http://node/").expect("invalid URL");
    url.query_pairs_mut().append_pair("section", section).append_pair("name", name);
    if let Some(entry) = entry {
        url.query_pairs_mut().append_pair("entry", &entry.to_string());
    }
    let path = format!("access/dry-run?{}", url.query().expect("URL has a query"));
    cluster.nodes[1].api().get(&path).await.expect("HTTP request failed")
}

#[apply(simulated!)]
async fn dry_run_predicts_exactly_which_clients_are_disconnected() {
    let cluster = PROFILE.start_with(2, &["access.default=deny"]).await;
    let everybody = json!({ "effect": "allow", "actions": ["connect", "pub", "sub"] });
    put(&cluster, "policies/everybody", everybody).await;
    put(&cluster, "users/ann", json!({ "password": "secret" })).await;
    wait_until_accepted(&cluster, 1, &ClientOptions::v5("ann").credentials("ann", "secret")).await;
    let mut clients = Vec::new();
    for number in 0..12 {
        let options = ClientOptions::v5(format!("pump-{number}"));
        let options = if number < 5 { options.credentials("ann", "secret") } else { options };
        let options = if number < 2 { options.will("valves/1", b"open") } else { options };
        let mut client = RawClient::connect(cluster.nodes[number % 2].mqtt(), &options).await;
        client.subscribe(if number < 3 { "secret/plan" } else { "open/plan" }, QoS::AtMostOnce).await;
        clients.push(client);
    }
    let secret = json!({ "effect": "deny", "actions": ["sub"], "resources": ["secret/#"] });
    let elsewhere = json!({ "effect": "deny", "actions": ["connect"], "ip": "10.0.0.0/8" });
    let allowed = json!({ "effect": "allow", "actions": ["sub"] });
    for (section, name, entry, count) in [
        ("block-rules", "noisy", Some(json!({ "client_id": "pump-*" })), 12),
        ("block-rules", "noisy", Some(json!({ "username": "ann" })), 5),
        ("block-rules", "noisy", Some(json!({ "ip": "127.0.0.1", "expires_at": 1 })), 0),
        ("block-rules", "noisy", None, 0),
        ("users", "ann", None, 5),
        ("policies", "everybody", None, 12),
        ("policies", "everybody", Some(json!({ "effect": "allow", "actions": ["connect"] })), 12),
        ("policies", "closer", Some(json!({ "effect": "deny", "actions": ["pub"] })), 2),
        ("policies", "closer", Some(allowed), 0),
        ("policies", "closer", Some(elsewhere), 0),
        ("policies", "closer", Some(secret.clone()), 3),
    ] {
        let prediction = dry_run(&cluster, section, name, entry.as_ref()).await;
        assert_eq!(
            (&prediction["count"], &prediction["uncertain"]),
            (&json!(count), &json!(0)),
            "{section} {entry:?}: {prediction}"
        );
        assert_eq!(prediction["examples"].as_array().map(Vec::len), Some(count.min(10)), "{prediction}");
    }
    assert_eq!(cluster.nodes[0].api().get("cluster").await.expect("HTTP request failed")["connections"], 12);
    put(&cluster, "policies/closer", secret).await;
    let mut disconnected = Vec::new();
    for (number, client) in clients.iter_mut().enumerate().take(4) {
        if client.is_closed_within(if number < 3 { PROFILE.revocation_deadline() } else { QUIET_PERIOD }).await {
            disconnected.push(number);
        }
    }
    assert_eq!(disconnected, [0, 1, 2]);
    delete(&cluster, "users/ann").await;
    assert!(
        clients[4].is_closed_within(PROFILE.revocation_deadline()).await
            && !clients[5].is_closed_within(QUIET_PERIOD).await
    );
}

#[apply(simulated!)]
async fn registry_search_matches_any_field_across_pages() {
    let cluster = PROFILE.start(1).await;
    for name in ["a", "b", "c"] {
        put(&cluster, &format!("block-rules/{name}"), json!({ "client_id": format!("Valve-{name}") })).await;
    }
    put(&cluster, "block-rules/valves", json!({ "ip": "10.0.0.1" })).await;
    put(&cluster, "block-rules/other", json!({ "ip": "10.0.0.2" })).await;
    let api = cluster.nodes[0].api();
    let mut found = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = api.get(&format!("block-rules?search=vALVe&limit=2{cursor}")).await.expect("failed to get page");
        let items = page["items"].as_array().expect("expected a list");
        found.extend(items.iter().map(|item| item["name"].as_str().expect("missing name").to_owned()));
        let Some(next) = page["next"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(found, ["a", "b", "c", "valves"]);
}
