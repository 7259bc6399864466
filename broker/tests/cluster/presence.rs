//! The presence history answers alike on every node, and settled events and group limits hold across the cluster (P15).

mod devices;
mod outages;
mod pauses;
mod storage;

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{PASSWORD, connack_reason, put};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{events_of_client, string_field, u64_field};
use rollcall_testkit::fleet::DeviceTestCluster;
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;
use crate::devices::device;

async fn get(api: &ApiClient, path: &str) -> Value {
    api.get(path).await.unwrap_or_else(|error| panic!("GET {path}: {error}"))
}

/// Returns the status and the text of a response.
async fn get_text(api: &ApiClient, path: &str) -> (StatusCode, String) {
    let response = api.request(Method::GET, &format!("/api/v1/{path}"), None).await.expect("GET failed");
    (response.status(), response.text().await.expect("failed to read the body"))
}

async fn wait_for_record(api: &ApiClient, client_id: &str, is_expected: fn(&Value) -> bool) -> Value {
    until(&format!("the record of {client_id} is as expected"), HANG_TIMEOUT, || async {
        let record = api.get(&format!("presence/{client_id}")).await?;
        if is_expected(&record) { Ok(record) } else { Err(record.to_string()) }
    })
    .await
}

/// Waits until the cluster's clock has passed `time_ms`.
async fn wait_until_time(api: &ApiClient, time_ms: u64) {
    until("time has passed", HANG_TIMEOUT, || async {
        let now = u64_field(&api.get("presence?limit=1").await?, "at");
        if now > time_ms { Ok(()) } else { Err(now.to_string()) }
    })
    .await;
}

fn client_ids(page: &Value) -> Vec<&str> {
    page["items"].as_array().expect("expected a page").iter().map(|item| string_field(item, "clientid")).collect()
}

/// Connects a client with a clean session, and disconnects it.
async fn visit(cluster: &TestCluster, node: usize, client_id: &str) {
    RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id)).await.disconnect().await;
}

#[apply(simulated!)]
async fn every_node_knows_departed_clients_and_the_fleet_at_an_earlier_time() {
    let cluster = PROFILE.start(3).await;
    let _stays = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("north-1")).await;
    let options = ClientOptions::v5("=north-2").username("ann");
    let leaves = RawClient::connect(cluster.nodes[1].mqtt(), &options).await;
    let first = cluster.nodes[0].api();
    let connected_at = u64_field(&wait_for_record(&first, "=north-2", |_| true).await, "since");
    wait_until_time(&first, connected_at + 100).await;
    drop(leaves);
    let disconnected_at =
        u64_field(&wait_for_record(&first, "=north-2", |record| record["online"] == false).await, "since");
    assert_eq!(put(&cluster, "presence-groups/north", json!({ "client_id": "*north-*" })).await, 204);
    let seq = cluster.wait_for_same_seq().await;

    for node in &cluster.nodes {
        let api = node.api();
        let record = get(&api, "presence/=north-2").await;
        let expected = json!({
            "clientid": "=north-2", "online": false, "since": disconnected_at, "reason": "tcp_closed", "username": "ann",
            "peername": record["peername"], "node": "node-1", "groups": ["north"], "flapping": false, "conflict": null,
            "last_refusal": null, "seq": seq, "detail": null, "last_seen": record["last_seen"], "registered_name": null,
        });
        assert_eq!(record, expected);
        let online_at = async |at: u64| get(&api, &format!("presence?online=true&at={at}")).await;
        assert_eq!(client_ids(&online_at(disconnected_at - 1).await), ["=north-2", "north-1"]);
        assert_eq!(online_at(disconnected_at).await["count"], 1);
        assert_eq!(client_ids(&get(&api, "presence?reason=tcp_closed&group=north&offline_for=0s").await), ["=north-2"]);

        let range = format!("since={connected_at}&until={disconnected_at}");
        let history = get(&api, &format!("presence/=north-2/history?{range}")).await;
        assert_eq!(
            (&history["uptime"], &history["intervals"][0]["disconnected_at"]),
            (&json!(1.0), &json!(disconnected_at))
        );
        assert_eq!(
            get(&api, &format!("presence-groups/north/uptime?{range}&points=1")).await["curve"][0]["online"],
            2.0
        );
        let (_, csv) = get_text(&api, &format!("presence-groups/north/uptime?{range}&format=csv")).await;
        assert!(csv.contains("\r\n\"'=north-2\",\"1.000000\","), "a spreadsheet must not see a formula: {csv}");
        // A scrape does not wait for a slow count.
        until("the offline member is counted", HANG_TIMEOUT, || async {
            let offline = api.metric(r#"rollcall_group_clients{group="north",state="offline"}"#).await;
            (offline == 1.0).then_some(()).ok_or(offline)
        })
        .await;
    }
}

