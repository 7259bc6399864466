//! Collects latency samples and computes their percentiles.

use std::fmt;
use std::time::Duration;

use crate::statistics::percentile;

/// Measured durations; prints as p50, p99 and maximum.
#[derive(Debug, Default, Clone)]
pub struct Latencies(Vec<Duration>);

impl Latencies {
    pub fn add(&mut self, latency: Duration) {
        self.0.push(latency);
    }

    pub fn merge(&mut self, other: Latencies) {
        self.0.extend(other.0);
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the nearest-rank percentile for a `fraction` between 0 and 1, or zero if there are no samples.
    pub fn quantile(&self, fraction: f64) -> Duration {
        percentile(&self.0, fraction).unwrap_or_default()
    }
}

impl fmt::Display for Latencies {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let p50 = self.quantile(0.5);
        let p99 = self.quantile(0.99);
        let max = self.quantile(1.0);
        write!(out, "n={} p50={p50:.1?} p99={p99:.1?} max={max:.1?}", self.len())
    }
}
