//! Tests of raising the feature level.

use rollcall_schema::roster::{Conflict, Done, RaiseLevel};

use super::*;
use crate::roster::level::{INITIAL_LEVEL, MAX_SUPPORTED_LEVEL};

fn raise_level(harness: &mut RosterHarness, level: u32) -> roster_outcome::Kind {
    harness.run(A, roster_command::Kind::RaiseLevel(RaiseLevel { level })).0
}

#[test]
fn level_rises_by_one_and_survives_snapshots() {
    let mut harness = RosterHarness::new();
    assert_eq!(harness.roster.level(), INITIAL_LEVEL);
    for level in INITIAL_LEVEL + 1..=MAX_SUPPORTED_LEVEL {
        assert_eq!(raise_level(&mut harness, level), roster_outcome::Kind::Done(Done {}));
        assert_eq!((harness.roster.level(), snapshot_round_trip(&harness.roster).level()), (level, level));
    }
}

#[test]
fn non_consecutive_level_is_treated_as_unknown_command() {
    let mut harness = RosterHarness::new();
    let batch = RosterBatch { commands: vec![RosterCommand { kind: None }], ..harness.next_batch(A, []) };
    let old_version_outcome = harness.apply(&batch).outcomes[0].kind.clone().unwrap();
    assert!(matches!(&old_version_outcome, roster_outcome::Kind::Conflict(Conflict { .. })));
    for level in [0, INITIAL_LEVEL, INITIAL_LEVEL + 2] {
        assert_eq!(raise_level(&mut harness, level), old_version_outcome);
        assert_eq!(harness.roster.level(), INITIAL_LEVEL);
    }
}
