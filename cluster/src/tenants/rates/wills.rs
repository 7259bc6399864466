//! Holds the wills of a tenant to its publish rates.
//!
//! A will can be neither refused nor held back when it is published. So it leaves a debt, during which the tenant's clients
//! cannot connect with another one. Every node sees all wills, and so needs no share of the rates.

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
    /// The most sessions that the tenant has had. Those without expiry are gone by the time that their wills are charged.
    fleet_size: u64,
}

impl WillMeter {
    /// Charges a will, while its tenant has `session_count` sessions.
    pub fn charge(&mut self, bytes: usize, session_count: u64, quotas: TenantQuotas, now: BootTime) {
        self.fleet_size = self.fleet_size.max(session_count + 1);
        let rate = self.rate(quotas);
        self.bucket.take(seconds_of(bytes, quotas), rate, now);
        self.bucket.rescale(|spent| spent.min(rate.burst + MAX_DEBT_SECS));
    }

    /// Returns whether a client may bring another will, while its tenant has `session_count` sessions.
    pub fn admits(&mut self, session_count: u64, quotas: TenantQuotas, now: BootTime) -> bool {
        self.fleet_size = self.fleet_size.max(session_count + 1);
        self.bucket.has(0.0, self.rate(quotas), now)
    }

    pub fn is_idle(&self, now: BootTime) -> bool {
        self.bucket.spent(BucketRate::new(0, 1), now) == 0.0
    }

    fn rate(&self, quotas: TenantQuotas) -> BucketRate {
        let outage_secs = self.fleet_size as f64 * seconds_of(USUAL_WILL_BYTES, quotas);
        BucketRate { burst: 1.0 + FREE_OUTAGES * outage_secs, per_second: 1.0 }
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

    fn ten_a_second() -> TenantQuotas {
        TenantQuotas { publish_rate: Some(10), ..TenantQuotas::default() }
    }

    #[test]
    fn client_that_drops_its_connection_again_and_again_is_held_to_the_rate() {
        let mut meter = WillMeter::default();
        let mut will_count = 0;
        for now in (0..10_000).map(BootTime::from_millis) {
            if meter.admits(0, ten_a_second(), now) {
                meter.charge(10, 0, ten_a_second(), now);
                will_count += 1;
            }
        }
        assert!((110..=115).contains(&will_count), "{will_count}");
    }

    #[test]
    fn whole_fleet_returns_after_an_outage() {
        let mut meter = WillMeter::default();
        let now = BootTime::default();
        assert!((0..10_000).all(|count| meter.admits(count, ten_a_second(), now)));
        (0..10_000).for_each(|_| meter.charge(10, 0, ten_a_second(), now));
        assert!(meter.admits(0, ten_a_second(), now));
    }
}
