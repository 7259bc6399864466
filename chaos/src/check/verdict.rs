//! The result type of the promise checkers.

/// How many violations of one promise are described. All of them are counted.
const MAX_EXAMPLES: usize = 10;

/// The result of checking one promise against a history.
#[derive(Debug)]
pub struct Verdict {
    /// The promise's number and title, as shown in the report.
    pub promise: &'static str,
    /// How many times the promise was checked.
    pub checked: u64,
    pub violations: u64,
    /// Descriptions of the first violations.
    pub examples: Vec<String>,
    /// Lines for the report that say what was compared.
    pub notes: Vec<String>,
}

impl Verdict {
    pub fn new(promise: &'static str) -> Self {
        Self { promise, checked: 0, violations: 0, examples: Vec::new(), notes: Vec::new() }
    }

    /// Returns the promise's number, such as `P10`.
    pub fn number(&self) -> &'static str {
        self.promise.split(' ').next().unwrap_or_default()
    }

    /// Counts one check, and records a violation unless it `holds`.
    pub fn expect(&mut self, holds: bool, describe: impl FnOnce() -> String) {
        self.checked += 1;
        if !holds {
            self.add_violations(1, describe);
        }
    }

    /// Adds `count` violations with one shared description. Does nothing if `count` is 0.
    pub fn add_violations(&mut self, count: u64, describe: impl FnOnce() -> String) {
        self.violations += count;
        if count > 0 && self.examples.len() < MAX_EXAMPLES {
            self.examples.push(describe());
        }
    }
}
