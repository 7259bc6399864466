//! Where did my message go? Unmatched and denied topics, routes, subscribers that fall behind, throttling, and true reasons.

use reqwest::Method;
use rollcall_proto::packet::{Packet, PacketId, Publish, QoS, SubscribeOptions};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{connack_reason, may_publish, put, wait_for_disconnect_event, wait_for_warnings};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

async fn connect(cluster: &TestCluster, node: usize, options: ClientOptions) -> RawClient {
    RawClient::connect(cluster.nodes[node].mqtt(), &options).await
}

async fn get(cluster: &TestCluster, path: &str) -> Value {
    cluster.nodes[0].api().get(path).await.expect("HTTP request failed")
}

async fn save(cluster: &TestCluster, path: &str, body: Value) {
    assert!(put(cluster, path, body).await.is_success(), "{path}");
}

/// Returns these fields of each item of a list.
fn select(list: &Value, fields: &[&str]) -> Value {
    let row = |item: &Value| fields.iter().map(|field| item[field].clone()).collect::<Value>();
    list.as_array().expect("not a list").iter().map(row).collect()
}

async fn wait_for_problems(cluster: &TestCluster, expected: Value) {
    until("exactly these clients have problems", 3 * HANG_TIMEOUT, || async {
        let found = select(&get(cluster, "client-problems").await["items"], &["clientid", "problem"]);
        if found == expected { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

#[apply(simulated!)]
async fn session_shows_its_last_topics_on_any_node_and_after_its_end() {
    let cluster = PROFILE.start(3).await;
    save(&cluster, "policies/no", json!({ "effect": "deny", "actions": ["pub"], "resources": ["secret"] })).await;
    let mut backend = connect(&cluster, 1, ClientOptions::v5("backend")).await;
    backend.subscribe("plant/+/temp", QoS::AtMostOnce).await;
    // Operators who watch all topics, on the publisher's node and on another, are no recipients.
    let mut watchers = Vec::new();
    for node in &cluster.nodes[1..] {
        watchers.push(node.api().request(Method::GET, "/api/v1/messages?filter=%23", None).await.expect("no stream"));
    }
    let mut pump = connect(&cluster, 2, ClientOptions::v5("pump")).await;
    for topic in ["plnat/7/temp", "plnat/7/temp", "secret", "plant/7/temp"] {
        may_publish(&mut pump, topic).await;
    }
    pump.retain("state", b"on").await;
    let expected = json!([
        ["state", "retained", null],
        ["plant/7/temp", "delivered", null],
        ["secret", "denied", null],
        ["plnat/7/temp", "unmatched", "plant/+/temp"],
    ]);
    let assert_topics = |client: Value| {
        assert_eq!(select(&client["last_topics"], &["topic", "outcome", "similar_filter"]), expected);
        assert_eq!(client["unmatched"], 2);
    };
    assert_topics(get(&cluster, "sessions/pump").await);
    pump.disconnect().await;
    wait_for_disconnect_event(&cluster, "pump").await;
    assert_topics(get(&cluster, "sessions/pump/drops").await);
    assert_eq!(cluster.nodes[2].api().metric("rollcall_messages_unmatched_total").await as u64, 2);
    let ranking = get(&cluster, "top/clients?by=unmatched&span=1h").await;
    assert_eq!(select(&ranking["items"], &["clientid", "value"]), json!([["pump", 2]]));
}

#[apply(simulated!)]
async fn viewer_learns_of_an_unmatched_client_but_not_its_topic() {
    let cluster = PROFILE.start_with(1, &["http.token=adm1n", "http.viewer_token=v1ewer"]).await;
    let mut pump = connect(&cluster, 0, ClientOptions::v5("pump")).await;
    may_publish(&mut pump, "secret").await;
    let viewer = cluster.nodes[0].api().with_token("v1ewer");
    let problems = until("the client is listed", HANG_TIMEOUT, || async {
        let list = viewer.get("client-problems").await?;
        if list["items"][0]["problem"] == "unmatched" { Ok(list) } else { Err(list.to_string()) }
    })
    .await;
    let session = viewer.get("sessions/pump").await.expect("HTTP request failed");
    assert_eq!(session["unmatched"], 1);
    assert!(!format!("{problems}{session}").contains("secret"));
}

#[apply(simulated!)]
async fn routes_of_a_topic_include_sinks_rules_and_groups_on_every_page() {
    let cluster = PROFILE.start(1).await;
    save(&cluster, "sinks/copy", json!({ "type": "topic", "messages": ["plant/#"], "topic": "log" })).await;
    save(&cluster, "sinks/other", json!({ "type": "topic", "messages": ["office/#"], "topic": "log" })).await;
    save(&cluster, "shared-groups/billing", json!({ "filter": "plant/+" })).await;
    let mut backend = connect(&cluster, 0, ClientOptions::v5("backend")).await;
    backend.subscribe("#", QoS::AtMostOnce).await;
    for limit in [1, 2, 3, 100] {
        let mut items = Vec::new();
        let mut cursor = Some(String::new());
        while let Some(parameter) = cursor {
            let page = get(&cluster, &format!("subscriptions?topic=plant/7&limit={limit}{parameter}")).await;
            items.extend(page["items"].as_array().expect("not a list").clone());
            cursor = page["next"].as_str().map(|next| format!("&cursor={next}"));
        }
        let expected = json!([["rule", "copy", "$sink/copy"], ["group", "billing", ""], [null, null, "backend"]]);
        assert_eq!(select(&items.into(), &["kind", "name", "clientid"]), expected, "{limit}");
    }
}

#[apply(simulated!)]
async fn subscribers_that_fall_behind_are_reported_before_they_lose_and_sleepers_are_not() {
    let cluster = PROFILE.start_with(3, &["inbox.max_messages=100", "session.max_inflight=1"]).await;
    save(&cluster, "presence-groups/sensors", json!({ "client_id": "napping", "grace": "1h" })).await;
    let subscriber = async |node, options| {
        let mut client = connect(&cluster, node, options).await;
        client.subscribe("readings", QoS::AtLeastOnce).await;
        client
    };
    let persistent = |client_id| ClientOptions::v5(client_id).persistent();
    let mut slow = [subscriber(1, ClientOptions::v5("clean")).await, subscriber(2, persistent("stored")).await];
    drop(subscriber(0, persistent("crashed")).await);
    drop(subscriber(0, persistent("napping")).await);
    subscriber(0, persistent("polite")).await.disconnect().await;
    let mut sensor = connect(&cluster, 0, ClientOptions::v5("sensor")).await;
    for _ in 0..50 {
        sensor.publish("readings", b"1", QoS::AtLeastOnce).await;
    }
    wait_for_problems(&cluster, json!([["clean", "lagging"], ["crashed", "lagging"], ["stored", "lagging"]])).await;
    wait_for_warnings(&cluster.nodes[0].api(), "client_lagging", &["clean", "crashed", "stored"]).await;
    let dropped_out = get(&cluster, "presence?dropped_out=true&asleep=false").await;
    assert_eq!(select(&dropped_out["items"], &["clientid"]), json!([["crashed"]]));

    // A few messages that have waited for a minute count too.
    for (client, count) in slow.iter_mut().zip([50, 45]) {
        for _ in 0..count {
            client.next_message(HANG_TIMEOUT).await;
        }
    }
    wait_for_problems(&cluster, json!([["crashed", "lagging"]])).await;
    wait_for_problems(&cluster, json!([["crashed", "lagging"], ["stored", "lagging"]])).await;
    let activity = get(&cluster, "activity?last=1").await;
    let sum = |field| (0..3).map(|node| activity["items"][node][field][0].as_u64().expect("no sample")).sum::<u64>();
    assert_eq!(sum("queued"), 3 * 50 + 5);
    assert!(sum("timed_acks") > 0 && sum("ack_time") > 0, "{activity}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn activity_has_the_used_space_of_the_disk() {
    let cluster = PROFILE.start(1).await;
    until("a sample has the disk", HANG_TIMEOUT, || async {
        let activity = get(&cluster, "activity?last=1").await;
        if activity["items"][0]["disk"][0].as_u64() > Some(0) { Ok(()) } else { Err(activity.to_string()) }
    })
    .await;
}

#[apply(simulated!)]
async fn rate_of_a_presence_group_throttles_a_connected_member_alone() {
    let cluster = PROFILE.start(1).await;
    let mut backend = connect(&cluster, 0, ClientOptions::v5("backend")).await;
    backend.subscribe("t", QoS::AtMostOnce).await;
    let mut clients = Vec::new();
    for client_id in ["noisy", "other"] {
        clients.push(connect(&cluster, 0, ClientOptions::v5(client_id)).await);
    }
    clients[0].publish("t", b"", QoS::AtLeastOnce).await;
    save(&cluster, "presence-groups/slow", json!({ "client_id": "noisy", "publish_rate": 2 })).await;
    for (client, min_secs) in clients.iter_mut().zip([8, 0]) {
        let started_at = tokio::time::Instant::now();
        for _ in 0..20 {
            client.publish("t", b"", QoS::AtLeastOnce).await;
        }
        assert!(started_at.elapsed().as_secs() >= min_secs);
    }
    assert_eq!(get(&cluster, "sessions/noisy").await["throttled_by"], "the publish_rate of its presence group");
    wait_for_problems(&cluster, json!([["noisy", "throttled"]])).await;
    wait_for_problems(&cluster, json!([])).await;
}

#[apply(simulated!)]
async fn disconnect_event_names_the_cause_that_applied() {
    let settings = ["retained.max_bytes=1MiB", "cluster.shards=1", "listeners.tcp.client_id_from_username=true"];
    let cluster = PROFILE.start_with(1, &settings).await;
    let assert_end = async |client_id: &str, reason, cause| {
        let event = until("the connection has ended", HANG_TIMEOUT, || async {
            let events = cluster.nodes[0].api().events_after(0).await;
            let end = events.iter().find(|event| event["clientid"] == client_id && event["reason"].is_string());
            end.cloned().ok_or_else(|| format!("{events:?}"))
        })
        .await;
        assert_eq!(event["reason"], reason, "{event}");
        assert!(event["detail"].as_str().is_some_and(|detail| detail.contains(cause)), "{event}");
    };
    let named = |options: ClientOptions, name| options.username(name);
    let mut old = connect(&cluster, 0, named(ClientOptions::v311("a"), "old")).await;
    let payload = vec![0; 200 << 10];
    for number in 0..5 {
        old.retain(&format!("fits/{number}"), &payload).await;
    }
    let refused = Publish { retain: true, packet_id: PacketId::new(9), ..new_publish("t", payload, QoS::AtLeastOnce) };
    old.send(&Packet::Publish(refused)).await.expect("failed to send");
    assert_end("old", "too_many_connection", "retained.max_bytes").await;

    let _first = connect(&cluster, 0, named(ClientOptions::v5("worker-1"), "workers")).await;
    let _second = connect(&cluster, 0, named(ClientOptions::v5("worker-2"), "workers")).await;
    assert_end("workers", "takeovered", "client_id_from_username").await;

    save(&cluster, "presence-groups/site", json!({ "client_id": "*", "max_connections": 1 })).await;
    assert_eq!(connack_reason(&cluster, 0, &named(ClientOptions::v5("b"), "late")).await, ReasonCode::QuotaExceeded);
    assert_end("late", "too_many_connection", "the presence group site").await;
}

#[apply(simulated!)]
async fn message_that_only_its_publisher_subscribes_to_with_no_local_is_unmatched() {
    let cluster = PROFILE.start(1).await;
    let mut bridge = connect(&cluster, 0, ClientOptions::v5("bridge")).await;
    let options = SubscribeOptions { no_local: true, ..SubscribeOptions::default() };
    bridge.subscribe_with(&[("t", options)], SubscribeProperties::default()).await;
    let mut pump = connect(&cluster, 0, ClientOptions::v5("pump")).await;
    for (client, client_id, outcome) in [(&mut bridge, "bridge", "unmatched"), (&mut pump, "pump", "delivered")] {
        may_publish(client, "t").await;
        assert_eq!(get(&cluster, &format!("sessions/{client_id}")).await["last_topics"][0]["outcome"], outcome);
    }
}
