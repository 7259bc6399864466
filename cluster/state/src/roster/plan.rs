//! Where shards should be: a proposal, step by step.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::Placement;

use super::zones::Zones;

/// The next step towards an even spread over the nodes that may hold shards: of the shards that change, their new
/// members, the preferred leader first. Empty once nothing is left to do.
///
/// A step replaces, adds or removes one member of a shard, so that it keeps its majority throughout. Only a shard
/// without members gets all at once; one that has members and is not formed is left alone, as it may be forming at this
/// very moment.
pub fn plan(nodes: &[NodeId], shards: u32, replicas: u32, current: &[Placement]) -> Vec<Placement> {
    plan_in_zones(nodes, &Zones::default(), shards, replicas, current)
}

/// As [`plan`]. Spreading each shard over the zones comes before an even load.
pub fn plan_in_zones(
    nodes: &[NodeId],
    zones: &Zones,
    shards: u32,
    replicas: u32,
    current: &[Placement],
) -> Vec<Placement> {
    let mut planner = Planner::new(nodes, zones, shards, replicas, current);
    if planner.nodes.is_empty() {
        return Vec::new();
    }
    for at in 0..planner.shards.len() {
        planner.repair(at);
    }
    while planner.move_one() {}
    planner.elect_members();
    while planner.pass_leadership() {}
    planner.changes()
}

struct Shard {
    before: Placement,
    members: Vec<NodeId>,
    /// A replica has been moved in this step, or none may be.
    settled: bool,
    /// The order of its members may be changed.
    orderable: bool,
}

struct Planner {
    nodes: BTreeSet<NodeId>,
    zones: Zones,
    /// Members that a shard is to have.
    size: usize,
    shards: Vec<Shard>,
    /// Replicas of each node in `nodes`.
    loads: BTreeMap<NodeId, usize>,
}

