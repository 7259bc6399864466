//! Subscriptions can be listed page by page, and searched by client, text and topic.

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::http::ApiClient;
use serde_json::json;

use crate::PROFILE;

/// Returns the sorted subscriptions of all pages, each as `CLIENT FILTER`.
async fn list_all(api: &ApiClient, query: &str) -> Vec<String> {
    let mut listed = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = api.get(&format!("subscriptions?{query}{cursor}")).await.expect("failed to list subscriptions");
        for item in page["items"].as_array().expect("items is not an array") {
            listed.push(format!("{} {}", item["clientid"], item["filter"]).replace('"', ""));
        }
        let Some(next) = page["next"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    listed.sort();
    listed
}

#[apply(simulated!)]
async fn subscriptions_are_found_by_client_text_and_topic() {
    let cluster = PROFILE.start(1).await;
    let api = cluster.nodes[0].api();
    let all = ["all #", "away plant/+/state", "pump $share/workers/plant/#", "pump other", "pump plant/7/state"];
    let mut clients = Vec::new();
    for (client_id, filter) in all.iter().filter_map(|line| line.split_once(' ')) {
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(client_id).persistent()).await;
        client.subscribe(filter, QoS::AtLeastOnce).await;
        if client_id == "away" {
            client.disconnect().await;
        } else {
            clients.push(client);
        }
    }

    for limit in [1, 2, 5] {
        assert_eq!(list_all(&api, &format!("limit={limit}")).await, all);
        assert_eq!(list_all(&api, &format!("limit={limit}&clientid=pump")).await, all[2..]);
        let routes = list_all(&api, &format!("limit={limit}&topic=plant/8/state")).await;
        // The queue of the group belongs to no client.
        assert_eq!(routes[0], " $share/workers/plant/#");
        assert_eq!(routes[1..], all[..3]);
    }
    assert_eq!(list_all(&api, "search=/state").await, [all[1], all[4]]);
    assert!(list_all(&api, "topic=$SYS/brokers").await.is_empty());
    assert!(list_all(&api, "clientid=nobody").await.is_empty());
    for (search, expected) in
        [("workers", json!(["workers", true, "node-0", 1])), ("%2B", json!([null, false, null, 1]))]
    {
        let item = api.get(&format!("subscriptions?search={search}")).await.unwrap()["items"][0].take();
        assert_eq!(json!([item["group"], item["online"], item["node"], item["qos"]]), expected);
    }
    for invalid in ["topic=plant/%23", "limit=0", "cursor=x"] {
        assert!(api.get(&format!("subscriptions?{invalid}")).await.is_err(), "{invalid}");
    }
}
