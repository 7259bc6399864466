//! Tests of durable sessions and their routes.

use rollcall_schema::ids::Epoch;
use rollcall_schema::roster::{Claim, ExpireSessions, KickSession, UnsubscribeCommand};

use super::*;

fn durable_routes(harness: &RosterHarness) -> Vec<String> {
    let changes: Vec<_> = harness
        .roster
        .sessions()
        .initial_route_changes()
        .filter(|change| matches!(change, RouteChange::AddDurable { .. }))
        .collect();
    describe_routes(&changes)
}

#[test]
fn session_with_nonzero_expiry_is_durable() {
    let mut harness = RosterHarness::new();
    assert_eq!(harness.claim(A, clean_claim("x")).0, granted_outcome(Epoch(1), false, Epoch(1), false));
    assert_eq!(
        harness.claim(A, Claim { session_expiry_secs: 1, ..clean_claim("y") }).0,
        granted_outcome(Epoch(1), false, Epoch(1), true)
    );
}

#[test]
fn durable_session_resumed_with_zero_expiry_stays_durable() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    harness.subscribe(A, "x", epoch, &["a"]);
    harness.release(A, "x", epoch);
    let (outcome, effects) = harness.claim(B, Claim { session_expiry_secs: 0, ..persistent_claim("x") });
    assert_eq!(outcome, granted_outcome(Epoch(2), true, Epoch(1), true), "queued messages must still be delivered");
    assert_eq!(describe_routes(&effects.route_changes), ["add a 2"]);
    let (_, effects) = harness.release(B, "x", Epoch(2));
    assert_eq!(describe_routes(&effects.route_changes), ["remove a 2", "unkeep a"]);
    assert!(harness.roster.sessions().get(ClientId::from_validated("x")).is_none());
}

#[test]
fn disconnect_cannot_extend_zero_expiry() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, clean_claim("x"));
    harness.run(A, roster_command::Kind::Release(Release { session_expiry_secs: Some(10), ..release("x", epoch) }));
    assert!(harness.roster.sessions().get(ClientId::from_validated("x")).is_none());
}

#[test]
fn only_durable_sessions_get_durable_routes() {
    let mut harness = RosterHarness::new();
    for (claim, expected) in
        [(clean_claim("x"), vec!["add a 1"]), (persistent_claim("y"), vec!["keep a of 1", "add a 1"])]
    {
        let client_id = claim.client_id.clone();
        let epoch = harness.claim_granted(A, claim);
        let (_, effects) = harness.subscribe(A, &client_id, epoch, &["a"]);
        assert_eq!(describe_routes(&effects.route_changes), expected);
    }
    assert_eq!(durable_routes(&harness), ["keep a of 1"]);
}

#[test]
fn durable_routes_survive_disconnect_and_takeover() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    harness.subscribe(A, "x", epoch, &["a"]);
    assert_eq!(describe_routes(&harness.release(A, "x", epoch).1.route_changes), ["remove a 1"]);
    assert_eq!(durable_routes(&harness), ["keep a of 1"]);
    assert_eq!(describe_routes(&harness.claim(B, persistent_claim("x")).1.route_changes), ["add a 2"]);
    assert_eq!(describe_routes(&harness.claim(C, persistent_claim("x")).1.route_changes), ["remove a 2", "add a 3"]);
    assert_eq!(durable_routes(&harness), ["keep a of 1"], "the route keeps its incarnation");
}

#[test]
fn unsubscribe_removes_live_and_durable_route() {
    let mut harness = RosterHarness::new();
    for (claim, expected) in
        [(clean_claim("x"), vec!["remove a 1"]), (persistent_claim("y"), vec!["remove a 1", "unkeep a"])]
    {
        let client_id = claim.client_id.clone();
        let epoch = harness.claim_granted(A, claim);
        harness.subscribe(A, &client_id, epoch, &["a"]);
        let unsubscribe = UnsubscribeCommand { client_id, epoch: epoch.0, filters: vec!["a".into(), "never".into()] };
        assert_eq!(
            describe_routes(&harness.run(A, roster_command::Kind::Unsubscribe(unsubscribe)).1.route_changes),
            expected
        );
    }
}

#[test]
fn ending_offline_session_removes_durable_routes() {
    let expire = roster_command::Kind::Expire(ExpireSessions { client_ids: vec!["x".into()] });
    let purge = roster_command::Kind::Kick(KickSession { client_id: "x".into(), purge: true });
    let clean_start = roster_command::Kind::Claim(clean_claim("x"));
    let late = roster_command::Kind::Claim(persistent_claim("x"));
    for (later, end) in [(3_600_000, expire), (0, purge), (0, clean_start), (3_600_000, late)] {
        let mut harness = RosterHarness::new();
        let epoch = harness.claim_granted(A, persistent_claim("x"));
        harness.subscribe(A, "x", epoch, &["a", "b"]);
        harness.release(A, "x", epoch);
        harness.now += later;
        let (_, effects) = harness.run(B, end);
        assert_eq!(describe_routes(&effects.route_changes), ["unkeep a", "unkeep b"]);
        assert!(durable_routes(&harness).is_empty());
    }
}

#[test]
fn new_incarnation_has_own_durable_routes() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    harness.subscribe(A, "x", epoch, &["a"]);
    let epoch = harness.claim_granted(A, Claim { clean_start: true, ..persistent_claim("x") });
    assert!(durable_routes(&harness).is_empty());
    harness.subscribe(A, "x", epoch, &["a"]);
    assert_eq!(durable_routes(&harness), ["keep a of 2"]);
}

#[test]
fn snapshot_keeps_durable_flag_and_will() {
    let mut harness = RosterHarness::new();
    let will = rollcall_schema::roster::SessionWill { delay_secs: 7, ..Default::default() };
    harness.claim_granted(A, Claim { will: Some(will), ..persistent_claim("x") });
    harness.claim_granted(A, clean_claim("y"));
    let copy = snapshot_round_trip(&harness.roster);
    for client_id in ["x", "y"] {
        assert_eq!(
            copy.sessions().get(ClientId::from_validated(client_id)),
            harness.roster.sessions().get(ClientId::from_validated(client_id))
        );
    }
}

#[test]
fn only_the_next_claim_learns_that_a_connection_has_settled_its_inbox() {
    let settled_epoch_of_claim =
        |harness: &mut RosterHarness| match harness.run(A, roster_command::Kind::Claim(persistent_claim("x"))).0 {
            roster_outcome::Kind::Granted(granted) => (granted.epoch(), granted.settled_epoch()),
            other => panic!("{other:?}"),
        };
    let mut harness = RosterHarness::new();
    let first = harness.claim_granted(A, persistent_claim("x"));
    harness.run(A, roster_command::Kind::Release(Release { is_inbox_settled: true, ..release("x", first) }));
    harness.roster = snapshot_round_trip(&harness.roster);
    let (second, settled) = settled_epoch_of_claim(&mut harness);
    assert_eq!(settled, first);
    harness.run(A, roster_command::Kind::Release(release("x", second)));
    assert_eq!(settled_epoch_of_claim(&mut harness).1, Epoch(0));
}
