//! Tests of the route table.

use rollcall_schema::ids::{Epoch, NodeEpoch, NodeId};

use super::*;
use crate::roster::SessionOwner;

const THIS_NODE: NodeId = NodeId(1);

fn session_owner_on(node: NodeId) -> SessionOwner {
    SessionOwner { node, node_epoch: NodeEpoch(1), connection: 7 }
}

fn options_with_qos(qos: u32) -> SubscriptionOptions {
    SubscriptionOptions { qos, ..SubscriptionOptions::default() }
}

/// Returns the change that adds a QoS 1 subscription of a session without an inbox.
fn add_qos1_route_change(filter: &str, client_id: &str, node: NodeId) -> RouteChange {
    add_live_route_change(filter, client_id, node, false, 1, None)
}

fn add_live_route_change(
    filter: &str,
    client_id: &str,
    node: NodeId,
    durable: bool,
    qos: u32,
    before: Option<SubscriptionOptions>,
) -> RouteChange {
    let filter = filter.into();
    let client_id = SharedClientId::from_validated(client_id);
    let owner = session_owner_on(node);
    let options = options_with_qos(qos);
    RouteChange::AddLive { filter, client_id, owner, options, durable, before }
}

fn remove_qos1_route_change(filter: &str, client_id: &str, node: NodeId) -> RouteChange {
    remove_live_route_change(filter, client_id, node, false, 1)
}

fn remove_live_route_change(filter: &str, client_id: &str, node: NodeId, durable: bool, qos: u32) -> RouteChange {
    let filter = filter.into();
    let client_id = SharedClientId::from_validated(client_id);
    let owner = session_owner_on(node);
    let options = options_with_qos(qos);
    RouteChange::RemoveLive { filter, client_id, owner, options, durable }
}

fn add_durable_route_change(filter: &str, client_id: &str, incarnation: Epoch, qos: u32) -> RouteChange {
    RouteChange::AddDurable {
        filter: filter.into(),
        client_id: SharedClientId::from_validated(client_id),
        incarnation,
        options: options_with_qos(qos),
    }
}

fn remove_durable_route_change(filter: &str, client_id: &str) -> RouteChange {
    RouteChange::RemoveDurable { filter: filter.into(), client_id: SharedClientId::from_validated(client_id) }
}

fn local_and_remote_matches(routes: &RouteTable, topic: &str) -> (Vec<String>, Vec<NodeId>) {
    let mut local = Vec::new();
    let mut remote = Vec::new();
    routes.for_each_match(TopicName::from_validated(topic), |route| {
        local.extend(route.local.keys().map(|id| id.to_string()));
        remote.extend(route.remote.keys());
    });
    (local, remote)
}

/// Returns the number of live subscriptions on node 2, and how many of them no inbox serves.
fn remote_subscription_counts(routes: &RouteTable, topic: &str) -> (usize, usize) {
    let mut found = RemoteSubscriptions::default();
    routes.for_each_match(TopicName::from_validated(topic), |route| {
        found = route.remote.get(&NodeId(2)).copied().unwrap_or_default()
    });
    (found.all, found.live_only)
}

#[test]
fn remote_node_is_routed_until_its_last_subscription_is_removed() {
    let mut routes = RouteTable::new(THIS_NODE);
    for change in [
        add_qos1_route_change("a/+", "x", NodeId(2)),
        add_qos1_route_change("a/+", "y", NodeId(2)),
        add_qos1_route_change("a/b", "z", THIS_NODE),
    ] {
        routes.apply_change(&change);
    }
    assert_eq!(local_and_remote_matches(&routes, "a/b"), (vec!["z".into()], vec![NodeId(2)]));
    routes.apply_change(&remove_qos1_route_change("a/+", "x", NodeId(2)));
    assert_eq!(local_and_remote_matches(&routes, "a/b").1, vec![NodeId(2)]);
    routes.apply_change(&remove_qos1_route_change("a/+", "y", NodeId(2)));
    assert_eq!(local_and_remote_matches(&routes, "a/b"), (vec!["z".into()], vec![]));
}

