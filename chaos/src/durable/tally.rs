//! What all clients count while they work, and what they find broken at once.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// How many findings are told in words; all are counted.
const EXAMPLES: u64 = 20;

#[derive(Debug, Default)]
pub struct Tally {
    pub acknowledged: AtomicU64,
    broken: AtomicU64,
    told: Mutex<Vec<String>>,
}

impl Tally {
    pub fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// A promise that one client saw broken; the run goes on to find the others.
    pub fn broken(&self, what: &str) {
        if self.broken.fetch_add(1, Ordering::Relaxed) < EXAMPLES {
            eprintln!("chaos: {what}");
            self.told.lock().push(what.to_owned());
        }
    }

    /// The findings that were told.
    pub fn findings(&self) -> Vec<String> {
        self.told.lock().clone()
    }
}
