//! A will is published once however its connection ended, even if its node failed. Reconnecting in time cancels it
//! (P7).

use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{delete, put};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{events_of_client, string_field};
use rollcall_testkit::wait::until;
use serde_json::json;

use crate::PROFILE;
use crate::credentials::{JWT_SECRET, sign_jwt};

async fn subscribe_to_wills(cluster: &TestCluster, nodes: &[usize]) -> Vec<RawClient> {
    let mut subscribers = Vec::new();
    for &node in nodes {
        let mut subscriber =
            RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(format!("heir-{node}"))).await;
        subscriber.subscribe("wills/#", QoS::AtLeastOnce).await;
        subscribers.push(subscriber);
    }
    subscribers
}

/// Receives messages up to and including the one on `last`, and returns their topics.
async fn receive_topics_until(subscriber: &mut RawClient, last: &str) -> Vec<String> {
    let mut topics = Vec::new();
    loop {
        let message = subscriber.next_message(HANG_TIMEOUT).await;
        topics.push(message.topic.to_string());
        if message.topic == last {
            return topics;
        }
    }
}

pub async fn wait_for_disconnected_event(cluster: &TestCluster, node: usize, client_id: &str) {
    let api = cluster.nodes[node].api();
    until("the disconnected event is in the log", HANG_TIMEOUT, || async {
        let events = events_of_client(&api.events_after(0).await, client_id);
        let ended = events.iter().any(|event| string_field(event, "event") == "client.disconnected");
        if ended { Ok(()) } else { Err(format!("{events:?}")) }
    })
    .await;
}

#[apply(simulated!)]
async fn wills_of_killed_node_are_published_once_unless_client_reconnects() {
    let mut cluster = PROFILE.start(3).await;
    let victim = cluster.follower().await;
    let survivors = cluster.others(victim);
    let mut subscribers = subscribe_to_wills(&cluster, &survivors).await;
    let victim_address = cluster.nodes[victim].mqtt();
    let with_will =
        |id: &str, delay| ClientOptions::v5(id).persistent().will(&format!("wills/{id}"), b"gone").will_delay(delay);
    let mut clients = Vec::new();
    for (id, delay) in [("at-once", 0), ("back", 5), ("late", 7)] {
        clients.push(RawClient::connect(victim_address, &with_will(id, delay)).await);
    }
    cluster.nodes[victim].kill();
    wait_for_disconnected_event(&cluster, survivors[0], "back").await;
    let elsewhere = cluster.nodes[survivors[1]].mqtt();
    let (back, ack) = RawClient::try_connect(elsewhere, &with_will("back", 5)).await.expect("no CONNACK received");
    assert_eq!((ack.reason, ack.session_present), (ReasonCode::Success, true), "the session is still present");
    for subscriber in &mut subscribers {
        // The will of the client that reconnected would have been due before the last one.
        assert_eq!(receive_topics_until(subscriber, "wills/late").await, ["wills/at-once", "wills/late"]);
    }

    // The node restarts and finds in its log that the wills were published while it was down.
    cluster.nodes[victim].spawn();
    cluster.wait_until_ready(victim).await;
    let mut newcomer = RawClient::connect(victim_address, &ClientOptions::v5("newcomer")).await;
    newcomer.subscribe("wills/#", QoS::AtLeastOnce).await;
    back.disconnect().await;
    newcomer.publish("wills/last", b"all that is left", QoS::AtLeastOnce).await;
    subscribers.push(newcomer);
    for subscriber in &mut subscribers {
        assert_eq!(
            receive_topics_until(subscriber, "wills/last").await,
            ["wills/last"],
            "no will is duplicated or late"
        );
    }
}

#[apply(simulated!)]
async fn delayed_will_survives_restart_of_its_node() {
    let mut cluster = PROFILE.start(3).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let mut subscribers = subscribe_to_wills(&cluster, &others).await;
    let options = ClientOptions::v5("gone").persistent().will("wills/gone", b"gone").will_delay(4);
    drop(RawClient::connect(cluster.nodes[leader].mqtt(), &options).await);
    wait_for_disconnected_event(&cluster, others[0], "gone").await;
    cluster.nodes[leader].kill();
    cluster.nodes[leader].spawn();
    cluster.wait_until_ready(leader).await;
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.topic, "wills/gone");
    }
}

#[apply(simulated!)]
async fn takeover_publishes_immediate_will_and_cancels_delayed_will() {
    let cluster = PROFILE.start(3).await;
    let mut subscribers = subscribe_to_wills(&cluster, &[0, 1, 2]).await;
    for (id, delay) in [("patient", 1), ("hasty", 0)] {
        let options = ClientOptions::v5(id).persistent().will(&format!("wills/{id}"), b"taken over").will_delay(delay);
        let mut first = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
        let second = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5(id).persistent()).await;
        first.wait_for_close(HANG_TIMEOUT).await;
        second.disconnect().await;
    }
    let short = ClientOptions::v5("short").will("wills/short", b"no session to wait for").will_delay(3_600);
    drop(RawClient::connect(cluster.nodes[2].mqtt(), &short).await);
    wait_for_disconnected_event(&cluster, 2, "short").await;
    // This will is due after the cancelled one would have been.
    let last = ClientOptions::v5("last").persistent().will("wills/last", b"last").will_delay(2);
    drop(RawClient::connect(cluster.nodes[2].mqtt(), &last).await);
    for subscriber in &mut subscribers {
        assert_eq!(receive_topics_until(subscriber, "wills/last").await, ["wills/hasty", "wills/short", "wills/last"]);
    }
}

