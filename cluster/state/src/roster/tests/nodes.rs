//! Tests of the node lifecycle, orphans and reaping.

use rollcall_schema::ids::{Epoch, LogTime, NodeId};
use rollcall_schema::roster::{
    ClusterRecovered, Conflict, Done, NodeDown, NodeDraining, NodeEpochGranted, NodeLeaving, NodeRemoved, NodeState,
    NodeStopped, ReapOrphans, Reason, Stale,
};

use super::*;
use crate::roster::LostConnection;

const DONE: roster_outcome::Kind = roster_outcome::Kind::Done(Done {});
const STALE: roster_outcome::Kind = roster_outcome::Kind::Stale(Stale {});

fn node_down_command(node: NodeId, epoch: Epoch) -> roster_command::Kind {
    roster_command::Kind::NodeDown(NodeDown { node: node.0, epoch: epoch.0 })
}

/// Reaps all orphans of a node epoch. Returns the lost connections, and the number of commands that it took.
pub(super) fn reap_all(
    harness: &mut RosterHarness,
    survivor: NodeId,
    node: NodeId,
    epoch: Epoch,
    limit: u32,
) -> (Vec<LostConnection>, usize) {
    let mut lost = Vec::new();
    let mut commands = 0;
    while harness.roster.nodes().orphans().any(|left| (left.node, left.epoch) == (node.0, epoch.0)) {
        let (outcome, effects) =
            harness.run(survivor, roster_command::Kind::Reap(ReapOrphans { node: node.0, epoch: epoch.0, limit }));
        assert_eq!(outcome, DONE);
        lost.extend(effects.lost_connections);
        commands += 1;
        assert!(commands < 10_000, "the reaper makes no progress");
    }
    (lost, commands)
}

fn connect_clients(harness: &mut RosterHarness, node: NodeId, count: usize) {
    for number in 0..count {
        harness.claim_granted(node, persistent_claim(&format!("c{number}")));
    }
}

#[test]
fn repeated_node_up_of_same_boot_keeps_epoch() {
    let mut harness = RosterHarness::new();
    harness.claim_granted(A, clean_claim("x"));
    let (epoch, effects) = harness.start_node(A, 77);
    assert_eq!((epoch, effects.fenced_nodes.len()), (1, 0));
    assert!(harness.is_online("x"));
    assert_eq!(harness.release(A, "x", Epoch(1)).0, DONE);
}

#[test]
fn new_boot_ends_previous_epoch_and_orphans_its_sessions() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, A, 3);
    let (epoch, effects) = harness.start_node(A, 78);
    assert_eq!(epoch, 2);
    assert_eq!(effects.fenced_nodes, [(A, NodeEpoch(1))]);
    assert!(effects.events.is_empty() && effects.lost_connections.is_empty(), "orphans are not reaped yet");
    assert_eq!((harness.roster.sessions().connections(), harness.roster.nodes().get(A).unwrap().connections), (3, 0));
    let orphans: Vec<_> = harness.roster.nodes().orphans().copied().collect();
    assert_eq!((orphans.len(), orphans[0].remaining, orphans[0].epoch), (1, 3, 1));
    assert!(!harness.roster.nodes().is_current(A, NodeEpoch(1)) && harness.roster.nodes().is_current(A, NodeEpoch(2)));
}

#[test]
fn node_names_are_unique() {
    let mut harness = RosterHarness::new();
    let stranger = NodeUp { name: "node-1".into(), ..node_up_command(NodeId(9), 5) };
    let effects = harness.apply(&batch(NodeId(9), Epoch(0), 5, [roster_command::Kind::NodeUp(stranger)]));
    let Some(roster_outcome::Kind::Conflict(Conflict { reason })) = &effects.outcomes[0].kind else { panic!() };
    assert!(reason.contains("node-1"), "{reason}");
    assert!(harness.roster.nodes().get(NodeId(9)).is_none());
}

#[test]
fn node_up_within_an_epoch_is_a_conflict() {
    let mut harness = RosterHarness::new();
    let (outcome, _) = harness.run(A, roster_command::Kind::NodeUp(node_up_command(A, 99)));
    assert!(matches!(outcome, roster_outcome::Kind::Conflict(_)));
    assert_eq!(harness.epoch_of(A), 1);
}

