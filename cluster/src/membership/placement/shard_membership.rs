//! What the leader of a shard does for it: says that it is formed, brings its members to what the roster says, and
//! hands over to the member that is to lead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::{ChangeMembers, Instant as _};
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::{NodeState, Place, Placement, command};
use tokio::time::{Instant, timeout};

use super::member_of;
use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroup;
use crate::consensus::propose::Proposals;
use crate::consensus::raft::Metrics;

/// Between two looks of a leader.
const LOOK: Duration = Duration::from_millis(250);
/// How long a change of members may take before it is looked at anew.
const CHANGE: Duration = Duration::from_secs(10);
/// Entries by which a member may be behind when it becomes a voter, or is handed the lead.
const BEHIND: u64 = 100;
/// Since when a member must have answered to be in touch.
const TOUCH: Duration = Duration::from_secs(1);
/// How long a new shard's leader waits for members that are away before it calls the shard formed.
const FORMATION: Duration = Duration::from_secs(10);
/// How soon the next leader must answer, which includes a write to its disk.
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);
/// Between two attempts to hand over.
const HAND_OVER: Duration = Duration::from_secs(5);

pub(super) struct ShardMembership {
    group: Arc<RaftGroup>,
    context: Arc<NodeContext>,
    proposals: Proposals,
    handed: Option<Instant>,
    /// Since when this node leads a shard that the roster does not know to be formed.
    unformed: Option<Instant>,
}

impl ShardMembership {
    pub(super) fn new(group: Arc<RaftGroup>, context: Arc<NodeContext>, proposals: Proposals) -> Self {
        ShardMembership { group, context, proposals, handed: None, unformed: None }
    }

    /// Until the group stops.
    pub(super) async fn run(mut self) {
        let mut leading = self.group.watch_leading();
        let mut pace = self.context.replica.pace(LOOK);
        while leading.wait_for(|term| *term != 0).await.is_ok() {
            let is_settled = self.look().await;
            // A node that has lost its route lease may soon have to step down.
            pace.next_look(!is_settled || !self.context.leases.may_route()).await;
        }
    }

    /// Returns whether the shard has the members and the leader that it should have.
    async fn look(&mut self) -> bool {
        let Some(placement) = self.context.replica.roster().placement(self.group.number).cloned() else { return false };
        if !placement.formed {
            self.tell_formed(placement).await;
        } else if !self.context.leases.may_keep_connections() {
            self.step_down().await;
        } else if !timeout(CHANGE, self.reconcile(&placement)).await.unwrap_or(true) {
            match placement.members().next() {
                Some(first) if first != self.context.replica.me() => self.hand_over(first).await,
                Some(_) | None => return true,
            }
        }
        false
    }

    /// Once every member has the beginning of the log, so that no replica that is empty refuses to vote; a member that is
    /// away is not waited for longer than a while, but a majority is.
    async fn tell_formed(&mut self, placement: Placement) {
        let metrics = self.group.metrics();
        let begun = metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        let has_begun = |member: &NodeId| {
            metrics.replication.as_ref().and_then(|matched| matched.get(member).copied().flatten()).is_some()
        };
        let since = *self.unformed.get_or_insert_with(Instant::now);
        if !begun || !(voters.iter().all(has_begun) || since.elapsed() > FORMATION) {
            return;
        }
        let place = Place { placements: vec![Placement { formed: true, ..placement }] };
        if let Err(error) = self.proposals.ask(command::Kind::Place(place)).await {
            tracing::debug!(shard = self.group.number.0, %error, "the roster does not know yet that a shard is formed");
        }
    }

