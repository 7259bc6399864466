//! Checks P4: a message acknowledged at QoS 1 or 2 reaches every subscribed persistent session at least once, at QoS 2
//! exactly once, and in its publisher's order per topic and QoS.

use std::collections::BTreeMap;

use crate::check::verdict::Verdict;
use crate::durable::check::DeliveryAudit;
use crate::history::{DurableHistory, RunHistory};
use crate::load::rule::RuleHistory;

/// Checks the deliveries to persistent sessions. Findings that belong to neither P6 nor P8 also count as violations of
/// P4.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P4 PUBACK means disks");
    if let Some(durable) = &history.durable {
        let audit = audit_deliveries(durable);
        verdict.checked = audit.expected;
        if audit.late_after_refusal > 0 {
            verdict.notes.push(format!("{} deliveries were late after a possible refusal", audit.late_after_refusal));
        }
        for (violations, label) in audit.violations() {
            verdict.add_violations(violations.count, || {
                format!("{} {label}: {}", violations.count, violations.examples().join("; "))
            });
        }
        verdict.add_violations(durable.unacknowledged as u64, || {
            format!("{} messages were never acknowledged", durable.unacknowledged)
        });
    }
    check_rule(&history.rule, &mut verdict);
    for finding in history
        .findings
        .iter()
        .filter(|finding| !["P6", "P8", "P13", "P14"].iter().any(|other| finding.starts_with(other)))
    {
        verdict.add_violations(1, || finding.clone());
    }
    verdict
}

/// Checks that a sink has republished each acknowledged reading that matches, in its sensor's order, and no other.
fn check_rule(rule: &RuleHistory, verdict: &mut Verdict) {
    let mut first_arrivals = BTreeMap::new();
    for (index, alarm) in rule.arrivals.iter().enumerate() {
        verdict.expect(rule.allowed.contains(alarm), || format!("{alarm} was republished, but does not match"));
        first_arrivals.entry(alarm).or_insert(index);
    }
    let mut latest_by_sensor = BTreeMap::new();
    for (sensor, alarm) in &rule.owed {
        let arrival = first_arrivals.get(alarm);
        let previous = latest_by_sensor.insert(sensor, arrival).flatten();
        let fault = if arrival.is_some() { "overtook an earlier alarm" } else { "was not republished" };
        verdict.expect(arrival > previous, || format!("{alarm} {fault}"));
    }
    if !rule.owed.is_empty() {
        verdict.notes.push(format!("a rule owed {} alarms, and {} came", rule.owed.len(), rule.arrivals.len()));
    }
}

/// Compares what the persistent sessions received with what was acknowledged to the publishers.
pub fn audit_deliveries(durable: &DurableHistory) -> DeliveryAudit {
    DeliveryAudit::compute(&durable.plan, &durable.sent, durable.received.iter())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::secs;
    use crate::durable::check::{ReceivedMessages, SentMessages};
    use crate::durable::plan::{StreamId, StreamPlan};

    const STREAM: StreamId = StreamId { publisher: 0, topic: 0, qos: 2 };

    /// Returns the numbers of checks and violations if three QoS 2 messages were acknowledged and these numbers
    /// arrived.
    fn check_counts(arrived: &[u32]) -> (u64, u64) {
        let plan = StreamPlan { root: "d".into(), publishers: 1, topics: 1, subscribers: 1 };
        let sent = SentMessages::new([(STREAM, vec![Some(secs(1)); 3])].into());
        let received = vec![ReceivedMessages([(STREAM, arrived.to_vec())].into())];
        let verdict = check(&RunHistory {
            durable: Some(DurableHistory { started_at: secs(0), plan, sent, received, unacknowledged: 0 }),
            ..RunHistory::default()
        });
        (verdict.checked, verdict.violations)
    }

    #[test]
    fn ordered_exactly_once_delivery_passes() {
        assert_eq!(check_counts(&[0, 1, 2]), (3, 0));
    }

    #[test]
    fn lost_duplicate_and_reordered_messages_are_violations() {
        assert_eq!(check_counts(&[0, 2]), (3, 1));
        assert_eq!(check_counts(&[0, 1, 1, 2]), (3, 1));
        assert_eq!(check_counts(&[0, 2, 1]), (3, 1));
    }

    #[test]
    fn rule_may_repeat_alarms_but_not_lose_reorder_or_invent_them() {
        for (arrivals, violations) in [("abab", 0), ("acb", 0), ("b", 1), ("ba", 1), ("abx", 1)] {
            let rule = RuleHistory {
                allowed: ["a", "b", "c"].map(String::from).into(),
                owed: vec![(0, "a".into()), (0, "b".into())],
                arrivals: arrivals.chars().map(String::from).collect(),
            };
            assert_eq!(check(&RunHistory { rule, ..RunHistory::default() }).violations, violations, "{arrivals}");
        }
    }

    #[test]
    fn findings_without_another_promise_are_violations() {
        let findings = vec!["a received nonsense".into(), "P8: a session is gone".into()];
        assert_eq!(check(&RunHistory { findings, ..RunHistory::default() }).violations, 1);
    }
}
