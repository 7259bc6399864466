//! A node whose data is corrupt, truncated or rolled back repairs itself without losing acknowledged data (P14).

use std::ops::Range;

use rollcall_chaos::disk::damage;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::TestNode;
use rollcall_testkit::wait::until;

use crate::PROFILE;
use crate::disk_faults::{QUEUED_TOPIC, assert_queued, create_offline_session};

pub async fn publish_numbers(cluster: &TestCluster, node: usize, numbers: Range<u32>) {
    let mut publisher = RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5("publisher")).await;
    for number in numbers {
        publisher.publish(QUEUED_TOPIC, &number.to_be_bytes(), QoS::AtLeastOnce).await;
    }
}

pub async fn wait_for_repair(node: &TestNode) {
    until("the node has repaired itself", HANG_TIMEOUT, || async {
        let repairs = node.api().metric("rollcall_repairs_total").await;
        let damaged = node.api().metric("rollcall_damaged_parts").await;
        if repairs > 0.0 && damaged == 0.0 { Ok(()) } else { Err(format!("{repairs} repairs, {damaged} damaged")) }
    })
    .await;
}

#[apply(simulated!)]
async fn node_with_truncated_log_waits_for_only_complete_replica() {
    check_truncated_log_loses_nothing(true, "is shorter than it was").await;
}

#[apply(simulated!)]
async fn node_with_truncated_log_and_no_marks_waits_for_only_complete_replica() {
    check_truncated_log_loses_nothing(false, "raft-log/end is missing").await;
}

async fn check_truncated_log_loses_nothing(keeps_marks: bool, expected_log: &str) {
    let mut cluster = PROFILE.start(3).await;
    create_offline_session(&cluster).await;
    cluster.nodes[2].kill();
    publish_numbers(&cluster, 0, 0..200).await;
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    damage::truncate_log(&cluster.nodes[1].spec.data_dir).expect("failed to modify log files");
    if !keeps_marks {
        for mark in ["raft-log/end", "raft-log/size"] {
            std::fs::remove_file(cluster.nodes[1].spec.data_dir.join(mark)).expect("failed to remove mark");
        }
    }
    cluster.nodes[2].spawn();
    cluster.nodes[1].spawn();
    until("the node detects the truncation", HANG_TIMEOUT, || async {
        cluster.nodes[1].log_lines(expected_log).pop().ok_or("not yet".to_owned())
    })
    .await;
    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;
    wait_for_repair(&cluster.nodes[1]).await;
    assert_queued(&cluster, 1, &(0..200).collect::<Vec<_>>()).await;
}

#[apply(simulated!)]
async fn node_on_restored_volume_detects_rollback_and_catches_up() {
    let mut cluster = PROFILE.start(3).await;
    create_offline_session(&cluster).await;
    let node = cluster.follower().await;
    let data_dir = cluster.nodes[node].spec.data_dir.clone();
    let volume_snapshot = cluster.scratch_path("volume");
    cluster.nodes[node].kill();
    damage::copy_replicated_dirs(&data_dir, &volume_snapshot).expect("failed to copy data dir");
    cluster.nodes[node].spawn();
    cluster.wait_until_all_ready().await;
    publish_numbers(&cluster, node, 0..50).await;
    cluster.wait_for_same_seq().await;
    cluster.nodes[node].kill();
    damage::copy_replicated_dirs(&volume_snapshot, &data_dir).expect("failed to copy data dir");
    cluster.nodes[node].spawn();
    cluster.wait_until_all_ready().await;
    wait_for_repair(&cluster.nodes[node]).await;
    assert_queued(&cluster, node, &(0..50).collect::<Vec<_>>()).await;
}

#[apply(simulated!)]
async fn single_node_refuses_to_start_on_corrupt_log_and_names_file() {
    let mut cluster = PROFILE.start(1).await;
    publish_numbers(&cluster, 0, 0..1).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    assert!(damage::flip_bit(&node.spec.data_dir.join("raft-log")).expect("failed to modify log files"));
    node.spawn();
    assert!(!node.wait_for_exit(HANG_TIMEOUT).await.success());
    assert!(node.log_tail(10).contains(".wal is damaged"), "{}", node.log_tail(10));
}

#[apply(simulated!)]
async fn single_node_refuses_truncated_log_although_its_end_mark_is_old() {
    let mut cluster = PROFILE.start(1).await;
    create_offline_session(&cluster).await;
    let end_mark = cluster.nodes[0].spec.data_dir.join("raft-log/end");
    let old_content = std::fs::read(&end_mark).expect("failed to read end mark");
    publish_numbers(&cluster, 0, 0..200).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    // A power cut undoes the writes to this file, which are not synced.
    std::fs::write(end_mark, old_content).expect("failed to write end mark");
    damage::truncate_log(&node.spec.data_dir).expect("failed to modify log files");
    node.spawn();
    assert!(!node.wait_for_exit(HANG_TIMEOUT).await.success());
    assert!(node.log_tail(10).contains("is shorter than it was"), "{}", node.log_tail(10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_leader_repairs_corrupt_files_and_new_node_gets_its_data() {
    let settings = ["cluster.snapshot_threshold=64KiB", "events.cache_size=100"];
    let mut cluster = PROFILE.start_with(3, &settings).await;
    let leader = cluster.leader().await;
    let mut client = RawClient::connect(cluster.nodes[leader].mqtt(), &ClientOptions::v5("client")).await;
    // Enough entries for the beginning of the log to be dropped.
    for number in 0..1_500 {
        client.subscribe(&format!("{number:0200}"), QoS::AtMostOnce).await;
    }
    cluster.wait_for_same_seq().await;
    // No message is stored here. The module `body_files` damages those files.
    for dir in damage::REPLICATED_DIRS.into_iter().filter(|dir| *dir != damage::BODIES_DIR) {
        assert!(
            damage::flip_bit(&cluster.nodes[leader].spec.data_dir.join(dir)).expect("failed to corrupt file"),
            "{dir}"
        );
    }
    cluster.join(&PROFILE.prepare(&settings));
    cluster.wait_until_all_ready().await;
    wait_for_repair(&cluster.nodes[leader]).await;
    for part in ["the write-ahead log", "the event log"] {
        assert!(cluster.nodes[leader].log_lines("has been repaired").iter().any(|line| line.contains(part)), "{part}");
    }
    // The node must be able to start from the repaired files.
    cluster.nodes[leader].kill();
    cluster.nodes[leader].spawn();
    cluster.wait_until_all_ready().await;
    assert_eq!(cluster.nodes[leader].log_lines("discarding"), [""; 0]);
}
