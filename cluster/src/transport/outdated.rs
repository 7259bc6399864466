//! Keeps the members whose version is too old to be a peer out of all Raft groups.
//!
//! Such a member may have been away while the others raised the feature level. It would apply their entries differently, so
//! it must get none. Its requests look like those of any other version, and only its response to a ping shows its level.
//! So a node pings a peer before it opens a peer stream, and whenever that peer surveys it, as each one does at its start.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::PingReply;
use rollcall_state::roster::level::MIN_LEVEL;

/// The first version that supports [`MIN_LEVEL`].
pub(crate) const OLDEST_PEER_VERSION: &str = "0.4.0";

/// Returns whether the node that has sent this response is too old to be a peer.
pub(crate) fn is_outdated(reply: &PingReply) -> bool {
    reply.max_feature_level < MIN_LEVEL
}

/// The members whose latest response to a ping was that of an outdated version.
#[derive(Default)]
pub(crate) struct OutdatedPeers(Mutex<BTreeSet<NodeId>>);

impl OutdatedPeers {
    pub(super) fn record(&self, node: NodeId, address: &str, reply: &PingReply) {
        if !is_outdated(reply) {
            self.0.lock().remove(&node);
        } else if self.0.lock().insert(node) {
            tracing::error!(address, "refusing a node with a version before {OLDEST_PEER_VERSION}: upgrade it");
        }
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.0.lock().contains(&node)
    }
}