#[apply(simulated!)]
async fn invalid_queries_and_groups_are_rejected_with_their_cause() {
    let cluster = PROFILE.start_with(1, &[]).await;
    visit(&cluster, 0, "a").await;
    let api = cluster.nodes[0].api();
    for (path, status, cause) in [
        ("presence?at=1h", 410, "the history begins at"),
        ("presence/a?at=2001-01-01T00:00:00Z", 410, "the history begins at"),
        ("presence/a/history?until=1h", 410, "the history begins at"),
        ("presence?at=9000-01-01T00:00:00Z", 400, "in the future"),
        ("presence?at=yesterday", 400, "give a time"),
        ("presence?reason=takenover", 400, "takeovered"),
        ("events?reason=takenover", 400, "takeovered"),
        ("events?event=client.disconected", 400, "client.disconnected"),
        ("presence?group=none", 400, "no such group"),
        ("presence?offline_for=5", 400, "give a duration"),
        ("presence/a/history?since=1s&until=2s", 400, "is after until"),
        ("presence/b", 404, "has not connected"),
        ("presence/a/history?since=1h", 200, r#""truncated":true"#),
    ] {
        let (found, text) = get_text(&api, path).await;
        assert!(found == status && text.contains(cause), "{path}: {found} {text}");
    }
    for definition in [
        json!({}),
        json!({ "client_id": "" }),
        json!({ "client_id": "*", "client_group": "$all" }),
        json!({ "client_group": "none" }),
        json!({ "client_id": "*", "grace": "0s" }),
        json!({ "client_id": "*", "max_connections": -1 }),
    ] {
        assert_eq!(put(&cluster, "presence-groups/g", definition.clone()).await, 422, "{definition}");
    }
}

#[apply(simulated!)]
async fn wrong_password_is_shown_and_registered_client_is_listed_before_it_connects() {
    let cluster = PROFILE.start_with(1, &[]).await;
    let api = cluster.nodes[0].api();
    assert!(put(&cluster, "users/Pump", json!({ "password": PASSWORD })).await.is_success());
    assert!(put(&cluster, "clients/Pump", json!({ "attributes": { "site": "north" } })).await.is_success());
    assert!(put(&cluster, "client-groups/north", json!({ "query": "attributes.site = 'north'" })).await.is_success());
    assert_eq!(put(&cluster, "presence-groups/north", json!({ "client_group": "north" })).await, 204);
    assert_ne!(
        connack_reason(&cluster, 0, &ClientOptions::v5("p-1").credentials("Pump", "wrong")).await,
        ReasonCode::Success
    );
    for name in ["p-1", "Pump"] {
        let record =
            wait_for_record(&api, name, |record| record["last_refusal"]["reason"] == "not_authenticated").await;
        assert_eq!((&record["online"], &record["since"]), (&json!(false), &Value::Null));
    }
    assert_eq!(client_ids(&get(&api, "presence?group=north&online=false").await), ["Pump"]);
    assert_eq!(client_ids(&get(&api, "presence?search=p-").await), ["p-1"]);

    let _pump =
        RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("p-1").credentials("Pump", PASSWORD)).await;
    assert_eq!(client_ids(&get(&api, "presence?group=north").await), ["p-1"]);
    let group = get(&api, "presence-groups/north").await;
    assert_eq!(group, json!({ "name": "north", "client_group": "north", "online": 1, "offline": 0 }));
}

