//! Rate limits on connecting and publishing, for one client, one listener or the whole node.
//!
//! Connections above the limit wait before their TLS handshake, or else are refused. A client that publishes too fast is
//! throttled: the node stops reading from it for a while.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_config::RateLimits;
use rollcall_proto::message::Message;
use rollcall_proto::time::BootTime;
use rollcall_util::bucket::{BucketRate, TokenBucket};

/// A token bucket whose burst is one second of its rate.
#[derive(Debug)]
struct PerSecondLimit {
    rate: BucketRate,
    bucket: TokenBucket,
}

impl PerSecondLimit {
    fn new(per_second: u64) -> Self {
        PerSecondLimit { rate: BucketRate::new(per_second.max(1), per_second.max(1)), bucket: TokenBucket::default() }
    }

    /// Takes `amount` tokens, and returns how long the caller must wait before taking more.
    fn take(&mut self, amount: usize, now: BootTime) -> Duration {
        self.bucket.take(amount as f64, self.rate, now)
    }

    fn has(&self, amount: f64, now: BootTime) -> bool {
        self.bucket.has(amount, self.rate, now)
    }

    fn try_take_one(&mut self, now: BootTime) -> bool {
        self.bucket.try_take(1.0, self.rate, now)
    }
}

/// A limit on connections that is shared by those that wait for it, and those that are refused at once. Neither kind can take
/// more than half of the rate away from the other.
#[derive(Debug)]
struct ConnectRate {
    all: PerSecondLimit,
    /// The half that waiting connections get even if the others have emptied `all`. They leave a debt there.
    waiting_share: PerSecondLimit,
}

impl ConnectRate {
    fn new(per_second: u64) -> Self {
        ConnectRate { all: PerSecondLimit::new(per_second), waiting_share: PerSecondLimit::new(per_second / 2) }
    }

    /// Beyond their share, waiting connections leave half of the burst to the others.
    fn allows_reservation(&mut self, now: BootTime) -> bool {
        self.waiting_share.has(1.0, now) || self.all.has((self.all.rate.burst / 2.0).floor() + 1.0, now)
    }

    /// Returns whether the reservation counts towards the share of the waiting connections.
    fn reserve(&mut self, now: BootTime) -> bool {
        self.all.take(1, now);
        self.waiting_share.try_take_one(now)
    }

    fn refund(&mut self, is_from_share: bool) {
        self.all.bucket.refund(1.0, 0.0);
        if is_from_share {
            self.waiting_share.bucket.refund(1.0, 0.0);
        }
    }
}

/// The rate limits of one client, or of a group of clients together.
#[derive(Debug)]
pub struct RateQuota {
    connects: Option<Box<ConnectRate>>,
    messages: Option<PerSecondLimit>,
    bytes: Option<PerSecondLimit>,
}

impl RateQuota {
    /// Creates the quota, or returns `None` if `rates` sets no limit.
    pub fn new(rates: &RateLimits) -> Option<Self> {
        let RateLimits { connect_rate, publish_rate, publish_byte_rate } = *rates;
        let is_limited = [connect_rate, publish_rate, publish_byte_rate].iter().any(Option::is_some);
        let connects = connect_rate.map(|per_second| Box::new(ConnectRate::new(per_second)));
        let [messages, bytes] = [publish_rate, publish_byte_rate].map(|per_second| per_second.map(PerSecondLimit::new));
        is_limited.then_some(RateQuota { connects, messages, bytes })
    }

    /// Charges a published message to the quota. Returns for how many milliseconds to stop reading from the client.
    pub fn charge_publish(&mut self, message: &Message, now: BootTime) -> u64 {
        let messages = self.messages.as_mut().map(|limit| limit.take(1, now));
        let bytes = self.bytes.as_mut().map(|limit| limit.take(message.memory_bytes(), now));
        messages.max(bytes).unwrap_or_default().as_micros().div_ceil(1_000) as u64
    }
}

/// The quotas that a client shares with others: the node's and its listener's.
#[derive(Debug, Clone, Default)]
pub struct SharedQuotas(Vec<Arc<Mutex<RateQuota>>>);

impl SharedQuotas {
    /// Returns these quotas plus a new one for `rates`.
    pub fn with_quota(&self, rates: &RateLimits) -> Self {
        let own = RateQuota::new(rates).map(|quota| Arc::new(Mutex::new(quota)));
        SharedQuotas(self.0.iter().cloned().chain(own).collect())
    }

    /// Charges one connection to the quotas, and returns whether all of them allow it.
    pub fn try_admit_connection(&self, now: BootTime) -> bool {
        self.0.iter().all(|quota| quota.lock().connects.as_mut().is_none_or(|rate| rate.all.try_take_one(now)))
    }

    pub fn limits_connections(&self) -> bool {
        self.0.iter().any(|quota| quota.lock().connects.is_some())
    }

