//! Who votes in the roster, and seeing off a node that leaves the cluster. The roster's leader does it.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::ChangeMembers;
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::node::DrainRequest;
use rollcall_proto::schema::roster::{Node, NodeRemoved, command};
use rollcall_state::roster::Zones;
use tokio::time::timeout;

use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroup;
use crate::consensus::propose::Proposals;
use crate::consensus::raft::Metrics;

/// Entries by which a learner may be behind when it becomes a voter.
const BEHIND: u64 = 100;

pub(super) struct RosterMembership {
    pub context: Arc<NodeContext>,
    pub group: Arc<RaftGroup>,
    pub proposals: Proposals,
}

impl RosterMembership {
    /// One step. `settled`: every shard's members are what the roster says.
    pub(super) async fn look(&self, settled: bool) {
        let metrics = self.group.metrics();
        if metrics.membership_config != metrics.committed_membership_config {
            return;
        }
        let leaving = self.context.replica.roster().leaving().cloned();
        match leaving {
            Some(leaving) => self.see_off(&leaving, &metrics, settled).await,
            None => self.promote(&metrics).await,
        }
    }

    /// Learners that have caught up become voters, as many as leave an odd number. After that, one takes the place of a voter if
    /// that spreads the voters better over the zones.
    async fn promote(&self, metrics: &Metrics) {
        let mut voters: Vec<NodeId> = metrics.membership_config.voter_ids().collect();
        let candidates = self.candidates(metrics);
        if candidates.is_empty() {
            return;
        }
        let zones = self.context.replica.roster().zones();
        let count = promotions(voters.len(), candidates.len(), self.context.config.voters);
        if count > 0 {
            for _ in 0..count {
                voters.extend(best_new_voter(&zones, &voters, &candidates));
            }
            return self.change(ChangeMembers::AddVoterIds(voters.into_iter().collect())).await;
        }
        if let Some((old, new)) = better_spread(&zones, &voters, &candidates, self.context.replica.me()) {
            let voters = voters.into_iter().map(|voter| if voter == old { new } else { voter });
            self.change(ChangeMembers::ReplaceAllVoters(voters.collect())).await;
        }
    }

    /// Learners that are to stay, are in touch, and have nearly everything.
    fn candidates(&self, metrics: &Metrics) -> Vec<NodeId> {
        let last = metrics.last_log_index.unwrap_or(0);
        let matched = |id: &NodeId| metrics.replication.as_ref()?.get(id).copied().flatten();
        let has_caught_up = |id: &NodeId| matched(id).is_some_and(|matched| matched.index + BEHIND >= last);
        self.learners(metrics).into_iter().filter(has_caught_up).collect()
    }

    fn learners(&self, metrics: &Metrics) -> Vec<NodeId> {
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let roster = self.context.replica.roster();
        let stays = |id: &NodeId| roster.node(*id).is_some_and(|node| !node.leaving);
        let learners = membership.nodes().map(|(id, _)| *id).filter(|id| !voters.contains(id));
        learners.filter(|id| stays(id) && self.context.leader_service.is_in_touch(*id)).collect()
    }

    /// First its vote goes to another, or nowhere; then its shards, which the plan sees to; then it is drained, and then
    /// it is a stranger.
    async fn see_off(&self, leaving: &Node, metrics: &Metrics, settled: bool) {
        let id = leaving.id();
        let membership = metrics.membership_config.membership();
        if membership.voter_ids().any(|voter| voter == id) {
            return self.take_vote(id, metrics).await;
        }
        let (holds, is_current, has_orphans) = {
            let roster = self.context.replica.roster();
            let holds = roster.placements().iter().any(|placement| placement.is_on(id));
            let has_orphans = roster.orphans().any(|orphans| orphans.node() == id);
            (holds, roster.is_current(id, leaving.epoch()), has_orphans)
        };
        if holds || !settled {
            return;
        }
        if is_current {
            return self.drain(leaving).await;
        }
        if has_orphans {
            return;
        }
        if membership.get_node(&id).is_some() {
            return self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await;
        }
        match self.proposals.ask(command::Kind::NodeRemoved(NodeRemoved { node: id.0 })).await {
            Ok(_) => tracing::info!(node = leaving.name, "a node is no member of the cluster any more"),
            Err(error) => tracing::warn!(%error, node = leaving.name, "a node could not be removed yet"),
        }
    }

