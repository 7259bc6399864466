use super::*;
use crate::roster::level::{CLIENTS, DEVICES};

/// A claim for the registry's device `name`.
fn of_device(name: &str, client_id: &str) -> Claim {
    Claim { username: Some(name.into()), device: true, ..lasting(client_id) }
}

fn client_id_of(roster: &Roster, name: &str) -> Option<String> {
    roster.session_of_device(name).map(|(client_id, _)| client_id.to_string())
}

#[test]
fn a_device_has_one_session_whatever_it_calls_itself() {
    let mut bench = Bench::at_level(DEVICES);
    bench.granted(A, of_device("pump", "1"));
    bench.roster = restored(&bench.roster);
    let (_, effects) = bench.claim(B, of_device("pump", "2"));
    let ended: Vec<_> = effects.lost.iter().map(|lost| (&*lost.client_id, lost.reason)).collect();
    assert_eq!(ended, [("1", Reason::Takeovered)]);
    assert_eq!((bench.roster.session_count(), bench.roster.connections()), (1, 1));
    assert_eq!(client_id_of(&bench.roster, "pump").as_deref(), Some("2"));
    // Another device takes the id, and with it the session.
    bench.granted(C, of_device("fan", "2"));
    assert_eq!(client_id_of(&bench.roster, "pump"), None);
    assert_eq!(client_id_of(&bench.roster, "fan").as_deref(), Some("2"));
    bench.granted(C, of_device("pump", "1"));
    assert_eq!(bench.roster.session_count(), 2);
}

#[test]
fn a_device_that_comes_back_as_another_client_needs_no_slot_of_its_own() {
    let mut bench = Bench::at_level(DEVICES);
    bench.run(A, command::Kind::SetLimits(Limits { max_connections: Some(1), max_connections_per_node: Some(1) }));
    bench.granted(A, of_device("pump", "1"));
    assert!(matches!(bench.claim(A, of_device("fan", "2")).0, outcome::Kind::Refused(_)));
    bench.granted(A, of_device("pump", "2"));
    assert_eq!(bench.roster.connections(), 1);
}

#[test]
fn a_device_s_end_says_when_it_was_heard_of_last_and_others_do_not() {
    let mut bench = Bench::at_level(DEVICES);
    for (claim, heard_at) in [(of_device("pump", "1"), Some(7)), (lasting("2"), None)] {
        let client_id = claim.client_id.clone();
        let is_device = claim.device;
        let epoch = bench.granted(A, claim);
        let release = Release {
            client_id,
            epoch: epoch.0,
            reason: Reason::TcpClosed.into(),
            heard_at: Some(7),
            ..Release::default()
        };
        let (_, effects) = bench.run(A, command::Kind::Release(release));
        let Some(event::Body::Disconnected(end)) = &effects.events[0].body else { panic!("{:?}", effects.events) };
        assert_eq!((end.device, end.heard_at), (is_device, heard_at));
    }
}

#[test]
fn below_its_level_a_device_is_a_client_as_any_other() {
    let mut bench = Bench::at_level(CLIENTS);
    bench.granted(A, of_device("pump", "1"));
    let (_, effects) = bench.claim(B, of_device("pump", "2"));
    assert!(effects.lost.is_empty() && client_id_of(&bench.roster, "pump").is_none());
    let Some(event::Body::Connected(connected)) = &effects.events[0].body else { panic!("{:?}", effects.events) };
    assert!(!connected.device);
}
