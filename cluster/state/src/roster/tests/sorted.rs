use super::*;
use crate::roster::{SessionFilter, SessionOrder, SortKey};

/// 30 clients that have connected in the order of their names, each at another time; every third has left again, in the reverse order.
fn many() -> Bench {
    let mut bench = Bench::new();
    let name = |number: u64| format!("client-{number:02}");
    let mut epochs = Vec::new();
    for number in 0..30 {
        bench.now += 10;
        let username = Some(format!("fleet-{}", number % 4)).filter(|_| number % 5 > 0);
        let peername = format!("10.0.0.{}:50000", 99 - number);
        epochs.push(bench.granted(A, Claim { username, peername, ..lasting(&name(number)) }));
    }
    for number in (0..10).rev().map(|number| 3 * number) {
        bench.now += 10;
        bench.release(A, &name(number), epochs[number as usize]);
    }
    bench
}

/// All pages, and how many sessions match.
fn listed(roster: &Roster, filter: &SessionFilter, order: SessionOrder, limit: usize) -> (Vec<String>, usize) {
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let page = roster.sorted(filter, order, after.as_deref(), limit);
        assert!(page.items.len() <= limit);
        found.extend(page.items.iter().map(|(client_id, _)| (*client_id).to_owned()));
        match page.next {
            Some(next) => after = Some(next),
            None => return (found, page.total),
        }
    }
}

#[test]
fn pages_of_any_length_give_each_order_without_a_gap() {
    let bench = many();
    let roster = &bench.roster;
    let time = |client_id: &str| {
        let session = roster.session(client_id).unwrap();
        session.disconnected_at.map_or(session.connected_at, |at| roster.date_of(at))
    };
    for key in [SortKey::ClientId, SortKey::Username, SortKey::Address, SortKey::Since] {
        let mut expected: Vec<String> = (0..30).map(|number| format!("client-{number:02}")).collect();
        expected.sort_by_key(|client_id| {
            let peer = &roster.session(client_id).unwrap().peer;
            match key {
                SortKey::ClientId => (String::new(), 0),
                SortKey::Username => (peer.username().unwrap_or_default().to_owned(), 0),
                SortKey::Address => (peer.peername().to_owned(), 0),
                SortKey::Since => (String::new(), time(client_id)),
            }
        });
        for descending in [false, true] {
            for limit in [1, 2, 7, 29, 30, 31] {
                let found = listed(roster, &SessionFilter::default(), SessionOrder { key, descending }, limit);
                assert_eq!(found, (expected.clone(), 30), "{key:?}, descending: {descending}, {limit} on a page");
            }
            expected.reverse();
        }
    }
}

#[test]
fn who_has_left_last_comes_first() {
    let order = SessionOrder { key: SortKey::Since, descending: true };
    let away = SessionFilter { online: Some(false), ..SessionFilter::default() };
    let (found, total) = listed(&many().roster, &away, order, 4);
    assert_eq!((&*found[0], &*found[9], total), ("client-00", "client-27", 10));
}

#[test]
fn a_client_is_found_by_its_user_and_its_address_too() {
    let bench = many();
    let found = |filter: SessionFilter| {
        listed(&bench.roster, &filter, SessionOrder { key: SortKey::ClientId, descending: false }, 50).0
    };
    let text = |text: &str| Some(text.to_owned());
    let none = SessionFilter::default;
    assert_eq!(found(SessionFilter { address: text("0.98:"), ..none() }), ["client-01"]);
    assert_eq!(found(SessionFilter { anywhere: text("0.98:"), ..none() }), ["client-01"]);
    assert_eq!(found(SessionFilter { anywhere: text("ent-07"), ..none() }), ["client-07"]);
    assert_eq!(found(SessionFilter { username: text("fleet-1"), ..none() }).len(), 6);
    assert_eq!(found(SessionFilter { username: text("fleet-1"), address: text(".98"), ..none() }), ["client-01"]);
    assert!(found(SessionFilter { username: text("client"), ..none() }).is_empty());
}
