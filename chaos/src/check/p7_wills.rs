//! Checks P7: a will is published exactly once per ungraceful disconnect, and never otherwise.

use std::collections::{HashMap, HashSet};

use crate::check::verdict::Verdict;
use crate::history::{LoggedEventKind, RunHistory, WillDisposition};

/// Compares how often each will arrived, at a persistent session and at clean ones, with how its connection ended.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P7 wills survive");
    let mut arrived = count_tokens(&history.will_arrivals);
    let live: Vec<_> = history.live_will_watches.iter().map(|watch| (watch, count_tokens(&watch.tokens))).collect();
    let graceful: HashSet<(&str, &str)> = history
        .events
        .iter()
        .filter(|event| event.kind == LoggedEventKind::Disconnected && event.reason == "normal")
        .map(|event| (event.client.as_str(), event.peer.as_str()))
        .collect();
    for will in &history.wills {
        let times = arrived.remove(will.token.as_str()).unwrap_or_default();
        let (min, max) = match will.disposition {
            // If the DISCONNECT did not reach the broker, the log shows an ungraceful end and the will is due.
            WillDisposition::Withdrawn if graceful.contains(&(&will.client_id, &will.peer)) => (0, 0),
            WillDisposition::Withdrawn | WillDisposition::Ungraceful => (1, 1),
            WillDisposition::Resumed => (0, 0),
            WillDisposition::Unknown => (0, 1),
        };
        verdict.expect((min..=max).contains(&times), || {
            format!(
                "{:?} at {:.1?}: the will {} was delivered {times} times",
                will.disposition, will.ended_at, will.token
            )
        });
        for (watch, arrived) in &live {
            let times = arrived.get(will.token.as_str()).copied().unwrap_or_default();
            let was_subscribed = watch.subscribed_at < will.requested_at && !watch.was_interrupted;
            verdict.expect(times <= max && (times >= min || !was_subscribed), || {
                format!("{will:?} was delivered {times} times to a clean session on node-{}", watch.node)
            });
        }
    }
    verdict.add_violations(arrived.len() as u64, || format!("wills that no client registered: {arrived:?}"));
    verdict
}

fn count_tokens(tokens: &[String]) -> HashMap<&str, u64> {
    let mut counts = HashMap::new();
    for token in tokens {
        *counts.entry(token.as_str()).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{event, secs};
    use crate::history::{LiveWillWatch, LoggedEvent, RegisteredWill};

    fn count_violations_for_one_will(disposition: WillDisposition, reason: &str, arrivals: usize) -> u64 {
        check(&history_of_one_will(disposition, reason, arrivals)).violations
    }

    fn history_of_one_will(disposition: WillDisposition, reason: &str, arrivals: usize) -> RunHistory {
        let token = "w".to_owned();
        let client_id = "a".to_owned();
        let peer = "a".to_owned();
        let wills =
            vec![RegisteredWill { token, client_id, peer, disposition, requested_at: secs(1), ended_at: secs(2) }];
        let will_arrivals = vec!["w".to_owned(); arrivals];
        let events = vec![LoggedEvent { reason: reason.into(), ..event(1, LoggedEventKind::Disconnected, "a", 1) }];
        RunHistory { wills, will_arrivals, events, ..RunHistory::default() }
    }

    #[test]
    fn clean_session_gets_a_will_once_unless_it_was_not_subscribed_throughout() {
        let violations = |subscribed, was_interrupted, arrivals| {
            let tokens = vec!["w".to_owned(); arrivals];
            let mut history = history_of_one_will(WillDisposition::Ungraceful, "tcp_closed", 1);
            history.live_will_watches =
                vec![LiveWillWatch { node: 0, subscribed_at: secs(subscribed), was_interrupted, tokens }];
            check(&history).violations
        };
        assert_eq!([0, 1, 2].map(|arrivals| violations(0, false, arrivals)), [1, 0, 1]);
        assert_eq!([0, 1, 2].map(|arrivals| violations(0, true, arrivals)), [0, 0, 1]);
        assert_eq!([0, 1, 2].map(|arrivals| violations(2, false, arrivals)), [0, 0, 1]);
    }

    #[test]
    fn one_will_per_ungraceful_end_passes() {
        assert_eq!(count_violations_for_one_will(WillDisposition::Ungraceful, "tcp_closed", 1), 0);
        assert_eq!(count_violations_for_one_will(WillDisposition::Withdrawn, "normal", 0), 0);
        assert_eq!(
            count_violations_for_one_will(WillDisposition::Withdrawn, "server_internal_error", 1),
            0,
            "its DISCONNECT did not arrive"
        );
        assert_eq!(count_violations_for_one_will(WillDisposition::Resumed, "tcp_closed", 0), 0);
        assert_eq!(
            count_violations_for_one_will(WillDisposition::Unknown, "tcp_closed", 0)
                + count_violations_for_one_will(WillDisposition::Unknown, "tcp_closed", 1),
            0
        );
    }

    #[test]
    fn missing_duplicate_or_withdrawn_will_is_a_violation() {
        assert_eq!(count_violations_for_one_will(WillDisposition::Ungraceful, "tcp_closed", 0), 1);
        assert_eq!(count_violations_for_one_will(WillDisposition::Ungraceful, "tcp_closed", 2), 1);
        assert_eq!(count_violations_for_one_will(WillDisposition::Withdrawn, "normal", 1), 1);
        assert_eq!(count_violations_for_one_will(WillDisposition::Resumed, "tcp_closed", 1), 1);
        assert_eq!(count_violations_for_one_will(WillDisposition::Unknown, "tcp_closed", 2), 1);
        let will_arrivals = vec!["nobody's".into()];
        assert_eq!(check(&RunHistory { will_arrivals, ..RunHistory::default() }).violations, 1);
    }
}
