//! Carries out the placement of shards.
//!
//! The roster leader plans which nodes hold each shard (`planner`). Each shard's leader changes its Raft membership to
//! match (`shard_membership`). And the [`ShardManager`] of every node starts the shards that are placed on it and
//! removes the others. The planner also splits shards, whose `children` begin as parts of the local replicas.

mod capacity;
mod children;
mod planner;
mod roster_membership;
mod shard_membership;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{Fatal, RaftError};
use rollcall_schema::roster::ShardPlacement;
use rollcall_state::delayed::DELAYED_SHARD;
use rollcall_state::roster::Roster;
use rollcall_storage::RepairMarker;
use rollcall_util::clock::boottime;
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::consensus::group_labels::{always_enabled_group_span, group_span};
use crate::consensus::groups::{RaftGroup, RaftGroupError, RaftGroups};
use crate::consensus::leader_client::{LeaderAccess, LeaderClient};
use crate::consensus::leader_task::{LeaderTask, run_while_leading};
use crate::consensus::lease::NodeLeases;
use crate::consensus::raft::MemberInfo;
use crate::consensus::roster_queue::RosterClient;
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::low_disk::ReplicaAdmission;
use crate::replica::RosterReplica;
use crate::shard::cleanup::ShardCleanupTask;
use crate::shard::delayed::DelayedTask;
use crate::shard::handoff::HandoffTask;
use crate::shard::outbox::Outbox;
use crate::shard::receipts::ReceiptTask;
use crate::shard::{ShardReplica, ShardRouter};
use crate::transport::peers::PeerConnections;

pub(crate) use capacity::disk_capacity;
pub use planner::SplitObstacle;
pub(crate) use planner::{PlacementController, PlannerState, split_obstacle};
use rollcall_schema::ids::{GroupId, NodeId};
pub(crate) use roster_membership::RosterMembership;
use shard_membership::{RECONCILE_INTERVAL, ShardMembership};

/// How often the placements are checked while there is work or the roster changes.
const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before retrying a shard that could not be started or formed.
const START_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The delay between checks of a shard that is moving off this node. It is short because a replica that has left the
/// group receives no more entries, and its readers only switch to another replica once it is stopped.
const MOVING_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns a node's name and address from the roster, as a Raft member.
fn raft_member(roster: &Roster, node: NodeId) -> Option<MemberInfo> {
    roster.nodes().get(node).map(|node| MemberInfo { rpc_address: node.rpc_address.clone(), name: node.name.clone() })
}

/// The task that starts, forms and removes the local shard replicas according to the roster's placements.
pub(crate) struct ShardManager {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub peers: PeerConnections,
    pub leases: Arc<NodeLeases>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub admission: Arc<ReplicaAdmission>,
    pub repair_marker: RepairMarker,
    pub leader_access: Arc<LeaderAccess>,
    pub shards: Arc<ShardRouter>,
    pub proposals: RosterClient,
    /// The shards that are skipped until the given time.
    pub retry_at: BTreeMap<GroupId, Instant>,
    /// The shards that are not placed here and need no further check for leftover files.
    pub absent: BTreeSet<GroupId>,
}

impl ShardManager {
    pub(crate) async fn run(mut self) {
        let mut ticker = self.replica.ticker(PLACEMENT_POLL_INTERVAL);
        loop {
            let placements = self.replica.roster().shards().placements().to_vec();
            let me = self.replica.node_id();
            self.retry_at.retain(|_, until| *until > Instant::now());
            let mut has_work = !self.retry_at.is_empty();
            for placement in &placements {
                self.maintain_replica(placement.shard());
                if self.retry_at.contains_key(&placement.shard()) {
                    continue;
                }
                let is_placed_here = placement.is_on(me);
                let is_running = self.groups.get(placement.shard()).is_some();
                match (is_placed_here, is_running) {
                    (true, false) => self.start(placement.shard()).await,
                    (true, true) if !placement.formed => self.initialize_shard(placement).await,
                    (true, true) if self.must_replace(placement.shard()) => self.replace(placement.shard()).await,
                    (false, true) => self.remove_if_no_longer_member(placement).await,
                    // A restart may have interrupted its removal. Start it, so that its leader can say whether it is
                    // still needed.
                    (false, false) if self.has_leftover_files(placement.shard()) => self.start(placement.shard()).await,
                    (true, true) | (false, false) => continue,
                }
                has_work = true;
            }
            ticker.tick(has_work).await;
        }
    }

