//! Checks P13 for full disks: messages are refused, no node stops, and service resumes by itself.
//!
//! A run fails anyway if a node exits.

use crate::check::verdict::Verdict;
use crate::history::RunHistory;

/// Counts each refusal by a full disk as a check, and the findings that are marked `P13` as violations.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict { checked: history.disk_full_count, ..Verdict::new("P13 full disks stop nothing") };
    for finding in history.findings.iter().filter(|finding| finding.starts_with("P13")) {
        verdict.add_violations(1, || finding.clone());
    }
    verdict
}
