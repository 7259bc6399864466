//! Detects whether events occur above a given rate.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rollcall_proto::time::BootTime;

/// The rate is measured over this many events.
const EVENTS_PER_SAMPLE: u64 = 100;
/// A high rate is reported for this many times the longest duration of a sample, so that short dips do not count.
const HOLD_FACTOR: u32 = 2;

/// Tells whether events have recently occurred at a minimum rate. All threads may use it without a lock.
#[derive(Debug)]
pub struct RateDetector {
    /// How long a sample takes at the minimum rate.
    max_sample_time: Duration,
    events: AtomicU64,
    sample_started_ns: AtomicU64,
    high_until_ns: AtomicU64,
}

impl RateDetector {
    pub fn new(min_per_second: u32) -> Self {
        RateDetector {
            max_sample_time: Duration::from_secs(EVENTS_PER_SAMPLE) / min_per_second,
            events: AtomicU64::new(0),
            sample_started_ns: AtomicU64::new(0),
            high_until_ns: AtomicU64::new(0),
        }
    }

    /// Counts one event.
    pub fn record(&self, now: BootTime) {
        if !self.events.fetch_add(1, Ordering::Relaxed).is_multiple_of(EVENTS_PER_SAMPLE) {
            return;
        }
        let started_ns = self.sample_started_ns.swap(now.as_nanos(), Ordering::Relaxed);
        if started_ns != 0 && now.since(BootTime::from_nanos(started_ns)) <= self.max_sample_time {
            self.high_until_ns.store((now + self.max_sample_time * HOLD_FACTOR).as_nanos(), Ordering::Relaxed);
        }
    }

    pub fn is_high(&self, now: BootTime) -> bool {
        now.as_nanos() < self.high_until_ns.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records `count` events at this interval, and returns the detector and the time of the last one.
    fn after_events(count: u64, interval_ms: u64) -> (RateDetector, BootTime) {
        let detector = RateDetector::new(500);
        for event in 1..=count {
            detector.record(BootTime::from_millis(event * interval_ms));
        }
        (detector, BootTime::from_millis(count * interval_ms))
    }

    #[test]
    fn rate_is_high_only_after_a_full_sample_at_the_minimum() {
        for (count, interval_ms, is_high) in [(100, 1, false), (101, 1, true), (1_000, 2, true), (1_000, 3, false)] {
            let (detector, now) = after_events(count, interval_ms);
            assert_eq!(detector.is_high(now), is_high, "{count} events, one per {interval_ms} ms");
        }
    }

    #[test]
    fn rate_is_low_again_when_the_events_stop() {
        let (detector, now) = after_events(1_001, 1);
        assert!(detector.is_high(now + Duration::from_millis(399)));
        assert!(!detector.is_high(now + Duration::from_millis(400)));
    }
}
