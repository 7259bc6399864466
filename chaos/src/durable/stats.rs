//! What all clients count while they work, and what they find broken at once.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// How many findings are told in words; all are counted.
const MAX_FINDINGS: u64 = 20;

#[derive(Debug, Default)]
pub struct WorkloadStats {
    pub acknowledged: AtomicU64,
    finding_count: AtomicU64,
    findings: Mutex<Vec<String>>,
}

impl WorkloadStats {
    pub fn increment(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// A promise that one client saw broken; the run goes on to find the others.
    pub fn record_finding(&self, finding: &str) {
        if self.finding_count.fetch_add(1, Ordering::Relaxed) < MAX_FINDINGS {
            eprintln!("chaos: {finding}");
            self.findings.lock().push(finding.to_owned());
        }
    }

    /// The findings that were told.
    pub fn findings(&self) -> Vec<String> {
        self.findings.lock().clone()
    }
}