#[apply(simulated!)]
async fn retained_wills_on_one_topic_do_not_wait_for_each_other() {
    const DEVICE_COUNT: usize = 20;
    // A will that waits for the permit of another does so for one route lease.
    let cluster =
        PROFILE.start_with(1, &["cluster.route_lease=1m", "cluster.lease=2m", "cluster.node_timeout=3m"]).await;
    let mut subscriber = subscribe_to_wills(&cluster, &[0]).await.remove(0);
    let mut devices = Vec::new();
    for number in 0..DEVICE_COUNT {
        let client_id = format!("device-{number}");
        let mut connect = ClientOptions::v5(&client_id).will("wills/shared", client_id.as_bytes()).to_packet();
        connect.will.iter_mut().for_each(|will| will.retain = true);
        devices.push(RawClient::connect(cluster.nodes[0].mqtt(), connect).await);
    }
    drop(devices);
    let mut last = None;
    for _ in 0..DEVICE_COUNT {
        last = Some(subscriber.next_message(HANG_TIMEOUT).await.payload);
    }
    subscriber.subscribe("wills/shared", QoS::AtLeastOnce).await;
    assert_eq!(Some(subscriber.next_message(HANG_TIMEOUT).await.payload), last, "the last one is retained");
}

#[apply(simulated!)]
async fn wills_that_a_change_of_policies_forbids_are_not_published() {
    let mut cluster = PROFILE.start_with(3, &["access.default=deny", &format!("access.jwt.secret={JWT_SECRET}")]).await;
    let allow = |topic: &str| json!({ "effect": "allow", "actions": ["pub"], "resources": [topic], "priority": 2 });
    put(&cluster, "policies/listen", json!({ "effect": "allow", "actions": ["connect", "sub"], "priority": 2 })).await;
    put(&cluster, "policies/kept", allow("wills/kept/#")).await;
    put(&cluster, "policies/deleted", allow("wills/deleted/#")).await;
    let mut subscriber = subscribe_to_wills(&cluster, &[0]).await.remove(0);
    let mut clients = Vec::new();
    for (node, id, topic, delay) in [
        (2, "denied", "wills/kept/denied", 0),
        (2, "deleted", "wills/deleted/1", 0),
        (2, "barred", "wills/kept/barred", 0),
        (1, "waiting-denied", "wills/kept/denied", 15),
        (1, "waiting-deleted", "wills/deleted/2", 15),
        (1, "waiting-allowed", "wills/kept/last", 20),
    ] {
        let options = ClientOptions::v5(id).persistent().will(topic, b"gone").will_delay(delay);
        let client = RawClient::connect(cluster.nodes[node].mqtt(), &options).await;
        if delay == 0 {
            clients.push(client);
        } else {
            drop(client);
            wait_for_disconnected_event(&cluster, 0, id).await;
        }
    }
    let stranded = ClientOptions::v5("stranded").will("wills/kept/stranded", b"gone");
    let _stranded = RawClient::connect(cluster.nodes[2].mqtt(), &stranded).await;
    let token = sign_jwt(u32::MAX.into(), json!({ "policies": [allow("wills/#")] }));
    let with_token = ClientOptions::v5("token").credentials("eve", &token).persistent();
    drop(
        RawClient::connect(cluster.nodes[1].mqtt(), &with_token.will("wills/deleted/token", b"gone").will_delay(15))
            .await,
    );
    wait_for_disconnected_event(&cluster, 0, "token").await;
    let by_topic = json!({ "effect": "deny", "actions": ["pub"], "resources": ["wills/kept/denied"], "priority": 1 });
    let by_client = json!({ "effect": "deny", "actions": ["connect", "pub"], "client_id": "barred", "priority": 1 });
    put(&cluster, "policies/by-topic", by_topic).await;
    put(&cluster, "policies/by-client", by_client).await;
    delete(&cluster, "policies/deleted").await;
    for mut client in clients {
        let reason = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
        assert_eq!(reason, Some(ReasonCode::NotAuthorized));
        wait_for_disconnected_event(&cluster, 0, client.client_id()).await;
    }
    cluster.nodes[2].kill();
    put(&cluster, "policies/late", json!({ "effect": "deny", "actions": ["pub"], "client_id": "stranded" })).await;
    assert_eq!(
        receive_topics_until(&mut subscriber, "wills/kept/last").await,
        ["wills/deleted/token", "wills/kept/last"]
    );
}
