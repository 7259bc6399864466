//! Shows and changes the number of shards and replicas, for operators.

use std::collections::BTreeSet;

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::ShardSummary;
use rollcall_schema::roster::{ResizeShards, ShardPlacement, roster_command};
use rollcall_state::roster::{AUTOMATIC_SHARD_COUNT, Roster};
use rollcall_state::shard_map::ShardRange;

use super::{ClusterStatus, Members, OperationError};
use crate::membership::placement::{SplitObstacle, disk_capacity, split_obstacle};

/// The shards of the cluster, and what the planner still has to do.
#[derive(Debug)]
pub struct ShardLayout {
    pub shards: Vec<ShardStatus>,
    pub is_automatic: bool,
    pub target_count: u32,
    pub replicas: u32,
    /// What holds up the splits that are missing.
    pub split_obstacle: Option<SplitObstacle>,
    /// Whether a replica or a leader is yet to move.
    pub has_planned_moves: bool,
    /// The shards that need another replica for which no node has room, each with its size in bytes.
    pub shards_without_room: Vec<(GroupId, u64)>,
}

/// One shard, according to the last pings.
#[derive(Debug)]
pub struct ShardStatus {
    pub range: ShardRange,
    pub members: Vec<NodeId>,
    /// The members that do not vote yet, are behind, or do not respond.
    pub incomplete_members: Vec<NodeId>,
    /// Whether it has exactly these members, and none is incomplete.
    pub is_settled: bool,
    /// `None` if no replica is up to date.
    pub summary: Option<ShardSummary>,
}

impl ClusterStatus {
    pub fn shard_layout(&self) -> ShardLayout {
        let replies = self.peer_monitor.replies_of_all_nodes();
        let mut capacity = disk_capacity(&self.replica, &self.admission, &replies);
        let roster = self.replica.roster();
        let status = |placement: &ShardPlacement| {
            let summary_on =
                |node: &NodeId| replies.get(node)?.shards.iter().find(|summary| summary.shard == placement.shard);
            let has_only_members = |summary: &ShardSummary| {
                let voters: BTreeSet<NodeId> = summary.voter_sets.iter().flat_map(|voters| voters.ids()).collect();
                summary.voter_sets.len() == 1 && voters == placement.members().collect()
            };
            let has_caught_up =
                |node: &NodeId| replies.get(node).is_some_and(|reply| reply.has_caught_up(placement.shard()));
            let incomplete_members: Vec<NodeId> = placement.members().filter(|node| !has_caught_up(node)).collect();
            let summary = placement.members().chain(replies.keys().copied()).find_map(|node| summary_on(&node));
            ShardStatus {
                range: roster.shards().map().range_of(placement.shard()),
                members: placement.members().collect(),
                is_settled: incomplete_members.is_empty() && summary.is_some_and(has_only_members),
                incomplete_members,
                summary: summary.cloned(),
            }
        };
        let target_count = roster.shard_planner().target_count(self.config.splits_automatically);
        // The planner moves nothing to a node that has not reported yet. That is a short delay, and no lack of room.
        capacity.rooms.retain(|node, _| replies.contains_key(node));
        let shards_without_room = roster.shard_planner().shards_without_room(&capacity);
        ShardLayout {
            shards: roster.shards().placements().iter().map(status).collect(),
            is_automatic: roster.shards().splits_automatically(self.config.splits_automatically),
            target_count,
            replicas: roster.shards().replicas(),
            split_obstacle: split_obstacle(&self.disk_space, &roster)
                .filter(|_| target_count > roster.shards().count()),
            has_planned_moves: !roster.shard_planner().next_placements(&roster.nodes().staying(), &capacity).is_empty(),
            shards_without_room: shards_without_room
                .into_iter()
                .map(|shard| (shard, capacity.size_bytes_of(shard)))
                .collect(),
        }
    }
}

impl Members {
    /// Sets the number of shards or replicas, towards which the planner then works.
    ///
    /// # Errors
    /// [`OperationError::Rejected`] if the cluster cannot have that many.
    /// [`OperationError::Unavailable`] if it did not confirm the change.
    pub async fn resize_shards(&self, resize: ResizeShards) -> Result<(), OperationError> {
        let roster = self.replica.roster().clone();
        let new_replicas = resize.replicas.filter(|replicas| *replicas != roster.shards().replicas());
        let refusal = resize.count.and_then(|count| reason_to_refuse_count(&roster, count));
        if let Some(reason) = refusal.or_else(|| self.reason_to_refuse_replicas(&roster, new_replicas?)) {
            return Err(OperationError::Rejected(reason));
        }
        self.commands.proposals.propose_tracked(roster_command::Kind::ResizeShards(resize)).await?;
        Ok(())
    }

    fn reason_to_refuse_replicas(&self, roster: &Roster, replicas: u32) -> Option<String> {
        let current = roster.shards().replicas();
        if replicas < current {
            let down = roster.nodes().iter().find(|node| roster.nodes().is_down(node.id()) && !node.leaving)?;
            return Some(format!("{} is down: start or remove it before you lower the replicas", down.name));
        }
        let nodes = roster.nodes().staying();
        if nodes.len() < replicas as usize {
            return Some(format!(
                "{replicas} replicas need {replicas} nodes, and the cluster has {}: add nodes first",
                nodes.len()
            ));
        }
        if let Some(low) = roster.nodes().iter().find(|node| self.disk_space.is_low_on_any([node.id()])) {
            return Some(format!("{} has no disk space for more replicas: enlarge its disk first", low.name));
        }
        let zone = roster
            .shard_planner()
            .zone_with_majority_of(replicas)
            .filter(|_| roster.shard_planner().zone_with_majority_of(current).is_none())?;
        Some(format!("zone {zone} would hold a majority of {replicas} replicas: add nodes in the other zones first"))
    }
}

fn reason_to_refuse_count(roster: &Roster, count: u32) -> Option<String> {
    let current = roster.shards().count();
    (count != AUTOMATIC_SHARD_COUNT && count < current).then(|| {
        format!(
            "the cluster has {current} shards, and they cannot be merged: for fewer, restore a backup with --shards"
        )
    })
}
