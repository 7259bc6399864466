//! Holds the wills of a tenant to its publish rates.
//!
//! A will can be neither refused nor held back when it is published. So it leaves a debt, during which the tenant's clients
//! cannot connect with another one. Each node charges the wills of its own connections to an equal share of the rates.

use rollcall_proto::time::BootTime;
use rollcall_state::tenants::TenantQuotas;
use rollcall_util::bucket::{BucketRate, TokenBucket};

/// A tenant's whole fleet may lose its connections this many times in a row without a debt.
const FREE_OUTAGES: f64 = 2.0;
/// The size of a will that those outages allow for.
const USUAL_WILL_BYTES: usize = 1 << 10;
/// A debt is forgiven beyond this many seconds, so that one accident cannot lock a tenant out for hours.
const MAX_DEBT_SECS: f64 = 300.0;

/// The wills of one tenant, in seconds of its rates.
#[derive(Debug, Default)]
pub(super) struct WillMeter {
    bucket: TokenBucket,
    /// The most sessions that the tenant has had. In an outage, those without expiry end one after the other.
    fleet_size: u64,
}

/// What a tenant's wills on this node are held to.
#[derive(Debug, Clone, Copy)]
pub(super) struct WillLimits {
    pub quotas: TenantQuotas,
    /// The tenant's sessions in the whole cluster.
    pub session_count: u64,
    /// This node's part of the rates.
    pub share: f64,
}

impl WillMeter {
    pub fn charge(&mut self, bytes: usize, limits: WillLimits, now: BootTime) {
        let rate = self.rate(limits);
        self.bucket.take(seconds_of(bytes, limits.quotas), rate, now);
        self.bucket.rescale(|spent| spent.min(rate.burst + MAX_DEBT_SECS * limits.share));
    }

    /// Returns whether a client may bring another will.
    pub fn admits(&mut self, limits: WillLimits, now: BootTime) -> bool {
        let rate = self.rate(limits);
        self.bucket.has(0.0, rate, now)
    }

    pub fn is_idle(&self, share: f64, now: BootTime) -> bool {
        self.bucket.spent(BucketRate { burst: 0.0, per_second: share }, now) == 0.0
    }

    fn rate(&mut self, limits: WillLimits) -> BucketRate {
        self.fleet_size = self.fleet_size.max(limits.session_count.max(1));
        let outage_secs = self.fleet_size as f64 * seconds_of(USUAL_WILL_BYTES, limits.quotas);
        BucketRate { burst: 1.0 + FREE_OUTAGES * outage_secs, per_second: limits.share }
    }
}

/// Returns for how long a message uses up the stricter of the rates.
fn seconds_of(bytes: usize, quotas: TenantQuotas) -> f64 {
    let seconds = |amount: usize, rate: Option<u64>| rate.map_or(0.0, |rate| amount as f64 / rate.max(1) as f64);
    seconds(1, quotas.publish_rate).max(seconds(bytes, quotas.publish_byte_rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ten_a_second(session_count: u64) -> WillLimits {
        WillLimits {
            quotas: TenantQuotas { publish_rate: Some(10), ..TenantQuotas::default() },
            session_count,
            share: 1.0,
        }
    }

    #[test]
    fn client_that_drops_its_connection_again_and_again_is_held_to_the_rate() {
        let mut meter = WillMeter::default();
        let mut will_count = 0;
        for now in (0..10_000).map(BootTime::from_millis) {
            if meter.admits(ten_a_second(0), now) {
                meter.charge(10, ten_a_second(1), now);
                will_count += 1;
            }
        }
        assert!((110..=115).contains(&will_count), "{will_count}");
    }

    #[test]
    fn whole_fleet_returns_after_an_outage() {
        let mut meter = WillMeter::default();
        let now = BootTime::default();
        (1..=10_000).rev().for_each(|count| meter.charge(10, ten_a_second(count), now));
        assert!(meter.admits(ten_a_second(0), now));
    }
}
