//! The work of a shard's leader on its own group: it reports the shard as formed, makes the Raft membership match the
//! placement, and transfers the leadership to the preferred member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::{ChangeMembers, Instant as _};
use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::{NodeState, PlaceShards, ShardPlacement, roster_command};
use tokio::time::{Instant, timeout};

use super::raft_member;
use crate::consensus::groups::{RaftGroup, RaftGroups};
use crate::consensus::leader_task::LeaderTask;
use crate::consensus::lease::NodeLeases;
use crate::consensus::raft::RaftMetrics;
use crate::consensus::roster_queue::RosterClient;
use crate::consensus::transfer_gate::BALANCING_TRANSFER_WAIT;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::low_disk::ReplicaAdmission;
use crate::replica::RosterReplica;
use crate::replica::ticker::AdaptiveTicker;
use crate::transport::peers::PeerConnections;

/// How often the leader compares the group with its placement while there is work or the roster changes.
pub(super) const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
/// How long one membership change is waited for before the group is checked again.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How far a member may lag and still become a voter or the leader.
const MAX_LAG_ENTRIES: u64 = 100;
/// How recently a member must have acknowledged a heartbeat to become the leader.
const MAX_HEARTBEAT_AGE: Duration = Duration::from_secs(1);
/// How long the leader of a new shard waits for missing members before it reports the shard as formed.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How quickly the next leader must respond to a ping that includes a disk write.
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);
/// The minimum time between two attempts to transfer the leadership.
const MIN_TRANSFER_INTERVAL: Duration = Duration::from_secs(5);

/// The task that reconciles one shard's Raft membership and leader with its placement, while this node leads it.
pub(super) struct ShardMembership {
    pub group: Arc<RaftGroup>,
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub peers: PeerConnections,
    pub leases: Arc<NodeLeases>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub admission: Arc<ReplicaAdmission>,
    pub proposals: RosterClient,
    pub ticker: AdaptiveTicker,
    pub last_transfer_at: Option<Instant>,
    /// Since when this node leads the shard without the roster knowing that it is formed.
    pub forming_since: Option<Instant>,
}

impl LeaderTask for ShardMembership {
    async fn step(&mut self) {
        let is_settled = self.tick().await;
        self.ticker.tick(!is_settled).await;
    }
}

impl ShardMembership {
    /// Takes one step. Returns true if the shard already has the right members and the right leader.
    async fn tick(&mut self) -> bool {
        let Some(placement) = self.replica.roster().shards().placement(self.group.group_id).cloned() else {
            return false;
        };
        if !placement.formed {
            self.report_formed(placement).await;
        } else if self.leases.may_keep_connections()
            && !timeout(MEMBERSHIP_CHANGE_TIMEOUT, self.reconcile(&placement)).await.unwrap_or(true)
        {
            match placement.members().next() {
                Some(preferred) if preferred != self.replica.node_id() => self.transfer_to_preferred(preferred).await,
                Some(_) | None => return true,
            }
        }
        false
    }

    /// Marks the shard as formed in the roster once every voter has the start of the log, because from then on an empty
    /// replica refuses to vote.
    ///
    /// A missing member is waited for until [`FORMATION_TIMEOUT`]. A quorum is always required.
    async fn report_formed(&mut self, placement: ShardPlacement) {
        let metrics = self.group.metrics();
        let has_applied_own_term = metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        let has_first_entry = |member: &NodeId| {
            metrics.replication.as_ref().and_then(|matched| matched.get(member).copied().flatten()).is_some()
        };
        let since = *self.forming_since.get_or_insert_with(Instant::now);
        if !has_applied_own_term || !(voters.iter().all(has_first_entry) || since.elapsed() > FORMATION_TIMEOUT) {
            return;
        }
        self.propose_placement(ShardPlacement { formed: true, ..placement }).await;
    }

    /// Proposes a placement of this shard. A failure is only logged, because the next tick retries.
    async fn propose_placement(&self, placement: ShardPlacement) {
        let place = PlaceShards { placements: vec![placement], map_version: None };
        if let Err(error) = self.proposals.propose(roster_command::Kind::PlaceShards(place)).await {
            tracing::debug!(%error, "failed to propose shard placement");
        }
    }

