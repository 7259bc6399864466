//! Checks on the nodes' disks that no snapshot of a parent passes a split before a majority has stored the child, and a
//! node has seen it commit an entry.
//!
//! A crash would show such a snapshot only if it hit all replicas within milliseconds. This check sees it at every split.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rollcall_chaos::history::RunRecorder;
use tokio::time::sleep;

use super::GROWTH_STEPS;
use crate::logs;

/// Its fields are the parent, the child and the index of the split.
const DIVISION_MESSAGE: &str = "divided shard replica";
/// Its fields are the parent and the child.
const COMPLETION_MESSAGE: &str = "completed split of shard replica";
/// Its fields begin with the shard and the index.
const INSTALLATION_MESSAGE: &str = "installed snapshot from leader \"shard-";
/// One step of the simulation.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A shard has at least this many replicas, if there are enough nodes.
const MIN_REPLICAS: usize = 3;

static CHECKED_COUNT: AtomicU64 = AtomicU64::new(0);

/// A split that some node has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AppliedSplit {
    parent: u64,
    child: u64,
    /// Of its entry in the parent's log.
    index: u64,
}

/// Returns each split with each node that has applied it.
fn applied_splits() -> BTreeSet<(AppliedSplit, usize)> {
    let parse = |(node, numbers): (usize, Vec<u64>)| {
        let [parent, child, index] = numbers[..] else { panic!("unexpected fields of a split: {numbers:?}") };
        (AppliedSplit { parent, child, index }, node)
    };
    logs::numbers_in_lines(DIVISION_MESSAGE).into_iter().map(parse).collect()
}

/// Watches each split from its first division until the child is durable, for ever.
pub async fn check_each_split(data_dirs: Vec<PathBuf>, recorder: Arc<RunRecorder>) {
    let mut checked = BTreeSet::new();
    loop {
        let Some((split, _)) = applied_splits().into_iter().find(|(split, _)| !checked.contains(split)) else {
            logs::wait_for_line(DIVISION_MESSAGE).await;
            continue;
        };
        checked.insert(split);
        if let Some(node) = find_early_snapshot(&data_dirs, split).await {
            recorder.record_finding(format!(
                "P8: a snapshot on node-{node} has passed {split:?} before the child is durable"
            ));
        }
        CHECKED_COUNT.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits until the child is durable. Returns a node whose snapshot of the parent has passed the split before that.
async fn find_early_snapshot(data_dirs: &[PathBuf], split: AppliedSplit) -> Option<usize> {
    let majority = data_dirs.len().min(MIN_REPLICAS) / 2 + 1;
    let stored_count = || data_dirs.iter().filter(|dir| snapshot_index(dir, split.child).is_some()).count();
    let is_completed = || logs::numbers_in_lines(COMPLETION_MESSAGE).iter().any(|(_, shards)| shards[1] == split.child);
    while !is_completed() || stored_count() < majority {
        let early = data_dirs.iter().position(|dir| snapshot_index(dir, split.parent) >= Some(split.index));
        if early.is_some() {
            return early;
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

/// Returns the index of a shard's newest snapshot. Opening the store would delete the files that its node is writing.
fn snapshot_index(data_dir: &Path, shard: u64) -> Option<u64> {
    let prefix = format!("{shard}-");
    let names = fs::read_dir(data_dir.join("snapshots")).ok()?.flatten().map(|entry| entry.file_name());
    names.filter_map(|name| name.to_str()?.strip_prefix(&prefix)?.strip_suffix(".snapshot")?.parse().ok()).max()
}

pub fn checked_count() -> u64 {
    CHECKED_COUNT.load(Ordering::Relaxed)
}

/// Returns how often a node has got a parent's state after a split from a snapshot, and has never applied that split.
///
/// A replica that is added later looks the same, so a run that adds any counts none.
pub fn skipped_split_count() -> u64 {
    if logs::count(GROWTH_STEPS[0]) > 0 {
        return 0;
    }
    let applied = applied_splits();
    let mut skipped = BTreeSet::new();
    for (node, numbers) in logs::numbers_in_lines(INSTALLATION_MESSAGE) {
        let passed = applied.iter().filter(|(split, _)| split.parent == numbers[0] && split.index <= numbers[1]);
        skipped.extend(passed.map(|(split, _)| (*split, node)));
    }
    skipped.difference(&applied).count() as u64
}
