//! Checks P1: a client id has at most one owner at every position of the log, and an old connection cannot change the
//! session once the new one has its CONNACK.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::{LoggedEvent, LoggedEventKind, RunHistory, TimeLimit};

/// How long a connection may stay open after a takeover, excluding time under faults of its node or the new one.
const MAX_CLOSE_DELAY: TimeLimit = TimeLimit { simulated: Duration::from_millis(100), real: Duration::from_secs(5) };

/// Checks the event log, and what superseded connections were still able to do.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P1 one owner");
    check_event_log(&history.events, &mut verdict);
    let granted =
        history.connections.iter().filter_map(|new| Some(((new.client_id.as_str(), new.granted_at?), new.node)));
    let granting_nodes: BTreeMap<_, _> = granted.collect();
    for old in &history.connections {
        let Some(superseded_at) = old.superseded_at else { continue };
        let client = &old.client_id;
        let peer = &old.peer;
        let node = old.node;
        if let Some((sent, granted)) = old.late_subscribe {
            verdict.expect(!granted, || {
                format!(
                    "{client} from {peer} at node-{node} was superseded at {superseded_at:.1?}, subscribed at {sent:.1?} and \
                     was granted it"
                )
            });
        }
        let new_node = granting_nodes.get(&(client.as_str(), superseded_at)).copied().unwrap_or(node);
        let deadline =
            history.deadline_on_nodes(&[node, new_node], superseded_at, history.time_allowed(MAX_CLOSE_DELAY));
        verdict.expect(old.ended_at <= deadline, || {
            format!(
                "{client} from {peer} at node-{node} was superseded at {superseded_at:.1?} and open until {:.1?}",
                old.ended_at
            )
        });
    }
    verdict
}

/// Checks that each client's connect and disconnect events alternate and share an epoch, that epochs rise (by exactly
/// one at a takeover), and that no client is left connected.
fn check_event_log(events: &[LoggedEvent], verdict: &mut Verdict) {
    let mut open: BTreeMap<&str, u64> = BTreeMap::new();
    // The epoch of the last connection, and whether it was taken over.
    let mut last: BTreeMap<&str, (u64, bool)> = BTreeMap::new();
    for event in events {
        let client = event.client.as_str();
        match event.kind {
            LoggedEventKind::Connected => {
                let has_two_owners = open.insert(client, event.epoch).is_some();
                verdict.expect(!has_two_owners, || format!("two simultaneous owners: {event:?}"));
                let (previous_epoch, taken_over) = last.insert(client, (event.epoch, false)).unwrap_or_default();
                let follows = event.epoch > previous_epoch && (!taken_over || event.epoch == previous_epoch + 1);
                verdict.expect(follows, || format!("the epoch does not follow {previous_epoch}: {event:?}"));
            }
            // A refused connection never owned the session.
            LoggedEventKind::Disconnected if event.epoch == 0 => {}
            LoggedEventKind::Disconnected => {
                let open_epoch = open.remove(client);
                verdict.expect(open_epoch == Some(event.epoch), || {
                    format!("disconnect without a matching connect: {event:?}")
                });
                if let Some((_, taken_over)) = last.get_mut(client) {
                    *taken_over = event.reason == "takeovered";
                }
            }
            LoggedEventKind::Online | LoggedEventKind::Offline => {}
            LoggedEventKind::Subscribed | LoggedEventKind::Unsubscribed => {
                let owned = open.get(client) == Some(&event.epoch);
                verdict.expect(owned, || format!("a change by a connection that does not own the session: {event:?}"));
            }
        }
    }
    for event in events.iter().filter(|event| event.is_of_sink()) {
        open.remove(event.client.as_str());
    }
    verdict.add_violations(open.len() as u64, || format!("connect without a disconnect: {open:?}"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{connection, event, fault_span, secs};
    use crate::history::LoggedEventKind::{Connected, Disconnected, Subscribed};
    use crate::run::schedule::FaultKind;

    fn violations(events: Vec<LoggedEvent>) -> u64 {
        check(&RunHistory { events, ..RunHistory::default() }).violations
    }

    #[test]
    fn valid_history_passes() {
        let events = vec![
            event(1, Connected, "a", 5),
            event(2, Subscribed, "a", 5),
            event(3, Disconnected, "a", 5),
            event(4, Disconnected, "a", 0),
            event(5, Connected, "a", 6),
            event(6, Disconnected, "a", 6),
        ];
        let verdict = check(&RunHistory { events, ..RunHistory::default() });
        assert_eq!((verdict.violations, verdict.checked), (0, 7));
    }

    #[test]
    fn two_owners_bad_epochs_and_unpaired_events_are_violations() {
        let on = Connected;
        let off = Disconnected;
        assert_eq!(violations(vec![event(1, on, "a", 5), event(2, on, "a", 6), event(3, off, "a", 6)]), 1);
        let [first, second] = [event(1, on, "a", 5), event(2, off, "a", 5)];
        let repeated_epoch = vec![first.clone(), second.clone(), event(3, on, "a", 5), event(4, off, "a", 5)];
        assert_eq!(violations(repeated_epoch), 1);
        let takeover = LoggedEvent { reason: "takeovered".into(), ..second };
        assert_eq!(violations(vec![first.clone(), takeover, event(3, on, "a", 7), event(4, off, "a", 7)]), 1);
        assert_eq!(violations(vec![event(1, off, "a", 5)]), 1);
        assert_eq!(violations(vec![first]), 1, "no disconnect");
    }

    #[test]
    fn subscribe_event_of_superseded_connection_is_a_violation() {
        let takeover = LoggedEvent { reason: "takeovered".into(), ..event(2, Disconnected, "a", 5) };
        let events = vec![
            event(1, Connected, "a", 5),
            takeover,
            event(3, Connected, "a", 6),
            event(4, Subscribed, "a", 5),
            event(5, Disconnected, "a", 6),
        ];
        assert_eq!(violations(events), 1);
    }

    #[test]
    fn subscribe_granted_after_takeover_is_a_violation() {
        let refused = RunHistory {
            connections: vec![crate::history::ConnectionRecord {
                superseded_at: Some(secs(10)),
                late_subscribe: Some((secs(10), false)),
                ..connection("a", 5, 11)
            }],
            ..RunHistory::default()
        };
        assert_eq!(check(&refused).violations, 0);
        let mut granted = refused;
        granted.connections[0].late_subscribe = Some((secs(10), true));
        assert_eq!(check(&granted).violations, 1);
    }

    #[test]
    fn superseded_connection_left_open_is_a_violation_unless_partitioned() {
        let mut history = RunHistory {
            connections: vec![crate::history::ConnectionRecord {
                superseded_at: Some(secs(10)),
                ..connection("a", 5, 17)
            }],
            ..RunHistory::default()
        };
        assert_eq!(check(&history).violations, 1);
        history.spans = vec![fault_span(FaultKind::Partition, &[0], 8, 14)];
        assert_eq!(check(&history).violations, 0);
        history.spans[0].nodes = vec![1];
        assert_eq!(check(&history).violations, 1, "the fault of an uninvolved node excuses nothing");
        history.connections.push(crate::history::ConnectionRecord { node: 1, ..connection("a", 10, 20) });
        assert_eq!(check(&history).violations, 0);
    }
}
