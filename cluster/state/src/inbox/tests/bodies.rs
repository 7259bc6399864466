//! Tests of storing, spilling and freeing message bodies.

use rollcall_schema::ids::Epoch;

use super::*;

fn body_ids(chosen: &[(u64, Bytes)]) -> Vec<u64> {
    chosen.iter().map(|(id, _)| *id).collect()
}

#[test]
fn oldest_bodies_are_spilled_first() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for _ in 0..4 {
        harness.enqueue(&["x"], "0123456789");
    }
    let size = harness.shard.body_memory_bytes() / 4;
    let chosen = harness.shard.spill_candidates(size + 1);
    assert_eq!(body_ids(&chosen), [1, 2]);
    assert_eq!(body_ids(&harness.shard.spill_candidates(1)), [1], "bodies are returned again until marked as spilled");
    assert!(harness.shard.spill_candidates(0).is_empty());
    assert!(harness.shard.mark_spilled(&body_ids(&chosen)).is_empty());
    harness.shard.check_invariants();
    assert_eq!(harness.shard.body_memory_bytes(), 2 * size);
    assert_eq!(harness.describe_inbox("x"), ["1:spilled 1", "2:spilled 2", "3:0123456789", "4:0123456789"]);
    assert_eq!(body_ids(&harness.shard.spill_candidates(u64::MAX)), [3, 4]);
}

#[test]
fn out_of_order_spill_does_not_skip_older_bodies() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for _ in 0..4 {
        harness.enqueue(&["x"], "m");
    }
    harness.shard.mark_spilled(&[2, 4]);
    assert_eq!(body_ids(&harness.shard.spill_candidates(u64::MAX)), [1, 3]);
    harness.shard.mark_spilled(&[1, 3]);
    harness.enqueue(&["x"], "m");
    assert_eq!(body_ids(&harness.shard.spill_candidates(u64::MAX)), [5]);
}

#[test]
fn spilled_body_is_reported_freed_after_last_reference() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y"]);
    harness.enqueue(&["x", "y"], "a");
    harness.enqueue(&["x"], "b");
    harness.shard.mark_spilled(&[1]);
    let freed_by_ack = |harness: &mut ShardHarness, client_id, positions: &[u64]| {
        let acknowledge = Acknowledge { completed: positions.into(), ..ack_command(client_id, Epoch(1), Epoch(1)) };
        harness.run(shard_command::Kind::Acknowledge(acknowledge)).1.freed_spilled_bodies
    };
    assert!(
        freed_by_ack(&mut harness, "x", &[1, 2]).is_empty(),
        "y still refers to body 1, and body 2 was never spilled"
    );
    assert_eq!(freed_by_ack(&mut harness, "y", &[1]), [1]);
}

#[test]
fn body_freed_during_spill_is_returned() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue(&["x"], "a");
    harness.enqueue(&["x"], "b");
    let chosen = harness.shard.spill_candidates(u64::MAX);
    harness.acknowledge("x", &[1], &[], 1);
    assert_eq!(harness.shard.mark_spilled(&body_ids(&chosen)), [1]);
}

#[test]
fn body_does_not_keep_log_entry_alive() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let entry = Bytes::from(vec![b'e'; 100_000]);
    let enqueue = Enqueue { message: entry.slice(10..20), ..enqueue(&["x"], "") };
    harness.run(shard_command::Kind::Enqueue(enqueue));
    assert!(entry.is_unique());
}

#[test]
fn clone_keeps_bodies_that_original_frees() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for number in 0..300 {
        harness.enqueue(&["x"], &number.to_string());
    }
    let snapshot = harness.shard.clone();
    harness.acknowledge("x", &(1..=300).collect::<Vec<_>>(), &[], 300);
    assert_eq!((harness.shard.body_count(), snapshot.body_count()), (0, 300));
    snapshot.check_invariants();
    assert_eq!(snapshot.read_inbox("x", Epoch(1), 299, 10).len(), 1);
}
