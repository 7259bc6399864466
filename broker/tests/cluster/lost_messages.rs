//! A message that no replica can read is given up, and costs no other message.

use std::fs::{self, File};
use std::time::Duration;

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::node::TestNode;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;
use crate::backup::combined_output;
use crate::body_files::{
    SMALL_LIMITS, assert_receives, bodies_dir, create_offline_sessions, damage_message, numbered_payload, publish,
    session_options, wait_for_snapshot,
};
use crate::damage::wait_for_repair;
use crate::membership::recover_command;

const DAMAGED_METRIC: &str = r#"rollcall_messages_dropped_total{reason="damaged"}"#;
/// Several times as long as a node waits before it gives up a message.
const OBSERVATION_TIME: Duration = Duration::from_secs(25);

async fn wait_until_given_up(node: &TestNode, count: f64) {
    until("the damaged messages are counted", HANG_TIMEOUT, || async {
        let counted = node.api().metric(DAMAGED_METRIC).await;
        if counted == count { Ok(()) } else { Err(counted.to_string()) }
    })
    .await;
}

#[apply(simulated!)]
async fn damaged_message_gets_its_receipt_and_dead_letter_and_all_others_arrive() {
    let cluster = PROFILE.start_with(1, &SMALL_LIMITS).await;
    let node = &cluster.nodes[0];
    assert!(put(&cluster, "receipts", json!({ "topics": ["to/#"] })).await.is_success());
    assert!(put(&cluster, "shared-groups/workers", json!({ "filter": "to/#" })).await.is_success());
    let mut backend = RawClient::connect(node.mqtt(), &ClientOptions::v5("backend").persistent()).await;
    backend.subscribe("$receipts/#", QoS::AtLeastOnce).await;
    create_offline_sessions(node, 1).await;
    publish(node, 1, 0..1).await;
    let index_of_first = node.api().metric(r#"rollcall_raft_applied_index{group="shard-1"}"#).await;
    publish(node, 1, 1..100).await;
    wait_for_snapshot(node).await;
    // Otherwise the node would repair the message from its log.
    until("the snapshot has the first message", HANG_TIMEOUT, || async {
        let index = node.api().metric(r#"rollcall_raft_snapshot_index{group="shard-1"}"#).await;
        if index >= index_of_first { Ok(()) } else { Err(index) }
    })
    .await;
    damage_message(node, 0);

    let mut worker = RawClient::connect(node.mqtt(), &ClientOptions::v5("worker")).await;
    worker.subscribe("$share/workers/to/#", QoS::AtLeastOnce).await;
    for number in 1..100 {
        let payload = worker.next_message(HANG_TIMEOUT).await.payload;
        assert!(payload == numbered_payload(number), "{:?} instead of {number}", &payload[..4]);
    }
    assert_receives(node, 0, 1..100).await;
    let receipt: Value = serde_json::from_slice(&backend.next_message(HANG_TIMEOUT).await.payload).unwrap();
    let fields = ["outcome", "cause", "clientid", "topic"].map(|field| &receipt[field]);
    assert_eq!(fields, ["dropped", "damaged", "asleep-0", "to/0"]);
    let letters = node.api().get("shared-groups/workers/dead-letters").await.unwrap();
    assert_eq!(letters["items"][0]["reason"], "damaged", "{letters}");
    wait_until_given_up(node, 2.0).await;
    let report = node.log_lines("gave up messages that no replica can read").pop().expect("the log is silent");
    assert!(report.contains("asleep-0"), "{report}");
    wait_for_repair(node).await;
}

#[apply(simulated!)]
async fn message_is_not_given_up_while_a_replica_is_down() {
    let mut cluster = PROFILE.start_with(3, &SMALL_LIMITS).await;
    create_offline_sessions(&cluster.nodes[0], 1).await;
    publish(&cluster.nodes[0], 1, 0..100).await;
    for node in &cluster.nodes {
        wait_for_snapshot(node).await;
    }
    cluster.nodes[2].kill();
    cluster.nodes[..2].iter().for_each(|node| damage_message(node, 0));
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &session_options(0)).await;
    assert!(client.try_next_message(OBSERVATION_TIME).await.is_none(), "a message was skipped");
    cluster.nodes[2].spawn();
    assert!(client.next_message(HANG_TIMEOUT).await.payload == numbered_payload(0));
}

#[apply(simulated!)]
async fn truncated_file_costs_a_single_server_only_the_message_that_was_cut() {
    let mut cluster = PROFILE.start_with(1, &SMALL_LIMITS).await;
    let node = &mut cluster.nodes[0];
    create_offline_sessions(node, 1).await;
    publish(node, 1, 0..100).await;
    wait_for_snapshot(node).await;
    node.kill();
    let is_in =
        |content: &[u8], number| content.windows(16).any(|window| window == numbered_payload(number).slice(..16));
    let files = fs::read_dir(bodies_dir(node)).unwrap().flatten().map(|entry| (fs::read(entry.path()).unwrap(), entry));
    let (content, entry) = files.into_iter().find(|(content, _)| is_in(content, 1)).unwrap();
    let last_in_file = (1..100).take_while(|number| is_in(&content, *number)).last().unwrap();
    assert!(last_in_file > 1, "the file has no other message to salvage");
    File::options().write(true).open(entry.path()).unwrap().set_len(content.len() as u64 - 4_096).unwrap();

    node.spawn();
    node.wait_until_ready().await;
    wait_until_given_up(node, 1.0).await;
    assert_receives(node, 0, (0..100).filter(|number| *number != last_in_file)).await;
    wait_for_repair(node).await;
}

#[apply(simulated!)]
async fn file_that_was_moved_away_for_a_while_loses_nothing() {
    let mut cluster = PROFILE.start_with(1, &SMALL_LIMITS).await;
    create_offline_sessions(&cluster.nodes[0], 1).await;
    publish(&cluster.nodes[0], 1, 0..100).await;
    wait_for_snapshot(&cluster.nodes[0]).await;
    let elsewhere = cluster.scratch_path("elsewhere");
    let node = &mut cluster.nodes[0];
    node.kill();
    node.spawn();
    node.wait_until_ready().await;
    let has_first_message = |content: Vec<u8>| content.windows(16).any(|part| part == numbered_payload(1).slice(..16));
    let mut paths = fs::read_dir(bodies_dir(node)).unwrap().flatten().map(|entry| entry.path());
    let path = paths.find(|path| fs::read(path).is_ok_and(has_first_message)).unwrap();
    fs::rename(&path, &elsewhere).unwrap();
    let bring_back = async {
        tokio::time::sleep(Duration::from_secs(12)).await;
        fs::rename(&elsewhere, &path).unwrap();
    };
    tokio::join!(assert_receives(node, 0, 0..100), bring_back);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_gives_up_a_missing_file_and_a_backup_works_again() {
    let mut cluster = PROFILE.start_with(1, &SMALL_LIMITS).await;
    create_offline_sessions(&cluster.nodes[0], 1).await;
    publish(&cluster.nodes[0], 1, 0..100).await;
    wait_for_snapshot(&cluster.nodes[0]).await;
    cluster.nodes[0].kill();
    fs::remove_dir_all(bodies_dir(&cluster.nodes[0])).unwrap();
    let arguments = ["--accept-data-loss", "--discard-lost-shards"];
    for (count, succeeds) in [(1, false), (2, true)] {
        let output = recover_command(&cluster, 0, &arguments[..count]).output().await.unwrap();
        assert_eq!(output.status.success(), succeeds, "{}", combined_output(&output));
    }

    let node = &mut cluster.nodes[0];
    node.spawn();
    node.wait_until_ready().await;
    publish(node, 1, 100..101).await;
    let mut client = RawClient::connect(node.mqtt(), &session_options(0)).await;
    let delivered_count = client.messages_before(&numbered_payload(100)).await.len();
    wait_until_given_up(node, (100 - delivered_count) as f64).await;
    wait_for_repair(node).await;
    let backup = node.api().request(Method::GET, "/api/v1/backup", None).await.unwrap();
    let file = cluster.scratch_path("backup");
    fs::write(&file, backup.bytes().await.unwrap()).unwrap();
    rollcall_testkit::released::run_rollcall(&["restore", "--check", &file.display().to_string()]).await;
}

/// Retains 100 messages, and damages number 4 on this node. Their topics sort like their numbers.
async fn retain_and_damage_one(node: &TestNode) {
    let mut publisher = RawClient::connect(node.mqtt(), &ClientOptions::v5("publisher")).await;
    for number in 0..100 {
        publisher.retain(&format!("state/{number:03}"), &numbered_payload(number)).await;
    }
    wait_for_snapshot(node).await;
    damage_message(node, 4);
}

async fn assert_retained(node: &TestNode, numbers: impl Iterator<Item = u32>) {
    let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5("dashboard")).await;
    client.subscribe("state/#", QoS::AtLeastOnce).await;
    for number in numbers {
        assert!(client.next_message(HANG_TIMEOUT).await.payload == numbered_payload(number), "{number}");
    }
}

#[apply(simulated!)]
async fn retained_message_that_no_replica_can_read_holds_up_no_other_topic() {
    let cluster = PROFILE.start_with(1, &SMALL_LIMITS).await;
    let node = &cluster.nodes[0];
    retain_and_damage_one(node).await;
    assert_retained(node, (0..100).filter(|number| *number != 4)).await;
    wait_until_given_up(node, 1.0).await;
    wait_for_repair(node).await;
    let report = node.log_lines("gave up messages that no replica can read").pop().expect("the log is silent");
    assert!(report.contains("state/004"), "{report}");
}

#[apply(simulated!)]
async fn lost_message_does_not_hold_up_the_repairable_ones_in_its_file() {
    let cluster = PROFILE.start_with(3, &SMALL_LIMITS).await;
    retain_and_damage_one(&cluster.nodes[0]).await;
    for node in &cluster.nodes[1..] {
        wait_for_snapshot(node).await;
        damage_message(node, 4);
    }
    // At least one of its neighbours is in the same file.
    damage_message(&cluster.nodes[0], 3);
    damage_message(&cluster.nodes[0], 5);
    assert_retained(&cluster.nodes[0], (0..100).filter(|number| *number != 4)).await;
    for node in &cluster.nodes {
        wait_for_repair(node).await;
    }
}

#[apply(simulated!)]
async fn damaged_retained_message_is_not_skipped_if_another_replica_has_it() {
    let cluster = PROFILE.start_with(3, &SMALL_LIMITS).await;
    retain_and_damage_one(&cluster.nodes[0]).await;
    assert_retained(&cluster.nodes[0], 0..100).await;
    wait_for_repair(&cluster.nodes[0]).await;
}
