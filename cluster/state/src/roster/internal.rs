//! Internal sessions, which the cluster opens for itself (for example for sinks), and the count of their connections.

use std::collections::BTreeMap;

use rollcall_schema::ids::{NodeEpoch, NodeId};

use super::session::RosterSession;

/// The username of internal sessions, such as those of sinks. They count towards no connection limit. No registered
/// client can have this name.
pub const INTERNAL_USERNAME: &str = "$sink";

/// Returns whether a session or claim with these fields is internal.
pub(super) fn is_internal(registered: bool, username: Option<&str>) -> bool {
    registered && username == Some(INTERNAL_USERNAME)
}

/// The number of connected internal sessions, by node and node epoch.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct InternalConnections(BTreeMap<(NodeId, NodeEpoch), u64>);

impl InternalConnections {
    /// Counts the session's connection, if the session is internal.
    pub fn add(&mut self, session: &RosterSession) {
        if let Some(owner) = session.owner.filter(|_| session.is_internal()) {
            *self.0.entry((owner.node, owner.node_epoch)).or_default() += 1;
        }
    }

    /// Stops counting the session's connection, if the session is internal.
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
    /// Returns whether the cluster opened this session for itself, for example for a sink.
    pub fn is_internal(&self) -> bool {
        is_internal(self.registered, self.peer.username())
    }
}
