//! Refusals, registered clients, conflicts, paging and unusual inputs.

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
        let page = view.list(&PresenceFilter::default(), &history.registry, after.as_deref(), 2).unwrap();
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
fn internal_sessions_have_no_record() {
    let mut history = TestHistory::new();
    history.connect("$sink/hook").username = Some("$sink".into());
    assert!(history.client_ids(PresenceFilter::default()).is_empty());
}
