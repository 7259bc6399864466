//! Checks P9: a drain disconnects every client of the node with a `go_away` event, and with a matching reason code on
//! MQTT 5.0. No message acknowledged during the drain is lost.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::{
    ConnectionRecord, DrainRecord, DurableHistory, LoggedEvent, LoggedEventKind, ObservedEnd, RunHistory, RunTime,
};

/// The DISCONNECT reason codes of a drain: Server shutting down, and Use another server.
pub const GO_AWAY_CODES: [u8; 2] = [0x8B, 0x9C];
/// The other DISCONNECT reason codes that may coincide with a drain: Session taken over, and Not authorized.
const OTHER_ALLOWED_CODES: [u8; 2] = [0x8E, 0x87];
/// How long after a node's exit a client may notice that its connection is closed.
pub const CLOSE_DETECTION_DELAY: Duration = Duration::from_secs(1);
/// How long after a drain the other nodes may still be taking over its sessions and leaderships.
const HANDOFF_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Checks the connections that each drain closed, and the messages acknowledged meanwhile.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P9 rolling restart");
    let reasons = disconnect_reasons(history);
    for drain in &history.drains {
        for connection in history.connections.iter().filter(|connection| was_closed_by(drain, connection)) {
            let client = &connection.client_id;
            let peer = &connection.peer;
            let node = drain.node;
            let was_notified = match connection.end {
                ObservedEnd::BrokerDisconnect(code) => {
                    GO_AWAY_CODES.contains(&code) || OTHER_ALLOWED_CODES.contains(&code)
                }
                ObservedEnd::BrokerClosed => !connection.is_v5,
                ObservedEnd::ClientDisconnect | ObservedEnd::ClientClosed => continue,
            };
            verdict.expect(was_notified, || {
                format!(
                    "{client} from {peer} at node-{node} got no go_away code at {:.1?}, but ended with {:?}",
                    connection.ended_at, connection.end
                )
            });
            if connection.superseded_at.is_none()
                && matches!(connection.end, ObservedEnd::BrokerDisconnect(code) if GO_AWAY_CODES.contains(&code))
            {
                let logged = reasons.get(&(client.as_str(), peer.as_str()));
                let drained = logged.is_some_and(|reasons| reasons.contains(&"go_away"));
                verdict.expect(drained || was_taken_over_by_abandoned_attempt(history, connection), || {
                    format!(
                        "{client} from {peer} got a go_away code at {:.1?}, but its logged reasons are {logged:?}",
                        connection.ended_at
                    )
                });
            }
        }
    }
    if let Some(durable) = &history.durable {
        check_no_messages_lost(durable, &history.drains, &mut verdict);
    }
    verdict
}

/// Returns whether `connection` was taken over by an earlier attempt of the same client, which the client had abandoned
/// but whose claim was committed late.
fn was_taken_over_by_abandoned_attempt(history: &RunHistory, connection: &ConnectionRecord) -> bool {
    let of_client = || history.events.iter().filter(|event| event.client == connection.client_id);
    let takeover = |event: &&LoggedEvent| event.peer == connection.peer && event.reason == "takeovered";
    let Some(takeover) = of_client().find(takeover) else { return false };
    let successor =
        of_client().find(|event| event.kind == LoggedEventKind::Connected && event.epoch == takeover.epoch + 1);
    let was_abandoned =
        |peer: &str| history.connections.iter().any(|other| other.peer == peer && other.granted_at.is_none());
    successor.is_some_and(|successor| was_abandoned(&successor.peer))
}

/// The logged disconnect reasons, by client id and peer address.
pub type LoggedReasons<'a> = HashMap<(&'a str, &'a str), Vec<&'a str>>;

/// Collects the reasons of all disconnect events.
pub fn disconnect_reasons(history: &RunHistory) -> LoggedReasons<'_> {
    let mut reasons = LoggedReasons::new();
    for end in history.events.iter().filter(|event| event.kind == LoggedEventKind::Disconnected) {
        reasons.entry((&end.client, &end.peer)).or_default().push(&end.reason);
    }
    reasons
}

fn check_no_messages_lost(durable: &DurableHistory, drains: &[DrainRecord], verdict: &mut Verdict) {
    let is_during_drain = |at: RunTime| {
        drains.iter().any(|drain| (drain.started_at..=drain.exited_at + HANDOFF_GRACE_PERIOD).contains(&at))
    };
    for (subscriber, received) in durable.received.iter().enumerate() {
        let filter = durable.plan.filter(subscriber);
        for (stream, published) in durable.sent.streams.iter().filter(|(stream, _)| filter.matches(**stream)) {
            let arrived: HashSet<u32> = received.0.get(stream).into_iter().flatten().copied().collect();
            for (number, at) in (0..).zip(published) {
                let Some(at) = at.map(|at| durable.started_at + at).filter(|at| is_during_drain(*at)) else { continue };
                verdict.expect(arrived.contains(&number), || {
                    format!(
                        "{stream}: number {number}, acknowledged at {at:.1?}, did not reach subscriber {subscriber}"
                    )
                });
            }
        }
    }
}

