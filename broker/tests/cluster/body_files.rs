//! Stored messages are in files, of which each replica has its own. They cost their size, are freed soon, and are repaired
//! from other replicas (P13, P14).

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use rollcall_chaos::disk::damage::BODIES_DIR;
use rollcall_proto::packet::QoS;
use rollcall_testkit::binary::read_source;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::footprint::disk_usage_bytes;
use rollcall_testkit::node::TestNode;
use rollcall_testkit::wait::until;
use tokio::time::MissedTickBehavior;

use crate::PROFILE;
use crate::damage::wait_for_repair;

const PAYLOAD_BYTES: usize = 16 << 10;
/// With these, a backlog of 100 messages is mostly in files.
pub const SMALL_LIMITS: [&str; 3] =
    ["inbox.max_memory=1MiB", "cluster.snapshot_threshold=256KiB", "inbox.max_bytes=1GiB"];
const MIB: u64 = 1 << 20;

pub fn session_options(session: u32) -> ClientOptions {
    ClientOptions::v5(format!("asleep-{session}")).persistent()
}

pub fn numbered_payload(number: u32) -> Bytes {
    let mut bytes = vec![number as u8; PAYLOAD_BYTES];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    bytes.into()
}

pub async fn create_offline_sessions(node: &TestNode, count: u32) {
    for session in 0..count {
        let mut client = RawClient::connect(node.mqtt(), &session_options(session)).await;
        client.subscribe(&format!("to/{session}"), QoS::AtLeastOnce).await;
        client.disconnect().await;
    }
}

/// Publishes the numbers to the first `sessions` sessions in turn.
pub async fn publish(node: &TestNode, sessions: u32, numbers: Range<u32>) {
    let mut publisher = RawClient::connect(node.mqtt(), &ClientOptions::v5("publisher")).await;
    let message = |number| new_publish(format!("to/{}", number % sessions), numbered_payload(number), QoS::AtLeastOnce);
    publisher.publish_all(numbers.map(message)).await;
    publisher.disconnect().await;
}

pub async fn assert_receives(node: &TestNode, session: u32, numbers: impl Iterator<Item = u32>) {
    let mut client = RawClient::connect(node.mqtt(), &session_options(session)).await;
    for number in numbers {
        assert!(client.next_message(HANG_TIMEOUT).await.payload == numbered_payload(number), "{number}");
    }
    client.disconnect().await;
}

pub fn bodies_dir(node: &TestNode) -> PathBuf {
    node.spec.data_dir.join(BODIES_DIR)
}

/// Returns the total length of a node's body files. Those of these tests are too small to count them in whole blocks.
fn body_file_bytes(node: &TestNode) -> u64 {
    let entries = fs::read_dir(bodies_dir(node)).expect("failed to list directory");
    entries.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len())).sum()
}

