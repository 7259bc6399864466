//! Tests of subscribing and unsubscribing.

use rollcall_proto::client_id::SharedClientId;
use rollcall_schema::ids::Epoch;
use rollcall_schema::roster::{Stale, SubscribeResult, TooManySubscriptions, UnsubscribeCommand, UnsubscribeResult};

use super::*;
use crate::roster::RouteChange;

fn unsubscribe_command(client_id: &str, epoch: Epoch, filters: &[&str]) -> roster_command::Kind {
    let filters = filters.iter().map(|filter| filter.to_string()).collect();
    roster_command::Kind::Unsubscribe(UnsubscribeCommand { client_id: client_id.into(), epoch: epoch.0, filters })
}

#[test]
fn each_new_filter_adds_route_and_event() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    let before = harness.roster.seq();
    let (outcome, effects) = harness.subscribe(A, "x", epoch, &["a", "b/#"]);
    assert_eq!(
        outcome,
        roster_outcome::Kind::Subscribed(SubscribeResult { after_seq: before.0, existed: vec![false, false] })
    );
    assert_eq!(describe_events(&effects), ["x 1 subscribed a on node-1", "x 1 subscribed b/# on node-1"]);
    assert_eq!(describe_routes(&effects.route_changes), ["keep a of 1", "add a 1", "keep b/# of 1", "add b/# 1"]);
    let added = RouteChange::AddLive {
        filter: "a".into(),
        client_id: SharedClientId::from_validated("x"),
        owner: harness.roster.sessions().get(ClientId::from_validated("x")).unwrap().owner.unwrap(),
        options: SubscriptionOptions { qos: 1, ..SubscriptionOptions::default() },
        durable: true,
        before: None,
    };
    assert_eq!(effects.route_changes[1], added);
}

#[test]
fn resubscribe_emits_event_only_if_options_differ() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    harness.subscribe(A, "x", epoch, &["a"]);
    let (_, effects) = harness.subscribe(A, "x", epoch, &["a"]);
    assert!(effects.events.is_empty() && effects.route_changes.is_empty());
    let other = SubscribeCommand {
        client_id: "x".into(),
        epoch: epoch.0,
        subscriptions: vec![subscription("a", 2)],
        max_filters: 0,
        max_bytes: 0,
        ..SubscribeCommand::default()
    };
    let (_, effects) = harness.run(A, roster_command::Kind::Subscribe(other));
    assert_eq!(describe_events(&effects), ["x 1 subscribed a on node-1"]);
    let before = match effects.route_changes[..] {
        [RouteChange::AddDurable { .. }, RouteChange::AddLive { before: Some(before), options, .. }]
            if options.qos == 2 =>
        {
            before
        }
        _ => panic!("{:?}", effects.route_changes),
    };
    assert_eq!(before.qos, 1);
}

#[test]
fn unsubscribe_reports_whether_each_filter_existed() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    harness.subscribe(A, "x", epoch, &["a", "b"]);
    let (outcome, effects) = harness.run(A, unsubscribe_command("x", epoch, &["a", "never", "a"]));
    assert_eq!(outcome, roster_outcome::Kind::Unsubscribed(UnsubscribeResult { existed: vec![true, false, false] }));
    assert_eq!(describe_events(&effects), ["x 1 unsubscribed a on node-1"]);
    assert_eq!(describe_routes(&effects.route_changes), ["remove a 1", "unkeep a"]);
    let left: Vec<_> =
        harness.roster.sessions().get(ClientId::from_validated("x")).unwrap().subscriptions.keys().cloned().collect();
    assert_eq!(left, ["b".into()]);
}

#[test]
fn only_the_owner_may_change_the_subscriptions() {
    let mut harness = RosterHarness::new();
    let old = harness.claim_granted(A, persistent_claim("x"));
    harness.subscribe(A, "x", old, &["a"]);
    let epoch = harness.claim_granted(B, persistent_claim("x"));
    let count = harness.roster.seq();
    for (node, epoch_used) in [(A, old), (A, epoch), (B, old), (C, epoch)] {
        assert_eq!(harness.subscribe(node, "x", epoch_used, &["b"]).0, roster_outcome::Kind::Stale(Stale {}));
        assert_eq!(
            harness.run(node, unsubscribe_command("x", epoch_used, &["a"])).0,
            roster_outcome::Kind::Stale(Stale {})
        );
    }
    harness.release(B, "x", epoch);
    assert_eq!(harness.subscribe(B, "x", epoch, &["b"]).0, roster_outcome::Kind::Stale(Stale {}), "offline");
    assert_eq!(harness.roster.seq(), count.next(), "only the disconnect emits an event");
    assert_eq!(harness.roster.sessions().get(ClientId::from_validated("x")).unwrap().subscriptions.len(), 1);
}

#[test]
fn duplicate_filter_in_subscribe_keeps_last_options() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    let subscriptions = vec![subscription("a", 0), subscription("a", 2)];
    let (_, effects) = harness.run(
        A,
        roster_command::Kind::Subscribe(SubscribeCommand {
            client_id: "x".into(),
            epoch: epoch.0,
            subscriptions,
            max_filters: 0,
            max_bytes: 0,
            ..SubscribeCommand::default()
        }),
    );
    assert_eq!(effects.events.len(), 2);
    let mut is_new = Vec::new();
    for change in &effects.route_changes {
        if let RouteChange::AddLive { before, .. } = change {
            is_new.push(before.is_none());
        }
    }
    assert_eq!(is_new, [true, false]);
    assert_eq!(harness.roster.sessions().get(ClientId::from_validated("x")).unwrap().subscriptions["a"].qos, 2);
}

