//! Listing and cancelling delayed messages, through the HTTP API and `rollcall ctl`.

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_testkit::access::{BCRYPT_HASH, delete, put, user_options};
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use serde_json::{Value, json};

use crate::PROFILE;

const SETTINGS: [&str; 1] = ["listeners.tcp.delayed_publishing=true"];

/// Returns the messages in the list, which it reads from the first node in pages of two.
async fn waiting(cluster: &TestCluster, query: &str) -> Vec<Value> {
    let mut messages = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = cluster.nodes[0].api().get(&format!("delayed?limit=2{query}{cursor}")).await;
        let page = page.expect("failed to list delayed messages");
        messages.extend_from_slice(page["items"].as_array().expect("not a list"));
        let Some(next) = page["next"].as_str() else { return messages };
        cursor = format!("&cursor={next}");
    }
}

async fn waiting_topics(cluster: &TestCluster, query: &str) -> Vec<Value> {
    waiting(cluster, query).await.iter().map(|message| message["topic"].clone()).collect()
}

fn id_of(message: &Value) -> &str {
    message["id"].as_str().expect("the message has no id")
}

/// Runs a command that must succeed, and returns its output.
async fn ctl(cluster: &TestCluster, command: &str) -> String {
    let output = cluster.ctl(0, &command.split(' ').collect::<Vec<_>>(), "").await;
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[apply(simulated!)]
async fn any_node_lists_messages_by_due_time_and_cancels_them() {
    let cluster = PROFILE.start_with(3, &SETTINGS).await;
    let api = cluster.nodes[0].api();
    let mut client = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("timer")).await;
    for topic in ["$delayed/9000/plant/8", "$delayed/7000/office", "$delayed/8000/plant/9"] {
        client.publish(topic, b"off", QoS::AtLeastOnce).await;
    }
    client.retain("$delayed/6000/plant/7", b"on").await;
    assert_eq!(waiting_topics(&cluster, "").await, ["plant/7", "office", "plant/9", "plant/8"]);
    assert_eq!(waiting_topics(&cluster, "&filter=plant/%2B").await, ["plant/7", "plant/9", "plant/8"]);
    assert_eq!(api.get("delayed?limit=1").await.expect("failed to list")["total_messages"], 4);

    let first = waiting(&cluster, "").await.remove(0);
    let fields = ["payload", "qos", "retain", "clientid", "delay", "expiry"].map(|field| &first[field]);
    assert_eq!(json!(fields), json!(["on", 1, true, "timer", 6000, null]));
    let session = api.session("timer").await.expect("the client has no session");
    let due_after_ms = first["due_at"].as_u64().zip(session["connected_at"].as_u64()).map(|(due, since)| due - since);
    assert!(due_after_ms.is_some_and(|ms| (5_900_000..7_000_000).contains(&ms)), "{first} {session}");

    let path = format!("delayed/{}", id_of(&first));
    assert_eq!(delete(&cluster, &path).await, StatusCode::NO_CONTENT);
    assert_eq!(delete(&cluster, &path).await, StatusCode::NOT_FOUND);
    for refused in ["delayed", "delayed?filter=", "delayed?filter=$share/g/%23", "delayed?filter=%23&cursor=x"] {
        assert_eq!(delete(&cluster, refused).await, StatusCode::BAD_REQUEST, "{refused}");
    }
    let response = api.request(Method::DELETE, "/api/v1/delayed?filter=plant/%23", None).await;
    let result: Value = response.expect("DELETE failed").json().await.expect("invalid JSON");
    assert_eq!(result, json!({ "cancelled": 2, "too_late": 0, "next": null }));
    assert_eq!(waiting_topics(&cluster, "").await, ["office"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_and_purge_stay_within_their_tenant() {
    let cluster = PROFILE.start_with(1, &SETTINGS).await;
    for (tenant, delay) in [("acme", 6000), ("globex", 7000)] {
        let user = json!({ "password_hash": BCRYPT_HASH, "tenant": tenant });
        assert!(put(&cluster, &format!("users/{tenant}"), user).await.is_success());
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &user_options(tenant)).await;
        for (offset, topic) in [(0, "a"), (100, "b"), (200, "$private")] {
            client.publish(&format!("$delayed/{}/{topic}", delay + offset), b"off", QoS::AtLeastOnce).await;
        }
    }
    assert!(ctl(&cluster, "delayed $tenant/+/a").await.contains("2 messages listed; the cluster holds 6 ("));
    let own = ctl(&cluster, "--tenant acme delayed").await;
    assert!(own.ends_with("3 messages listed\n") && !own.contains("globex"), "{own}");

    let all = waiting(&cluster, "").await;
    let output = cluster.ctl(0, &["--tenant", "acme", "delayed", "cancel", id_of(&all[0]), id_of(&all[3])], "").await;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "1 message was cancelled\n");
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(id_of(&all[3])), "{output:?}");
    assert_eq!(ctl(&cluster, "--tenant globex delayed cancel --filter b").await, "1 message was cancelled\n");

    let removal: Value = serde_json::from_str(&ctl(&cluster, "--json tenants remove acme --purge").await).unwrap();
    assert_eq!(removal["delayed_messages"], 2);
    assert_eq!(waiting_topics(&cluster, "").await, ["$tenant/globex/a", "$tenant/globex/$private"]);
}