/// Waits until the shard has a snapshot, and most of its messages are in files.
pub async fn wait_for_snapshot(node: &TestNode) {
    until("the messages are in files", HANG_TIMEOUT, || async {
        let snapshot = node.api().metric(r#"rollcall_raft_snapshot_index{group="shard-1"}"#).await;
        let files_bytes = body_file_bytes(node) as f64;
        let has_most = files_bytes >= 0.5 * node.api().metric("rollcall_inbox_bytes").await;
        if snapshot > 0.0 && has_most { Ok(()) } else { Err(format!("{snapshot}, {files_bytes}")) }
    })
    .await
}

#[apply(simulated!)]
async fn node_that_has_lost_its_body_files_fetches_the_clusters_data() {
    let mut cluster = PROFILE.start_with(3, &SMALL_LIMITS).await;
    create_offline_sessions(&cluster.nodes[0], 1).await;
    publish(&cluster.nodes[0], 1, 0..100).await;
    wait_for_snapshot(&cluster.nodes[1]).await;
    cluster.nodes[1].kill();
    fs::remove_dir_all(bodies_dir(&cluster.nodes[1])).expect("failed to remove directory");
    cluster.nodes[1].spawn();
    cluster.wait_until_all_ready().await;
    wait_for_repair(&cluster.nodes[1]).await;
    assert_receives(&cluster.nodes[1], 0, 0..100).await;
}

#[apply(simulated!)]
async fn damaged_body_files_on_all_nodes_are_repaired_from_each_other() {
    let mut cluster = PROFILE.start_with(3, &SMALL_LIMITS).await;
    create_offline_sessions(&cluster.nodes[0], 1).await;
    publish(&cluster.nodes[0], 1, 0..100).await;
    for (number, node) in (1..).zip(&cluster.nodes) {
        wait_for_snapshot(node).await;
        damage_message(node, number);
    }
    // The first is found by a read, and the others by the scrubber.
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &session_options(0)).await;
    for number in 0..10 {
        assert!(client.next_message_without_ack().await.payload == numbered_payload(number), "{number}");
    }
    client.disconnect().await;
    tokio::time::sleep(Duration::from_secs(65)).await;
    for node in &cluster.nodes {
        wait_for_repair(node).await;
        assert!(!node.spec.data_dir.join("set-aside").exists());
    }
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_all_ready().await;
    assert_receives(&cluster.nodes[2], 0, 0..100).await;
}

/// Flips a bit in the stored copy of one message.
pub fn damage_message(node: &TestNode, number: u32) {
    let start = numbered_payload(number).slice(..16);
    let mut count = 0;
    for entry in fs::read_dir(bodies_dir(node)).expect("failed to list directory") {
        let path = entry.expect("failed to list directory").path();
        let mut bytes = fs::read(&path).expect("failed to read file");
        if let Some(at) = bytes.windows(start.len()).position(|window| window == start) {
            bytes[at + start.len()] ^= 1;
            fs::write(&path, bytes).expect("failed to write file");
            count += 1;
        }
    }
    assert!(count > 0, "message {number} is in no file");
}

#[apply(simulated!)]
async fn single_node_names_its_missing_body_file_and_changes_nothing() {
    let mut cluster = PROFILE.start_with(1, &SMALL_LIMITS).await;
    let node = &mut cluster.nodes[0];
    create_offline_sessions(node, 1).await;
    publish(node, 1, 0..100).await;
    wait_for_snapshot(node).await;
    node.kill();
    let moved = node.spec.data_dir.with_extension("bodies");
    fs::rename(bodies_dir(node), &moved).expect("failed to move directory");
    node.spawn();
    assert!(!node.wait_for_exit(HANG_TIMEOUT).await.success());
    assert!(node.log_tail(10).contains(".bodies is missing"), "{}", node.log_tail(10));
    fs::rename(&moved, bodies_dir(node)).expect("failed to move directory");
    node.spawn();
    node.wait_until_ready().await;
    assert_receives(node, 0, 0..100).await;
}

