use bytes::Bytes;
use rollcall_proto::schema::roster::{
    Certificate, CertificateRejected, CertificateStep, Expected, Register, Registered,
};

use super::*;
use crate::roster::Entered;
use crate::roster::level::REGISTRY;

fn enter(bench: &mut Bench, section: &str, name: &str, value: Option<&'static str>) -> (outcome::Kind, Effects) {
    let value = value.map(|text| Bytes::from_static(text.as_bytes()));
    bench.run(
        A,
        command::Kind::Register(Register { section: section.into(), name: name.into(), value, ..Register::default() }),
    )
}

fn existed(existed: bool) -> outcome::Kind {
    outcome::Kind::Registered(Registered { existed })
}

fn at_level() -> Bench {
    Bench::at_level(REGISTRY)
}

#[test]
fn entries_are_kept_by_section_and_name_and_in_snapshots() {
    let mut bench = at_level();
    let (outcome, effects) = enter(&mut bench, "users", "b", Some("1"));
    let entered =
        Entered { section: "users".into(), name: "b".into(), before: None, after: Some(Bytes::from_static(b"1")) };
    assert_eq!((outcome, effects.registered), (existed(false), vec![entered]));
    for name in ["a", "c", "a/b"] {
        enter(&mut bench, "users", name, Some("2"));
    }
    enter(&mut bench, "user", "z", Some("3"));
    let (outcome, effects) = enter(&mut bench, "users", "b", Some("1"));
    assert_eq!((outcome, effects.registered), (existed(true), vec![]), "nothing has changed");
    assert_eq!(enter(&mut bench, "users", "c", None).0, existed(true));
    assert_eq!(enter(&mut bench, "users", "c", None).0, existed(false));
    for roster in [&bench.roster, &restored(&bench.roster)] {
        let names = |after| roster.entries("users", after).map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(names(None), ["a", "a/b", "b"]);
        assert_eq!(names(Some("a")), ["a/b", "b"]);
        assert_eq!(roster.entry("users", "b").map(|value| &value[..]), Some(&b"1"[..]));
        assert_eq!(roster.entry("user", "b"), None);
    }
}

#[test]
fn a_certificate_is_registered_once_and_each_change_is_an_event() {
    let mut bench = at_level();
    let mut enter = |step: CertificateStep, expected: Option<&'static str>, value: &'static str| {
        let certificate =
            Certificate { step: step.into(), sn: "1b".into(), status: value.into(), ..Certificate::default() };
        let register = Register {
            section: "device-certificates".into(),
            name: "1b".into(),
            value: Some(Bytes::from_static(value.as_bytes())),
            expected: Some(Expected { value: expected.map(|text| Bytes::from_static(text.as_bytes())) }),
            certificate: Some(certificate),
            peername: "10.0.0.9:40000".into(),
            ..Register::default()
        };
        let (outcome, effects) = bench.run(A, command::Kind::Register(register));
        (outcome, effects.events)
    };
    let (outcome, events) = enter(CertificateStep::Registered, None, "pending");
    assert_eq!((outcome, events.len(), &*events[0].peername), (existed(false), 1, "10.0.0.9:40000"));
    let (outcome, events) = enter(CertificateStep::Registered, None, "pending");
    assert!(matches!(outcome, outcome::Kind::Conflict(_)) && events.is_empty(), "another was first");
    assert_eq!(enter(CertificateStep::Changed, Some("pending"), "active").1.len(), 1);
    assert_eq!(enter(CertificateStep::Changed, Some("active"), "active").1.len(), 0, "nothing has changed");
    assert!(matches!(enter(CertificateStep::Changed, Some("pending"), "revoked").0, outcome::Kind::Conflict(_)));
}

#[test]
fn a_rejected_certificate_is_an_event_and_nothing_else() {
    let certificate = Certificate { step: CertificateStep::Rejected.into(), ..Certificate::default() };
    let rejected = CertificateRejected { certificate: Some(certificate), peername: "10.0.0.9:40000".into() };
    let (_, effects) = at_level().run(A, command::Kind::CertificateRejected(rejected.clone()));
    assert_eq!(effects.events.len(), 1);
    let (outcome, effects) = Bench::new().run(A, command::Kind::CertificateRejected(rejected));
    assert!(matches!(outcome, outcome::Kind::Conflict(_)) && effects.events.is_empty(), "below its level");
}

#[test]
fn below_its_level_the_registry_is_answered_as_by_versions_that_have_none() {
    let mut bench = Bench::new();
    assert!(matches!(enter(&mut bench, "users", "a", Some("1")).0, outcome::Kind::Conflict(_)));
    assert_eq!(bench.roster.entry("users", "a"), None);
}
