//! Where shards are, carried out: every node runs the shards that the roster places on it and lets go of the others;
//! each shard's leader brings the group's members to what the roster says; the roster's leader plans.

mod planner;
mod roster_membership;
mod shard_membership;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{Fatal, RaftError};
use rollcall_proto::schema::roster::Placement;
use rollcall_state::roster::Roster;
use tokio::time::Instant;

use crate::consensus::context::NodeContext;
use crate::consensus::groups::{GroupError, RaftGroup};
use crate::consensus::leader_client::LeaderClient;
use crate::consensus::propose::Proposals;
use crate::consensus::raft::Member;
use crate::replica::spill::Spill;
use crate::shard::hand_on::HandOn;
use crate::shard::janitor::Janitor;
use crate::shard::{ShardReplica, Shards};

pub(crate) use planner::Planner;
use rollcall_proto::ids::{GroupId, NodeEpoch, NodeId};
use shard_membership::ShardMembership;

/// Between two looks at what the roster has placed here.
const LOOK: Duration = Duration::from_millis(100);
/// Before a shard that could not be started is looked at again.
const AGAIN: Duration = Duration::from_secs(2);
/// The same for one that is moving away. Its readers on this node get nothing from its removal from the group until it is stopped.
const MOVING_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How a node is reached, by the roster.
fn member_of(roster: &Roster, node: NodeId) -> Option<Member> {
    roster.node(node).map(|node| Member { rpc_address: node.rpc_address.clone(), name: node.name.clone() })
}

/// One node's.
pub(crate) struct ShardManager {
    context: Arc<NodeContext>,
    shards: Arc<Shards>,
    spill: Arc<Spill>,
    proposals: Proposals,
    /// Shards that are left alone until then.
    later: BTreeMap<GroupId, Instant>,
    /// Shards of which the disk holds nothing.
    absent: BTreeSet<GroupId>,
}

impl ShardManager {
    pub(crate) fn new(context: Arc<NodeContext>, shards: Arc<Shards>, spill: Arc<Spill>, proposals: Proposals) -> Self {
        ShardManager { context, shards, spill, proposals, later: BTreeMap::new(), absent: BTreeSet::new() }
    }

    pub(crate) async fn run(mut self) {
        let mut pace = self.context.replica.pace(LOOK);
        loop {
            let placements = self.context.replica.roster().placements().to_vec();
            let me = self.context.replica.me();
            self.later.retain(|_, until| *until > Instant::now());
            let mut has_work = !self.later.is_empty();
            for placement in &placements {
                if self.later.contains_key(&placement.shard()) {
                    continue;
                }
                let mine = placement.is_on(me);
                let runs = self.context.groups.get(placement.shard()).is_some();
                match (mine, runs) {
                    (true, false) => self.start(placement.shard()).await,
                    (true, true) if !placement.formed => self.form(placement).await,
                    (false, true) => self.let_go(placement).await,
                    // What a stop has left behind half removed: whether it is still needed its members say.
                    (false, false) if self.has_remains(placement.shard()) => self.start(placement.shard()).await,
                    (true, true) | (false, false) => continue,
                }
                has_work = true;
            }
            pace.next_look(has_work).await;
        }
    }

    fn leave_alone(&mut self, shard: GroupId) {
        self.later.insert(shard, Instant::now() + AGAIN);
    }

    /// Looked for once.
    fn has_remains(&mut self, shard: GroupId) -> bool {
        self.absent.insert(shard) && self.context.groups.has_files(shard)
    }

    async fn start(&mut self, shard: GroupId) {
        let client = self.shards.client(shard);
        let roster = &self.context.replica;
        let replica = ShardReplica::new(shard, roster.me(), client, self.spill.clone(), roster.clock().clone());
        match self.context.groups.start_shard(replica.clone()).await {
            Ok(group) => {
                self.lead(&group, replica);
                self.absent.remove(&shard);
                let membership = ShardMembership::new(group, self.context.clone(), self.proposals.clone());
                self.context.config.supervisor.spawn("shard membership", membership.run());
            }
            Err(GroupError::Stopping) => self.leave_alone(shard),
            Err(error) => {
                tracing::error!(shard = shard.0, %error, "a shard cannot be started on this node");
                self.leave_alone(shard);
            }
        }
    }

    /// What the node does for all while it leads the shard.
    fn lead(&self, group: &RaftGroup, replica: Arc<ShardReplica>) {
        let shards = self.shards.clone();
        let leading = group.watch_leading();
        let hand_on = HandOn { shards: shards.clone(), replica: replica.clone(), leading: leading.clone() };
        let supervisor = &self.context.config.supervisor;
        supervisor.spawn("shard hand-on", hand_on.run());
        let roster = self.context.replica.clone();
        let proposals = self.proposals.clone();
        supervisor.spawn("shard janitor", Janitor { shards, roster, proposals, replica, leading }.run());
    }

    /// The first member that is up begins a shard that has never had a leader. If that member dies, the next one does. Raft
    /// allows two beginnings with the same members, and the members of a shard do not change while it forms.
    async fn form(&mut self, placement: &Placement) {
        let shard = placement.shard();
        let Some(group) = self.context.groups.get(shard) else { return };
        // A node that is not up may be replaying the roster's past, in which the shard was not formed yet.
        if *self.context.replica.epoch().borrow() == NodeEpoch(0) {
            return;
        }
        let founder = {
            let roster = self.context.replica.roster();
            placement.members().find(|id| roster.node(*id).is_some_and(|node| roster.is_current(*id, node.epoch())))
        };
        if founder != Some(self.context.replica.me()) || group.is_formed_here().await {
            return;
        }
        let members: Option<BTreeMap<NodeId, Member>> = {
            let roster = self.context.replica.roster();
            placement.members().map(|node| Some((node, member_of(&roster, node)?))).collect()
        };
        let Some(members) = members else { return };
        match group.raft.initialize(members).await {
            Ok(()) | Err(RaftError::Fatal(Fatal::Stopped)) => {}
            Err(error) => {
                tracing::error!(shard = shard.0, %error, "a shard could not be formed");
                self.leave_alone(shard);
            }
        }
    }

    /// A replica that the roster no longer places here stays until the shard's members have been changed: until then
    /// its majority may need it.
    async fn let_go(&mut self, placement: &Placement) {
        let shard = placement.shard();
        self.later.insert(shard, Instant::now() + MOVING_RETRY_INTERVAL);
        if placement.members.is_empty() || *self.context.replica.epoch().borrow() == NodeEpoch(0) {
            return;
        }
        let Some(members) = LeaderClient::elsewhere(self.context.clone(), shard).settled_members().await else {
            return;
        };
        if members.is_empty() || members.contains(&self.context.replica.me()) {
            return;
        }
        match self.context.groups.remove_shard(shard).await {
            Ok(()) => {
                self.absent.insert(shard);
                tracing::info!(shard = shard.0, "this node no longer holds the shard");
            }
            Err(error) => tracing::error!(shard = shard.0, %error, "a shard that has moved away cannot be removed"),
        }
    }
}
