//! Checks P13 for full disks: messages are refused, no node stops, and service resumes by itself.
//! A client that is held back is still heard.
//!
//! A run fails anyway if a node exits.

use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::{HeldClientReaction, HeldClientSignal, RunHistory};

/// Counts each refusal by a full disk as a check, and the findings that are marked `P13` as violations.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict { checked: history.disk_full_count, ..Verdict::new("P13 full disks stop nothing") };
    for finding in history.findings.iter().filter(|finding| finding.starts_with("P13")) {
        verdict.add_violations(1, || finding.clone());
    }
    for HeldClientReaction { client_id, signal, sent_at, waited } in &history.held_client_reactions {
        let allowed = max_reaction_time(*signal);
        if !history.had_any_fault(*sent_at, *sent_at + allowed) {
            verdict.expect(*waited <= allowed, || {
                format!("{client_id} was held back, and its {signal:?} at {sent_at:.2?} had no effect for {waited:.2?}")
            });
        }
    }
    verdict
}

fn max_reaction_time(signal: HeldClientSignal) -> Duration {
    match signal {
        HeldClientSignal::Acknowledgement => Duration::from_secs(1),
        // A third of the keep alive, and a second.
        HeldClientSignal::Ping => Duration::from_secs(2),
        // The held input gets five seconds first.
        HeldClientSignal::Close => Duration::from_secs(8),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};
    use crate::run::schedule::FaultKind;

    #[test]
    fn late_reaction_to_held_client_is_a_violation_outside_faults() {
        let signal = HeldClientSignal::Close;
        let reaction = HeldClientReaction { client_id: "a".into(), signal, sent_at: secs(5), waited: secs(10) };
        let mut history = RunHistory { held_client_reactions: vec![reaction], ..RunHistory::default() };
        assert_eq!(check(&history).violations, 1);
        history.spans.push(fault_span(FaultKind::Kill, &[1], 7, 9));
        assert_eq!(check(&history).violations, 0);
    }
}
