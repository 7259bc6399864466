//! A property test that compares the shard with a naive model under random commands.

mod naive;
mod strategies;

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;

use super::round_trip::{assert_survives_transfer, round_trip, snapshot_bytes};
use super::*;
use naive::NaiveShard;
use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::shard::ShardOutcome;
use strategies::{CLIENT_IDS, FILTERS, ModelStep, any_step, to_command};

/// A replica of the shard, with a map as its files.
struct TestReplica {
    shard: Shard,
    disk: BTreeMap<u64, Bytes>,
}

impl TestReplica {
    /// Reads a snapshot under a memory limit that forces spilling.
    fn from_snapshot(snapshot: &[u8]) -> TestReplica {
        const MAX_MEMORY_BYTES: u64 = 200;
        let mut disk = BTreeMap::new();
        let mut spill = |bodies: &[(u64, Bytes)]| {
            disk.extend(bodies.iter().cloned());
            true
        };
        let shard = Shard::read_spilling(&mut &*snapshot, MAX_MEMORY_BYTES, &mut spill).unwrap();
        assert!(shard.bodies().memory_totals().memory_bytes() <= MAX_MEMORY_BYTES);
        TestReplica { shard, disk }
    }

    fn apply(&mut self, now: u64, batch: &ShardBatch) -> ShardEffects {
        self.shard.apply(LogIndex(1), LogTime(now), batch)
    }

    /// Saves about `bytes` of bodies, and leaves about as much in memory.
    fn spill(&mut self, bytes: u64) {
        let bodies = self.shard.bodies_mut();
        let chosen = bodies.oldest_unsaved(bytes);
        bodies.mark_saved(chosen.last().map_or(0, |(id, _)| id + 1));
        bodies.evict(bytes);
        self.disk.extend(chosen);
    }

    fn to_snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.shard.write_to(&mut bytes, &|id| Ok(self.disk[&id].clone())).unwrap();
        bytes
    }
}

/// Numbers the batches of several nodes, and keeps the resulting log.
#[derive(Default)]
struct LogBuilder {
    now: u64,
    epochs: BTreeMap<u64, u64>,
    numbers: BTreeMap<u64, u64>,
    /// Each batch with its outcomes.
    log: Vec<(ShardBatch, Vec<ShardOutcome>)>,
}

impl LogBuilder {
    fn next_batch(&mut self, node: u64, kinds: Vec<shard_command::Kind>) -> ShardBatch {
        let number = self.numbers.entry(node).or_default();
        *number += 1;
        batch(node, Epoch(*self.epochs.entry(node).or_insert(1)), *number, kinds)
    }

    fn next_epoch(&mut self, node: u64) {
        *self.epochs.entry(node).or_insert(1) += 1;
        self.numbers.insert(node, 0);
    }
}

fn assert_matches_model(shard: &Shard, naive: &NaiveShard) {
    for id in CLIENT_IDS {
        assert_eq!(
            naive::describe_real_inbox(shard, id),
            naive.inboxes.get(id).map(|inbox| inbox.describe(naive.time)),
            "{id}"
        );
    }
    assert_eq!(shard.inbox_count(), naive.inboxes.len());
    for filter in FILTERS {
        let page = shard.find_retained(filter, None, 100, None, shard.time());
        let found: Vec<_> =
            page.items.iter().map(|item| (item.topic.to_string(), describe_body(Some(&item.body)))).collect();
        assert_eq!(found, naive.retained(filter), "{filter}");
    }
    let handoffs: Vec<_> = shard.pending_handoffs(0, 1000).iter().map(naive::summarize_handoff).collect();
    assert_eq!(handoffs, naive.handoffs);
    let marks: BTreeSet<_> = shard.origins(None).map(|(source, mark)| naive::origin_mark_tuple(source, mark)).collect();
    assert_eq!(marks, naive.marks());
}

/// Returns the effects of retrying an earlier batch: no changes, and outcomes only if it is stale or the node's last.
fn expected_retry_effects(shard: &Shard, batch: &ShardBatch, outcomes: &[ShardOutcome]) -> ShardEffects {
    let proposer = shard.proposer(batch.node).unwrap();
    let outcomes = match (batch.node_epoch < proposer.epoch, batch.number < proposer.last_batch_number) {
        (true, _) => vec![ShardOutcome { kind: Some(STALE) }; batch.commands.len()],
        (false, true) => Vec::new(),
        (false, false) => outcomes.to_vec(),
    };
    ShardEffects { outcomes, ..ShardEffects::default() }
}

/// Applies the steps to the model and to three replicas: one in memory, one that spills, and one restored from a
/// snapshot halfway.
fn check_steps_against_model(steps: &[ModelStep]) {
    let mut plain = TestReplica { shard: Shard::new(THIS_SHARD), disk: BTreeMap::new() };
    let mut spilling = TestReplica { shard: Shard::new(THIS_SHARD), disk: BTreeMap::new() };
    let mut copy = None;
    let mut naive = NaiveShard::new(1_000);
    let mut log_builder = LogBuilder { now: 1_000, ..LogBuilder::default() };
    for (at, step) in steps.iter().enumerate() {
        if at == steps.len() / 2 {
            copy = Some(TestReplica::from_snapshot(&spilling.to_snapshot()));
        }
        match step {
            ModelStep::Wait { millis } => log_builder.now += millis,
            ModelStep::NextEpoch { node } => log_builder.next_epoch(*node),
            ModelStep::Spill { bytes } => spilling.spill(*bytes),
            ModelStep::Retry { back } => {
                let Some((batch, outcomes)) = log_builder.log.iter().rev().nth(*back) else { continue };
                let expected = expected_retry_effects(&plain.shard, batch, outcomes);
                for replica in [Some(&mut plain), Some(&mut spilling), copy.as_mut()].into_iter().flatten() {
                    assert_eq!(replica.apply(log_builder.now, batch), expected);
                }
                naive.apply(log_builder.now, &[]);
            }
            ModelStep::Batch { node, actions } => {
                let kinds: Vec<_> = actions.iter().map(|action| to_command(&naive, action)).collect();
                let expected = naive.apply(log_builder.now, &kinds);
                let batch = log_builder.next_batch(*node, kinds);
                let effects = plain.apply(log_builder.now, &batch);
                log_builder.log.push((batch.clone(), effects.outcomes.clone()));
                expected.assert_matches(&effects);
                assert_matches_model(&plain.shard, &naive);
                for other in [Some(&mut spilling), copy.as_mut()].into_iter().flatten() {
                    assert_eq!(other.apply(log_builder.now, &batch), effects);
                }
            }
        }
        plain.shard.check_invariants();
    }
    spilling.shard.check_invariants();
    let expected = snapshot_bytes(&plain.shard);
    assert!(expected == spilling.to_snapshot(), "spilling changed the snapshot");
    assert!(copy.is_none_or(|copy| copy.to_snapshot() == expected), "the restored replica diverged");
    assert!(snapshot_bytes(&round_trip(&plain.shard)) == expected);
    assert_survives_transfer(&plain.shard);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn shard_matches_naive_model(steps in vec(any_step(), 1..80)) {
        check_steps_against_model(&steps);
    }
}
