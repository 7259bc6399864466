//! Limits how often recurring lines are logged.

use std::borrow::Borrow;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;

use crate::bucket::{BucketRate, TokenBucket};
use crate::clock::boottime;

/// Limits a warning that repeats while one condition lasts.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<TokenBucket>);

impl LogThrottle {
    /// Returns true at most once per `interval`.
    pub fn allows(&self, interval: Duration) -> bool {
        self.0.lock().try_take(1.0, BucketRate::one_per(interval, 1), boottime())
    }
}

/// Limits lines that clients can cause at will, and counts those that it suppresses. Each key, such as a client id, has
/// a lower rate than all together, so that one cannot hide the lines about the others.
#[derive(Debug)]
pub struct LogLimiter<K> {
    total_rate: BucketRate,
    key_rate: BucketRate,
    state: Mutex<LimiterState<K>>,
}

#[derive(Debug)]
struct LimiterState<K> {
    total: TokenBucket,
    /// Only a line that is written adds a key, so the total rate keeps this short.
    keys: Vec<(K, TokenBucket)>,
    suppressed_lines: u64,
}

impl<K> LogLimiter<K> {
    pub fn new(total_rate: BucketRate, key_rate: BucketRate) -> Self {
        let state = LimiterState { total: TokenBucket::default(), keys: Vec::new(), suppressed_lines: 0 };
        LogLimiter { total_rate, key_rate, state: Mutex::new(state) }
    }

    /// Returns `None` if a line about `key` must be left out. Otherwise returns how many were left out since the last
    /// one, which the line should state as `suppressed`.
    pub fn admit<Q>(&self, key: &Q, now: BootTime) -> Option<u64>
    where
        K: Borrow<Q>,
        Q: ToOwned<Owned = K> + PartialEq + ?Sized,
    {
        let state = &mut *self.state.lock();
        if state.total.has(1.0, self.total_rate, now) {
            state.keys.retain(|(_, bucket)| bucket.spent(self.key_rate, now) > 0.0);
            let index = state.keys.iter().position(|(known, _)| known.borrow() == key).unwrap_or_else(|| {
                state.keys.push((key.to_owned(), TokenBucket::default()));
                state.keys.len() - 1
            });
            if state.keys[index].1.try_take(1.0, self.key_rate, now) && state.total.try_take(1.0, self.total_rate, now)
            {
                return Some(std::mem::take(&mut state.suppressed_lines));
            }
        }
        state.suppressed_lines += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn limiter() -> LogLimiter<String> {
        LogLimiter::new(BucketRate::one_per(MINUTE / 10, 10), BucketRate::one_per(MINUTE, 1))
    }

    #[test]
    fn throttle_allows_one_line_per_interval() {
        let throttle = LogThrottle::default();
        assert_eq!([(); 3].map(|()| throttle.allows(60 * MINUTE)), [true, false, false]);
    }

    #[test]
    fn flood_of_one_key_is_counted_and_does_not_hide_another() {
        let limiter = limiter();
        let start = BootTime::default();
        assert_eq!((0..100).filter_map(|_| limiter.admit("a", start)).collect::<Vec<_>>(), [0]);
        assert_eq!(limiter.admit("b", start), Some(99));
        assert_eq!(limiter.admit("a", start + MINUTE / 2), None);
        assert_eq!(limiter.admit("a", start + MINUTE), Some(1));
    }

    #[test]
    fn many_keys_share_the_total_rate_and_take_little_memory() {
        let limiter = limiter();
        let written_at = |now| (0..100).filter_map(|key| limiter.admit(key.to_string().as_str(), now)).count();
        let start = BootTime::default();
        assert_eq!([start, start + MINUTE / 2, start + 10 * MINUTE].map(written_at), [10, 5, 10]);
        assert_eq!(limiter.state.lock().keys.len(), 10);
    }
}
