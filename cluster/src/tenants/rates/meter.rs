//! A token bucket for one node's share of a cluster-wide rate. Amounts are in seconds of that rate, and shares are fractions of it.

use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_util::bucket::{BucketRate, TokenBucket};

/// A share above the equal one lapses after this time, unless the other nodes have answered again.
const SHARE_LIFETIME: Duration = Duration::from_secs(1);
/// The node counts as throttling for this long after its debt is repaid, because a flood incurs the next one at once.
const THROTTLE_MEMORY: Duration = Duration::from_millis(500);
/// The time constant of the moving average of the use, in seconds.
const AVERAGING_SECS: f64 = 0.5;

#[derive(Debug, Default)]
pub(super) struct RateMeter {
    per_second: Option<u64>,
    /// A burst of one second's share is free, and anything above that is a debt.
    bucket: TokenBucket,
    updated_at: BootTime,
    /// The moving average of the share that is used, as of `updated_at`.
    average_use: f64,
    throttled_until: BootTime,
    share: f64,
    share_expires_at: BootTime,
}

impl RateMeter {
    /// Converts the debt to a changed rate, which then applies at once.
    pub fn set_rate(&mut self, per_second: Option<u64>) {
        let scale = self.per_second.zip(per_second).map_or(0.0, |(old, new)| old as f64 / new.max(1) as f64);
        if per_second != self.per_second {
            self.bucket.rescale(|spent| spent * scale);
            *self = RateMeter { per_second, bucket: self.bucket, ..RateMeter::default() };
        }
    }

    /// Takes `units` messages or bytes, and returns how long it is until the debt is repaid.
    pub fn charge(&mut self, units: usize, equal_share: f64, now: BootTime) -> Duration {
        let Some(per_second) = self.per_second else { return Duration::ZERO };
        let amount = units as f64 / per_second.max(1) as f64;
        let share = if now < self.share_expires_at { self.share.max(equal_share) } else { equal_share };
        self.average_use = self.average_use_at(now) + amount / AVERAGING_SECS;
        self.updated_at = self.updated_at.max(now);
        let wait = self.bucket.take(amount, BucketRate { burst: share, per_second: share }, now);
        if !wait.is_zero() {
            self.throttled_until = now + wait + THROTTLE_MEMORY;
        }
        wait
    }

    /// Returns the share that is in use, or infinity if the node would use more than it may.
    pub fn demand(&self, now: BootTime) -> f64 {
        if now < self.throttled_until { f64::INFINITY } else { self.average_use_at(now) }
    }

    pub fn average_use_at(&self, now: BootTime) -> f64 {
        self.average_use * (-now.since(self.updated_at).as_secs_f64() / AVERAGING_SECS).exp()
    }

    pub fn set_share(&mut self, share: f64, now: BootTime) {
        self.share = share;
        self.share_expires_at = now + SHARE_LIFETIME;
    }
}

/// Returns the share for a node that needs all it can get, given the demands of the others. Those that need less than it keep
/// theirs, and it divides the rest equally with the remaining ones.
pub(super) fn share_beside(demands: impl Iterator<Item = f64>) -> f64 {
    let mut demands: Vec<f64> = demands.collect();
    demands.sort_by(f64::total_cmp);
    let mut left = 1.0;
    let mut sharing = demands.len() as f64 + 1.0;
    for demand in demands {
        if demand < left / sharing {
            left -= demand;
            sharing -= 1.0;
        }
    }
    left / sharing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_is_what_the_others_leave_and_never_less_than_an_equal_one() {
        let flood = f64::INFINITY;
        for (others, share) in
            [([0.0, 0.0], 1.0), ([0.25, 0.0], 0.75), ([flood, 0.25], 0.375), ([0.9, flood], 1.0 / 3.0)]
        {
            assert_eq!(share_beside(others.into_iter()), share, "{others:?}");
        }
    }

    #[test]
    fn flood_gets_its_share_until_that_lapses() {
        let mut meter = RateMeter::default();
        meter.set_rate(Some(1_000));
        let start = BootTime::default() + Duration::from_secs(100);
        let mut now = start;
        let mut taken_per_second = [0_i32; 6];
        while let Some(taken) = taken_per_second.get_mut(now.since(start).as_secs() as usize) {
            if now.since(start) < Duration::from_secs(3) {
                meter.set_share(1.0, now);
            }
            *taken += 1;
            now = now + meter.charge(1, 0.25, now);
        }
        assert!((taken_per_second[2] - 1_000).abs() <= 1, "{taken_per_second:?}");
        assert!(taken_per_second[4] + taken_per_second[5] <= 500, "{taken_per_second:?}");
        assert!(meter.demand(now).is_infinite());
        assert!(meter.demand(now + Duration::from_secs(5)) < 0.01);
    }
}
