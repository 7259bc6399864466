//! Tests of message expiry and the `SweepExpired` command.

use rollcall_schema::ids::LogTime;
use rollcall_schema::shard::SweepExpired;

use super::*;
use crate::page_map::PAGE_COUNT;

fn sweep_expired_command(client_ids: &[&str]) -> shard_command::Kind {
    let client_ids = client_ids.iter().map(|client_id| client_id.to_string()).collect();
    shard_command::Kind::Sweep(SweepExpired { client_ids, ..SweepExpired::default() })
}

#[test]
fn sweep_removes_expired_messages_from_named_inboxes() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y"]);
    for client_id in ["x", "y"] {
        harness.enqueue_expiring(10, &[client_id], "a");
        harness.enqueue(&[client_id], "b");
        harness.enqueue_expiring(11, &[client_id], "c");
    }
    harness.now += 10;
    assert_eq!(harness.run(sweep_expired_command(&["x", "unknown"])).0, done(1));
    assert_eq!(harness.describe_inbox("x"), ["2:b", "3:c"]);
    assert_eq!(harness.describe_inbox("y").len(), 3);
    assert_eq!(harness.shard.inbox("x").unwrap().dropped_count(), 0, "expiry does not count as a drop");
}

#[test]
fn only_inboxes_with_expired_messages_are_listed() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y", "z"]);
    harness.enqueue_expiring(10, &["x"], "a");
    harness.enqueue(&["y"], "b");
    harness.enqueue_expiring(20, &["z"], "c");
    assert!(harness.shard.inboxes_with_expired(0..PAGE_COUNT, LogTime(harness.now + 9), 10).is_empty());
    assert_eq!(harness.shard.inboxes_with_expired(0..PAGE_COUNT, LogTime(harness.now + 10), 10), ["x"]);
    assert_eq!(harness.shard.inboxes_with_expired(0..PAGE_COUNT, LogTime(harness.now + 20), 1).len(), 1);
    harness.acknowledge("x", &[1], &[], 1);
    assert!(
        harness.shard.inboxes_with_expired(0..PAGE_COUNT, LogTime(harness.now + 10), 10).is_empty(),
        "the message was acknowledged"
    );
}

#[test]
fn entry_does_not_expire_after_pubrec() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue_expiring(10, &["x"], "a");
    harness.acknowledge("x", &[], &[1], 1);
    harness.now += 10;
    assert!(harness.shard.inboxes_with_expired(0..PAGE_COUNT, LogTime(harness.now), 10).is_empty());
    assert_eq!(harness.run(sweep_expired_command(&["x"])).0, done(0));
    assert_eq!(harness.describe_inbox("x"), ["1:-"]);
}

#[test]
fn possibly_sent_message_does_not_expire() {
    // [MQTT-4.3.3-7]
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for payload in ["a", "b", "c"] {
        harness.enqueue_expiring(10, &["x"], payload);
    }
    harness.acknowledge("x", &[], &[], 2);
    harness.now += 10;
    assert_eq!(harness.shard.inboxes_with_expired(0..PAGE_COUNT, LogTime(harness.now), 10), ["x"]);
    assert_eq!(harness.run(sweep_expired_command(&["x"])).0, done(1));
    assert_eq!(harness.describe_inbox("x"), ["1:a", "2:b"]);
    assert!(harness.shard.inboxes_with_expired(0..PAGE_COUNT, LogTime(harness.now), 10).is_empty());
}
