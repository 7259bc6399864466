//! Which nodes hold which shards.

use std::collections::BTreeSet;

use rollcall_proto::ids::{GroupId, Slot};
use rollcall_proto::schema::roster::{InitCluster, PlaceShards, ShardPlacement, roster_outcome};

use super::Roster;
use super::effects::{RosterEffects, conflict, done};
use crate::page_map::fnv1a;

/// Client ids and retained topics fall into so many slots, and slots onto shards in equal runs.
pub const SLOT_COUNT: u32 = 4_096;

/// The same on every node and in every version.
pub fn slot_of(key: &str) -> Slot {
    Slot((fnv1a(key) % u64::from(SLOT_COUNT)) as u32)
}

impl Roster {
    /// The number of shards never changes: a key's shard would.
    pub(super) fn init_shards(&mut self, init: &InitCluster, effects: &mut RosterEffects) {
        self.replicas = init.replicas;
        self.placements = (1..=init.shards).map(|shard| ShardPlacement { shard, ..ShardPlacement::default() }).collect();
        effects.placements_changed = !self.placements.is_empty();
    }

    /// All of it or nothing.
    pub(super) fn place_shards(&mut self, place_shards: &PlaceShards, effects: &mut RosterEffects) -> roster_outcome::Kind {
        for placement in &place_shards.placements {
            if let Err(error) = self.validate_placement(placement) {
                return conflict(&format!("shard {}: {error}", placement.shard));
            }
        }
        for placement in &place_shards.placements {
            let current = &mut self.placements[placement.shard as usize - 1];
            let formed = current.formed || placement.formed;
            *current = ShardPlacement { formed, ..placement.clone() };
            effects.placements_changed = true;
        }
        done()
    }

    fn validate_placement(&self, placement: &ShardPlacement) -> Result<(), &'static str> {
        if placement.shard == 0 || placement.shard > self.shard_count() {
            return Err("there is no such shard");
        }
        let distinct: BTreeSet<_> = placement.members().collect();
        if distinct.is_empty() || distinct.len() != placement.members.len() {
            return Err("a shard has members, each of them once");
        }
        if !distinct.iter().all(|member| self.nodes.contains_key(member)) {
            return Err("a member is not a node of this cluster");
        }
        Ok(())
    }

    /// Shard by shard, from 1 on.
    pub fn placements(&self) -> &[ShardPlacement] {
        &self.placements
    }

    /// Where one shard is, if it has a place at all.
    pub fn placement(&self, shard: GroupId) -> Option<&ShardPlacement> {
        let index = shard.0.checked_sub(1)? as usize;
        self.placements.get(index).filter(|placement| !placement.members.is_empty())
    }

    /// Members that each shard is to have.
    pub fn replicas(&self) -> u32 {
        self.replicas
    }

    pub fn shard_count(&self) -> u32 {
        self.placements.len() as u32
    }

    /// The shard of a client id or of a retained topic; 0 in a cluster without shards.
    pub fn shard_of(&self, key: &str) -> GroupId {
        let count = self.shard_count();
        GroupId(if count == 0 { 0 } else { slot_of(key).0 * count / SLOT_COUNT + 1 })
    }
}
