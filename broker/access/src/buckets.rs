//! Token buckets: one for the node and one for each source address, so that a flood from one address does not use up
//! everything.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;

/// Addresses that are remembered. When there are more, those with a full bucket are forgotten, and if that is not
/// enough, all.
const SOURCES: usize = 65_536;

/// How many tokens a bucket holds, and how many it gets each second.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    pub burst: u64,
    pub per_second: u64,
}

/// Counts in thousandths of a token: at a rate of one per second, a millisecond adds one.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    thousandths: u64,
    /// When it was filled last, to the millisecond.
    at: BootTime,
}

impl Bucket {
    fn full(rate: Rate, now: BootTime) -> Self {
        Bucket { thousandths: rate.burst * 1000, at: now }
    }

    fn fill(&mut self, rate: Rate, now: BootTime) {
        let since = now.since(self.at).as_millis() as u64;
        let gained = since.saturating_mul(rate.per_second);
        self.thousandths = self.thousandths.saturating_add(gained).min(rate.burst * 1000);
        self.at = self.at + Duration::from_millis(since);
    }

    fn has_one(&self) -> bool {
        self.thousandths >= 1000
    }

    fn take(&mut self) {
        self.thousandths -= 1000;
    }

    fn is_full(&self, rate: Rate) -> bool {
        self.thousandths >= rate.burst * 1000
    }
}

#[derive(Debug)]
pub struct Buckets {
    rate: Mutex<Rate>,
    /// The bucket that all addresses share, if there is one.
    node: Option<Mutex<Bucket>>,
    sources: Mutex<HashMap<IpAddr, Bucket>>,
}

impl Buckets {
    pub fn new(rate: Rate, now: BootTime) -> Self {
        Buckets { node: Some(Mutex::new(Bucket::full(rate, now))), ..Buckets::of_sources(rate) }
    }

    /// Without a bucket that all addresses share.
    pub fn of_sources(rate: Rate) -> Self {
        Buckets { rate: Mutex::new(rate), node: None, sources: Mutex::default() }
    }

    /// The buckets keep their tokens, up to the new maximum.
    pub fn set_rate(&self, rate: Rate) {
        *self.rate.lock() = rate;
    }

    /// Whether the address has a token left. Takes none.
    pub fn has_one(&self, source: IpAddr, now: BootTime) -> bool {
        let rate = *self.rate.lock();
        self.sources.lock().get_mut(&network_of(source)).is_none_or(|bucket| {
            bucket.fill(rate, now);
            bucket.has_one()
        })
    }

    /// Takes a token from the address's bucket and one from the node's, or none at all.
    pub fn admit(&self, source: IpAddr, now: BootTime) -> bool {
        let rate = *self.rate.lock();
        let mut sources = self.sources.lock();
        let source = network_of(source);
        if sources.len() >= SOURCES && !sources.contains_key(&source) {
            make_room(&mut sources, rate, now);
        }
        let bucket = sources.entry(source).or_insert_with(|| Bucket::full(rate, now));
        bucket.fill(rate, now);
        let mut node = self.node.as_ref().map(|node| node.lock());
        if let Some(node) = &mut node {
            node.fill(rate, now);
        }
        let admitted = bucket.has_one() && node.as_ref().is_none_or(|node| node.has_one());
        if admitted {
            bucket.take();
            if let Some(node) = &mut node {
                node.take();
            }
        }
        admitted
    }
}

fn make_room(sources: &mut HashMap<IpAddr, Bucket>, rate: Rate, now: BootTime) {
    sources.retain(|_, bucket| {
        bucket.fill(rate, now);
        !bucket.is_full(rate)
    });
    if sources.len() >= SOURCES {
        sources.clear();
    }
}

/// An IPv6 host can choose among all addresses of its /64 network, so the network counts as one address.
fn network_of(source: IpAddr) -> IpAddr {
    match source.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buckets(burst: u64, per_second: u64) -> Buckets {
        Buckets::new(Rate { burst, per_second }, BootTime::from_millis(0))
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_source_gets_a_burst_and_then_its_rate() {
        let buckets = buckets(3, 10);
        let source = address("192.0.2.1");
        assert_eq!(
            [0, 0, 0, 0].map(|now| buckets.admit(source, BootTime::from_millis(now))),
            [true, true, true, false]
        );
        assert!(
            !buckets.has_one(source, BootTime::from_millis(99)) && !buckets.admit(source, BootTime::from_millis(99))
        );
        assert!(
            buckets.has_one(source, BootTime::from_millis(100)) && buckets.admit(source, BootTime::from_millis(100))
        );
        assert!(!buckets.admit(source, BootTime::from_millis(150)));
        assert_eq!(
            [10_000; 4].map(|now| buckets.admit(source, BootTime::from_millis(now))),
            [true, true, true, false],
            "no more than a burst"
        );
    }

    #[test]
    fn all_sources_together_get_no_more_than_the_node_where_it_has_a_bucket() {
        let admitted = |buckets: &Buckets| {
            (0..10).filter(|host| buckets.admit([192, 0, 2, *host].into(), BootTime::from_millis(0))).count()
        };
        assert_eq!(admitted(&buckets(3, 10)), 3);
        assert_eq!(admitted(&Buckets::of_sources(Rate { burst: 3, per_second: 10 })), 10);
    }

    #[test]
    fn one_ipv6_network_is_one_source() {
        assert_eq!(network_of(address("2001:db8::1")), network_of(address("2001:db8::ffff:1")));
        assert_ne!(network_of(address("2001:db8::1")), network_of(address("2001:db8:0:1::1")));
        assert_eq!(network_of(address("::ffff:192.0.2.1")), address("192.0.2.1"));
    }

    #[test]
    fn the_sources_that_are_remembered_are_bounded() {
        let buckets = buckets(u64::from(u32::MAX), 0);
        for host in 0..=SOURCES as u32 {
            assert!(buckets.admit(IpAddr::from(host.to_be_bytes()), BootTime::from_millis(0)));
        }
        assert!(buckets.sources.lock().len() <= SOURCES);
    }
}
