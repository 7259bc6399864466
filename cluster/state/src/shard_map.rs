//! Maps client ids, shared subscriptions and retained topics to shards.
//!
//! Keys are hashed into slots, and each shard has one range of them. A split gives the upper part of a range to a new shard.
//! So a shard's first slot never changes, and the number of splits is the map's version.

mod growth;
#[cfg(test)]
mod tests;

use rollcall_schema::ids::{GroupId, Slot};
use rollcall_schema::shard::{InboxTarget, ShardSplit, ShardTargets, WireShardMap};

pub use growth::MAX_SHARD_COUNT;

use crate::page_map::fnv1a;
use crate::shared_group::subscription_of_inbox;
use crate::targets::add_target;

/// The number of slots that keys are hashed into.
pub const SLOT_COUNT: u32 = 4_096;

/// Returns the slot of a key. The result is the same on every node and in every version.
pub fn slot_of(key: &str) -> Slot {
    Slot((fnv1a(key) % u64::from(SLOT_COUNT)) as u32)
}

/// Returns the key of an inbox. The queue and the dead letters of a shared subscription have the same one.
pub fn key_of_inbox(inbox_id: &str) -> &str {
    subscription_of_inbox(inbox_id).unwrap_or(inbox_id)
}

/// A shard with the slots that it has in one version of the map.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardRange {
    pub shard: GroupId,
    pub first_slot: u32,
    /// Exclusive.
    pub end_slot: u32,
}

impl ShardRange {
    pub fn slot_count(self) -> u32 {
        self.end_slot - self.first_slot
    }

    pub fn contains(self, key: &str) -> bool {
        (self.first_slot..self.end_slot).contains(&slot_of(key).0)
    }

    /// Returns this range's part of a limit for all shards.
    pub fn share_of(self, total: u64) -> u64 {
        (u128::from(total) * u128::from(self.slot_count())).div_ceil(SLOT_COUNT.into()) as u64
    }
}

/// The shards of a cluster and their slots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardMap {
    /// The cluster began with this many shards, which had equal ranges.
    pub initial_count: u32,
    /// In the order of their children's ids, which is the order in which they happened.
    pub splits: Vec<ShardSplit>,
}

impl ShardMap {
    pub fn new(initial_count: u32) -> Self {
        ShardMap { initial_count, splits: Vec::new() }
    }

    pub fn from_wire(map: &WireShardMap) -> Self {
        ShardMap { initial_count: map.initial_count, splits: map.splits.clone() }
    }

    /// Returns `None` for a map without splits, which older versions must not see.
    pub fn to_wire(&self) -> Option<WireShardMap> {
        (self.version() > 0).then(|| WireShardMap { initial_count: self.initial_count, splits: self.splits.clone() })
    }

    pub fn version(&self) -> u32 {
        self.splits.len() as u32
    }

    pub fn shard_count(&self) -> u32 {
        self.initial_count + self.version()
    }

    /// Returns the shard of a key, or group 0 if the cluster has no shards.
    pub fn shard_of(&self, key: &str) -> GroupId {
        self.shard_of_slot(slot_of(key))
    }

    pub fn shard_of_inbox(&self, inbox_id: &str) -> GroupId {
        self.shard_of(key_of_inbox(inbox_id))
    }

    pub fn shard_of_slot(&self, slot: Slot) -> GroupId {
        let follow = |shard, split: &ShardSplit| {
            if split.parent() == shard && slot.0 >= split.first_slot { split.child() } else { shard }
        };
        self.splits.iter().fold(self.initial_shard_of(slot), follow)
    }

    /// Returns the shard that had a slot before all splits.
    pub fn initial_shard_of(&self, slot: Slot) -> GroupId {
        GroupId(if self.initial_count == 0 { 0 } else { slot.0 * self.initial_count / SLOT_COUNT + 1 })
    }

    /// Returns the split that has created a shard.
    pub fn origin_of(&self, shard: GroupId) -> Option<&ShardSplit> {
        self.splits.iter().find(|split| split.child() == shard)
    }

    /// Iterates over the splits of a shard that a map of `version` lacks.
    pub fn splits_since(&self, version: u32, shard: GroupId) -> impl Iterator<Item = &ShardSplit> {
        self.splits.iter().skip(version as usize).filter(move |split| split.parent() == shard)
    }

    /// Returns the slots of a shard. An unknown shard has none.
    pub fn range_of(&self, shard: GroupId) -> ShardRange {
        let initial_end = |shard: u32| (shard * SLOT_COUNT).div_ceil(self.initial_count);
        let first_slot = match self.origin_of(shard) {
            Some(split) => split.first_slot,
            None if (1..=self.initial_count).contains(&shard.0) => initial_end(shard.0 - 1),
            None => return ShardRange { shard, first_slot: 0, end_slot: 0 },
        };
        let later_starts = self.splits.iter().map(|split| split.first_slot).filter(|slot| *slot > first_slot);
        let end_slot = later_starts.fold(initial_end(self.initial_shard_of(Slot(first_slot)).0), u32::min);
        ShardRange { shard, first_slot, end_slot }
    }

    /// Iterates over the ranges of all shards, starting with shard 1.
    pub fn ranges(&self) -> impl Iterator<Item = ShardRange> {
        (1..=self.shard_count()).map(|shard| self.range_of(GroupId(shard)))
    }

    /// Returns whether a split may be the next one: its child has the next id, and both shards keep a slot.
    pub fn allows(&self, split: &ShardSplit) -> bool {
        let parent = self.range_of(split.parent());
        split.child == self.shard_count() + 1 && (parent.first_slot + 1..parent.end_slot).contains(&split.first_slot)
    }

    /// Groups targets by their shards.
    pub fn group_targets(&self, targets: impl IntoIterator<Item = InboxTarget>) -> Vec<ShardTargets> {
        let mut grouped = Vec::new();
        for target in targets {
            add_target(&mut grouped, self.shard_of_inbox(&target.client_id), target);
        }
        grouped
    }

    /// Groups targets again that an older map may have grouped.
    pub fn regroup(&self, targets: &[ShardTargets]) -> Vec<ShardTargets> {
        if self.version() == 0 {
            return targets.to_vec();
        }
        self.group_targets(targets.iter().flat_map(|shard| &shard.targets).cloned())
    }
}
