//! Whether the members of one group hear of each other by the heartbeats that their nodes send for all groups
//! ([`Heartbeats`](super::heartbeat::Heartbeats)). As long as they do, an idle group needs no heartbeats and no elections of its own.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::ReadPolicy;
use parking_lot::Mutex;
use rollcall_proto::ids::NodeId;
use rollcall_proto::time::BootTime;
use tokio::time::timeout;

use super::raft::Raft;
use crate::node::clock::boottime;

/// So many election timeouts after its last use, a group is idle.
const IN_USE: u32 = 10;

/// What one replica knows of it.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// How long the leader counts as alive without a sign of it.
    silence: Duration,
    /// The last term of which this replica has accepted a heartbeat of Raft since it was started. Before that, it may lack what the
    /// leader believes it has: such a heartbeat finds this out.
    accepted: AtomicU64,
    /// As a follower: the leader's term, and until when it counts as alive.
    led: Mutex<Option<(u64, BootTime)>>,
    /// As the leader: when a majority last followed it.
    followed: Mutex<Option<BootTime>>,
    /// As the leader: when the group was last needed.
    used: Mutex<BootTime>,
    /// The term in which this replica has handed the lead over, or has tried to: others may be elected at once.
    handed_over: AtomicU64,
}

impl Liveness {
    pub(crate) fn new(silence: Duration) -> Self {
        Liveness { silence, ..Liveness::default() }
    }

    /// This replica has accepted a heartbeat of Raft.
    pub(crate) fn accept(&self, term: u64, now: BootTime) {
        self.accepted.fetch_max(term, Ordering::Relaxed);
        self.rely(term, now);
    }

    /// The node that leads in that term is alive. Returns whether this replica relies on it.
    pub(crate) fn rely(&self, term: u64, now: BootTime) -> bool {
        let relies = self.accepted.load(Ordering::Relaxed) == term;
        if relies {
            *self.led.lock() = Some((term, now + self.silence));
        }
        relies
    }

    /// Whether the leader of that term counts as alive.
    pub(crate) fn is_led(&self, term: u64, now: BootTime) -> bool {
        self.led.lock().is_some_and(|(of, until)| of == term && now < until)
    }

    /// The leader has heard from those who follow it. Returns whether all others do.
    pub(crate) fn count(
        &self,
        leader: NodeId,
        members: &Members<'_>,
        followers: &BTreeSet<NodeId>,
        now: BootTime,
    ) -> bool {
        let follows = |node: &&NodeId| **node == leader || followers.contains(node);
        if members.voters.iter().all(|voters| voters.iter().filter(follows).count() > voters.len() / 2) {
            *self.followed.lock() = Some(now);
        }
        members.all.iter().all(|node| follows(&node))
    }

    /// The leader is needed. If the group was idle, Raft has to hear from a majority first: it refuses to write until then.
    pub(crate) async fn wake(&self, raft: &Raft) {
        self.keep_awake();
        raft.runtime_config().tick(true);
        let patience = Duration::from_millis(raft.config().election_timeout_max);
        if let Ok(Err(error)) = timeout(patience, raft.get_read_log_id(ReadPolicy::ReadIndex)).await {
            tracing::debug!(%error, "an idle group does not answer yet");
        }
    }

    pub(crate) fn keep_awake(&self) {
        *self.used.lock() = boottime();
    }

    pub(crate) fn is_idle(&self, election: Duration, now: BootTime) -> bool {
        now > *self.used.lock() + election * IN_USE
    }

    pub(crate) fn hand_over(&self, term: u64) {
        self.handed_over.store(term, Ordering::Relaxed);
    }

    pub(crate) fn is_handed_over(&self, term: u64) -> bool {
        self.handed_over.load(Ordering::Relaxed) == term
    }

    /// When a majority last followed this replica, if it has led since it was started.
    pub(crate) fn followed(&self) -> Option<BootTime> {
        *self.followed.lock()
    }
}

/// The members of a group, and the sets of which a majority each has to agree.
pub(crate) struct Members<'a> {
    pub all: BTreeSet<NodeId>,
    pub voters: &'a [BTreeSet<NodeId>],
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::from_millis(ms)
    }

    #[test]
    fn a_leader_is_relied_on_only_after_raft_has_compared_the_logs() {
        let replica = Liveness::new(Duration::from_millis(50));
        assert!(!replica.rely(3, at(10)) && !replica.is_led(3, at(11)));
        replica.accept(3, at(20));
        assert!(replica.rely(3, at(50)) && !replica.rely(4, at(60)));
        assert_eq!([(3, 99), (3, 100), (4, 99)].map(|(term, now)| replica.is_led(term, at(now))), [true, false, false]);
    }

    #[test]
    fn a_majority_keeps_the_leader_and_all_are_needed_to_do_without_heartbeats_of_raft() {
        let leader = NodeId(1);
        let [a, b, learner] = [2, 3, 4].map(NodeId);
        let voters = [BTreeSet::from([leader, a, b])];
        let members = Members { all: BTreeSet::from([leader, a, b, learner]), voters: &voters };
        let replica = Liveness::default();
        assert!(!replica.count(leader, &members, &BTreeSet::from([learner]), at(1)));
        assert_eq!(replica.followed(), None);
        assert!(!replica.count(leader, &members, &BTreeSet::from([a]), at(2)));
        assert_eq!(replica.followed(), Some(at(2)));
        assert!(replica.count(leader, &members, &BTreeSet::from([a, b, learner]), at(3)));
    }
}
