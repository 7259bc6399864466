//! Checks P14: while a minority of the nodes has slow, hanging, failing, damaged or rolled-back disks, the clients of
//! the other nodes are delayed by a few seconds at most. While one node's links are faulty, they also stay connected.
//!
//! P4 and P8 check that nothing acknowledged is lost. A run fails if the faulty node neither repairs itself nor exits.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::{BystanderWait, FaultSpan, ProbeRecord, RunHistory, RunTime};
use crate::run::schedule::FaultKind;

/// How long the probes of a healthy node may fail in a row, and how long one of them may take.
const MAX_OUTAGE: Duration = Duration::from_secs(5);

/// How long a client may wait while another node's links are faulty: `cluster.node_timeout`, and 5 s.
const MAX_LINK_FAULT_WAIT: Duration = Duration::from_secs(15);

/// Checks the outages of the healthy nodes during every fault that must be contained.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P14 fault isolation");
    for finding in history.findings.iter().filter(|finding| finding.starts_with("P14")) {
        verdict.add_violations(1, || finding.clone());
    }
    let nodes: BTreeSet<usize> = history.probes.iter().map(|probe| probe.node).collect();
    // A slow disk and a fault of another node may together leave no healthy majority.
    let is_only_fault = |span: &FaultSpan| {
        let overlaps = |other: &&FaultSpan| other.started_at < span.healed_at && other.healed_at > span.started_at;
        history.spans.iter().filter(overlaps).count() <= 1
    };
    let is_contained = |span: &&FaultSpan| span.fault.must_be_contained() || span.fault.is_link_fault();
    for span in history.spans.iter().filter(is_contained).filter(|span| is_only_fault(span)) {
        let allowed_outage = if span.fault.is_link_fault() { MAX_LINK_FAULT_WAIT } else { MAX_OUTAGE };
        if span.fault.is_link_fault() {
            check_bystanders(history, span, &mut verdict);
        }
        for node in nodes.iter().filter(|node| !span.nodes.contains(node)) {
            let outage = max_outage(history, span, *node);
            verdict.expect(outage <= allowed_outage, || {
                let fault = span.fault.name();
                format!(
                    "{fault} of {:?} at {:.1?}: no client of node-{node} succeeded for {outage:.1?}",
                    span.nodes, span.started_at
                )
            });
        }
    }
    verdict
}

/// Checks that the clients of the healthy nodes stay connected during a link fault, and do not wait too long.
fn check_bystanders(history: &RunHistory, span: &FaultSpan, verdict: &mut Verdict) {
    let fault = format!("{} of {:?} at {:.1?}", span.fault.name(), span.nodes, span.started_at);
    let is_healthy = |node: usize| !span.nodes.contains(&node);
    let is_in_span = |(_, closed_at): &&(usize, RunTime)| (span.started_at..span.recovered_at).contains(closed_at);
    let closes: Vec<_> = history.bystander_closes.iter().filter(is_in_span).collect();
    for (node, closed_at) in closes.iter().filter(|(node, _)| is_healthy(*node)) {
        // Of two nodes that cannot reach each other, the one with fewer connections yields in the end. That can be either.
        let has_yielded = span.fault == FaultKind::CutFromLeader
            && *closed_at >= span.started_at + MAX_LINK_FAULT_WAIT
            && closes.iter().all(|(other, _)| other == node);
        verdict.expect(has_yielded, || format!("{fault}: node-{node} closed a client at {closed_at:.1?}"));
    }
    // A node that no new connection reaches must close its clients, so that they move and get their messages elsewhere.
    let is_promised = |wait: &&BystanderWait| match wait.source {
        None => is_healthy(wait.node),
        Some(source) => is_healthy(source) && (is_healthy(wait.node) || span.fault == FaultKind::NoNewConnections),
    };
    let is_during = |wait: &&BystanderWait| wait.ended_at >= span.started_at && wait.started_at <= span.healed_at;
    for wait in history.bystander_waits.iter().filter(is_promised).filter(is_during) {
        let waited = wait.ended_at - wait.started_at.max(span.started_at);
        verdict
            .expect(waited <= MAX_LINK_FAULT_WAIT, || format!("{fault}: a client waited for {waited:.1?}: {wait:?}"));
    }
}

