//! Plans the placement of shards on nodes, one safe step at a time.
//!
//! The roster's leader proposes the changes with `PlaceShards`, and plans again until none are left.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::roster::ShardPlacement;

use super::capacity::{DiskCapacity, ReplicaFit};
use super::zones::NodeZones;

/// Returns the next step towards an even spread of replicas and leaders over `nodes`: the new placement of each shard
/// that changes, with the preferred leader first. The result is empty once the spread is even.
///
/// A step replaces, adds or removes only one member of a shard, so that the shard keeps its quorum throughout. Only a
/// shard without members gets all of them at once. A shard that has members but is not formed is left unchanged,
/// because it may be forming right now.
pub fn plan_placements(
    nodes: &[NodeId],
    shards: u32,
    replicas: u32,
    current: &[ShardPlacement],
) -> Vec<ShardPlacement> {
    let weights = vec![1; shards as usize];
    plan_placements_in_zones(nodes, &[], &NodeZones::default(), &DiskCapacity::default(), &weights, replicas, current)
}

/// Like [`plan_placements`], but spreading each shard over the zones takes priority over an even load.
///
/// Those of `nodes` that are `down` keep their replicas, but no replica moves to them. Nor does one move to a node without
/// room for it. `weights` has each shard's relative size. The changes that restore a shard's number of replicas come first.
pub fn plan_placements_in_zones(
    nodes: &[NodeId],
    down: &[NodeId],
    zones: &NodeZones,
    capacity: &DiskCapacity,
    weights: &[usize],
    replicas: u32,
    current: &[ShardPlacement],
) -> Vec<ShardPlacement> {
    let mut planner = PlacementPlanner::new(nodes, down, zones, capacity, weights, replicas, current);
    if planner.nodes.is_empty() {
        return Vec::new();
    }
    // Repairs get the free space first.
    let mut shard_indexes: Vec<usize> = (0..planner.shards.len()).collect();
    shard_indexes.sort_by_key(|shard_index| !planner.needs_repair(&planner.shards[*shard_index].before));
    for shard_index in shard_indexes {
        planner.repair_shard_placement(shard_index);
    }
    while planner.move_one_replica() {}
    planner.choose_leaders();
    while planner.move_one_leadership() {}
    planner.into_changed_placements()
}

/// A shard's placement while a step is being planned.
struct PlannedShard {
    /// The placement before this step.
    before: ShardPlacement,
    weight: usize,
    members: Vec<NodeId>,
    /// No more replicas may move in this step, because one already has or the shard is forming.
    members_fixed: bool,
    /// The order of the members, and so the preferred leader, may change.
    can_reorder: bool,
}

/// The working state while one step of shard placement changes is planned.
struct PlacementPlanner {
    /// The nodes that may hold replicas.
    nodes: BTreeSet<NodeId>,
    /// The nodes that cannot receive a shard's data now.
    down: Vec<NodeId>,
    zones: NodeZones,
    /// The room that the replicas of this step leave.
    capacity: DiskCapacity,
    /// The number of members that each shard should have.
    target_replicas: usize,
    shards: Vec<PlannedShard>,
    /// The total weight of the replicas on each node in `nodes`.
    loads: BTreeMap<NodeId, usize>,
}

