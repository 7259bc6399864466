//! What the groups are doing, and handing them over.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Instant as _, ServerState};
use rollcall_proto::ids::{GroupId, LogIndex, NodeId};
use rollcall_proto::schema::roster::NodeState;
use rollcall_state::roster::Roster;

use super::Cluster;
use crate::consensus::groups::RaftGroup;
use crate::consensus::raft::LogId;
use crate::node::clock::boottime;

/// What this node knows of one Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// 0 is the roster, the others are shards.
    pub group_id: GroupId,
    /// Whether this node runs a replica; without one it knows only the members.
    pub has_replica: bool,
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Index of the last entry in this node's log.
    pub last_index: LogIndex,
    pub applied_index: LogIndex,
    pub voters: Vec<NodeId>,
    /// Members that do not vote (yet).
    pub learners: Vec<NodeId>,
    /// Whether this node leads it, and a majority has said so within a route lease.
    pub is_confirmed_leader: bool,
    /// Whether another node leads it, and this one has just heard from it.
    pub is_following: bool,
    /// How many entries each other member lacks, as the leader knows it.
    pub replication_lag: Vec<(NodeId, u64)>,
    /// Index and bytes of the newest snapshot here.
    pub snapshot: Option<(u64, u64)>,
}

/// Another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    pub name: String,
    /// How long it has not answered this one; only one that is up is asked.
    pub silence: Option<Duration>,
    /// Questions that it has not answered.
    pub failed_pings: u64,
    /// Messages that it has not acknowledged.
    pub unacked_messages: usize,
    /// For how long it has acknowledged none of them.
    pub link_stalled_for: Duration,
    /// By how many milliseconds its wall clock is ahead of this node's, once it has told.
    pub clock_offset_ms: Option<i64>,
    /// See [`DiskHealth::is_unhealthy`](crate::DiskHealth::is_unhealthy).
    pub has_unhealthy_disk: bool,
}

/// What is in the shards that this node leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardTotals {
    pub inboxes: usize,
    /// Each once however many are to get it, retained ones included.
    pub messages: usize,
    /// Bytes that wait there.
    pub bytes: u64,
    pub retained: usize,
}

impl GroupStatus {
    /// `roster`, or `shard-` and the number.
    pub fn name(&self) -> String {
        if self.group_id == GroupId::ROSTER { "roster".into() } else { format!("shard-{}", self.group_id) }
    }

    fn from_group(group: &RaftGroup, max_ack_age: Duration) -> GroupStatus {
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
        GroupStatus {
            group_id: group.group_id,
            has_replica: true,
            leader: metrics.current_leader,
            term: metrics.current_term,
            last_index: LogIndex(last),
            applied_index: metrics.last_applied.map_or(LogIndex(0), |id| LogIndex(id.index())),
            learners: nodes.filter(|id| !voters.contains(id)).collect(),
            voters,
            is_confirmed_leader: group.leader_term().is_some() && has_quorum,
            is_following: group.leader_term().is_none() && group.has_live_leader(),
            replication_lag,
            snapshot: group.snapshots.latest().map(|latest| (latest.index, latest.len)),
        }
    }
}

/// Between an entry's effects and its index there are moments.
fn spin_until_some<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    loop {
        match poll() {
            Some(found) => return found,
            None => std::thread::yield_now(),
        }
    }
}

impl Cluster {
    /// The roster, then the shards by number.
    pub fn groups(&self) -> Vec<GroupStatus> {
        let running = self.inner.groups.all();
        let max_ack_age = self.inner.config.route_lease;
        let mut groups: Vec<GroupStatus> = running.iter().map(|group| GroupStatus::from_group(group, max_ack_age)).collect();
        for placement in self.roster().placements() {
            if groups.iter().all(|group| group.group_id != placement.shard()) {
                let voters = placement.members().collect();
                groups.push(GroupStatus { group_id: placement.shard(), voters, ..GroupStatus::default() });
            }
        }
        groups.sort_by_key(|group| group.group_id);
        groups
    }

