//! A pause of a node is no uptime for the clients that lose their connections in it, whatever waits in their sockets.

use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::packet::{Disconnect, Packet, QoS};
use rollcall_proto::properties::DisconnectProperties;
use tokio::task::JoinSet;

use super::outages::wall_ms;
use super::*;

const LEASE_SETTING: &str = "cluster.lease=7s";
/// Longer than [`LEASE_SETTING`].
const PAUSE_DURATION: Duration = Duration::from_secs(9);
/// How far an end may be from the start of the pause on a busy machine.
const TOLERANCE_MS: u64 = 4_000;
/// Keeps a paused node from being declared down, which would end its connections without its help.
const LONG_NODE_TIMEOUT: &str = "cluster.node_timeout=120s";
/// The clients, by what they do during the pause.
const CLIENT_IDS: [&str; 5] = ["silent", "pings", "publishes", "disconnects", "closes"];

/// Connects [`CLIENT_IDS`] to the first of `paused`, and pauses these nodes. Returns when the pause began, and the clients
/// that have not left.
async fn pause_with_clients(cluster: &mut TestCluster, paused: &[usize]) -> (u64, [RawClient; 3]) {
    let address = cluster.nodes[paused[0]].mqtt();
    let connect = async |index: usize| RawClient::connect(address, &ClientOptions::v5(CLIENT_IDS[index])).await;
    let (silent, mut pings, mut publishes, mut disconnects, closes) =
        tokio::join!(connect(0), connect(1), connect(2), connect(3), connect(4));
    wait_until_time(&cluster.nodes[paused[0]].api(), wall_ms() + TOLERANCE_MS + 1_000).await;
    paused.iter().for_each(|&node| cluster.nodes[node].pause());
    let paused_at_ms = wall_ms();
    tokio::time::sleep(Duration::from_secs(1)).await;
    pings.send(&Packet::PingReq).await.expect("failed to send PINGREQ");
    publishes.publish_without_waiting("level", b"7").await;
    let disconnect = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
    disconnects.send(&Packet::Disconnect(Box::new(disconnect))).await.expect("failed to send DISCONNECT");
    drop((disconnects, closes));
    tokio::time::sleep(PAUSE_DURATION).await;
    paused.iter().for_each(|&node| cluster.nodes[node].resume());
    (paused_at_ms, [silent, pings, publishes])
}

async fn assert_ended_at(cluster: &TestCluster, client_ids: &[&str], ended_at_ms: u64) {
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        for client_id in client_ids {
            let record = wait_for_record(&node.api(), client_id, |record| record["online"] == false).await;
            let since_ms = u64_field(&record, "since");
            assert!(since_ms.abs_diff(ended_at_ms) < TOLERANCE_MS, "{record} for {ended_at_ms}");
            assert!(record["last_seen"].as_u64().is_none_or(|last_seen_ms| last_seen_ms <= since_ms), "{record}");
        }
    }
}

#[apply(simulated!)]
async fn only_node_keeps_the_clients_that_outlast_its_pause() {
    let mut cluster = PROFILE.start_with(1, &[LEASE_SETTING]).await;
    // Its keep alive ends some seconds after the pause.
    let _vanished = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("vanished").keep_alive(14)).await;
    let (paused_at_ms, clients) = pause_with_clients(&mut cluster, &[0]).await;
    assert_ended_at(&cluster, &["closes", "disconnects", "vanished"], paused_at_ms).await;
    for mut client in clients {
        client.retain("alive", b"yes").await;
    }
    assert_eq!(cluster.nodes[0].api().metric("rollcall_fences_total").await, 0.0);
}

