//! A node whose data differs from the cluster's notices it, sets its data aside and fetches the cluster's (P14).

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rollcall_chaos::disk::damage;
use rollcall_proto::packet::QoS;
use rollcall_storage::SnapshotStore;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::TestNode;
use rollcall_testkit::wait::until;

use crate::PROFILE;
use crate::damage::{publish_numbers, wait_for_repair};
use crate::disk_faults::{assert_queued, create_offline_session};
use crate::membership::recover_command;

/// How long a node waits for a majority that has its data.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the only folder with files that the node has set aside, after checking that its log names it.
pub fn set_aside_folder(node: &TestNode) -> PathBuf {
    let folders = fs::read_dir(node.spec.data_dir.join("set-aside")).expect("nothing was set aside");
    let folders: Vec<_> = folders.map(|folder| folder.expect("failed to list").path()).collect();
    let [folder] = &folders[..] else { panic!("expected one folder: {folders:?}") };
    assert!(!node.log_lines(&folder.display().to_string()).is_empty(), "{}", node.log_tail(20));
    folder.clone()
}

/// Publishes messages, stops all nodes, and starts the first `restored_count` on volumes from before those messages.
async fn restore_first_nodes(cluster: &mut TestCluster, restored_count: usize) {
    create_offline_session(cluster).await;
    cluster.kill_all();
    for node in 0..restored_count {
        let copy = cluster.scratch_path(&format!("volume-{node}"));
        damage::copy_replicated_dirs(&cluster.nodes[node].spec.data_dir, &copy).expect("failed to copy data dir");
    }
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_all_ready().await;
    publish_numbers(cluster, 2, 0..30).await;
    cluster.wait_for_same_seq().await;
    cluster.kill_all();
    for node in 0..restored_count {
        let copy = cluster.scratch_path(&format!("volume-{node}"));
        damage::copy_replicated_dirs(&copy, &cluster.nodes[node].spec.data_dir).expect("failed to copy data dir");
        cluster.nodes[node].spawn();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_majority_of_a_shard_keeps_its_data_and_names_the_command() {
    let mut cluster = PROFILE.start(5).await;
    restore_first_nodes(&mut cluster, 3).await;
    until("the restored nodes have a leader", HANG_TIMEOUT, || async { cluster.nodes[0].api().leader().await }).await;
    cluster.nodes[3..].iter_mut().for_each(TestNode::spawn);
    for node in &mut cluster.nodes[3..] {
        assert!(!node.wait_for_exit(MAJORITY_TIMEOUT + 2 * HANG_TIMEOUT).await.success());
        let advice = node.log_lines("so nothing was changed").pop().expect("the node has not said why it exits");
        assert!(advice.contains("`rollcall recover`"), "{advice}");
        assert!(!node.spec.data_dir.join("set-aside").exists());
    }

    cluster.nodes[..3].iter_mut().for_each(TestNode::kill);
    assert!(
        recover_command(&cluster, 4, &["--accept-data-loss", "--discard-lost-shards"])
            .status()
            .await
            .unwrap()
            .success()
    );
    cluster.nodes[4].spawn();
    cluster.wait_until_ready(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_is_ahead_of_restored_majority_takes_its_history() {
    let mut cluster = PROFILE.start(3).await;
    restore_first_nodes(&mut cluster, 2).await;
    cluster.wait_until_ready(0).await;
    cluster.wait_until_ready(1).await;
    publish_numbers(&cluster, 0, 100..105).await;

    cluster.nodes[2].spawn();
    cluster.wait_until_all_ready().await;
    wait_for_repair(&cluster.nodes[2]).await;
    assert!(set_aside_folder(&cluster.nodes[2]).join("raft-log").is_dir());
    publish_numbers(&cluster, 2, 105..140).await;
    assert_queued(&cluster, 2, &(100..140).collect::<Vec<_>>()).await;
    cluster.agreed_events().await;
}

/// Replaces `old` by `new` in the roster's snapshot, with valid checksums.
fn falsify_roster_snapshot(data_dir: &Path, old: &[u8], new: &[u8]) {
    let snapshots = SnapshotStore::open(&data_dir.join("snapshots"), 0).expect("failed to open snapshots");
    let stored = snapshots.latest().expect("no snapshot");
    let mut bytes = Vec::new();
    std::io::copy(&mut stored.open().expect("failed to open snapshot"), &mut bytes).expect("failed to read snapshot");
    let at = bytes.windows(old.len()).position(|window| window == old).expect("the text is not in the snapshot");
    bytes[at..at + old.len()].copy_from_slice(new);
    let mut writer = snapshots.begin().expect("failed to begin snapshot");
    std::io::copy(&mut &bytes[..], &mut writer).expect("failed to write snapshot");
    writer.finish(stored.index, &stored.meta).expect("failed to finish snapshot");
}

/// Makes the node write a snapshot of the roster and purge the start of its log, which needs more than 500 entries.
pub async fn cause_roster_snapshot(node: &TestNode) {
    let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5("filler")).await;
    for number in 0..700 {
        client.subscribe(&format!("{number:0200}"), QoS::AtMostOnce).await;
    }
    client.disconnect().await;
    until("the roster has a snapshot", HANG_TIMEOUT, || async {
        roster_snapshot_path(&node.spec.data_dir).ok_or("not yet".to_owned())
    })
    .await;
}

pub fn roster_snapshot_path(data_dir: &Path) -> Option<PathBuf> {
    let files = fs::read_dir(data_dir.join("snapshots")).ok()?.flatten();
    let is_of_roster = |name: &str| name.starts_with("0-") && name.ends_with(".snapshot");
    files.filter(|file| file.file_name().to_str().is_some_and(is_of_roster)).map(|file| file.path()).next()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_other_state_hash_is_taken_out_of_service_and_repaired() {
    let mut cluster = PROFILE.start_with(3, &["cluster.snapshot_threshold=64KiB"]).await;
    create_offline_session(&cluster).await;
    cause_roster_snapshot(&cluster.nodes[1]).await;
    cluster.nodes[1].kill();
    falsify_roster_snapshot(&cluster.nodes[1].spec.data_dir, b"to/the/absent", b"to/the/absenx");
    cluster.nodes[1].spawn();
    // A comparison is skipped if the replicas are at different indexes, and the next one is a minute later.
    until("the node finds the difference", 5 * HANG_TIMEOUT, || async {
        cluster.nodes[1].log_lines("the state of roster at entry").pop().ok_or("not yet".to_owned())
    })
    .await;
    until("the node sets its data aside", HANG_TIMEOUT, || async {
        cluster.nodes[1].log_lines("set files aside").pop().ok_or("not yet".to_owned())
    })
    .await;
    cluster.wait_until_all_ready().await;
    wait_for_repair(&cluster.nodes[1]).await;
    publish_numbers(&cluster, 1, 0..3).await;
    assert_queued(&cluster, 1, &[0, 1, 2]).await;
    for other in [0, 2] {
        assert_eq!(cluster.nodes[other].log_lines("differs from"), [""; 0]);
    }
}
