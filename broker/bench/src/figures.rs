//! Results: latencies and rates.

use std::time::Duration;

use serde_json::{Value, json};

/// In microseconds.
#[derive(Default)]
pub struct Latencies(Vec<u32>);

impl Latencies {
    pub fn add(&mut self, one: Duration) {
        self.0.push(u32::try_from(one.as_micros()).unwrap_or(u32::MAX));
    }

    pub fn merge(&mut self, other: Latencies) {
        self.0.extend(other.0);
    }

    /// Adds the median, the 99th percentile and the maximum, in milliseconds.
    pub fn write_to(mut self, figures: &mut Value) {
        self.0.sort_unstable();
        let at = |share: f64| {
            let place = (share * self.0.len() as f64).ceil() as usize;
            self.0.get(place.saturating_sub(1)).copied().unwrap_or_default()
        };
        for (name, share) in [("p50_ms", 0.5), ("p99_ms", 0.99), ("longest_ms", 1.0)] {
            figures[name] = json!(f64::from(at(share)) / 1_000.0);
        }
    }
}

/// Per second.
pub fn rate(count: u64, time: Duration) -> Value {
    json!((count as f64 / time.as_secs_f64().max(1e-9)).round() as u64)
}

/// With three decimals.
pub fn seconds(time: Duration) -> Value {
    json!(time.as_millis() as f64 / 1_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_the_least_that_cover_their_share() {
        let mut latencies = Latencies::default();
        (1..=200).rev().for_each(|ms| latencies.add(Duration::from_millis(ms)));
        let mut figures = json!({});
        latencies.write_to(&mut figures);
        assert_eq!(figures, json!({ "p50_ms": 100.0, "p99_ms": 198.0, "longest_ms": 200.0 }));
    }
}