#[test]
fn only_online_sessions_have_live_routes() {
    let mut harness = RosterHarness::new();
    for (node, client_id) in [(A, "on"), (B, "off")] {
        let epoch = harness.claim_granted(node, persistent_claim(client_id));
        harness.subscribe(node, client_id, epoch, &["a"]);
    }
    harness.release(B, "off", Epoch(1));
    let live = harness
        .roster
        .sessions()
        .initial_route_changes()
        .filter(|change| matches!(change, RouteChange::AddLive { .. }));
    assert_eq!(describe_routes(&live.collect::<Vec<_>>()), ["add a 1"]);
}

#[test]
fn subscribe_over_filter_limit_changes_nothing() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    harness.subscribe(A, "x", epoch, &["a", "b"]);
    let mut with = |filters: &[&str], max_filters| {
        let subscriptions = filters.iter().map(|filter| subscription(filter, 2)).collect();
        harness.run(
            A,
            roster_command::Kind::Subscribe(SubscribeCommand {
                client_id: "x".into(),
                epoch: epoch.0,
                subscriptions,
                max_filters,
                max_bytes: 0,
                ..SubscribeCommand::default()
            }),
        )
    };
    let (outcome, effects) = with(&["c", "d"], 3);
    assert_eq!(outcome, roster_outcome::Kind::TooManySubscriptions(TooManySubscriptions {}));
    assert!(effects.events.is_empty() && effects.route_changes.is_empty());
    assert_eq!(with(&["a", "c", "c"], 3).1.events.len(), 2, "existing and repeated filters count once");
    assert_eq!(with(&["d"], 3).0, roster_outcome::Kind::TooManySubscriptions(TooManySubscriptions {}));
    assert!(matches!(with(&["d"], 0).0, roster_outcome::Kind::Subscribed(_)), "0 means no limit");
}

#[test]
fn subscribe_reports_whether_each_filter_existed() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    harness.subscribe(A, "x", epoch, &["a"]);
    let (outcome, _) = harness.subscribe(A, "x", epoch, &["b", "a", "b"]);
    let roster_outcome::Kind::Subscribed(SubscribeResult { existed, .. }) = outcome else { panic!("{outcome:?}") };
    assert_eq!(existed, [false, true, true], "in the order of the command, which may repeat a filter");
}

#[test]
fn events_subscription_records_start_seq() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, persistent_claim("x"));
    let since = |harness: &RosterHarness, filter: &str| {
        harness.roster.sessions().get(ClientId::from_validated("x")).unwrap().subscriptions[filter].events_after_seq
    };
    let (_, effects) = harness.subscribe(A, "x", epoch, &["a", "$events/#"]);
    assert_eq!((since(&harness, "$events/#"), since(&harness, "a")), (1, 0), "before all events of its own command");
    let bodies: Vec<_> = effects.events.iter().map(|event| event.body.clone().unwrap()).collect();
    assert!(
        bodies.contains(&lifecycle_event::Body::Subscribed(subscription("$events/#", 1))),
        "events omit the start position: {bodies:?}"
    );
    let (_, effects) = harness.subscribe(A, "x", epoch, &["$events/#"]);
    assert!(effects.events.is_empty() && effects.route_changes.is_empty(), "the options are unchanged");
    let again = SubscribeCommand {
        client_id: "x".into(),
        epoch: epoch.0,
        subscriptions: vec![Subscription {
            filter: "$events/#".into(),
            options: Some(SubscriptionOptions { events_after_seq: 99, ..SubscriptionOptions::default() }),
        }],
        max_filters: 0,
        max_bytes: 0,
        ..SubscribeCommand::default()
    };
    harness.run(A, roster_command::Kind::Subscribe(again));
    assert_eq!(since(&harness, "$events/#"), 1, "subscribing again keeps the start");
    let (_, effects) = harness.run(A, unsubscribe_command("x", epoch, &["$events/#"]));
    assert_eq!(effects.events[0].body, Some(lifecycle_event::Body::Unsubscribed(subscription("$events/#", 0))));
    harness.subscribe(A, "x", epoch, &["$events/#"]);
    assert_eq!(since(&harness, "$events/#"), harness.roster.seq().0 - 1, "a new subscription gets a new start");
}

#[test]
fn entry_whose_events_no_node_could_hold_is_applied_with_shortened_usernames() {
    let mut harness = RosterHarness::new();
    let epoch = harness.claim_granted(A, Claim { username: Some("ü".repeat(30_000)), ..persistent_claim("x") });
    let filters: Vec<_> = (0..5_000).map(|number| format!("f{number}")).collect();
    let (_, effects) = harness.subscribe(A, "x", epoch, &filters.iter().map(String::as_str).collect::<Vec<_>>());
    let lengths: Vec<_> = effects.events.iter().map(|event| event.username().len()).collect();
    assert_eq!((lengths.len(), lengths[0], lengths[4_999]), (5_000, 60_000, 64));
    assert!(lengths.iter().sum::<usize>() < 33 << 20);
}
