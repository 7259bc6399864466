//! Refusals, registered clients, conflicts, paging and unusual inputs.

use rollcall_schema::roster::TakeoverKind;
use rollcall_state::roster::{SessionOrder, SortKey};

use super::*;
use crate::index::MAX_REFUSED_CLIENT_IDS;

fn registered(name: &str) -> RegisteredClient {
    RegisteredClient { name: name.into(), is_device: false, created_at_ms: START_MS }
}

#[test]
fn flood_of_strangers_neither_changes_nor_displaces_known_clients() {
    let mut history = TestHistory::new();
    history.registry.0.push(registered("New"));
    history.connect("real");
    let before = history.client("real").unwrap();
    history.refuse("real", "");
    history.refuse("any-id", "new");
    for number in 0..=MAX_REFUSED_CLIENT_IDS {
        history.refuse(&format!("stranger-{number}"), "");
    }
    let after = history.client("real").unwrap();
    assert_eq!(after.last_refusal.as_ref().map(|refusal| refusal.reason), Some(Reason::NotAuthenticated));
    assert_eq!(ClientPresence { last_refusal: None, ..after }, before);
    assert!(history.client("new").unwrap().last_refusal.is_some());
    assert_eq!(history.client("stranger-0"), None);
    assert_eq!(history.client("stranger-1").map(|client| (client.online, client.since_ms)), Some((false, None)));
    assert_eq!(history.client_ids(PresenceFilter::default()), ["New", "real"]);
    assert_eq!(
        history.client_ids(PresenceFilter { search: Some("GER-10000"), ..Default::default() }),
        ["stranger-10000"]
    );
    let refused = PresenceFilter { refused: Some(true), ..PresenceFilter::default() };
    assert_eq!(history.view().list(&refused, &history.registry, None, 1).unwrap().count, MAX_REFUSED_CLIENT_IDS + 2);
}

#[test]
fn registered_client_is_listed_under_its_name_until_it_connects() {
    let mut history = TestHistory::new();
    history.registry.0.push(registered("Ann"));
    assert_eq!(history.client_ids(PresenceFilter { online: Some(false), ..Default::default() }), ["Ann"]);
    history.now_ms += 10;
    history.emit("pump", lifecycle_event::Body::Connected(ConnectedEvent { registered: true, ..Default::default() }));
    assert_eq!(history.client_ids(PresenceFilter::default()), ["pump"]);
    assert_eq!(history.client("ANN").map(|client| client.client_id).as_deref(), Some("pump"));
    assert_eq!(history.client_ids(PresenceFilter { at_ms: Some(START_MS + 9), ..Default::default() }), ["Ann"]);
    assert!(history.client_ids(PresenceFilter { at_ms: Some(START_MS - 1), ..Default::default() }).is_empty());
}

#[test]
fn repeated_takeovers_are_a_conflict_with_both_addresses_until_they_stop() {
    let mut history = TestHistory::new();
    history.connect("twin").peername = "192.0.2.1:1".into();
    for (takeovers, address) in (1..).zip(["[2001:db8::2]:2", "192.0.2.1:3", "[2001:db8::2]:4", "192.0.2.1:5"]) {
        history.disconnect("twin", Reason::Takeovered);
        history.connect("twin").peername = address.into();
        assert_eq!(history.client("twin").unwrap().conflict.is_some(), takeovers == 4);
    }
    let addresses = ["192.0.2.1:5".into(), "[2001:db8::2]:4".into()];
    assert_eq!(history.client("twin").unwrap().conflict, Some(IdConflict { addresses, takeovers: 4 }));
    history.now_ms += FLAPPING_WINDOW_MS;
    assert_eq!(history.client("twin").map(|client| (client.flapping, client.conflict)), Some((false, None)));
}

#[test]
fn offline_for_counts_from_the_disconnect() {
    let mut history = TestHistory::new();
    for client_id in ["early", "late", "online"] {
        history.connect(client_id);
    }
    history.disconnect("early", Reason::Normal);
    history.now_ms += 1;
    history.disconnect("late", Reason::Normal);
    history.now_ms += 99;
    assert_eq!(history.client_ids(PresenceFilter { offline_for_ms: Some(100), ..Default::default() }), ["early"]);
}

#[test]
fn pages_merge_connected_and_registered_clients_in_order() {
    let mut history = TestHistory::new();
    history.registry.0.extend(["d", "b"].map(registered));
    for client_id in ["e", "c", "a"] {
        history.connect(client_id);
    }
    let view = history.view();
    let mut pages = Vec::new();
    let mut after = None;
    while pages.is_empty() || after.is_some() {
        let page = view.list(&PresenceFilter::default(), &history.registry, after.as_ref(), 2).unwrap();
        assert_eq!(page.count, 5);
        pages.push(page.items.into_iter().map(|client| client.client_id).collect::<String>());
        after = page.next;
    }
    assert_eq!(pages, ["ab", "cd", "e"]);
}

