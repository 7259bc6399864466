//! Tests of planning placements with the nodes' free space.

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::roster::ShardPlacement;

use crate::roster::{DiskCapacity, NodeRoom, NodeZones, plan_placements_in_zones};

const SHARD_BYTES: u64 = 80;
const RESERVE_BYTES: u64 = 40;

/// Returns the capacity of nodes with this much free space, for two shards of [`SHARD_BYTES`].
fn capacity(free_bytes: &[(u64, u64)]) -> DiskCapacity {
    let room = |free_bytes: u64| NodeRoom {
        above_reserve_bytes: free_bytes.saturating_sub(RESERVE_BYTES),
        for_repair_bytes: free_bytes.saturating_sub(RESERVE_BYTES / 2),
        refused_shards: Vec::new(),
    };
    DiskCapacity {
        shard_bytes: [1, 2].map(|shard| (GroupId(shard), SHARD_BYTES)).into(),
        rooms: free_bytes.iter().map(|(node, free_bytes)| (NodeId(*node), room(*free_bytes))).collect(),
    }
}

/// Returns each shard whose members change, with its new members in ascending order. The nodes of `capacity` stay.
fn plan(capacity: &DiskCapacity, down: &[u64], members: &[&[u64]]) -> Vec<(u32, Vec<u64>)> {
    let nodes: Vec<NodeId> = capacity.rooms.keys().copied().collect();
    let down: Vec<NodeId> = down.iter().copied().map(NodeId).collect();
    let placement =
        |(shard, members): (u32, &&[u64])| ShardPlacement { shard, members: members.to_vec(), formed: true };
    let current: Vec<_> = (1..).zip(members).map(placement).collect();
    let weights = vec![1; members.len()];
    let changes = plan_placements_in_zones(&nodes, &down, &NodeZones::default(), capacity, &weights, 3, &current);
    let mut changes: Vec<_> = changes.into_iter().map(|change| (change.shard, change.members)).collect();
    changes.iter_mut().for_each(|(_, members)| members.sort_unstable());
    changes.retain(|(shard, new_members)| new_members != members[*shard as usize - 1]);
    changes
}

#[test]
fn repair_goes_to_the_node_with_room() {
    let plan_with = |free_on_4, free_on_5| {
        plan(&capacity(&[(1, 60), (2, 60), (4, free_on_4), (5, free_on_5)]), &[3], &[&[1, 2, 3]])
    };
    assert_eq!(plan_with(60, 200), [(1, vec![1, 2, 5])]);
    assert_eq!(plan_with(110, 200), [(1, vec![1, 2, 5])], "spare room is preferred");
    assert_eq!(plan_with(60, 110), [(1, vec![1, 2, 5])], "a repair may use half of the reserve");
    assert_eq!(plan_with(60, 60), [(1, vec![1, 2])], "the dead node can still be removed");
}

#[test]
fn running_node_keeps_its_replica_while_no_other_has_room() {
    assert_eq!(plan(&capacity(&[(1, 60), (2, 60), (4, 60)]), &[], &[&[1, 2, 3]]), []);
}

#[test]
fn node_that_has_refused_a_shard_is_passed_over() {
    let mut capacity = capacity(&[(1, 60), (2, 60), (4, 200), (5, 200)]);
    capacity.rooms.get_mut(&NodeId(4)).unwrap().refused_shards.push(GroupId(1));
    assert_eq!(plan(&capacity, &[], &[&[1, 2]]), [(1, vec![1, 2, 5])]);
}

#[test]
fn balancing_leaves_the_reserve_free() {
    let plan_with =
        |free_bytes| plan(&capacity(&[(1, 60), (2, 60), (3, 60), (4, free_bytes)]), &[], &[&[1, 2, 3][..]; 2]);
    assert_eq!(plan_with(110), []);
    assert_eq!(plan_with(200).len(), 1);
}

#[test]
fn repair_comes_before_balancing() {
    let members: [&[u64]; 2] = [&[1, 2, 3], &[1, 2]];
    let changes = plan(&capacity(&[(1, 60), (2, 60), (3, 60), (4, 200), (5, 200)]), &[], &members);
    assert_eq!(changes, [(2, vec![1, 2, 4]), (1, vec![2, 3, 5])]);
}
