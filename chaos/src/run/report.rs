//! Renders the report of the `run` command, and checks that the run did enough to be meaningful.

use std::fmt::Write;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::ValueEnum;
use rollcall_harness::statistics::percentile;

use crate::check::Verdict;
use crate::check::p4_majority_of_disks::audit_deliveries;
use crate::check::p10_revocation::disconnect_latencies;
use crate::history::{OperationKind, RunHistory};
use crate::run::recovery::{format_percentiles, measure_recovery};
use crate::run::schedule::FaultKind;

const OPERATION_LABELS: [(OperationKind, &str); 5] = [
    (OperationKind::Connect, "connect"),
    (OperationKind::Subscribe, "subscribe"),
    (OperationKind::Publish, "publish to clean sessions"),
    (OperationKind::Retain, "publish retained"),
    (OperationKind::Queue, "publish to queues"),
];
/// A run with fewer acknowledged operations per second proves nothing.
const MIN_OPERATIONS_PER_SECOND: f64 = 10.0;

/// Renders the tables of operations, deliveries, faults and promises.
pub fn render(history: &RunHistory, verdicts: &[Verdict]) -> String {
    let mut text = String::new();
    // Writing into memory cannot fail.
    let _ = write_operations(&mut text, history);
    let _ = write_deliveries(&mut text, history);
    let _ = write_faults(&mut text, history);
    let _ = write_promises(&mut text, verdicts);
    text
}

fn write_operations(text: &mut String, history: &RunHistory) -> std::fmt::Result {
    writeln!(text, "\n{:<28} {:>10} {:>13} {:>9} {:>9}", "operations", "tried", "acknowledged", "p50 ms", "p99 ms")?;
    for (kind, name) in OPERATION_LABELS {
        let of_kind = || history.operations.iter().filter(|operation| operation.kind == kind);
        let latencies: Vec<Duration> = of_kind().filter_map(|operation| operation.latency).collect();
        let tried = match (&history.durable, kind) {
            (Some(durable), OperationKind::Queue) => durable.sent.streams.values().map(Vec::len).sum(),
            _ => of_kind().count(),
        };
        let [p50, p99] = [0.5, 0.99].map(|quantile| format_milliseconds(percentile(&latencies, quantile)));
        writeln!(text, "{name:<28} {tried:>10} {:>13} {p50:>9} {p99:>9}", latencies.len())?;
    }
    Ok(())
}

fn write_deliveries(text: &mut String, history: &RunHistory) -> std::fmt::Result {
    if let Some(durable) = &history.durable {
        let audit = audit_deliveries(durable);
        writeln!(text, "\n{:<28} {:>10} {:>13} {:>9} {:>9}", "queues", "owed", "came", "lost", "twice")?;
        let expected = audit.expected;
        let delivered = audit.delivered;
        let lost = audit.lost.count;
        let duplicates = audit.duplicates;
        writeln!(text, "{:<28} {expected:>10} {delivered:>13} {lost:>9} {duplicates:>9}", "at QoS 1 and 2")?;
        writeln!(text, "{:<28} {:>10} {:>13} {:>9} {:>9}", "at QoS 2 alone", "", "", "", audit.repeated.count)?;
    }
    let wills = history.wills.len();
    let delivered = history.will_arrivals.len();
    let events = history.events.len();
    let refused = history.refused_by_limit;
    writeln!(
        text,
        "\n{wills} wills, {delivered} came; {events} events; {refused} refused by the limit of {}; {} times full disks",
        history.connection_limit, history.disk_full_count
    )?;
    let changes = history.revocations.len();
    writeln!(text, "{changes} access changes; time from their acknowledgement to the disconnect:")?;
    for (name, latencies) in ["in touch with the leader", "elsewhere"].iter().zip(disconnect_latencies(history)) {
        let [p50, p99, max] = format_percentiles(&latencies);
        writeln!(text, "  {name}: {}, p50 {p50}, p99 {p99}, longest {max}", latencies.len())?;
    }
    Ok(())
}

/// Writes the recovery times by kind of fault: from its start for the unaffected nodes, and from its end for all nodes.
fn write_faults(text: &mut String, history: &RunHistory) -> std::fmt::Result {
    writeln!(text, "\n{:<28} {:>10} {:>23} {:>23}", "", "", "the others go on, s", "all recover, s")?;
    write!(text, "{:<28} {:>10}", "faults", "times")?;
    writeln!(text, " {:>7} {:>7} {:>7} {:>7} {:>7} {:>7}", "p50", "p99", "longest", "p50", "p99", "longest")?;
    let row = |text: &mut String, name: &str, kind: Option<FaultKind>| {
        let spans = || history.spans.iter().filter(|span| kind.is_none_or(|kind| span.fault == kind));
        let recovery = measure_recovery(history, spans(), history.logs.len());
        write!(text, "{name:<28} {:>10}", spans().count())?;
        for times in [recovery.unaffected_nodes, recovery.all_nodes] {
            let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| format_seconds(percentile(&times, quantile)));
            write!(text, " {p50:>7} {p99:>7} {max:>7}")?;
        }
        writeln!(text)
    };
    for kind in FaultKind::value_variants() {
        if history.spans.iter().any(|span| span.fault == *kind) {
            row(text, kind.name(), Some(*kind))?;
        }
    }
    row(text, "all", None)
}

