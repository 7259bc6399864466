//! Checks P11: the last write wins.
//!
//! - A connection's end is decided before the client's next CONNACK.
//! - An older connection attempt never displaces a newer one.
//! - An older value never follows a newer one.
//! - On every node, the retained value is the one that subscribers received last.
//! - The retained outputs of a rule end equal to its inputs.
//! - A rejected change never takes effect.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use crate::check::p9_rolling_restart::disconnect_reasons;
use crate::check::verdict::Verdict;
use crate::history::{
    ConnectionRecord, GracefulDisconnect, LoggedEventKind, RunHistory, RunTime, TimeLimit, ValueComparison,
};
use crate::run::schedule::FaultKind;

/// How long an acknowledged value may take to reach every subscriber, excluding time under faults.
const MAX_PROPAGATION_DELAY: TimeLimit =
    TimeLimit { simulated: Duration::from_millis(1000), real: Duration::from_secs(5) };
/// How much later than another a CONNECT must be sent to count as newer.
const MIN_ATTEMPT_GAP: TimeLimit = TimeLimit { simulated: Duration::from_millis(100), real: Duration::from_secs(5) };
/// What a fault adds to that. The nodes' estimates of log time are only as exact as a commit is fast.
const ATTEMPT_GAP_UNDER_FAULTS: Duration = Duration::from_secs(3);
/// Limits the examples of each sub-check, so that one kind of violation does not crowd out the others.
const MAX_EXAMPLES_PER_CHECK: usize = 3;

/// Runs all sub-checks of P11 and merges their results.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P11 ordered reconnects");
    for sub_check in [
        check_disconnect_reasons,
        check_wills_withdrawn,
        check_sessions_ended,
        check_takeover_order,
        check_value_order,
        check_final_values,
        check_rule_outputs,
        check_rejected_limits,
    ] {
        let mut partial = Verdict::new(verdict.promise);
        sub_check(history, &mut partial);
        partial.examples.truncate(MAX_EXAMPLES_PER_CHECK);
        verdict.checked += partial.checked;
        verdict.violations += partial.violations;
        verdict.examples.append(&mut partial.examples);
    }
    verdict
}

fn check_rule_outputs(history: &RunHistory, verdict: &mut Verdict) {
    for (topic, input, output) in history.state_rule.pairs() {
        verdict.expect(input == output, || {
            format!("a rule has retained {output:?} for {topic}, whose state is {input:?}")
        });
    }
}

/// Returns the graceful disconnects that no fault could have hidden from the old or the new node.
fn undisturbed_disconnects(history: &RunHistory) -> impl Iterator<Item = &GracefulDisconnect> {
    let had_fault = |disconnect: &GracefulDisconnect, node| {
        history.had_fault(
            node,
            disconnect.disconnected_at,
            disconnect.reconnected_at,
            FaultKind::may_lose_client_packets,
        )
    };
    history.graceful_disconnects.iter().filter(move |disconnect| {
        !had_fault(disconnect, disconnect.node) && !had_fault(disconnect, disconnect.next_node)
    })
}

fn describe(GracefulDisconnect { client_id, peer, node, disconnected_at, .. }: &GracefulDisconnect) -> String {
    format!("{client_id} from {peer} sent DISCONNECT to node-{node} at {disconnected_at:.2?}")
}

/// Checks that a DISCONNECT is logged as `normal`, however soon the client reconnects.
fn check_disconnect_reasons(history: &RunHistory, verdict: &mut Verdict) {
    let reasons = disconnect_reasons(history);
    for disconnect in undisturbed_disconnects(history) {
        let logged = reasons.get(&(disconnect.client_id.as_str(), disconnect.peer.as_str()));
        // A client may reuse an address, so it can have several reasons.
        let is_normal = logged.is_some_and(|reasons| reasons.contains(&"normal"));
        verdict.expect(is_normal, || format!("{}, but its logged reasons are {logged:?}", describe(disconnect)));
    }
}

