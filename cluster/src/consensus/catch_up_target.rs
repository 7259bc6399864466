//! Keeps a replica that is catching up out of elections on a membership that its group has left behind.
//!
//! A node keeps its id when a shard leaves it and returns, or when it fetches its data again. It then receives the log
//! from the start, with each former membership in turn. In one of them it may be the only voter, or the missing vote for a
//! node that was removed long ago. So the replica remembers how far the log has come, and neither campaigns nor votes for
//! a shorter one. That costs no availability, because such a log could not win among the current voters either.

use parking_lot::Mutex;
use rollcall_schema::ids::NodeId;

use crate::consensus::raft::{LogId, Vote};

/// The entry that a log of one group must have reached to get this replica's vote. It is saved with the replica's vote,
/// which Raft writes before any entry of that leader, so it also holds after a restart halfway through the log.
#[derive(Debug, Default)]
pub(crate) struct CatchUpTarget(Mutex<Option<LogId>>);

impl CatchUpTarget {
    pub(crate) fn get(&self) -> Option<LogId> {
        *self.0.lock()
    }

    /// Requires an entry that is committed.
    pub(crate) fn raise(&self, committed: Option<LogId>) {
        let mut target = self.0.lock();
        *target = committed.max(*target);
    }

    /// Requires any entry of this leader. A new leader does not know yet what is committed, but all of that precedes its
    /// own entries.
    pub(crate) fn raise_to_term_of(&self, leader: &Vote) {
        self.raise(Some(LogId { leader_id: leader.leader_id, index: 0 }));
    }

    /// Returns whether the log of `candidate`, which ends at `last`, is long enough.
    pub(crate) fn is_reached_by(&self, candidate: NodeId, last: Option<LogId>) -> bool {
        // A leader may lose its first entries in a crash, but not what was committed before its term.
        self.get()
            .is_none_or(|target| last >= Some(target) || (target.index == 0 && target.leader_id.node_id == candidate))
    }
}

#[cfg(test)]
mod tests {
    use rollcall_schema::node as wire;

    use super::*;
    use crate::consensus::raft::wire::{decode_log_id, decode_vote};

    const LEADER_ID: NodeId = NodeId(7);
    const OTHER_NODE_ID: NodeId = NodeId(1);

    fn entry(term: u64, index: u64) -> Option<LogId> {
        Some(decode_log_id(&wire::LogId { term, node: LEADER_ID.0, index }))
    }

    #[test]
    fn log_without_a_committed_entry_gets_no_vote() {
        let target = CatchUpTarget::default();
        assert!(target.is_reached_by(OTHER_NODE_ID, None));
        target.raise(entry(3, 543));
        target.raise(entry(1, 20));
        target.raise(None);
        let logs = [None, entry(1, 11), entry(3, 542), entry(3, 543), entry(4, 544)];
        assert_eq!(logs.map(|last| target.is_reached_by(LEADER_ID, last)), [false, false, false, true, true]);
    }

    #[test]
    fn only_the_new_leader_itself_may_lack_entries_of_its_term() {
        let target = CatchUpTarget::default();
        target
            .raise_to_term_of(&decode_vote(Some(wire::Vote { term: 3, node: LEADER_ID.0, committed: true })).unwrap());
        assert!(!target.is_reached_by(OTHER_NODE_ID, entry(2, 500)));
        assert!(target.is_reached_by(LEADER_ID, entry(2, 500)));
        assert!(target.is_reached_by(OTHER_NODE_ID, entry(3, 501)));
    }
}
