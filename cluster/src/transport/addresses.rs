//! Where the other members are reached.
//!
//! Raft's membership has the address with which a node joined. The roster has the one with which it last came up. If a majority has
//! moved, nothing can be written to either, so a node without a lease also announces its address directly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::ids::NodeId;
use rollcall_proto::time::BootTime;

use crate::node::clock::boottime;
use crate::replica::RosterReplica;

pub(crate) struct AddressBook {
    replica: Arc<RosterReplica>,
    /// With the time until which each counts. It is repeated until the roster has it.
    announced: Mutex<BTreeMap<NodeId, (String, BootTime)>>,
    announcement_ttl: Duration,
}

impl AddressBook {
    pub(crate) fn new(replica: Arc<RosterReplica>, announcement_ttl: Duration) -> Self {
        AddressBook { replica, announced: Mutex::default(), announcement_ttl }
    }

    pub(crate) fn announce(&self, node: NodeId, address: String) {
        let now = boottime();
        let mut announced = self.announced.lock();
        announced.retain(|_, (_, until)| now < *until);
        announced.insert(node, (address, now + self.announcement_ttl));
    }

    /// `None` for a node that has never come up. The caller must not hold the roster.
    pub(crate) fn lookup(&self, node: NodeId) -> Option<String> {
        let announced = self.announced.lock().get(&node).filter(|(_, until)| boottime() < *until).cloned();
        match announced {
            Some((address, _)) => Some(address),
            None => self.replica.roster().node(node).map(|node| node.rpc_address.clone()),
        }
    }

    /// As [`Self::lookup`], or else the address in Raft's membership.
    pub(crate) fn lookup_or(&self, node: NodeId, membership_address: &str) -> String {
        self.lookup(node).unwrap_or_else(|| membership_address.to_owned())
    }
}
