//! Tests when a shard replica spills message bodies, and when it can be read.

use rollcall_schema::message::WireMessage;
use rollcall_schema::shard::{SetRetained, ShardCommand, shard_command};
use tempfile::TempDir;

use super::*;
use crate::testing::spill::open_spill_manager;

struct NoListener;

impl BatchListener for NoListener {
    fn on_batch_applied(&self, _: NodeEpoch, _: u64, _: LogIndex, _: &[ShardOutcome], _: &[RetainPredecessor]) {}

    fn on_undelivered(&self, _: NodeId, _: NodeEpoch, _: &ShardEffects) {}
}

fn replica_with_budget(dir: &TempDir, budget_bytes: u64) -> Arc<ShardReplica> {
    let spill = open_spill_manager(dir.path());
    ShardReplica::new(GroupId(1), NodeId(1), Arc::new(NoListener), spill, budget_bytes, Arc::default())
}

/// Returns a batch that retains `count` messages of about 250 bytes.
fn retain_batch(number: u64, count: usize) -> ShardBatch {
    let command = |index| {
        let topic = format!("t/{number}/{index}").into();
        let message = WireMessage { topic, payload: vec![0; 240].into(), ..WireMessage::default() };
        let retain = SetRetained { message: message.encode_to_vec().into(), ..SetRetained::default() };
        ShardCommand { kind: Some(shard_command::Kind::Retain(retain)) }
    };
    let commands = (0..count).map(command).collect();
    ShardBatch { node: 2, node_epoch: 1, number, commands, ..ShardBatch::default() }
}

/// Returns a shard with about a megabyte of bodies in memory.
fn full_shard() -> Shard {
    let mut shard = Shard::new(GroupId(1));
    shard.apply(LogTime(1), &retain_batch(1, 4_000));
    shard
}

#[test]
fn restored_shard_is_within_its_budget_including_its_index() {
    let shard = full_shard();
    let budget_bytes = shard.body_memory_bytes() + shard.index_memory_bytes() / 2;
    let mut snapshot = Vec::new();
    shard.write_to(&mut snapshot, &|_| Err(io::ErrorKind::NotFound.into())).unwrap();
    let dir = TempDir::new().unwrap();
    let replica = replica_with_budget(&dir, budget_bytes);
    replica.restore(&mut snapshot.as_slice(), LogIndex(1)).unwrap();
    let restored = replica.shard();
    assert!(restored.body_memory_bytes() + restored.index_memory_bytes() <= budget_bytes);
    assert_eq!(restored.body_bytes(), shard.body_bytes());
}

#[test]
fn snapshot_uses_only_the_memory_that_the_replaced_state_leaves() {
    let shard = full_shard();
    let budget_bytes = shard.body_memory_bytes() * 3 / 2;
    let mut snapshot = Vec::new();
    shard.write_to(&mut snapshot, &|_| Err(io::ErrorKind::NotFound.into())).unwrap();
    let dir = TempDir::new().unwrap();
    let replica = replica_with_budget(&dir, budget_bytes);
    *replica.shard.write() = shard.clone();
    replica.restore(&mut snapshot.as_slice(), LogIndex(1)).unwrap();
    assert!(replica.shard().body_memory_bytes() + shard.body_memory_bytes() <= budget_bytes);
}

#[test]
fn shard_far_over_its_budget_spills_in_bounded_steps() {
    const BUDGET_BYTES: u64 = 64 << 10;
    let dir = TempDir::new().unwrap();
    let replica = replica_with_budget(&dir, BUDGET_BYTES);
    // As after a full disk.
    *replica.shard.write() = full_shard();
    for number in 2..=6 {
        let before = replica.shard().body_memory_bytes();
        replica.apply(LogIndex(number), LogTime(1), &retain_batch(number, 1).encode_to_vec().into()).unwrap();
        let spilled_bytes = before.saturating_sub(replica.shard().body_memory_bytes());
        assert!(spilled_bytes <= MAX_EXTRA_SPILL_BYTES + 1_000, "{spilled_bytes}");
    }
    assert!(replica.shard().body_memory_bytes() <= BUDGET_BYTES);
}

#[tokio::test]
async fn batch_is_readable_as_soon_as_its_proposer_has_the_outcome() {
    let dir = TempDir::new().unwrap();
    let replica = replica_with_budget(&dir, 1 << 20);
    replica.apply(LogIndex(1), LogTime(1), &retain_batch(1, 1).encode_to_vec().into()).unwrap();
    assert!(replica.wait_until_readable(LogIndex(1)).await);
    assert!(!replica.wait_until_readable(LogIndex(2)).await, "no leader has been heard");
}
