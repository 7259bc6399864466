//! The roster leader's planning of splits, and of which nodes hold which shards. It also drives the changes of the
//! roster's own membership.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::ids::{GroupId, NodeEpoch, NodeId};
use rollcall_schema::roster::{NodeState, PlaceShards, ShardPlacement, SplitShard, roster_command};
use rollcall_state::roster::{DiskCapacity, Roster};
use tokio::time::Instant;

use super::capacity::disk_capacity;
use super::roster_membership::RosterMembership;
use crate::consensus::groups::RaftGroup;
use crate::consensus::leader_client::{LeaderAccess, LeaderClient};
use crate::consensus::peer_monitor::PeerMonitor;
use crate::consensus::roster_queue::RosterClient;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::low_disk::ReplicaAdmission;
use crate::replica::RosterReplica;

/// How many unsettled shards are asked for their membership per tick.
const MAX_SHARDS_CHECKED_PER_TICK: usize = 8;
/// How long no node may have joined, restarted or left before a shard splits by itself. Nodes are added one after another,
/// and a split for a passing size cannot be undone.
const STEADY_TIME: Duration = Duration::from_secs(30);

/// Proposes shard placements that match the current nodes, zones and free space, moving one replica at a time.
pub(crate) struct PlacementController {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub admission: Arc<ReplicaAdmission>,
    pub leader_access: Arc<LeaderAccess>,
    pub group: Arc<RaftGroup>,
    pub proposals: RosterClient,
    pub peer_monitor: Arc<PeerMonitor>,
    pub roster_membership: RosterMembership,
    pub state: PlannerState,
}

/// What the planner remembers from one tick to the next.
pub(crate) struct PlannerState {
    /// The term that `leader_since` and `unsettled` belong to.
    term: u64,
    leader_since: Instant,
    /// The shards whose Raft membership may not match their placement yet. While there are any, no other shard is
    /// moved.
    unsettled: BTreeSet<GroupId>,
    /// The shards above this number have not been added to `unsettled` yet.
    seen_shard_count: u32,
    /// The nodes with their epochs, which have been the same since `steady_since`.
    nodes: Vec<(NodeId, NodeEpoch)>,
    steady_since: Instant,
}

impl Default for PlannerState {
    fn default() -> Self {
        PlannerState {
            term: 0,
            leader_since: Instant::now(),
            unsettled: BTreeSet::new(),
            seen_shard_count: 0,
            nodes: Vec::new(),
            steady_since: Instant::now(),
        }
    }
}

impl PlacementController {
    /// Takes the next step of placement and of roster membership. Call it only while this node leads the roster in
    /// `term`.
    pub(crate) async fn tick(&mut self, term: u64) {
        if term != self.state.term {
            self.state.term = term;
            self.state.leader_since = Instant::now();
            self.state.seen_shard_count = 0;
        }
        let map_version = self.observe_roster();
        self.remove_settled_shards().await;
        match self.plan_split() {
            Some(split) => self.propose_split(split).await,
            None => self.propose_placements(map_version).await,
        }
        self.record_balance().await;
        self.roster_membership.tick(self.state.unsettled.is_empty()).await;
    }

    /// Records new shards and changes of the nodes. Returns the version of the map.
    fn observe_roster(&mut self) -> u32 {
        let roster = self.replica.roster();
        self.state.unsettled.extend((self.state.seen_shard_count + 1..=roster.shards().count()).map(GroupId));
        self.state.seen_shard_count = roster.shards().count();
        let nodes: Vec<_> = roster.nodes().iter().map(|node| (node.id(), node.epoch())).collect();
        if nodes != self.state.nodes {
            self.state.nodes = nodes;
            self.state.steady_since = Instant::now();
        }
        roster.shards().map().version()
    }

    async fn record_balance(&self) {
        let record = self.replica.roster().shard_planner().unrecorded_balance(self.config.splits_automatically);
        if let Some(record) = record
            && let Err(error) = self.proposals.propose(roster_command::Kind::RecordShardBalance(record)).await
        {
            tracing::debug!(%error, "failed to record the balance of shards; will retry");
        }
    }

    /// Returns the next split, if one is due and nothing else is changing.
    fn plan_split(&self) -> Option<SplitShard> {
        let roster = self.replica.roster();
        let is_automatic_by_default = self.config.splits_automatically;
        let is_early = roster.shards().splits_automatically(is_automatic_by_default)
            && self.state.steady_since.elapsed() < STEADY_TIME;
        let is_settled = self.state.unsettled.is_empty() && self.state.seen_shard_count == roster.shards().count();
        if is_early || !is_settled || split_obstacle(&self.disk_space, &roster).is_some() {
            return None;
        }
        let split = roster.shards().map().next_split(roster.shard_planner().target_count(is_automatic_by_default))?;
        Some(SplitShard { split: Some(split), voters: roster.shards().placement(split.parent())?.members.clone() })
    }

    async fn propose_split(&mut self, command: SplitShard) {
        let split = command.split.unwrap_or_default();
        // A move whose proposal has timed out may have begun after all. The child is founded by the voters in
        // the command, which must therefore be the nodes that hold the parent.
        let voters = LeaderClient::new(self.leader_access.clone(), split.parent()).stable_voters().await;
        if voters.map(BTreeSet::from_iter) != Some(command.voters.iter().copied().map(NodeId).collect()) {
            self.state.unsettled.insert(split.parent());
            return;
        }
        tracing::info!(shard = split.parent, child = split.child, "splitting shard");
        if let Err(error) = self.proposals.propose(roster_command::Kind::SplitShard(command)).await {
            tracing::warn!(%error, "failed to propose split of shard");
        }
    }

