//! Progress counters and findings that all clients of the workload share.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// How many findings are printed and kept. All of them are counted.
const MAX_FINDINGS: u64 = 20;

/// The number of acknowledged messages, and the violations that clients detected on their own.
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

    /// Prints and records a violation that a client observed. The run continues, so that it can find others.
    pub fn record_finding(&self, finding: &str) {
        if self.finding_count.fetch_add(1, Ordering::Relaxed) < MAX_FINDINGS {
            eprintln!("chaos: {finding}");
            self.findings.lock().push(finding.to_owned());
        }
    }

    /// Returns the findings that were kept.
    pub fn findings(&self) -> Vec<String> {
        self.findings.lock().clone()
    }
}
