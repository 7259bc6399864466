//! A claim loses to a connection whose CONNECT arrived after its own.

use rollcall_schema::roster::{Claim, Reason, roster_outcome};

use super::{A, B, RosterHarness, persistent_claim, release, snapshot_round_trip};
use crate::roster::level::ORDERED_CONNECTS;

const REFUSED_AS_SUPERSEDED: roster_outcome::Kind = roster_outcome::Kind::Refused(Reason::Takeovered as i32);

fn claim_of_age(harness: &RosterHarness, age_ms: u64) -> Claim {
    Claim { received_at_ms: harness.now - age_ms, age_ms, ..persistent_claim("x") }
}

#[test]
fn older_connect_is_refused_without_an_event_even_after_the_newer_one_has_ended() {
    let mut harness = RosterHarness::at_level(ORDERED_CONNECTS);
    let epoch = harness.claim_granted(A, claim_of_age(&harness, 100));
    harness.roster = snapshot_round_trip(&harness.roster);
    let (outcome, effects) = harness.claim(B, claim_of_age(&harness, 101));
    assert_eq!((outcome, effects.events.len()), (REFUSED_AS_SUPERSEDED, 0));
    harness.release(A, "x", epoch);
    assert_eq!(harness.claim(B, claim_of_age(&harness, 101)).0, REFUSED_AS_SUPERSEDED);
    harness.claim_granted(B, claim_of_age(&harness, 100));
}

#[test]
fn wrong_estimates_of_log_time_refuse_no_newer_connect() {
    let mut harness = RosterHarness::at_level(ORDERED_CONNECTS);
    let epoch = harness.claim_granted(A, Claim { received_at_ms: u64::MAX, ..claim_of_age(&harness, 100) });
    harness.release(A, "x", epoch);
    harness.claim_granted(B, Claim { received_at_ms: 1, ..claim_of_age(&harness, 99) });
}

#[test]
fn claim_that_has_already_closed_the_newer_connection_is_granted() {
    let mut harness = RosterHarness::at_level(ORDERED_CONNECTS);
    let epoch = harness.claim_granted(A, claim_of_age(&harness, 100));
    let replaced_connections = vec![release("x", epoch)];
    harness.claim_granted(B, Claim { replaced_connections, ..claim_of_age(&harness, 101) });
}

#[test]
fn connects_are_not_ordered_below_their_feature_level() {
    let mut harness = RosterHarness::at_level(ORDERED_CONNECTS - 1);
    let epoch = harness.claim_granted(A, claim_of_age(&harness, 0));
    harness.release(A, "x", epoch);
    harness.claim_granted(B, claim_of_age(&harness, 5_000));
}
