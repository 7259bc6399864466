//! Traffic, queues, drops and takeovers are attributed to their clients and topics, whichever node is asked.

use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::samples::{fetch_samples, sum_samples};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

const DROP_LOG_MESSAGE: &str = "dropped messages of a client";

async fn connect(cluster: &TestCluster, node: usize, client_id: &str) -> RawClient {
    RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id)).await
}

async fn publish(client: &mut RawClient, topic: &str, payload_bytes: usize, count: usize) {
    let message = new_publish(topic, vec![0; payload_bytes], QoS::AtLeastOnce);
    client.publish_all(std::iter::repeat_n(message, count)).await;
}

/// Waits until `top/{path}` lists exactly `expected`, as pairs of a name and a value. Returns the response.
async fn wait_for_top(api: &ApiClient, path: &str, expected: Value) -> Value {
    let name = if path.starts_with("topics") { "topic" } else { "clientid" };
    until(&format!("{path} lists {expected}"), HANG_TIMEOUT, || async {
        let top = api.get(&format!("top/{path}")).await?;
        let items = top["items"].as_array().expect("items is not an array").iter();
        let listed: Value = items.map(|item| json!([item[name], item["value"]])).collect();
        if listed == expected { Ok(top) } else { Err(top.to_string()) }
    })
    .await
}

/// Waits until the warnings about clients are exactly `expected`, as pairs of a kind and a client id.
async fn wait_for_client_warnings(api: &ApiClient, expected: Value) {
    until(&format!("the warnings are {expected}"), HANG_TIMEOUT, || async {
        let status = api.get("cluster").await?;
        let warnings = status["warnings"].as_array().expect("warnings is not an array").iter();
        let warnings = warnings.filter(|warning| !warning["clientid"].is_null());
        let listed: Value = warnings.map(|warning| json!([warning["about"], warning["clientid"]])).collect();
        if listed == expected { Ok(()) } else { Err(status["warnings"].to_string()) }
    })
    .await;
}

/// Returns the reason, count and setting of each cause for which a session's messages were dropped.
fn drop_summary(session: &Value) -> Value {
    let drops = session["drops"].as_array().expect("drops is not an array").iter();
    drops.map(|drop| json!([drop["reason"], drop["count"], drop["setting"]])).collect()
}

#[apply(simulated!)]
async fn traffic_and_takeovers_are_summed_over_the_nodes_that_respond() {
    let mut cluster = PROFILE.start(3).await;
    let api = cluster.nodes[0].api();
    let mut reader = connect(&cluster, 2, "reader").await;
    reader.subscribe("images", QoS::AtLeastOnce).await;
    let mut camera = connect(&cluster, 1, "camera").await;
    publish(&mut camera, "images", 10_000, 3).await;
    for node in 0..3 {
        let mut flooder = connect(&cluster, node, "flooder").await;
        publish(&mut flooder, "flood", 10, 50).await;
        flooder.disconnect().await;
    }

    let top = wait_for_top(&api, "clients", json!([["flooder", 150], ["camera", 3]])).await;
    assert_eq!((&top["total"], &top["missing_nodes"]), (&json!(153), &json!([])));
    assert_eq!(top["items"][1]["node"], "node-1");
    wait_for_top(&api, "clients?by=messages_out", json!([["reader", 3]])).await;
    wait_for_top(&api, "topics?limit=1", json!([["flood", 150]])).await;
    wait_for_top(&api, "topics?by=bytes", json!([["images", 30_000], ["flood", 1_500]])).await;
    for (by, client_id) in [("bytes_in", "camera"), ("bytes_out", "reader")] {
        let first = api.get(&format!("top/clients?by={by}")).await.unwrap()["items"][0].take();
        assert!(first["clientid"] == client_id && first["value"].as_u64() > Some(30_000), "{by}: {first}");
    }
    assert!(api.get("top/clients?by=messages").await.is_err());

    let mut connections = Vec::new();
    for (node, client_id) in [(0, "once"), (1, "once"), (0, "twin"), (1, "twin"), (2, "twin"), (0, "twin")] {
        connections.push(connect(&cluster, node, client_id).await);
    }
    wait_for_top(&api, "clients?by=takeovers", json!([["twin", 3], ["once", 1]])).await;
    wait_for_client_warnings(&api, json!([["client_id_shared", "twin"]])).await;

    cluster.nodes[2].kill();
    let top = wait_for_top(&api, "clients", json!([["flooder", 100], ["camera", 3]])).await;
    assert_eq!(top["missing_nodes"], json!(["node-2"]));
}

