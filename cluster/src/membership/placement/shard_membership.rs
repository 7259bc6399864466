//! What the leader of a shard does for it: says that it is formed, brings its members to what the roster says, and
//! hands over to the member that is to lead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::{ChangeMembers, Instant as _};
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::{NodeState, PlaceShards, ShardPlacement, roster_command};
use tokio::time::{Instant, timeout};

use super::raft_member;
use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroup;
use crate::consensus::propose::RosterClient;
use crate::consensus::raft::RaftMetrics;

/// Between two looks of a leader.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a change of members may take before it is looked at anew.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Entries by which a member may be behind when it becomes a voter, or is handed the lead.
const MAX_LAG_ENTRIES: u64 = 100;
/// Since when a member must have answered to be in touch.
const MAX_HEARTBEAT_AGE: Duration = Duration::from_secs(1);
/// How long a new shard's leader waits for members that are away before it calls the shard formed.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How soon the next leader must answer, which includes a write to its disk.
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);
/// Between two attempts to hand over.
const MIN_TRANSFER_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct ShardMembership {
    group: Arc<RaftGroup>,
    context: Arc<NodeContext>,
    proposals: RosterClient,
    last_transfer_at: Option<Instant>,
    /// Since when this node leads a shard that the roster does not know to be formed.
    forming_since: Option<Instant>,
}

impl ShardMembership {
    pub(super) fn new(group: Arc<RaftGroup>, context: Arc<NodeContext>, proposals: RosterClient) -> Self {
        ShardMembership { group, context, proposals, last_transfer_at: None, forming_since: None }
    }

    /// Until the group stops.
    pub(super) async fn run(mut self) {
        let mut leader_term = self.group.watch_leader_term();
        let mut ticker = self.context.replica.ticker(RECONCILE_INTERVAL);
        while leader_term.wait_for(|term| *term != 0).await.is_ok() {
            let is_settled = self.tick().await;
            // A node that has lost its route lease may soon have to step down.
            ticker.tick(!is_settled || !self.context.leases.may_route()).await;
        }
    }

    /// Returns whether the shard has the members and the leader that it should have.
    async fn tick(&mut self) -> bool {
        let Some(placement) = self.context.replica.roster().placement(self.group.group_id).cloned() else { return false };
        if !placement.formed {
            self.report_formed(placement).await;
        } else if !self.context.leases.may_keep_connections() {
            self.step_down().await;
        } else if !timeout(MEMBERSHIP_CHANGE_TIMEOUT, self.reconcile(&placement)).await.unwrap_or(true) {
            match placement.members().next() {
                Some(preferred) if preferred != self.context.replica.node_id() => self.transfer_to_preferred(preferred).await,
                Some(_) | None => return true,
            }
        }
        false
    }

