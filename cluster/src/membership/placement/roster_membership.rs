//! Changes the Raft membership of the roster: promotes learners to voters, and removes nodes that leave. It runs on the
//! roster leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::ChangeMembers;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::DrainRequest;
use rollcall_schema::roster::{NodeRecord, NodeRemoved, roster_command};
use rollcall_state::roster::NodeZones;
use tokio::time::timeout;

use crate::consensus::groups::RaftGroup;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::raft::{MemberInfo, RaftMetrics};
use crate::consensus::roster_queue::RosterClient;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;

/// How far a learner may lag and still be promoted.
const MAX_LAG_ENTRIES: u64 = 100;

/// Moves the roster's Raft membership towards the desired voters, one change at a time.
pub(crate) struct RosterMembership {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub leader_service: Arc<LeaderService>,
    pub peers: PeerConnections,
    pub group: Arc<RaftGroup>,
    pub proposals: RosterClient,
}

impl RosterMembership {
    /// Makes at most one membership change. `settled` means that every shard's members match its placement.
    pub(super) async fn tick(&self, settled: bool) {
        let metrics = self.group.metrics();
        if metrics.membership_config != metrics.committed_membership_config {
            return;
        }
        let leaving = self.replica.roster().nodes().leaving().cloned();
        match leaving {
            Some(leaving) => self.advance_removal(&leaving, &metrics, settled).await,
            None => self.promote_learners(&metrics).await,
        }
    }

    /// Promotes learners that have caught up, keeping the number of voters odd. If none can be added, swaps one for a
    /// voter if that spreads the voters better across zones.
    async fn promote_learners(&self, metrics: &RaftMetrics) {
        let mut voters: Vec<NodeId> = metrics.membership_config.voter_ids().collect();
        let candidates = self.promotion_candidates(metrics);
        if candidates.is_empty() {
            return;
        }
        let zones = self.replica.roster().nodes().zones();
        let count = promotion_count(voters.len(), candidates.len(), self.config.max_voters);
        if count > 0 {
            for _ in 0..count {
                voters.extend(best_new_voter(&zones, &voters, &candidates));
            }
            return self.change_membership(ChangeMembers::AddVoterIds(voters.into_iter().collect())).await;
        }
        if let Some((old, new)) = best_voter_swap(&zones, &voters, &candidates, self.replica.node_id()) {
            let voters = voters.into_iter().map(|voter| if voter == old { new } else { voter });
            self.change_membership(ChangeMembers::ReplaceAllVoters(voters.collect())).await;
        }
    }

    /// Returns the active learners that have nearly caught up.
    fn promotion_candidates(&self, metrics: &RaftMetrics) -> Vec<NodeId> {
        let last = metrics.last_log_index.unwrap_or(0);
        let matched = |id: &NodeId| metrics.replication.as_ref()?.get(id).copied().flatten();
        let has_caught_up = |id: &NodeId| matched(id).is_some_and(|matched| matched.index + MAX_LAG_ENTRIES >= last);
        self.active_learners(metrics).into_iter().filter(has_caught_up).collect()
    }

    /// Returns the learners that hold a lease and are not leaving.
    fn active_learners(&self, metrics: &RaftMetrics) -> Vec<NodeId> {
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        // The lease table is locked before the roster elsewhere, so the roster must not stay locked here.
        let stays = |id: &NodeId| self.replica.roster().nodes().get(*id).is_some_and(|node| !node.leaving);
        let learners = membership.nodes().map(|(id, _)| *id).filter(|id| !voters.contains(id));
        learners.filter(|id| stays(id) && self.leader_service.has_route_lease(*id)).collect()
    }

    /// Takes the next step of removing a node: demote it, wait until its shards have moved, drain it, wait until its
    /// sessions are reaped, and remove it from Raft and the roster.
    async fn advance_removal(&self, leaving: &NodeRecord, metrics: &RaftMetrics, settled: bool) {
        let id = leaving.id();
        let membership = metrics.membership_config.membership();
        if membership.voter_ids().any(|voter| voter == id) {
            return self.demote_voter(id, metrics).await;
        }
        let (holds_shards, is_current, has_orphans) = {
            let roster = self.replica.roster();
            let holds_shards = roster.shards().placements().iter().any(|placement| placement.is_on(id));
            let has_orphans = roster.nodes().orphans().any(|orphans| orphans.node() == id);
            (holds_shards, roster.nodes().is_current(id, leaving.epoch()), has_orphans)
        };
        if holds_shards || !settled {
            return;
        }
        if is_current {
            return self.request_drain(leaving).await;
        }
        if has_orphans {
            return;
        }
        if membership.get_node(&id).is_some() {
            return self.change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await;
        }
        match self.proposals.propose(roster_command::Kind::NodeRemoved(NodeRemoved { node: id.0 })).await {
            Ok(_) => tracing::info!(node = leaving.name, "removed node from the cluster"),
            Err(error) => tracing::warn!(%error, node = leaving.name, "failed to remove node; will retry"),
        }
    }