#[test]
fn changed_options_do_not_add_a_subscription() {
    let mut routes = RouteTable::new(THIS_NODE);
    routes.apply_change(&add_qos1_route_change("a", "x", NodeId(2)));
    routes.apply_change(&add_live_route_change("a", "x", NodeId(2), false, 0, Some(options_with_qos(1))));
    routes.apply_change(&remove_live_route_change("a", "x", NodeId(2), false, 0));
    assert_eq!(local_and_remote_matches(&routes, "a"), (vec![], vec![]));
    assert!(routes.is_empty());
}

#[test]
fn events_are_not_routed() {
    let mut routes = RouteTable::new(THIS_NODE);
    routes.apply_change(&add_qos1_route_change("$events/#", "x", THIS_NODE));
    routes.apply_change(&add_durable_route_change("$events/#", "x", Epoch(1), 1));
    assert!(routes.is_empty());
    routes.apply_change(&remove_durable_route_change("$events/#", "x"));
    assert_eq!(local_and_remote_matches(&routes, "$events/client_connected"), (vec![], vec![]));
}

#[test]
fn live_only_counts_subscriptions_without_inbox_delivery() {
    let mut routes = RouteTable::new(THIS_NODE);
    routes.apply_change(&add_live_route_change("a", "kept", NodeId(2), true, 1, None));
    assert_eq!(remote_subscription_counts(&routes, "a"), (1, 0));
    routes.apply_change(&add_live_route_change("a", "kept-at-0", NodeId(2), true, 0, None));
    routes.apply_change(&add_live_route_change("a", "clean", NodeId(2), false, 2, None));
    assert_eq!(remote_subscription_counts(&routes, "a"), (3, 2));
    routes.apply_change(&add_live_route_change("a", "kept", NodeId(2), true, 0, Some(options_with_qos(1))));
    routes.apply_change(&add_live_route_change("a", "kept-at-0", NodeId(2), true, 2, Some(options_with_qos(0))));
    assert_eq!(remote_subscription_counts(&routes, "a"), (3, 2));
    routes.apply_change(&remove_live_route_change("a", "kept", NodeId(2), true, 0));
    routes.apply_change(&remove_live_route_change("a", "clean", NodeId(2), false, 2));
    assert_eq!(remote_subscription_counts(&routes, "a"), (1, 0));
    routes.apply_change(&remove_live_route_change("a", "kept-at-0", NodeId(2), true, 2));
    assert!(routes.is_empty());
}

#[test]
fn durable_route_is_independent_of_owner() {
    let mut routes = RouteTable::new(THIS_NODE);
    routes.apply_change(&add_durable_route_change("a", "x", Epoch(3), 1));
    routes.apply_change(&add_live_route_change("a", "x", THIS_NODE, true, 1, None));
    routes.apply_change(&add_durable_route_change("a", "x", Epoch(3), 2));
    routes.apply_change(&remove_live_route_change("a", "x", THIS_NODE, true, 1));
    let mut kept = Vec::new();
    routes.for_each_match(TopicName::from_validated("a"), |route| {
        assert!(route.local.is_empty() && route.remote.is_empty());
        kept.extend(route.durable.iter().map(|(id, (incarnation, options))| (id.clone(), *incarnation, options.qos)));
    });
    assert_eq!(kept, [(SharedClientId::from_validated("x"), Epoch(3), 2)]);
    routes.apply_change(&remove_durable_route_change("a", "x"));
    assert!(routes.is_empty());
}

#[test]
fn local_subscription_reports_whether_it_is_live_only() {
    let mut routes = RouteTable::new(THIS_NODE);
    for (filter, durable, qos, live_only) in [("a", true, 1, false), ("b", true, 0, true), ("c", false, 2, true)] {
        routes.apply_change(&add_live_route_change(filter, "x", THIS_NODE, durable, qos, None));
        routes.for_each_match(TopicName::from_validated(filter), |route| {
            assert_eq!(route.local.get(ClientId::from_validated("x")).unwrap().is_live_only(), live_only, "{filter}")
        });
    }
}

