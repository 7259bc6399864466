//! Checks the history of a rolling restart, and prints its report.

use std::time::Duration;

use rollcall_harness::statistics::percentile;

use crate::check::p9_rolling_restart::{CLOSE_DETECTION_DELAY, GO_AWAY_CODES, LoggedReasons, disconnect_reasons};
use crate::check::{self, Verdict, fail_on_violations};
use crate::history::{ConnectionRecord, DrainRecord, ObservedEnd, RunHistory};
use crate::run::format_percentiles;

/// The clients that one drain disconnected, and how many of them got a `go_away` reason code and event.
#[derive(Debug, Default, PartialEq, Eq)]
struct DrainReport {
    v5_clients: usize,
    v5_notified: usize,
    v311_clients: usize,
    go_away_events: usize,
}

/// Prints the report of a rolling restart.
///
/// # Errors
/// Fails with all violations, including a 99th percentile of the reconnect times above `max_reconnect_secs`.
pub fn check_and_print(
    history: &RunHistory,
    reconnect_times: &[Duration],
    max_reconnect_secs: f64,
) -> anyhow::Result<()> {
    let mut violations = check_drains(history);
    let [p50, p99, max] = format_percentiles(reconnect_times);
    println!(
        "\nback after losing the connection, {} times: p50 {p50}, p99 {p99}, longest {max}",
        reconnect_times.len()
    );
    if percentile(reconnect_times, 0.99).is_none_or(|p99| p99.as_secs_f64() > max_reconnect_secs) {
        violations.push(format!("99 % of the clients must reconnect within {max_reconnect_secs} s"));
    }
    if let Some(durable) = &history.durable {
        let audit = check::p4_majority_of_disks::audit_deliveries(durable);
        println!(
            "queues: {} acknowledged, {} deliveries owed, {} came, {} lost",
            audit.acknowledged, audit.expected, audit.delivered, audit.lost.count
        );
    }
    let logs = history.logs.len();
    println!("events: {}, at {logs} nodes\n", history.events.len());
    println!("{:<28} {:>10} {:>13}", "promises", "checked", "violations");
    for Verdict { promise, checked, violations: count, examples, .. } in verdicts(history) {
        println!("{promise:<28} {checked:>10} {count:>13}");
        if count > 0 {
            violations.push(format!("{promise}: {}", examples.join("; ")));
        }
    }
    fail_on_violations(&violations)
}

/// Runs the checkers of the promises that this command exercises.
fn verdicts(history: &RunHistory) -> Vec<Verdict> {
    vec![
        check::p1_one_owner::check(history),
        check::p4_majority_of_disks::check(history),
        check::p5_events_are_the_log::check(history),
        check::p8_nothing_acknowledged_is_lost::check(history),
        check::p9_rolling_restart::check(history),
    ]
}

fn check_drains(history: &RunHistory) -> Vec<String> {
    let reasons = disconnect_reasons(history);
    let mut violations = Vec::new();
    println!(
        "\n{:<10} {:>9} {:>9} {:>22} {:>14} {:>15}",
        "drained", "took s", "clients", "5.0 got go_away", "3.1.1 closed", "go_away events"
    );
    for drain in &history.drains {
        let report = summarize_drain(history, drain, &reasons);
        let all = report.v5_clients + report.v311_clients;
        let drain_secs = (drain.exited_at - drain.started_at).as_secs_f64();
        let notified = format!("{} of {}", report.v5_notified, report.v5_clients);
        println!(
            "{:<10} {drain_secs:>9.2} {all:>9} {notified:>22} {:>14} {:>15}",
            format!("node-{}", drain.node),
            report.v311_clients,
            report.go_away_events
        );
        if all == 0 || report.v5_notified != report.v5_clients || report.go_away_events != all {
            violations.push(format!("not all clients of node-{} were notified: {report:?}", drain.node));
        }
    }
    let others = history.connections.iter().filter(|connection| was_closed_without_drain(history, connection)).count();
    if others > 0 {
        violations.push(format!("{others} clients lost their connection without a drain"));
    }
    violations
}