fn was_closed_by(drain: &DrainRecord, connection: &ConnectionRecord) -> bool {
    let was_connected = connection.granted_at.is_some_and(|granted| granted < drain.started_at);
    connection.node == drain.node
        && was_connected
        && connection.ended_at >= drain.started_at
        && connection.ended_at <= drain.exited_at + CLOSE_DETECTION_DELAY
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{connection, event, secs};
    use crate::durable::check::{ReceivedMessages, SentMessages};
    use crate::durable::plan::{StreamId, StreamPlan};

    fn violations(is_v5: bool, end: ObservedEnd, reason: &str) -> u64 {
        let connections = vec![ConnectionRecord { is_v5, end, ..connection("a", 5, 11) }];
        let drains = vec![DrainRecord { node: 0, started_at: secs(10), exited_at: secs(12) }];
        let events = vec![LoggedEvent { reason: reason.into(), ..event(1, LoggedEventKind::Disconnected, "a", 1) }];
        check(&RunHistory { connections, drains, events, ..RunHistory::default() }).violations
    }

    #[test]
    fn notified_or_departed_clients_pass() {
        assert_eq!(violations(true, ObservedEnd::BrokerDisconnect(0x9C), "go_away"), 0);
        assert_eq!(violations(true, ObservedEnd::ClientDisconnect, "normal"), 0);
        assert_eq!(violations(true, ObservedEnd::BrokerDisconnect(0x8E), "takeovered"), 0);
        assert_eq!(violations(false, ObservedEnd::BrokerClosed, "go_away"), 0, "a 3.1.1 broker sends no DISCONNECT");
    }

    #[test]
    fn takeover_event_after_go_away_is_allowed_only_for_abandoned_attempt() {
        for (granted_at, expected_violations) in [(None, 0), (Some(secs(11)), 1)] {
            let drained = ConnectionRecord {
                node: 0,
                ended_at: secs(11),
                end: ObservedEnd::BrokerDisconnect(0x9C),
                ..connection("a", 1, 10)
            };
            let successor = ConnectionRecord {
                peer: "b".into(),
                granted_at,
                end: ObservedEnd::ClientDisconnect,
                ..connection("a", 1, 10)
            };
            let events = vec![
                LoggedEvent { reason: "takeovered".into(), ..event(1, LoggedEventKind::Disconnected, "a", 1) },
                LoggedEvent { peer: "b".into(), ..event(2, LoggedEventKind::Connected, "a", 2) },
            ];
            let drains = vec![DrainRecord { node: 0, started_at: secs(10), exited_at: secs(12) }];
            let history = RunHistory { connections: vec![drained, successor], drains, events, ..RunHistory::default() };
            assert_eq!(check(&history).violations, expected_violations);
        }
    }

    fn loss_violations(acknowledged: u64, arrived: &[u32]) -> u64 {
        let plan = StreamPlan { root: "d".into(), publishers: 1, topics: 1, subscribers: 1 };
        let stream = StreamId { publisher: 0, topic: 0, qos: 1 };
        let sent = SentMessages::new([(stream, vec![Some(secs(acknowledged))])].into());
        let received = vec![ReceivedMessages([(stream, arrived.to_vec())].into())];
        let drains = vec![DrainRecord { node: 0, started_at: secs(10), exited_at: secs(12) }];
        let durable = Some(DurableHistory { started_at: secs(2), plan, sent, received, unacknowledged: 0 });
        check(&RunHistory { durable, drains, ..RunHistory::default() }).violations
    }

    #[test]
    fn message_lost_during_restart_is_a_violation() {
        assert_eq!(loss_violations(9, &[0]), 0);
        assert_eq!(loss_violations(9, &[]), 1);
        assert_eq!(loss_violations(3, &[]), 0, "an earlier loss is reported by P4");
    }

    #[test]
    fn missing_go_away_code_or_event_is_a_violation() {
        assert_eq!(violations(true, ObservedEnd::BrokerClosed, "go_away"), 1);
        assert_eq!(violations(true, ObservedEnd::BrokerDisconnect(0x80), "go_away"), 1);
        assert_eq!(violations(true, ObservedEnd::BrokerDisconnect(0x9C), "server_internal_error"), 1);
    }
}
