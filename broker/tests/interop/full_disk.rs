//! A client that fills the disks of all nodes is refused before they are full, while other clients are still served.

use std::sync::Mutex;
use std::time::Duration;

use rollcall_chaos::disk::SmallDisk;
use rollcall_proto::packet::{Publish, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{event_summary, events_of_client};
use rollcall_testkit::wait::until;

use crate::PROFILE;

const DISK_SIZE_MIB: u32 = 128;
const PAYLOAD: &[u8] = &[b'z'; 100_000];
/// The limit on messages published to fill the disks: more than any of them holds.
const MAX_MESSAGES: usize = 2_000;
const SPACE_RECLAIM_TIMEOUT: Duration = Duration::from_secs(40);

fn retained_message(number: usize, payload: &[u8]) -> Publish {
    Publish { retain: true, ..new_publish(format!("r/{number:05}"), payload, QoS::AtLeastOnce) }
}

/// Asserts that an unrelated client can connect, subscribe and publish at QoS 0.
async fn assert_other_clients_are_served(cluster: &TestCluster, round: usize) {
    let node = cluster.nodes[round % 3].mqtt();
    let options = ClientOptions::new([Version::V5, Version::V311][round % 2], format!("other-{round}")).persistent();
    let mut client = RawClient::connect(node, &options).await;
    client.subscribe("live", QoS::AtMostOnce).await;
    client.publish("live", b"to all", QoS::AtMostOnce).await;
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "to all");
    client.disconnect().await;
}

/// Asserts that a retained QoS 0 message still reaches live subscribers when it cannot be stored, since its publisher
/// cannot be refused.
async fn assert_qos_0_is_still_delivered(cluster: &TestCluster) {
    let mut listener = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("listener")).await;
    listener.subscribe("shown", QoS::AtMostOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v311("at-most-once")).await;
    let message = Publish { retain: true, ..new_publish("shown", "now", QoS::AtMostOnce) };
    publisher.publish_with(message).await;
    assert_eq!(listener.next_message(HANG_TIMEOUT).await.payload, "now");
}

/// Asserts that a DISCONNECT is processed although the publish before it waits for disk space that never comes.
async fn assert_disconnect_is_processed(cluster: &TestCluster) {
    let options = ClientOptions::v311("leaver").will("left", b"without a word");
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    client.publish_without_waiting("stored", b"for later").await;
    client.send_raw(&[0xE0, 0]).await.expect("failed to send DISCONNECT");
    RawClient::connect(cluster.nodes[1].mqtt(), &options).await.disconnect().await;
    let events = until("both connections have ended", HANG_TIMEOUT, || async {
        let events = events_of_client(&cluster.nodes[1].api().events_after(0).await, "leaver");
        if events.len() == 4 { Ok(events) } else { Err(format!("{events:?}")) }
    })
    .await;
    let ends = ["client.connected", "client.disconnected(normal)"];
    assert_eq!(events.iter().map(event_summary).collect::<Vec<_>>(), [ends, ends].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_filling_disks_is_refused_while_others_are_served() {
    let disks = Mutex::new(Vec::new());
    let mut cluster = PROFILE
        .start_customized(3, &["inbox.memory=32MiB"], |spec| {
            disks
                .lock()
                .expect("mutex poisoned")
                .push(SmallDisk::mount(&spec.data_dir, DISK_SIZE_MIB).expect("mounting a small disk needs root"));
        })
        .await;
    // Declared after the cluster, so that the disks are unmounted before its directory is removed.
    let disks = disks.into_inner().expect("mutex poisoned");
    let offline = ClientOptions::v5("asleep").persistent();
    let mut subscriber = RawClient::connect(cluster.nodes[1].mqtt(), &offline).await;
    subscriber.subscribe("stored", QoS::AtLeastOnce).await;
    subscriber.disconnect().await;
    let filler = ClientOptions::v5("filler");
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &filler).await;
    let mut kept = Vec::new();
    for number in 0..MAX_MESSAGES {
        match client.publish_with(retained_message(number, PAYLOAD)).await {
            ReasonCode::Success | ReasonCode::NoMatchingSubscribers => kept.push(number),
            ReasonCode::QuotaExceeded => break,
            other => panic!("message {number}: {other:?}"),
        }
        if number % 100 == 0 {
            assert_other_clients_are_served(&cluster, number / 100).await;
        }
    }
    assert!((100..MAX_MESSAGES).contains(&kept.len()), "{} were kept", kept.len());
    assert!(cluster.nodes[0].api().metric("rollcall_messages_dropped_total{reason=\"disk_low\"}").await > 0.0);
    // Also fill one disk from outside, so that no snapshot frees enough space.
    disks[2].fill(8 << 20);
    until("the node sees that its disk is low", HANG_TIMEOUT, || async {
        if cluster.nodes[2].api().metric("rollcall_disk_low").await > 0.0 { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
    for node in &cluster.nodes {
        until("the node refuses what it would have to store", HANG_TIMEOUT, || async {
            let mut probe = RawClient::connect(node.mqtt(), &ClientOptions::v5("probe")).await;
            let reason = probe.publish_with(new_publish("stored", "probe", QoS::AtLeastOnce)).await;
            if reason == ReasonCode::QuotaExceeded { Ok(()) } else { Err(format!("{reason:?}")) }
        })
        .await;
    }
    let stored = client.publish_with(new_publish("stored", "for later", QoS::AtLeastOnce)).await;
    assert_eq!(stored, ReasonCode::QuotaExceeded);
    // A 3.1.1 PUBACK cannot carry a refusal, so the client waits.
    let mut held = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v311("held")).await;
    held.publish_without_waiting("stored", b"for later").await;
    assert!(matches!(held.receive(Duration::from_secs(1)).await, Received::TimedOut));
    assert_disconnect_is_processed(&cluster).await;
    assert_qos_0_is_still_delivered(&cluster).await;
    for round in 0..6 {
        assert_other_clients_are_served(&cluster, round).await;
    }

    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    disks[2].remove_filler();
    let mut client = RawClient::connect(cluster.nodes[1].mqtt(), &filler).await;
    for number in &kept {
        client.publish_with(retained_message(*number, b"")).await;
    }
    let client = tokio::sync::Mutex::new(client);
    until("space is available again", SPACE_RECLAIM_TIMEOUT, || async {
        match client.lock().await.publish_with(retained_message(0, PAYLOAD)).await {
            ReasonCode::QuotaExceeded => Err("the publish is still refused".to_owned()),
            _ => Ok(()),
        }
    })
    .await;
    assert_other_clients_are_served(&cluster, 7).await;
}
