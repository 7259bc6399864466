//! The token bucket behind every rate limit.

use std::time::Duration;

use rollcall_proto::time::BootTime;

/// Amounts that differ by less than this count as equal, so that rounding cannot withhold a token that is due.
const ROUNDING_TOLERANCE: f64 = 1e-9;

/// The capacity and the refill rate of a [`TokenBucket`].
#[derive(Debug, Clone, Copy)]
pub struct BucketRate {
    pub burst: f64,
    pub per_second: f64,
}

impl BucketRate {
    pub fn new(burst: u64, per_second: u64) -> Self {
        BucketRate { burst: burst as f64, per_second: per_second as f64 }
    }

    /// Returns the rate that allows `burst` tokens at once, and then one per `interval`.
    pub const fn one_per(interval: Duration, burst: u32) -> Self {
        BucketRate { burst: burst as f64, per_second: 1.0 / interval.as_secs_f64() }
    }
}

/// A token bucket that starts full. Each call is given the rate, so a changed limit applies at once.
#[derive(Debug, Clone, Copy, Default)]
pub struct TokenBucket {
    /// The tokens that were missing at `updated_at`. Anything above the burst is a debt.
    spent: f64,
    updated_at: BootTime,
}

impl TokenBucket {
    /// Returns the tokens that were taken and are not refilled yet.
    pub fn spent(&self, rate: BucketRate, now: BootTime) -> f64 {
        let refilled = rate.per_second * now.since(self.updated_at).as_secs_f64();
        (self.spent - refilled).max(self.spent.min(0.0))
    }

    pub fn has(&self, amount: f64, rate: BucketRate, now: BootTime) -> bool {
        self.spent(rate, now) + amount <= rate.burst + ROUNDING_TOLERANCE
    }

    /// Takes tokens if that leaves no debt, and returns whether it did.
    pub fn try_take(&mut self, amount: f64, rate: BucketRate, now: BootTime) -> bool {
        let has_tokens = self.has(amount, rate, now);
        if has_tokens {
            self.take(amount, rate, now);
        }
        has_tokens
    }

    /// Takes tokens even if they are not there, and returns how long it is until the debt is repaid.
    pub fn take(&mut self, amount: f64, rate: BucketRate, now: BootTime) -> Duration {
        self.spent = self.spent(rate, now) + amount;
        // Another thread may have read the clock later, and got here first.
        self.updated_at = self.updated_at.max(now);
        let debt = self.spent - rate.burst;
        if debt <= ROUNDING_TOLERANCE {
            return Duration::ZERO;
        }
        Duration::try_from_secs_f64(debt / rate.per_second).unwrap_or(Duration::MAX)
    }

    /// Puts tokens back. They fill the bucket to at most `max_surplus` above its burst.
    pub fn refund(&mut self, amount: f64, max_surplus: f64) {
        self.spent = (self.spent - amount).max(self.spent.min(-max_surplus));
    }

    /// Converts what was spent to another unit or limit.
    pub fn rescale(&mut self, convert: impl FnOnce(f64) -> f64) {
        self.spent = convert(self.spent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEST_RATE: BucketRate = BucketRate { burst: 3.0, per_second: 10.0 };

    #[test]
    fn bucket_gives_its_burst_and_then_its_rate() {
        let mut bucket = TokenBucket::default();
        let taken =
            (0..=1_000).filter(|millis| bucket.try_take(1.0, TEST_RATE, BootTime::from_millis(*millis))).count();
        assert_eq!(taken, 3 + 10);
    }

    #[test]
    fn debt_is_repaid_at_the_rate_and_a_refund_cannot_overfill() {
        let mut bucket = TokenBucket::default();
        let now = BootTime::from_millis(0);
        assert_eq!(bucket.take(8.0, TEST_RATE, now), Duration::from_millis(500));
        bucket.refund(100.0, 0.0);
        assert!(bucket.has(3.0, TEST_RATE, now) && !bucket.has(4.0, TEST_RATE, now));
    }
}
