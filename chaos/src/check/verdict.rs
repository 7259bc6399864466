//! What a checker has to say.

/// How many violations of one promise are told in words; all are counted.
const MAX_EXAMPLES: usize = 10;

/// What one checker found.
#[derive(Debug)]
pub struct Verdict {
    pub promise: &'static str,
    /// How often the promise could have been broken.
    pub checked: u64,
    pub violations: u64,
    pub examples: Vec<String>,
}

impl Verdict {
    pub fn new(promise: &'static str) -> Self {
        Self { promise, checked: 0, violations: 0, examples: Vec::new() }
    }

    /// One occasion on which the promise was to hold.
    pub fn expect(&mut self, holds: bool, describe: impl FnOnce() -> String) {
        self.checked += 1;
        if !holds {
            self.add_violations(1, describe);
        }
    }

    pub fn add_violations(&mut self, count: u64, describe: impl FnOnce() -> String) {
        self.violations += count;
        if count > 0 && self.examples.len() < MAX_EXAMPLES {
            self.examples.push(describe());
        }
    }
}