#[test]
fn node_down_emits_no_events_and_orphans_are_reaped_in_batches() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, A, 50);
    let (outcome, effects) = harness.run(B, node_down_command(A, Epoch(1)));
    assert_eq!((outcome, effects.fenced_nodes.as_slice()), (DONE, [(A, NodeEpoch(1))].as_slice()));
    assert!(effects.events.is_empty() && effects.lost_connections.is_empty());
    assert_eq!(harness.roster.sessions().connections(), 50);
    assert_eq!(harness.roster.nodes().get(A).unwrap().state(), NodeState::Down);
    let first = harness.roster.seq().0 + 1;
    let (lost, commands) = reap_all(&mut harness, B, A, Epoch(1), 10);
    assert!((4..=5).contains(&commands), "ten at a time, rounded up to a page: {commands}");
    assert_eq!(lost.len(), 50);
    assert!(lost.iter().all(|lost| lost.reason == Reason::ServerInternalError && lost.owner.node == A));
    assert_eq!(harness.roster.seq().0 + 1 - first, 50, "one event each");
    assert_eq!(
        (harness.roster.sessions().connections(), harness.roster.sessions().count()),
        (0, 50),
        "the sessions remain, offline"
    );
}

#[test]
fn reap_events_name_the_reaping_node() {
    let mut harness = RosterHarness::new();
    harness.claim_granted(A, clean_claim("x"));
    harness.run(B, node_down_command(A, Epoch(1)));
    let (_, effects) = harness.run(C, roster_command::Kind::Reap(ReapOrphans { node: A.0, epoch: 1, limit: 10 }));
    assert_eq!(describe_events(&effects), ["x 1 disconnected ServerInternalError on node-3"]);
    assert_eq!(effects.events[0].node_address, mqtt_address_of(C));
    assert!(
        harness.roster.sessions().get(ClientId::from_validated("x")).is_none(),
        "expiry 0 ends with the connection"
    );
}

#[test]
fn orphan_can_be_claimed_before_it_is_reaped() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, A, 3);
    harness.run(B, node_down_command(A, Epoch(1)));
    let (outcome, effects) = harness.claim(B, persistent_claim("c1"));
    assert_eq!(outcome, granted_outcome(Epoch(2), true, Epoch(1), true));
    assert_eq!(
        describe_events(&effects),
        ["c1 1 disconnected ServerInternalError on node-2", "c1 2 connected on node-2"]
    );
    assert_eq!(harness.roster.nodes().orphans().next().unwrap().remaining, 2);
    let (lost, _) = reap_all(&mut harness, C, A, Epoch(1), 100);
    assert_eq!(lost.len(), 2);
    assert!(harness.is_online("c1"));
    assert_eq!(harness.roster.sessions().connections(), 1);
}

#[test]
fn claiming_or_kicking_last_orphan_leaves_nothing_to_reap() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, A, 2);
    harness.run(B, node_down_command(A, Epoch(1)));
    harness.claim(B, persistent_claim("c0"));
    let kick = rollcall_schema::roster::KickSession { client_id: "c1".into(), purge: false };
    let (_, effects) = harness.run(B, roster_command::Kind::Kick(kick));
    assert_eq!(
        describe_events(&effects),
        ["c1 1 disconnected ServerInternalError on node-2"],
        "the node's failure is the reason"
    );
    assert_eq!(harness.roster.nodes().orphans().count(), 0);
    assert_eq!(harness.run(B, roster_command::Kind::Reap(ReapOrphans { node: A.0, epoch: 1, limit: 1 })).0, STALE);
}

#[test]
fn restarted_node_can_claim_its_own_orphans() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, A, 1);
    harness.start_node(A, 78);
    let (_, effects) = harness.claim(A, persistent_claim("c0"));
    assert_eq!(
        describe_events(&effects),
        ["c0 1 disconnected ServerInternalError on node-1", "c0 2 connected on node-1"]
    );
    assert_eq!(harness.roster.nodes().get(A).unwrap().connections, 1);
}

#[test]
fn ended_epochs_of_one_node_are_reaped_separately() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, A, 4);
    harness.start_node(A, 78);
    harness.claim_granted(A, persistent_claim("c0"));
    harness.start_node(A, 79);
    let left: Vec<_> = harness.roster.nodes().orphans().map(|orphans| (orphans.epoch, orphans.remaining)).collect();
    assert_eq!(left, [(1, 3), (2, 1)]);
    let (lost, _) = reap_all(&mut harness, B, A, Epoch(2), 100);
    assert_eq!(lost.iter().map(|lost| &*lost.client_id).collect::<Vec<_>>(), ["c0"]);
    assert_eq!(reap_all(&mut harness, B, A, Epoch(1), 100).0.len(), 3);
}

