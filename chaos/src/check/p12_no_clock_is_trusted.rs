//! Checks P12: sessions and messages expire after their configured time, neither earlier nor much later, whatever the
//! nodes' wall clocks show.

use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::{ExpiryProbe, RunHistory, TimeLimit};

/// How much too early something may expire, because the cluster's log time may run ahead of the test's clock.
const EARLY_EXPIRY_TOLERANCE: Duration = Duration::from_millis(300);
/// How much too late something may expire, because the end of a connection takes time to be noticed and committed.
const LATE_EXPIRY_TOLERANCE: TimeLimit =
    TimeLimit { simulated: Duration::from_millis(500), real: Duration::from_secs(2) };

/// Checks every expiry probe that was taken clearly before or clearly after the expiry.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P12 no clock is trusted");
    for probe in &history.expiry_probes {
        let ExpiryProbe { description, ttl, started_between, requested_at, responded_at, present } = probe;
        let describe = |state: &str| {
            format!("{description}, {ttl:?} from {:.2?} on, was {state} at {responded_at:.2?}", started_between.0)
        };
        if *responded_at + EARLY_EXPIRY_TOLERANCE < started_between.0 + *ttl {
            verdict.expect(*present, || describe("already expired"));
        } else if *requested_at
            > history.deadline_excluding_faults(started_between.1, *ttl + history.time_allowed(LATE_EXPIRY_TOLERANCE))
        {
            verdict.expect(!present, || describe("not yet expired"));
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};
    use crate::run::schedule::FaultKind;

    /// Returns the numbers of checks and violations for something that expires 5 s after second 10.
    fn check_counts(requested_at: u64, present: bool, fault: Option<FaultKind>) -> (u64, u64) {
        let started_between = (secs(10), secs(10));
        let requested_at = secs(requested_at);
        let responded_at = requested_at;
        let expiry_probes = vec![ExpiryProbe {
            description: "it".into(),
            ttl: secs(5),
            started_between,
            requested_at,
            responded_at,
            present,
        }];
        let spans = fault.map(|fault| fault_span(fault, &[0], 11, 14)).into_iter().collect();
        let verdict = check(&RunHistory { expiry_probes, spans, ..RunHistory::default() });
        (verdict.checked, verdict.violations)
    }

    #[test]
    fn early_or_missing_expiry_is_a_violation() {
        assert_eq!((check_counts(12, true, None), check_counts(12, false, None)), ((1, 0), (1, 1)));
        assert_eq!((check_counts(18, false, None), check_counts(18, true, None)), ((1, 0), (1, 1)));
        assert_eq!(
            (check_counts(15, false, None), check_counts(15, true, None)),
            ((0, 0), (0, 0)),
            "too close to the expiry"
        );
    }

    #[test]
    fn faults_excuse_only_late_expiry_and_clock_jumps_excuse_nothing() {
        assert_eq!(check_counts(12, false, Some(FaultKind::Kill)), (1, 1));
        assert_eq!(check_counts(18, true, Some(FaultKind::Kill)), (0, 0), "the end may be noticed late");
        assert_eq!(check_counts(18, true, Some(FaultKind::ClockJump)), (1, 1));
    }
}
