//! Checks the invariants of the roster, for tests.

use std::collections::BTreeMap;

use rollcall_schema::ids::{NodeEpoch, NodeId};

use super::Roster;
use super::index::{ClientSessionCounts, DeviceSessions};
use super::internal::InternalConnections;
use super::shared_groups::SharedGroupIndex;

type ConnectionsByNodeEpoch = BTreeMap<(NodeId, NodeEpoch), u64>;

impl Roster {
    /// Recomputes the counters and indexes from the sessions, and compares them with the stored ones.
    ///
    /// # Panics
    /// If an invariant that must hold between any two batches is violated.
    pub fn check_invariants(&self) {
        let mut owned = ConnectionsByNodeEpoch::new();
        let mut shared_groups = SharedGroupIndex::default();
        let mut clients = ClientSessionCounts::default();
        let mut devices = DeviceSessions::default();
        let mut internal = InternalConnections::default();
        let mut session_will_bytes = 0;
        for entry in self.sessions.iter() {
            let client_id = &*entry.key;
            let session = &entry.value;
            assert!(session.incarnation <= session.epoch, "{client_id} has an incarnation above its epoch");
            assert_eq!(session.owner.is_none(), session.disconnected_at.is_some(), "{client_id}");
            clients.replace(None, Some(session));
            devices.replace(client_id, None, Some(session));
            internal.add(session);
            session_will_bytes += session.will_bytes();
            shared_groups.add_session(client_id, session);
            self.check_session_presence(client_id, session);
            if let Some(owner) = session.owner {
                *owned.entry((owner.node, owner.node_epoch)).or_default() += 1;
            }
        }
        self.check_connections(owned);
        self.check_shared_groups(shared_groups);
        assert_eq!(clients, self.client_sessions, "sessions by client");
        assert_eq!(devices, self.devices, "sessions by device");
        assert_eq!(internal, self.internal_connections, "internal connections");
        assert_eq!(session_will_bytes, self.session_will_bytes, "size of the sessions' wills");
        self.wills.check_invariants();
        self.check_presence_invariants();
    }

    /// Checks that each connection is counted once: by its node while that epoch is current, and as an orphan
    /// afterwards.
    fn check_connections(&self, mut owned: ConnectionsByNodeEpoch) {
        assert_eq!(self.connections, owned.values().sum::<u64>(), "connections of all nodes");
        for node in self.nodes.values() {
            let is_current = self.is_current(node.id(), node.epoch());
            let count = if is_current { owned.remove(&(node.id(), node.epoch())).unwrap_or(0) } else { 0 };
            assert_eq!(node.connections, count, "connections of node {}", node.id());
        }
        let left: BTreeMap<_, _> =
            self.orphans.values().map(|left| ((left.node(), left.epoch()), left.remaining)).collect();
        assert_eq!(owned, left, "orphans of ended node epochs");
    }
}
