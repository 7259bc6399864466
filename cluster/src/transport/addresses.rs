//! Resolves node ids to their current RPC addresses.
//!
//! Raft's membership has the address with which a node joined, and the roster has the one with which it last
//! registered. If a majority of the nodes has moved, neither can be updated. So a node without a lease also announces
//! its address directly, and that takes precedence.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;
use rollcall_util::clock::boottime;

use crate::replica::RosterReplica;

/// Looks up the RPC address of each member, from announcements and the roster.
pub(crate) struct AddressBook {
    replica: Arc<RosterReplica>,
    /// Each announced address with its expiry. A node repeats the announcement until the roster has its address.
    announced: Mutex<BTreeMap<NodeId, (String, BootTime)>>,
    announcement_ttl: Duration,
}

impl AddressBook {
    pub(crate) fn new(replica: Arc<RosterReplica>, announcement_ttl: Duration) -> Self {
        AddressBook { replica, announced: Mutex::default(), announcement_ttl }
    }

    /// Records the address that a node has announced directly.
    pub(crate) fn announce(&self, node: NodeId, address: String) {
        let now = boottime();
        let mut announced = self.announced.lock();
        announced.retain(|_, (_, until)| now < *until);
        announced.insert(node, (address, now + self.announcement_ttl));
    }

    /// Returns a node's address, or `None` if it has never registered. The caller must not hold the roster lock.
    pub(crate) fn lookup(&self, node: NodeId) -> Option<String> {
        let announced = self.announced.lock().get(&node).filter(|(_, until)| boottime() < *until).cloned();
        match announced {
            Some((address, _)) => Some(address),
            None => self.replica.rpc_address(node),
        }
    }

    /// Like [`Self::lookup`], but falls back to the address in Raft's membership.
    pub(crate) fn lookup_or(&self, node: NodeId, membership_address: &str) -> String {
        self.lookup(node).unwrap_or_else(|| membership_address.to_owned())
    }
}