    /// Takes the vote from a leaving node, and gives it to a learner if there is one.
    async fn demote_voter(&self, id: NodeId, metrics: &RaftMetrics) {
        if metrics.membership_config.voter_ids().eq([id]) {
            // The only voter has no successor yet, as in a cluster of two nodes.
            if let Some(next) = self.promotion_candidates(metrics).first() {
                self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([*next]))).await;
            }
            return;
        }
        if id == self.replica.node_id() {
            // A leader does not remove itself. It transfers the leadership, and the next leader does it.
            if let Some(next) = self.leader_service.successor()
                && let Err(error) = self.group.transfer_leader(next).await
            {
                tracing::warn!(%error, "failed to transfer leadership");
            }
            return;
        }
        let staying: Vec<NodeId> = metrics.membership_config.voter_ids().filter(|voter| *voter != id).collect();
        let zones = self.replica.roster().nodes().zones();
        let candidate = best_new_voter(&zones, &staying, &self.promotion_candidates(metrics));
        if candidate.is_none() && !self.active_learners(metrics).is_empty() {
            // Wait until a learner has caught up and can replace the voter.
            return;
        }
        let voters: BTreeSet<NodeId> = staying.into_iter().chain(candidate).collect();
        let reachable = voters.iter().filter(|voter| self.leader_service.has_route_lease(**voter)).count();
        if reachable * 2 <= voters.len() {
            tracing::warn!(
                reachable,
                voters = voters.len(),
                "not demoting leaving node: the remaining voters would have no quorum"
            );
            return;
        }
        self.change_membership(ChangeMembers::ReplaceAllVoters(voters)).await;
    }

    /// Asks the leaving node to drain. By now it has neither a vote nor shards, only clients.
    async fn request_drain(&self, leaving: &NodeRecord) {
        let Ok(mut client) = self.peers.client(leaving.id(), &leaving.rpc_address) else { return };
        let call = client.drain(DrainRequest { node: leaving.id });
        match timeout(self.config.rpc_timeout, call).await {
            Ok(Ok(_)) => {}
            Ok(Err(status)) => tracing::debug!(%status, node = leaving.name, "drain request to leaving node failed"),
            Err(_) => tracing::debug!(node = leaving.name, "drain request to leaving node timed out"),
        }
    }

    async fn change_membership(&self, change: ChangeMembers<NodeId, MemberInfo>) {
        match self.group.wake_raft().await.change_membership(change, true).await {
            Ok(_) => tracing::info!(voters = self.group.voters().len(), "changed roster membership"),
            Err(error) => tracing::warn!(%error, "failed to change roster membership"),
        }
    }
}

/// Returns a candidate from the zone with the fewest voters.
fn best_new_voter(zones: &NodeZones, voters: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
    let free = candidates.iter().copied().filter(|candidate| !voters.contains(candidate));
    free.min_by_key(|candidate| zones.count_in_same_zone(*candidate, voters, None))
}

/// Returns a voter other than the leader and a candidate to replace it, if that improves the spread across zones.
fn best_voter_swap(
    zones: &NodeZones,
    voters: &[NodeId],
    candidates: &[NodeId],
    leader: NodeId,
) -> Option<(NodeId, NodeId)> {
    let new = best_new_voter(zones, voters, candidates)?;
    let others = voters.iter().copied().filter(|voter| *voter != leader);
    let (cost, old) = others.map(|old| (zones.cost_of_swap(voters, old, new), old)).min()?;
    (cost < 0).then_some((old, new))
}

/// Returns how many candidates to promote, so that the number of voters is odd and at most `max_voters`.
fn promotion_count(voters: usize, candidates: usize, max_voters: usize) -> usize {
    let reachable = (voters + candidates).min(max_voters);
    let odd = if reachable % 2 == 1 { reachable } else { reachable.saturating_sub(1) };
    odd.saturating_sub(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_swapped_until_spread_across_zones() {
        let zones: NodeZones = (1..).map(NodeId).zip("aaabbcc".chars().map(String::from)).collect();
        let swap = best_voter_swap(&zones, &[1, 2, 3, 4, 5].map(NodeId), &[6, 7].map(NodeId), NodeId(1));
        assert_eq!(swap, Some((NodeId(2), NodeId(6))));
        assert_eq!(best_voter_swap(&zones, &[1, 3, 4, 5, 6].map(NodeId), &[2, 7].map(NodeId), NodeId(1)), None);
    }

    #[test]
    fn promotion_keeps_voter_count_odd_and_within_limit() {
        let cases = [((1, 1, 5), 0), ((1, 2, 5), 2), ((3, 1, 5), 0), ((3, 2, 5), 2), ((3, 5, 5), 2), ((5, 4, 5), 0)];
        for ((voters, candidates, max_voters), expected) in cases {
            assert_eq!(
                promotion_count(voters, candidates, max_voters),
                expected,
                "{voters} voters, {candidates} candidates"
            );
        }
        assert_eq!(promotion_count(2, 1, 5), 1, "an even number of voters becomes odd");
        assert_eq!(promotion_count(7, 2, 5), 0, "nobody is demoted");
    }
}