/// Checks that no will is delivered after its client has sent DISCONNECT.
fn check_wills_withdrawn(history: &RunHistory, verdict: &mut Verdict) {
    let seen: HashSet<(&str, &str)> =
        history.arrivals.iter().map(|arrival| (&*arrival.topic, &*arrival.text)).collect();
    for disconnect in undisturbed_disconnects(history) {
        let was_published = seen.contains(&(&*disconnect.topic, &*disconnect.will));
        verdict.expect(!was_published, || {
            format!("{}, but its will «{}» was delivered", describe(disconnect), disconnect.will)
        });
    }
}

/// Checks that a session with an expiry of 0 is gone when its client reconnects.
fn check_sessions_ended(history: &RunHistory, verdict: &mut Verdict) {
    for disconnect in undisturbed_disconnects(history) {
        verdict.expect(!disconnect.session_survived, || {
            format!("{} with expiry 0, but its session survived", describe(disconnect))
        });
    }
}

/// Checks that no connection is taken over by one whose CONNECT was sent before its own.
fn check_takeover_order(history: &RunHistory, verdict: &mut Verdict) {
    // A long run reuses addresses, and such attempts are left out.
    let mut attempts: HashMap<(&str, &str), Option<&ConnectionRecord>> = HashMap::new();
    for record in &history.connections {
        attempts.entry((&record.client_id, &record.peer)).and_modify(|known| *known = None).or_insert(Some(record));
    }
    let mut taken_over: HashMap<&str, &ConnectionRecord> = HashMap::new();
    for event in &history.events {
        let attempt = attempts.get(&(&*event.client, &*event.peer)).copied().flatten();
        if event.reason == "takeovered" {
            taken_over.extend(attempt.map(|attempt| (&*event.client, attempt)));
        } else if event.kind == LoggedEventKind::Connected
            && let Some((loser, winner)) = taken_over.remove(&*event.client).zip(attempt)
        {
            let mut gap = history.time_allowed(MIN_ATTEMPT_GAP);
            if history.had_any_fault(winner.requested_at, loser.ended_at) {
                gap += ATTEMPT_GAP_UNDER_FAULTS;
            }
            verdict.expect(loser.requested_at < winner.requested_at + gap, || {
                format!(
                    "{}: the CONNECT of {:.2?} at node-{} displaced the newer one of {:.2?} at node-{}",
                    event.client, winner.requested_at, winner.node, loser.requested_at, loser.node
                )
            });
        }
    }
}

/// Checks that no subscriber receives a value after another one that was sent when the first had already settled.
fn check_value_order(history: &RunHistory, verdict: &mut Verdict) {
    let values: HashMap<(&str, &str), (RunTime, Option<RunTime>)> =
        history.values.iter().map(|value| ((&*value.topic, &*value.text), (value.sent_at, value.settled_at))).collect();
    let mut newest: HashMap<(usize, &str), (RunTime, &str)> = HashMap::new();
    for arrival in &history.arrivals {
        let Some(&(sent, settled)) = values.get(&(&*arrival.topic, &*arrival.text)) else {
            verdict
                .expect(false, || format!("{}: «{}» was delivered but never published", arrival.topic, arrival.text));
            continue;
        };
        let topic = &arrival.topic;
        let text = &arrival.text;
        let node = arrival.node;
        let at = arrival.at;
        let newest = newest.entry((node, topic)).or_insert((sent, text));
        verdict.expect(settled.is_none_or(|settled| settled >= newest.0), || {
            format!("{topic}: «{text}» arrived at node-{node} at {at:.2?}, after the newer «{}»", newest.1)
        });
        *newest = (*newest).max((sent, text));
    }
}