#[apply(simulated!)]
async fn full_queues_are_charged_to_their_clients_also_on_nodes_without_a_replica() {
    let cluster =
        PROFILE.start_with(3, &["inbox.max_messages=5", "cluster.replicas=1", "session.max_inflight=1"]).await;
    let mut away = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("away").persistent()).await;
    away.subscribe("orders/#", QoS::AtLeastOnce).await;
    away.disconnect().await;
    let mut stuck = connect(&cluster, 1, "stuck").await;
    stuck.subscribe("orders/#", QoS::AtLeastOnce).await;
    let mut publisher = connect(&cluster, 2, "publisher").await;
    for _ in 0..20 {
        publisher.publish("orders/new", b"1", QoS::AtLeastOnce).await;
    }
    publisher.retain("state", b"1").await;

    for node in &cluster.nodes {
        let api = node.api();
        // One message is in flight to `stuck`.
        wait_for_top(&api, "clients?by=dropped", json!([["away", 15], ["stuck", 14]])).await;
        wait_for_top(&api, "clients?by=queued", json!([["away", 5], ["stuck", 5]])).await;
        wait_for_client_warnings(&api, json!([["client_dropping", "away"], ["client_dropping", "stuck"]])).await;
        let away = api.get("sessions/away").await.unwrap();
        assert_eq!(drop_summary(&away), json!([["inbox_full", 15, "inbox.max_messages"]]));
        assert!(away["drops"][0]["last_at"].is_u64() && away["queue"]["messages"] == 5, "{away}");
        let stuck = api.get("sessions/stuck").await.unwrap();
        assert!(stuck["dropped"] == 14 && stuck["queued"] == 5, "{stuck}");
        let stats = api.get("stats").await.unwrap();
        let totals = ["online", "offline", "subscriptions", "retained", "queued", "dropped_last_minute"];
        assert_eq!(json!(totals.map(|name| &stats[name])), json!([2, 1, 2, 1, 10, 29]), "{stats}");
    }
    let logged = cluster.nodes.iter().flat_map(|node| node.log_lines(DROP_LOG_MESSAGE));
    assert_eq!(logged.filter(|line| line.contains("away")).count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_messages_are_charged_and_remembered_after_the_session_has_ended() {
    let cluster = PROFILE.start_with(1, &["inbox.max_messages=3"]).await;
    let api = cluster.nodes[0].api();
    let mut away = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("away").persistent()).await;
    away.subscribe("orders", QoS::AtLeastOnce).await;
    away.disconnect().await;
    let properties = Some(Box::new(PublishProperties { message_expiry: Some(1), ..PublishProperties::default() }));
    let order = Publish { properties, ..new_publish("orders", "1", QoS::AtLeastOnce) };
    let mut publisher = connect(&cluster, 0, "publisher").await;
    publisher.publish_all(std::iter::repeat_n(order, 3)).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    // A full inbox removes its expired messages without waiting for the next sweep.
    publisher.publish("orders", b"2", QoS::AtLeastOnce).await;
    wait_for_top(&api, "clients?by=dropped", json!([["away", 3]])).await;

    connect(&cluster, 0, "away").await.disconnect().await;
    until("the session has ended", HANG_TIMEOUT, || async { api.session("away").await.map_or(Ok(()), Err) }).await;
    assert_eq!(drop_summary(&api.get("sessions/away/drops").await.unwrap()), json!([["expired", 3, null]]));
    let output = cluster.ctl(0, &["session", "away"], "").await;
    assert!(String::from_utf8_lossy(&output.stdout).contains("3 dropped: expired"), "{output:?}");
}

#[apply(simulated!)]
async fn subscriber_that_stops_reading_is_charged_with_every_drop() {
    let cluster = PROFILE.start_with(1, &["session.write_buffer=4KiB"]).await;
    let api = cluster.nodes[0].api();
    let mut stalled = connect(&cluster, 0, "stalled").await;
    stalled.subscribe("video", QoS::AtMostOnce).await;
    let mut publisher = connect(&cluster, 0, "publisher").await;
    // Far more than the buffers of the sockets hold.
    publish(&mut publisher, "video", 50_000, 600).await;

    let session = until("every drop is charged", HANG_TIMEOUT, || async {
        let counted = sum_samples(&fetch_samples(&api).await, "rollcall_messages_dropped_total", &[]);
        let session = api.get("sessions/stalled").await?;
        let is_charged = counted > 0.0 && session["dropped"].as_f64() == Some(counted);
        if is_charged { Ok(session) } else { Err(format!("{counted} were dropped: {session}")) }
    })
    .await;
    let drops = session["drops"].as_array().unwrap();
    let is_slow = |drop: &Value| drop["reason"] == "client_slow" && drop["setting"] == "session.write_buffer";
    assert!(drops.iter().any(is_slow), "{session}");
    wait_for_client_warnings(&api, json!([["client_dropping", "stalled"]])).await;
    let logged = cluster.nodes[0].log_lines(DROP_LOG_MESSAGE);
    assert!(logged.len() == 1 && logged[0].contains("stalled"), "{logged:?}");
    assert!(api.get("stats").await.unwrap()["bytes_in_per_second"].as_f64() > Some(0.0));
}
