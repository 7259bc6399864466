//! Checks P8: acknowledged state survives any crash. This covers sessions with their subscriptions, limits, retained
//! messages, and every event that a watcher has seen.

use crate::check::verdict::Verdict;
use crate::history::RunHistory;

/// Checks settings, resumed sessions and observed events, and counts the findings that are marked `P8`.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P8 nothing acknowledged lost");
    for setting in &history.persisted_settings {
        verdict.expect(setting.expected == setting.actual, || {
            format!("{}: expected {}, found {}", setting.description, setting.expected, setting.actual)
        });
    }
    for resumption in &history.resumptions {
        verdict.expect(resumption.session_present, || {
            format!("the session of {} was lost by {:.1?}", resumption.client_id, resumption.resumed_at)
        });
    }
    for finding in history.findings.iter().filter(|finding| finding.starts_with("P8")) {
        verdict.add_violations(1, || finding.clone());
    }
    let Some(log) = history.logs.first() else { return verdict };
    for watch in &history.watches {
        for &(seq, digest) in &watch.seen {
            // Indexing by `seq` assumes a gap-free log, which P5 checks.
            let is_in_log = log.get((seq as usize).wrapping_sub(1)) == Some(&(seq, digest));
            verdict.expect(is_in_log, || format!("event {seq} as {} saw it is not in the log", watch.name));
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};
    use crate::history::{EventWatch, PersistedSetting, SessionResumption};
    use crate::run::schedule::FaultKind;

    fn watch_violations(seen: &[(u64, u64)]) -> u64 {
        let watches = vec![EventWatch { name: "w".into(), seen: seen.to_vec(), ..EventWatch::default() }];
        check(&RunHistory { watches, logs: vec![vec![(1, 7), (2, 8)]], ..RunHistory::default() }).violations
    }

    #[test]
    fn observed_event_missing_from_the_log_is_a_violation() {
        assert_eq!(watch_violations(&[(1, 7), (2, 8)]), 0);
        assert_eq!(watch_violations(&[(3, 9)]), 1);
        assert_eq!(watch_violations(&[(2, 9)]), 1);
    }

    #[test]
    fn lost_limit_or_session_is_a_violation() {
        let violations_with = |violations_with: &str| {
            let persisted_settings = vec![PersistedSetting {
                description: "limit".into(),
                expected: "7".into(),
                actual: violations_with.into(),
            }];
            check(&RunHistory { persisted_settings, ..RunHistory::default() }).violations
        };
        assert_eq!((violations_with("7"), violations_with("none")), (0, 1));
        let resumptions = vec![SessionResumption {
            client_id: "a".into(),
            disconnected_at: secs(1),
            resumed_at: secs(2),
            session_present: false,
        }];
        let mut lost_session = RunHistory { resumptions, ..RunHistory::default() };
        assert_eq!(check(&lost_session).violations, 1);
        lost_session.spans = vec![fault_span(FaultKind::ClockJump, &[0], 1, 3)];
        assert_eq!(check(&lost_session).violations, 1, "a wrong clock excuses nothing");
        let findings = vec!["P8: the session of a is gone".into(), "nonsense".into()];
        assert_eq!(check(&RunHistory { findings, ..RunHistory::default() }).violations, 1);
    }
}
