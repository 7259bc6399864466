//! Checks P19: tenants with the same client ids and topics neither get nor change anything of each other.

use super::Verdict;
use crate::history::RunHistory;
use crate::history::tenant::TenantObservation;

/// Checks each observation by itself.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P19 tenants are separate");
    for observation in &history.tenants {
        let holds = match observation {
            TenantObservation::Message { receiver, topic, sender } => {
                receiver == sender && !topic.starts_with("$tenant")
            }
            // Other promises cover what a fault may do to a session.
            TenantObservation::Resumed { since, at, is_present, .. } => {
                *is_present || history.had_any_fault(*since, *at)
            }
            TenantObservation::TakenOver { .. } => false,
            TenantObservation::Intrusion { has_succeeded, .. } => !has_succeeded,
        };
        verdict.expect(holds, || format!("{observation:?}"));
    }
    verdict
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_foreign_messages_full_names_lost_sessions_and_intrusions_are_violations() {
        let message = |topic: &str, sender: &str| TenantObservation::Message {
            receiver: "red",
            topic: topic.into(),
            sender: sender.into(),
        };
        let at = Duration::from_secs(1);
        let resumed = |is_present| TenantObservation::Resumed { tenant: "red", since: Duration::ZERO, at, is_present };
        for (observation, violations) in [
            (message("twins/0", "red"), 0),
            (message("twins/0", "blue"), 1),
            (message("$tenant/red/twins/0", "red"), 1),
            (resumed(true), 0),
            (resumed(false), 1),
            (TenantObservation::TakenOver { tenant: "red", at }, 1),
            (TenantObservation::Intrusion { attempt: "publish", has_succeeded: false }, 0),
            (TenantObservation::Intrusion { attempt: "publish", has_succeeded: true }, 1),
        ] {
            let history = RunHistory { tenants: vec![observation], ..RunHistory::default() };
            assert_eq!(check(&history).violations, violations, "{:?}", history.tenants);
        }
    }
}
