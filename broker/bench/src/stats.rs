//! Latency percentiles and rates for the JSON report of a benchmark.

use std::time::Duration;

use serde_json::{Value, json};

/// Measured latencies, in microseconds.
#[derive(Default)]
pub struct LatencySamples(Vec<u32>);

impl LatencySamples {
    pub fn add(&mut self, latency: Duration) {
        self.0.push(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
    }

    pub fn merge(&mut self, other: LatencySamples) {
        self.0.extend(other.0);
    }

    /// Adds the median, the 99th percentile and the maximum to `report`, in milliseconds.
    pub fn write_to(mut self, report: &mut Value) {
        self.0.sort_unstable();
        let quantile_us = |quantile: f64| {
            let rank = (quantile * self.0.len() as f64).ceil() as usize;
            self.0.get(rank.saturating_sub(1)).copied().unwrap_or_default()
        };
        for (name, quantile) in [("p50_ms", 0.5), ("p99_ms", 0.99), ("longest_ms", 1.0)] {
            report[name] = json!(f64::from(quantile_us(quantile)) / 1_000.0);
        }
    }
}

/// Returns `count` per second of `elapsed`, rounded to a whole number.
pub fn rate_per_second(count: u64, elapsed: Duration) -> Value {
    json!((count as f64 / elapsed.as_secs_f64().max(1e-9)).round() as u64)
}

/// Returns a duration in seconds, with three decimals.
pub fn rounded_seconds(elapsed: Duration) -> Value {
    json!(elapsed.as_millis() as f64 / 1_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_use_the_nearest_rank() {
        let mut latencies = LatencySamples::default();
        (1..=200).rev().for_each(|ms| latencies.add(Duration::from_millis(ms)));
        let mut report = json!({});
        latencies.write_to(&mut report);
        assert_eq!(report, json!({ "p50_ms": 100.0, "p99_ms": 198.0, "longest_ms": 200.0 }));
    }
}
