//! What the roster's leader decides for all: which nodes hold which shards, and who votes in the roster.

use std::collections::BTreeSet;
use std::sync::Arc;

use rollcall_proto::ids::{GroupId, NodeId};
use rollcall_proto::schema::roster::{Place, Placement, command};
use rollcall_state::roster::plan_in_zones;
use tokio::time::Instant;

use super::roster_membership::RosterMembership;
use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroup;
use crate::consensus::leader_client::LeaderClient;
use crate::consensus::propose::Proposals;

/// Shards looked at in one go to see whether their members have settled.
const LOOKS: usize = 8;

pub(crate) struct Planner {
    context: Arc<NodeContext>,
    group: Arc<RaftGroup>,
    proposals: Proposals,
    roster_membership: RosterMembership,
    /// The term the rest belongs to, and since when this node leads in it.
    term: u64,
    since: Instant,
    /// Shards whose members may not be yet what the roster says. While there are any, none is moved.
    unsettled: BTreeSet<GroupId>,
}

impl Planner {
    pub(crate) fn new(context: Arc<NodeContext>, group: Arc<RaftGroup>, proposals: Proposals) -> Self {
        let roster_membership =
            RosterMembership { context: context.clone(), group: group.clone(), proposals: proposals.clone() };
        Planner {
            context,
            group,
            proposals,
            roster_membership,
            term: 0,
            since: Instant::now(),
            unsettled: BTreeSet::new(),
        }
    }

    /// While this node leads the roster.
    pub(crate) async fn look(&mut self, term: u64) {
        if term != self.term {
            self.term = term;
            self.since = Instant::now();
            let roster = self.context.replica.roster();
            self.unsettled = roster.placements().iter().map(|placement| placement.shard()).collect();
        }
        self.place().await;
        self.roster_membership.look(self.unsettled.is_empty()).await;
    }

    async fn place(&mut self) {
        self.see_settled().await;
        let changes = self.changes();
        if changes.is_empty() {
            return;
        }
        // Leads may pass and new shards begin all at once; what moves data moves alone.
        let (moving, light) = self.split(changes);
        let step =
            if light.is_empty() && self.unsettled.is_empty() { moving.into_iter().take(1).collect() } else { light };
        if step.is_empty() {
            return;
        }
        let shards: Vec<GroupId> = step.iter().map(|placement: &Placement| placement.shard()).collect();
        let place = Place { placements: step };
        match self.proposals.ask(command::Kind::Place(place)).await {
            Ok(_) => self.unsettled.extend(shards),
            Err(error) => tracing::warn!(%error, "shards could not be placed"),
        }
    }

    fn changes(&self) -> Vec<Placement> {
        let members = self.group.members();
        let voters = self.group.voters();
        let roster = self.context.replica.roster();
        let stays = |id: &NodeId| roster.node(*id).is_some_and(|node| !node.leaving);
        let nodes: Vec<NodeId> = members.into_keys().filter(stays).collect();
        // The first placement is better made when all are there than mended afterwards.
        let is_waiting_for_zones =
            self.context.config.zone.is_some() && roster.placements().iter().all(|it| !it.formed);
        let is_known =
            |voter: &NodeId| roster.node(*voter).is_some_and(|node| !is_waiting_for_zones || !node.zone.is_empty());
        let all_there = voters.iter().all(is_known);
        if !all_there && self.since.elapsed() < self.context.config.node_timeout {
            return Vec::new();
        }
        plan_in_zones(&nodes, &roster.zones(), roster.shard_count(), roster.replicas(), roster.placements())
    }

    /// Those that change who holds a shard that is held already, and the rest.
    fn split(&self, changes: Vec<Placement>) -> (Vec<Placement>, Vec<Placement>) {
        let roster = self.context.replica.roster();
        changes.into_iter().partition(|change| {
            let held = roster.placement(change.shard());
            held.is_some_and(|held| set(held) != set(change))
        })
    }

    async fn see_settled(&mut self) {
        let looked: Vec<GroupId> = self.unsettled.iter().copied().take(LOOKS).collect();
        for shard in looked {
            let members = LeaderClient::new(self.context.clone(), shard).settled_members().await;
            let roster = self.context.replica.roster();
            let placement = roster.placement(shard);
            let settled = placement.is_none_or(|placement| {
                let placed = set(placement);
                placed.is_empty()
                    || placement.formed
                        && members
                            .as_deref()
                            .is_some_and(|members| members.iter().copied().collect::<BTreeSet<_>>() == placed)
            });
            if settled {
                self.unsettled.remove(&shard);
            }
        }
    }
}

fn set(placement: &Placement) -> BTreeSet<NodeId> {
    placement.members().collect()
}
