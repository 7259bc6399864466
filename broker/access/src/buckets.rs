//! A rate limiter with one token bucket per source address and optionally one for the whole node, so that a flood from
//! one address cannot use up the node's budget.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_util::bucket::{BucketRate, TokenBucket};

/// The maximum number of sources that have a bucket.
const MAX_TRACKED_SOURCES: usize = 65_536;
/// The number of buckets that an eviction keeps at most. The headroom spreads its cost over many new sources.
const SOURCES_AFTER_EVICTION: usize = MAX_TRACKED_SOURCES / 4 * 3;

/// What has its own bucket: an address, or an address with the hash of a username.
pub trait RateSource: Copy + Ord + Hash {
    /// Returns the source whose bucket this one uses.
    fn bucket_key(self) -> Self;
}

impl RateSource for IpAddr {
    fn bucket_key(self) -> Self {
        network_of(self)
    }
}

impl RateSource for (IpAddr, u64) {
    fn bucket_key(self) -> Self {
        (network_of(self.0), self.1)
    }
}

/// Limits how often something may happen, for each source and optionally for the node as a whole.
#[derive(Debug)]
pub struct SourceRateLimiter<S = IpAddr> {
    rate: Mutex<BucketRate>,
    /// The bucket that all addresses share, if there is one.
    node: Option<Mutex<TokenBucket>>,
    sources: Mutex<HashMap<S, TokenBucket>>,
}

impl<S: RateSource> SourceRateLimiter<S> {
    /// Creates a limiter that applies `rate` both to each source and to all sources together.
    pub fn new(rate: BucketRate) -> Self {
        SourceRateLimiter { node: Some(Mutex::default()), ..SourceRateLimiter::per_source_only(rate) }
    }

    /// Creates a limiter that applies `rate` to each source, without a limit for the node.
    pub fn per_source_only(rate: BucketRate) -> Self {
        SourceRateLimiter { rate: Mutex::new(rate), node: None, sources: Mutex::default() }
    }

    /// Changes the rate. What the sources have spent stays spent.
    pub fn set_rate(&self, rate: BucketRate) {
        *self.rate.lock() = rate;
    }

    /// Returns whether the source has a token left, without taking it.
    pub fn has_token(&self, source: S, now: BootTime) -> bool {
        let rate = *self.rate.lock();
        self.sources.lock().get(&source.bucket_key()).is_none_or(|bucket| bucket.has(1.0, rate, now))
    }

    /// Takes one token from the source's bucket and one from the node's. Returns false and takes nothing if either is
    /// empty.
    pub fn try_acquire(&self, source: S, now: BootTime) -> bool {
        let rate = *self.rate.lock();
        let mut sources = self.sources.lock();
        let source = source.bucket_key();
        if sources.len() >= MAX_TRACKED_SOURCES && !sources.contains_key(&source) {
            evict_fullest_buckets(&mut sources, rate, now);
        }
        let bucket = sources.entry(source).or_default();
        bucket.has(1.0, rate, now)
            && self.node.as_ref().is_none_or(|node| node.lock().try_take(1.0, rate, now))
            && bucket.try_take(1.0, rate, now)
    }
}

/// Makes room for new sources.
///
/// An evicted source starts again with a full bucket. With an LRU cache, a throttled client could therefore reset its
/// limit by sending from many other addresses. Instead, the fullest buckets are evicted first: an empty one is only
/// evicted if [`SOURCES_AFTER_EVICTION`] others are just as empty.
fn evict_fullest_buckets<S: RateSource>(sources: &mut HashMap<S, TokenBucket>, rate: BucketRate, now: BootTime) {
    sources.retain(|_, bucket| bucket.spent(rate, now) > 0.0);
    if sources.len() <= SOURCES_AFTER_EVICTION {
        return;
    }
    let mut balances: Vec<_> = sources.iter().map(|(source, bucket)| (bucket.spent(rate, now), *source)).collect();
    balances.select_nth_unstable_by(SOURCES_AFTER_EVICTION, |a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
    for (_, source) in &balances[SOURCES_AFTER_EVICTION..] {
        sources.remove(source);
    }
}

/// Maps an IPv6 address to its /64 network, because one host can choose among all addresses in it.
fn network_of(source: IpAddr) -> IpAddr {
    match source.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_limiter(burst: u64, per_second: u64) -> SourceRateLimiter {
        SourceRateLimiter::new(BucketRate::new(burst, per_second))
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn source_gets_its_burst_and_then_its_rate() {
        let limiter = new_limiter(3, 10);
        let source = address("192.0.2.1");
        assert_eq!(
            [0, 0, 0, 0].map(|now| limiter.try_acquire(source, BootTime::from_millis(now))),
            [true, true, true, false]
        );
        assert!(
            !limiter.has_token(source, BootTime::from_millis(99))
                && !limiter.try_acquire(source, BootTime::from_millis(99))
        );
        assert!(
            limiter.has_token(source, BootTime::from_millis(100))
                && limiter.try_acquire(source, BootTime::from_millis(100))
        );
        assert!(!limiter.try_acquire(source, BootTime::from_millis(150)));
        assert_eq!(
            [10_000; 4].map(|now| limiter.try_acquire(source, BootTime::from_millis(now))),
            [true, true, true, false],
            "no more than a burst"
        );
    }

    #[test]
    fn high_rate_admits_more_than_a_burst_within_one_millisecond() {
        let limiter = new_limiter(1, 100_000);
        let times = (0..50).map(|step| BootTime::from_nanos(step * 10_000));
        assert_eq!(times.filter(|now| limiter.try_acquire(address("192.0.2.1"), *now)).count(), 50);
    }

    #[test]
    fn node_bucket_limits_all_sources_together() {
        let admitted = |limiter: &SourceRateLimiter| {
            (0..10).filter(|host| limiter.try_acquire([192, 0, 2, *host].into(), BootTime::from_millis(0))).count()
        };
        assert_eq!(admitted(&new_limiter(3, 10)), 3);
        assert_eq!(admitted(&SourceRateLimiter::per_source_only(BucketRate::new(3, 10))), 10);
    }

    #[test]
    fn ipv6_network_counts_as_one_source() {
        assert_eq!(network_of(address("2001:db8::1")), network_of(address("2001:db8::ffff:1")));
        assert_ne!(network_of(address("2001:db8::1")), network_of(address("2001:db8:0:1::1")));
        assert_eq!(network_of(address("::ffff:192.0.2.1")), address("192.0.2.1"));
    }

    #[test]
    fn number_of_tracked_sources_is_bounded() {
        let limiter = new_limiter(u64::from(u32::MAX), 0);
        for host in 0..=MAX_TRACKED_SOURCES as u32 {
            assert!(limiter.try_acquire(IpAddr::from(host.to_be_bytes()), BootTime::from_millis(0)));
        }
        assert!(limiter.sources.lock().len() <= MAX_TRACKED_SOURCES);
    }

    #[test]
    fn throttled_source_stays_throttled_when_other_sources_are_evicted() {
        let limiter = SourceRateLimiter::per_source_only(BucketRate::new(2, 0));
        let now = BootTime::from_millis(0);
        let throttled = address("192.0.2.1");
        assert_eq!([now; 3].map(|now| limiter.try_acquire(throttled, now)), [true, true, false]);
        for host in 0..2 * MAX_TRACKED_SOURCES as u32 {
            assert!(limiter.try_acquire(IpAddr::from(host.to_be_bytes()), now));
        }
        assert!(!limiter.has_token(throttled, now));
    }
}
