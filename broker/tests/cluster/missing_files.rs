//! A node notices files that are missing or unreadable at startup, and repairs as little as it can (P14).

use std::fs;
use std::path::{Path, PathBuf};

use rollcall_chaos::disk::damage;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::events::assert_gap_free;
use rollcall_testkit::node::TestNode;
use rollcall_testkit::wait::until;

use crate::PROFILE;
use crate::backup::{combined_output, run_rollcall};
use crate::damage::{publish_numbers, wait_for_repair};
use crate::disk_faults::{assert_queued, create_offline_session};
use crate::divergence::{cause_roster_snapshot, roster_snapshot_path, set_aside_folder};

/// Small snapshots, and small files of events.
const SETTINGS: &[&str] = &["cluster.snapshot_threshold=64KiB", "events.max_stored=5000"];
/// The offset of the format number in the header of a segment or snapshot.
const FORMAT_NUMBER_OFFSET: usize = 8;

/// Damages a data directory.
type Accident = fn(&Path);

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).expect("failed to list").map(|file| file.expect("failed to list").path());
    let mut files: Vec<_> = files.collect();
    files.sort();
    files
}

fn flip_bit_at(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).expect("failed to read");
    bytes[offset] ^= 2;
    fs::write(path, bytes).expect("failed to write");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_log_snapshot_or_events_or_with_wrong_format_number_is_repaired() {
    let mut cluster = PROFILE.start_with(3, SETTINGS).await;
    create_offline_session(&cluster).await;
    publish_numbers(&cluster, 0, 0..20).await;
    cause_roster_snapshot(&cluster.nodes[1]).await;
    let accidents: [(Accident, bool); 5] = [
        (|dir| fs::remove_dir_all(dir.join("events")).unwrap(), false),
        (|dir| flip_bit_at(&dir.join("meta"), "rollcall data format ".len()), false),
        (|dir| fs::remove_file(roster_snapshot_path(dir).unwrap()).unwrap(), true),
        (|dir| fs::remove_dir_all(dir.join("raft-log")).unwrap(), true),
        (|dir| flip_bit_at(&files_in(&dir.join("raft-log"))[0], FORMAT_NUMBER_OFFSET), true),
    ];
    for (number, (accident, replaces_all_data)) in accidents.into_iter().enumerate() {
        let node = &mut cluster.nodes[1];
        node.kill();
        let set_aside = node.spec.data_dir.join("set-aside");
        accident(&node.spec.data_dir);
        node.spawn();
        node.wait_until_ready().await;
        wait_for_repair(node).await;
        assert_eq!(set_aside.exists(), replaces_all_data, "accident {number}");
        drop(fs::remove_dir_all(set_aside));
        assert_gap_free(&cluster.agreed_events().await);
    }
    assert_queued(&cluster, 1, &(0..20).collect::<Vec<_>>()).await;
}

