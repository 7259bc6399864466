//! The ways in which a connection ends: the packet that the client gets, and the reason and node in the event.

use std::time::{Duration, Instant};

use reqwest::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{events_of_client, string_field, u64_field};
use rollcall_testkit::wait::until;
use serde_json::Value;

use crate::PROFILE;

/// Waits for the disconnected event of a client that connected once, and returns it.
///
/// Asserts that all running nodes have the same event, and that its epoch is that of the connected event.
async fn wait_for_disconnected_event(cluster: &TestCluster, client_id: &str) -> Value {
    let mut pairs = Vec::new();
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        let api = node.api();
        let pair = until("the disconnected event is in the log", HANG_TIMEOUT, || async {
            let events = events_of_client(&api.events_after(0).await, client_id);
            match events.iter().position(|event| string_field(event, "event") == "client.disconnected") {
                Some(index) => Ok((events[0].clone(), events[index].clone())),
                None => Err(format!("{events:?}")),
            }
        })
        .await;
        pairs.push(pair);
    }
    let (connected, disconnected) = pairs.remove(0);
    assert!(pairs.iter().all(|(_, other)| *other == disconnected), "every node has the same event");
    assert_eq!(string_field(&connected, "event"), "client.connected");
    assert_eq!(u64_field(&connected, "epoch"), u64_field(&disconnected, "epoch"), "one connection, one epoch");
    disconnected
}

fn assert_disconnected_event(event: &Value, reason: &str, node: &str) {
    assert_eq!(string_field(event, "reason"), reason, "{event}");
    assert_eq!(string_field(event, "node"), node, "{event}");
    for field in ["clientid", "username", "peername", "sockname"] {
        assert!(event[field].is_string(), "{field} is missing: {event}");
    }
    assert!(event["disconnected_at"].as_u64().is_some_and(|ms| ms > 1_600_000_000_000), "milliseconds: {event}");
    assert!(event.get("timestamp").is_none(), "a disconnected event has no timestamp: {event}");
}

#[apply(simulated!)]
async fn each_kind_of_disconnect_has_its_reason() {
    let cluster = PROFILE.start(3).await;
    let address = cluster.nodes[1].mqtt();
    let name = cluster.nodes[1].event_name();

    RawClient::connect(address, &ClientOptions::v5("polite").username("ann")).await.disconnect().await;
    let event = wait_for_disconnected_event(&cluster, "polite").await;
    assert_disconnected_event(&event, "normal", &name);
    assert_eq!(string_field(&event, "username"), "ann");

    RawClient::connect(address, &ClientOptions::v31("polite-31")).await.disconnect().await;
    assert_disconnected_event(&wait_for_disconnected_event(&cluster, "polite-31").await, "normal", &name);

    let with_will = RawClient::connect(address, &ClientOptions::v5("will-please")).await;
    with_will.disconnect_with(ReasonCode::DisconnectWithWill).await;
    assert_disconnected_event(&wait_for_disconnected_event(&cluster, "will-please").await, "normal", &name);

    drop(RawClient::connect(address, &ClientOptions::v5("abrupt")).await);
    assert_disconnected_event(&wait_for_disconnected_event(&cluster, "abrupt").await, "tcp_closed", &name);

    let mut kicked = RawClient::connect(address, &ClientOptions::v5("kicked")).await;
    assert!(cluster.nodes[2].api().kick("kicked").await.status().is_success());
    let disconnect = kicked.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
    assert_eq!(disconnect.reason, ReasonCode::AdministrativeAction);
    assert_disconnected_event(&wait_for_disconnected_event(&cluster, "kicked").await, "kicked", &name);

    let mut kicked = RawClient::connect(address, &ClientOptions::v311("kicked-311")).await;
    assert!(cluster.nodes[1].api().kick("kicked-311").await.status().is_success());
    assert_eq!(kicked.wait_for_close(HANG_TIMEOUT).await, None, "3.1.1 has no DISCONNECT from the server");
    assert_disconnected_event(&wait_for_disconnected_event(&cluster, "kicked-311").await, "kicked", &name);
    assert_eq!(cluster.nodes[1].api().kick("nobody").await.status(), StatusCode::NOT_FOUND);
}

