//! Keeps a node that may have lost acknowledged entries from electing a leader that lacks them.
//!
//! Raft assumes that a disk never forgets. One that was restored from a volume snapshot does, and its node cannot
//! detect that by itself. The [survey](crate::recovery::survey) compares its logs with those of the other nodes, and
//! this guard enforces the result:
//!
//! - Until the first survey has ended, the node takes no part in Raft.
//! - Right after the start, it votes for no candidate whose log is behind that of a node which has responded.
//! - If it has lost data, it does not vote in a group until it has caught up there, except for a candidate whose log is
//!   at least as up to date as those of all other voters.
//! - It votes for no log that falls short of a group's [`CatchUpTarget`].
//! - It neither follows nor votes for a node whose committed history [contradicts](crate::recovery::divergence) its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;

use crate::consensus::catch_up_target::CatchUpTarget;
use crate::consensus::raft::LogId;

/// The most up-to-date log that the other nodes have of one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BestPeerLog {
    pub last: LogId,
    /// Whether it has entries that this node lacks.
    pub is_ahead: bool,
}

pub(crate) type BestPeerLogs = BTreeMap<GroupId, BestPeerLog>;

/// Returns whether no log can have both entries, because the terms in a log never decrease.
pub(crate) fn are_contradictory(one: LogId, other: LogId) -> bool {
    (one.index <= other.index && one.leader_id > other.leader_id)
        || (one.index >= other.index && one.leader_id < other.leader_id)
}

#[derive(Default)]
struct VoteGuardState {
    /// The best logs while the node is starting, for groups without a leader.
    at_start: BestPeerLogs,
    /// The best logs from a survey during the repair, to which all other voters have responded.
    of_all_voters: BestPeerLogs,
    /// The groups that have caught up during the repair.
    repaired: BTreeSet<GroupId>,
}

/// Decides whether this node may vote and campaign in each group, given that it may have lost data.
#[derive(Default)]
pub(crate) struct VoteGuard {
    state: Mutex<VoteGuardState>,
    /// The nodes whose committed history contradicts this node's.
    contradicting: Mutex<BTreeSet<NodeId>>,
    catch_up_targets: Mutex<BTreeMap<GroupId, Arc<CatchUpTarget>>>,
    is_surveyed: watch::Sender<bool>,
    is_repairing: watch::Sender<bool>,
}

impl VoteGuard {
    /// Returns whether this node may vote for a candidate whose log ends at `last`.
    pub(crate) fn may_vote_for(&self, group: GroupId, voter_count: usize, last: Option<LogId>) -> bool {
        self.allows(group, voter_count, |best| last >= Some(best.last))
    }

    /// Returns whether this node may become a candidate.
    pub(crate) fn may_campaign(&self, group: GroupId, voter_count: usize) -> bool {
        self.allows(group, voter_count, |best| !best.is_ahead)
    }

    fn allows(&self, group: GroupId, voter_count: usize, is_long_enough: impl Fn(&BestPeerLog) -> bool) -> bool {
        // With one or two voters, every committed entry is on all of them. One that has lost entries then cannot elect a
        // leader that lacks them.
        let needs_every_voter = matches!(voter_count, 1 | 2);
        let state = self.state.lock();
        if !self.is_surveyed.get() {
            false
        } else if self.is_repairing() && !state.repaired.contains(&group) && !needs_every_voter {
            state.of_all_voters.get(&group).is_some_and(is_long_enough)
        } else {
            state.at_start.get(&group).is_none_or(is_long_enough)
        }
    }

    /// Returns a group's target, whether or not the group runs on this node.
    pub(crate) fn catch_up_target(&self, group: GroupId) -> Arc<CatchUpTarget> {
        self.catch_up_targets.lock().entry(group).or_default().clone()
    }

    /// Waits until the first survey has ended.
    pub(crate) async fn wait_for_first_survey(&self) {
        // The channel never closes, because `self` holds the sender.
        let _ = self.is_surveyed.subscribe().wait_for(|is_surveyed| *is_surveyed).await;
    }

    /// Stores the result of a survey. `at_start` is empty once the startup phase is over, and `of_all_voters` is `None`
    /// if a voter has not responded.
    pub(crate) fn update(&self, at_start: BestPeerLogs, of_all_voters: Option<BestPeerLogs>) {
        let mut state = self.state.lock();
        state.at_start = at_start;
        if let Some(best) = of_all_voters.filter(|_| self.is_repairing()) {
            state.of_all_voters = best;
        }
        drop(state);
        self.is_surveyed.send_replace(true);
    }

