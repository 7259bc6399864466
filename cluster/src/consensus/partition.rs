//! Detects partial network partitions: two nodes that both reach the roster leader, but not each other.
//!
//! Publishes on one of them do not reach the sessions on the other, and Raft alone would never notice. So the leader
//! isolates one of the two, which gets no lease until they reach each other again. This module is pure: the time is an
//! argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;

/// Collects the nodes' reports of unreachable peers, and decides which nodes to isolate.
#[derive(Debug, Default)]
pub(crate) struct PartitionDetector {
    /// Since when each reporter has been unable to reach a peer, by reporter and peer.
    reports: BTreeMap<(NodeId, NodeId), BootTime>,
    /// Each node that gets no lease, with the peer that it is partitioned from.
    isolated: BTreeMap<NodeId, NodeId>,
    last_report_at: BTreeMap<NodeId, BootTime>,
}

impl PartitionDetector {
    /// Forgets everything, for a new leader. A partition that persists is detected again from new reports.
    pub(crate) fn clear(&mut self) {
        *self = PartitionDetector::default();
    }

    /// Replaces the set of peers that `node` cannot reach, and ends the isolation of nodes whose partition has healed.
    pub(crate) fn report(&mut self, node: NodeId, unreachable: &[NodeId], now: BootTime) {
        self.last_report_at.insert(node, now);
        self.reports.retain(|(reporter, other), _| *reporter != node || unreachable.contains(other));
        for other in unreachable {
            self.reports.entry((node, *other)).or_insert(now);
        }
        let reports = &self.reports;
        self.isolated
            .retain(|node, other| reports.contains_key(&(*node, *other)) || reports.contains_key(&(*other, *node)));
    }

    /// Returns whether `node` is denied leases because of a partition.
    pub(crate) fn is_isolated(&self, node: NodeId) -> bool {
        self.isolated.contains_key(&node)
    }

    /// Returns whether `node` is isolated, and has asked for a lease within `timeout`.
    pub(crate) fn is_isolated_and_alive(&self, node: NodeId, timeout: Duration, now: BootTime) -> bool {
        self.is_isolated(node) && self.last_report_at.get(&node).is_some_and(|at| now < *at + timeout)
    }

    /// Isolates one node of each pair that has been partitioned for `timeout`, and returns the newly isolated nodes.
    ///
    /// `live_nodes` has the number of connections of each node, and the one with fewer is chosen. The leader `me` is
    /// never isolated, and a majority of `live_nodes` always keeps serving.
    pub(crate) fn evaluate(
        &mut self,
        me: NodeId,
        live_nodes: &BTreeMap<NodeId, u64>,
        timeout: Duration,
        now: BootTime,
    ) -> Vec<NodeId> {
        let lasting: BTreeSet<(NodeId, NodeId)> = self
            .reports
            .iter()
            .filter(|(_, since)| now >= **since + timeout)
            .map(|((one, other), _)| (*one.min(other), *one.max(other)))
            .collect();
        let mut newly_isolated = Vec::new();
        for (one, other) in lasting {
            let (Some(a), Some(b)) = (live_nodes.get(&one), live_nodes.get(&other)) else { continue };
            if self.is_isolated(one) || self.is_isolated(other) {
                continue;
            }
            let serving = live_nodes.keys().filter(|node| !self.is_isolated(**node)).count();
            if (serving - 1) * 2 <= live_nodes.len() {
                continue;
            }
            let other_has_fewer = (b, other) < (a, one);
            let loser = if one == me || (other != me && other_has_fewer) { other } else { one };
            self.isolated.insert(loser, if loser == one { other } else { one });
            newly_isolated.push(loser);
        }
        newly_isolated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_NODES: [NodeId; 0] = [];
    const PARTITION_TIMEOUT: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> BootTime {
        BootTime::from_millis(seconds * 1000)
    }

    /// Takes pairs of a node's id and its number of connections.
    fn connection_counts(connections: &[(u64, u64)]) -> BTreeMap<NodeId, u64> {
        connections.iter().map(|(node, count)| (NodeId(*node), *count)).collect()
    }

    /// Evaluates the reports on the leader, which is node 1.
    fn isolate(detector: &mut PartitionDetector, nodes: &BTreeMap<NodeId, u64>, seconds: u64) -> Vec<NodeId> {
        detector.evaluate(NodeId(1), nodes, PARTITION_TIMEOUT, at(seconds))
    }

    #[test]
    fn lasting_partition_isolates_node_with_fewer_connections() {
        let mut detector = PartitionDetector::default();
        let nodes = connection_counts(&[(1, 50), (2, 7), (3, 9)]);
        detector.report(NodeId(2), &[NodeId(3)], at(100));
        detector.report(NodeId(2), &[NodeId(3)], at(109));
        assert_eq!(isolate(&mut detector, &nodes, 109), NO_NODES);
        assert_eq!(isolate(&mut detector, &nodes, 110), [NodeId(2)]);
        assert!(detector.is_isolated(NodeId(2)) && !detector.is_isolated(NodeId(3)));
        assert_eq!(isolate(&mut detector, &nodes, 120), NO_NODES, "a node is reported only once");
        let mut detector = PartitionDetector::default();
        detector.report(NodeId(3), &[NodeId(2)], at(0));
        detector.report(NodeId(2), &[NodeId(3)], at(5));
        let nodes = connection_counts(&[(1, 0), (2, 9), (3, 7)]);
        assert_eq!(isolate(&mut detector, &nodes, 10), [NodeId(3)], "a report from one side is enough");
    }

    #[test]
    fn healed_partition_resets_timeout_and_ends_isolation() {
        let mut detector = PartitionDetector::default();
        let nodes = connection_counts(&[(1, 50), (2, 7), (3, 9)]);
        detector.report(NodeId(2), &[NodeId(3)], at(0));
        detector.report(NodeId(2), &[], at(9));
        detector.report(NodeId(2), &[NodeId(3)], at(10));
        assert_eq!(isolate(&mut detector, &nodes, 19), NO_NODES, "the timeout restarts after contact");
        detector.report(NodeId(3), &[NodeId(2)], at(19));
        assert_eq!(isolate(&mut detector, &nodes, 20), [NodeId(2)]);
        detector.report(NodeId(2), &[], at(30));
        assert!(detector.is_isolated(NodeId(2)), "the other does not reach it yet");
        detector.report(NodeId(3), &[], at(31));
        assert!(!detector.is_isolated(NodeId(2)));
    }

    #[test]
    fn leader_and_majority_are_never_isolated() {
        let mut detector = PartitionDetector::default();
        detector.report(NodeId(1), &[NodeId(2)], at(0));
        let nodes = connection_counts(&[(1, 0), (2, 99), (3, 0)]);
        assert_eq!(isolate(&mut detector, &nodes, 10), [NodeId(2)]);
        detector.report(NodeId(3), &[NodeId(1)], at(0));
        assert_eq!(isolate(&mut detector, &nodes, 10), NO_NODES, "at most one of three nodes is isolated");
        detector.report(NodeId(1), &[], at(11));
        assert!(!detector.is_isolated(NodeId(2)));
        let nodes = connection_counts(&[(1, 0), (3, 0)]);
        assert_eq!(isolate(&mut detector, &nodes, 10), NO_NODES, "neither of two nodes is isolated");
        let nodes = connection_counts(&[(1, 0), (3, 0), (4, 0)]);
        assert_eq!(isolate(&mut detector, &nodes, 10), [NodeId(3)]);
    }
}
