//! Acknowledged data survives a power cut, which discards everything that was not synced (P8).

use std::path::Path;

use rollcall_chaos::disk::{DiscardedChanges, PowerCut};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::TestNode;
use rollcall_testkit::profile::EIGHT_SHARDS;

use crate::PROFILE;

/// Starts nodes whose disks lose unsynced writes at a power cut.
///
/// Without `disks_sync` they lose all writes, which shows that these tests can fail.
async fn start_with_power_cut_layer(count: u16, disks_sync: bool) -> TestCluster {
    PROFILE
        .start_customized(count, &[EIGHT_SHARDS], |spec| {
            let power = PowerCut::for_data_dir(&spec.data_dir);
            spec.env = if disks_sync { power.env() } else { power.env_ignoring_syncs() };
        })
        .await
}

/// Cuts the power of all nodes at the same time, and returns what each of them lost.
fn cut_power(cluster: &mut TestCluster) -> Vec<DiscardedChanges> {
    cluster.kill_all();
    cluster.nodes.iter().map(|node: &TestNode| PowerCut::for_data_dir(&node.spec.data_dir).cut()).collect()
}

fn persistent_options(index: usize) -> ClientOptions {
    ClientOptions::v5(format!("kept-{index}")).persistent()
}

/// Connects and subscribes persistent sessions, spread over the nodes.
async fn subscribe_sessions(cluster: &TestCluster, sessions: usize) -> Vec<RawClient> {
    let mut clients = Vec::new();
    for index in 0..sessions {
        let node = cluster.nodes[index % cluster.nodes.len()].mqtt();
        let mut client = RawClient::connect(node, &persistent_options(index)).await;
        let granted = client.subscribe(&format!("kept/{index}"), QoS::AtLeastOnce).await;
        assert_eq!(granted, ReasonCode::GrantedQoS1);
        clients.push(client);
    }
    clients
}

/// Asserts that every session can be resumed and still has its subscription.
async fn assert_subscriptions_survive(cluster: &TestCluster, sessions: usize) {
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    for index in 0..sessions {
        let node = cluster.nodes[(index + 1) % cluster.nodes.len()].mqtt();
        let (mut client, ack) =
            RawClient::try_connect(node, &persistent_options(index)).await.expect("no CONNACK received");
        assert_eq!((ack.reason, ack.session_present), (ReasonCode::Success, true), "kept-{index}");
        publisher.publish(&format!("kept/{index}"), b"still subscribed", QoS::AtLeastOnce).await;
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "still subscribed");
    }
}

fn is_dir_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).expect("failed to list data dir").next().is_none()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_keeps_persistent_subscriptions_across_power_cuts() {
    let mut cluster = start_with_power_cut_layer(1, true).await;
    for round in 1..=3 {
        let clients = subscribe_sessions(&cluster, 10 * round).await;
        let events_before = cluster.agreed_events().await;
        cut_power(&mut cluster);
        drop(clients);
        cluster.nodes[0].spawn();
        cluster.wait_until_all_ready().await;
        assert_eq!(
            cluster.agreed_events().await[..events_before.len()],
            events_before[..],
            "earlier events are unchanged"
        );
        assert_subscriptions_survive(&cluster, 10 * round).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_wide_power_cut_keeps_persistent_subscriptions() {
    const SESSIONS: usize = PROFILE.size(12, 30);
    let mut cluster = start_with_power_cut_layer(3, true).await;
    let clients = subscribe_sessions(&cluster, SESSIONS).await;
    let events_before = cluster.agreed_events().await;
    cut_power(&mut cluster);
    drop(clients);
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_all_ready().await;
    assert_eq!(cluster.agreed_events().await[..events_before.len()], events_before[..], "earlier events are unchanged");
    assert_subscriptions_survive(&cluster, SESSIONS).await;
}

/// Resumes a session and returns the numbers in its queued messages.
async fn drain_inbox(cluster: &TestCluster, node: usize, index: usize) -> Vec<u32> {
    let connected = RawClient::try_connect(cluster.nodes[node].mqtt(), &persistent_options(index)).await;
    let (mut client, _) = connected.expect("no CONNACK received");
    client.subscribe("marker", QoS::AtLeastOnce).await;
    // At QoS 2 the marker follows the messages that the publisher's own shard still has to hand off.
    let mut publisher =
        RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5("publisher").persistent()).await;
    publisher.publish("marker", b"marker", QoS::ExactlyOnce).await;
    let messages = client.messages_before(b"marker").await;
    let numbers = messages
        .iter()
        .map(|message| u32::from_be_bytes(message.payload[..].try_into().expect("expected a number")))
        .collect();
    client.disconnect().await;
    numbers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_messages_survive_repeated_cluster_wide_power_cuts() {
    const ROUNDS: u32 = PROFILE.size(2, 5);
    const MESSAGES: u32 = PROFILE.size(12, 30);
    let mut cluster = start_with_power_cut_layer(3, true).await;
    for client in subscribe_sessions(&cluster, 3).await {
        client.disconnect().await;
    }
    for round in 0..ROUNDS {
        let node = round as usize % 3;
        let mut publisher =
            RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5("publisher").persistent()).await;
        for number in round * MESSAGES..(round + 1) * MESSAGES {
            let qos = if number % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
            publisher.publish(&format!("kept/{}", number % 3), &number.to_be_bytes(), qos).await;
        }
        cut_power(&mut cluster);
        cluster.nodes.iter_mut().for_each(TestNode::spawn);
        cluster.wait_until_all_ready().await;
    }
    for index in 0..3 {
        let mut received = drain_inbox(&cluster, (index + 1) % 3, index).await;
        // Order is guaranteed per QoS only, because QoS 2 messages pass through the publisher's own shard first.
        received.sort_by_key(|number| number % 2);
        let (at_least_once, exactly_once): (Vec<u32>, Vec<u32>) =
            (0..ROUNDS * MESSAGES).filter(|number| *number as usize % 3 == index).partition(|number| number % 2 == 0);
        assert_eq!(received, [at_least_once, exactly_once].concat(), "kept-{index}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cut_loses_acknowledged_messages_if_disks_ignore_sync() {
    let mut cluster = start_with_power_cut_layer(3, false).await;
    for client in subscribe_sessions(&cluster, 1).await {
        client.disconnect().await;
    }
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish("kept/0", &7_u32.to_be_bytes(), QoS::AtLeastOnce).await;
    cut_power(&mut cluster);
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_all_ready().await;
    assert!(
        drain_inbox(&cluster, 1, 0).await.is_empty(),
        "the power cut lost nothing, so the other tests prove nothing"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cut_loses_subscription_if_disk_ignores_sync() {
    let mut cluster = start_with_power_cut_layer(1, false).await;
    let clients = subscribe_sessions(&cluster, 1).await;
    let lost = cut_power(&mut cluster);
    drop(clients);
    assert!(lost[0].writes > 0 && lost[0].dir_changes > 0, "{lost:?}");
    assert!(is_dir_empty(&cluster.nodes[0].spec.data_dir), "the data dir is empty again");
    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;
    let (_, ack) =
        RawClient::try_connect(cluster.nodes[0].mqtt(), &persistent_options(0)).await.expect("no CONNACK received");
    assert_eq!((ack.reason, ack.session_present), (ReasonCode::Success, false));
}