    pub(crate) fn record_contradiction(&self, node: NodeId) {
        self.contradicting.lock().insert(node);
    }

    /// Replaces all recorded contradictions with the result of a survey.
    pub(crate) fn set_contradictions(&self, nodes: BTreeSet<NodeId>) {
        *self.contradicting.lock() = nodes;
    }

    pub(crate) fn contradicts(&self, node: NodeId) -> bool {
        self.contradicting.lock().contains(&node)
    }

    pub(crate) fn has_contradictions(&self) -> bool {
        !self.contradicting.lock().is_empty()
    }

    pub(crate) fn is_repairing(&self) -> bool {
        self.is_repairing.get()
    }

    /// Waits until a repair has begun.
    pub(crate) async fn wait_for_repair_start(&self) {
        // The channel never closes, because `self` holds the sender.
        let _ = self.is_repairing.subscribe().wait_for(|is_repairing| *is_repairing).await;
    }

    pub(crate) fn begin_repair(&self) {
        self.is_repairing.send_replace(true);
    }

    /// Records that the group's replica has everything that was committed before the repair began.
    pub(crate) fn mark_repaired(&self, group: GroupId) {
        self.state.lock().repaired.insert(group);
    }

    /// Returns whether a repair is in progress that no longer waits for the group.
    pub(crate) fn is_repaired(&self, group: GroupId) -> bool {
        self.state.lock().repaired.contains(&group)
    }

    pub(crate) fn end_repair(&self) {
        self.is_repairing.send_replace(false);
        *self.state.lock() = VoteGuardState::default();
    }
}

#[cfg(test)]
mod tests {
    use rollcall_schema::node as wire;

    use super::*;
    use crate::consensus::raft::wire::decode_log_id;

    const GROUP: GroupId = GroupId(1);

    fn log_id_at(index: u64) -> LogId {
        decode_log_id(&wire::LogId { term: 1, node: 1, index })
    }

    fn peer_log_ahead(index: u64) -> BestPeerLogs {
        [(GROUP, BestPeerLog { last: log_id_at(index), is_ahead: true })].into()
    }

    /// Returns whether the guard allows campaigning, and voting for candidates with 9 and with 10 entries.
    fn election_permissions(guard: &VoteGuard) -> [bool; 3] {
        [
            guard.may_campaign(GROUP, 3),
            guard.may_vote_for(GROUP, 3, Some(log_id_at(9))),
            guard.may_vote_for(GROUP, 3, Some(log_id_at(10))),
        ]
    }

    #[test]
    fn entries_contradict_if_term_would_decrease_along_log() {
        let id = |term, index| decode_log_id(&wire::LogId { term, node: 1, index });
        for other in [id(1, 4), id(2, 5), id(2, 9), id(3, 6)] {
            assert!(!are_contradictory(id(2, 5), other), "{other}");
        }
        for other in [id(3, 4), id(3, 5), id(1, 5), id(1, 6)] {
            assert!(are_contradictory(id(2, 5), other), "{other}");
        }
    }

    #[test]
    fn starting_node_votes_only_for_newest_known_log() {
        let guard = VoteGuard::default();
        assert_eq!(election_permissions(&guard), [false; 3]);
        guard.update(peer_log_ahead(10), None);
        assert_eq!(election_permissions(&guard), [false, false, true]);
        guard.update(BestPeerLogs::new(), None);
        assert_eq!(election_permissions(&guard), [true; 3]);
    }

    #[test]
    fn only_voter_waits_for_the_survey_and_for_a_longer_log() {
        let guard = VoteGuard::default();
        guard.begin_repair();
        assert!(!guard.may_campaign(GROUP, 1));
        guard.update(peer_log_ahead(10), None);
        assert!(!guard.may_campaign(GROUP, 1));
        guard.update(BestPeerLogs::new(), None);
        assert!(guard.may_campaign(GROUP, 1));
    }

    #[test]
    fn node_with_lost_data_votes_only_when_safe() {
        let guard = VoteGuard::default();
        guard.begin_repair();
        guard.update(peer_log_ahead(10), None);
        assert_eq!(election_permissions(&guard), [false; 3]);
        guard.update(BestPeerLogs::new(), Some(peer_log_ahead(10)));
        assert_eq!(election_permissions(&guard), [false, false, true]);
        guard.mark_repaired(GROUP);
        assert_eq!(election_permissions(&guard), [true; 3]);
        assert!(!guard.may_campaign(GroupId::ROSTER, 3));
    }
}
