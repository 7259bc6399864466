//! Reports the status of Raft groups and peers for the API and metrics.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::Instant as _;
use rollcall_schema::ids::{GroupId, LogIndex, NodeId};
use rollcall_schema::roster::NodeState;
use rollcall_state::delayed::DELAYED_SHARD;
use rollcall_state::inbox::BodyTotals;
use rollcall_state::roster::Roster;
use rollcall_storage::RaftLogStats;
use rollcall_util::clock::boottime;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;

use crate::consensus::group_labels::group_name;
use crate::consensus::groups::{RaftGroup, RaftGroups};
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::NodeLeases;
use crate::consensus::link_health::LinkFault;
use crate::consensus::local_status::LocalStatus;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::consensus::raft::LogId;
use crate::node::config::ClusterNodeConfig;
use crate::node::damage::DamageStatus;
use crate::node::disk_health::DiskHealth;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::low_disk::ReplicaAdmission;
use crate::recovery::state_check::hash_state;
use crate::replica::RosterReplica;
use crate::transport::forward::OutboundLinks;
use crate::transport::peers::PeerConnections;

/// It is short, because the status is polled, above all while a node fails.
const MIN_STATUS_PING_TIMEOUT: Duration = Duration::from_millis(500);

/// The status of one Raft group, as seen from this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftGroupStatus {
    /// 0 is the roster, and all others are shards.
    pub group_id: GroupId,
    /// Whether this node runs a replica. Without one, only `voters` is filled in.
    pub has_replica: bool,
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Index of the last entry in this node's log.
    pub last_index: LogIndex,
    pub applied_index: LogIndex,
    /// Index of the last entry that was deleted from this node's log.
    pub purged_index: LogIndex,
    pub voters: Vec<NodeId>,
    /// The members that do not vote.
    pub learners: Vec<NodeId>,
    /// Whether this node is the leader and a quorum has confirmed that within the last route lease.
    pub is_confirmed_leader: bool,
    /// Whether another node is the leader and this one has heard from it recently.
    pub is_following: bool,
    /// How many entries each other member is behind. Only the leader knows this.
    pub replication_lag: Vec<(NodeId, u64)>,
    /// The index and the size in bytes of the latest local snapshot.
    pub snapshot: Option<(u64, u64)>,
}

/// The status of another node, as seen from this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    pub name: String,
    /// The time since its last ping response, or `None` if it is not up and therefore not pinged.
    pub silence: Option<Duration>,
    /// The total number of pings that it has not responded to.
    pub failed_pings: u64,
    /// The number of forwarded messages that it has not acknowledged.
    pub unacked_messages: usize,
    /// How long it has acknowledged none of these messages.
    pub link_stalled_for: Duration,
    /// How far its wall clock is ahead of this node's, or `None` before its first response.
    pub clock_offset_ms: Option<i64>,
    /// Whether its disk has failed, or is [unhealthy](crate::DiskHealth::is_unhealthy).
    pub has_unhealthy_disk: bool,
    /// Whether its `cluster.peers` names no other node.
    pub lacks_peers: bool,
}

/// The totals over the shards that this node leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardTotals {
    pub inboxes: usize,
    /// The number of stored message bodies, including retained ones. A message counts once, however many inboxes it is
    /// in.
    pub messages: usize,
    /// The total size of the stored message bodies.
    pub bytes: u64,
    /// The number of retained messages.
    pub retained: usize,
    /// The number and size of the delayed messages, which also count among the stored bodies.
    pub delayed: BodyTotals,
}

impl RaftGroupStatus {
    /// Returns the group's display name: `roster` or `shard-N`.
    pub fn name(&self) -> String {
        group_name(self.group_id)
    }

    fn from_group(group: &RaftGroup, max_ack_age: Duration) -> RaftGroupStatus {
        let metrics = group.metrics();
        let last = metrics.last_log_index.unwrap_or(0);
        let others = metrics.replication.iter().flatten().filter(|(id, _)| **id != metrics.id);
        let lag = |matched: &Option<LogId>| last.saturating_sub(matched.as_ref().map_or(0, |id| id.index));
        let replication_lag = others.map(|(id, matched)| (*id, lag(matched))).collect();
        let voters: Vec<NodeId> = metrics.membership_config.voter_ids().collect();
        let has_quorum = voters.len() == 1
            || metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < max_ack_age)
            || group.liveness.last_quorum_ack().is_some_and(|at| boottime() < at + max_ack_age);
        let nodes = metrics.membership_config.membership().nodes().map(|(id, _)| *id);
        RaftGroupStatus {
            group_id: group.group_id,
            has_replica: true,
            leader: metrics.current_leader,
            term: metrics.current_term,
            last_index: LogIndex(last),
            applied_index: metrics.last_applied.map_or(LogIndex(0), |id| LogIndex(id.index())),
            purged_index: metrics.purged.map_or(LogIndex(0), |id| LogIndex(id.index())),
            learners: nodes.filter(|id| !voters.contains(id)).collect(),
            voters,
            is_confirmed_leader: group.leader_term().is_some() && has_quorum,
            is_following: group.leader_term().is_none() && group.has_live_leader(),
            replication_lag,
            snapshot: group.snapshots.latest().map(|latest| (latest.index, latest.len)),
        }
    }
}

