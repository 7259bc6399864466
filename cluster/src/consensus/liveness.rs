//! Tracks, for one group, what the [node-level heartbeats](super::heartbeat) say about its leader and followers.
//!
//! While they confirm all members, an idle group needs no Raft heartbeats and no election timer.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::ReadPolicy;
use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;
use rollcall_util::clock::boottime;
use tokio::time::timeout;

use super::quorum::is_quorum;
use super::raft::Raft;

/// A group becomes idle this many election timeouts after its last use.
const IDLE_AFTER_ELECTION_TIMEOUTS: u32 = 10;

/// One replica's knowledge of whether its leader, or as the leader its quorum, is alive.
#[derive(Debug, Default)]
pub(crate) struct RaftGroupLiveness {
    /// How long the leader counts as alive after a heartbeat.
    leader_timeout: Duration,
    /// The last term in which this replica has accepted a Raft heartbeat since it started. Until then it may lack
    /// entries that the leader believes it has, and only a Raft heartbeat detects that.
    accepted_term: AtomicU64,
    /// On a follower: the leader's term, and until when it counts as alive.
    leader_alive_until: Mutex<Option<(u64, BootTime)>>,
    /// On the leader: when a quorum last confirmed it.
    last_quorum_ack: Mutex<Option<BootTime>>,
    /// On the leader: when the group was last used.
    last_used_at: Mutex<BootTime>,
    /// The term in which this replica has tried to transfer its leadership. In that term, others may be elected
    /// immediately.
    transferred_term: AtomicU64,
}

impl RaftGroupLiveness {
    pub(crate) fn new(leader_timeout: Duration) -> Self {
        RaftGroupLiveness { leader_timeout, ..RaftGroupLiveness::default() }
    }

    /// Records that this replica has accepted a Raft heartbeat in `term`.
    pub(crate) fn record_raft_heartbeat(&self, term: u64, now: BootTime) {
        self.accepted_term.fetch_max(term, Ordering::Relaxed);
        self.record_node_heartbeat(term, now);
    }

    /// Records a node-level heartbeat from the leader of `term`. Returns whether it counts, which requires an earlier
    /// Raft heartbeat in that term.
    pub(crate) fn record_node_heartbeat(&self, term: u64, now: BootTime) -> bool {
        let is_trusted = self.accepted_term.load(Ordering::Relaxed) == term;
        if is_trusted {
            *self.leader_alive_until.lock() = Some((term, now + self.leader_timeout));
        }
        is_trusted
    }

    /// Returns whether the leader of `term` has sent a heartbeat recently.
    pub(crate) fn is_leader_alive(&self, term: u64, now: BootTime) -> bool {
        self.leader_alive_until.lock().is_some_and(|(leader_term, until)| leader_term == term && now < until)
    }

    /// Records on the leader which nodes follow it, and returns whether all members do.
    pub(crate) fn record_followers(
        &self,
        leader: NodeId,
        members: &RaftGroupMembers<'_>,
        followers: &BTreeSet<NodeId>,
        now: BootTime,
    ) -> bool {
        let follows = |node: NodeId| node == leader || followers.contains(&node);
        if is_quorum(members.voters, follows) {
            *self.last_quorum_ack.lock() = Some(now);
        }
        members.all.iter().copied().all(follows)
    }

    /// Records that the group is in use, so that it keeps sending Raft heartbeats.
    pub(crate) fn mark_active(&self) {
        *self.last_used_at.lock() = boottime();
    }

    /// Returns whether the group has not been used for [`IDLE_AFTER_ELECTION_TIMEOUTS`] election timeouts.
    pub(crate) fn is_idle(&self, election_timeout: Duration, now: BootTime) -> bool {
        now > *self.last_used_at.lock() + election_timeout * IDLE_AFTER_ELECTION_TIMEOUTS
    }

    /// Records that this replica has started to transfer its leadership of `term`.
    pub(crate) fn record_transfer(&self, term: u64) {
        self.transferred_term.store(term, Ordering::Relaxed);
    }

    /// Returns whether this replica has tried to transfer its leadership of `term`.
    pub(crate) fn is_transferring(&self, term: u64) -> bool {
        self.transferred_term.load(Ordering::Relaxed) == term
    }

    /// Returns when a quorum last confirmed this replica as the leader, or `None` if it has not led since it started.
    pub(crate) fn last_quorum_ack(&self) -> Option<BootTime> {
        *self.last_quorum_ack.lock()
    }
}

/// Confirms the leadership with a quorum. After an idle period, openraft rejects writes until it has done that.
pub(crate) async fn confirm_leadership(raft: &Raft) {
    let max_wait = Duration::from_millis(raft.config().election_timeout_max);
    if let Ok(Err(error)) = timeout(max_wait, raft.get_read_log_id(ReadPolicy::ReadIndex)).await {
        tracing::debug!(%error, "failed to confirm leadership of idle group");
    }
}

/// The members of a group, for quorum checks.
pub(crate) struct RaftGroupMembers<'a> {
    pub all: BTreeSet<NodeId>,
    /// The voter sets that each need a majority. There are two during joint consensus.
    pub voters: &'a [BTreeSet<NodeId>],
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::from_millis(ms)
    }

    #[test]
    fn node_heartbeat_counts_only_after_raft_heartbeat_of_same_term() {
        let replica = RaftGroupLiveness::new(Duration::from_millis(50));
        assert!(!replica.record_node_heartbeat(3, at(10)) && !replica.is_leader_alive(3, at(11)));
        replica.record_raft_heartbeat(3, at(20));
        assert!(replica.record_node_heartbeat(3, at(50)) && !replica.record_node_heartbeat(4, at(60)));
        assert_eq!(
            [(3, 99), (3, 100), (4, 99)].map(|(term, now)| replica.is_leader_alive(term, at(now))),
            [true, false, false]
        );
    }

    #[test]
    fn quorum_confirms_leader_but_idling_needs_all_members() {
        let leader = NodeId(1);
        let [a, b, learner] = [2, 3, 4].map(NodeId);
        let voters = [BTreeSet::from([leader, a, b])];
        let members = RaftGroupMembers { all: BTreeSet::from([leader, a, b, learner]), voters: &voters };
        let replica = RaftGroupLiveness::default();
        assert!(!replica.record_followers(leader, &members, &BTreeSet::from([learner]), at(1)));
        assert_eq!(replica.last_quorum_ack(), None);
        assert!(!replica.record_followers(leader, &members, &BTreeSet::from([a]), at(2)));
        assert_eq!(replica.last_quorum_ack(), Some(at(2)));
        assert!(replica.record_followers(leader, &members, &BTreeSet::from([a, b, learner]), at(3)));
    }
}
