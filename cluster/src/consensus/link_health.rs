//! What this node knows about the links between all nodes.
//!
//! Each node reports which others it cannot use. The reports travel with pings in both directions, so one working direction
//! is enough for a node to learn that it is the faulty one. Every node derives a [`LinkVerdict`] from them.

mod table;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{LinkFaultKind, LinkReport};
use rollcall_util::clock::boottime;

use crate::node::config::ClusterNodeConfig;
pub use table::LinkFault;
pub(crate) use table::{FaultsByPeer, LinkVerdict, Member};
use table::{LinkTable, LinkTimeouts};

/// The reports of all nodes, and the latest verdict. Its locks are never held while another is taken.
pub(crate) struct LinkHealth {
    me: NodeId,
    table: Mutex<LinkTable>,
    own_faults: Mutex<FaultsByPeer>,
    verdict: Mutex<Arc<LinkVerdict>>,
}

impl LinkHealth {
    pub(crate) fn new(me: NodeId, config: &ClusterNodeConfig) -> Arc<Self> {
        let timeouts = LinkTimeouts {
            max_report_age: config.route_lease,
            // Longer than the interval of the pings, so that all nodes have noticed a failure by then.
            confirmation: config.route_lease * 3 / 4,
            pair_isolation: config.node_timeout,
        };
        let table = Mutex::new(LinkTable::new(me, timeouts));
        Arc::new(LinkHealth { me, table, own_faults: Mutex::default(), verdict: Mutex::default() })
    }

    pub(crate) fn verdict(&self) -> Arc<LinkVerdict> {
        self.verdict.lock().clone()
    }

    /// Returns whether this node's calls get through to `node`, as far as it knows.
    pub(crate) fn can_use(&self, node: NodeId) -> bool {
        self.own_faults.lock().get(&node).is_none_or(|kind| *kind == LinkFaultKind::Slow)
    }

    pub(crate) fn own_report(&self) -> LinkReport {
        let faults = self.own_faults.lock().iter().map(|(node, kind)| (node.0, (*kind).into())).collect();
        LinkReport { node: self.me.0, faults }
    }

    /// Replaces what this node reports, and returns whether that has changed.
    pub(crate) fn set_own_faults(&self, faults: FaultsByPeer) -> bool {
        self.table.lock().record(self.me, faults.clone(), boottime());
        let previous = std::mem::replace(&mut *self.own_faults.lock(), faults.clone());
        previous != faults
    }

    pub(crate) fn record_report(&self, report: &LinkReport) {
        // A kind that a later version adds counts as silence.
        let decode = |(node, kind): (&u64, &i32)| (NodeId(*node), LinkFaultKind::try_from(*kind).unwrap_or_default());
        if report.node() != self.me {
            self.table.lock().record(report.node(), report.faults.iter().map(decode).collect(), boottime());
        }
    }

    /// Derives a new verdict, and returns it.
    pub(crate) fn evaluate(&self, members: &BTreeMap<NodeId, Member>, leads_roster: bool) -> Arc<LinkVerdict> {
        let verdict = Arc::new(self.table.lock().evaluate(members, leads_roster, boottime()));
        *self.verdict.lock() = verdict.clone();
        verdict
    }
}
