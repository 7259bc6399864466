//! Decides how many shards a cluster needs, and which to split next.

use std::cmp::Reverse;

use rollcall_schema::shard::ShardSplit;

use super::{ShardMap, ShardRange};

/// No shard is split once there are this many.
pub const MAX_SHARD_COUNT: u32 = 256;
/// A node's share is fair if it is this close to the average. Exactly equal shares could take many more shards, each of
/// which makes the batches smaller.
const FAIR_SHARE_TOLERANCE: f64 = 0.3;
/// Shards count as equal if the largest has at most this many times the slots of the smallest.
const MAX_SIZE_RATIO: f64 = 1.25;

/// A shard with the number of equal parts that it is to become.
struct PlannedParts {
    range: ShardRange,
    count: u32,
}

impl PlannedParts {
    fn slots_each(&self) -> u32 {
        self.range.slot_count() / self.count
    }
}

impl ShardMap {
    /// Returns the lowest number of shards that splits can reach, and that gives each node a fair share.
    pub fn fair_count(&self, nodes: u32, replicas: u32) -> u32 {
        if nodes <= replicas {
            return self.shard_count();
        }
        let is_fair = |count: &u32| {
            let average = f64::from(count * replicas) / f64::from(nodes);
            let max_deviation = (average - average.floor()).max(average.ceil() - average);
            max_deviation <= average * FAIR_SHARE_TOLERANCE && are_equal(&self.plan_parts(*count))
        };
        (self.shard_count()..=MAX_SHARD_COUNT).find(is_fair).unwrap_or(self.shard_count())
    }

    /// Returns the next split on the way to `count` shards that are as equal as possible.
    pub fn next_split(&self, count: u32) -> Option<ShardSplit> {
        let parts = self.plan_parts(count).into_iter().find(|parts| parts.count > 1)?;
        let moved_slots = parts.range.slot_count() * (parts.count / 2) / parts.count;
        let first_slot = parts.range.end_slot - moved_slots;
        Some(ShardSplit { parent: parts.range.shard.0, child: self.shard_count() + 1, first_slot })
    }

    /// Returns the size of each shard as a multiple of the smallest, rounded.
    pub fn weights(&self) -> Vec<usize> {
        let smallest = self.ranges().map(ShardRange::slot_count).min().unwrap_or(1).max(1);
        self.ranges().map(|range| ((range.slot_count() + smallest / 2) / smallest) as usize).collect()
    }

    /// Distributes `count` parts, giving each further one to the shard whose parts are largest.
    fn plan_parts(&self, count: u32) -> Vec<PlannedParts> {
        let mut planned: Vec<_> = self.ranges().map(|range| PlannedParts { range, count: 1 }).collect();
        for _ in self.shard_count()..count.min(MAX_SHARD_COUNT) {
            if let Some(largest) = planned.iter_mut().min_by_key(|parts| Reverse(parts.slots_each())) {
                largest.count += 1;
            }
        }
        planned
    }
}

fn are_equal(planned: &[PlannedParts]) -> bool {
    let smallest = planned.iter().map(PlannedParts::slots_each).min().unwrap_or(0);
    planned.iter().all(|parts| f64::from(parts.slots_each()) <= f64::from(smallest) * MAX_SIZE_RATIO)
}
