//! Checks P2: the cluster never exceeds its connection limit, neither at any position of the log nor as observed by the
//! clients.

use std::collections::BTreeSet;

use crate::check::verdict::Verdict;
use crate::history::{ConnectionRecord, LoggedEventKind, RunHistory, RunTime};
use crate::run::schedule::FaultKind;

/// Checks the number of connections after every connect event, and the peak that the clients observed.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P2 exact limits");
    let mut online = BTreeSet::new();
    for event in history.events.iter().filter(|event| !event.is_of_sink()) {
        match event.kind {
            LoggedEventKind::Connected => {
                online.insert((&event.client, event.epoch));
                let connected = online.len() as u64;
                verdict.expect(connected <= history.connection_limit, || {
                    format!("{connected} connections where {} are allowed: {event:?}", history.connection_limit)
                });
            }
            LoggedEventKind::Disconnected => {
                online.remove(&(&event.client, event.epoch));
            }
            LoggedEventKind::Subscribed
            | LoggedEventKind::Unsubscribed
            | LoggedEventKind::Online
            | LoggedEventKind::Offline => {}
        }
    }
    check_client_view(history, &mut verdict);
    verdict
}

/// Checks the peak number of connections that were provably open, each from its CONNACK to its last successful ping.
///
/// Superseded connections hold no slot. Connections on a node that was paused for longer than its lease are left out
/// too, because the node may respond once before it closes them.
fn check_client_view(history: &RunHistory, verdict: &mut Verdict) {
    let holds_slot = |connection: &&ConnectionRecord| {
        connection.superseded_at.is_none()
            && !history.had_fault(connection.node, connection.requested_at, connection.ended_at, |fault| {
                fault == FaultKind::LongPause
            })
    };
    let mut changes: Vec<(RunTime, i64)> = Vec::new();
    for connection in history.connections.iter().filter(holds_slot) {
        if let Some(granted) = connection.granted_at.filter(|granted| *granted < connection.last_alive_at) {
            changes.extend([(granted, 1), (connection.last_alive_at, -1)]);
        }
    }
    // At equal times, disconnects sort before connects.
    changes.sort_unstable();
    let mut connected = 0;
    let mut peak = (0, RunTime::ZERO);
    for (at, change) in changes {
        connected += change;
        peak = peak.max((connected, at));
    }
    verdict.expect(peak.0 <= history.connection_limit as i64, || {
        format!("{} connections were provably open at {:.3?}, {} are allowed", peak.0, peak.1, history.connection_limit)
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{connection, event, fault_span, secs};
    use crate::history::LoggedEventKind::{Connected, Disconnected};

    #[test]
    fn one_connection_over_the_limit_is_a_violation() {
        let mut events = vec![
            event(1, Connected, "a", 1),
            event(2, Connected, "b", 1),
            event(3, Disconnected, "c", 0),
            event(4, Disconnected, "a", 1),
            event(5, Connected, "c", 1),
        ];
        let history =
            |events: &[_]| RunHistory { connection_limit: 2, events: events.to_vec(), ..RunHistory::default() };
        assert_eq!(check(&history(&events)).violations, 0);
        events.remove(3);
        assert_eq!(check(&history(&events)).violations, 1);
    }

    fn alive_between(client: &str, from: u64, to: u64) -> ConnectionRecord {
        ConnectionRecord { last_alive_at: secs(to), ..connection(client, from, to + 1) }
    }

    #[test]
    fn limit_violation_is_detected_from_client_records() {
        let connections = vec![alive_between("a", 1, 5), alive_between("b", 4, 8)];
        let mut history = RunHistory { connection_limit: 1, connections, ..RunHistory::default() };
        assert_eq!(check(&history).violations, 1);
        history.spans = vec![fault_span(FaultKind::LongPause, &[0], 2, 3)];
        assert_eq!(check(&history).violations, 0);
        history.spans.clear();
        history.connections[1] = alive_between("b", 5, 8);
        assert_eq!(check(&history).violations, 0);
    }
}