#[apply(simulated!)]
async fn silent_client_is_closed_after_one_and_a_half_keep_alives() {
    let cluster = PROFILE.start(3).await;
    let address = cluster.nodes[2].mqtt();
    let name = cluster.nodes[2].event_name();
    let started = Instant::now();
    let mut silent = RawClient::connect(address, &ClientOptions::v5("silent").keep_alive(2)).await;
    let mut silent_311 = RawClient::connect(address, &ClientOptions::v311("silent-311").keep_alive(2)).await;
    let mut talking = RawClient::connect(address, &ClientOptions::v5("talking").keep_alive(2)).await;
    while !silent.is_closed_within(Duration::from_millis(200)).await {
        assert!(started.elapsed() < HANG_TIMEOUT, "the silent client is not closed");
        talking.ping().await;
    }
    let disconnect = silent.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
    let took = started.elapsed();
    assert_eq!(disconnect.reason, ReasonCode::KeepAliveTimeout);
    assert_eq!(silent_311.wait_for_close(HANG_TIMEOUT).await, None);
    assert!(
        took >= Duration::from_millis(2_900) && took < PROFILE.deadline(Duration::from_secs(5)),
        "closed after {took:?}"
    );
    // Keep the active client running until more than one and a half of its own keep alives have passed.
    let mut later = RawClient::connect(address, &ClientOptions::v5("later").keep_alive(1)).await;
    while !later.is_closed_within(Duration::from_millis(200)).await {
        assert!(started.elapsed() < 2 * HANG_TIMEOUT, "the silent client is not closed");
        talking.ping().await;
    }
    talking.ping().await;
    assert_disconnected_event(&wait_for_disconnected_event(&cluster, "silent").await, "keepalive_timeout", &name);
    assert_disconnected_event(&wait_for_disconnected_event(&cluster, "silent-311").await, "keepalive_timeout", &name);
}

#[apply(simulated!)]
async fn terminated_node_sends_go_away_and_exits_cleanly() {
    let mut cluster = PROFILE.start(3).await;
    let name = cluster.nodes[0].event_name();
    let mut v5_client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("sent-away")).await;
    let mut v311_client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v311("sent-away-311")).await;
    let mut elsewhere = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("stays")).await;
    cluster.nodes[0].terminate();
    let disconnect = v5_client.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
    match disconnect.reason {
        ReasonCode::UseAnotherServer => assert!(disconnect.properties.server_reference.is_some(), "{disconnect:?}"),
        other => assert_eq!(other, ReasonCode::ServerShuttingDown),
    }
    assert_eq!(v311_client.wait_for_close(HANG_TIMEOUT).await, None);
    let status = cluster.nodes[0].wait_for_exit(HANG_TIMEOUT).await;
    assert!(status.success(), "a drained node exits successfully, not {status}");
    for client in ["sent-away", "sent-away-311"] {
        assert_disconnected_event(&wait_for_disconnected_event(&cluster, client).await, "go_away", &name);
    }
    elsewhere.ping().await;
    // The node's connections must be recorded as drained, not as lost.
    let events = cluster.agreed_events().await;
    assert!(events.iter().all(|event| string_field(event, "reason") != "server_internal_error"));
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("sent-away")).await.disconnect().await;
}

#[apply(simulated!)]
async fn terminated_leader_hands_over_and_others_keep_serving() {
    let mut cluster = PROFILE.start(3).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    cluster.nodes[leader].terminate();
    let status = cluster.nodes[leader].wait_for_exit(HANG_TIMEOUT).await;
    assert!(status.success(), "a drained leader exits successfully, not {status}");
    let mut subscriber = RawClient::connect(cluster.nodes[others[0]].mqtt(), &ClientOptions::v5("after-sub")).await;
    let mut publisher = RawClient::connect(cluster.nodes[others[1]].mqtt(), &ClientOptions::v5("after-pub")).await;
    subscriber.subscribe("after/#", QoS::AtMostOnce).await;
    publisher.publish("after/the/drain", b"on", QoS::AtMostOnce).await;
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, "on");
}