/// Returns the duration of the longest run of failed probes, or of the slowest probe, on `node` during `span`.
fn max_outage(history: &RunHistory, span: &FaultSpan, node: usize) -> Duration {
    let is_during = |probe: &&ProbeRecord| {
        probe.node == node && probe.ended_at >= span.started_at && probe.started_at <= span.recovered_at
    };
    let probes: Vec<&ProbeRecord> = history.probes.iter().filter(is_during).collect();
    let failures = probes.split(|probe| probe.succeeded);
    let failure_durations = failures.filter_map(|failed| Some(failed.last()?.ended_at - failed.first()?.started_at));
    let probe_durations = probes.iter().map(|probe| probe.ended_at - probe.started_at);
    failure_durations.chain(probe_durations).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};

    /// Counts the violations when node 0 is faulty from 10 s to 30 s, and the probes of `node` fail for `seconds` from
    /// 12 s on.
    fn violations(fault: FaultKind, node: usize, seconds: u64) -> u64 {
        let probe = |at| ProbeRecord {
            node,
            started_at: secs(at),
            ended_at: secs(at + 1),
            succeeded: !(12..12 + seconds).contains(&at),
        };
        let spans = vec![fault_span(fault, &[0], 10, 30)];
        check(&RunHistory { probes: (0..40).map(probe).collect(), spans, ..RunHistory::default() }).violations
    }

    #[test]
    fn long_outage_of_healthy_node_is_a_violation() {
        assert_eq!(violations(FaultKind::HangingDisk, 1, 6), 1);
        assert_eq!(violations(FaultKind::HangingDisk, 1, 4), 0);
        assert_eq!(violations(FaultKind::HangingDisk, 0, 18), 0, "the sick node itself");
        assert_eq!(violations(FaultKind::Partition, 1, 6), 0, "another promise");
    }

    #[test]
    fn probe_that_succeeds_too_slowly_is_a_violation() {
        let violations = |seconds: u64| {
            let probe = ProbeRecord { node: 1, started_at: secs(12), ended_at: secs(12 + seconds), succeeded: true };
            let spans = vec![fault_span(FaultKind::HangingDisk, &[0], 10, 30)];
            check(&RunHistory { probes: vec![probe], spans, ..RunHistory::default() }).violations
        };
        assert_eq!(violations(5), 0);
        assert_eq!(violations(6), 1);
    }

    #[test]
    fn link_fault_may_neither_close_nor_hold_up_clients_of_healthy_nodes() {
        let violations = |fault, node, source, seconds: u64, closed_node| {
            let history = RunHistory {
                spans: vec![fault_span(fault, &[0], 10, 30)],
                bystander_waits: vec![BystanderWait {
                    node,
                    source,
                    started_at: secs(11),
                    ended_at: secs(11 + seconds),
                }],
                bystander_closes: vec![(closed_node, secs(20))],
                ..RunHistory::default()
            };
            check(&history).violations
        };
        assert_eq!(violations(FaultKind::Firewall, 1, None, 15, 0), 0);
        assert_eq!(violations(FaultKind::Firewall, 1, None, 15, 1), 1);
        assert_eq!(violations(FaultKind::CutFromLeader, 1, None, 15, 1), 1, "too early to yield");
        assert_eq!(violations(FaultKind::Firewall, 1, None, 16, 0), 1);
        assert_eq!(violations(FaultKind::Firewall, 1, Some(2), 16, 0), 1);
        assert_eq!(violations(FaultKind::Firewall, 1, Some(0), 16, 0), 0, "the publisher is on the faulty node");
        assert_eq!(violations(FaultKind::NoNewConnections, 0, Some(1), 16, 0), 1);
    }
}
