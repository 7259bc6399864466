//! A node whose disk fails stops serving what it can no longer promise and says so; the others go on, and nothing that was
//! acknowledged is lost (P4, P8).

use rollcall_chaos::disk::{InjectedErrno, DiskOperation, FaultyDisk};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::client::{ClientOptions, RawClient, HANG_TIMEOUT};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::patience::until;
use rollcall_tests::profile::SHORT_LEASES;

use crate::PROFILE;

pub const QUEUED_TOPIC: &str = "to/the/absent";
/// So many numbers each publisher has to itself: order is promised for what one has published.
const NUMBERS_PER_PUBLISHER: u32 = 500;

pub fn offline_session() -> ClientOptions {
    ClientOptions::v5("absent").persistent()
}

pub async fn create_offline_session(cluster: &TestCluster) {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &offline_session()).await;
    client.subscribe(QUEUED_TOPIC, QoS::AtLeastOnce).await;
    client.disconnect().await;
}

/// Everything that waits for the session, as numbers.
pub async fn assert_queued(cluster: &TestCluster, node: usize, acknowledged: &[u32]) {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), &offline_session()).await;
    let mut came = Vec::new();
    while acknowledged.iter().any(|number| !came.contains(number)) {
        let message = client.next_message(HANG_TIMEOUT).await;
        came.push(u32::from_be_bytes(message.payload[..].try_into().expect("a number")));
    }
    for publisher in came.iter().map(|number| number / NUMBERS_PER_PUBLISHER) {
        let its_own = came.iter().filter(|number| **number / NUMBERS_PER_PUBLISHER == publisher);
        assert!(its_own.is_sorted(), "in the order of publishing: {came:?}");
    }
    client.disconnect().await;
}

/// What the node's readiness says once it has given up.
async fn wait_for_disk_failure(cluster: &TestCluster, node: usize) -> String {
    let api = cluster.nodes[node].api();
    until("the node says that its disk failed", HANG_TIMEOUT, || {
        let api = api.clone();
        async move {
            match api.check_ready().await {
                Err(why) if why.contains("the disk failed") => Ok(why),
                other => Err(format!("{other:?}")),
            }
        }
    })
    .await
}

async fn is_disk_failed_metric_set(cluster: &TestCluster, node: usize) -> bool {
    let answer = reqwest::get(format!("{}/metrics", cluster.nodes[node].api().base())).await.expect("metrics");
    answer.text().await.expect("text").lines().any(|line| line == "rollcall_disk_failed 1")
}

