//! Tests of the `Acknowledge` command.

use rollcall_schema::ids::Epoch;

use super::*;

#[test]
fn ack_removes_any_position_and_positions_are_not_reused() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for payload in ["a", "b", "c", "d"] {
        harness.enqueue(&["x"], payload);
    }
    assert_eq!(harness.acknowledge("x", &[2, 4, 99], &[], 4), done(0));
    assert_eq!(harness.describe_inbox("x"), ["1:a", "3:c"]);
    harness.enqueue(&["x"], "e");
    assert_eq!(harness.describe_inbox("x"), ["1:a", "3:c", "5:e"]);
    assert_eq!(harness.shard.body_count(), 3);
}

#[test]
fn pubrec_frees_body_and_keeps_entry_until_pubcomp() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue(&["x"], "a");
    harness.acknowledge("x", &[], &[1], 1);
    let waiting = &harness.queued_messages("x")[0];
    assert!(waiting.entry.pubrec_received && waiting.body.is_none());
    assert_eq!((harness.shard.body_count(), harness.shard.inbox("x").unwrap().bytes()), (0, 0));
    harness.acknowledge("x", &[], &[1], 1);
    harness.acknowledge("x", &[1], &[], 1);
    assert!(harness.describe_inbox("x").is_empty());
}

#[test]
fn pubrec_is_ignored_below_qos_2() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let targets = vec![InboxTarget { qos: 1, ..target("x") }];
    harness.run(shard_command::Kind::Enqueue(Enqueue { targets, ..enqueue(&[], "a") }));
    harness.acknowledge("x", &[], &[1, 7], 1);
    assert_eq!(harness.describe_inbox("x"), ["1:a"]);
}

#[test]
fn sent_position_and_event_cursor_never_decrease() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for payload in ["a", "b", "c"] {
        harness.enqueue(&["x"], payload);
    }
    let mut ack = |sent_up_to, events_acked_up_to| {
        let acknowledge = Acknowledge { sent_up_to, events_acked_up_to, ..ack_command("x", Epoch(1), Epoch(1)) };
        harness.run(shard_command::Kind::Acknowledge(acknowledge));
        let inbox = harness.shard.inbox("x").unwrap();
        (inbox.sent_up_to(), inbox.events_acked_up_to())
    };
    assert_eq!(ack(2, None), (2, None));
    assert_eq!(ack(1, Some(50)), (2, Some(50)));
    assert_eq!(ack(0, Some(49)), (2, Some(50)));
    assert_eq!(ack(99, None), (3, Some(50)), "the sent position is capped at the last message");
}

#[test]
fn ack_from_other_connection_is_stale() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue(&["x"], "a");
    harness.run(open("x", Epoch(1), Epoch(3)));
    for (client_id, incarnation, epoch) in [("x", 1, 1), ("x", 1, 4), ("x", 2, 3), ("unknown", 1, 3)] {
        let acknowledge =
            Acknowledge { completed: vec![1], ..ack_command(client_id, Epoch(incarnation), Epoch(epoch)) };
        assert_eq!(harness.run(shard_command::Kind::Acknowledge(acknowledge)).0, STALE);
    }
    assert_eq!(harness.describe_inbox("x"), ["1:a"]);
    let acknowledge = Acknowledge { completed: vec![1], ..ack_command("x", Epoch(1), Epoch(3)) };
    assert_eq!(harness.run(shard_command::Kind::Acknowledge(acknowledge)).0, done(0));
    assert!(harness.describe_inbox("x").is_empty());
}