impl PlacementPlanner {
    fn new(
        nodes: &[NodeId],
        down: &[NodeId],
        zones: &NodeZones,
        capacity: &DiskCapacity,
        weights: &[usize],
        replicas: u32,
        current: &[ShardPlacement],
    ) -> PlacementPlanner {
        let nodes: BTreeSet<NodeId> = nodes.iter().copied().collect();
        let shards: Vec<PlannedShard> = (1..)
            .zip(weights.iter().copied())
            .map(|(shard, weight)| {
                let known = current.iter().find(|placement| placement.shard == shard);
                let before = known.cloned().unwrap_or_else(|| ShardPlacement { shard, ..ShardPlacement::default() });
                let forming = !before.formed && !before.members.is_empty();
                PlannedShard {
                    members: before.members().collect(),
                    before,
                    weight,
                    members_fixed: forming,
                    can_reorder: !forming,
                }
            })
            .collect();
        let mut loads: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (*node, 0)).collect();
        for shard in &shards {
            for member in &shard.members {
                loads.entry(*member).and_modify(|load| *load += shard.weight);
            }
        }
        PlacementPlanner {
            target_replicas: nodes.len().min(replicas.max(1) as usize),
            nodes,
            down: down.to_vec(),
            zones: zones.clone(),
            capacity: capacity.clone(),
            shards,
            loads,
        }
    }

    /// Returns whether a shard has too few replicas on the nodes that may hold them.
    fn needs_repair(&self, placement: &ShardPlacement) -> bool {
        placement.members().filter(|member| self.nodes.contains(member)).count() < self.target_replicas
    }

    /// Fixes one problem of a shard: an ineligible member, too few or too many members, or too many in one zone.
    fn repair_shard_placement(&mut self, shard_index: usize) {
        if self.shards[shard_index].members_fixed {
            return;
        }
        if self.shards[shard_index].members.is_empty() {
            while self.shards[shard_index].members.len() < self.target_replicas && self.add_member(shard_index) {}
            return;
        }
        let members = &self.shards[shard_index].members;
        let ineligible = members.iter().position(|member| !self.nodes.contains(member));
        match ineligible {
            Some(member_index) if members.len() > self.target_replicas => self.drop_member(shard_index, member_index),
            Some(member_index) => self.replace_leaving_member(shard_index, member_index),
            None if members.len() < self.target_replicas => {
                self.add_member(shard_index);
            }
            None if members.len() > self.target_replicas => {
                let neighbors =
                    |member_index: usize| self.zones.count_in_same_zone(members[member_index], members, None);
                let busiest = (1..members.len()).max_by_key(|member_index| {
                    (neighbors(*member_index), self.loads[&members[*member_index]], *member_index)
                });
                let down = members.iter().position(|member| self.down.contains(member));
                self.drop_member(shard_index, down.or(busiest).unwrap_or(0));
            }
            None => self.spread_over_zones(shard_index),
        }
    }

    fn replace_leaving_member(&mut self, shard_index: usize, member_index: usize) {
        let leaving = self.shards[shard_index].members[member_index];
        match self.best_new_member(shard_index, Some(leaving), ReplicaFit::OnlyForRepair) {
            Some(replacement) => self.replace_member(shard_index, member_index, replacement),
            // A lack of space is no reason to give up a replica that works.
            None if !self.down.contains(&leaving) && self.candidates(shard_index).next().is_some() => {
                self.shards[shard_index].members_fixed = true;
            }
            None => self.drop_member(shard_index, member_index),
        }
    }

    /// Moves one replica out of a zone that has more of them than it must.
    fn spread_over_zones(&mut self, shard_index: usize) {
        let members = &self.shards[shard_index].members;
        let swaps = members.iter().enumerate().filter_map(|(member_index, old)| {
            let new = self.best_new_member(shard_index, Some(*old), ReplicaFit::WithSpareRoom)?;
            let cost = self.zones.cost_of_swap(members, *old, new);
            (cost < 0).then(|| ((cost, Reverse(self.loads[old])), member_index, new))
        });
        if let Some((_, member_index, new)) = swaps.min() {
            self.replace_member(shard_index, member_index, new);
        }
    }

    /// Adds the best candidate as a member. Returns false if there is none.
    fn add_member(&mut self, shard_index: usize) -> bool {
        let Some(node) = self.best_new_member(shard_index, None, ReplicaFit::OnlyForRepair) else { return false };
        self.capacity.add_replica(self.shard_id(shard_index), node);
        self.loads.entry(node).and_modify(|load| *load += self.shards[shard_index].weight);
        let shard = &mut self.shards[shard_index];
        shard.members.push(node);
        shard.members_fixed = true;
        true
    }

    fn replace_member(&mut self, shard_index: usize, member_index: usize, node: NodeId) {
        let old = std::mem::replace(&mut self.shards[shard_index].members[member_index], node);
        self.capacity.add_replica(self.shard_id(shard_index), node);
        self.loads.entry(old).and_modify(|load| *load -= self.shards[shard_index].weight);
        self.loads.entry(node).and_modify(|load| *load += self.shards[shard_index].weight);
        self.shards[shard_index].members_fixed = true;
    }

    /// Removes a member, unless the others would have no majority that is up.
    fn drop_member(&mut self, shard_index: usize, member_index: usize) {
        let shard = &mut self.shards[shard_index];
        shard.members_fixed = true;
        let others = shard.members.iter().filter(|member| **member != shard.members[member_index]);
        let others_up = others.filter(|member| !self.down.contains(member)).count();
        if others_up * 2 > shard.members.len() - 1 {
            let old = shard.members.remove(member_index);
            self.loads.entry(old).and_modify(|load| *load -= shard.weight);
        }
    }

    fn shard_id(&self, shard_index: usize) -> GroupId {
        self.shards[shard_index].before.shard()
    }

    /// Iterates over the nodes that could become members of a shard if they had room.
    fn candidates(&self, shard_index: usize) -> impl Iterator<Item = NodeId> {
        let shard = &self.shards[shard_index];
        // A new shard has no data to move, and forms without a member that is down.
        let is_new = shard.before.members.is_empty();
        let others = self.nodes.iter().copied().filter(|node| !shard.members.contains(node));
        others.filter(move |node| is_new || !self.down.contains(node))
    }

    fn fit(&self, shard_index: usize, node: NodeId) -> ReplicaFit {
        if self.shards[shard_index].before.members.is_empty() {
            return ReplicaFit::WithSpareRoom;
        }
        self.capacity.fit(self.shard_id(shard_index), node)
    }

    /// Returns a candidate whose fit is at least `worst_fit`. It prefers one with spare room, then one in a zone with the
    /// fewest of the shard's replicas (not counting the member `replaced`), and then the least loaded.
    fn best_new_member(&self, shard_index: usize, replaced: Option<NodeId>, worst_fit: ReplicaFit) -> Option<NodeId> {
        let members = &self.shards[shard_index].members;
        let rank = |node: &NodeId| {
            let neighbors = self.zones.count_in_same_zone(*node, members, replaced);
            (self.fit(shard_index, *node), neighbors, self.loads[node], *node)
        };
        self.candidates(shard_index).filter(|node| self.fit(shard_index, *node) <= worst_fit).min_by_key(rank)
    }

    /// Moves one replica from a heavily loaded node to a lightly loaded one, if that makes the load more even. Returns
    /// whether it did.
    fn move_one_replica(&mut self) -> bool {
        let mut idle: Vec<(NodeId, usize)> = self.loads.iter().map(|(node, load)| (*node, *load)).collect();
        let mut busy = idle.clone();
        idle.retain(|(node, _)| !self.down.contains(node));
        idle.sort_by_key(|(node, load)| (*load, *node));
        busy.sort_by_key(|(node, load)| (Reverse(*load), *node));
        let best_move = idle.iter().find_map(|(to, min_load)| {
            let mut donors = busy.iter().take_while(|(_, load)| *load > min_load + 1);
            donors
                .find_map(|(from, _)| self.find_movable_replica(*from, *to))
                .map(|(shard_index, member_index)| (shard_index, member_index, *to))
        });
        if let Some((shard_index, member_index, to)) = best_move {
            self.replace_member(shard_index, member_index, to);
        }
        best_move.is_some()
    }

    /// Returns the shard index and member index of a replica that can move between two nodes. Prefers shards that
    /// `from` does not lead.
    fn find_movable_replica(&self, from: NodeId, to: NodeId) -> Option<(usize, usize)> {
        let candidates =
            self.shards.iter().enumerate().filter(|(_, shard)| !shard.members_fixed && !shard.members.contains(&to));
        let candidates = candidates.filter(|(_, shard)| self.loads[&from] > self.loads[&to] + shard.weight);
        let candidates = candidates.filter(|(shard_index, _)| self.fit(*shard_index, to) == ReplicaFit::WithSpareRoom);
        let candidates = candidates
            .filter_map(|(shard_index, shard)| Some((shard_index, shard.members.iter().position(|id| *id == from)?)));
        let candidates = candidates
            .filter(|(shard_index, _)| self.zones.cost_of_swap(&self.shards[*shard_index].members, from, to) <= 0);
        candidates.min_by_key(|(shard_index, member_index)| (*member_index == 0, *shard_index))
    }

    /// Picks a preferred leader for each new shard, and for each shard whose leader is no longer eligible.
    fn choose_leaders(&mut self) {
        for shard_index in 0..self.shards.len() {
            let leads = self.leader_counts();
            let members = &self.shards[shard_index].members;
            let leaderless = members.first().is_some_and(|first| !self.nodes.contains(first));
            let fresh = self.shards[shard_index].before.members.is_empty();
            if !self.shards[shard_index].can_reorder || !(leaderless || fresh) {
                continue;
            }
            let eligible = members.iter().filter(|member| self.nodes.contains(member));
            // The first member of a new shard already counts as its leader, which must not count against it.
            let own = |member: &NodeId| usize::from(members.first() == Some(member));
            let best = eligible.min_by_key(|member| (leads[member] - own(member), **member)).copied();
            best.into_iter().for_each(|best| self.set_leader(shard_index, best));
        }
    }

    /// Returns for each eligible node the number of shards that prefer it as leader.
    fn leader_counts(&self) -> BTreeMap<NodeId, usize> {
        let mut leads: BTreeMap<NodeId, usize> = self.nodes.iter().map(|node| (*node, 0)).collect();
        for first in self.shards.iter().filter_map(|shard| shard.members.first()) {
            leads.entry(*first).and_modify(|count| *count += 1);
        }
        leads
    }

    /// Makes `leader` the shard's preferred leader by moving it to the front.
    fn set_leader(&mut self, shard_index: usize, leader: NodeId) {
        let members = &mut self.shards[shard_index].members;
        if let Some(member_index) = members.iter().position(|member| *member == leader) {
            members.swap(0, member_index);
        }
    }

    /// Moves one leadership from a node to another that has at least two fewer, directly or through a chain of nodes.
    /// Returns whether it did.
    fn move_one_leadership(&mut self) -> bool {
        let leads = self.leader_counts();
        let mut by_count: Vec<_> = leads.iter().collect();
        by_count.sort_by_key(|(node, count)| (usize::MAX - **count, **node));
        for (from, count) in by_count {
            let Some(path) =
                self.find_leadership_path(*from, |node| leads.get(&node).is_some_and(|other| other + 2 <= *count))
            else {
                continue;
            };
            path.into_iter().for_each(|(shard_index, leader)| self.set_leader(shard_index, leader));
            return true;
        }
        false
    }

    /// Finds by breadth-first search the shortest chain of leadership transfers from `from` to a node that `is_target`
    /// accepts.
    ///
    /// Each element is a shard index and that shard's new leader.
    fn find_leadership_path(&self, from: NodeId, is_target: impl Fn(NodeId) -> bool) -> Option<Vec<(usize, NodeId)>> {
        let mut came_from: BTreeMap<NodeId, (usize, NodeId)> = BTreeMap::new();
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            if is_target(node) {
                let mut path = Vec::new();
                let mut to = node;
                while to != from {
                    let (shard_index, before) = came_from[&to];
                    path.push((shard_index, to));
                    to = before;
                }
                return Some(path);
            }
            let led = self.shards.iter().enumerate().filter(|(_, s)| s.can_reorder && s.members.first() == Some(&node));
            for (shard_index, shard) in led {
                for next in shard.members[1..].iter().filter(|next| self.nodes.contains(next)) {
                    if *next != from && !came_from.contains_key(next) {
                        came_from.insert(*next, (shard_index, node));
                        queue.push_back(*next);
                    }
                }
            }
        }
        None
    }

    /// Returns the placements that differ from those before this step, beginning with the repairs.
    fn into_changed_placements(mut self) -> Vec<ShardPlacement> {
        let mut shards = std::mem::take(&mut self.shards);
        shards.sort_by_key(|shard| !self.needs_repair(&shard.before));
        let changed = shards.into_iter().filter(|shard| !shard.before.members().eq(shard.members.iter().copied()));
        changed
            .map(|shard| ShardPlacement {
                members: shard.members.iter().map(|member| member.0).collect(),
                ..shard.before
            })
            .collect()
    }
}
