//! Tests of the placement planner.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::ShardPlacement;

use crate::roster::plan_placements;

fn node_ids(ids: Range<u64>) -> Vec<NodeId> {
    ids.map(NodeId).collect()
}

/// Applies one planned step as the cluster would, and marks all shards as formed.
fn apply_changes(current: &mut Vec<ShardPlacement>, changes: Vec<ShardPlacement>) {
    for change in changes {
        match current.iter_mut().find(|placement| placement.shard == change.shard) {
            Some(known) => *known = change,
            None => current.push(change),
        }
    }
    current.iter_mut().for_each(|placement| placement.formed = true);
}

/// Plans and applies steps until none is left, checking that each is safe. Returns the number of replicas that were
/// added or moved.
fn plan_until_converged(nodes: &[NodeId], shards: u32, replicas: u32, current: &mut Vec<ShardPlacement>) -> usize {
    let mut moves = 0;
    for _ in 0..1_000 {
        let changes = plan_placements(nodes, shards, replicas, current);
        if changes.is_empty() {
            return moves;
        }
        for change in &changes {
            let before = current.iter().find(|placement| placement.shard == change.shard);
            let before: BTreeSet<_> = before.into_iter().flat_map(|placement| &placement.members).collect();
            let after: BTreeSet<_> = change.members.iter().collect();
            assert_eq!(after.len(), change.members.len(), "each member once: {change:?}");
            moves += after.difference(&before).count();
            if !before.is_empty() {
                assert!(after.difference(&before).count() <= 1 && before.difference(&after).count() <= 1);
                let enough = nodes.len().min(replicas as usize).min(before.len());
                assert!(after.len() >= enough, "{before:?} became {after:?}");
            }
        }
        apply_changes(current, changes);
    }
    panic!("the plan does not converge: {current:?}");
}

/// Returns the number of replicas and the number of leaderships of each node.
fn count_replicas_and_leaders(nodes: &[NodeId], current: &[ShardPlacement]) -> (Vec<usize>, Vec<usize>) {
    let count = |of: &dyn Fn(&ShardPlacement) -> Vec<NodeId>| {
        let mut counts: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (*node, 0)).collect();
        for member in current.iter().flat_map(of) {
            *counts.entry(member).or_default() += 1;
        }
        counts.into_values().collect()
    };
    let loads = count(&|p| p.members().collect());
    let leads = count(&|p| p.members().take(1).collect());
    (loads, leads)
}

