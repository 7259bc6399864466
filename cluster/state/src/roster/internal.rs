//! Sessions that are no client's, and the places that their connections take.

use std::collections::BTreeMap;

use rollcall_proto::ids::{NodeEpoch, NodeId};

use super::session::RosterSession;

/// The username of the sessions that are the cluster's own, such as those behind sinks: they are no client's, and count towards no
/// limit. No client of the registry is called so.
pub const INTERNAL_USERNAME: &str = "$sink";

pub(super) fn is_internal(registered: bool, username: Option<&str>) -> bool {
    registered && username == Some(INTERNAL_USERNAME)
}

/// Connections of such sessions, by node and epoch.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct InternalConnections(BTreeMap<(NodeId, NodeEpoch), u64>);

impl InternalConnections {
    /// A connection has such a session from now on.
    pub fn add(&mut self, session: &RosterSession) {
        if let Some(owner) = session.owner.filter(|_| session.is_internal()) {
            *self.0.entry((owner.node, owner.node_epoch)).or_default() += 1;
        }
    }

    pub fn remove(&mut self, session: &RosterSession) {
        let Some(owner) = session.owner.filter(|_| session.is_internal()) else { return };
        let key = (owner.node, owner.node_epoch);
        if let Some(count) = self.0.get_mut(&key) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&key);
            }
        }
    }

    pub fn count(&self) -> u64 {
        self.0.values().sum()
    }

    pub fn count_on(&self, node: NodeId, epoch: NodeEpoch) -> u64 {
        self.0.get(&(node, epoch)).copied().unwrap_or_default()
    }
}

impl RosterSession {
    pub fn is_internal(&self) -> bool {
        is_internal(self.registered, self.peer.username())
    }
}
