//! Tests of storing, saving, evicting and freeing message bodies.

use rollcall_schema::ids::Epoch;

use super::*;

fn unsaved_ids(harness: &ShardHarness, bytes: u64) -> Vec<u64> {
    harness.shard.bodies().oldest_unsaved(bytes).iter().map(|(id, _)| *id).collect()
}

#[test]
fn oldest_bodies_are_saved_first_and_stay_in_memory_until_evicted() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for _ in 0..4 {
        harness.enqueue(&["x"], "0123456789");
    }
    let size = harness.shard.body_bytes() / 4;
    assert_eq!(unsaved_ids(&harness, size + 1), [1, 2]);
    assert_eq!(unsaved_ids(&harness, 1), [1], "bodies are returned again until marked as saved");
    assert!(unsaved_ids(&harness, 0).is_empty());
    harness.shard.bodies_mut().mark_saved(3);
    assert_eq!(unsaved_ids(&harness, u64::MAX), [3, 4]);
    let memory_bytes = harness.shard.bodies().memory_totals().memory_bytes();
    assert_eq!(harness.shard.bodies_mut().evict(memory_bytes), 0);
    assert_eq!(harness.shard.bodies_mut().evict(memory_bytes - 1), 1);
    assert_eq!(harness.describe_inbox("x"), ["1:spilled 1", "2:0123456789", "3:0123456789", "4:0123456789"]);
    assert_eq!(harness.shard.bodies_mut().evict(0), 1, "unsaved bodies have no other copy to read");
    assert_eq!(harness.describe_inbox("x"), ["1:spilled 1", "2:spilled 2", "3:0123456789", "4:0123456789"]);
    harness.shard.check_invariants();
}

#[test]
fn saved_body_is_freed_after_last_reference() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y"]);
    harness.enqueue(&["x", "y"], "a");
    harness.enqueue(&["x"], "b");
    harness.shard.bodies_mut().mark_saved(2);
    harness.acknowledge("x", &[1, 2], &[], 2);
    assert_eq!([1, 2].map(|id| harness.shard.bodies().contains(id)), [true, false]);
    harness.acknowledge("y", &[1], &[], 1);
    assert_eq!(harness.shard.bodies().totals(), BodyTotals::default());
}

#[test]
fn body_may_be_freed_while_it_is_being_saved() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue(&["x"], "a");
    harness.enqueue(&["x"], "b");
    harness.acknowledge("x", &[1], &[], 1);
    harness.shard.bodies_mut().mark_saved(3);
    assert_eq!(harness.shard.bodies().unsaved_totals(), BodyTotals::default());
    harness.shard.check_invariants();
}

#[test]
fn clone_can_drop_its_saved_bodies_without_affecting_the_original() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for number in 0..300 {
        harness.enqueue(&["x"], &number.to_string());
    }
    harness.shard.bodies_mut().mark_saved(201);
    let mut clone = harness.shard.clone();
    clone.bodies_mut().evict_all_saved();
    assert_eq!([&clone, &harness.shard].map(|shard| shard.bodies().memory_totals().count), [100, 300]);
    clone.check_invariants();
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
