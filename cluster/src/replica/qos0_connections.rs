//! Names the persistent sessions on one node that get a QoS 1 or 2 message directly, because they subscribe at QoS 0.
//!
//! The node that routes a message decides for each persistent session whether it goes through the inbox. The session's own
//! node may be at another position in the roster's log, so it follows this list instead of deciding again.

use std::collections::BTreeMap;

use bytes::Bytes;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::NodeId;
use rollcall_state::roster::Roster;

/// A set of connection numbers. It stays in its wire format, so that a message needs no allocation for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Qos0Connections(pub(crate) Bytes);

impl Qos0Connections {
    /// Returns the connections of those sessions that are online, by node.
    pub fn by_node<'a>(roster: &Roster, client_ids: impl Iterator<Item = &'a ClientId>) -> BTreeMap<NodeId, Self> {
        Self::group_by_node(client_ids.filter_map(|client_id| Self::connection_of(roster, client_id)))
    }

    /// Returns the node and the number of a session's connection, if it is online.
    pub fn connection_of(roster: &Roster, client_id: &ClientId) -> Option<(NodeId, u64)> {
        let owner = roster.sessions().get(client_id)?.owner?;
        roster.nodes().is_current(owner.node, owner.node_epoch).then_some((owner.node, owner.connection))
    }

    pub fn group_by_node(connections: impl Iterator<Item = (NodeId, u64)>) -> BTreeMap<NodeId, Self> {
        let mut numbers: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        for (node, connection) in connections {
            numbers.entry(node).or_default().push(connection);
        }
        numbers.into_iter().map(|(node, numbers)| (node, Self::new(numbers))).collect()
    }

    pub(crate) fn new(mut numbers: Vec<u64>) -> Self {
        numbers.sort_unstable();
        Qos0Connections(numbers.into_iter().flat_map(u64::to_be_bytes).collect())
    }

    pub fn contains(&self, connection: u64) -> bool {
        let (numbers, _) = self.0.as_chunks();
        numbers.binary_search_by_key(&connection, |number| u64::from_be_bytes(*number)).is_ok()
    }
}
