//! The rule for when a set of nodes is a quorum of a Raft group.

use std::collections::BTreeSet;

use rollcall_schema::ids::NodeId;

/// Returns whether the nodes that `agrees` accepts are a majority of each set of voters. There are two sets during
/// joint consensus.
pub(crate) fn is_quorum(voter_sets: &[BTreeSet<NodeId>], agrees: impl Fn(NodeId) -> bool) -> bool {
    voter_sets.iter().all(|voters| voters.iter().filter(|voter| agrees(**voter)).count() > voters.len() / 2)
}
