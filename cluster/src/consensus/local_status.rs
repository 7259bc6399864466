//! The status of this node, as it reports it to the other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rollcall_schema::ids::{GroupId, NodeEpoch, NodeId};
use rollcall_schema::node::{GroupList, PingReply, ShardSummary, VoterSet};
use rollcall_util::clock::{boottime, wall_ms};
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;

use super::state_budget::StateBudget;
use crate::NodeFailure;
use crate::consensus::groups::RaftGroups;
use crate::consensus::lease::NodeLeases;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_health::DiskHealth;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::downtime::DowntimeClock;
use crate::node::level::supported_level;
use crate::node::low_disk::ReplicaAdmission;
use crate::replica::RosterReplica;
use crate::replica::progress::MAX_REPLICA_LAG;
use crate::transport::identity::RecentCallers;

/// Determines whether this node is fit to lead and to vote, and builds its responses to pings.
pub(crate) struct LocalStatus {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub callers: RecentCallers,
    pub leases: Arc<NodeLeases>,
    pub downtime_clock: Arc<DowntimeClock>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub admission: Arc<ReplicaAdmission>,
    pub state_budget: Arc<StateBudget>,
    pub disk_health: watch::Sender<DiskHealth>,
    /// Set once the node has been asked to stop.
    pub is_stopping: AtomicBool,
    /// A random id of this process. It distinguishes the node from a duplicate that runs on a copy of its data
    /// directory.
    pub instance_id: u64,
}

impl LocalStatus {
    /// Returns whether this node is fit to lead a group: it has a lease and is not being repaired.
    pub(crate) fn may_lead(&self) -> bool {
        self.leases.may_keep_connections() && !self.groups.vote_guard().is_repairing()
    }

    /// Returns whether this node votes in a group and has caught up with it. For the roster, a lease proves the latter.
    pub(crate) fn is_caught_up_voter(&self, group: GroupId) -> bool {
        let is_recent = |at| boottime().since(at) <= MAX_REPLICA_LAG.max(self.config.route_lease);
        let has_caught_up = match self.groups.shard(group) {
            Some(replica) => replica.has_caught_up() && replica.leader_observed_at().is_some_and(is_recent),
            None => self.leases.has_recent_quorum_contact(),
        };
        has_caught_up && self.groups.get(group).is_some_and(|group| group.voters().contains(&self.replica.node_id()))
    }

    fn shard_summary(&self, shard: GroupId) -> Option<ShardSummary> {
        let replica = self.groups.shard(shard)?;
        let encode = |voters: &BTreeSet<NodeId>| VoterSet { ids: voters.iter().map(|voter| voter.0).collect() };
        let voter_sets = self.groups.get(shard)?.voter_sets().iter().map(encode).collect();
        let state = replica.shard();
        Some(ShardSummary {
            shard: shard.0,
            voter_sets,
            stored_bytes: state.body_bytes(),
            message_count: state.body_count() as u64,
            inbox_count: state.inbox_count() as u64,
            messages_per_second: replica.messages_per_second(),
        })
    }

    /// Returns this node's status, with which it responds to a ping.
    pub(crate) fn ping_reply(&self) -> PingReply {
        let groups = self.groups.all().into_iter().map(|group| group.group_id);
        let caught_up: Vec<GroupId> = groups.filter(|group| self.is_caught_up_voter(*group)).collect();
        let is_low = self.disk_space.is_low();
        let dispensable =
            if is_low { self.admission.dispensable_shards(self.replica.node_id()) } else { BTreeSet::new() };
        PingReply {
            caught_up: Some(GroupList { groups: caught_up.iter().map(|group| group.0).collect() }),
            shards: caught_up.iter().filter_map(|group| self.shard_summary(*group)).collect(),
            dispensable_in: dispensable.iter().map(|shard| shard.0).collect(),
            max_feature_level: supported_level(),
            fenced: !self.may_lead(),
            instance_id: self.instance_id,
            unhealthy_disk: self.disk_health.get().is_unhealthy
                || matches!(self.config.supervisor.failure(), Some(NodeFailure::Disk(_))),
            // A node that has never run has no downtime to decide, but only knows the time once it has registered.
            is_downtime_decided: self.downtime_clock.is_decided() && self.replica.epoch().get() != NodeEpoch(0),
            log_time_ms: self.downtime_clock.log_time(self.replica.clock()).0,
            wall_clock_ms: wall_ms(),
            is_stopping: self.is_stopping.load(Ordering::Acquire),
            low_disk_space: is_low,
            disk: Some(self.admission.local_disk_report()),
            state: Some(self.state_budget.local_report()),
            moved_callers: self.callers.moved(),
            lacks_peers: self.config.lacks_peers(),
            links: Some(self.groups.links().own_report()),
            padding: Bytes::new(),
        }
    }
}