    /// The other members.
    pub fn peers(&self) -> Vec<PeerStatus> {
        let others = |roster: &Roster| -> Vec<(NodeId, String)> {
            roster.nodes().filter(|node| node.id() != self.node_id()).map(|node| (node.id(), node.name.clone())).collect()
        };
        let others = others(&self.roster());
        let status = |(id, name)| {
            let (silence, failed_pings) = self.inner.peer_monitor.ping_status(id);
            let clock_offset_ms = self.inner.peer_monitor.clock_offsets(id).map(|clocks| clocks.wall_clock_ms);
            let unacked_messages = self.links().unacked_count(id);
            let link_stalled_for = self.links().stalled_for(id);
            let has_unhealthy_disk = self.inner.peer_monitor.has_unhealthy_disk(id);
            PeerStatus { name, silence, failed_pings, unacked_messages, link_stalled_for, clock_offset_ms, has_unhealthy_disk }
        };
        others.into_iter().map(status).collect()
    }

    /// How long another node that was up when this one last knew has not answered it, once that is longer than a route lease.
    pub fn silence_of(&self, node: NodeId) -> Option<Duration> {
        self.inner.peer_monitor.ping_status(node).0.filter(|silence| *silence > self.inner.config.route_lease)
    }

    /// Whether another node answers this one, and does not report a sick disk.
    pub fn is_responsive(&self, node: NodeId) -> bool {
        self.silence_of(node).is_none() && !self.inner.peer_monitor.has_unhealthy_disk(node)
    }

    pub fn shard_totals(&self) -> ShardTotals {
        let mut sum = ShardTotals::default();
        for group in self.inner.groups.all() {
            let Some(replica) = self.inner.groups.shard(group.group_id).filter(|_| group.leader_term().is_some()) else {
                continue;
            };
            let shard = replica.shard();
            sum.inboxes += shard.inbox_count();
            sum.messages += shard.body_count();
            sum.bytes += shard.body_bytes();
            sum.retained += shard.retained_count();
        }
        sum
    }

    /// What tells the applied states of a group's replicas apart, to be hashed, and the index it is the state of; `None`
    /// where there is no replica. It may take long, where it may block.
    pub fn write_state_fingerprint(&self, group: GroupId, out: &mut impl io::Write) -> Option<io::Result<LogIndex>> {
        if group == GroupId::ROSTER {
            let (index, copy) = spin_until_some(|| self.inner.replica.consistent_copy());
            return Some(copy.write_to(out).map(|()| index));
        }
        let replica = self.inner.groups.shard(group)?;
        let (index, copy) = spin_until_some(|| replica.consistent_copy());
        Some(copy.write_outline_to(out).map(|()| index))
    }

    /// Lets others lead what this node leads.
    pub(super) async fn transfer_all_leadership(&self) {
        for group in self.inner.groups.all() {
            if group.leader_term().is_none() {
                continue;
            }
            let next = if group.group_id == GroupId::ROSTER {
                self.inner.leader_service.successor()
            } else {
                self.shard_successor(&group)
            };
            if let Some(next) = next
                && let Err(error) = group.transfer_leader(next).await
            {
                tracing::warn!(group = group.group_id.0, %error, "leadership could not be handed over");
            }
        }
    }

    /// The other voter that is up and has the most of the shard's log.
    fn shard_successor(&self, group: &Arc<RaftGroup>) -> Option<NodeId> {
        let metrics = group.metrics();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let roster = self.roster();
        let up = |id: &NodeId| roster.node(*id).is_some_and(|node| node.state() == NodeState::Up);
        let matched = metrics.replication?;
        let others = metrics.membership_config.voter_ids().filter(|id| *id != self.node_id() && up(id));
        others.max_by_key(|id| matched.get(id).copied().flatten().map(|matched| matched.index))
    }
}
