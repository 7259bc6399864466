//! The sizes of the shards and the free space of the nodes, as far as the placement of replicas needs them.
//!
//! They are not replicated: the roster's leader takes them from the nodes' latest reports.

use std::collections::BTreeMap;

use rollcall_schema::ids::{GroupId, NodeId};

/// A replica needs this fraction (1/N) more than the size of its messages, for its log and for growth during the copy.
const GROWTH_DIVISOR: u64 = 8;

/// How large a further replica on one node may be. The default has no room at all.
#[derive(Debug, Clone, Default)]
pub struct NodeRoom {
    /// The free space above `disk.reserve`.
    pub above_reserve_bytes: u64,
    /// The same with the part of the reserve that a shard may use if it lacks a replica.
    pub for_repair_bytes: u64,
    /// The shards that the node has recently refused, although they may have seemed to fit.
    pub refused_shards: Vec<GroupId>,
}

/// How well a replica fits on a node, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReplicaFit {
    WithSpareRoom,
    /// It would leave the disk almost full, which is better only than a missing replica.
    OnlyForRepair,
    TooLarge,
}

/// What limits the placement of replicas. With the default, everything fits.
#[derive(Debug, Clone, Default)]
pub struct DiskCapacity {
    /// The size of each shard's messages. A shard that is not listed counts as empty.
    pub shard_bytes: BTreeMap<GroupId, u64>,
    /// A node that is not listed has room for anything.
    pub rooms: BTreeMap<NodeId, NodeRoom>,
}

impl DiskCapacity {
    pub fn size_bytes_of(&self, shard: GroupId) -> u64 {
        self.shard_bytes.get(&shard).copied().unwrap_or(0)
    }

    pub(super) fn fit(&self, shard: GroupId, node: NodeId) -> ReplicaFit {
        let Some(room) = self.rooms.get(&node) else { return ReplicaFit::WithSpareRoom };
        let size_bytes = self.size_bytes_of(shard);
        if room.refused_shards.contains(&shard) || size_bytes >= room.for_repair_bytes {
            ReplicaFit::TooLarge
        } else if size_bytes + size_bytes / GROWTH_DIVISOR < room.above_reserve_bytes {
            ReplicaFit::WithSpareRoom
        } else {
            ReplicaFit::OnlyForRepair
        }
    }

    /// Subtracts a planned replica from a node's room.
    pub(super) fn add_replica(&mut self, shard: GroupId, node: NodeId) {
        let size_bytes = self.size_bytes_of(shard);
        if let Some(room) = self.rooms.get_mut(&node) {
            room.above_reserve_bytes = room.above_reserve_bytes.saturating_sub(size_bytes);
            room.for_repair_bytes = room.for_repair_bytes.saturating_sub(size_bytes);
        }
    }
}