#[apply(simulated!)]
async fn space_of_a_drained_queue_returns_while_messages_keep_arriving() {
    let cluster = PROFILE.start_with(3, &SMALL_LIMITS).await;
    let node = &cluster.nodes[0];
    create_offline_sessions(node, 2).await;
    publish(node, 2, 0..400).await;
    assert_receives(node, 0, (0..400).step_by(2)).await;
    let mut publisher = RawClient::connect(node.mqtt(), &ClientOptions::v5("slow-publisher")).await;
    let max_bytes = 200 * PAYLOAD_BYTES as u64 * 5 / 4 + MIB / 2;
    let largest = || cluster.nodes.iter().map(body_file_bytes).max().unwrap_or(0);
    for second in 0.. {
        if largest() <= max_bytes {
            break;
        }
        assert!(second < 60, "{} bytes are still on disk", largest());
        publisher.publish("to/0", b"1", QoS::AtLeastOnce).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_receives(&cluster.nodes[1], 1, (1..400).step_by(2)).await;
}

#[apply(simulated!)]
async fn restarting_follower_catches_up_from_the_log_although_the_leader_has_taken_snapshots() {
    let mut cluster = PROFILE.start_with(3, &SMALL_LIMITS).await;
    create_offline_sessions(&cluster.nodes[0], 1).await;
    publish(&cluster.nodes[0], 1, 0..600).await;
    // By then the log has been purged.
    tokio::time::sleep(Duration::from_secs(15)).await;
    let mut follower = 0;
    while cluster.nodes[follower].api().metric(r#"rollcall_raft_leader{group="shard-1"}"#).await > 0.0 {
        follower += 1;
    }
    cluster.nodes[follower].kill();
    publish(&cluster.nodes[(follower + 1) % 3], 1, 600..900).await;
    tokio::time::sleep(Duration::from_secs(15)).await;
    cluster.nodes[follower].spawn();
    cluster.wait_until_all_ready().await;
    let installed = cluster.nodes[follower].log_lines("installed snapshot from leader");
    assert!(!installed.iter().any(|line| line.contains("shard-1")), "{installed:?}");
    assert_receives(&cluster.nodes[follower], 0, 0..900).await;
}

async fn wait_while_snapshot_is_written(node: &TestNode) {
    until("no snapshot is being written", HANG_TIMEOUT, || async {
        let entries = fs::read_dir(node.spec.data_dir.join("snapshots")).expect("failed to list directory");
        let mut names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.find(|name| name.ends_with(".tmp")).map_or(Ok(()), Err)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_queue_needs_the_disk_space_that_the_manual_gives() {
    const QUEUE_BYTES: u64 = 256 * MIB;
    const FORMULA_BYTES: u64 = QUEUE_BYTES * 5 / 4 + 256 * MIB;
    const DEFAULT_INBOX_MEMORY_BYTES: u64 = 256 * MIB;
    const MESSAGES_PER_ROUND: u32 = 256;
    const ROUND_COUNT: u64 = 2 * QUEUE_BYTES / MESSAGES_PER_ROUND as u64 / PAYLOAD_BYTES as u64;
    /// This gives 32 MiB/s.
    const STEADY_ROUND_INTERVAL: Duration = Duration::from_millis(125);
    let manual = read_source(Path::new("docs/guides/capacity.md"));
    assert!(manual.contains("1.25 × the stored messages + 256 MiB"));
    assert!(manual.contains("up to `inbox.max_memory` more"));
    let settings = ["inbox.max_bytes=256MiB", "inbox.max_messages=1000000", "disk.reserve=0B"];
    let mut cluster = PROFILE.start_with(1, &settings).await;
    let node = &mut cluster.nodes[0];
    create_offline_sessions(node, 1).await;
    let mut peak_bytes = 0;
    let mut rounds = tokio::time::interval(STEADY_ROUND_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..ROUND_COUNT {
        rounds.tick().await;
        publish(node, 1, 0..MESSAGES_PER_ROUND).await;
        wait_while_snapshot_is_written(node).await;
        peak_bytes = peak_bytes.max(disk_usage_bytes(&node.spec.data_dir));
    }
    assert!((FORMULA_BYTES * 2 / 3..=FORMULA_BYTES).contains(&peak_bytes), "{} MiB", peak_bytes / MIB);

    for _ in 0..ROUND_COUNT {
        publish(node, 1, 0..MESSAGES_PER_ROUND).await;
        let used_bytes = disk_usage_bytes(&node.spec.data_dir);
        assert!(used_bytes <= FORMULA_BYTES + DEFAULT_INBOX_MEMORY_BYTES, "{} MiB in a flood", used_bytes / MIB);
    }

    let queued_bytes = node.api().metric("rollcall_inbox_bytes").await;
    assert!(queued_bytes > 0.99 * QUEUE_BYTES as f64);
    node.kill();
    node.spawn();
    node.wait_until_ready().await;
    assert_eq!(node.api().metric("rollcall_inbox_bytes").await, queued_bytes, "the node was ready before its queues");
}
