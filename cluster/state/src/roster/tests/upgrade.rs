//! Tests of the wait before an upgrade is finalized.

use super::*;
use crate::roster::level::{MIN_LEVEL as OLD, raise_commands};
use crate::roster::upgrade::finalize_command;

const NEW: u32 = OLD + 1;
const WAIT_MS: u64 = 60_000;

fn report(harness: &mut RosterHarness, node: NodeId, finalize_after_ms: Option<u64>) {
    let command = |harness: &RosterHarness| {
        harness.roster.upgrade().report_command(node, NEW, finalize_after_ms, LogTime(harness.now))
    };
    let entry = command(harness).expect("the node has nothing to report");
    harness.run(node, roster_command::Kind::SetRegistryEntry(entry));
    assert_eq!(command(harness), None);
}

fn finalizes_at(harness: &RosterHarness) -> Option<LogTime> {
    harness.roster.upgrade().pending(NEW).unwrap().finalizes_at
}

/// Returns a roster whose nodes were upgraded one after the other, and the end of its wait.
fn upgraded_roster() -> (RosterHarness, LogTime) {
    let mut harness = RosterHarness::at_level(OLD);
    let mut last_upgrade = 0;
    for node in [A, B, C] {
        assert_eq!(finalizes_at(&harness), None);
        harness.now += 2 * WAIT_MS;
        last_upgrade = harness.now;
        report(&mut harness, node, Some(WAIT_MS));
    }
    (harness, LogTime(last_upgrade + WAIT_MS))
}

#[test]
fn wait_begins_with_the_last_upgrade_and_survives_snapshots() {
    let (harness, end) = upgraded_roster();
    let roster = snapshot_round_trip(&harness.roster);
    assert_eq!(roster.upgrade().permitted_level(NEW, LogTime(end.0 - 1)), OLD);
    assert_eq!(roster.upgrade().permitted_level(NEW, end), NEW);
}

#[test]
fn restart_continues_the_wait() {
    let (mut harness, end) = upgraded_roster();
    harness.now += 1_000;
    harness.start_node(B, 78);
    report(&mut harness, B, Some(WAIT_MS));
    assert_eq!(finalizes_at(&harness), Some(end));
}

#[test]
fn epoch_without_a_report_restarts_the_wait() {
    let (mut harness, end) = upgraded_roster();
    harness.start_node(B, 78);
    assert_eq!(harness.roster.upgrade().pending(NEW).unwrap().outdated_nodes, ["node-2"]);
    assert_eq!(harness.roster.upgrade().permitted_level(NEW, end), OLD);
    harness.start_node(B, 79);
    harness.now += 1_000;
    let expected = LogTime(harness.now + WAIT_MS);
    report(&mut harness, B, Some(WAIT_MS));
    assert_eq!(finalizes_at(&harness), Some(expected));
}

#[test]
fn longest_wait_of_any_node_applies() {
    let (mut harness, end) = upgraded_roster();
    report(&mut harness, A, Some(WAIT_MS + 5));
    assert_eq!(finalizes_at(&harness), Some(end.after(5)));
    report(&mut harness, B, None);
    assert_eq!(finalizes_at(&harness), None);
}

#[test]
fn finalized_level_needs_no_wait_and_the_next_one_does() {
    let mut harness = RosterHarness::at_level(OLD);
    harness.run(A, roster_command::Kind::SetRegistryEntry(finalize_command(NEW)));
    assert_eq!(harness.roster.upgrade().permitted_level(NEW, LogTime(0)), NEW);
    assert_eq!(harness.roster.upgrade().report_command(A, NEW, None, LogTime(0)), None);
    assert_eq!(harness.roster.upgrade().permitted_level(NEW + 1, LogTime(0)), NEW);
}

#[test]
fn nodes_that_raise_the_level_at_once_reach_it_exactly() {
    for from in INITIAL_LEVEL..OLD {
        let mut harness = RosterHarness::at_level(from);
        for node in [A, B] {
            for command in raise_commands(from, OLD) {
                harness.run(node, command);
            }
            assert_eq!(harness.roster.level(), OLD);
        }
    }
}
