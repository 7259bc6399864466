//! The queries with which the roster's leader decides about shards and replicas.

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::roster::{NodeRecord, RecordShardBalance, ShardPlacement};

use super::{AUTOMATIC_SHARD_COUNT, ShardTable};
use crate::roster::capacity::{DiskCapacity, ReplicaFit};
use crate::roster::nodes::NodeTable;
use crate::roster::plan::plan_placements_in_zones;

/// The shards together with the nodes that can hold them.
#[derive(Debug, Clone, Copy)]
pub struct ShardPlanner<'a> {
    pub(in crate::roster) shards: &'a ShardTable,
    pub(in crate::roster) nodes: &'a NodeTable,
}

impl ShardPlanner<'_> {
    /// Returns the [next step](plan_placements_in_zones) towards an even spread over `nodes`.
    pub fn next_placements(&self, nodes: &[NodeId], capacity: &DiskCapacity) -> Vec<ShardPlacement> {
        let down: Vec<NodeId> =
            self.nodes.iter().map(NodeRecord::id).filter(|node| self.nodes.is_down(*node)).collect();
        let weights = self.shards.map.weights();
        plan_placements_in_zones(
            nodes,
            &down,
            &self.nodes.zones(),
            capacity,
            &weights,
            self.shards.replicas,
            &self.shards.placements,
        )
    }

    /// Returns the shards that need another replica, for which none of the nodes that could take it has room.
    pub fn shards_without_room(&self, capacity: &DiskCapacity) -> Vec<GroupId> {
        let staying = self.nodes.staying();
        let lacks_room = |placement: &&ShardPlacement| {
            let replicas = staying.iter().filter(|node| placement.is_on(**node)).count();
            let candidates = staying.iter().filter(|node| !placement.is_on(**node) && !self.nodes.is_down(**node));
            let best_fit = candidates.map(|node| capacity.fit(placement.shard(), *node)).min();
            placement.formed && replicas < self.shards.replicas as usize && best_fit == Some(ReplicaFit::TooLarge)
        };
        self.shards.placements.iter().filter(lacks_room).map(ShardPlacement::shard).collect()
    }

    /// Returns what the planner has yet to record, if anything.
    pub fn unrecorded_balance(&self, is_automatic_by_default: bool) -> Option<RecordShardBalance> {
        let nodes = self.nodes.staying().len() as u32;
        let is_newly_balanced = nodes > self.shards.balanced_nodes.max(self.shards.replicas)
            && self.shards.splits_automatically(is_automatic_by_default)
            && self.target_count(is_automatic_by_default) == self.shards.count();
        let record = RecordShardBalance {
            default_count: if is_automatic_by_default { AUTOMATIC_SHARD_COUNT } else { self.shards.count() },
            balanced_nodes: if is_newly_balanced { nodes } else { 0 },
        };
        (is_newly_balanced || self.shards.requested_count.is_none()).then_some(record)
    }

    /// Returns the number of shards that the cluster should have.
    pub fn target_count(&self, is_automatic_by_default: bool) -> u32 {
        let nodes = self.nodes.staying().len() as u32;
        // A split cannot be undone, so a cluster that shrinks gets none.
        if self.shards.splits_automatically(is_automatic_by_default) && nodes > self.shards.balanced_nodes {
            self.shards.map.fair_count(nodes, self.shards.replicas)
        } else {
            self.shards.requested_count.unwrap_or(0).max(self.shards.count())
        }
    }

    /// Returns a zone that would hold a majority of a shard with this many replicas, however well they are spread.
    pub fn zone_with_majority_of(&self, replicas: u32) -> Option<String> {
        let zones = self.nodes.zones();
        let capacity = DiskCapacity::default();
        let best =
            plan_placements_in_zones(&self.nodes.staying(), &[], &zones, &capacity, &[1], replicas, &[]).pop()?;
        let members: Vec<NodeId> = best.members().collect();
        zones.names().into_iter().find(|zone| zones.majority_depends_on(&members, zone)).map(str::to_owned)
    }
}