#[apply(simulated!)]
async fn damaged_node_keeps_its_data_among_strangers_of_same_cluster_name() {
    let mut cluster = PROFILE.start(3).await;
    create_offline_session(&cluster).await;
    cluster.kill_all();
    let data_dir = cluster.nodes[0].spec.data_dir.clone();
    let own_volume = cluster.scratch_path("volume");
    fs::rename(&data_dir, &own_volume).unwrap();
    cluster.nodes[1..].iter().for_each(|node| fs::remove_dir_all(&node.spec.data_dir).unwrap());
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_all_ready().await;

    cluster.nodes[0].kill();
    fs::remove_dir_all(&data_dir).unwrap();
    fs::rename(own_volume, &data_dir).unwrap();
    assert!(damage::flip_bit(&data_dir.join("raft-log")).unwrap());
    let log_file = files_in(&data_dir.join("raft-log")).remove(0);
    let log_before = fs::read(&log_file).unwrap();
    // Once the strangers serve without this node, their replies say that they are intact.
    publish_numbers(&cluster, 1, 0..1).await;
    cluster.nodes[0].spawn();
    until("the node has recognized both strangers", HANG_TIMEOUT, || async {
        let lines = cluster.nodes[0].log_lines("belongs to another cluster of the same name");
        if lines.len() == 2 { Ok(()) } else { Err(format!("{lines:?}")) }
    })
    .await;
    cluster.nodes[0].terminate();
    cluster.nodes[0].wait_for_exit(HANG_TIMEOUT).await;
    assert!(fs::read(&log_file).unwrap() == log_before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_event_files_on_two_nodes_are_fetched() {
    let mut cluster = PROFILE.start_with(3, SETTINGS).await;
    cause_roster_snapshot(&cluster.nodes[1]).await;
    let events = cluster.agreed_events().await;
    cluster.kill_all();
    flip_bit_at(&files_in(&cluster.nodes[1].spec.data_dir.join("events"))[0], 1_000);
    fs::remove_file(&files_in(&cluster.nodes[2].spec.data_dir.join("events"))[1]).unwrap();
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_all_ready().await;
    for node in &cluster.nodes[1..] {
        wait_for_repair(node).await;
        assert!(!node.spec.data_dir.join("set-aside").exists());
    }
    assert!(cluster.agreed_events().await.starts_with(&events));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_pieced_together_from_copies_that_are_all_incomplete() {
    let mut cluster = PROFILE.start_with(3, SETTINGS).await;
    cause_roster_snapshot(&cluster.nodes[1]).await;
    let events = cluster.agreed_events().await;
    cluster.kill_all();
    let files: Vec<_> = cluster.nodes.iter().map(|node| files_in(&node.spec.data_dir.join("events"))).collect();
    fs::remove_dir_all(cluster.nodes[0].spec.data_dir.join("events")).unwrap();
    fs::remove_file(&files[1][0]).unwrap();
    flip_bit_at(&files[2][1], 1_000);
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_all_ready().await;
    for node in &cluster.nodes {
        wait_for_repair(node).await;
        assert_eq!(node.api().metric("rollcall_damaged_events_lost_total").await as u64, 0);
    }
    assert!(cluster.agreed_events().await.starts_with(&events));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_accepts_log_that_ends_before_its_snapshot() {
    let mut cluster = PROFILE.start_with(1, SETTINGS).await;
    create_offline_session(&cluster).await;
    let node = &mut cluster.nodes[0];
    cause_roster_snapshot(node).await;
    node.kill();
    let log_file = files_in(&node.spec.data_dir.join("raft-log")).remove(0);
    fs::OpenOptions::new().write(true).open(log_file).unwrap().set_len(16 << 10).unwrap();
    let recovered = run_rollcall(&["recover", "--accept-data-loss"], Some(&node.spec)).await;
    assert!(recovered.status.success(), "{}", combined_output(&recovered));
    node.spawn();
    node.wait_until_ready().await;
    publish_numbers(&cluster, 0, 0..3).await;
    assert_queued(&cluster, 0, &[0, 1, 2]).await;
}

#[apply(simulated!)]
async fn single_node_gives_up_damaged_events_and_says_so() {
    let mut cluster = PROFILE.start_with(1, SETTINGS).await;
    create_offline_session(&cluster).await;
    publish_numbers(&cluster, 0, 0..3).await;
    let node = &mut cluster.nodes[0];
    cause_roster_snapshot(node).await;
    // The second call makes sure that a snapshot covers the whole first file.
    cause_roster_snapshot(node).await;
    node.kill();
    let oldest = files_in(&node.spec.data_dir.join("events")).remove(0);
    flip_bit_at(&oldest, 1_000);
    node.spawn();
    node.wait_until_ready().await;
    wait_for_repair(node).await;
    let lost = node.api().metric("rollcall_damaged_events_lost_total").await as u64;
    assert!(lost > 0 && set_aside_folder(node).join(oldest.file_name().unwrap()).exists());
    assert_eq!(node.api().events_after(lost).await[0]["seq"], lost + 1);
    assert_queued(&cluster, 0, &[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_without_log_neither_starts_nor_claims_to_recover() {
    let mut cluster = PROFILE.start(1).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    fs::remove_dir_all(node.spec.data_dir.join("raft-log")).unwrap();
    let recovered = run_rollcall(&["recover", "--accept-data-loss"], Some(&node.spec)).await;
    assert!(!recovered.status.success() && combined_output(&recovered).contains("raft-log is missing"));
    node.spawn();
    assert!(!node.wait_for_exit(HANG_TIMEOUT).await.success());
    assert!(node.log_tail(10).contains("raft-log is missing"), "{}", node.log_tail(10));
}
