//! Checks P5: each change yields exactly one event, and all nodes report the same events in the same order, with a
//! gap-free `seq`.

use std::collections::{BTreeMap, HashMap};

use crate::check::verdict::Verdict;
use crate::history::{ConnectionRecord, LoggedEvent, LoggedEventKind, RunHistory};

/// Compares the nodes' event logs with each other and with what the clients recorded.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P5 events are the log");
    check_logs_identical(&history.logs, &mut verdict);
    check_connections(history, &mut verdict);
    check_subscriptions(history, &mut verdict);
    if let Some(written) = &history.sink_seqs {
        for event in &history.events {
            verdict.expect(written.contains(&event.seq), || format!("the file sink has not written {event:?}"));
        }
    }
    verdict
}

fn check_logs_identical(logs: &[Vec<(u64, u64)>], verdict: &mut Verdict) {
    let Some(first) = logs.first() else { return };
    for (node, log) in logs.iter().enumerate() {
        for (position, (seq, _)) in (1..).zip(log) {
            verdict.expect(*seq == position, || format!("node-{node} has seq {seq} at position {position}"));
        }
        let differs = first.iter().zip(log).find(|(one, other)| one != other);
        let same = differs.is_none() && first.len() == log.len();
        verdict.expect(same, || {
            let count = log.len();
            let expected_count = first.len();
            format!("node-{node} has {count} events, node-0 has {expected_count}; first difference: {differs:?}")
        });
    }
}

/// Checks that each client has at least one connect event per accepted CONNECT, and at most one per attempt.
fn check_connections(history: &RunHistory, verdict: &mut Verdict) {
    let connected = |event: &&LoggedEvent| event.kind == LoggedEventKind::Connected;
    let mut logged: HashMap<(&str, &str), u64> = HashMap::new();
    for event in history.events.iter().filter(connected) {
        *logged.entry((&event.client, &event.peer)).or_default() += 1;
    }
    // Count per client and address, because a long run may reuse an address.
    let mut requested: HashMap<(&str, &str), (u64, u64)> = HashMap::new();
    for connection in &history.connections {
        let counts = requested.entry((&connection.client_id, &connection.peer)).or_default();
        counts.0 += u64::from(connection.granted_at.is_some());
        counts.1 += 1;
    }
    for (key, (granted, attempts)) in requested {
        let logged_count = logged.get(&key).copied().unwrap_or_default();
        let (client, peer) = key;
        verdict.expect((granted..=attempts).contains(&logged_count), || {
            format!(
                "{client} from {peer} was granted {granted} of {attempts} connections, {logged_count} are in the log"
            )
        });
    }
}

/// Checks that each filter has at least one subscribe event per successful SUBACK, and at most one per request.
fn check_subscriptions(history: &RunHistory, verdict: &mut Verdict) {
    let mut peers: BTreeMap<(&str, u64), &str> = BTreeMap::new();
    let mut logged: HashMap<(&str, &str, &str), u64> = HashMap::new();
    for event in &history.events {
        match event.kind {
            LoggedEventKind::Connected => {
                peers.insert((&event.client, event.epoch), &event.peer);
            }
            LoggedEventKind::Subscribed => {
                let peer = peers.get(&(event.client.as_str(), event.epoch)).copied().unwrap_or_default();
                *logged.entry((&event.client, peer, &event.topic)).or_default() += 1;
            }
            LoggedEventKind::Disconnected
            | LoggedEventKind::Unsubscribed
            | LoggedEventKind::Online
            | LoggedEventKind::Offline => {}
        }
    }
    // A later connection may reuse the address and subscribe to the same filter.
    let mut requested: HashMap<(&str, &str, &str), (u64, u64)> = HashMap::new();
    for ConnectionRecord { client_id, peer, subscribed, .. } in &history.connections {
        for (filter, granted) in subscribed {
            let counts = requested.entry((client_id, peer, filter)).or_default();
            counts.0 += u64::from(*granted);
            counts.1 += 1;
        }
    }
    for (key, (granted, attempts)) in requested {
        let logged_count = logged.get(&key).copied().unwrap_or_default();
        let (client, peer, filter) = key;
        verdict.expect((granted..=attempts).contains(&logged_count), || {
            format!(
                "{client} from {peer} was granted {filter} {granted} times of {attempts}, {logged_count} are in the log"
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{connection, event};
    use crate::history::LoggedEventKind::{Connected, Subscribed};

    fn violations(logs: &[&[(u64, u64)]]) -> u64 {
        let logs = logs.iter().map(|log| log.to_vec()).collect();
        check(&RunHistory { logs, ..RunHistory::default() }).violations
    }

    #[test]
    fn identical_gap_free_logs_pass() {
        assert_eq!(violations(&[&[(1, 7), (2, 8)], &[(1, 7), (2, 8)]]), 0);
    }

    #[test]
    fn gaps_duplicates_and_diverging_logs_are_violations() {
        assert_eq!(violations(&[&[(1, 7), (3, 8)]]), 1);
        assert_eq!(violations(&[&[(1, 7), (1, 7)]]), 1);
        assert_eq!(violations(&[&[(1, 7), (2, 8)], &[(1, 7), (2, 9)]]), 1);
        assert_eq!(violations(&[&[(1, 7), (2, 8)], &[(1, 7)]]), 1);
    }

    fn history() -> RunHistory {
        let filter = LoggedEvent { topic: "t".into(), ..event(2, Subscribed, "a", 1) };
        let mut subscriber = connection("a", 1, 2);
        subscriber.subscribed = vec![("t".into(), true)];
        RunHistory {
            events: vec![event(1, Connected, "a", 1), filter],
            connections: vec![subscriber],
            ..RunHistory::default()
        }
    }

    #[test]
    fn connection_and_subscription_logged_once_pass() {
        assert_eq!(check(&history()).violations, 0);
        let mut without_connack = history();
        without_connack.connections[0] =
            ConnectionRecord { granted_at: None, subscribed: Vec::new(), ..connection("a", 1, 2) };
        assert_eq!(check(&without_connack).violations, 0, "its CONNACK may have been lost");
    }

    #[test]
    fn missing_or_duplicate_event_is_a_violation() {
        let mut missing = history();
        missing.events.clear();
        assert_eq!(check(&missing).violations, 2);
        let mut twice = history();
        twice.events.extend(history().events);
        assert_eq!(check(&twice).violations, 2);
    }
}