#[test]
fn only_the_current_epoch_can_go_down() {
    let mut harness = RosterHarness::new();
    harness.claim_granted(A, clean_claim("x"));
    assert_eq!(harness.run(B, node_down_command(A, Epoch(2))).0, STALE);
    harness.start_node(A, 78);
    assert_eq!(harness.run(B, node_down_command(A, Epoch(1))).0, STALE);
    assert_eq!(harness.run(B, node_down_command(NodeId(9), Epoch(1))).0, STALE);
    assert!(harness.roster.nodes().is_current(A, NodeEpoch(2)));
}

#[test]
fn node_gets_higher_epoch_after_down_even_in_same_boot() {
    let mut harness = RosterHarness::new();
    harness.run(B, node_down_command(A, Epoch(1)));
    let refused = harness.apply(&batch(A, Epoch(1), 9, [roster_command::Kind::Claim(clean_claim("x"))]));
    assert_eq!(refused.outcomes[0].kind, Some(STALE));
    let (epoch, effects) = harness.start_node(A, 77);
    assert_eq!((epoch, effects.fenced_nodes.len()), (2, 0), "an ended epoch is not fenced twice");
    assert_eq!(harness.roster.nodes().get(A).unwrap().state(), NodeState::Up);
}

#[test]
fn orphans_of_stopped_node_disconnect_with_go_away() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, A, 2);
    harness.run(A, roster_command::Kind::NodeDraining(NodeDraining {}));
    let (outcome, effects) = harness.run(A, roster_command::Kind::NodeStopped(NodeStopped {}));
    assert_eq!((outcome, effects.fenced_nodes.len()), (DONE, 0), "a graceful stop fences nothing");
    assert_eq!(harness.roster.nodes().get(A).unwrap().state(), NodeState::Stopped);
    assert_eq!(describe_events(&harness.claim(B, persistent_claim("c0")).1)[0], "c0 1 disconnected GoAway on node-2");
    let (lost, _) = reap_all(&mut harness, B, A, Epoch(1), 100);
    assert!(matches!(&lost[..], [lost] if lost.reason == Reason::GoAway));
    assert_eq!(harness.start_node(A, 78).0, 2);
}

#[test]
fn commands_after_node_stopped_in_same_batch_are_stale() {
    let mut harness = RosterHarness::new();
    let kinds = [roster_command::Kind::NodeStopped(NodeStopped {}), roster_command::Kind::Claim(clean_claim("x"))];
    let batch = harness.next_batch(A, kinds);
    let effects = harness.apply(&batch);
    assert_eq!(effects.outcomes[1].kind, Some(STALE));
    assert!(harness.roster.sessions().get(ClientId::from_validated("x")).is_none());
    assert_eq!((harness.roster.sessions().connections(), harness.roster.nodes().get(A).unwrap().connections), (0, 0));
}

#[test]
fn node_records_time_of_state_change() {
    let mut harness = RosterHarness::new();
    harness.now += 5;
    harness.run(A, roster_command::Kind::NodeDraining(NodeDraining {}));
    let node = harness.roster.nodes().get(A).unwrap();
    assert_eq!((node.state(), node.state_since_ms), (NodeState::Draining, harness.now));
    assert_eq!(harness.roster.nodes().get(B).unwrap().state_since_ms, harness.now - 5);
    assert!(harness.roster.nodes().is_current(A, NodeEpoch(1)), "a draining node keeps its epoch");
}

#[test]
fn node_up_returns_epoch() {
    let mut roster = Roster::default();
    let effects =
        roster.apply(LogTime(1), &batch(A, Epoch(0), 5, [roster_command::Kind::NodeUp(node_up_command(A, 5))]));
    assert_eq!(effects.outcomes[0].kind, Some(roster_outcome::Kind::NodeEpoch(NodeEpochGranted { epoch: 1 })));
}

fn node_leaving_command(node: NodeId) -> roster_command::Kind {
    roster_command::Kind::NodeLeaving(NodeLeaving { node: node.0 })
}

fn node_removed_command(node: NodeId) -> roster_command::Kind {
    roster_command::Kind::NodeRemoved(NodeRemoved { node: node.0 })
}

fn conflict_reason(outcome: &roster_outcome::Kind) -> &str {
    let roster_outcome::Kind::Conflict(Conflict { reason }) = outcome else { panic!("{outcome:?}") };
    reason
}