    async fn take_vote(&self, id: NodeId, metrics: &Metrics) {
        if id == self.context.replica.me() {
            // Who leaves does not lead its own leaving.
            if let Some(next) = self.context.leader_service.successor()
                && let Err(error) = self.group.transfer_leader(next).await
            {
                tracing::warn!(%error, "leadership could not be handed over");
            }
            return;
        }
        let staying: Vec<NodeId> = metrics.membership_config.voter_ids().filter(|voter| *voter != id).collect();
        let zones = self.context.replica.roster().zones();
        let candidate = best_new_voter(&zones, &staying, &self.candidates(metrics));
        if candidate.is_none() && !self.learners(metrics).is_empty() {
            // It takes the vote as soon as it has caught up.
            return;
        }
        let voters: BTreeSet<NodeId> = staying.into_iter().chain(candidate).collect();
        let in_touch = voters.iter().filter(|voter| self.context.leader_service.is_in_touch(**voter)).count();
        if in_touch * 2 <= voters.len() {
            tracing::warn!(in_touch, voters = voters.len(), "without the node that leaves there would be no majority");
            return;
        }
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await;
    }

    /// Nothing but its clients holds it now.
    async fn drain(&self, leaving: &Node) {
        let Ok(mut client) = self.context.peers.client(&leaving.rpc_address) else { return };
        let asking = client.drain(DrainRequest { node: leaving.id });
        match timeout(self.context.config.rpc_timeout, asking).await {
            Ok(Ok(_)) => {}
            Ok(Err(status)) => tracing::debug!(%status, node = leaving.name, "a node that leaves does not drain"),
            Err(_) => tracing::debug!(node = leaving.name, "a node that leaves does not answer"),
        }
    }

    async fn change(&self, change: ChangeMembers<NodeId, crate::consensus::raft::Member>) {
        match self.group.awake().await.change_membership(change, true).await {
            Ok(_) => tracing::info!(voters = self.group.voters().len(), "the roster has other members"),
            Err(error) => tracing::warn!(%error, "the roster's members could not be changed"),
        }
    }
}

/// A candidate in a zone with the fewest voters.
fn best_new_voter(zones: &Zones, voters: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
    let free = candidates.iter().copied().filter(|candidate| !voters.contains(candidate));
    free.min_by_key(|candidate| zones.neighbors(*candidate, voters, None))
}

/// A voter other than the leader, and the candidate that should take its place.
fn better_spread(zones: &Zones, voters: &[NodeId], candidates: &[NodeId], leader: NodeId) -> Option<(NodeId, NodeId)> {
    let new = best_new_voter(zones, voters, candidates)?;
    let others = voters.iter().copied().filter(|voter| *voter != leader);
    let (cost, old) = others.map(|old| (zones.cost_of_swap(voters, old, new), old)).min()?;
    (cost < 0).then_some((old, new))
}

/// How many candidates become voters: the voters are then an odd number, and no more than may be.
fn promotions(voters: usize, candidates: usize, most: usize) -> usize {
    let reachable = (voters + candidates).min(most);
    let odd = if reachable % 2 == 1 { reachable } else { reachable.saturating_sub(1) };
    odd.saturating_sub(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_swapped_until_they_are_spread_over_the_zones() {
        let zones: Zones = (1..).map(NodeId).zip("aaabbcc".chars().map(String::from)).collect();
        let swap = better_spread(&zones, &[1, 2, 3, 4, 5].map(NodeId), &[6, 7].map(NodeId), NodeId(1));
        assert_eq!(swap, Some((NodeId(2), NodeId(6))));
        assert_eq!(better_spread(&zones, &[1, 3, 4, 5, 6].map(NodeId), &[2, 7].map(NodeId), NodeId(1)), None);
    }

    #[test]
    fn learners_become_voters_only_in_numbers_that_leave_them_odd_and_few_enough() {
        let cases = [((1, 1, 5), 0), ((1, 2, 5), 2), ((3, 1, 5), 0), ((3, 2, 5), 2), ((3, 5, 5), 2), ((5, 4, 5), 0)];
        for ((voters, candidates, most), expected) in cases {
            assert_eq!(promotions(voters, candidates, most), expected, "{voters} voters, {candidates} candidates");
        }
        assert_eq!(promotions(2, 1, 5), 1, "an even beginning is mended");
        assert_eq!(promotions(7, 2, 5), 0, "nobody is demoted");
    }
}
