//! Checks P18: each command has one receipt, which agrees with what the device's sockets did.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use crate::check::verdict::Verdict;
use crate::history::RunHistory;
use crate::history::command::CommandRecord;
use crate::run::schedule::FaultKind;

/// A fault this soon after a disconnect may still lose the connection's last acknowledgements.
const COMMIT_TIME: Duration = Duration::from_secs(2);

/// Compares the receipts of every command with its history.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P18 receipts are true");
    let had_full_disk =
        history.disk_full_count > 0 || history.spans.iter().any(|span| span.fault == FaultKind::DiskFull);
    let mut ids = BTreeSet::new();
    let mut outcomes: BTreeMap<&str, u64> = BTreeMap::new();
    for (topic, command) in &history.commands {
        verdict.add_violations((command.lacks_receipt() && !had_full_disk).into(), || {
            format!("a subscriber has no receipt for {topic}: {command:?}")
        });
        let Some(receipt) = command.receipts.first() else { continue };
        *outcomes.entry(receipt["outcome"].as_str().unwrap_or_default()).or_default() += 1;
        let violation = if ids.insert(receipt["id"].as_str()) {
            find_violation(history, command, receipt)
        } else {
            Some("another receipt has its id")
        };
        verdict.expect(violation.is_none(), || format!("{topic}: {}: {command:?}", violation.unwrap_or_default()));
    }
    verdict.notes.extend((!outcomes.is_empty()).then(|| format!("outcomes: {outcomes:?}")));
    verdict
}

fn find_violation(history: &RunHistory, command: &CommandRecord, receipt: &Value) -> Option<&'static str> {
    let outcome = receipt["outcome"].as_str().unwrap_or_default();
    let is_answer = matches!(outcome, "acknowledged" | "refused");
    let is_possible = match outcome {
        "acknowledged" => command.answers.contains(&0),
        "refused" => command.answers.iter().any(|code| *code != 0 && receipt["reason_code"] == *code),
        "expired" => command.expires,
        "dropped" => command.is_too_large && receipt["cause"] == "too_large",
        "cancelled" => command.is_cancel_requested,
        "session_ended" | "not_queued" => true,
        _ => false,
    };
    let is_answer_committed =
        |at| history.is_simulated && !command.expires && !history.had_any_fault(command.published_at, at + COMMIT_TIME);
    let violations = [
        (
            command.receipts.iter().any(|other| other["id"] != receipt["id"] || other["outcome"] != outcome),
            "it has different receipts",
        ),
        (!is_possible, "nothing has caused this outcome"),
        (outcome != "not_queued" && receipt["clientid"] != command.device, "the receipt names another client"),
        (
            command.is_received && !is_answer && receipt["may_have_been_sent"] != true,
            "it was sent, but the receipt denies that",
        ),
        (command.is_cancel_confirmed && outcome != "cancelled", "its cancellation was confirmed"),
        (
            !is_answer && command.answer_handled_at.is_some_and(is_answer_committed),
            "its answer was lost without a fault",
        ),
    ];
    violations.into_iter().find_map(|(is_violated, description)| is_violated.then_some(description))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::history::command::RECEIPT_READER_COUNT;

    #[test]
    fn receipts_must_agree_with_the_socket_and_with_each_other() {
        let receipt =
            |id, outcome| json!({ "id": id, "outcome": outcome, "clientid": "d", "may_have_been_sent": false });
        let violations_with_readers = |receipts: Vec<Value>, reader_count| {
            let command = CommandRecord {
                device: "d".into(),
                is_received: true,
                answers: vec![0],
                receipts,
                receipt_readers: (0..reader_count).collect(),
                ..CommandRecord::default()
            };
            check(&RunHistory { commands: [("t".into(), command)].into(), ..RunHistory::default() }).violations
        };
        let violations = |receipts| violations_with_readers(receipts, RECEIPT_READER_COUNT);
        assert_eq!(violations(vec![receipt("1", "acknowledged"); 2]), 0);
        assert_eq!(violations(vec![receipt("1", "acknowledged"), receipt("2", "acknowledged")]), 1);
        assert_eq!(violations_with_readers(Vec::new(), 0), 1);
        assert_eq!(violations_with_readers(vec![receipt("1", "acknowledged")], 1), 1);
        for outcome in ["refused", "expired", "dropped", "cancelled", "session_ended", "not_queued"] {
            assert_eq!(violations(vec![receipt("1", outcome)]), 1, "{outcome}");
        }
    }
}
