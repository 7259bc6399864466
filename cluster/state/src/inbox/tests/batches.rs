//! Tests of batch numbering, retries and node epochs in a shard.

use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::shard::{DeadlineExceeded, PredecessorRefused, ShardOutcome};

use super::*;
use crate::batch_history::BatchHistory as _;

fn outcome_kinds(outcomes: &[ShardOutcome]) -> Vec<shard_outcome::Kind> {
    outcomes.iter().map(|outcome| outcome.kind.unwrap()).collect()
}

fn enqueue_command(payload: &str) -> shard_command::Kind {
    shard_command::Kind::Enqueue(enqueue(&["x"], payload))
}

#[test]
fn retried_batch_is_idempotent_and_returns_same_outcomes() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let batch = batch(2, Epoch(5), 1, [enqueue_command("a"), open("y", Epoch(1), Epoch(1))]);
    let first = harness.shard.apply(LogIndex(1), LogTime(harness.now), &batch);
    let again = harness.shard.apply(LogIndex(1), LogTime(harness.now), &batch);
    assert_eq!(outcome_kinds(&first.outcomes), [done(1), opened_outcome(false)]);
    assert_eq!(again, ShardEffects { outcomes: first.outcomes.clone(), ..ShardEffects::default() });
    assert_eq!(harness.describe_inbox("x"), ["1:a"]);
    assert_eq!(harness.shard.proposer(2).unwrap().outcomes_of(1), Some(&*first.outcomes));
}

#[test]
fn older_batch_is_ignored_without_outcomes() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.shard.apply(LogIndex(1), LogTime(harness.now), &batch(2, Epoch(1), 10, [enqueue_command("a")]));
    for number in [0, 9] {
        assert_eq!(
            harness.shard.apply(LogIndex(1), LogTime(harness.now), &batch(2, Epoch(1), number, [enqueue_command("b")])),
            ShardEffects::default()
        );
    }
    assert_eq!(harness.describe_inbox("x"), ["1:a"]);
}

#[test]
fn batch_numbers_restart_per_node_epoch_and_older_epoch_is_stale() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.shard.apply(LogIndex(1), LogTime(harness.now), &batch(2, Epoch(1), 7, [enqueue_command("a")]));
    assert_eq!(
        outcome_kinds(
            &harness
                .shard
                .apply(LogIndex(1), LogTime(harness.now), &batch(2, Epoch(2), 1, [enqueue_command("b")]))
                .outcomes
        ),
        [done(1)]
    );
    let late = harness.shard.apply(
        LogIndex(1),
        LogTime(harness.now),
        &batch(2, Epoch(1), 8, [enqueue_command("c"), enqueue_command("d")]),
    );
    assert_eq!(outcome_kinds(&late.outcomes), [STALE, STALE]);
    assert_eq!(harness.describe_inbox("x"), ["1:a", "2:b"]);
    assert_eq!(harness.shard.proposer(2).unwrap().epoch, 2);
}

#[test]
fn batch_numbers_are_per_node() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for node in [2, 3] {
        assert_eq!(
            outcome_kinds(
                &harness
                    .shard
                    .apply(LogIndex(1), LogTime(harness.now), &batch(node, Epoch(1), 1, [enqueue_command("a")]))
                    .outcomes
            ),
            [done(1)]
        );
    }
    assert_eq!(harness.shard.proposer(4), None);
}

#[test]
fn unknown_command_keeps_outcomes_aligned() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let mut batch = batch(2, Epoch(1), 1, [enqueue_command("a"), enqueue_command("b")]);
    batch.commands.insert(1, ShardCommand { kind: None });
    assert_eq!(
        outcome_kinds(&harness.shard.apply(LogIndex(1), LogTime(harness.now), &batch).outcomes),
        [done(1), STALE, done(1)]
    );
}

#[test]
fn log_time_never_decreases() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let ahead = harness.now + 60_000;
    harness.now = ahead;
    harness.enqueue(&["x"], "a");
    harness.now = 1;
    harness.enqueue_expiring(10, &["x"], "b");
    assert_eq!(harness.shard.time(), LogTime(ahead));
    assert_eq!(harness.queued_messages("x")[1].expires_at, LogTime(ahead + 10));
}

/// Applies a batch of node 2 that enqueues `payload`.
fn apply_pipelined(harness: &mut ShardHarness, number: u64, in_flight_before: u32, payload: &str) -> ShardEffects {
    let batch = ShardBatch { in_flight_before, ..batch(2, Epoch(1), number, [enqueue_command(payload)]) };
    harness.shard.apply(LogIndex(number), LogTime(harness.now), &batch)
}

#[test]
fn batch_that_overtakes_its_predecessor_applies_only_when_repeated() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    assert_eq!(apply_pipelined(&mut harness, 2, 1, "b"), ShardEffects { is_early: true, ..ShardEffects::default() });
    for (number, in_flight_before, payload) in [(1, 0, "a"), (2, 1, "b"), (1, 0, "a"), (2, 1, "b")] {
        assert_eq!(
            outcome_kinds(&apply_pipelined(&mut harness, number, in_flight_before, payload).outcomes),
            [done(1)]
        );
    }
    assert_eq!(harness.describe_inbox("x"), ["1:a", "2:b"]);
}

#[test]
fn all_batches_in_flight_behind_a_refused_one_are_refused() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let late = ShardBatch { deadline_ms: 1, ..batch(2, Epoch(1), 1, [enqueue_command("a")]) };
    let outcomes = harness.shard.apply(LogIndex(1), LogTime(harness.now), &late).outcomes;
    assert_eq!(outcome_kinds(&outcomes), [shard_outcome::Kind::DeadlineExceeded(DeadlineExceeded {})]);
    for number in [2, 3] {
        let outcomes = apply_pipelined(&mut harness, number, 1, "b").outcomes;
        assert_eq!(outcome_kinds(&outcomes), [shard_outcome::Kind::PredecessorRefused(PredecessorRefused {})]);
    }
    apply_pipelined(&mut harness, 4, 0, "a");
    apply_pipelined(&mut harness, 5, 1, "b");
    assert_eq!(harness.describe_inbox("x"), ["1:a", "2:b"]);
}