/// Calls `poll` until it returns a value. It bridges the instant between applying an entry and publishing its index.
fn spin_until_some<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    loop {
        match poll() {
            Some(found) => return found,
            None => std::thread::yield_now(),
        }
    }
}

/// This node's view of the Raft groups, the other nodes and its own disk.
pub struct ClusterStatus {
    pub(crate) config: Arc<ClusterNodeConfig>,
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) leader_service: Arc<LeaderService>,
    pub(crate) peers: PeerConnections,
    pub(crate) leases: Arc<NodeLeases>,
    pub(crate) disk_space: Arc<DiskSpaceMonitor>,
    pub(crate) admission: Arc<ReplicaAdmission>,
    pub(crate) disk_health: watch::Sender<DiskHealth>,
    pub(crate) other_cluster: watch::Sender<Vec<String>>,
    pub(crate) local_status: Arc<LocalStatus>,
    pub(crate) peer_monitor: Arc<PeerMonitor>,
    pub(crate) links: Arc<OutboundLinks>,
}

impl ClusterStatus {
    /// Returns the status of the roster, followed by the shards in order.
    pub fn groups(&self) -> Vec<RaftGroupStatus> {
        let running = self.groups.all();
        let max_ack_age = self.config.route_lease;
        let mut groups: Vec<RaftGroupStatus> =
            running.iter().map(|group| RaftGroupStatus::from_group(group, max_ack_age)).collect();
        for placement in self.replica.roster().shards().placements() {
            if groups.iter().all(|group| group.group_id != placement.shard()) {
                let voters = placement.members().collect();
                groups.push(RaftGroupStatus { group_id: placement.shard(), voters, ..RaftGroupStatus::default() });
            }
        }
        groups.sort_by_key(|group| group.group_id);
        groups
    }

    /// Returns the status of all other nodes.
    pub fn peers(&self) -> Vec<PeerStatus> {
        let others = |roster: &Roster| -> Vec<(NodeId, String)> {
            roster
                .nodes()
                .iter()
                .filter(|node| node.id() != self.replica.node_id())
                .map(|node| (node.id(), node.name.clone()))
                .collect()
        };
        let others = others(&self.replica.roster());
        let status = |(id, name)| {
            let (silence, failed_pings) = self.peer_monitor.ping_status(id);
            let clock_offset_ms = self.peer_monitor.clock_offset_ms(id);
            let unacked_messages = self.links.unacked_count(id);
            let link_stalled_for = self.links.stalled_for(id);
            let has_unhealthy_disk = self.peer_monitor.has_unhealthy_disk(id);
            PeerStatus {
                name,
                silence,
                failed_pings,
                unacked_messages,
                link_stalled_for,
                clock_offset_ms,
                has_unhealthy_disk,
                lacks_peers: self.peer_monitor.lacks_peers(id),
            }
        };
        others.into_iter().map(status).collect()
    }

    /// Returns the lasting faults of the links between running nodes.
    pub fn link_faults(&self) -> Vec<LinkFault> {
        self.groups.links().verdict().proven_faults.clone()
    }

    /// Returns the nodes whose links to most others are broken or slow.
    pub fn nodes_with_faulty_links(&self) -> Vec<NodeId> {
        self.groups.links().verdict().impaired.iter().copied().collect()
    }

    /// Returns how long a node that is up has not responded to pings, if that is longer than a route lease.
    pub fn silence_of(&self, node: NodeId) -> Option<Duration> {
        self.peer_monitor.ping_status(node).0.filter(|silence| *silence > self.config.route_lease)
    }

    /// Returns false if a node has not responded to pings for a route lease, or reports an unhealthy disk. A node that
    /// is not up is not pinged, so the result is true for it.
    pub fn is_responsive(&self, node: NodeId) -> bool {
        self.silence_of(node).is_none() && !self.peer_monitor.has_unhealthy_disk(node)
    }

    /// Returns whether what this node knows about sessions and other nodes is at most one node lease old.
    pub fn has_current_roster(&self) -> bool {
        self.leases.may_keep_connections()
    }

    /// Returns how many more nodes may fail, whichever they are, before a Raft group loses its majority. Returns `None`
    /// if this node reaches no majority.
    pub fn tolerated_failures(&self) -> Option<usize> {
        if self.leases.time_without_quorum().is_some() {
            return None;
        }
        let groups = self.groups();
        let spare_voters = |group: &RaftGroupStatus| {
            let is_confirmed =
                |id| self.silence_of(id).is_none() && self.peer_monitor.has_caught_up(id, group.group_id);
            self.available_voters(group, is_confirmed).len().saturating_sub(group.voters.len() / 2 + 1)
        };
        groups.iter().map(spare_voters).min()
    }

