//! Tests of inbound QoS 2 publishes and their handoffs.

use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::shard::{CloseInbox, CompleteQos2, ConfirmHandoffs};

use super::*;

fn qos2_publish_command(packet_id: u32, payload: &str, targets: &[(u32, &[&str])]) -> shard_command::Kind {
    shard_command::Kind::ReceiveQos2(receive_command("p", packet_id, payload, targets))
}

fn complete_qos2_command(packet_id: u32) -> shard_command::Kind {
    shard_command::Kind::CompleteQos2(CompleteQos2 { client_id: "p".into(), incarnation: 1, epoch: 1, packet_id })
}

fn handoff_numbers(harness: &ShardHarness) -> Vec<u64> {
    harness.shard.pending_handoffs(0, 10).iter().map(|pending| pending.handoff.number).collect()
}

#[test]
fn duplicate_packet_id_is_ignored_until_pubrel() {
    let mut harness = ShardHarness::with_inboxes(&["p", "x"]);
    assert_eq!(harness.run(qos2_publish_command(7, "a", &[(THIS_SHARD.0, &["x"])])).0, done(1));
    let (outcome, effects) = harness.run(qos2_publish_command(7, "a", &[(THIS_SHARD.0, &["x"]), (2, &["y"])]));
    assert_eq!((outcome, effects.woken_inboxes.len(), effects.has_new_handoffs), (done(0), 0, false));
    assert_eq!(harness.shard.inbox("p").unwrap().inbound_qos2_ids(), [7]);
    assert_eq!(harness.run(complete_qos2_command(7)).0, done(0));
    assert_eq!(harness.run(complete_qos2_command(7)).0, done(0), "a repeated PUBREL is accepted");
    assert!(harness.shard.inbox("p").unwrap().inbound_qos2_ids().is_empty());
    assert_eq!(harness.run(qos2_publish_command(7, "b", &[(THIS_SHARD.0, &["x"])])).0, done(1));
    assert_eq!(harness.describe_inbox("x"), ["1:a", "2:b"]);
    assert_eq!(harness.shard.inbox("p").unwrap().inbound_qos2_count(), 2);
}

#[test]
fn local_targets_are_enqueued_and_remote_ones_share_one_handoff() {
    let mut harness = ShardHarness::with_inboxes(&["p", "x"]);
    let (_, effects) =
        harness.run(qos2_publish_command(1, "a", &[(2, &["y", "z"]), (THIS_SHARD.0, &["x"]), (3, &["w"])]));
    assert_eq!((effects.woken_inboxes, effects.has_new_handoffs), (vec!["x".into()], true));
    let pending = &harness.shard.pending_handoffs(0, 10)[0];
    assert_eq!(pending.handoff.number, 1);
    assert_eq!(pending.handoff.origin, Some(origin("p", Epoch(1), 1)));
    assert_eq!(
        pending.handoff.targets.iter().map(|to| (to.shard, to.targets.len())).collect::<Vec<_>>(),
        [(2, 2), (3, 1)]
    );
    assert_eq!(describe_body(Some(&pending.body)), "a");
    assert_eq!(harness.shard.body_count(), 1);
}

#[test]
fn local_only_message_creates_no_handoff() {
    let mut harness = ShardHarness::with_inboxes(&["p", "x"]);
    harness.run(qos2_publish_command(1, "a", &[(THIS_SHARD.0, &["x"])]));
    harness.run(qos2_publish_command(2, "b", &[]));
    assert!(handoff_numbers(&harness).is_empty());
    assert_eq!(harness.shard.inbox("p").unwrap().inbound_qos2_count(), 2);
    assert_eq!(harness.shard.body_count(), 1, "a message without targets is not stored");
}

#[test]
fn handoffs_are_numbered_per_shard_and_removed_when_confirmed() {
    let mut harness = ShardHarness::with_inboxes(&["p", "q"]);
    harness.run(qos2_publish_command(1, "a", &[(2, &["y"])]));
    harness.run(shard_command::Kind::ReceiveQos2(receive_command("q", 1, "b", &[(2, &["y"])])));
    harness.run(qos2_publish_command(2, "c", &[(2, &["y"])]));
    assert_eq!(handoff_numbers(&harness), [1, 2, 3]);
    assert_eq!(harness.shard.pending_handoffs(1, 1)[0].handoff.number, 2);
    assert_eq!(harness.run(shard_command::Kind::ConfirmHandoffs(ConfirmHandoffs { up_to: 2 })).0, done(2));
    assert_eq!(harness.run(shard_command::Kind::ConfirmHandoffs(ConfirmHandoffs { up_to: 2 })).0, done(0));
    assert_eq!((handoff_numbers(&harness), harness.shard.body_count()), (vec![3], 1));
    harness.run(shard_command::Kind::ConfirmHandoffs(ConfirmHandoffs { up_to: 3 }));
    harness.run(qos2_publish_command(3, "d", &[(2, &["y"])]));
    assert_eq!(handoff_numbers(&harness), [4], "handoff numbers are not reused");
}

#[test]
fn handoffs_outlive_publisher_inbox() {
    let mut harness = ShardHarness::with_inboxes(&["p"]);
    harness.run(qos2_publish_command(1, "a", &[(2, &["y"])]));
    harness.run(open("p", Epoch(2), Epoch(2)));
    assert_eq!(handoff_numbers(&harness), [1]);
    harness.run(shard_command::Kind::Close(CloseInbox { client_id: "p".into(), incarnation: 2, roster_index: 9 }));
    assert_eq!(handoff_numbers(&harness), [1]);
    assert_eq!(describe_body(Some(&harness.shard.pending_handoffs(0, 1)[0].body)), "a");
}

#[test]
fn qos2_commands_from_other_connection_are_stale() {
    let mut harness = ShardHarness::with_inboxes(&["p", "x"]);
    harness.run(qos2_publish_command(1, "a", &[]));
    harness.run(open("p", Epoch(1), Epoch(2)));
    assert_eq!(harness.run(qos2_publish_command(2, "b", &[(THIS_SHARD.0, &["x"]), (2, &["y"])])).0, STALE);
    assert_eq!(harness.run(complete_qos2_command(1)).0, STALE);
    assert_eq!(harness.shard.inbox("p").unwrap().inbound_qos2_ids(), [1]);
    assert!(harness.describe_inbox("x").is_empty() && handoff_numbers(&harness).is_empty());
    let unknown = receive_command("unknown", 1, "c", &[(THIS_SHARD.0, &["x"])]);
    assert_eq!(harness.run(shard_command::Kind::ReceiveQos2(unknown)).0, STALE);
}

#[test]
fn handoff_carries_message_expiry() {
    let mut harness = ShardHarness::with_inboxes(&["p"]);
    let receive = ReceiveQos2 { expires_in_ms: Some(30), ..receive_command("p", 1, "a", &[(2, &["y"])]) };
    harness.run(shard_command::Kind::ReceiveQos2(receive));
    assert_eq!(harness.shard.pending_handoffs(0, 1)[0].expires_at, LogTime(harness.now + 30));
}