/// Checks that all nodes end up with the same retained value and the same last delivered value.
fn check_final_values(history: &RunHistory, verdict: &mut Verdict) {
    for comparison in &history.comparisons {
        let ValueComparison { topic, expected, from, to, retained, received } = comparison;
        let last = expected.as_ref().or_else(|| retained.iter().find_map(|(_, value)| value.as_ref()));
        let differ = |values: &[(usize, Option<String>)]| values.iter().any(|(_, value)| value.as_ref() != last);
        let describe = |label: &str, values: &[(usize, Option<String>)]| {
            let actual =
                values.iter().map(|(node, value)| format!("{} at node-{node}", value.as_deref().unwrap_or("nothing")));
            let expected_text = expected.as_ref().or(last).map_or("some value", String::as_str);
            let actual = actual.collect::<Vec<_>>().join(", ");
            format!(
                "{topic}: acknowledged at {from:.2?}, no writes until {to:.2?}: expected «{expected_text}», but {label} {actual}"
            )
        };
        verdict.expect(!differ(retained), || describe("the retained value is", retained));
        // A fault may have delayed the delivery to the subscribers, so a difference only counts after the deadline.
        if !differ(received)
            || *to >= history.deadline_excluding_faults(*from, history.time_allowed(MAX_PROPAGATION_DELAY))
        {
            verdict.expect(!differ(received), || describe("the last received value is", received));
        }
    }
}

