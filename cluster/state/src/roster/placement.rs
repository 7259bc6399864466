//! Records which nodes hold each shard.

use std::collections::BTreeSet;

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::roster::{InitCluster, PlaceShards, ShardPlacement, roster_outcome};

use super::capacity::{DiskCapacity, ReplicaFit};
use super::effects::{RosterEffects, conflict, done, stale};
use super::{Roster, plan_placements_in_zones};
use crate::shard_map::ShardMap;

/// The reason why a `PlaceShards` command is rejected. The messages become part of the replicated state: see
/// [`conflict`].
#[derive(Debug, thiserror::Error)]
enum PlacementError {
    #[error("there is no such shard")]
    UnknownShard,
    #[error("a shard has members, each of them once")]
    EmptyOrDuplicateMembers,
    #[error("a member is not a node of this cluster")]
    UnknownMember,
}

impl Roster {
    /// Creates the shards, without members.
    pub(super) fn init_shards(&mut self, init: &InitCluster, effects: &mut RosterEffects) {
        self.replicas = init.replicas;
        self.set_shard_count(init.shards);
        effects.placements_changed = !self.placements.is_empty();
    }

    /// Replaces all shards by `count` others, without members. For a cluster that has data, this is only valid in a
    /// snapshot whose shards are [replaced](crate::inbox::Resharded) too.
    pub fn set_shard_count(&mut self, count: u32) {
        self.shard_map = ShardMap::new(count);
        self.founders.clear();
        self.requested_shard_count = None;
        self.balanced_nodes = 0;
        self.placements = (1..=count).map(|shard| ShardPlacement { shard, ..ShardPlacement::default() }).collect();
    }

    /// Replaces the members of the listed shards. If any placement is invalid, nothing changes.
    pub(super) fn place_shards(
        &mut self,
        place_shards: &PlaceShards,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        // A plan from before a split could move the parent away before its child exists.
        if place_shards.map_version.is_some_and(|version| version != self.shard_map.version()) {
            return stale();
        }
        for placement in &place_shards.placements {
            if let Err(error) = self.validate_placement(placement) {
                return conflict(&format!("shard {}: {error}", placement.shard));
            }
        }
        for placement in &place_shards.placements {
            let current = &mut self.placements[placement.shard as usize - 1];
            let formed = current.formed || placement.formed;
            *current = ShardPlacement { formed, ..placement.clone() };
            self.remove_departed_founders(placement);
            effects.placements_changed = true;
        }
        done()
    }

    fn validate_placement(&self, placement: &ShardPlacement) -> Result<(), PlacementError> {
        if placement.shard == 0 || placement.shard > self.shard_count() {
            return Err(PlacementError::UnknownShard);
        }
        let distinct: BTreeSet<_> = placement.members().collect();
        if distinct.is_empty() || distinct.len() != placement.members.len() {
            return Err(PlacementError::EmptyOrDuplicateMembers);
        }
        if !distinct.iter().all(|member| self.nodes.contains_key(member)) {
            return Err(PlacementError::UnknownMember);
        }
        Ok(())
    }

    /// Returns the placements of all shards, starting with shard 1.
    pub fn placements(&self) -> &[ShardPlacement] {
        &self.placements
    }

    /// Returns the placement of a shard, or `None` if it has no members yet.
    pub fn placement(&self, shard: GroupId) -> Option<&ShardPlacement> {
        let index = shard.0.checked_sub(1)? as usize;
        self.placements.get(index).filter(|placement| !placement.members.is_empty())
    }

    /// Returns the members that are not leaving.
    pub fn staying_nodes(&self) -> Vec<NodeId> {
        self.nodes().filter(|node| !node.leaving).map(|node| node.id()).collect()
    }

    /// Returns the [next step](plan_placements_in_zones) towards an even spread over `nodes`.
    pub fn plan_next_placements(&self, nodes: &[NodeId], capacity: &DiskCapacity) -> Vec<ShardPlacement> {
        let down: Vec<NodeId> = self.nodes.keys().copied().filter(|node| self.is_down(*node)).collect();
        let weights = self.shard_map.weights();
        plan_placements_in_zones(nodes, &down, &self.zones(), capacity, &weights, self.replicas, &self.placements)
    }

    /// Returns the shards that need another replica, for which none of the nodes that could take it has room.
    pub fn shards_without_room(&self, capacity: &DiskCapacity) -> Vec<GroupId> {
        let staying = self.staying_nodes();
        let lacks_room = |placement: &&ShardPlacement| {
            let replicas = staying.iter().filter(|node| placement.is_on(**node)).count();
            let candidates = staying.iter().filter(|node| !placement.is_on(**node) && !self.is_down(**node));
            let best_fit = candidates.map(|node| capacity.fit(placement.shard(), *node)).min();
            placement.formed && replicas < self.replicas as usize && best_fit == Some(ReplicaFit::TooLarge)
        };
        self.placements.iter().filter(lacks_room).map(ShardPlacement::shard).collect()
    }

    /// Returns the number of replicas that each shard should have.
    pub fn replicas_per_shard(&self) -> u32 {
        self.replicas
    }

    pub fn shard_count(&self) -> u32 {
        self.placements.len() as u32
    }

    /// Returns the shard of a client id or a retained topic, or group 0 if the cluster has no shards.
    pub fn shard_of(&self, key: &str) -> GroupId {
        self.shard_map.shard_of(key)
    }

    pub fn shard_map(&self) -> &ShardMap {
        &self.shard_map
    }
}