    /// Once every member has the beginning of the log, so that no replica that is empty refuses to vote; a member that is
    /// away is not waited for longer than a while, but a majority is.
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
        let place = PlaceShards { placements: vec![ShardPlacement { formed: true, ..placement }] };
        if let Err(error) = self.proposals.propose(roster_command::Kind::PlaceShards(place)).await {
            tracing::debug!(shard = self.group.group_id.0, %error, "the roster does not know yet that a shard is formed");
        }
    }

    /// One step; whether there was something to change, or is.
    async fn reconcile(&self, placement: &ShardPlacement) -> bool {
        let metrics = self.group.metrics();
        let membership = metrics.membership_config.membership();
        if metrics.membership_config != metrics.committed_membership_config {
            return true;
        }
        let wanted: BTreeSet<NodeId> = placement.members().collect();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let known: BTreeSet<NodeId> = membership.nodes().map(|(id, _)| *id).collect();
        if let Some(newcomer) = wanted.difference(&known).next() {
            let Some(member) = raft_member(&self.context.replica.roster(), *newcomer) else { return true };
            tracing::info!(shard = self.group.group_id.0, node = member.name, "a shard gets another replica");
            return self.log_change_error(self.group.wake_raft().await.add_learner(*newcomer, member, false).await.err());
        }
        if voters == wanted && membership.get_joint_config().len() == 1 {
            let stale_learners: BTreeSet<NodeId> = known.difference(&wanted).copied().collect();
            if stale_learners.is_empty() {
                return false;
            }
            let removing = self.group.wake_raft().await.change_membership(ChangeMembers::RemoveNodes(stale_learners), false);
            return self.log_change_error(removing.await.err());
        }
        if !wanted.difference(&voters).all(|newcomer| is_caught_up(&metrics, *newcomer)) {
            return true;
        }
        let me = self.context.replica.node_id();
        if !wanted.contains(&me)
            && let Some(next) = wanted.iter().find(|next| voters.contains(next) && is_caught_up(&metrics, **next))
            && self.may_transfer()
        {
            // Who leaves does not lead its own leaving, if it can be helped.
            self.transfer_leadership(*next).await;
            return true;
        }
        self.log_change_error(self.group.wake_raft().await.change_membership(wanted, false).await.err())
    }

    /// True, whatever it came to: the next look sees.
    fn log_change_error(&self, error: Option<impl std::fmt::Display>) -> bool {
        if let Some(error) = error {
            tracing::debug!(shard = self.group.group_id.0, %error, "a shard's members could not be changed yet");
        }
        true
    }

    fn may_transfer(&self) -> bool {
        self.last_transfer_at.is_none_or(|last| last.elapsed() >= MIN_TRANSFER_INTERVAL)
    }

    /// To the member that the roster names first, so that leaders are spread.
    async fn transfer_to_preferred(&mut self, preferred: NodeId) {
        if !self.may_transfer() {
            return;
        }
        let up = self.context.replica.roster().node(preferred).is_some_and(|node| node.state() == NodeState::Up);
        let metrics = self.group.metrics();
        if up && is_ready_to_lead(&metrics, preferred) && self.is_fit_to_lead(preferred).await {
            self.last_transfer_at = Some(Instant::now());
            self.transfer_leadership(preferred).await;
        }
    }

    /// A node that others do not reach, or whose disk is slow, would only have to give it away again.
    async fn is_fit_to_lead(&self, node: NodeId) -> bool {
        let Some(member) = raft_member(&self.context.replica.roster(), node) else { return false };
        let response = self.context.peers.probe_disk(node, &member.rpc_address, PROBE_TIMEOUT).await;
        response.is_some_and(|reply| !reply.fenced && !reply.unhealthy_disk)
    }

    /// Without a lease this node may be one that others do not reach: it leads no longer than it must.
    async fn step_down(&mut self) {
        let me = self.context.replica.node_id();
        let metrics = self.group.metrics();
        let next = metrics.membership_config.voter_ids().find(|voter| *voter != me && is_ready_to_lead(&metrics, *voter));
        if let Some(next) = next
            && self.may_transfer()
        {
            self.last_transfer_at = Some(Instant::now());
            self.transfer_leadership(next).await;
        }
    }

    async fn transfer_leadership(&self, to: NodeId) {
        tracing::debug!(shard = self.group.group_id.0, to = to.to_string(), "handing over a shard");
        if let Err(error) = self.group.transfer_leader(to).await {
            tracing::warn!(shard = self.group.group_id.0, %error, "leadership could not be handed over");
        }
    }
}

/// Whether the member could lead at once: it has answered just now, too.
fn is_ready_to_lead(metrics: &RaftMetrics, member: NodeId) -> bool {
    let acked_at = metrics.heartbeat.as_ref().and_then(|acks| acks.get(&member).cloned().flatten());
    acked_at.is_some_and(|at| at.elapsed() < MAX_HEARTBEAT_AGE) && is_caught_up(metrics, member)
}

/// Whether the member has nearly all that this leader has.
fn is_caught_up(metrics: &RaftMetrics, member: NodeId) -> bool {
    let matched = metrics.replication.as_ref().and_then(|matched| matched.get(&member).copied().flatten());
    let last = metrics.last_log_index.unwrap_or(0);
    matched.is_some_and(|matched| matched.index + MAX_LAG_ENTRIES >= last)
}
