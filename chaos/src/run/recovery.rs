//! Computes recovery times from the health probes, and percentiles for the reports.

use std::time::Duration;

use rollcall_harness::statistics::percentile;

use crate::history::{FaultSpan, RunHistory, RunTime};
use crate::run::schedule::FaultKind;

/// How soon clients succeeded again, with one entry per fault.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RecoveryTimes {
    /// The time from the start of a fault until a probe has succeeded on every node that it did not target.
    pub unaffected_nodes: Vec<Duration>,
    /// The time from the end of a fault until a probe has succeeded on every node.
    pub all_nodes: Vec<Duration>,
}

/// Computes the recovery times of `spans` in a cluster of `nodes` nodes.
pub fn measure_recovery<'a>(
    history: &RunHistory,
    spans: impl Iterator<Item = &'a FaultSpan>,
    nodes: usize,
) -> RecoveryTimes {
    let mut recovery = RecoveryTimes::default();
    for span in spans {
        let unaffected: Vec<usize> = (0..nodes).filter(|node| !span.nodes.contains(node)).collect();
        if span.fault != FaultKind::Storm && !unaffected.is_empty() {
            recovery.unaffected_nodes.extend(time_to_first_success(history, &unaffected, span.started_at));
        }
        if needs_recovery(span) {
            recovery.all_nodes.extend(time_to_first_success(history, &(0..nodes).collect::<Vec<_>>(), span.healed_at));
        }
    }
    recovery
}

/// Returns `false` for slow networks, storms and clock jumps, which leave nothing to recover from.
fn needs_recovery(span: &FaultSpan) -> bool {
    !matches!(
        span.fault,
        FaultKind::Slow | FaultKind::Lossy | FaultKind::Distance | FaultKind::Storm | FaultKind::ClockJump
    )
}

/// Returns the time from `from` until each of `nodes` has completed a probe that started after it.
fn time_to_first_success(history: &RunHistory, nodes: &[usize], from: RunTime) -> Option<Duration> {
    let first = |node: &usize| {
        let served =
            history.probes.iter().filter(|probe| probe.node == *node && probe.succeeded && probe.started_at >= from);
        served.map(|probe| probe.ended_at - from).min()
    };
    nodes.iter().map(first).collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// Formats the median, the 99th percentile and the maximum.
pub fn format_percentiles(values: &[Duration]) -> [String; 3] {
    [0.5, 0.99, 1.0].map(|quantile| percentile(values, quantile).map_or("-".to_owned(), |value| format!("{value:.2?}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};
    use crate::history::ProbeRecord;

    #[test]
    fn recovery_is_measured_from_fault_start_for_unaffected_nodes_and_from_healing_for_all() {
        let probe = |node, from, ended, succeeded| ProbeRecord {
            node,
            started_at: secs(from),
            ended_at: secs(ended),
            succeeded,
        };
        let probes = vec![
            probe(0, 9, 11, true),
            probe(1, 11, 12, false),
            probe(1, 12, 13, true),
            probe(0, 11, 12, true),
            probe(0, 21, 22, true),
            probe(1, 21, 24, true),
            probe(2, 20, 27, true),
        ];
        let history =
            RunHistory { probes, spans: vec![fault_span(FaultKind::Kill, &[2], 10, 20)], ..RunHistory::default() };
        assert_eq!(
            measure_recovery(&history, history.spans.iter(), 3),
            RecoveryTimes { unaffected_nodes: vec![secs(3)], all_nodes: vec![secs(7)] }
        );
    }
}