fn check_rejected_limits(history: &RunHistory, verdict: &mut Verdict) {
    for rejection in &history.rejected_limit_changes {
        let seen = history.limits_seen.get(&rejection.limit);
        verdict.expect(seen.is_none(), || {
            format!(
                "node-{} rejected the limit {} at {:.2?}, but it took effect (time, node): {seen:.2?}",
                rejection.node, rejection.limit, rejection.responded_at
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{connection, event, fault_span, secs};
    use crate::history::{LoggedEvent, RejectedLimitChange, RetainedValue, ValueArrival};

    /// Counts the violations for one graceful disconnect, given its logged reason and what became of its will and
    /// session.
    fn disconnect_violations(
        reason: &str,
        will_published: bool,
        session_survived: bool,
        fault: Option<FaultKind>,
    ) -> u64 {
        let client_id = "a".to_owned();
        let peer = "a".to_owned();
        let topic = "t".to_owned();
        let will = "offline 1".to_owned();
        let values = vec![value("offline 1", 5, Some(11))];
        let arrivals = if will_published { vec![arrival(0, "offline 1", 11)] } else { Vec::new() };
        let graceful_disconnects = vec![GracefulDisconnect {
            client_id,
            peer,
            node: 0,
            disconnected_at: secs(10),
            next_node: 1,
            reconnected_at: secs(11),
            topic,
            will,
            session_survived,
        }];
        let events = vec![LoggedEvent { reason: reason.into(), ..event(1, LoggedEventKind::Disconnected, "a", 1) }];
        let spans = fault.map(|fault| fault_span(fault, &[0], 9, 12)).into_iter().collect();
        check(&RunHistory { graceful_disconnects, values, arrivals, events, spans, ..RunHistory::default() }).violations
    }

    fn value(text: &str, sent: u64, settled: Option<u64>) -> RetainedValue {
        RetainedValue { topic: "t".into(), text: text.into(), sent_at: secs(sent), settled_at: settled.map(secs) }
    }

    fn arrival(node: usize, text: &str, at: u64) -> ValueArrival {
        ValueArrival { node, topic: "t".into(), text: text.into(), at: secs(at) }
    }

    #[test]
    fn takeover_by_older_attempt_is_a_violation() {
        let violations = |winner_requested| {
            let winner = ConnectionRecord { peer: "other".into(), ..connection("a", winner_requested, 40) };
            let events = vec![
                LoggedEvent { reason: "takeovered".into(), ..event(2, LoggedEventKind::Disconnected, "a", 1) },
                LoggedEvent { peer: "other".into(), ..event(3, LoggedEventKind::Connected, "a", 2) },
            ];
            let connections = vec![connection("a", 20, 30), winner];
            check(&RunHistory { connections, events, ..RunHistory::default() }).violations
        };
        assert_eq!((violations(10), violations(29)), (1, 0));
    }

    #[test]
    fn graceful_disconnect_treated_as_ungraceful_is_a_violation_despite_clock_jumps() {
        assert_eq!(disconnect_violations("normal", false, false, None), 0);
        assert_eq!(disconnect_violations("takeovered", false, false, None), 1);
        assert_eq!(disconnect_violations("normal", true, false, None), 1);
        assert_eq!(disconnect_violations("normal", false, true, None), 1);
        assert_eq!(disconnect_violations("tcp_closed", true, true, Some(FaultKind::ClockJump)), 3);
        assert_eq!(
            disconnect_violations("tcp_closed", true, false, Some(FaultKind::Kill)),
            0,
            "the DISCONNECT may have been lost"
        );
    }

    fn order_violations(arrivals: &[(usize, &str)]) -> u64 {
        let values = vec![value("online 1", 1, Some(2)), value("offline 1", 3, Some(5)), value("online 2", 6, Some(7))];
        let arrivals = arrivals.iter().map(|(node, text)| arrival(*node, text, 8)).collect();
        check(&RunHistory { values, arrivals, ..RunHistory::default() }).violations
    }

    #[test]
    fn stale_will_after_newer_value_is_a_violation() {
        assert_eq!(order_violations(&[(0, "online 1"), (0, "offline 1"), (0, "online 2")]), 0);
        assert_eq!(order_violations(&[(0, "online 1"), (0, "online 2"), (0, "offline 1")]), 1);
        assert_eq!(order_violations(&[(0, "online 2"), (1, "offline 1")]), 0, "another node may be behind");
        assert_eq!(order_violations(&[(0, "online 3")]), 1, "nobody published it");
    }

    #[test]
    fn concurrent_values_may_arrive_in_any_order() {
        let values = vec![value("a", 1, Some(4)), value("b", 2, Some(3)), value("unacknowledged", 0, None)];
        let arrivals = ["b", "a", "b", "unacknowledged"].map(|text| arrival(0, text, 5)).to_vec();
        assert_eq!(check(&RunHistory { values, arrivals, ..RunHistory::default() }).violations, 0);
    }

    fn comparison_violations(expected: Option<&str>, retained: [&str; 2], received: [&str; 2], faulty: bool) -> u64 {
        let per_node = |values: [&str; 2]| (0..).zip(values.map(|value| Some(value.to_owned()))).collect();
        let topic = "t".to_owned();
        let expected = expected.map(str::to_owned);
        let retained = per_node(retained);
        let received = per_node(received);
        let comparisons = vec![ValueComparison { topic, expected, from: secs(10), to: secs(16), retained, received }];
        let spans = if faulty { vec![fault_span(FaultKind::Partition, &[1], 11, 15)] } else { Vec::new() };
        check(&RunHistory { comparisons, spans, ..RunHistory::default() }).violations
    }

    #[test]
    fn final_value_other_than_the_acknowledged_one_is_a_violation() {
        assert_eq!(comparison_violations(Some("2"), ["2", "2"], ["2", "2"], false), 0);
        assert_eq!(comparison_violations(Some("2"), ["2", "1"], ["2", "2"], false), 1);
        assert_eq!(comparison_violations(Some("2"), ["2", "2"], ["2", "1"], false), 1);
        assert_eq!(comparison_violations(Some("2"), ["2", "2"], ["2", "1"], true), 0, "the delivery may be delayed");
        assert_eq!(
            comparison_violations(Some("2"), ["2", "1"], ["2", "2"], true),
            1,
            "the retained value was already committed"
        );
        assert_eq!(comparison_violations(None, ["1", "1"], ["1", "1"], false), 0);
        assert_eq!(comparison_violations(None, ["1", "1"], ["1", "2"], false), 1);
        assert_eq!(comparison_violations(None, ["1", "2"], ["1", "1"], false), 1);
    }

    #[test]
    fn rejected_change_that_takes_effect_is_a_violation() {
        let violations_with = |limit| {
            let rejected_limit_changes = vec![RejectedLimitChange { node: 0, responded_at: secs(5), limit: 7 }];
            check(&RunHistory {
                rejected_limit_changes,
                limits_seen: [(limit, (secs(9), 1))].into(),
                ..RunHistory::default()
            })
            .violations
        };
        assert_eq!((violations_with(8), violations_with(7)), (0, 1));
    }
}