#[apply(simulated!)]
async fn pause_is_no_uptime_for_a_client_whose_close_waits_behind_its_publishes() {
    let mut cluster = PROFILE.start_with(1, &[LEASE_SETTING, "listeners.tcp.client_publish_rate=50"]).await;
    let address = cluster.nodes[0].mqtt();
    let mut silent = RawClient::connect(address, &ClientOptions::v5("silent")).await;
    let few = RawClient::connect(address, &ClientOptions::v5("few")).await;
    let many = RawClient::connect(address, &ClientOptions::v5("many")).await;
    cluster.nodes[0].pause();
    let paused_at_ms = wall_ms();
    // The second client sends more than the node reads ahead.
    for (mut client, count) in [(few, 200), (many, 500)] {
        for _ in 0..count {
            client.publish("level", b"7", QoS::AtMostOnce).await;
        }
    }
    assert!(!silent.is_closed_within(PAUSE_DURATION).await);
    cluster.nodes[0].resume();
    assert_ended_at(&cluster, &["few", "many"], paused_at_ms).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn input_that_has_waited_through_a_pause_counts_for_the_keep_alive() {
    let mut cluster = PROFILE.start(1).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("alive").keep_alive(4)).await;
    cluster.nodes[0].pause();
    assert!(!client.is_closed_within(Duration::from_secs(1)).await);
    client.publish_without_waiting("level", b"7").await;
    assert!(!client.is_closed_within(Duration::from_secs(6)).await);
    cluster.nodes[0].resume();
    client.retain("alive", b"yes").await;
}

#[apply(simulated!)]
async fn pause_of_all_nodes_is_no_uptime_even_in_the_first_answer_after_it() {
    let mut cluster = PROFILE.start_with(3, &[LEASE_SETTING, "presence.precision=1s"]).await;
    let (paused_at_ms, _clients) = pause_with_clients(&mut cluster, &[0, 1, 2]).await;
    let path = format!("presence?online=true&at={}", paused_at_ms + TOLERANCE_MS);
    let api = cluster.nodes[1].api();
    let online = until("a node answers", HANG_TIMEOUT, || api.get(&path)).await;
    assert_eq!(client_ids(&online), Vec::<&str>::new());
    assert_ended_at(&cluster, &CLIENT_IDS, paused_at_ms).await;
}

#[apply(simulated!)]
async fn entries_from_before_a_pause_of_all_nodes_do_not_hide_it_from_the_first_answer() {
    let mut cluster = PROFILE.start_with(3, &[LEASE_SETTING, "presence.precision=1s"]).await;
    let mut load = JoinSet::new();
    for (number, address) in cluster.nodes.iter().map(|node| node.mqtt()).enumerate() {
        // Each takeover is an entry of the roster's log, so some are on their way whenever the pause begins.
        let options = ClientOptions::v5(format!("busy-{number}"));
        load.spawn(async move {
            while RawClient::try_connect(address, &options).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
    }
    let (paused_at_ms, _clients) = pause_with_clients(&mut cluster, &[0, 1, 2]).await;
    let path = format!("presence?online=true&at={}", paused_at_ms + TOLERANCE_MS);
    let first_answer = async |node: usize| {
        let api = cluster.nodes[node].api();
        until("a node answers", HANG_TIMEOUT, || api.get(&path)).await
    };
    for online in join_all([0, 1, 2].map(first_answer)).await {
        assert_eq!(client_ids(&online), Vec::<&str>::new());
    }
}

#[apply(simulated!)]
async fn pause_of_one_node_is_no_uptime() {
    let mut cluster = PROFILE.start_with(3, &[LEASE_SETTING, LONG_NODE_TIMEOUT]).await;
    let follower = cluster.follower().await;
    let (paused_at_ms, _clients) = pause_with_clients(&mut cluster, &[follower]).await;
    assert_ended_at(&cluster, &CLIENT_IDS, paused_at_ms).await;
}

#[apply(simulated!)]
async fn pause_within_the_lease_is_uptime_only_for_the_clients_that_outlast_it() {
    let mut cluster = PROFILE.start_with(1, &["cluster.lease=100s", LONG_NODE_TIMEOUT]).await;
    let (paused_at_ms, [mut silent, _pings, _publishes]) = pause_with_clients(&mut cluster, &[0]).await;
    assert_ended_at(&cluster, &["closes", "disconnects"], paused_at_ms).await;
    wait_until_time(&cluster.nodes[0].api(), wall_ms() + 2_000).await;
    silent.ping().await;
    let left_at_ms = wall_ms();
    silent.disconnect().await;
    assert_ended_at(&cluster, &["silent"], left_at_ms).await;
}
