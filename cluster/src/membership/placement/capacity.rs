//! Collects the sizes of the shards and the free space of the nodes from their latest reports.

use std::collections::BTreeMap;

use rollcall_schema::ids::NodeId;
use rollcall_schema::node::PingReply;
use rollcall_state::roster::{DiskCapacity, NodeRoom};

use crate::node::disk_space::room_for_replicas;
use crate::node::low_disk::ReplicaAdmission;
use crate::replica::RosterReplica;

/// Returns what limits the placement of replicas. `replies` has the status of each node that responds.
pub(crate) fn disk_capacity(
    replica: &RosterReplica,
    admission: &ReplicaAdmission,
    replies: &BTreeMap<NodeId, PingReply>,
) -> DiskCapacity {
    let mut capacity = DiskCapacity::default();
    for summary in replies.values().flat_map(|reply| &reply.shards) {
        let size_bytes = summary.stored_bytes + summary.message_count * rollcall_storage::BODY_OVERHEAD_BYTES;
        let largest_bytes = capacity.shard_bytes.entry(summary.shard()).or_default();
        *largest_bytes = size_bytes.max(*largest_bytes);
    }
    let roster = replica.roster();
    let nodes = roster.nodes().staying();
    // A node that uses its reserve pauses its other replicas. That is worth a repair only if each node needs each shard.
    let may_use_reserve = nodes.len() <= roster.shards().replicas() as usize;
    drop(roster);
    for node in nodes {
        let mut room = admission.disk_of(node).map_or_else(NodeRoom::default, |report| room_for_replicas(&report));
        if !may_use_reserve {
            room.for_repair_bytes = room.above_reserve_bytes;
        }
        capacity.rooms.insert(node, room);
    }
    capacity
}
