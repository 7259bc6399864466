//! Checks P14: while a minority of the nodes has slow, hanging, failing, damaged or rolled-back disks, the clients of
//! the other nodes are delayed by a few seconds at most.
//!
//! P4 and P8 check that nothing acknowledged is lost. A run fails if the faulty node neither repairs itself nor exits.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::{FaultSpan, ProbeRecord, RunHistory};

/// How long the probes of a healthy node may fail in a row.
const MAX_OUTAGE: Duration = Duration::from_secs(5);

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
    for span in history.spans.iter().filter(|span| span.fault.must_be_contained() && is_only_fault(span)) {
        for node in nodes.iter().filter(|node| !span.nodes.contains(node)) {
            let outage = max_outage(history, span, *node);
            verdict.expect(outage <= MAX_OUTAGE, || {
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

/// Returns the longest run of failed probes on `node` during `span`.
fn max_outage(history: &RunHistory, span: &FaultSpan, node: usize) -> Duration {
    let is_during = |probe: &&ProbeRecord| {
        probe.node == node && probe.ended_at >= span.started_at && probe.started_at <= span.recovered_at
    };
    let probes: Vec<&ProbeRecord> = history.probes.iter().filter(is_during).collect();
    let failures = probes.split(|probe| probe.succeeded);
    failures.filter_map(|failed| Some(failed.last()?.ended_at - failed.first()?.started_at)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};
    use crate::run::schedule::FaultKind;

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
}
