use rollcall_proto::schema::roster::{ClientChange, Expire, Register};

use super::*;
use crate::roster::level::{CLIENTS, REGISTRY};

/// A claim for the registry's client `name`, which may have two sessions.
fn of_client(name: &str, client_id: &str) -> Claim {
    Claim { username: Some(name.into()), registered: true, max_sessions: 2, ..lasting(client_id) }
}

fn refused(outcome: &outcome::Kind) -> Option<Reason> {
    match outcome {
        outcome::Kind::Refused(reason) => Reason::try_from(*reason).ok(),
        _ => None,
    }
}

#[test]
fn a_client_has_so_many_sessions_and_those_that_are_offline_count() {
    let mut bench = Bench::at_level(CLIENTS);
    let epoch = bench.granted(A, of_client("ann", "1"));
    bench.release(A, "1", epoch);
    bench.granted(B, of_client("ann", "2"));
    assert_eq!(refused(&bench.claim(C, of_client("ann", "3")).0), Some(Reason::TooManyConnection));
    bench.granted(C, of_client("eve", "3"));
    bench.granted(C, of_client("ann", "2"));
    bench.roster = restored(&bench.roster);
    assert_eq!(
        refused(&bench.claim(A, of_client("ann", "4")).0),
        Some(Reason::TooManyConnection),
        "as in the snapshot"
    );
    bench.now += 3_601_000;
    bench.run(A, command::Kind::Expire(Expire { client_ids: vec!["1".into()] }));
    bench.granted(A, of_client("ann", "4"));
}

#[test]
fn nobody_else_gets_a_session_of_a_registered_client() {
    let mut bench = Bench::at_level(CLIENTS);
    bench.granted(A, of_client("ann", "x"));
    for other in [of_client("eve", "x"), lasting("x"), Claim { username: None, ..clean("x") }] {
        let (outcome, effects) = bench.claim(B, other);
        assert_eq!(refused(&outcome), Some(Reason::NotAuthorized));
        assert_eq!((effects.events.len(), effects.lost.len()), (1, 0), "it is told, and nobody is closed");
    }
    bench.granted(B, of_client("ann", "x"));
    bench.granted(A, lasting("y"));
    bench.granted(B, of_client("ann", "y"));
}

#[test]
fn below_its_level_a_session_belongs_to_nobody() {
    let mut bench = Bench::at_level(REGISTRY);
    for client_id in ["1", "2", "3"] {
        bench.granted(A, of_client("ann", client_id));
    }
    assert!(bench.roster.session("1").is_some_and(|session| !session.registered));
    bench.granted(A, of_client("eve", "1"));
}

#[test]
fn a_change_of_a_client_is_an_event() {
    let register = || {
        let client = ClientChange { name: "ann".into(), state: "Enabled".into(), ..ClientChange::default() };
        let value = Some(bytes::Bytes::from_static(b"{}"));
        Register { section: "clients".into(), name: "ann".into(), value, client: Some(client), ..Register::default() }
    };
    let mut bench = Bench::at_level(CLIENTS);
    assert_eq!(told(&bench.run(A, command::Kind::Register(register())).1), [" 0 client ann on node-1"]);
    assert!(bench.run(A, command::Kind::Register(register())).1.events.is_empty(), "nothing has changed");
    let (outcome, effects) = Bench::at_level(REGISTRY).run(A, command::Kind::Register(register()));
    assert!(matches!(outcome, outcome::Kind::Conflict(_)) && effects.registered.is_empty());
}