    /// One step; whether there was something to change, or is.
    async fn reconcile(&self, placement: &Placement) -> bool {
        let metrics = self.group.metrics();
        let membership = metrics.membership_config.membership();
        if metrics.membership_config != metrics.committed_membership_config {
            return true;
        }
        let wanted: BTreeSet<NodeId> = placement.members().collect();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let known: BTreeSet<NodeId> = membership.nodes().map(|(id, _)| *id).collect();
        if let Some(newcomer) = wanted.difference(&known).next() {
            let Some(member) = member_of(&self.context.replica.roster(), *newcomer) else { return true };
            tracing::info!(shard = self.group.number.0, node = member.name, "a shard gets another replica");
            return self.report(self.group.awake().await.add_learner(*newcomer, member, false).await.err());
        }
        if voters == wanted && membership.get_joint_config().len() == 1 {
            let strangers: BTreeSet<NodeId> = known.difference(&wanted).copied().collect();
            if strangers.is_empty() {
                return false;
            }
            let removing = self.group.awake().await.change_membership(ChangeMembers::RemoveNodes(strangers), false);
            return self.report(removing.await.err());
        }
        if !wanted.difference(&voters).all(|newcomer| is_close(&metrics, *newcomer)) {
            return true;
        }
        let me = self.context.replica.me();
        if !wanted.contains(&me)
            && let Some(next) = wanted.iter().find(|next| voters.contains(next) && is_close(&metrics, **next))
            && self.may_hand_over()
        {
            // Who leaves does not lead its own leaving, if it can be helped.
            self.transfer(*next).await;
            return true;
        }
        self.report(self.group.awake().await.change_membership(wanted, false).await.err())
    }

    /// True, whatever it came to: the next look sees.
    fn report(&self, error: Option<impl std::fmt::Display>) -> bool {
        if let Some(error) = error {
            tracing::debug!(shard = self.group.number.0, %error, "a shard's members could not be changed yet");
        }
        true
    }

    fn may_hand_over(&self) -> bool {
        self.handed.is_none_or(|last| last.elapsed() >= HAND_OVER)
    }

    /// To the member that the roster names first, so that leaders are spread.
    async fn hand_over(&mut self, first: NodeId) {
        if !self.may_hand_over() {
            return;
        }
        let up = self.context.replica.roster().node(first).is_some_and(|node| node.state() == NodeState::Up);
        let metrics = self.group.metrics();
        if up && is_near(&metrics, first) && self.is_fit_to_lead(first).await {
            self.handed = Some(Instant::now());
            self.transfer(first).await;
        }
    }

    /// A node that others do not reach, or whose disk is slow, would only have to give it away again.
    async fn is_fit_to_lead(&self, node: NodeId) -> bool {
        let Some(member) = member_of(&self.context.replica.roster(), node) else { return false };
        let answered = self.context.peers.probe_disk(node, &member.rpc_address, PROBE_TIMEOUT).await;
        answered.is_some_and(|reply| !reply.fenced && !reply.sick_disk)
    }

    /// Without a lease this node may be one that others do not reach: it leads no longer than it must.
    async fn step_down(&mut self) {
        let me = self.context.replica.me();
        let metrics = self.group.metrics();
        let next = metrics.membership_config.voter_ids().find(|voter| *voter != me && is_near(&metrics, *voter));
        if let Some(next) = next
            && self.may_hand_over()
        {
            self.handed = Some(Instant::now());
            self.transfer(next).await;
        }
    }

    async fn transfer(&self, to: NodeId) {
        tracing::debug!(shard = self.group.number.0, to = to.to_string(), "handing over a shard");
        if let Err(error) = self.group.transfer_leader(to).await {
            tracing::warn!(shard = self.group.number.0, %error, "leadership could not be handed over");
        }
    }
}

/// Whether the member could lead at once: it has answered just now, too.
fn is_near(metrics: &Metrics, member: NodeId) -> bool {
    let answered = metrics.heartbeat.as_ref().and_then(|heard| heard.get(&member).cloned().flatten());
    answered.is_some_and(|at| at.elapsed() < TOUCH) && is_close(metrics, member)
}

/// Whether the member has nearly all that this leader has.
fn is_close(metrics: &Metrics, member: NodeId) -> bool {
    let matched = metrics.replication.as_ref().and_then(|matched| matched.get(&member).copied().flatten());
    let last = metrics.last_log_index.unwrap_or(0);
    matched.is_some_and(|matched| matched.index + BEHIND >= last)
}