    /// Charges a connection ahead of its CONNECT. Returns `None` if it must wait.
    pub fn try_reserve_connection(&self, now: BootTime) -> Option<ConnectionReservation> {
        if !self.0.iter().all(|quota| quota.lock().connects.as_mut().is_none_or(|rate| rate.allows_reservation(now))) {
            return None;
        }
        // Another thread may have emptied a bucket since. That only causes a debt, which the next connections wait for.
        let charge = |quota: &Arc<Mutex<RateQuota>>| {
            let is_from_share = quota.lock().connects.as_mut()?.reserve(now);
            Some(ConnectCharge { quota: quota.clone(), is_from_share })
        };
        Some(ConnectionReservation(self.0.iter().filter_map(charge).collect()))
    }

    /// Charges a published message to every quota, and returns the longest delay. See [`RateQuota::charge_publish`].
    pub fn charge_publish(&self, message: &Message, now: BootTime) -> u64 {
        self.0.iter().map(|quota| quota.lock().charge_publish(message, now)).max().unwrap_or_default()
    }

    pub fn is_unlimited(&self) -> bool {
        self.0.is_empty()
    }
}

/// A connection that has been charged before its CONNECT. Dropping it refunds the charge, so that failed handshakes do not
/// keep other clients out.
#[derive(Debug)]
pub struct ConnectionReservation(Vec<ConnectCharge>);

#[derive(Debug)]
struct ConnectCharge {
    quota: Arc<Mutex<RateQuota>>,
    is_from_share: bool,
}

impl ConnectionReservation {
    /// Makes the charge final.
    pub fn consume(mut self) {
        self.0.clear();
    }
}

impl Drop for ConnectionReservation {
    fn drop(&mut self) {
        for ConnectCharge { quota, is_from_share } in &self.0 {
            if let Some(rate) = &mut quota.lock().connects {
                rate.refund(*is_from_share);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_either_kind_of_connection_leaves_the_other_half_of_the_rate() {
        let rates = RateLimits { connect_rate: Some(10), publish_rate: None, publish_byte_rate: None };
        let quotas = SharedQuotas::default().with_quota(&rates);
        let mut admitted = [0, 0];
        for now in (0..100_000).step_by(10).map(BootTime::from_millis) {
            admitted[0] += usize::from(quotas.try_admit_connection(now));
            let failed_handshake = quotas.try_reserve_connection(now);
            drop(failed_handshake);
            admitted[1] +=
                usize::from(quotas.try_reserve_connection(now).map(ConnectionReservation::consume).is_some());
        }
        assert!(admitted.iter().all(|count| (490..=520).contains(count)), "{admitted:?}");
    }

    #[test]
    fn reservations_leave_half_of_the_burst_and_are_refunded_unless_consumed() {
        let now = BootTime::from_millis(0);
        let rates = RateLimits { connect_rate: Some(4), publish_rate: None, publish_byte_rate: None };
        let quotas = SharedQuotas::default().with_quota(&rates);
        let [used, failed] = [(); 2].map(|()| quotas.try_reserve_connection(now).unwrap());
        assert!(quotas.try_reserve_connection(now).is_none());
        used.consume();
        drop(failed);
        assert_eq!([(); 4].map(|()| quotas.try_admit_connection(now)), [true, true, true, false]);
    }

    #[test]
    fn burst_of_one_second_is_free_and_debt_causes_a_delay() {
        let mut bucket = PerSecondLimit::new(10);
        assert_eq!([4, 6].map(|amount| bucket.take(amount, BootTime::from_millis(0)).as_millis()), [0, 0]);
        assert_eq!(bucket.take(5, BootTime::from_millis(0)).as_millis(), 500);
        assert_eq!(
            bucket.take(1, BootTime::from_millis(500)).as_millis(),
            100,
            "the old debt is repaid before the new one"
        );
        assert_eq!(
            bucket.take(10, BootTime::from_millis(1_000_000)).as_millis(),
            0,
            "no more than a second's worth is kept"
        );
        assert_eq!(bucket.take(1, BootTime::from_millis(1_000_000)).as_millis(), 100);
    }

    #[test]
    fn connections_are_limited_by_both_listener_and_node() {
        let rates = |connect_rate| RateLimits { connect_rate, publish_rate: None, publish_byte_rate: None };
        let node = SharedQuotas::default().with_quota(&rates(Some(3)));
        let one = node.with_quota(&rates(Some(1)));
        let other = node.with_quota(&rates(None));
        assert_eq!([0, 0, 1000].map(|now| one.try_admit_connection(BootTime::from_millis(now))), [true, false, true]);
        assert_eq!(
            [1000; 4]
                .map(|now| other.try_admit_connection(BootTime::from_millis(now)))
                .iter()
                .filter(|admitted| **admitted)
                .count(),
            2
        );
        assert!(SharedQuotas::default().with_quota(&rates(None)).is_unlimited());
    }
}
