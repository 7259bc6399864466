//! The faults that a scripted test can inject, besides signals.

use rollcall_chaos::cluster::DiskCondition;
use rollcall_chaos::net::LinkCondition;
use rollcall_harness::node::NodeSpec;

use super::machine_of;
use crate::network::NETWORK;
use crate::{clock, disk, machines};

/// Sets the condition of the one-way link between two nodes.
pub fn set_link(from: &NodeSpec, to: &NodeSpec, condition: LinkCondition) {
    NETWORK.lock().set_link(machine_of(from), machine_of(to), condition);
}

/// Cuts both directions between two nodes.
pub fn cut_link(one: &NodeSpec, other: &NodeSpec) {
    set_link(one, other, LinkCondition::CUT);
    set_link(other, one, LinkCondition::CUT);
}

/// Makes cut links refuse new connections for the rest of the test, like a firewall that rejects packets.
pub fn reject_on_cut_links() {
    NETWORK.lock().cut_links_reject = true;
}

/// Cuts a node off from all others. Clients still reach it.
pub fn isolate(node: &NodeSpec) {
    let node = machine_of(node);
    for other in machines::all().into_iter().filter(|other| *other != node) {
        NETWORK.lock().set_link(node, other, LinkCondition::CUT);
        NETWORK.lock().set_link(other, node, LinkCondition::CUT);
    }
}

/// Holds up bulk transfers to a node, until the network is healed.
pub fn slow_down_copies_to(node: &NodeSpec) {
    NETWORK.lock().slow_receiver = Some(machine_of(node));
}

pub fn heal_network() {
    NETWORK.lock().heal();
}

pub fn set_disk(node: &NodeSpec, condition: DiskCondition) {
    disk::set_condition(machine_of(node), condition);
}

/// Sets how far a node's wall clock is ahead of the test's.
pub fn set_clock_offset(node: &NodeSpec, seconds: i64) {
    clock::set_wall_clock_offset(machine_of(node), seconds);
}

/// Makes a node stand for the version whose highest feature level is `level`.
pub fn set_feature_level(node: &NodeSpec, level: Option<u32>) {
    machines::set_feature_level(machine_of(node), level);
}