/// Returns the online and the offline members of the share groups that match the topic.
fn share_members(routes: &RouteTable, topic: &str) -> (Vec<String>, Vec<String>) {
    let mut online = Vec::new();
    let mut offline = Vec::new();
    routes.for_each_match(TopicName::from_validated(topic), |route| {
        assert!(route.local.is_empty() && route.remote.is_empty() && route.durable.is_empty());
        for (client_id, member) in route.shared.values().flat_map(ShareGroup::members) {
            if member.owner.is_some() { &mut online } else { &mut offline }.push(client_id.to_string());
        }
    });
    (online, offline)
}

#[test]
fn share_group_lists_local_remote_and_offline_members() {
    const SHARED_FILTER: &str = "$share/g/a/+";
    let mut routes = RouteTable::new(THIS_NODE);
    routes.apply_change(&add_qos1_route_change(SHARED_FILTER, "here", THIS_NODE));
    routes.apply_change(&add_qos1_route_change(SHARED_FILTER, "there", NodeId(2)));
    routes.apply_change(&add_durable_route_change(SHARED_FILTER, "kept", Epoch(3), 1));
    assert_eq!(share_members(&routes, "a/b"), (vec!["here".into(), "there".into()], vec!["kept".into()]));
    assert_eq!(share_members(&routes, SHARED_FILTER), (vec![], vec![]), "the share prefix is not part of the topic");
    routes.apply_change(&add_live_route_change(SHARED_FILTER, "kept", NodeId(2), true, 1, None));
    routes.apply_change(&remove_qos1_route_change(SHARED_FILTER, "here", THIS_NODE));
    assert_eq!(share_members(&routes, "a/b"), (vec!["kept".into(), "there".into()], vec![]));
    routes.apply_change(&remove_live_route_change(SHARED_FILTER, "kept", NodeId(2), true, 1));
    routes.apply_change(&remove_durable_route_change(SHARED_FILTER, "kept"));
    routes.apply_change(&remove_qos1_route_change(SHARED_FILTER, "there", NodeId(2)));
    assert!(routes.is_empty());
}

#[test]
fn share_groups_are_distinct_by_name_and_filter() {
    let mut routes = RouteTable::new(THIS_NODE);
    for share in ["$share/g/a", "$share/h/a", "$share/g/+"] {
        routes.apply_change(&add_qos1_route_change(share, "x", THIS_NODE));
    }
    assert_eq!(share_members(&routes, "a").0.len(), 3);
    assert_eq!(share_members(&routes, "b").0.len(), 1);
}

#[test]
fn matched_filters_change_only_with_the_subscribers_of_the_topic() {
    let mut table = RouteTable::new(THIS_NODE);
    let key = |table: &RouteTable, topic| {
        let matched = table.matched_filters(topic);
        (matched.ids, matched.version)
    };
    table.apply_change(&add_qos1_route_change("fleet/#", "a", THIS_NODE));
    let first = key(&table, TopicName::from_validated("fleet/1/state"));
    assert!(
        table
            .matched_filters(TopicName::from_validated("fleet/1/state"))
            .deciding_levels
            .apply_to("fleet/1/state", "fleet/2")
    );
    table.apply_change(&add_qos1_route_change("fleet/2/command", "b", THIS_NODE));
    assert_eq!(
        [
            key(&table, TopicName::from_validated("fleet/1/state")),
            key(&table, TopicName::from_validated("fleet/2/state"))
        ],
        [first.clone(), first.clone()]
    );

    let mut seen = vec![first];
    let mut assert_new = |table: &RouteTable| {
        let current = key(table, TopicName::from_validated("fleet/1/state"));
        assert!(!seen.contains(&current), "{current:?}");
        seen.push(current);
    };
    table.apply_change(&add_qos1_route_change("fleet/#", "c", NodeId(2)));
    assert_new(&table);
    table.apply_change(&add_qos1_route_change("fleet/+/state", "d", THIS_NODE));
    assert_new(&table);
    table.apply_change(&remove_qos1_route_change("fleet/#", "a", THIS_NODE));
    assert_new(&table);
    table.clear();
    table.apply_change(&add_qos1_route_change("fleet/#", "e", THIS_NODE));
    assert_new(&table);
}