impl Planner {
    fn new(nodes: &[NodeId], zones: &Zones, shards: u32, replicas: u32, current: &[Placement]) -> Planner {
        let nodes: BTreeSet<NodeId> = nodes.iter().copied().collect();
        let shards: Vec<Shard> = (1..=shards)
            .map(|shard| {
                let known = current.iter().find(|placement| placement.shard == shard);
                let before = known.cloned().unwrap_or_else(|| Placement { shard, ..Placement::default() });
                let forming = !before.formed && !before.members.is_empty();
                Shard { members: before.members().collect(), before, settled: forming, orderable: !forming }
            })
            .collect();
        let mut loads: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (*node, 0)).collect();
        for member in shards.iter().flat_map(|shard| &shard.members) {
            loads.entry(*member).and_modify(|load| *load += 1);
        }
        Planner { size: nodes.len().min(replicas.max(1) as usize), nodes, zones: zones.clone(), shards, loads }
    }

    /// Members that may not be, too few, too many, or too many in one zone.
    fn repair(&mut self, at: usize) {
        if self.shards[at].settled {
            return;
        }
        if self.shards[at].members.is_empty() {
            while self.shards[at].members.len() < self.size && self.add(at) {}
            return;
        }
        let members = &self.shards[at].members;
        let foreign = members.iter().position(|member| !self.nodes.contains(member));
        match foreign {
            Some(place) => match self.best_new_member(at, Some(members[place])) {
                Some(idlest) if members.len() <= self.size => self.put(at, place, idlest),
                Some(_) | None => self.drop_member(at, place),
            },
            None if members.len() < self.size => {
                self.add(at);
            }
            None if members.len() > self.size => {
                let neighbors = |place: usize| self.zones.neighbors(members[place], members, None);
                let busiest = (1..members.len()).max_by_key(|at| (neighbors(*at), self.loads[&members[*at]], *at));
                self.drop_member(at, busiest.unwrap_or(0));
            }
            None => self.spread_over_zones(at),
        }
    }

    /// Moves one replica out of a zone that has more of them than it must.
    fn spread_over_zones(&mut self, at: usize) {
        let members = &self.shards[at].members;
        let swaps = members.iter().enumerate().filter_map(|(place, old)| {
            let new = self.best_new_member(at, Some(*old))?;
            let cost = self.zones.cost_of_swap(members, *old, new);
            (cost < 0).then(|| ((cost, Reverse(self.loads[old])), place, new))
        });
        if let Some((_, place, new)) = swaps.min() {
            self.put(at, place, new);
        }
    }

    fn add(&mut self, at: usize) -> bool {
        let Some(node) = self.best_new_member(at, None) else { return false };
        self.loads.entry(node).and_modify(|load| *load += 1);
        let shard = &mut self.shards[at];
        shard.members.push(node);
        shard.settled = true;
        true
    }

    fn put(&mut self, at: usize, place: usize, node: NodeId) {
        let old = std::mem::replace(&mut self.shards[at].members[place], node);
        self.loads.entry(old).and_modify(|load| *load -= 1);
        self.loads.entry(node).and_modify(|load| *load += 1);
        self.shards[at].settled = true;
    }

    /// Never the last one: what it holds would be lost.
    fn drop_member(&mut self, at: usize, place: usize) {
        let shard = &mut self.shards[at];
        shard.settled = true;
        if shard.members.len() > 1 {
            let old = shard.members.remove(place);
            self.loads.entry(old).and_modify(|load| *load -= 1);
        }
    }

    /// The idlest node in a zone with the fewest of the shard's replicas, not counting the one that it replaces.
    fn best_new_member(&self, at: usize, replaced: Option<NodeId>) -> Option<NodeId> {
        let members = &self.shards[at].members;
        let free = self.loads.iter().filter(|(node, _)| !members.contains(node));
        let best = free.min_by_key(|(node, load)| (self.zones.neighbors(**node, members, replaced), **load, **node));
        best.map(|(node, _)| *node)
    }

    /// From the busiest node that can give to the idlest that can take, as long as that evens them out.
    fn move_one(&mut self) -> bool {
        let mut idle: Vec<(NodeId, usize)> = self.loads.iter().map(|(node, load)| (*node, *load)).collect();
        let mut busy = idle.clone();
        idle.sort_by_key(|(node, load)| (*load, *node));
        busy.sort_by_key(|(node, load)| (Reverse(*load), *node));
        let found = idle.iter().find_map(|(to, least)| {
            let mut givers = busy.iter().take_while(|(_, load)| *load > least + 1);
            givers.find_map(|(from, _)| self.may_give(*from, *to)).map(|(at, place)| (at, place, *to))
        });
        if let Some((at, place, to)) = found {
            self.put(at, place, to);
        }
        found.is_some()
    }

    /// A shard that could go from one node to the other, rather one that the first does not lead.
    fn may_give(&self, from: NodeId, to: NodeId) -> Option<(usize, usize)> {
        let places = self.shards.iter().enumerate().filter(|(_, shard)| !shard.settled && !shard.members.contains(&to));
        let places = places.filter_map(|(at, shard)| Some((at, shard.members.iter().position(|id| *id == from)?)));
        let places = places.filter(|(at, _)| self.zones.cost_of_swap(&self.shards[*at].members, from, to) <= 0);
        places.min_by_key(|(at, place)| (*place == 0, *at))
    }

    /// A node that may not hold the shard does not lead it either.
    fn elect_members(&mut self) {
        for at in 0..self.shards.len() {
            let leads = self.leads();
            let members = &self.shards[at].members;
            let leaderless = members.first().is_some_and(|first| !self.nodes.contains(first));
            let fresh = self.shards[at].before.members.is_empty();
            if !self.shards[at].orderable || !(leaderless || fresh) {
                continue;
            }
            let able = members.iter().filter(|member| self.nodes.contains(member));
            // Its own lead does not speak against a fresh shard's first member.
            let own = |member: &NodeId| usize::from(members.first() == Some(member));
            let best = able.min_by_key(|member| (leads[member] - own(member), **member)).copied();
            best.into_iter().for_each(|best| self.lead(at, best));
        }
    }

    /// Shards that each node in `nodes` comes first in.
    fn leads(&self) -> BTreeMap<NodeId, usize> {
        let mut leads: BTreeMap<NodeId, usize> = self.nodes.iter().map(|node| (*node, 0)).collect();
        for first in self.shards.iter().filter_map(|shard| shard.members.first()) {
            leads.entry(*first).and_modify(|count| *count += 1);
        }
        leads
    }

    fn lead(&mut self, at: usize, leader: NodeId) {
        let members = &mut self.shards[at].members;
        if let Some(place) = members.iter().position(|member| *member == leader) {
            members.swap(0, place);
        }
    }

    /// Takes one lead from a node that has two more than another, directly or through nodes in between.
    fn pass_leadership(&mut self) -> bool {
        let leads = self.leads();
        let mut most: Vec<_> = leads.iter().collect();
        most.sort_by_key(|(node, count)| (usize::MAX - **count, **node));
        for (from, count) in most {
            let Some(path) = self.path_down(*from, |node| leads.get(&node).is_some_and(|other| other + 2 <= *count))
            else {
                continue;
            };
            path.into_iter().for_each(|(at, leader)| self.lead(at, leader));
            return true;
        }
        false
    }

    /// The shortest chain of shards, each led by one node and held by the next, to a node that is good enough.
    fn path_down(&self, from: NodeId, enough: impl Fn(NodeId) -> bool) -> Option<Vec<(usize, NodeId)>> {
        let mut came: BTreeMap<NodeId, (usize, NodeId)> = BTreeMap::new();
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            if enough(node) {
                let mut path = Vec::new();
                let mut to = node;
                while to != from {
                    let (at, before) = came[&to];
                    path.push((at, to));
                    to = before;
                }
                return Some(path);
            }
            let led = self.shards.iter().enumerate().filter(|(_, s)| s.orderable && s.members.first() == Some(&node));
            for (at, shard) in led {
                for next in shard.members[1..].iter().filter(|next| self.nodes.contains(next)) {
                    if *next != from && !came.contains_key(next) {
                        came.insert(*next, (at, node));
                        queue.push_back(*next);
                    }
                }
            }
        }
        None
    }

    fn changes(self) -> Vec<Placement> {
        let changed = self.shards.into_iter().filter(|shard| !shard.before.members().eq(shard.members.iter().copied()));
        changed
            .map(|shard| Placement { members: shard.members.iter().map(|member| member.0).collect(), ..shard.before })
            .collect()
    }
}
