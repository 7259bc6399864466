//! Disk errors: the affected node stops serving and reports why, the others continue, and no acknowledged
//! data is lost (P4, P8).

use rollcall_chaos::disk::{DiskOperation, FaultyDisk, InjectedErrno};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;

use crate::PROFILE;

/// The topic to which the session of [`create_offline_session`] is subscribed.
pub const QUEUED_TOPIC: &str = "to/the/absent";
/// The size of each publisher's range of message numbers. Order is only guaranteed per publisher.
const NUMBERS_PER_PUBLISHER: u32 = 500;

pub fn offline_session_options() -> ClientOptions {
    ClientOptions::v5("absent").persistent()
}

/// Creates an offline session that is subscribed to [`QUEUED_TOPIC`].
pub async fn create_offline_session(cluster: &TestCluster) {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &offline_session_options()).await;
    client.subscribe(QUEUED_TOPIC, QoS::AtLeastOnce).await;
    client.disconnect().await;
}

/// Resumes the offline session, and asserts that it gets all `acknowledged` numbers in the order of their publishers.
pub async fn assert_queued(cluster: &TestCluster, node: usize, acknowledged: &[u32]) {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), &offline_session_options()).await;
    let mut received = Vec::new();
    while acknowledged.iter().any(|number| !received.contains(number)) {
        let message = client.next_message(HANG_TIMEOUT).await;
        received.push(u32::from_be_bytes(message.payload[..].try_into().expect("expected a number")));
    }
    for publisher in received.iter().map(|number| number / NUMBERS_PER_PUBLISHER) {
        let own_numbers = received.iter().filter(|number| **number / NUMBERS_PER_PUBLISHER == publisher);
        assert!(own_numbers.is_sorted(), "in the order of publishing: {received:?}");
    }
    client.disconnect().await;
}

/// Waits until the node's readiness check reports a failed disk, and returns its message.
async fn wait_for_disk_failure(cluster: &TestCluster, node: usize) -> String {
    let api = cluster.nodes[node].api();
    until("the node reports a failed disk", HANG_TIMEOUT, || {
        let api = api.clone();
        async move {
            match api.check_ready().await.map_err(String::from) {
                Err(error) if error.contains("the disk failed") => Ok(error),
                other => Err(format!("{other:?}")),
            }
        }
    })
    .await
}

/// Publishes consecutive numbers until one is not acknowledged, and returns the acknowledged ones.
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
    let mut cluster = PROFILE
        .start_customized(3, &["node.exit_delay=1h"], |spec| spec.env = FaultyDisk::for_data_dir(&spec.data_dir).env())
        .await;
    create_offline_session(&cluster).await;
    let faults = [
        (DiskOperation::Sync, InjectedErrno::Io, "Input/output error"),
        (DiskOperation::Write, InjectedErrno::Full, "No space left on device"),
        (DiskOperation::Write, InjectedErrno::Io, "Input/output error"),
    ];
    let mut acknowledged = Vec::new();
    for (round, (operation, errno, expected_error)) in faults.into_iter().enumerate() {
        // The first round hits the roster's leader.
        let faulty = if round == 0 { cluster.leader().await } else { round };
        let other = (faulty + 1) % 3;
        let fault = FaultyDisk::for_data_dir(&cluster.nodes[faulty].spec.data_dir);
        let mut here = RawClient::connect(cluster.nodes[faulty].mqtt(), &ClientOptions::v5("here")).await;
        let first = 1_000 * round as u32;
        let publisher = RawClient::connect(cluster.nodes[faulty].mqtt(), &ClientOptions::v5("publisher-here")).await;
        let publishing = tokio::spawn(publish_until_failure(publisher, first));
        fault.inject_error(operation, errno);
        let error = wait_for_disk_failure(&cluster, faulty).await;
        assert!(error.contains(expected_error), "{operation:?} {errno:?}: {error}");
        assert_eq!(cluster.nodes[faulty].api().metric("rollcall_disk_failed").await, 1.0);
        assert!(cluster.nodes[faulty].log_tail(1_000).contains("this node stops serving"));
        here.wait_for_close(HANG_TIMEOUT).await;
        acknowledged.extend(publishing.await.expect("publisher task failed"));
        // The node stays failed when the fault ends: unsynced data may be lost even if a later sync succeeds.
        fault.heal();
        let refused = RawClient::try_connect(cluster.nodes[faulty].mqtt(), &ClientOptions::v5("late")).await;
        assert!(refused.is_err() || refused.is_ok_and(|(_, ack)| ack.reason == ReasonCode::ServerUnavailable));
        let mut publisher = RawClient::connect(cluster.nodes[other].mqtt(), &ClientOptions::v5("publisher")).await;
        for number in first + NUMBERS_PER_PUBLISHER..first + NUMBERS_PER_PUBLISHER + 20 {
            publisher.publish(QUEUED_TOPIC, &number.to_be_bytes(), QoS::AtLeastOnce).await;
            acknowledged.push(number);
        }
        wait_for_disk_failure(&cluster, faulty).await;
        assert_eq!(cluster.nodes[faulty].log_lines("lacks entry"), [""; 0], "a failed log has lost no entries");
        cluster.nodes[faulty].kill();
        cluster.nodes[faulty].spawn();
        cluster.wait_until_all_ready().await;
    }
    assert_queued(&cluster, 1, &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_failed_disk_exits() {
    let mut cluster = PROFILE
        .start_customized(1, &["node.exit_delay=0s"], |spec| spec.env = FaultyDisk::for_data_dir(&spec.data_dir).env())
        .await;
    let node = &mut cluster.nodes[0];
    FaultyDisk::for_data_dir(&node.spec.data_dir).inject_error(DiskOperation::Sync, InjectedErrno::Io);
    drop(RawClient::try_connect(node.mqtt(), &ClientOptions::v5("writes")).await);
    assert!(!node.wait_for_exit(HANG_TIMEOUT).await.success());
    assert!(node.log_tail(20).contains("Input/output error"));
}
