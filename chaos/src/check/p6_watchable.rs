//! Checks P6: each page of a session listing is correct at its `seq`, the pages include every client that was online
//! throughout, and a watcher misses no event after its starting `seq`.

use std::collections::HashMap;

use crate::check::verdict::Verdict;
use crate::history::{EventWatch, LoggedEventKind, RunHistory, SessionListing};

/// Checks all recorded watches and listings, and counts the findings that are marked `P6`.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P6 watchable");
    for watch in &history.watches {
        check_watch(watch, &mut verdict);
    }
    for finding in history.findings.iter().filter(|finding| finding.starts_with("P6")) {
        verdict.add_violations(1, || finding.clone());
    }
    let intervals = online_intervals(history);
    for listing in &history.listings {
        check_listing(listing, &intervals, &mut verdict);
    }
    verdict
}

fn check_watch(watch: &EventWatch, verdict: &mut Verdict) {
    let mut last = watch.after;
    for &(seq, _) in &watch.seen {
        let is_redelivery = watch.allows_duplicates && seq <= last;
        verdict
            .expect(seq == last + 1 || is_redelivery, || format!("{} saw event {seq} after event {last}", watch.name));
        last = last.max(seq);
    }
}

/// For each client id, its connections as (`seq` of the connect, `seq` of the disconnect, epoch).
type OnlineIntervals<'a> = HashMap<&'a str, Vec<(u64, u64, u64)>>;

fn online_intervals(history: &RunHistory) -> OnlineIntervals<'_> {
    let mut intervals = OnlineIntervals::new();
    for event in history.events.iter().filter(|event| !event.is_of_sink()) {
        let client_intervals = intervals.entry(&event.client).or_default();
        match event.kind {
            LoggedEventKind::Connected => client_intervals.push((event.seq, u64::MAX, event.epoch)),
            LoggedEventKind::Disconnected => {
                if let Some(open) = client_intervals.last_mut().filter(|(_, _, epoch)| *epoch == event.epoch) {
                    open.1 = event.seq;
                }
            }
            LoggedEventKind::Subscribed
            | LoggedEventKind::Unsubscribed
            | LoggedEventKind::Online
            | LoggedEventKind::Offline => {}
        }
    }
    intervals
}

fn check_listing(listing: &SessionListing, intervals: &OnlineIntervals<'_>, verdict: &mut Verdict) {
    let mut listed: HashMap<&str, u64> = HashMap::new();
    for page in listing {
        for (client, epoch) in &page.items {
            *listed.entry(client).or_default() += 1;
            let covers_page = |(from, to, interval_epoch): &(u64, u64, u64)| {
                *from <= page.seq && page.seq < *to && interval_epoch == epoch
            };
            let was_online =
                intervals.get(client.as_str()).is_some_and(|client_intervals| client_intervals.iter().any(covers_page));
            verdict.expect(was_online, || format!("the page at {} lists {client} with epoch {epoch}", page.seq));
        }
    }
    let seqs = || listing.iter().map(|page| page.seq);
    let (Some(first), Some(last)) = (seqs().min(), seqs().max()) else { return };
    for (client, client_intervals) in intervals {
        let throughout = client_intervals.iter().any(|(from, to, _)| *from <= first && last < *to);
        let times = listed.get(client).copied().unwrap_or_default();
        if throughout {
            verdict.expect(times == 1, || format!("{client} is {times} times on the pages at {first} to {last}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p6_finding_is_a_violation() {
        let findings = vec!["P6: a position was left out".into(), "nonsense".into()];
        assert_eq!(check(&RunHistory { findings, ..RunHistory::default() }).violations, 1);
    }
    use crate::check::fixtures::event;
    use crate::history::LoggedEventKind::{Connected, Disconnected};
    use crate::history::SessionPage;

    fn watch_violations(seen: &[u64], allows_duplicates: bool) -> u64 {
        let seen = seen.iter().map(|&seq| (seq, 0)).collect();
        let watches = vec![EventWatch { name: "w".into(), after: 4, allows_duplicates, seen }];
        check(&RunHistory { watches, ..RunHistory::default() }).violations
    }

    #[test]
    fn gap_or_duplicate_in_watch_is_a_violation() {
        assert_eq!(watch_violations(&[5, 6, 7], false), 0);
        assert_eq!(watch_violations(&[5, 7], false), 1);
        assert_eq!(watch_violations(&[6], false), 1, "the first is missing");
        assert_eq!(watch_violations(&[5, 6, 6], false), 1);
        assert_eq!(watch_violations(&[5, 6, 5, 6, 7], true), 0);
        assert_eq!(watch_violations(&[5, 6, 5, 7, 9], true), 1);
    }

    fn listing_violations(pages: &[(u64, &[(&str, u64)])]) -> u64 {
        let events = vec![
            event(1, Connected, "a", 1),
            event(2, Connected, "b", 1),
            event(3, Disconnected, "a", 1),
            event(4, Connected, "a", 2),
        ];
        let page = |(seq, items): &(u64, &[(&str, u64)])| SessionPage {
            seq: *seq,
            items: items.iter().map(|(client, epoch)| ((*client).to_owned(), *epoch)).collect(),
        };
        let listings = vec![pages.iter().map(page).collect()];
        check(&RunHistory { events, listings, ..RunHistory::default() }).violations
    }

    #[test]
    fn pages_consistent_with_their_seq_pass() {
        assert_eq!(listing_violations(&[(2, &[("a", 1), ("b", 1)])]), 0);
        assert_eq!(listing_violations(&[(2, &[("b", 1)]), (4, &[("a", 2)])]), 0);
        assert_eq!(listing_violations(&[(2, &[("b", 1)]), (4, &[])]), 0, "a was not online throughout");
    }

    #[test]
    fn page_that_contradicts_the_events_is_a_violation() {
        assert_eq!(listing_violations(&[(3, &[("a", 1), ("b", 1)])]), 1, "a had left");
        assert_eq!(listing_violations(&[(4, &[("a", 1), ("b", 1)])]), 1, "an older epoch");
        assert_eq!(listing_violations(&[(2, &[("a", 1)])]), 1, "b is missing");
        assert_eq!(listing_violations(&[(2, &[("b", 1)]), (4, &[("b", 1), ("a", 2)])]), 1, "b twice");
    }
}
