//! A will is published once however the connection ended, also when its node died; who comes back in time takes it back
//! (P7).

use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::client::{ClientOptions, RawClient, HANG_TIMEOUT};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::events::{events_of_client, string_field};
use rollcall_tests::patience::until;
use rollcall_tests::profile::SHORT_LEASES;

use crate::PROFILE;

async fn subscribe_to_wills(cluster: &TestCluster, nodes: &[usize]) -> Vec<RawClient> {
    let mut heirs = Vec::new();
    for &node in nodes {
        let mut heir = RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(format!("heir-{node}"))).await;
        heir.subscribe("wills/#", QoS::AtLeastOnce).await;
        heirs.push(heir);
    }
    heirs
}

/// Takes messages up to that one; their topics.
async fn receive_topics_until(heir: &mut RawClient, last: &str) -> Vec<String> {
    let mut topics = Vec::new();
    loop {
        let message = heir.next_message(HANG_TIMEOUT).await;
        topics.push(message.topic.to_string());
        if message.topic == last {
            return topics;
        }
    }
}

/// Waits until the end of the client's connection is in the log.
async fn wait_for_disconnected_event(cluster: &TestCluster, node: usize, client_id: &str) {
    let api = cluster.nodes[node].api();
    until("the connection's end is in the log", HANG_TIMEOUT, || async {
        let events = events_of_client(&api.events_after(0).await, client_id);
        let ended = events.iter().any(|event| string_field(event, "event") == "client.disconnected");
        if ended { Ok(()) } else { Err(format!("{events:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wills_of_killed_node_are_published_once_unless_client_reconnects() {
    let mut cluster = PROFILE.start_with(3, &SHORT_LEASES).await;
    let victim = cluster.follower().await;
    let survivors = cluster.others(victim);
    let mut heirs = subscribe_to_wills(&cluster, &survivors).await;
    let dying = cluster.nodes[victim].mqtt();
    let with_will =
        |id: &str, delay| ClientOptions::v5(id).persistent().will(&format!("wills/{id}"), b"gone").will_delay(delay);
    let mut clients = Vec::new();
    for (id, delay) in [("at-once", 0), ("back", 5), ("late", 7)] {
        clients.push(RawClient::connect(dying, &with_will(id, delay)).await);
    }
    cluster.nodes[victim].kill();
    wait_for_disconnected_event(&cluster, survivors[0], "back").await;
    let elsewhere = cluster.nodes[survivors[1]].mqtt();
    let (back, ack) = RawClient::try_connect(elsewhere, &with_will("back", 5)).await.expect("a CONNACK");
    assert_eq!((ack.reason, ack.session_present), (ReasonCode::Success, true), "in time to find its session");
    for heir in &mut heirs {
        // The will of the client that came back would have been due before the last one.
        assert_eq!(receive_topics_until(heir, "wills/late").await, ["wills/at-once", "wills/late"]);
    }

    // The node comes back, and reads in its log what was published without it.
    cluster.nodes[victim].spawn();
    cluster.wait_until_ready(victim).await;
    let mut newcomer = RawClient::connect(dying, &ClientOptions::v5("newcomer")).await;
    newcomer.subscribe("wills/#", QoS::AtLeastOnce).await;
    back.disconnect().await;
    newcomer.publish("wills/last", b"all that is left", QoS::AtLeastOnce).await;
    heirs.push(newcomer);
    for heir in &mut heirs {
        assert_eq!(receive_topics_until(heir, "wills/last").await, ["wills/last"], "nothing comes twice or late");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_will_survives_restart_of_its_node() {
    let mut cluster = PROFILE.start_with(3, &SHORT_LEASES).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let mut heirs = subscribe_to_wills(&cluster, &others).await;
    let options = ClientOptions::v5("gone").persistent().will("wills/gone", b"gone").will_delay(4);
    drop(RawClient::connect(cluster.nodes[leader].mqtt(), &options).await);
    wait_for_disconnected_event(&cluster, others[0], "gone").await;
    cluster.nodes[leader].kill();
    cluster.nodes[leader].spawn();
    cluster.wait_until_ready(leader).await;
    for heir in &mut heirs {
        assert_eq!(heir.next_message(HANG_TIMEOUT).await.topic, "wills/gone");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_publishes_immediate_will_and_cancels_delayed_will() {
    let cluster = PROFILE.start(3).await;
    let mut heirs = subscribe_to_wills(&cluster, &[0, 1, 2]).await;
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
    // Due after the patient one would have been.
    let last = ClientOptions::v5("last").persistent().will("wills/last", b"last").will_delay(2);
    drop(RawClient::connect(cluster.nodes[2].mqtt(), &last).await);
    for heir in &mut heirs {
        assert_eq!(receive_topics_until(heir, "wills/last").await, ["wills/hasty", "wills/short", "wills/last"]);
    }
}