    /// Takes the next step towards the placement's members: add a learner, promote it, remove old members. Returns
    /// false if they already match.
    async fn reconcile(&self, placement: &ShardPlacement) -> bool {
        let metrics = self.group.metrics();
        let membership = metrics.membership_config.membership();
        if metrics.membership_config != metrics.committed_membership_config {
            return true;
        }
        let wanted: BTreeSet<NodeId> = placement.members().collect();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let known: BTreeSet<NodeId> = membership.nodes().map(|(id, _)| *id).collect();
        let is_down = |node: &NodeId| self.replica.roster().nodes().is_down(*node);
        let is_shrinking = wanted.len() < voters.len() && membership.get_joint_config().len() == 1;
        let would_lose_majority =
            is_shrinking && wanted.iter().filter(|node| is_down(node)).count() * 2 >= wanted.len();
        let has_refused = |node: &NodeId| self.admission.has_refused(*node, self.group.group_id);
        let is_refused = wanted.difference(&voters).any(has_refused);
        if wanted.difference(&voters).any(is_down) || is_refused || would_lose_majority {
            // The node may never return or have room, and an unfinished move holds up all other moves and removals.
            if is_refused {
                tracing::warn!("canceling move of shard to a node that has no disk space for it");
            } else {
                tracing::info!("canceling move of shard to a node that is down");
            }
            let kept = placement.members().filter(|member| voters.contains(member));
            let members = kept.chain(voters.difference(&wanted).copied()).map(|member| member.0).collect();
            self.propose_placement(ShardPlacement { members, ..placement.clone() }).await;
            return true;
        }
        if let Some(newcomer) = wanted.difference(&known).next() {
            let Some(member) = raft_member(&self.replica.roster(), *newcomer) else { return true };
            tracing::info!(node = member.name, "adding shard replica");
            let adding = self.group.wake_raft().await.add_learner(*newcomer, member, false);
            return log_change_error(adding.await.err());
        }
        if voters == wanted && membership.get_joint_config().len() == 1 {
            let stale_learners: BTreeSet<NodeId> = known.difference(&wanted).copied().collect();
            if stale_learners.is_empty() {
                return false;
            }
            let removing =
                self.group.wake_raft().await.change_membership(ChangeMembers::RemoveNodes(stale_learners), false);
            return log_change_error(removing.await.err());
        }
        if !wanted.difference(&voters).all(|newcomer| is_caught_up(&metrics, *newcomer)) {
            return true;
        }
        // The roster learns only after `cluster.node_timeout` that a node has failed.
        if is_shrinking && !self.has_responsive_majority(&wanted).await {
            return true;
        }
        let me = self.replica.node_id();
        let has_room = |node: NodeId| !self.disk_space.is_low_on_any([node]);
        if !wanted.contains(&me)
            && let Some(next) =
                wanted.intersection(&voters).find(|next| is_caught_up(&metrics, **next) && has_room(**next))
            && self.may_transfer()
        {
            // Avoid removing the leader itself: transfer the leadership first, if possible.
            self.transfer_leadership(*next).await;
            return true;
        }
        tracing::info!(voters = wanted.len(), "changing shard voters");
        let promoting = self.group.wake_raft().await.change_membership(wanted, false);
        log_change_error(promoting.await.err())
    }

    async fn has_responsive_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let Self { replica, peers, .. } = self;
        let mut responsive = 0;
        for node in nodes {
            let Some(address) = replica.rpc_address(*node) else { continue };
            if *node == replica.node_id() || peers.ping(*node, &address, PROBE_TIMEOUT).await.is_some() {
                responsive += 1;
            }
        }
        responsive * 2 > nodes.len()
    }

    fn may_transfer(&self) -> bool {
        self.last_transfer_at.is_none_or(|last| last.elapsed() >= MIN_TRANSFER_INTERVAL)
    }

    /// Transfers the leadership to the placement's first member if it is ready, which spreads the leaders across nodes.
    async fn transfer_to_preferred(&mut self, preferred: NodeId) {
        if !self.may_transfer() {
            return;
        }
        let up = self.replica.roster().nodes().get(preferred).is_some_and(|node| node.state() == NodeState::Up);
        let metrics = self.group.metrics();
        let has_good_links = !self.groups.links().verdict().unfit_leaders.contains(&preferred);
        if up && has_good_links && is_ready_to_lead(&metrics, preferred) && self.probe_lease_and_disk(preferred).await {
            self.last_transfer_at = Some(Instant::now());
            self.transfer_leadership(preferred).await;
        }
    }

    /// Probes whether a node has a lease, and a fast disk with room for its replica. Otherwise it would only have to give
    /// up the leadership again.
    async fn probe_lease_and_disk(&self, node: NodeId) -> bool {
        let Some(member) = raft_member(&self.replica.roster(), node) else { return false };
        let response = self.peers.probe_disk(node, &member.rpc_address, PROBE_TIMEOUT).await;
        response.is_some_and(|reply| {
            !reply.fenced && !reply.unhealthy_disk && !reply.low_disk_space && reply.has_caught_up(self.group.group_id)
        })
    }

    async fn transfer_leadership(&self, to: NodeId) {
        tracing::debug!(to = self.replica.node_name(to), "transferring shard leadership");
        let _closed = self.group.transfer_gate.close(BALANCING_TRANSFER_WAIT).await;
        if let Err(error) = self.group.transfer_leader(to).await {
            tracing::warn!(%error, "failed to transfer leadership");
        }
    }
}

/// Logs a failed membership change. It always returns true, because the next tick has to check the result either way.
fn log_change_error(error: Option<impl std::fmt::Display>) -> bool {
    if let Some(error) = error {
        tracing::debug!(%error, "failed to change shard membership; will retry");
    }
    true
}

/// Returns whether a member has caught up and has acknowledged a recent heartbeat.
fn is_ready_to_lead(metrics: &RaftMetrics, member: NodeId) -> bool {
    let acked_at = metrics.heartbeat.as_ref().and_then(|acks| acks.get(&member).cloned().flatten());
    acked_at.is_some_and(|at| at.elapsed() < MAX_HEARTBEAT_AGE) && is_caught_up(metrics, member)
}

/// Returns whether a member lags by at most [`MAX_LAG_ENTRIES`].
fn is_caught_up(metrics: &RaftMetrics, member: NodeId) -> bool {
    let matched = metrics.replication.as_ref().and_then(|matched| matched.get(&member).copied().flatten());
    let last = metrics.last_log_index.unwrap_or(0);
    matched.is_some_and(|matched| matched.index + MAX_LAG_ENTRIES >= last)
}