    fn retry_later(&mut self, shard: GroupId) {
        self.retry_at.insert(shard, Instant::now() + START_RETRY_INTERVAL);
    }

    /// Returns whether the disk has files of a shard that is not placed here. Each shard is checked only once.
    fn has_leftover_files(&mut self, shard: GroupId) -> bool {
        self.absent.insert(shard) && self.groups.has_files(shard)
    }

    fn maintain_replica(&self, shard: GroupId) {
        let Some(replica) = self.groups.shard(shard) else { return };
        replica.set_budget(self.budget_bytes(shard));
        replica.sample_rate(boottime());
        children::release_children(&self.groups, &self.replica, &replica);
    }

    /// Returns a shard's share of `inbox.max_memory`, which a small disk lowers.
    fn budget_bytes(&self, shard: GroupId) -> u64 {
        let node_bytes = self.config.inbox_memory_bytes.min(self.disk_space.max_unsaved_bytes());
        self.replica.roster().shards().map().range_of(shard).share_of(node_bytes)
    }

    async fn start(&mut self, shard: GroupId) {
        let parent = self.replica.roster().shards().map().origin_of(shard).map(|split| split.parent());
        if let Some(parent) = parent {
            match children::prepare_child(&self.groups, &self.replica, &self.disk_space, parent, shard).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    tracing::error!(shard = shard.0, %error, "failed to store new shard; will retry");
                    return self.retry_later(shard);
                }
            }
        }
        let client = self.shards.client(shard);
        let roster = &self.replica;
        let replica = ShardReplica::new(
            shard,
            roster.node_id(),
            client,
            self.groups.bodies().clone(),
            self.budget_bytes(shard),
            roster.clock().clone(),
        );
        if let Some(parent) = parent.and_then(|parent| self.groups.shard(parent)) {
            replica.inherit_retained_writers(&parent);
        }
        match self.groups.start_shard(replica.clone()).await {
            Ok(group) => {
                self.spawn_leader_tasks(&group, replica);
                self.absent.remove(&shard);
                let task = run_while_leading(group.watch_leader_term(), self.membership_task(group));
                self.config.supervisor.spawn("shard membership", task.instrument(always_enabled_group_span(shard)));
            }
            Err(RaftGroupError::Stopping) => self.retry_later(shard),
            Err(error) => {
                tracing::error!(shard = shard.0, %error, "failed to start shard");
                self.retry_later(shard);
            }
        }
    }

    fn membership_task(&self, group: Arc<RaftGroup>) -> ShardMembership {
        ShardMembership {
            group,
            replica: self.replica.clone(),
            groups: self.groups.clone(),
            peers: self.peers.clone(),
            leases: self.leases.clone(),
            disk_space: self.disk_space.clone(),
            admission: self.admission.clone(),
            proposals: self.proposals.clone(),
            ticker: self.replica.ticker(RECONCILE_INTERVAL),
            last_transfer_at: None,
            forming_since: None,
        }
    }

    /// Spawns the tasks of a shard that work while this node leads it.
    fn spawn_leader_tasks(&self, group: &RaftGroup, replica: Arc<ShardReplica>) {
        let shards = self.shards.clone();
        let handoff = HandoffTask { shards: shards.clone(), replica: replica.clone() };
        self.spawn_leader_task("shard handoff", group, handoff);
        let outbox = Outbox { shards: shards.clone(), replica: replica.clone() };
        self.spawn_leader_task("shard receipts", group, ReceiptTask { outbox: outbox.clone() });
        if group.group_id == DELAYED_SHARD {
            let task = DelayedTask { outbox, transfer_gate: group.transfer_gate.clone(), published: Vec::new() };
            self.spawn_leader_task("delayed messages", group, task);
        }
        let roster = self.replica.clone();
        let proposals = self.proposals.clone();
        let cleanup = ShardCleanupTask { shards, roster, proposals, replica, next_page: 0, last_origin: None };
        self.spawn_leader_task("shard cleanup", group, cleanup);
    }

    fn spawn_leader_task(&self, name: &'static str, group: &RaftGroup, task: impl LeaderTask) {
        let running = run_while_leading(group.watch_leader_term(), task);
        self.config.supervisor.spawn(name, running.instrument(group_span(group.group_id)));
    }

    /// Initializes the Raft group of a new shard if this node is its first member that is up.
    ///
    /// If that member dies, the next one takes over. Raft allows several nodes to initialize a group with the same
    /// members, and a shard's members do not change while it forms.
    async fn initialize_shard(&mut self, placement: &ShardPlacement) {
        let shard = placement.shard();
        let Some(group) = self.groups.get(shard) else { return };
        // A node that is not up may be replaying old roster entries, from before the shard was formed.
        if !self.replica.is_up() {
            return;
        }
        let founder = {
            let roster = self.replica.roster();
            placement
                .members()
                .find(|id| roster.nodes().get(*id).is_some_and(|node| roster.nodes().is_current(*id, node.epoch())))
        };
        if founder != Some(self.replica.node_id()) || group.is_initialized().await {
            return;
        }
        let members: Option<BTreeMap<NodeId, MemberInfo>> = {
            let roster = self.replica.roster();
            placement.members().map(|node| Some((node, raft_member(&roster, node)?))).collect()
        };
        let Some(members) = members else { return };
        match group.raft.initialize(members).await {
            Ok(()) | Err(RaftError::Fatal(Fatal::Stopped)) => {}
            Err(error) => {
                tracing::error!(shard = shard.0, %error, "failed to initialize shard");
                self.retry_later(shard);
            }
        }
    }

    /// Returns whether the replica keeps the leader's snapshot from fitting, and the other voters are a quorum without it.
    fn must_replace(&self, shard: GroupId) -> bool {
        let Self { groups, admission, replica, .. } = self;
        groups.shard(shard).is_some_and(|replica| replica.take_replacement_request())
            && admission.dispensable_shards(replica.node_id()).contains(&shard)
            && !groups.vote_guard().is_repaired(shard)
    }

    /// Deletes an outdated replica, so that an empty one is started. The node forgets entries that it has acknowledged, so
    /// this is a [repair](crate::recovery::repair): it does not vote until it has caught up, even after a restart.
    async fn replace(&self, shard: GroupId) {
        let groups = &self.groups;
        let replacing = async {
            if !groups.vote_guard().is_repairing() {
                let marker = self.repair_marker.clone();
                run_blocking(move || marker.set()).await.flatten().map_err(RaftGroupError::RemoveFiles)?;
                groups.vote_guard().begin_repair();
            }
            groups.remove_shard(shard).await
        };
        match replacing.await {
            Ok(()) => {
                tracing::warn!(shard = shard.0, "deleted outdated replica to make room for the leader's snapshot")
            }
            Err(error) => tracing::error!(shard = shard.0, %error, "failed to delete outdated replica"),
        }
    }

    /// Removes a replica that the roster no longer places here, once the shard's leader confirms that it has left the
    /// group. Until then the quorum may need it.
    async fn remove_if_no_longer_member(&mut self, placement: &ShardPlacement) {
        let shard = placement.shard();
        self.retry_at.insert(shard, Instant::now() + MOVING_RETRY_INTERVAL);
        if placement.members.is_empty() || !self.replica.is_up() {
            return;
        }
        let Some(members) =
            LeaderClient::ignoring_local_replica(self.leader_access.clone(), shard).stable_voters().await
        else {
            return;
        };
        if members.is_empty() || members.contains(&self.replica.node_id()) {
            return;
        }
        match self.groups.remove_shard(shard).await {
            Ok(()) => {
                self.absent.insert(shard);
                tracing::info!(shard = shard.0, "removed shard from this node");
            }
            Err(error) => tracing::error!(shard = shard.0, %error, "failed to remove shard from this node"),
        }
    }
}
