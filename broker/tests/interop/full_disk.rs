//! A client that fills the disks of all nodes is refused before they are full, while other clients are still served.
//! A single full disk stops nobody.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_chaos::disk::SmallDisk;
use rollcall_proto::packet::{Publish, QoS, Version, Will};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{event_summary, events_of_client};
use rollcall_testkit::node::NodeSpec;
use rollcall_testkit::wait::{Deadline, until};
use serde_json::{Value, json};

use crate::PROFILE;

const DISK_SIZE_MIB: u32 = 128;
pub const PAYLOAD: &[u8] = &[b'z'; 100_000];
/// The limit on messages published to fill the disks: more than any of them holds.
const MAX_MESSAGES: usize = 2_000;
/// At least this many messages must fit on a disk.
const MIN_MESSAGES_ON_FULL_DISK: usize = 800;
const SPACE_RECLAIM_TIMEOUT: Duration = Duration::from_secs(40);
const ACCEPTED_CODES: [ReasonCode; 2] = [ReasonCode::Success, ReasonCode::NoMatchingSubscribers];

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

async fn wait_until_disk_is_low(cluster: &TestCluster, node: usize) {
    until("the node sees that its disk is low", HANG_TIMEOUT, || async {
        let is_low = cluster.nodes[node].api().metric("rollcall_disk_low").await > 0.0;
        if is_low { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
}

/// Waits until a node has purged its log, and meanwhile keeps only `free_bytes` of its disk free.
async fn wait_for_log_purge(cluster: &TestCluster, node: usize, disk: &SmallDisk, free_bytes: u64) {
    /// Purging a log of this size cannot bring 8 MiB of free space back above the reserve.
    const MAX_LOG_BYTES: u64 = 22 << 20;
    until("the node has purged its log", SPACE_RECLAIM_TIMEOUT, || async {
        let segments = std::fs::read_dir(cluster.nodes[node].spec.data_dir.join("raft-log")).expect("no log");
        let log_bytes: u64 = segments.flatten().flat_map(|segment| segment.metadata()).map(|file| file.len()).sum();
        if log_bytes <= MAX_LOG_BYTES {
            return Ok(());
        }
        disk.fill(free_bytes);
        Err(format!("it has {log_bytes} bytes"))
    })
    .await;
}

/// Fills a node's disk so that it stays low. A low disk makes the node purge its log, so this waits for that first.
async fn fill_after_log_purge(cluster: &TestCluster, node: usize, disk: &SmallDisk) {
    /// Below the reserve of 32 MiB, with room for the snapshot that a purge needs.
    const FREE_BYTES_DURING_PURGE: u64 = 30 << 20;
    const FINAL_FREE_BYTES: u64 = 8 << 20;
    wait_for_log_purge(cluster, node, disk, FREE_BYTES_DURING_PURGE).await;
    disk.fill(FINAL_FREE_BYTES);
    wait_until_disk_is_low(cluster, node).await;
}

async fn status_of(cluster: &TestCluster, node: usize) -> Value {
    cluster.nodes[node].api().get("cluster?hash=false").await.expect("failed to get the status")
}

/// Waits until health has a warning of this kind that contains `text`.
pub async fn wait_for_warning(cluster: &TestCluster, about: &str, text: &str) {
    until(about, HANG_TIMEOUT, || async {
        let warnings = status_of(cluster, 0).await["warnings"].take();
        let matches = |warning: &Value| warning["about"] == about && warning["text"].to_string().contains(text);
        if warnings.as_array().expect("no warnings").iter().any(matches) { Ok(()) } else { Err(warnings.to_string()) }
    })
    .await;
}

async fn wait_until_all_have_caught_up(cluster: &TestCluster) {
    until("all replicas have caught up", SPACE_RECLAIM_TIMEOUT, || async {
        let groups = status_of(cluster, 0).await["groups"].take();
        let is_complete = |group: &Value| group["caught_up"].as_array().is_some_and(|nodes| nodes.len() == 3);
        if groups.as_array().expect("no groups").iter().all(is_complete) { Ok(()) } else { Err(groups.to_string()) }
    })
    .await;
}

/// Starts three nodes, of which the last has a small disk.
async fn start_with_one_small_disk() -> (TestCluster, SmallDisk) {
    start_with_one_small_disk_and(&["cluster.shards=3"]).await
}

async fn start_with_one_small_disk_and(settings: &[&str]) -> (TestCluster, SmallDisk) {
    let disk = Mutex::new(None);
    let started = AtomicUsize::new(0);
    let mount = |spec: &mut NodeSpec| {
        if started.fetch_add(1, Ordering::Relaxed) == 2 {
            let small = SmallDisk::mount(&spec.data_dir, DISK_SIZE_MIB).expect("mounting a small disk needs root");
            *disk.lock().expect("mutex poisoned") = Some(small);
        }
    };
    let cluster = PROFILE.start_customized(3, settings, mount).await;
    (cluster, disk.into_inner().expect("mutex poisoned").expect("the third node has started"))
}

/// The disks come last, so that they are unmounted before the cluster's directory is removed.
pub async fn start_with_small_disks(node_count: u16, settings: &[&str]) -> (TestCluster, Vec<SmallDisk>) {
    let disks = Mutex::new(Vec::new());
    let mount = |spec: &mut NodeSpec| {
        let disk = SmallDisk::mount(&spec.data_dir, DISK_SIZE_MIB).expect("mounting a small disk needs root");
        disks.lock().expect("mutex poisoned").push(disk);
    };
    let cluster = PROFILE.start_customized(node_count, settings, mount).await;
    (cluster, disks.into_inner().expect("mutex poisoned"))
}

pub async fn retain_all(client: &mut RawClient, numbers: Range<usize>, payload: &[u8]) {
    for number in numbers {
        let reason = client.publish_with(retained_message(number, payload)).await;
        assert!(ACCEPTED_CODES.contains(&reason), "{number}: {reason:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backlog_outgrows_the_smallest_disk_which_catches_up_after_the_purge() {
    let (mut cluster, _disk) = start_with_one_small_disk().await;
    let mut reader = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("reader").persistent()).await;
    reader.subscribe("stored", QoS::AtLeastOnce).await;
    let mut filler = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("filler")).await;
    retain_all(&mut filler, 0..MAX_MESSAGES, PAYLOAD).await;
    wait_for_warning(&cluster, "replica_behind", "no room to store shard-1, shard-2, shard-3").await;
    filler.publish("stored", b"read on another node", QoS::AtLeastOnce).await;
    assert_eq!(reader.next_message(HANG_TIMEOUT).await.payload, "read on another node");

    cluster.nodes[2].assert_alive();
    cluster.nodes[2].kill();
    cluster.nodes[2].spawn();
    cluster.wait_until_ready(2).await;
    let mut late = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("late")).await;
    late.subscribe(&retained_message(MAX_MESSAGES - 1, b"").topic, QoS::AtMostOnce).await;
    assert_eq!(late.next_message(HANG_TIMEOUT).await.payload, PAYLOAD);

    retain_all(&mut filler, 0..MAX_MESSAGES, b"").await;
    wait_until_all_have_caught_up(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn low_replica_takes_part_again_when_another_node_fails() {
    let (mut cluster, disk) = start_with_one_small_disk().await;
    wait_until_all_have_caught_up(&cluster).await;
    disk.fill(24 << 20);
    wait_for_warning(&cluster, "replica_behind", "no room to store shard-1, shard-2, shard-3").await;
    let client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("writer")).await;
    let client = tokio::sync::Mutex::new(client);
    let publish_until = async |number: usize, payload: &[u8], expected: &[ReasonCode]| {
        until("the publish gets the expected response", HANG_TIMEOUT, || async {
            let reason = client.lock().await.publish_with(retained_message(number, payload)).await;
            if expected.contains(&reason) { Ok(()) } else { Err(format!("{reason:?}")) }
        })
        .await;
    };
    // In a new cluster, the disk may be low before its node knows of a quorum without it. The other nodes learn of
    // that quorum with their next ping.
    for number in 0..20 {
        publish_until(number, PAYLOAD, &ACCEPTED_CODES).await;
    }

    cluster.nodes[1].kill();
    retain_all(&mut *client.lock().await, 0..20, b"").await;
    publish_until(0, b"x", &[ReasonCode::QuotaExceeded]).await;
    disk.remove_filler();
    publish_until(0, b"x", &ACCEPTED_CODES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_whose_messages_were_all_replaced_makes_room_for_the_new_ones() {
    const MESSAGE_COUNT: usize = 700;
    let settings = ["cluster.snapshot_threshold=4MiB", "disk.reserve=16MiB"];
    let (mut cluster, _disk) = start_with_one_small_disk_and(&settings).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("writer")).await;
    retain_all(&mut client, 0..MESSAGE_COUNT, PAYLOAD).await;
    wait_until_all_have_caught_up(&cluster).await;
    cluster.nodes[2].kill();
    // The second round makes the leader purge its log.
    let new_payload = [b'y'; PAYLOAD.len()];
    for _ in 0..2 {
        retain_all(&mut client, 0..MESSAGE_COUNT, &new_payload).await;
    }
    cluster.nodes[2].spawn();
    until("the node has replaced its replica", SPACE_RECLAIM_TIMEOUT, || async {
        cluster.nodes[2].log_lines("deleted outdated replica").pop().ok_or("not yet".to_owned())
    })
    .await;
    wait_until_all_have_caught_up(&cluster).await;
    cluster.wait_until_ready(2).await;
    let mut reader = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("reader")).await;
    reader.subscribe("r/#", QoS::AtLeastOnce).await;
    for _ in 0..MESSAGE_COUNT {
        assert!(reader.next_message(HANG_TIMEOUT).await.payload == new_payload[..]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_warns_when_the_limits_of_queues_exceed_a_disk() {
    let (cluster, _disk) = start_with_one_small_disk().await;
    let group = json!({"filter": "jobs/#", "max_bytes": "100MiB"});
    assert!(put(&cluster, "shared-groups/jobs", group).await.is_success());
    wait_for_warning(&cluster, "disk_too_small", "may grow to 100 MiB, which needs a disk of 413 MiB, but it has 128")
        .await;
    let sink = json!({"type": "file", "messages": ["jobs/#"]});
    assert!(put(&cluster, "sinks/archive", sink).await.is_success());
    wait_for_warning(&cluster, "disk_too_small", "may grow to 1124 MiB").await;
}

/// Otherwise the snapshot that saves them may not fit, and the log that it would replace keeps the disk low.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_disk_limits_the_messages_in_memory() {
    let (cluster, _disk) = start_with_one_small_disk().await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("writer")).await;
    retain_all(&mut client, 0..300, PAYLOAD).await;
    let spilled_count =
        async |node: usize| cluster.nodes[node].api().metric("rollcall_inbox_spilled_total").await as u64;
    until("at most 16 MB are left in memory", HANG_TIMEOUT, || async {
        let count = spilled_count(2).await;
        if count >= 140 { Ok(()) } else { Err(format!("{count} messages have left it")) }
    })
    .await;
    assert_eq!(spilled_count(0).await, 0);
}

/// All messages are sent at once, and fit only when the log has been purged. MQTT 3.1.1 publishers wait for that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flood_with_a_small_reserve_leaves_room_for_the_snapshot() {
    const PUBLISHER_COUNT: usize = 20;
    const MESSAGES_PER_PUBLISHER: usize = MIN_MESSAGES_ON_FULL_DISK / PUBLISHER_COUNT;
    for node_count in [1, 3] {
        let (cluster, _disks) = start_with_small_disks(node_count, &["disk.reserve=16MiB"]).await;
        let publish = async |publisher: usize| {
            let options = ClientOptions::v311(format!("publisher-{publisher}"));
            let mut client = RawClient::connect(cluster.nodes[publisher % cluster.nodes.len()].mqtt(), &options).await;
            let first = publisher * MESSAGES_PER_PUBLISHER;
            let numbers = first..first + MESSAGES_PER_PUBLISHER;
            client.publish_all(numbers.map(|number| retained_message(number, PAYLOAD))).await;
        };
        join_all((0..PUBLISHER_COUNT).map(publish)).await;
    }
}

/// A will cannot be refused when it is due, so other messages must leave room for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_wills_fit_on_a_disk_that_a_client_has_filled() {
    const DEVICE_COUNT: usize = 120;
    const WILL_PAYLOAD: &[u8] = &[b'w'; 60_000];
    /// Shorter refusals end when the log is purged.
    const LASTING_REFUSAL_TIME: Duration = Duration::from_secs(3);
    let (mut cluster, _disks) = start_with_small_disks(1, &["disk.reserve=16MiB", "cluster.shards=4"]).await;
    let node = cluster.nodes[0].mqtt();
    // Each shard with one of these sessions stores its own copy of every will.
    for number in 0..16 {
        let mut subscriber =
            RawClient::connect(node, &ClientOptions::v5(format!("absent-{number}")).persistent()).await;
        subscriber.subscribe("will/#", QoS::AtLeastOnce).await;
        subscriber.disconnect().await;
    }
    let mut devices = Vec::new();
    for number in 0..DEVICE_COUNT {
        let options = ClientOptions::v311(format!("device-{number}")).will(&format!("will/{number}"), WILL_PAYLOAD);
        let mut connect = options.to_packet();
        connect.will = connect.will.map(|will| Will { qos: QoS::AtLeastOnce, retain: true, ..will });
        devices.push(RawClient::connect(node, connect).await);
    }
    let mut filler = RawClient::connect(node, &ClientOptions::v5("filler")).await;
    let mut kept_count = 0;
    let mut deadline = Deadline::after(LASTING_REFUSAL_TIME);
    loop {
        if ACCEPTED_CODES.contains(&filler.publish_with(retained_message(kept_count, PAYLOAD)).await) {
            kept_count += 1;
            deadline = Deadline::after(LASTING_REFUSAL_TIME);
        } else if !deadline.next_poll().await {
            break;
        }
    }
    assert!(kept_count > 0, "the wills alone fill the disk");

    drop(devices);
    until("all wills are retained", SPACE_RECLAIM_TIMEOUT, || async {
        let count = cluster.nodes[0].api().metric("rollcall_retained_messages").await as usize;
        if count == kept_count + DEVICE_COUNT { Ok(()) } else { Err(format!("{count} messages are retained")) }
    })
    .await;
    // The CONNACK waits until the client's will is in all inboxes.
    RawClient::connect(node, &ClientOptions::v311(format!("device-{}", DEVICE_COUNT - 1))).await;
    cluster.nodes[0].assert_alive();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_purged_up_to_the_last_snapshot_when_no_new_one_fits() {
    let (cluster, disks) = start_with_small_disks(1, &[]).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("writer")).await;
    retain_all(&mut client, 0..300, PAYLOAD).await;
    until("the shard has a snapshot of most messages", HANG_TIMEOUT, || async {
        let index = cluster.nodes[0].api().metric("rollcall_raft_snapshot_index{group=\"shard-1\"}").await;
        if index > 200.0 { Ok(()) } else { Err(format!("its index is {index}")) }
    })
    .await;
    retain_all(&mut client, 300..330, PAYLOAD).await;
    wait_for_log_purge(&cluster, 0, &disks[0], 8 << 20).await;
}

/// Retains messages until they themselves fill the disks, and returns their number. Earlier refusals are retried: they
/// last only until the log, which holds a second copy of the messages, is purged.
async fn retain_until_disks_are_full(cluster: &TestCluster, client: &mut RawClient) -> usize {
    for number in 0..MAX_MESSAGES {
        let deadline = Deadline::after(SPACE_RECLAIM_TIMEOUT);
        loop {
            match client.publish_with(retained_message(number, PAYLOAD)).await {
                ReasonCode::Success | ReasonCode::NoMatchingSubscribers => break,
                ReasonCode::QuotaExceeded if number >= MIN_MESSAGES_ON_FULL_DISK => return number,
                ReasonCode::QuotaExceeded => assert!(deadline.next_poll().await, "only {number} messages fit"),
                other => panic!("message {number}: {other:?}"),
            }
        }
        if number % 100 == 0 {
            assert_other_clients_are_served(cluster, number / 100).await;
        }
    }
    panic!("all {MAX_MESSAGES} messages were accepted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_filling_disks_is_refused_while_others_are_served() {
    let (mut cluster, disks) = start_with_small_disks(3, &["inbox.max_memory=32MiB"]).await;
    let offline = ClientOptions::v5("asleep").persistent();
    let mut subscriber = RawClient::connect(cluster.nodes[1].mqtt(), &offline).await;
    subscriber.subscribe("stored", QoS::AtLeastOnce).await;
    subscriber.disconnect().await;
    let filler = ClientOptions::v5("filler");
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &filler).await;
    let kept_count = retain_until_disks_are_full(&cluster, &mut client).await;
    assert!(cluster.nodes[0].api().metric("rollcall_messages_dropped_total{reason=\"disk_low\"}").await > 0.0);
    // Also fill a majority of the disks from outside, so that no snapshot frees enough space.
    for node in [1, 2] {
        fill_after_log_purge(&cluster, node, &disks[node]).await;
    }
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
    disks[1..].iter().for_each(SmallDisk::remove_filler);
    let mut client = RawClient::connect(cluster.nodes[1].mqtt(), &filler).await;
    for number in 0..kept_count {
        client.publish_with(retained_message(number, b"")).await;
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