/// Publishes one message after the other until one is not acknowledged; which were.
async fn publish_until_failure(mut client: RawClient, from: u32) -> Vec<u32> {
    let mut acknowledged = Vec::new();
    for number in from.. {
        if !client.try_publish(QUEUED_TOPIC, &number.to_be_bytes()).await {
            break;
        }
        acknowledged.push(number);
    }
    acknowledged
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_failed_disk_stops_serving_while_others_continue() {
    let mut cluster =
        PROFILE.start_customized(3, &["node.exit_delay=1h"], |spec| spec.env = FaultyDisk::for_data_dir(&spec.data_dir).env()).await;
    create_offline_session(&cluster).await;
    let troubles = [
        (DiskOperation::Sync, InjectedErrno::Io, "Input/output error"),
        (DiskOperation::Write, InjectedErrno::Full, "No space left on device"),
        (DiskOperation::Write, InjectedErrno::Io, "Input/output error"),
    ];
    let mut acknowledged = Vec::new();
    for (round, (operation, errno, words)) in troubles.into_iter().enumerate() {
        // Once the roster's leader.
        let sick = if round == 0 { cluster.leader().await } else { round };
        let other = (sick + 1) % 3;
        let trouble = FaultyDisk::for_data_dir(&cluster.nodes[sick].spec.data_dir);
        let mut here = RawClient::connect(cluster.nodes[sick].mqtt(), &ClientOptions::v5("here")).await;
        let first = 1_000 * round as u32;
        let publisher = RawClient::connect(cluster.nodes[sick].mqtt(), &ClientOptions::v5("publisher-here")).await;
        let publishing = tokio::spawn(publish_until_failure(publisher, first));
        trouble.inject_error(operation, errno);
        let why = wait_for_disk_failure(&cluster, sick).await;
        assert!(why.contains(words), "{operation:?} {errno:?}: {why}");
        assert!(is_disk_failed_metric_set(&cluster, sick).await);
        assert!(cluster.nodes[sick].log_tail(1_000).contains("this node stops serving"));
        here.wait_for_close(HANG_TIMEOUT).await;
        acknowledged.extend(publishing.await.expect("it ends"));
        // It stays so when the trouble is over: what was not synced may be gone, whatever a later sync says.
        trouble.heal();
        let refused = RawClient::try_connect(cluster.nodes[sick].mqtt(), &ClientOptions::v5("late")).await;
        assert!(refused.is_err() || refused.is_ok_and(|(_, ack)| ack.reason == ReasonCode::ServerUnavailable));
        let mut publisher = RawClient::connect(cluster.nodes[other].mqtt(), &ClientOptions::v5("publisher")).await;
        for number in first + NUMBERS_PER_PUBLISHER..first + NUMBERS_PER_PUBLISHER + 20 {
            publisher.publish(QUEUED_TOPIC, &number.to_be_bytes(), QoS::AtLeastOnce).await;
            acknowledged.push(number);
        }
        wait_for_disk_failure(&cluster, sick).await;
        cluster.nodes[sick].kill();
        cluster.nodes[sick].spawn();
        cluster.wait_until_all_ready().await;
    }
    assert_queued(&cluster, 1, &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_failed_disk_exits() {
    let mut cluster =
        PROFILE.start_customized(1, &["node.exit_delay=0s"], |spec| spec.env = FaultyDisk::for_data_dir(&spec.data_dir).env()).await;
    let node = &mut cluster.nodes[0];
    FaultyDisk::for_data_dir(&node.spec.data_dir).inject_error(DiskOperation::Sync, InjectedErrno::Io);
    drop(RawClient::try_connect(node.mqtt(), &ClientOptions::v5("writes")).await);
    assert!(!node.wait_for_exit(HANG_TIMEOUT).await.success());
    assert!(node.log_tail(20).contains("Input/output error"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_stalled_disk_hands_over_and_exits() {
    let settings = ["disk.stall_timeout=8s", "node.exit_delay=0s"];
    let mut cluster = PROFILE.start_customized(3, &settings, |spec| spec.env = FaultyDisk::for_data_dir(&spec.data_dir).env()).await;
    let sick = cluster.leader().await;
    let mut client = RawClient::connect(cluster.nodes[(sick + 1) % 3].mqtt(), &offline_session()).await;
    FaultyDisk::for_data_dir(&cluster.nodes[sick].spec.data_dir).hang();
    // More entries than a replica takes without syncing.
    for number in 0..100 {
        assert_eq!(client.subscribe(&format!("a/{number}"), QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    }
    assert!(!cluster.nodes[sick].wait_for_exit(HANG_TIMEOUT).await.success());
    let log = cluster.nodes[sick].log_tail(100);
    assert!(log.contains("handing over all groups") && log.contains("disk.stall_timeout"), "{log}");
    client.ping().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_stay_connected_while_all_disks_stall() {
    for count in [1, 3] {
        let settings = [&SHORT_LEASES[..], &["disk.stall_timeout=1s"]].concat();
        let cluster =
            PROFILE.start_customized(count, &settings, |spec| spec.env = FaultyDisk::for_data_dir(&spec.data_dir).env()).await;
        let node = &cluster.nodes[0];
        let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5("stays")).await;
        client.subscribe("live", QoS::AtMostOnce).await;
        cluster.nodes.iter().for_each(|node| FaultyDisk::for_data_dir(&node.spec.data_dir).hang());
        let address = node.mqtt();
        let waiting =
            tokio::spawn(async move { RawClient::try_connect(address, &ClientOptions::v5("waits")).await.map(drop) });
        until("the sync has been waiting for longer than a lease", HANG_TIMEOUT, || async {
            let seconds = node.api().metric("rollcall_log_sync_waiting_seconds").await;
            if seconds > 6.0 { Ok(()) } else { Err(format!("{seconds} s")) }
        })
        .await;
        assert!(node.api().check_ready().await.is_err());
        client.publish("live", b"still here", QoS::AtMostOnce).await;
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "still here");
        waiting.abort();
    }
}
