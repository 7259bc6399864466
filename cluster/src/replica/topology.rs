//! A copy of the few parts of the roster that messages need on their way to other nodes and to shards.
//!
//! The roster is locked while an entry is applied, which a wave of connects makes it most of the time. This copy is locked for
//! writing only when it changes, which is rare.

use rollcall_schema::ids::{GroupId, NodeEpoch, NodeId};
use rollcall_schema::shard::RetainedLimits;
use rollcall_state::roster::Roster;
use rollcall_state::shard_map::ShardMap;

use crate::node::config::ClusterNodeConfig;

/// The nodes that are up, and the shards.
#[derive(Debug)]
pub(crate) struct Topology {
    pub shard_map: ShardMap,
    current_epochs: Vec<(NodeId, NodeEpoch)>,
}

impl Topology {
    pub(super) fn of(roster: &Roster) -> Self {
        Topology { shard_map: roster.shards().map().clone(), current_epochs: roster.nodes().current_epochs().collect() }
    }

    /// Returns whether [`Self::of`] would give the same.
    pub(super) fn matches(&self, roster: &Roster) -> bool {
        let Topology { shard_map, current_epochs: epochs } = self;
        shard_map == roster.shards().map() && epochs.iter().copied().eq(roster.nodes().current_epochs())
    }

    /// See [`ClusterNodeConfig::retained_limits_of`].
    pub(crate) fn retained_limits_of(&self, shard: GroupId, config: &ClusterNodeConfig) -> RetainedLimits {
        config.retained_limits_of(shard, &self.shard_map)
    }

    pub(crate) fn up_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.current_epochs.iter().map(|(node, _)| *node)
    }

    pub(crate) fn up_node_count(&self) -> usize {
        self.current_epochs.len()
    }

    /// Returns a node's epoch, or `None` if the node is not up.
    pub(crate) fn epoch_of(&self, node: NodeId) -> Option<NodeEpoch> {
        self.current_epochs.iter().find(|(known, _)| *known == node).map(|(_, epoch)| *epoch)
    }
}