fn write_promises(text: &mut String, verdicts: &[Verdict]) -> std::fmt::Result {
    writeln!(text, "\n{:<28} {:>10} {:>13}", "promises", "checked", "violations")?;
    for Verdict { promise, checked, violations, .. } in verdicts {
        let note = if *checked == 0 && *violations == 0 { "  nothing to check in this run" } else { "" };
        writeln!(text, "{promise:<28} {checked:>10} {violations:>13}{note}")?;
    }
    for verdict in verdicts.iter().filter(|verdict| !verdict.notes.is_empty()) {
        writeln!(text, "\n{}:\n  {}", verdict.promise, verdict.notes.join("\n  "))?;
    }
    Ok(())
}

/// Checks that the run had faults and enough acknowledged operations.
///
/// # Errors
/// Fails if too little happened to prove anything.
pub fn ensure_enough_activity(history: &RunHistory, time: Duration) -> anyhow::Result<()> {
    let operations = history.operations.iter().filter(|operation| operation.latency.is_some()).count();
    let group_publishes: usize = history.shared_groups.iter().map(|group| group.acknowledged.len()).sum();
    let acknowledged = operations + group_publishes;
    if (acknowledged as f64) < MIN_OPERATIONS_PER_SECOND * time.as_secs_f64() {
        bail!("only {acknowledged} operations were acknowledged, too few for a meaningful run");
    }
    if history.spans.is_empty() { Err(anyhow!("no fault was injected")) } else { Ok(()) }
}

/// Checks that the workload of persistent sessions made enough progress.
///
/// # Errors
/// Fails if fewer than `min` of its messages were acknowledged.
pub fn ensure_enough_acknowledged(history: &RunHistory, min: u64) -> anyhow::Result<()> {
    let published = history.durable.iter().flat_map(|durable| durable.sent.streams.values());
    let acknowledged = published.flatten().flatten().count() as u64;
    if acknowledged < min {
        bail!("only {acknowledged} messages were acknowledged; a meaningful run needs {min}");
    }
    Ok(())
}

fn format_milliseconds(time: Option<Duration>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format!("{:.1}", time.as_secs_f64() * 1000.0))
}

fn format_seconds(time: Option<Duration>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format!("{:.2}", time.as_secs_f64()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};
    use crate::durable::check::SentMessages;
    use crate::durable::plan::{StreamId, StreamPlan};
    use crate::history::{DurableHistory, OperationRecord};

    #[test]
    fn report_lists_operations_faults_and_promises() {
        let operations =
            vec![OperationRecord { kind: OperationKind::Connect, ended_at: secs(1), latency: Some(secs(1)) }];
        let spans = vec![fault_span(FaultKind::Kill, &[0], 1, 2), fault_span(FaultKind::Kill, &[1], 3, 4)];
        let history = RunHistory { operations, spans, ..RunHistory::default() };
        let mut verdict = Verdict::new("P1 one owner");
        verdict.expect(false, || "wrong".into());
        let text = render(&history, &[verdict, Verdict::new("P2 exact limits")]);
        assert!(text.contains("connect                               1             1    1000.0    1000.0"), "{text}");
        assert!(text.contains("kill -9                               2       -"), "{text}");
        assert!(text.contains("P1 one owner                          1             1\n"));
        assert!(text.contains("nothing to check"));
    }

    #[test]
    fn only_acknowledged_messages_count_towards_the_minimum() {
        let plan = StreamPlan { root: "d".into(), publishers: 1, topics: 1, subscribers: 1 };
        let sent = SentMessages::new(
            [(StreamId { publisher: 0, topic: 0, qos: 1 }, vec![Some(secs(1)), None, Some(secs(2))])].into(),
        );
        let durable = Some(DurableHistory { started_at: secs(0), plan, sent, received: Vec::new(), unacknowledged: 0 });
        let history = RunHistory { durable, ..RunHistory::default() };
        assert!(ensure_enough_acknowledged(&history, 2).is_ok());
        assert!(ensure_enough_acknowledged(&history, 3).is_err());
    }

    #[test]
    fn run_without_operations_or_faults_fails() {
        let mut history = RunHistory { spans: vec![fault_span(FaultKind::Kill, &[0], 1, 2)], ..RunHistory::default() };
        assert!(ensure_enough_activity(&history, secs(1)).is_err());
        let operation = OperationRecord { kind: OperationKind::Connect, ended_at: secs(1), latency: Some(secs(1)) };
        history.operations = vec![operation; 10];
        assert!(ensure_enough_activity(&history, secs(1)).is_ok());
        history.spans.clear();
        assert!(ensure_enough_activity(&history, secs(1)).is_err());
    }
}