fn max_minus_min(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

fn converged_placements(nodes: &[NodeId], shards: u32, replicas: u32) -> Vec<ShardPlacement> {
    let mut current = Vec::new();
    plan_until_converged(nodes, shards, replicas, &mut current);
    current
}

#[test]
fn small_cluster_replicates_fully_and_balances_leaders() {
    for nodes in [node_ids(7..8), node_ids(7..9), node_ids(7..10)] {
        let nodes = &nodes[..];
        let current = converged_placements(nodes, 6, 3);
        let (loads, leads) = count_replicas_and_leaders(nodes, &current);
        assert_eq!(loads, vec![6; nodes.len()]);
        assert_eq!(leads, vec![6 / nodes.len(); nodes.len()]);
    }
}

#[test]
fn without_nodes_nothing_is_planned() {
    assert!(plan_placements(&[], 4, 3, &[]).is_empty());
}

#[test]
fn first_plan_places_all_replicas() {
    let changes = plan_placements(&node_ids(1..6), 8, 3, &[]);
    assert_eq!(changes.len(), 8);
    assert!(changes.iter().all(|placement| placement.members.len() == 3 && !placement.formed));
}

#[test]
fn plan_is_independent_of_node_order() {
    assert_eq!(
        plan_placements(&[NodeId(3), NodeId(1), NodeId(2), NodeId(4), NodeId(4)], 9, 3, &[]),
        plan_placements(&node_ids(1..5), 9, 3, &[])
    );
}

#[test]
fn added_node_gets_its_share_with_minimal_moves() {
    let mut current = converged_placements(&node_ids(1..4), 8, 3);
    assert_eq!(plan_until_converged(&node_ids(1..5), 8, 3, &mut current), 6, "24 replicas over 4 nodes");
    let (loads, leads) = count_replicas_and_leaders(&node_ids(1..5), &current);
    assert_eq!((loads, leads), (vec![6; 4], vec![2; 4]));
}

#[test]
fn only_replicas_of_leaving_node_move() {
    let mut current = converged_placements(&node_ids(1..5), 8, 3);
    assert_eq!(plan_until_converged(&node_ids(1..4), 8, 3, &mut current), 6);
    let (loads, leads) = count_replicas_and_leaders(&node_ids(1..4), &current);
    assert_eq!(loads, [8; 3]);
    assert!(max_minus_min(&leads) <= 1, "{leads:?}");
}

#[test]
fn growing_cluster_adds_one_member_per_step() {
    let mut current = converged_placements(&node_ids(1..2), 4, 3);
    let changes = plan_placements(&node_ids(1..4), 4, 3, &current);
    assert!(changes.iter().all(|placement| placement.members.len() == 2));
    plan_until_converged(&node_ids(1..4), 4, 3, &mut current);
    assert_eq!(count_replicas_and_leaders(&node_ids(1..4), &current).0, vec![4; 3]);
}

#[test]
fn forming_shard_is_not_changed() {
    let forming = ShardPlacement { shard: 1, members: vec![1, 2, 9], formed: false };
    let changes = plan_placements(&node_ids(1..4), 2, 3, std::slice::from_ref(&forming));
    assert_eq!(changes.iter().map(|placement| placement.shard).collect::<Vec<_>>(), [2]);
    let formed = ShardPlacement { formed: true, ..forming };
    let changes = plan_placements(&node_ids(1..4), 1, 3, &[formed]);
    assert!(matches!(&changes[..], [change] if change.members == [1, 2, 3] && change.formed));
}

#[test]
fn last_member_is_replaced_not_removed() {
    let current = [ShardPlacement { shard: 1, members: vec![9], formed: true }];
    assert_eq!(plan_placements(&node_ids(1..2), 1, 1, &current)[0].members, [1], "replaced in one step");
}

proptest! {
    #[test]
    fn any_placement_converges_to_balance_in_small_steps(
        nodes in btree_set(1..12_u64, 1..9),
        shards in 1..20_u32,
        replicas in 1..5_u32,
        members in vec(btree_set(1..12_u64, 1..6), 0..20),
    ) {
        let nodes: Vec<NodeId> = nodes.into_iter().map(NodeId).collect();
        let mut current: Vec<ShardPlacement> = (1..=shards)
            .zip(members)
            .map(|(shard, members)| ShardPlacement { shard, members: members.into_iter().collect(), formed: true })
            .collect();
        plan_until_converged(&nodes, shards, replicas, &mut current);
        let (loads, leads) = count_replicas_and_leaders(&nodes, &current);
        prop_assert_eq!(loads.len(), nodes.len(), "only eligible nodes hold replicas");
        let size = nodes.len().min(replicas as usize);
        prop_assert!(current.len() == shards as usize && current.iter().all(|p| p.members.len() == size));
        prop_assert!(max_minus_min(&loads) <= 1 && max_minus_min(&leads) <= 1, "{loads:?} {leads:?}");
    }
}

/// Applies one change at a time, as the roster's leader does, until none is left.
fn converge_in_zones(nodes: &[NodeId], zones: &crate::roster::NodeZones, placements: &mut [ShardPlacement]) {
    for _ in 0..200 {
        let changes = crate::roster::plan_placements_in_zones(
            nodes,
            &[],
            zones,
            &Default::default(),
            &vec![1; placements.len()],
            3,
            placements,
        );
        let Some(change) = changes.into_iter().next() else { return };
        let place = change.shard as usize - 1;
        placements[place] = ShardPlacement { formed: true, ..change };
    }
    panic!("the plan does not converge");
}

#[test]
fn no_shard_depends_on_one_of_three_zones() {
    for zone_of_node in ["aabbcc", "abcabc", "aaaabc", "aabbbcccc", "abcd"] {
        let all = node_ids(1..zone_of_node.len() as u64 + 1);
        let zones: crate::roster::NodeZones = all.iter().copied().zip(zone_of_node.chars().map(String::from)).collect();
        for is_placed_before_zones in [false, true] {
            let mut placements: Vec<_> =
                (1..=12).map(|shard| ShardPlacement { shard, ..ShardPlacement::default() }).collect();
            if is_placed_before_zones {
                converge_in_zones(&all, &crate::roster::NodeZones::default(), &mut placements);
            }
            converge_in_zones(&all, &zones, &mut placements);
            for placement in &placements {
                let members: Vec<NodeId> = placement.members().collect();
                assert!(
                    zones.names().iter().all(|zone| !zones.majority_depends_on(&members, zone)),
                    "{zone_of_node}: {members:?}"
                );
            }
            let load = |node: &NodeId| placements.iter().filter(|placement| placement.is_on(*node)).count();
            let loads: Vec<usize> = all.iter().map(load).collect();
            assert!(zone_of_node != "aabbcc" || loads == [6; 6], "{loads:?}");
        }
    }
}

#[test]
fn replica_of_a_leaving_node_does_not_move_to_a_node_that_is_down() {
    let current = [ShardPlacement { shard: 1, members: vec![1, 2, 3], formed: true }];
    let plan = |down: &[u64]| {
        let down: Vec<NodeId> = down.iter().copied().map(NodeId).collect();
        let staying = [1, 2, 4, 5].map(NodeId);
        let mut changes = crate::roster::plan_placements_in_zones(
            &staying,
            &down,
            &Default::default(),
            &Default::default(),
            &[1],
            3,
            &current,
        );
        changes.pop().map(|placement| placement.members)
    };
    assert_eq!(plan(&[4]), Some(vec![1, 2, 5]));
    assert_eq!(plan(&[4, 5]), Some(vec![1, 2]));
    assert_eq!(plan(&[2, 4, 5]), None, "the shard would lose its majority");
}
