//! Confirms leadership for ReadIndex: a quorum must have acknowledged a heartbeat that was sent after the request.
//!
//! openraft treats the response to one append as the response to all later ones without new entries. Old responses that
//! arrive after a partition has healed could therefore confirm a read that began long after they were sent. Heartbeats
//! are single requests, each with its own response, so they cannot be confused.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;
use rollcall_util::clock::boottime;
use tokio::sync::watch;

use crate::consensus::quorum::is_quorum;

/// A term and a time for each follower.
type AcksByFollower = BTreeMap<NodeId, (u64, BootTime)>;

/// The heartbeat acknowledgements that the leader of one group has received.
#[derive(Default)]
pub(crate) struct HeartbeatAcks {
    /// When each follower's last acknowledged heartbeat was sent.
    sent: watch::Sender<AcksByFollower>,
    /// When each follower's last response arrived, including those to node-level heartbeats. A response may be stale,
    /// so this cannot confirm a read.
    arrived: Mutex<AcksByFollower>,
}

impl HeartbeatAcks {
    /// Records that `node` has acknowledged a Raft heartbeat of `term` that was sent at `sent`.
    pub(crate) fn record_ack(&self, node: NodeId, term: u64, sent: BootTime) {
        self.sent.send_modify(|acks| {
            let last = acks.entry(node).or_default();
            *last = (term, sent).max(*last);
        });
    }

    /// Records that a response from `node` has arrived just now.
    pub(crate) fn record_arrival(&self, node: NodeId, term: u64) {
        self.arrived.lock().insert(node, (term, boottime()));
    }

    /// Returns whether a response of `node` for `term` has arrived at or after `since`.
    pub(crate) fn has_arrived_since(&self, node: NodeId, term: u64, since: BootTime) -> bool {
        self.arrived.lock().get(&node).is_some_and(|(ack_term, at)| *ack_term == term && *at >= since)
    }

    /// Waits until a majority of each set in `voters` has acknowledged a heartbeat of `term` that was sent at or after
    /// `requested_at`. The leader counts without an acknowledgement.
    pub(crate) async fn wait_for_quorum(
        &self,
        leader: NodeId,
        term: u64,
        requested_at: BootTime,
        voters: &[BTreeSet<NodeId>],
    ) {
        let mut acks = self.sent.subscribe();
        let reached = acks.wait_for(|acks| {
            let has_acked =
                |node| acks.get(&node).is_some_and(|(ack_term, sent)| *ack_term == term && *sent >= requested_at);
            is_quorum(voters, |node| node == leader || has_acked(node))
        });
        // The channel never closes, because `self` holds the sender.
        let _ = reached.await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    const REQUESTED_AT: BootTime = BootTime::from_millis(10_000);

    fn has_quorum(recorded: &[(NodeId, u64, u64)], voters: &[&[NodeId]]) -> bool {
        let acks = HeartbeatAcks::default();
        for (node, term, sent) in recorded {
            acks.record_ack(*node, *term, BootTime::from_millis(*sent * 1000));
        }
        let voters: Vec<_> = voters.iter().map(|voters| voters.iter().copied().collect()).collect();
        let majority = pin!(acks.wait_for_quorum(NodeId(1), 5, REQUESTED_AT, &voters));
        majority.poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(())
    }

    #[test]
    fn only_acks_of_later_heartbeats_in_same_term_count() {
        assert!(has_quorum(&[(NodeId(2), 5, 10)], &[&[NodeId(1), NodeId(2), NodeId(3)]]));
        assert!(!has_quorum(&[(NodeId(2), 5, 9), (NodeId(3), 5, 9)], &[&[NodeId(1), NodeId(2), NodeId(3)]]));
        assert!(!has_quorum(&[(NodeId(2), 4, 11), (NodeId(3), 6, 11)], &[&[NodeId(1), NodeId(2), NodeId(3)]]));
        assert!(!has_quorum(&[(NodeId(4), 5, 11)], &[&[NodeId(1), NodeId(2), NodeId(3)]]), "it does not vote");
        assert!(has_quorum(&[], &[&[NodeId(1)]]));
    }

    #[test]
    fn joint_consensus_needs_both_majorities() {
        assert!(!has_quorum(
            &[(NodeId(2), 5, 11)],
            &[&[NodeId(1), NodeId(2), NodeId(3)], &[NodeId(1), NodeId(4), NodeId(5)]]
        ));
        assert!(has_quorum(
            &[(NodeId(2), 5, 11), (NodeId(4), 5, 11)],
            &[&[NodeId(1), NodeId(2), NodeId(3)], &[NodeId(1), NodeId(4), NodeId(5)]]
        ));
    }

    #[test]
    fn late_ack_does_not_override_newer_one() {
        assert!(has_quorum(&[(NodeId(2), 5, 11), (NodeId(2), 5, 9)], &[&[NodeId(1), NodeId(2), NodeId(3)]]));
    }
}
