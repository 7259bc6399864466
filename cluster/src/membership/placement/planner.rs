//! The roster leader's planning of which nodes hold which shards. It also drives the changes of the roster's own
//! membership.

use std::collections::BTreeSet;
use std::sync::Arc;

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::roster::{PlaceShards, ShardPlacement, roster_command};
use rollcall_state::roster::plan_placements_in_zones;
use tokio::time::Instant;

use super::roster_membership::RosterMembership;
use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroup;
use crate::consensus::leader_client::LeaderClient;
use crate::consensus::propose::RosterClient;

/// How many unsettled shards are asked for their membership per tick.
const MAX_SHARDS_CHECKED_PER_TICK: usize = 8;

/// Proposes shard placements that match the current nodes and zones, moving one replica at a time.
pub(crate) struct PlacementController {
    context: Arc<NodeContext>,
    group: Arc<RaftGroup>,
    proposals: RosterClient,
    roster_membership: RosterMembership,
    /// The term that `leader_since` and `unsettled` belong to.
    term: u64,
    leader_since: Instant,
    /// The shards whose Raft membership may not match their placement yet. While there are any, no other shard is
    /// moved.
    unsettled: BTreeSet<GroupId>,
}

impl PlacementController {
    pub(crate) fn new(context: Arc<NodeContext>, group: Arc<RaftGroup>, proposals: RosterClient) -> Self {
        let roster_membership =
            RosterMembership { context: context.clone(), group: group.clone(), proposals: proposals.clone() };
        PlacementController {
            context,
            group,
            proposals,
            roster_membership,
            term: 0,
            leader_since: Instant::now(),
            unsettled: BTreeSet::new(),
        }
    }

    /// Takes the next step of placement and of roster membership. Call it only while this node leads the roster in
    /// `term`.
    pub(crate) async fn tick(&mut self, term: u64) {
        if term != self.term {
            self.term = term;
            self.leader_since = Instant::now();
            let roster = self.context.replica.roster();
            self.unsettled = roster.placements().iter().map(|placement| placement.shard()).collect();
        }
        self.propose_placements().await;
        self.roster_membership.tick(self.unsettled.is_empty()).await;
    }

    async fn propose_placements(&mut self) {
        self.remove_settled_shards().await;
        let changes = self.plan_changes();
        if changes.is_empty() {
            return;
        }
        // New shards and changes of the preferred leader can all happen together. Changes that move data go one at a
        // time.
        let (moving, without_data_move) = self.split_by_data_move(changes);
        let step = if without_data_move.is_empty() && self.unsettled.is_empty() {
            moving.into_iter().take(1).collect()
        } else {
            without_data_move
        };
        if step.is_empty() {
            return;
        }
        let shards: Vec<GroupId> = step.iter().map(|placement: &ShardPlacement| placement.shard()).collect();
        let command = roster_command::Kind::PlaceShards(PlaceShards { placements: step });
        match self.proposals.propose(command).await {
            Ok(_) => self.unsettled.extend(shards),
            Err(error) => tracing::warn!(%error, "failed to propose shard placement"),
        }
    }

    /// Returns the placements that differ from the roster's.
    fn plan_changes(&self) -> Vec<ShardPlacement> {
        let members = self.group.members();
        let voters = self.group.voters();
        let roster = self.context.replica.roster();
        let stays = |id: &NodeId| roster.node(*id).is_some_and(|node| !node.leaving);
        let nodes: Vec<NodeId> = members.into_keys().filter(stays).collect();
        // Wait for all voters and their zones, because a good first placement is cheaper than correcting it later.
        let is_waiting_for_zones =
            self.context.config.zone.is_some() && roster.placements().iter().all(|placement| !placement.formed);
        let is_known =
            |voter: &NodeId| roster.node(*voter).is_some_and(|node| !is_waiting_for_zones || !node.zone.is_empty());
        let all_voters_known = voters.iter().all(is_known);
        if !all_voters_known && self.leader_since.elapsed() < self.context.config.node_timeout {
            return Vec::new();
        }
        let down: Vec<NodeId> = nodes.iter().copied().filter(|node| roster.is_down(*node)).collect();
        plan_placements_in_zones(
            &nodes,
            &down,
            &roster.zones(),
            roster.shard_count(),
            roster.replicas_per_shard(),
            roster.placements(),
        )
    }

    /// Splits the changes into those that alter the members of an existing shard, and the rest.
    fn split_by_data_move(&self, changes: Vec<ShardPlacement>) -> (Vec<ShardPlacement>, Vec<ShardPlacement>) {
        let roster = self.context.replica.roster();
        changes.into_iter().partition(|change| {
            let current = roster.placement(change.shard());
            current.is_some_and(|current| member_set(current) != member_set(change))
        })
    }

    /// Asks some unsettled shards for their voters, and removes from `unsettled` those whose voters match their
    /// placement.
    async fn remove_settled_shards(&mut self) {
        let to_check: Vec<GroupId> = self.unsettled.iter().copied().take(MAX_SHARDS_CHECKED_PER_TICK).collect();
        for shard in to_check {
            let voters = LeaderClient::new(self.context.clone(), shard).stable_voters().await;
            let voters: Option<BTreeSet<NodeId>> = voters.map(BTreeSet::from_iter);
            let roster = self.context.replica.roster();
            let placement = roster.placement(shard);
            let settled = placement.is_none_or(|placement| {
                let placed = member_set(placement);
                placed.is_empty() || (placement.formed && voters.as_ref() == Some(&placed))
            });
            if settled {
                self.unsettled.remove(&shard);
            }
        }
    }
}

fn member_set(placement: &ShardPlacement) -> BTreeSet<NodeId> {
    placement.members().collect()
}
