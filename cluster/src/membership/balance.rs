//! Plans how to move client connections so that all nodes have about the same number. This module is pure.

use rollcall_schema::ids::NodeId;

/// How far a node may be above the mean before it gives up connections.
const TOLERANCE_PERCENT: u64 = 5;

/// A number of client connections that should move from one node to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionMove {
    pub from: NodeId,
    pub to: NodeId,
    pub count: u64,
}

/// Plans the moves that bring each node with more than 5 % above the mean down to the mean, by filling up the nodes
/// below it. `nodes` has the number of connections of each node.
pub(crate) fn plan_moves(nodes: &[(NodeId, u64)]) -> Vec<ConnectionMove> {
    let total = nodes.iter().map(|(_, connections)| connections).sum::<u64>();
    let count = nodes.len() as u64;
    if count == 0 {
        return Vec::new();
    }
    let mean = total / count;
    let is_above = |connections: u64| connections > mean + (mean * TOLERANCE_PERCENT / 100).max(1);
    let mut deficits: Vec<(NodeId, u64)> =
        nodes.iter().map(|(node, connections)| (*node, mean.saturating_sub(*connections))).collect();
    let mut moves = Vec::new();
    for (from, connections) in nodes.iter().filter(|(_, connections)| is_above(*connections)) {
        let mut surplus = connections - mean;
        for (to, deficit) in deficits.iter_mut().filter(|(_, deficit)| *deficit > 0) {
            let count = surplus.min(*deficit);
            if count > 0 {
                moves.push(ConnectionMove { from: *from, to: *to, count });
                *deficit -= count;
                surplus -= count;
            }
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts_after_moves(nodes: &[(NodeId, u64)]) -> Vec<u64> {
        let mut connections: std::collections::BTreeMap<NodeId, u64> = nodes.iter().copied().collect();
        for ConnectionMove { from, to, count } in plan_moves(nodes) {
            *connections.get_mut(&from).unwrap() -= count;
            *connections.get_mut(&to).unwrap() += count;
        }
        connections.into_values().collect()
    }

    #[test]
    fn surplus_moves_to_nodes_below_the_mean() {
        assert_eq!(counts_after_moves(&[(NodeId(1), 300), (NodeId(2), 0), (NodeId(3), 0)]), [100, 100, 100]);
        assert_eq!(counts_after_moves(&[(NodeId(1), 250), (NodeId(2), 45), (NodeId(3), 5)]), [100, 100, 100]);
        assert_eq!(
            counts_after_moves(&[(NodeId(1), 200), (NodeId(2), 200), (NodeId(3), 1)]),
            [133, 135, 133],
            "within the tolerance"
        );
    }

    #[test]
    fn nearly_balanced_cluster_needs_no_moves() {
        assert_eq!(plan_moves(&[(NodeId(1), 104), (NodeId(2), 100), (NodeId(3), 96)]), []);
        assert_eq!(
            plan_moves(&[(NodeId(1), 1), (NodeId(2), 0), (NodeId(3), 0)]),
            [],
            "a single connection is not moved"
        );
        assert_eq!(plan_moves(&[(NodeId(1), 70)]), []);
        assert_eq!(plan_moves(&[]), []);
    }
}
