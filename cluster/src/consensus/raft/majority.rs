//! Whether a leader still leads: a majority has answered a heartbeat that was sent after the question.
//!
//! openraft takes the answer to one append for the answers to all later ones that bring nothing newer. Old answers that
//! reach a leader when its network is whole again would so confirm what was asked long after they were given. Heartbeats are
//! single requests, each with an answer of its own.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use rollcall_proto::ids::NodeId;
use rollcall_proto::time::BootTime;
use tokio::sync::watch;

use crate::node::clock::boottime;

/// A term and a time for each follower.
type ByFollower = BTreeMap<NodeId, (u64, BootTime)>;

/// The heartbeats that the followers of one group have answered.
#[derive(Default)]
pub(crate) struct Answered {
    /// When the last one that was answered had been sent.
    sent: watch::Sender<ByFollower>,
    /// When the last answer arrived, also to a heartbeat for all groups. This proves nothing about the present.
    arrived: Mutex<ByFollower>,
}

impl Answered {
    pub(crate) fn note(&self, node: NodeId, term: u64, sent: BootTime) {
        self.sent.send_modify(|answered| {
            let last = answered.entry(node).or_default();
            *last = (term, sent).max(*last);
        });
    }

    pub(crate) fn note_arrival(&self, node: NodeId, term: u64) {
        self.arrived.lock().insert(node, (term, boottime()));
    }

    /// Whether an answer for that term has arrived after `since`.
    pub(crate) fn has_arrived(&self, node: NodeId, term: u64, since: BootTime) -> bool {
        self.arrived.lock().get(&node).is_some_and(|(of, at)| *of == term && *at >= since)
    }

    /// Waits until, in that term, a majority of each of `voters` has answered what was sent at `asked` or later. The leader
    /// itself needs no answer.
    pub(crate) async fn majority(&self, leader: NodeId, term: u64, asked: BootTime, voters: &[BTreeSet<NodeId>]) {
        let mut answered = self.sent.subscribe();
        let reached = answered.wait_for(|answered| {
            let follows = |node: &&NodeId| {
                **node == leader || answered.get(*node).is_some_and(|(of, sent)| *of == term && *sent >= asked)
            };
            voters.iter().all(|voters| voters.iter().filter(follows).count() > voters.len() / 2)
        });
        // Never closed: this very struct holds the sender.
        let _ = reached.await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    const ASKED: BootTime = BootTime::from_millis(10_000);

    fn confirms(notes: &[(NodeId, u64, u64)], voters: &[&[NodeId]]) -> bool {
        let answered = Answered::default();
        for (node, term, sent) in notes {
            answered.note(*node, *term, BootTime::from_millis(*sent * 1000));
        }
        let voters: Vec<_> = voters.iter().map(|voters| voters.iter().copied().collect()).collect();
        let majority = pin!(answered.majority(NodeId(1), 5, ASKED, &voters));
        majority.poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(())
    }

    #[test]
    fn only_answers_to_later_heartbeats_of_the_same_term_count() {
        assert!(confirms(&[(NodeId(2), 5, 10)], &[&[NodeId(1), NodeId(2), NodeId(3)]]));
        assert!(!confirms(&[(NodeId(2), 5, 9), (NodeId(3), 5, 9)], &[&[NodeId(1), NodeId(2), NodeId(3)]]));
        assert!(!confirms(&[(NodeId(2), 4, 11), (NodeId(3), 6, 11)], &[&[NodeId(1), NodeId(2), NodeId(3)]]));
        assert!(!confirms(&[(NodeId(4), 5, 11)], &[&[NodeId(1), NodeId(2), NodeId(3)]]), "it does not vote");
        assert!(confirms(&[], &[&[NodeId(1)]]));
    }

    #[test]
    fn while_members_change_both_majorities_are_needed() {
        assert!(!confirms(
            &[(NodeId(2), 5, 11)],
            &[&[NodeId(1), NodeId(2), NodeId(3)], &[NodeId(1), NodeId(4), NodeId(5)]]
        ));
        assert!(confirms(
            &[(NodeId(2), 5, 11), (NodeId(4), 5, 11)],
            &[&[NodeId(1), NodeId(2), NodeId(3)], &[NodeId(1), NodeId(4), NodeId(5)]]
        ));
    }

    #[test]
    fn an_answer_that_comes_late_takes_nothing_back() {
        assert!(confirms(&[(NodeId(2), 5, 11), (NodeId(2), 5, 9)], &[&[NodeId(1), NodeId(2), NodeId(3)]]));
    }
}
