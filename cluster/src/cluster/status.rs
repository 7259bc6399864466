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
    pub number: GroupId,
    /// Whether this node runs a replica; without one it knows only the members.
    pub held: bool,
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Index of the last entry in this node's log.
    pub last_index: LogIndex,
    pub applied_index: LogIndex,
    pub voters: Vec<NodeId>,
    /// Members that do not vote (yet).
    pub learners: Vec<NodeId>,
    /// Whether this node leads it, and a majority has said so within a route lease.
    pub is_led: bool,
    /// Whether another node leads it, and this one has just heard from it.
    pub is_following: bool,
    /// How many entries each other member lacks, as the leader knows it.
    pub lacking: Vec<(NodeId, u64)>,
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
    pub unanswered: u64,
    /// Messages that it has not acknowledged.
    pub waiting: usize,
    /// For how long it has acknowledged none of them.
    pub link_stalled_for: Duration,
    /// By how many milliseconds its wall clock is ahead of this node's, once it has told.
    pub clock_ahead: Option<i64>,
    /// See [`DiskHealth::is_sick`](crate::DiskHealth::is_sick).
    pub has_sick_disk: bool,
}

/// What is in the shards that this node leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Queues {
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
        if self.number == GroupId::ROSTER { "roster".into() } else { format!("shard-{}", self.number) }
    }

    fn of(group: &RaftGroup, patience: Duration) -> GroupStatus {
        let metrics = group.metrics();
        let last = metrics.last_log_index.unwrap_or(0);
        let others = metrics.replication.iter().flatten().filter(|(id, _)| **id != metrics.id);
        let lack = |matched: &Option<LogId>| last.saturating_sub(matched.as_ref().map_or(0, |id| id.index));
        let lacking = others.map(|(id, matched)| (*id, lack(matched))).collect();
        let voters: Vec<NodeId> = metrics.membership_config.voter_ids().collect();
        let is_followed = voters.len() == 1
            || metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < patience)
            || group.liveness.followed().is_some_and(|at| boottime() < at + patience);
        let nodes = metrics.membership_config.membership().nodes().map(|(id, _)| *id);
        GroupStatus {
            number: group.number,
            held: true,
            leader: metrics.current_leader,
            term: metrics.current_term,
            last_index: LogIndex(last),
            applied_index: metrics.last_applied.map_or(LogIndex(0), |id| LogIndex(id.index())),
            learners: nodes.filter(|id| !voters.contains(id)).collect(),
            voters,
            is_led: group.leading().is_some() && is_followed,
            is_following: group.leading().is_none() && group.has_live_leader(),
            lacking,
            snapshot: group.snapshots.latest().map(|latest| (latest.index, latest.len)),
        }
    }
}

/// Between an entry's effects and its index there are moments.
fn settled<T>(mut look: impl FnMut() -> Option<T>) -> T {
    loop {
        match look() {
            Some(found) => return found,
            None => std::thread::yield_now(),
        }
    }
}

impl Cluster {
    /// The roster, then the shards by number.
    pub fn groups(&self) -> Vec<GroupStatus> {
        let running = self.inner.groups.all();
        let patience = self.inner.config.route_lease;
        let mut groups: Vec<GroupStatus> = running.iter().map(|group| GroupStatus::of(group, patience)).collect();
        for placement in self.roster().placements() {
            if groups.iter().all(|group| group.number != placement.shard()) {
                let voters = placement.members().collect();
                groups.push(GroupStatus { number: placement.shard(), voters, ..GroupStatus::default() });
            }
        }
        groups.sort_by_key(|group| group.number);
        groups
    }

    /// The other members.
    pub fn peers(&self) -> Vec<PeerStatus> {
        let others = |roster: &Roster| -> Vec<(NodeId, String)> {
            roster.nodes().filter(|node| node.id() != self.me()).map(|node| (node.id(), node.name.clone())).collect()
        };
        let others = others(&self.roster());
        let status = |(id, name)| {
            let (silence, unanswered) = self.inner.reach.of(id);
            let clock_ahead = self.inner.reach.clocks_of(id).map(|clocks| clocks.wall);
            let waiting = self.links().waiting_for(id);
            let link_stalled_for = self.links().stalled_for(id);
            let has_sick_disk = self.inner.reach.has_sick_disk(id);
            PeerStatus { name, silence, unanswered, waiting, link_stalled_for, clock_ahead, has_sick_disk }
        };
        others.into_iter().map(status).collect()
    }

    /// How long another node that was up when this one last knew has not answered it, once that is longer than a route lease.
    pub fn silence_of(&self, node: NodeId) -> Option<Duration> {
        self.inner.reach.of(node).0.filter(|silence| *silence > self.inner.config.route_lease)
    }

    /// Whether another node answers this one, and does not report a sick disk.
    pub fn is_responsive(&self, node: NodeId) -> bool {
        self.silence_of(node).is_none() && !self.inner.reach.has_sick_disk(node)
    }

    pub fn queues(&self) -> Queues {
        let mut sum = Queues::default();
        for group in self.inner.groups.all() {
            let Some(replica) = self.inner.groups.shard(group.number).filter(|_| group.leading().is_some()) else {
                continue;
            };
            let shard = replica.shard();
            sum.inboxes += shard.inbox_count();
            sum.messages += shard.body_count();
            sum.bytes += shard.bytes();
            sum.retained += shard.retained_count();
        }
        sum
    }

    /// What tells the applied states of a group's replicas apart, to be hashed, and the index it is the state of; `None`
    /// where there is no replica. It may take long, where it may block.
    pub fn outline(&self, group: GroupId, out: &mut impl io::Write) -> Option<io::Result<LogIndex>> {
        if group == GroupId::ROSTER {
            let (index, copy) = settled(|| self.inner.replica.exactly());
            return Some(copy.write_to(out).map(|()| index));
        }
        let replica = self.inner.groups.shard(group)?;
        let (index, copy) = settled(|| replica.exactly());
        Some(copy.write_outline_to(out).map(|()| index))
    }

    /// Lets others lead what this node leads.
    pub(super) async fn hand_over(&self) {
        for group in self.inner.groups.all() {
            if group.leading().is_none() {
                continue;
            }
            let next = if group.number == GroupId::ROSTER {
                self.inner.leader_service.successor()
            } else {
                self.successor(&group)
            };
            if let Some(next) = next
                && let Err(error) = group.transfer_leader(next).await
            {
                tracing::warn!(group = group.number.0, %error, "leadership could not be handed over");
            }
        }
    }

    /// The other voter that is up and has the most of the shard's log.
    fn successor(&self, group: &Arc<RaftGroup>) -> Option<NodeId> {
        let metrics = group.metrics();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let roster = self.roster();
        let up = |id: &NodeId| roster.node(*id).is_some_and(|node| node.state() == NodeState::Up);
        let matched = metrics.replication?;
        let others = metrics.membership_config.voter_ids().filter(|id| *id != self.me() && up(id));
        others.max_by_key(|id| matched.get(id).copied().flatten().map(|matched| matched.index))
    }
}