#[apply(simulated!)]
async fn device_is_found_by_its_username_before_and_after_it_connects() {
    let fleet = DeviceTestCluster::start(&[]).await;
    let valve = device("valve");
    fleet.register(std::slice::from_ref(&valve)).await;
    let page = get(&fleet.api(), "presence?search=valve").await;
    let [username] = client_ids(&page)[..] else { panic!("{page}") };
    let _connection = fleet.connect(0, &valve).await;
    wait_for_record(&fleet.api(), username, |record| record["online"] == true).await;
    assert_eq!(get(&fleet.api(), "presence?search=valve").await["count"], 1);
}

#[apply(simulated!)]
async fn two_devices_with_one_client_id_are_named_with_both_addresses() {
    let cluster = PROFILE.start_with(1, &[]).await;
    let mut connections = Vec::new();
    for _ in 0..10 {
        connections.push(RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("twin")).await);
    }
    let address = |client: RawClient| client.into_stream().local_addr().expect("no local address").to_string();
    let addresses: Vec<_> = connections.drain(8..).rev().map(address).collect();
    let page = get(&cluster.nodes[0].api(), "presence?flapping=true").await;
    assert_eq!(page["items"][0]["conflict"], json!({ "addresses": addresses, "takeovers": 9 }), "{page}");
}

#[apply(simulated!)]
async fn group_limit_is_exact_when_all_nodes_accept_at_once() {
    let cluster = PROFILE.start(3).await;
    assert_eq!(put(&cluster, "presence-groups/g", json!({ "client_id": "g-*", "max_connections": 5 })).await, 204);
    let connect = async |number: usize| {
        let options = ClientOptions::v5(format!("g-{number}"));
        RawClient::try_connect(cluster.nodes[number % 3].mqtt(), &options).await.expect("no CONNACK")
    };
    let attempts = futures_util::future::join_all((0..30).map(connect)).await;
    let count = |reason| attempts.iter().filter(|(_, connack)| connack.reason == reason).count();
    assert_eq!((count(ReasonCode::Success), count(ReasonCode::QuotaExceeded)), (5, 25));
    assert_eq!(connack_reason(&cluster, 0, &ClientOptions::v5("other")).await, ReasonCode::Success);
    let refused = get(&cluster.nodes[0].api(), "presence?refused=true").await;
    assert_eq!(
        (&refused["count"], &refused["items"][0]["last_refusal"]["reason"]),
        (&json!(25), &json!("too_many_connection"))
    );
}

#[apply(simulated!)]
async fn settled_events_ignore_a_takeover_and_outlive_the_leader() {
    let mut cluster = PROFILE.start_with(3, &["presence.grace=1s"]).await;
    let leader = cluster.leader().await;
    let survivor = cluster.others(leader)[0];
    let mut watcher = RawClient::connect(cluster.nodes[survivor].mqtt(), &ClientOptions::v5("watcher")).await;
    watcher.subscribe("$events/client_offline", QoS::AtLeastOnce).await;
    let _replaced = RawClient::connect(cluster.nodes[survivor].mqtt(), &ClientOptions::v5("a")).await;
    let _connection = RawClient::connect(cluster.nodes[leader].mqtt(), &ClientOptions::v5("a")).await;
    cluster.nodes[leader].kill();

    let offline: Value =
        serde_json::from_slice(&watcher.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON");
    assert_eq!((&offline["clientid"], &offline["reason"]), (&json!("a"), &json!("server_internal_error")));
    visit(&cluster, survivor, "a").await;
    let events = events_of_client(&cluster.nodes[survivor].api().events_after(0).await, "a");
    let names: Vec<_> = events.iter().map(|event| string_field(event, "event").trim_start_matches("client.")).collect();
    let expected =
        ["connected", "online", "disconnected", "connected", "disconnected", "offline", "connected", "online"];
    assert_eq!(names[..expected.len()], expected);
}
