//! Changes the number of shards and replicas of a running cluster.
//!
//! The roster only decides a split. The parent [carries it out](crate::inbox::ChildShard) when a batch brings it the new map.

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::roster::{
    RecordShardBalance, ResizeShards, ShardFounders, ShardPlacement, SplitShard, roster_outcome,
};
use rollcall_schema::shard::ShardSplit;

use super::effects::{RosterEffects, done, stale, unknown_command};
use super::level::SHARD_SPLITS;
use super::{DiskCapacity, Roster, plan_placements_in_zones};

/// The `ResizeShards.count` that lets the number of shards follow the number of nodes.
pub const AUTOMATIC_SHARD_COUNT: u32 = 0;

impl Roster {
    pub(super) fn resize_shards(&mut self, resize: &ResizeShards) -> roster_outcome::Kind {
        if self.level() < SHARD_SPLITS {
            return unknown_command();
        }
        self.requested_shard_count = resize.count.or(self.requested_shard_count);
        if resize.count == Some(AUTOMATIC_SHARD_COUNT) {
            self.balanced_nodes = 0;
        }
        self.replicas = resize.replicas.unwrap_or(self.replicas);
        done()
    }

    pub(super) fn record_shard_balance(&mut self, record: &RecordShardBalance) -> roster_outcome::Kind {
        if self.level() < SHARD_SPLITS {
            return unknown_command();
        }
        self.requested_shard_count.get_or_insert(record.default_count);
        self.balanced_nodes = self.balanced_nodes.max(record.balanced_nodes);
        done()
    }

    /// Returns what the planner has yet to record, if anything.
    pub fn unrecorded_shard_balance(&self, is_automatic_by_default: bool) -> Option<RecordShardBalance> {
        let nodes = self.staying_nodes().len() as u32;
        let is_newly_balanced = nodes > self.balanced_nodes.max(self.replicas)
            && self.splits_automatically(is_automatic_by_default)
            && self.target_shard_count(is_automatic_by_default) == self.shard_count();
        let record = RecordShardBalance {
            default_count: if is_automatic_by_default { AUTOMATIC_SHARD_COUNT } else { self.shard_count() },
            balanced_nodes: if is_newly_balanced { nodes } else { 0 },
        };
        (self.level() >= SHARD_SPLITS && (is_newly_balanced || self.requested_shard_count.is_none())).then_some(record)
    }

    pub(super) fn split_shard(&mut self, command: &SplitShard, effects: &mut RosterEffects) -> roster_outcome::Kind {
        if self.level() < SHARD_SPLITS {
            return unknown_command();
        }
        let Some(split) = command.split.filter(|split| self.shard_map.allows(split)) else { return stale() };
        let voters = &command.voters;
        if !self.placement(split.parent()).is_some_and(|parent| parent.formed && parent.members == *voters) {
            return stale();
        }
        self.shard_map.splits.push(split);
        // The child counts as formed, so that no node initializes an empty group for it.
        self.placements.push(ShardPlacement { shard: split.child, members: voters.clone(), formed: true });
        self.founders.push(ShardFounders { shard: split.child, voters: voters.clone(), remaining: voters.clone() });
        self.announce_new_map(effects);
        done()
    }

    /// Takes over the splits that the survivors of a recovery know. The recovery has created the children that were missing.
    pub(super) fn recover_splits(&mut self, splits: &[ShardSplit], effects: &mut RosterEffects) {
        self.founders.clear();
        if splits.is_empty() {
            return;
        }
        self.shard_map.splits = splits.to_vec();
        self.placements.truncate(self.shard_map.initial_count as usize);
        self.placements.extend(splits.iter().map(|split| ShardPlacement { shard: split.child, ..Default::default() }));
        self.announce_new_map(effects);
    }

    fn announce_new_map(&mut self, effects: &mut RosterEffects) {
        self.update_shards_of_queues(effects);
        effects.placements_changed = true;
        effects.shard_map_changed = true;
    }

    pub(super) fn remove_departed_founders(&mut self, placement: &ShardPlacement) {
        for founders in self.founders.iter_mut().filter(|founders| founders.shard == placement.shard) {
            founders.remaining.retain(|node| placement.members.contains(node));
        }
        self.founders.retain(|founders| !founders.remaining.is_empty());
    }

    /// Returns the first voters of each shard that a split has created, as long as one of them has never left it.
    pub fn founders(&self) -> &[ShardFounders] {
        &self.founders
    }

    /// Returns the first voters of a shard that a split has created, if `node` is one and has never left it.
    pub fn founders_with(&self, shard: GroupId, node: NodeId) -> Option<&ShardFounders> {
        self.founders.iter().find(|founders| founders.shard == shard.0 && founders.remaining.contains(&node.0))
    }

    /// Returns whether the number of shards follows the number of nodes. `by_default` applies until the choice is in the log.
    pub fn splits_automatically(&self, by_default: bool) -> bool {
        self.requested_shard_count.map_or(by_default, |count| count == AUTOMATIC_SHARD_COUNT)
    }

    /// Returns the number of shards that the cluster should have.
    pub fn target_shard_count(&self, is_automatic_by_default: bool) -> u32 {
        let nodes = self.staying_nodes().len() as u32;
        // A split cannot be undone, so a cluster that shrinks gets none.
        if self.splits_automatically(is_automatic_by_default) && nodes > self.balanced_nodes {
            self.shard_map.fair_count(nodes, self.replicas)
        } else {
            self.requested_shard_count.unwrap_or(0).max(self.shard_count())
        }
    }

    /// Returns a zone that would hold a majority of a shard with this many replicas, however well they are spread.
    pub fn zone_with_majority_of(&self, replicas: u32) -> Option<String> {
        let zones = self.zones();
        let capacity = DiskCapacity::default();
        let best =
            plan_placements_in_zones(&self.staying_nodes(), &[], &zones, &capacity, &[1], replicas, &[]).pop()?;
        let members: Vec<NodeId> = best.members().collect();
        zones.names().into_iter().find(|zone| zones.majority_depends_on(&members, zone)).map(str::to_owned)
    }
}
