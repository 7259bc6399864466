//! P14: while a minority of the nodes has slow, hanging, failing, damaged or rolled-back disks, the clients of the other nodes
//! are delayed by a few seconds at most.
//!
//! P4 and P8 check that nothing acknowledged is lost. A run fails if the sick node neither repairs itself nor exits.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::{History, Probe, Span};

/// How long the probes of a healthy node may fail in a row.
const MAX_OUTAGE: Duration = Duration::from_secs(5);

pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("P14 one sick node");
    let nodes: BTreeSet<usize> = history.probes.iter().map(|probe| probe.node).collect();
    for span in history.spans.iter().filter(|span| span.fault.must_be_contained()) {
        for node in nodes.iter().filter(|node| !span.nodes.contains(node)) {
            let outage = longest_outage(history, span, *node);
            verdict.expect(outage <= MAX_OUTAGE, || {
                let fault = span.fault.name();
                format!(
                    "{fault} of {:?} at {:.1?}: no client of node-{node} succeeded for {outage:.1?}",
                    span.nodes, span.from
                )
            });
        }
    }
    verdict
}

fn longest_outage(history: &History, span: &Span, node: usize) -> Duration {
    let is_during = |probe: &&Probe| probe.node == node && probe.ended >= span.from && probe.from <= span.over;
    let probes: Vec<&Probe> = history.probes.iter().filter(is_during).collect();
    let failures = probes.split(|probe| probe.succeeded);
    failures.filter_map(|failed| Some(failed.last()?.ended - failed.first()?.from)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::sample::{s, span};
    use crate::run::schedule::Fault;

    /// Node 0 is sick from 10 s to 30 s. The probes of `node` fail from 12 s on, for so many seconds.
    fn broken(fault: Fault, node: usize, seconds: u64) -> u64 {
        let probe = |at| Probe { node, from: s(at), ended: s(at + 1), succeeded: !(12..12 + seconds).contains(&at) };
        let spans = vec![span(fault, &[0], 10, 30)];
        check(&History { probes: (0..40).map(probe).collect(), spans, ..History::default() }).broken
    }

    #[test]
    fn a_long_outage_of_a_healthy_node_is_found() {
        assert_eq!(broken(Fault::HangingDisk, 1, 6), 1);
        assert_eq!(broken(Fault::HangingDisk, 1, 4), 0);
        assert_eq!(broken(Fault::HangingDisk, 0, 18), 0, "the sick node itself");
        assert_eq!(broken(Fault::Partition, 1, 6), 0, "another promise");
    }
}
