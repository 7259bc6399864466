//! The HTTP routes and metrics for the groups of shared subscriptions.

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::access::{delete, put};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::samples::fetch_samples;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

/// Waits until `rollcall_shared_group_queued` has exactly these series.
async fn wait_for_queued_series(api: &ApiClient, expected: &[(&str, f64)]) {
    until(&format!("the series are {expected:?}"), HANG_TIMEOUT, || async {
        let samples = fetch_samples(api).await;
        let queued = samples.iter().filter(|sample| sample.name == "rollcall_shared_group_queued");
        let found: Vec<_> = queued.map(|sample| (sample.labels["group"].as_str(), sample.value)).collect();
        if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

async fn get_status(api: &ApiClient, path: &str) -> u16 {
    let response = api.request(Method::GET, &format!("/api/v1/{path}"), None).await;
    response.expect("HTTP request failed").status().as_u16()
}

#[apply(simulated!)]
async fn declared_group_reports_its_backlog_until_it_is_purged_and_deleted() {
    let cluster = PROFILE.start(1).await;
    let api = cluster.nodes[0].api();
    for invalid in [
        json!({ "filter": "a#" }),
        json!({ "filter": "$share/jobs/a" }),
        json!({ "filter": "$SYS/#" }),
        json!({ "filter": "a", "max_messages": 0 }),
        json!({ "filter": "a", "max_bytes": "much" }),
        json!({ "filter": "a", "ack_timeout": "1ms" }),
    ] {
        assert_eq!(put(&cluster, "shared-groups/jobs", invalid.clone()).await, 422, "{invalid}");
    }
    assert_eq!(put(&cluster, "shared-groups/a%2Fb", json!({ "filter": "a" })).await, 400);
    let declaration = json!({ "filter": "jobs/#", "strategy": "client", "max_messages": 2, "max_bytes": "1MiB" });
    assert_eq!(put(&cluster, "shared-groups/jobs", declaration).await, 204);
    wait_for_queued_series(&api, &[("jobs", 0.0)]).await;

    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    for _ in 0..3 {
        publisher.publish("jobs/1", b"work", QoS::AtLeastOnce).await;
    }
    wait_for_queued_series(&api, &[("jobs", 2.0)]).await;
    let group = api.get("shared-groups/jobs").await.unwrap();
    let fields = ["declared", "strategy", "members", "queued", "dropped", "max_bytes"].map(|field| &group[field]);
    assert_eq!(json!(fields), json!([true, "client", 0, 2, 1, 1 << 20]));
    assert!(group["oldest_age_seconds"].is_number(), "{group}");
    assert_eq!(put(&cluster, "shared-groups/jobs", json!({ "filter": "other/#" })).await, 409);

    let purge = api.request(Method::POST, "/api/v1/shared-groups/jobs/purge", None).await.unwrap();
    assert_eq!(purge.json::<Value>().await.unwrap(), json!({ "purged": 2 }));
    wait_for_queued_series(&api, &[("jobs", 0.0)]).await;
    assert_eq!(put(&cluster, "shared-groups/jobs", json!({ "filter": "other/#" })).await, 204);
    assert_eq!(delete(&cluster, "shared-groups/jobs").await, 204);
    assert_eq!(delete(&cluster, "shared-groups/jobs").await, 404);
    wait_for_queued_series(&api, &[]).await;
}

#[apply(simulated!)]
async fn groups_with_the_same_name_are_listed_in_order_and_selected_by_filter() {
    let cluster = PROFILE.start(1).await;
    let api = cluster.nodes[0].api();
    let mut worker = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("worker").persistent()).await;
    worker.subscribe("$share/a-b/x", QoS::AtMostOnce).await;
    worker.subscribe("$share/a/x", QoS::AtLeastOnce).await;
    worker.subscribe("$share/a/y", QoS::AtLeastOnce).await;

    let first = api.get("shared-groups?limit=2").await.unwrap();
    let second = api.get(&format!("shared-groups?limit=2&cursor={}", first["next"].as_str().unwrap())).await.unwrap();
    assert!(second["next"].is_null(), "{second}");
    let items = [&first, &second].into_iter().flat_map(|page| page["items"].as_array().unwrap());
    let listed: Vec<_> = items.map(|group| json!([group["name"], group["filter"], group["durable"]])).collect();
    assert_eq!(json!(listed), json!([["a", "x", true], ["a", "y", true], ["a-b", "x", false]]));
    wait_for_queued_series(&api, &[("a", 0.0)]).await;

    assert_eq!(get_status(&api, "shared-groups/a").await, 400);
    assert_eq!(get_status(&api, "shared-groups/a?filter=z").await, 404);
    assert_eq!(get_status(&api, "shared-groups/a-b").await, 200);
    let member = json!({ "clientid": "worker", "online": true, "persistent": true, "qos": 1, "node": "node-0" });
    assert_eq!(api.get("shared-groups/a?filter=y").await.unwrap()["sessions"], json!([member]));
    assert_eq!(delete(&cluster, "shared-groups/a").await, 409);

    assert_eq!(put(&cluster, "shared-groups/a", json!({ "filter": "y" })).await, 204);
    assert_eq!(api.get("shared-groups/a").await.unwrap()["declaration"], json!({ "filter": "y" }));
    assert_eq!(delete(&cluster, "shared-groups/a?filter=x").await, 409);
    assert_eq!(delete(&cluster, "shared-groups/a").await, 204);
    assert_eq!(api.get("shared-groups/a?filter=y").await.unwrap()["declared"], false);
}