    async fn propose_placements(&mut self, map_version: u32) {
        let changes = self.plan_changes();
        if changes.is_empty() {
            return;
        }
        // New shards and changes of the preferred leader can all happen together. Changes that move data go one at a
        // time, and the plan lists the repairs first.
        let (moving, without_data_move) = self.split_by_data_move(changes);
        let step = if without_data_move.is_empty() && self.state.unsettled.is_empty() {
            moving.into_iter().take(1).collect()
        } else {
            without_data_move
        };
        if step.is_empty() {
            return;
        }
        let shards: Vec<GroupId> = step.iter().map(|placement: &ShardPlacement| placement.shard()).collect();
        let command =
            roster_command::Kind::PlaceShards(PlaceShards { placements: step, map_version: Some(map_version) });
        if let Err(error) = self.proposals.propose(command).await {
            tracing::warn!(%error, "failed to propose shard placement");
        }
        self.state.unsettled.extend(shards);
    }

    /// Returns the placements that differ from the roster's.
    fn plan_changes(&self) -> Vec<ShardPlacement> {
        let members = self.group.members();
        let voters = self.group.voters();
        let roster = self.replica.roster();
        let stays = |id: &NodeId| roster.nodes().get(*id).is_some_and(|node| !node.leaving);
        let nodes: Vec<NodeId> = members.into_keys().filter(stays).collect();
        // Wait for all voters and their zones, because a good first placement is cheaper than correcting it later.
        let is_waiting_for_zones =
            self.config.zone.is_some() && roster.shards().placements().iter().all(|placement| !placement.formed);
        let is_known = |voter: &NodeId| {
            roster.nodes().get(*voter).is_some_and(|node| !is_waiting_for_zones || !node.zone.is_empty())
        };
        let all_voters_known = voters.iter().all(is_known);
        if !all_voters_known && self.state.leader_since.elapsed() < self.config.node_timeout {
            return Vec::new();
        }
        // Usually nothing has to move, and collecting the reports would be most of the work of an idle leader.
        if roster.shard_planner().next_placements(&nodes, &DiskCapacity::default()).is_empty() {
            return Vec::new();
        }
        drop(roster);
        let capacity = disk_capacity(&self.replica, &self.admission, &self.peer_monitor.replies_of_all_nodes());
        let roster = self.replica.roster();
        let mut changes = roster.shard_planner().next_placements(&nodes, &capacity);
        // Only a replica that is up to date reports its size, and a shard of unknown size would seem to fit anywhere.
        changes.retain(|change| {
            let current = roster.shards().placement(change.shard()).filter(|current| current.formed);
            let adds_replica = current.is_some_and(|current| change.members().any(|node| !current.is_on(node)));
            !adds_replica || capacity.shard_bytes.contains_key(&change.shard())
        });
        changes
    }

    /// Splits the changes into those that alter the members of an existing shard, and the rest.
    fn split_by_data_move(&self, changes: Vec<ShardPlacement>) -> (Vec<ShardPlacement>, Vec<ShardPlacement>) {
        let roster = self.replica.roster();
        changes.into_iter().partition(|change| {
            let current = roster.shards().placement(change.shard());
            current.is_some_and(|current| member_set(current) != member_set(change))
        })
    }

    /// Asks some unsettled shards for their voters, and removes from `unsettled` those whose voters match their
    /// placement.
    async fn remove_settled_shards(&mut self) {
        let to_check: Vec<GroupId> = self.state.unsettled.iter().copied().take(MAX_SHARDS_CHECKED_PER_TICK).collect();
        for shard in to_check {
            let voters = LeaderClient::new(self.leader_access.clone(), shard).stable_voters().await;
            let voters: Option<BTreeSet<NodeId>> = voters.map(BTreeSet::from_iter);
            let roster = self.replica.roster();
            let placement = roster.shards().placement(shard);
            let settled = placement.is_none_or(|placement| {
                let placed = member_set(placement);
                placed.is_empty() || (placement.formed && voters.as_ref() == Some(&placed))
            });
            if settled {
                self.state.unsettled.remove(&shard);
            }
        }
    }
}

/// What keeps all shards from splitting.
#[derive(Debug, thiserror::Error)]
pub enum SplitObstacle {
    #[error("{0} is down, stopping or leaving")]
    UnsteadyNode(String),
    #[error("{0} is low on disk space")]
    LowDisk(String),
}

pub(crate) fn split_obstacle(disk_space: &DiskSpaceMonitor, roster: &Roster) -> Option<SplitObstacle> {
    if let Some(node) = roster.nodes().iter().find(|node| node.leaving || node.state() != NodeState::Up) {
        return Some(SplitObstacle::UnsteadyNode(node.name.clone()));
    }
    let low = roster.nodes().iter().find(|node| disk_space.is_low_on_any([node.id()]))?;
    Some(SplitObstacle::LowDisk(low.name.clone()))
}

fn member_set(placement: &ShardPlacement) -> BTreeSet<NodeId> {
    placement.members().collect()
}
