//! Nodes that the roster's leader hears, but that do not hear each other; pure, the time is an argument.
//!
//! What one of two such nodes publishes does not reach the sessions of the other, and each could go on for ever. So one of
//! them is set apart, and gets no lease until the two have met again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rollcall_proto::ids::NodeId;
use rollcall_proto::time::BootTime;

#[derive(Debug, Default)]
pub(crate) struct PartitionDetector {
    /// Who says that it does not reach whom, and since when.
    reports: BTreeMap<(NodeId, NodeId), BootTime>,
    /// Who gets no lease, and from whom it is apart.
    isolated: BTreeMap<NodeId, NodeId>,
}

impl PartitionDetector {
    /// A new leader has heard nothing yet; who was set apart is so no longer than it takes to hear it again.
    pub(crate) fn clear(&mut self) {
        self.reports.clear();
        self.isolated.clear();
    }

    /// All that `node` does not reach now.
    pub(crate) fn report(&mut self, node: NodeId, unreachable: &[NodeId], now: BootTime) {
        self.reports.retain(|(reporter, other), _| *reporter != node || unreachable.contains(other));
        for other in unreachable {
            self.reports.entry((node, *other)).or_insert(now);
        }
        let reports = &self.reports;
        self.isolated
            .retain(|node, other| reports.contains_key(&(*node, *other)) || reports.contains_key(&(*other, *node)));
    }

    pub(crate) fn is_isolated(&self, node: NodeId) -> bool {
        self.isolated.contains_key(&node)
    }

    /// Sets apart one of each two that have not reached each other for `patience`: the one with fewer connections, but never
    /// `me`, and never so many that fewer than a majority of `living`, with their connections, would serve. Who they are.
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

    fn connection_counts(connections: &[(NodeId, u64)]) -> BTreeMap<NodeId, u64> {
        connections.iter().copied().collect()
    }

    #[test]
    fn lasting_partition_isolates_node_with_fewer_connections() {
        let mut detector = PartitionDetector::default();
        let nodes = connection_counts(&[(NodeId(1), 50), (NodeId(2), 7), (NodeId(3), 9)]);
        detector.report(NodeId(2), &[NodeId(3)], at(100));
        detector.report(NodeId(2), &[NodeId(3)], at(109));
        assert_eq!(detector.evaluate(NodeId(1), &nodes, PARTITION_TIMEOUT, at(109)), NO_NODES);
        assert_eq!(detector.evaluate(NodeId(1), &nodes, PARTITION_TIMEOUT, at(110)), [NodeId(2)]);
        assert!(detector.is_isolated(NodeId(2)) && !detector.is_isolated(NodeId(3)));
        assert_eq!(detector.evaluate(NodeId(1), &nodes, PARTITION_TIMEOUT, at(120)), NO_NODES, "once");
        let mut detector = PartitionDetector::default();
        detector.report(NodeId(3), &[NodeId(2)], at(0));
        detector.report(NodeId(2), &[NodeId(3)], at(5));
        assert_eq!(
            detector.evaluate(NodeId(1), &connection_counts(&[(NodeId(1), 0), (NodeId(2), 9), (NodeId(3), 7)]), PARTITION_TIMEOUT, at(10)),
            [NodeId(3)],
            "one way is enough"
        );
    }

    #[test]
    fn healed_partition_resets_timeout_and_ends_isolation() {
        let mut detector = PartitionDetector::default();
        let nodes = connection_counts(&[(NodeId(1), 50), (NodeId(2), 7), (NodeId(3), 9)]);
        detector.report(NodeId(2), &[NodeId(3)], at(0));
        detector.report(NodeId(2), &[], at(9));
        detector.report(NodeId(2), &[NodeId(3)], at(10));
        assert_eq!(
            detector.evaluate(NodeId(1), &nodes, PARTITION_TIMEOUT, at(19)),
            NO_NODES,
            "it counts from the last time they met"
        );
        detector.report(NodeId(3), &[NodeId(2)], at(19));
        assert_eq!(detector.evaluate(NodeId(1), &nodes, PARTITION_TIMEOUT, at(20)), [NodeId(2)]);
        detector.report(NodeId(2), &[], at(30));
        assert!(detector.is_isolated(NodeId(2)), "the other does not reach it yet");
        detector.report(NodeId(3), &[], at(31));
        assert!(!detector.is_isolated(NodeId(2)));
    }

    #[test]
    fn leader_and_majority_are_never_isolated() {
        let mut detector = PartitionDetector::default();
        detector.report(NodeId(1), &[NodeId(2)], at(0));
        assert_eq!(
            detector.evaluate(NodeId(1), &connection_counts(&[(NodeId(1), 0), (NodeId(2), 99), (NodeId(3), 0)]), PARTITION_TIMEOUT, at(10)),
            [NodeId(2)]
        );
        detector.report(NodeId(3), &[NodeId(1)], at(0));
        assert_eq!(
            detector.evaluate(NodeId(1), &connection_counts(&[(NodeId(1), 0), (NodeId(2), 99), (NodeId(3), 0)]), PARTITION_TIMEOUT, at(10)),
            NO_NODES,
            "one of three is enough"
        );
        detector.report(NodeId(1), &[], at(11));
        assert!(!detector.is_isolated(NodeId(2)));
        assert_eq!(
            detector.evaluate(NodeId(1), &connection_counts(&[(NodeId(1), 0), (NodeId(3), 0)]), PARTITION_TIMEOUT, at(10)),
            NO_NODES,
            "of two neither"
        );
        assert_eq!(
            detector.evaluate(NodeId(1), &connection_counts(&[(NodeId(1), 0), (NodeId(3), 0), (NodeId(4), 0)]), PARTITION_TIMEOUT, at(10)),
            [NodeId(3)]
        );
    }
}
