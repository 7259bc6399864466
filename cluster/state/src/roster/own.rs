//! Sessions that are no client's, and the places that their connections take.

use std::collections::BTreeMap;

use rollcall_proto::ids::{NodeEpoch, NodeId};

use super::session::Session;

/// The username of the sessions that are the cluster's own, such as those behind sinks: they are no client's, and count towards no
/// limit. No client of the registry is called so.
pub const CLUSTERS_OWN: &str = "$sink";

pub(super) fn is_clusters_own(registered: bool, username: Option<&str>) -> bool {
    registered && username == Some(CLUSTERS_OWN)
}

/// Connections of such sessions, by node and epoch.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct OwnConnections(BTreeMap<(NodeId, NodeEpoch), u64>);

impl OwnConnections {
    /// A connection has such a session from now on.
    pub fn begin(&mut self, session: &Session) {
        if let Some(owner) = session.owner.filter(|_| session.is_clusters_own()) {
            *self.0.entry((owner.node, owner.node_epoch)).or_default() += 1;
        }
    }

    pub fn end(&mut self, session: &Session) {
        let Some(owner) = session.owner.filter(|_| session.is_clusters_own()) else { return };
        let place = (owner.node, owner.node_epoch);
        if let Some(count) = self.0.get_mut(&place) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&place);
            }
        }
    }

    pub fn count(&self) -> u64 {
        self.0.values().sum()
    }

    pub fn at(&self, node: NodeId, epoch: NodeEpoch) -> u64 {
        self.0.get(&(node, epoch)).copied().unwrap_or_default()
    }
}

impl Session {
    pub fn is_clusters_own(&self) -> bool {
        is_clusters_own(self.registered, self.peer.username())
    }
}