#[test]
fn one_node_leaves_at_a_time_and_keeps_serving() {
    let mut harness = RosterHarness::new();
    assert_eq!(harness.run(A, node_leaving_command(NodeId(77))).0, STALE, "unknown node");
    assert_eq!(harness.run(A, node_leaving_command(B)).0, DONE);
    assert_eq!(harness.run(A, node_leaving_command(B)).0, DONE, "the command is idempotent");
    assert!(conflict_reason(&harness.run(A, node_leaving_command(A)).0).contains("node-2 is leaving"));
    harness.claim_granted(B, clean_claim("x"));
    assert!(conflict_reason(&harness.run(A, node_removed_command(B)).0).contains("still serves"));
    assert_eq!(harness.start_node(B, 78).0, 2, "a leaving node can restart");
    assert!(harness.roster.nodes().get(B).unwrap().leaving);
}

#[test]
fn removed_node_cannot_return_and_its_name_is_reusable() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, B, 2);
    let newcomer = || {
        batch(
            NodeId(9),
            Epoch(0),
            5,
            [roster_command::Kind::NodeUp(NodeUp { name: "node-2".into(), ..node_up_command(NodeId(9), 5) })],
        )
    };
    harness.run(A, node_leaving_command(B));
    harness.run(A, node_down_command(B, Epoch(1)));
    assert!(
        conflict_reason(&harness.run(A, node_removed_command(B)).0).contains("still serves"),
        "its sessions are not released yet"
    );
    let effects = harness.apply(&newcomer());
    assert_eq!(effects.outcomes[0].kind, Some(roster_outcome::Kind::NodeEpoch(NodeEpochGranted { epoch: 1 })));
    assert_eq!(harness.roster.nodes().named("node-2").unwrap().id, 9);
    reap_all(&mut harness, A, B, Epoch(1), 100);
    assert_eq!(harness.run(A, node_removed_command(B)).0, DONE);
    assert!(harness.roster.nodes().get(B).is_none() && harness.roster.nodes().leaving().is_none());
    let again = harness.apply(&batch(B, Epoch(0), 6, [roster_command::Kind::NodeUp(node_up_command(B, 6))]));
    assert!(conflict_reason(again.outcomes[0].kind.as_ref().unwrap()).contains("was removed"));
    let mut bytes = Vec::new();
    harness.roster.write_to(&mut bytes).unwrap();
    let mut copy = Roster::read_from(&mut &bytes[..]).unwrap();
    let again = copy.apply(LogTime(1), &batch(B, Epoch(0), 6, [roster_command::Kind::NodeUp(node_up_command(B, 6))]));
    assert!(matches!(again.outcomes[0].kind, Some(roster_outcome::Kind::Conflict(_))), "removal survives a snapshot");
}

#[test]
fn recovery_with_a_generation_numbers_new_connections_above_all_earlier_ones() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, A, 1);
    let recovered = ClusterRecovered { node: B.0, generation: 2, ..ClusterRecovered::default() };
    harness.apply(&batch(B, Epoch(0), 1, [roster_command::Kind::Recovered(recovered)]));
    let mut bytes = Vec::new();
    harness.roster.write_to(&mut bytes).unwrap();
    harness.roster = Roster::read_from(&mut &bytes[..]).unwrap();
    assert_eq!(harness.roster.recovery().map(|recovery| recovery.last_event_seq), Some(harness.roster.seq().0));
    connect_clients(&mut harness, B, 2);
    let epochs: Vec<u64> = harness.roster.sessions().iter().map(|session| session.epoch.0).collect();
    assert_eq!(epochs, [crate::generation::base_number(2) + 1; 2]);
}

#[test]
fn recovery_keeps_one_node_and_its_shards() {
    let mut harness = RosterHarness::new();
    connect_clients(&mut harness, A, 3);
    let init = roster_command::Kind::InitCluster(InitCluster { shards: 2, replicas: 3, cluster_id: 1, limits: None });
    let recovered = || {
        roster_command::Kind::Recovered(ClusterRecovered {
            node: 9,
            shards: vec![2],
            unique_ids: true,
            ..ClusterRecovered::default()
        })
    };
    assert!(conflict_reason(&harness.run(A, recovered()).0).contains("at work"), "only the recovery tool may log it");
    let mut roster = Roster::default();
    roster.apply(LogTime(1), &batch(A, Epoch(0), 1, [init, roster_command::Kind::NodeUp(node_up_command(A, 5))]));
    let effects = roster.apply(LogTime(2), &batch(NodeId(9), Epoch(0), 1, [recovered()]));
    assert!(effects.placements_changed && effects.fenced_nodes == [(A, NodeEpoch(1))]);
    let placed: Vec<_> = roster.shards().placements().iter().map(|p| (p.members.clone(), p.formed)).collect();
    assert_eq!(placed, [(vec![], false), (vec![9], true)]);
    assert_eq!(roster.nodes().leaving().map(|node| (node.id(), node.state())), Some((A, NodeState::Down)));
}