#[test]
fn history_pages_go_back_in_time_and_keep_unusual_addresses() {
    let mut history = TestHistory::new();
    let addresses = ["", "[fe80::1%3]:1", "unix:/run/mqtt", "[::ffff:192.0.2.1]:65535"];
    for address in addresses {
        history.connect("a").peername = address.into();
        history.disconnect("a", Reason::Normal);
    }
    let page =
        |cursor| history.view().history("a", HistoryRequest { cursor, limit: 3, ..WHOLE_HISTORY }, &history.registry);
    let newest = page(None).unwrap().unwrap();
    let oldest = page(newest.next).unwrap().unwrap();
    assert_eq!(oldest.next, None);
    assert!(oldest.intervals.iter().chain(&newest.intervals).map(|interval| &interval.peername).eq(addresses));
}

#[test]
fn history_is_found_behind_intervals_of_a_clock_that_was_set_back() {
    let mut history = TestHistory::new();
    for start_ms in [START_MS + 5_000, START_MS, START_MS + 6_000] {
        history.now_ms = start_ms;
        history.connect("a");
        history.now_ms += 100;
        history.disconnect("a", Reason::Normal);
    }
    let request = HistoryRequest { since_ms: Some(START_MS + 5_000), ..WHOLE_HISTORY };
    assert_eq!(history.view().history("a", request, &history.registry).unwrap().unwrap().intervals.len(), 2);
}

#[test]
fn internal_sessions_have_no_record_but_a_client_that_poses_as_one_has() {
    let mut history = TestHistory::new();
    history.connect("$sink/hook").username = Some("$sink".into());
    let from_socket = ConnectedEvent { sockname: "192.0.2.1:1883".into(), ..ConnectedEvent::default() };
    history.emit("$sink/fake", lifecycle_event::Body::Connected(from_socket)).username = Some("$sink".into());
    assert_eq!(history.client_ids(PresenceFilter::default()), ["$sink/fake"]);
}

#[test]
fn takeovers_after_the_loss_of_a_node_or_a_connection_are_no_conflict() {
    let mut history = TestHistory::new();
    let mut take_over = |client_id, kind: TakeoverKind, count| {
        history.connect(client_id);
        for _ in 0..count {
            let end =
                DisconnectedEvent { reason: Reason::Takeovered.into(), takeover: kind.into(), ..Default::default() };
            history.emit(client_id, lifecycle_event::Body::Disconnected(end));
            history.connect(client_id);
        }
    };
    take_over("lost-node", TakeoverKind::NodeUnreachable, 20);
    take_over("stale", TakeoverKind::StaleConnection, 11);
    take_over("slow-twins", TakeoverKind::StaleConnection, 12);
    take_over("twins", TakeoverKind::Unspecified, 4);
    assert_eq!(
        history.client_ids(PresenceFilter { conflict: Some(true), ..Default::default() }),
        ["slow-twins", "twins"]
    );
    let stale = history.client("stale").unwrap();
    assert_eq!(
        (stale.reason, stale.detail, stale.conflict),
        (Some(Reason::Takeovered), Some("stale connection"), None)
    );
}

#[test]
fn sorted_pages_follow_each_other_and_offline_clients_are_counted_by_reason() {
    let mut history = TestHistory::new();
    for (client_id, reason) in [("b", Reason::Kicked), ("c", Reason::Normal), ("a", Reason::Normal)] {
        history.now_ms += 1;
        history.connect(client_id);
        history.disconnect(client_id, reason);
    }
    history.connect("d");
    for (descending, expected) in [(false, "bcad"), (true, "dacb")] {
        let filter =
            PresenceFilter { order: Some(SessionOrder { key: SortKey::Since, descending }), ..Default::default() };
        let first = history.view().list(&filter, &history.registry, None, 3).unwrap();
        let second = history.view().list(&filter, &history.registry, first.next.as_ref(), 3).unwrap();
        assert_eq!(
            first.items.iter().chain(&second.items).map(|client| &*client.client_id).collect::<String>(),
            expected
        );
        assert_eq!((second.next, second.reasons), (None, [(Reason::Normal, 2), (Reason::Kicked, 1)].into()));
    }
}

#[test]
fn earlier_time_has_the_username_address_and_refusal_of_that_time() {
    let mut history = TestHistory::new();
    for (username, peername) in [("first", "192.0.2.1:1"), ("second", "198.51.100.2:2")] {
        let connect = history.connect("a");
        (connect.username, connect.peername) = (Some(username.into()), peername.into());
        history.refuse("a", "");
        history.now_ms += 100;
        history.disconnect("a", Reason::Normal);
    }
    let at_ms = Some(START_MS + 50);
    let record = history.view().client("a", at_ms, &history.registry).unwrap().unwrap();
    assert_eq!(
        (record.username.as_deref(), record.last_refusal.map(|last| last.at_ms)),
        (Some("first"), Some(START_MS))
    );
    let finds =
        |search| !history.client_ids(PresenceFilter { at_ms, search: Some(search), ..Default::default() }).is_empty();
    assert_eq!(["first", "192.0.2.1", "second", "198.51"].map(finds), [true, true, false, false]);
    assert_eq!(history.client_ids(PresenceFilter { at_ms, refused: Some(true), ..Default::default() }), ["a"]);
}