    /// Asks all nodes, and returns for each group the voters that respond in time, are up and have caught up.
    pub fn caught_up_voters(&self) -> BoxFuture<'_, BTreeMap<GroupId, Vec<NodeId>>> {
        Box::pin(async move {
            let max_wait = MIN_STATUS_PING_TIMEOUT.max(self.config.route_lease / 4);
            let replies = self.peer_monitor.ping_now(max_wait).await;
            let caught_up = |group: &RaftGroupStatus| {
                let is_confirmed = |id| replies.get(&id).is_some_and(|reply| reply.has_caught_up(group.group_id));
                (group.group_id, self.available_voters(group, is_confirmed))
            };
            self.groups().iter().map(caught_up).collect()
        })
    }

    /// Returns the voters that are up and have caught up. `is_confirmed` says the latter of another node.
    fn available_voters(&self, group: &RaftGroupStatus, is_confirmed: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let replica = &self.replica;
        let is_up = |id: &NodeId| replica.roster().nodes().get(*id).is_some_and(|node| node.state() == NodeState::Up);
        let has_caught_up = |id: &NodeId| {
            if *id == replica.node_id() {
                self.local_status.is_caught_up_voter(group.group_id)
            } else {
                is_confirmed(*id)
            }
        };
        group.voters.iter().copied().filter(is_up).filter(has_caught_up).collect()
    }

    /// Returns the names of the shards in which this node votes and is known not to have caught up, and for how long.
    /// Those in [`Self::paused_replicas`] are left out.
    pub fn lagging_replicas(&self) -> Vec<(String, Duration)> {
        let groups = &self.groups;
        let lag = |group: &Arc<RaftGroup>| {
            let since = groups.shard(group.group_id).filter(|replica| !replica.is_paused())?.behind_since()?;
            group.voters().contains(&groups.node_id()).then(|| (group_name(group.group_id), boottime().since(since)))
        };
        groups.all().iter().filter_map(lag).collect()
    }

    /// Returns the names of the shards whose local replicas refuse entries for lack of disk space.
    pub fn paused_replicas(&self) -> Vec<String> {
        let groups = &self.groups;
        let is_paused = |id: &GroupId| groups.shard(*id).is_some_and(|replica| replica.is_paused());
        groups.all().iter().map(|group| group.group_id).filter(is_paused).map(group_name).collect()
    }

    /// Sums up the contents of the shards that this node leads.
    pub fn shard_totals(&self) -> ShardTotals {
        let mut sum = ShardTotals::default();
        for group in self.groups.all() {
            let Some(replica) = self.groups.shard(group.group_id).filter(|_| group.leader_term().is_some()) else {
                continue;
            };
            let shard = replica.shard();
            sum.inboxes += shard.inbox_count();
            sum.messages += shard.body_count();
            sum.bytes += shard.body_bytes();
            sum.retained += shard.retained_count();
            if group.group_id == DELAYED_SHARD {
                sum.delayed = shard.delayed_totals();
            }
        }
        sum
    }

    /// Returns the applied index of a group and a hash of its state there, which is equal on all replicas.
    ///
    /// Returns `None` if this node has no replica of the group. It may take long, so call it where blocking is allowed.
    pub fn state_hash(&self, group: GroupId) -> Option<io::Result<(LogIndex, u64)>> {
        let group = self.groups.get(group)?;
        Some(hash_state(&spin_until_some(|| group.capture.now())))
    }

    /// Returns the Raft term if this node leads the roster. Tasks that must run once per cluster run on that node.
    pub fn leader_term(&self) -> Option<u64> {
        self.leader_service.leader_term()
    }

    /// Returns the names of the members that run, but that this node cannot call because of a certificate, with the reasons.
    pub fn rejected_nodes(&self) -> BTreeMap<String, String> {
        let roster = self.replica.roster();
        roster
            .nodes()
            .iter()
            .filter_map(|node| Some((node.name.clone(), self.peers.tls_failure(&node.rpc_address)?)))
            .collect()
    }

    /// Returns the addresses of another cluster of the same name that shares its origin or an address with this one.
    pub fn other_cluster_addresses(&self) -> Vec<String> {
        self.other_cluster.get()
    }

    /// Returns how well the local disk keeps up with writes.
    pub fn disk_health(&self) -> DiskHealth {
        self.disk_health.get()
    }

    /// Returns the corruption that has been found on the local disk.
    pub fn damage_status(&self) -> DamageStatus {
        self.groups.damage().status()
    }

    /// Returns the size and sync statistics of the write-ahead log.
    pub fn log_stats(&self) -> RaftLogStats {
        self.groups.log().stats()
    }
}