fn summarize_drain(history: &RunHistory, drain: &DrainRecord, reasons: &LoggedReasons<'_>) -> DrainReport {
    let mut report = DrainReport::default();
    for connection in history.connections.iter().filter(|connection| was_closed_by(drain, connection)) {
        if connection.is_v5 {
            report.v5_clients += 1;
            report.v5_notified += usize::from(
                matches!(connection.end, ObservedEnd::BrokerDisconnect(code) if GO_AWAY_CODES.contains(&code)),
            );
        } else {
            report.v311_clients += 1;
        }
        let logged = reasons.get(&(connection.client_id.as_str(), connection.peer.as_str()));
        report.go_away_events += usize::from(logged.is_some_and(|logged| logged.contains(&"go_away")));
    }
    report
}

fn was_closed_by_broker(connection: &ConnectionRecord) -> bool {
    connection.granted_at.is_some()
        && matches!(connection.end, ObservedEnd::BrokerDisconnect(_) | ObservedEnd::BrokerClosed)
}

fn was_closed_by(drain: &DrainRecord, connection: &ConnectionRecord) -> bool {
    was_closed_by_broker(connection)
        && connection.node == drain.node
        && connection.ended_at >= drain.started_at
        && connection.ended_at <= drain.exited_at + CLOSE_DETECTION_DELAY
}

fn was_closed_without_drain(history: &RunHistory, connection: &ConnectionRecord) -> bool {
    was_closed_by_broker(connection) && !history.drains.iter().any(|drain| was_closed_by(drain, connection))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{connection, event, secs};
    use crate::history::{LoggedEvent, LoggedEventKind};

    fn history(ends: &[(bool, ObservedEnd, &str)]) -> RunHistory {
        let mut history = RunHistory {
            drains: vec![DrainRecord { node: 0, started_at: secs(10), exited_at: secs(12) }],
            ..RunHistory::default()
        };
        for (number, (is_v5, end, reason)) in ends.iter().enumerate() {
            let client = format!("device-{number}");
            let disconnect = event(number as u64 + 1, LoggedEventKind::Disconnected, &client, 1);
            history.events.push(LoggedEvent { reason: (*reason).into(), ..disconnect });
            history.connections.push(ConnectionRecord { is_v5: *is_v5, end: *end, ..connection(&client, 1, 11) });
        }
        history
    }

    fn report_for(ends: &[(bool, ObservedEnd, &str)]) -> DrainReport {
        let history = history(ends);
        summarize_drain(&history, &history.drains[0], &disconnect_reasons(&history))
    }

    #[test]
    fn missing_go_away_code_or_event_shows_in_the_report() {
        let all = report_for(&[
            (true, ObservedEnd::BrokerDisconnect(0x9C), "go_away"),
            (false, ObservedEnd::BrokerClosed, "go_away"),
        ]);
        assert_eq!(all, DrainReport { v5_clients: 1, v5_notified: 1, v311_clients: 1, go_away_events: 2 });
        let silent = report_for(&[(true, ObservedEnd::BrokerClosed, "server_internal_error")]);
        assert_eq!(silent, DrainReport { v5_clients: 1, ..DrainReport::default() });
    }

    #[test]
    fn client_disconnect_is_ignored_and_close_without_drain_is_detected() {
        assert_eq!(report_for(&[(true, ObservedEnd::ClientDisconnect, "normal")]), DrainReport::default());
        let mut history = history(&[(true, ObservedEnd::BrokerClosed, "tcp_closed")]);
        assert!(!was_closed_without_drain(&history, &history.connections[0]));
        history.drains[0].node = 1;
        assert!(was_closed_without_drain(&history, &history.connections[0]));
    }
}
