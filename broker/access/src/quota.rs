//! How fast clients may connect and publish: each client, all clients of a listener, all clients of the node. New
//! connections beyond that are refused. From a client that publishes too fast, the node reads nothing for a while.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_config::Rates;
use rollcall_proto::message::Message;
use rollcall_proto::time::BootTime;

/// A token bucket that may go below zero. Then the next taker has to wait until the debt is paid.
#[derive(Debug)]
struct Allowance {
    per_second: i64,
    /// In thousandths: at a rate of one per second, a millisecond adds one.
    left: i64,
    /// When `left` was computed, to the millisecond.
    at: BootTime,
}

impl Allowance {
    fn new(per_second: u64, now: BootTime) -> Self {
        let per_second = i64::try_from(per_second).unwrap_or(i64::MAX / MILLIS).clamp(1, i64::MAX / MILLIS);
        Allowance { per_second, left: per_second * MILLIS, at: now }
    }

    fn fill(&mut self, now: BootTime) {
        let since = now.since(self.at).as_millis() as u64;
        let full = self.per_second * MILLIS;
        let gained = i64::try_from(since).unwrap_or(i64::MAX);
        self.left = self.left.saturating_add(gained.saturating_mul(self.per_second)).min(full);
        self.at = self.at + Duration::from_millis(since);
    }

    /// How long the caller has to wait before it takes more, in milliseconds.
    fn take(&mut self, amount: usize, now: BootTime) -> u64 {
        self.fill(now);
        self.left = self.left.saturating_sub((amount as i64).saturating_mul(MILLIS));
        u64::try_from(-self.left).map_or(0, |debt| debt.div_ceil(self.per_second.unsigned_abs()))
    }

    /// Takes one if it is there.
    fn admit(&mut self, now: BootTime) -> bool {
        self.fill(now);
        let has_one = self.left >= MILLIS;
        if has_one {
            self.left -= MILLIS;
        }
        has_one
    }
}

const MILLIS: i64 = 1000;

/// The rates of one client, or of many clients together.
#[derive(Debug)]
pub struct Quota {
    connects: Option<Allowance>,
    messages: Option<Allowance>,
    bytes: Option<Allowance>,
}

impl Quota {
    /// `None` if nothing is limited.
    pub fn new(rates: &Rates, now: BootTime) -> Option<Self> {
        let allowance = |per_second: Option<u64>| per_second.map(|per_second| Allowance::new(per_second, now));
        let Rates { connect_rate, publish_rate, publish_bytes } = *rates;
        let is_limited = [connect_rate, publish_rate, publish_bytes].iter().any(Option::is_some);
        let [connects, messages, bytes] = [connect_rate, publish_rate, publish_bytes].map(allowance);
        is_limited.then_some(Quota { connects, messages, bytes })
    }

    /// How long the client is not read after this message, in milliseconds.
    pub fn publish(&mut self, message: &Message, now: BootTime) -> u64 {
        let messages = self.messages.as_mut().map_or(0, |allowance| allowance.take(1, now));
        let bytes = self.bytes.as_mut().map_or(0, |allowance| allowance.take(message.weight(), now));
        messages.max(bytes)
    }
}

/// The quotas that a client shares with others: that of the node, and that of its listener.
#[derive(Debug, Clone, Default)]
pub struct Shared(Vec<Arc<Mutex<Quota>>>);

impl Shared {
    /// Adds another one.
    pub fn with(&self, rates: &Rates, now: BootTime) -> Self {
        let own = Quota::new(rates, now).map(|quota| Arc::new(Mutex::new(quota)));
        Shared(self.0.iter().cloned().chain(own).collect())
    }

    /// Whether one more client may connect now.
    pub fn admit(&self, now: BootTime) -> bool {
        self.0.iter().all(|quota| quota.lock().connects.as_mut().is_none_or(|allowance| allowance.admit(now)))
    }

    /// As [`Quota::publish`].
    pub fn publish(&self, message: &Message, now: BootTime) -> u64 {
        self.0.iter().map(|quota| quota.lock().publish(message, now)).max().unwrap_or_default()
    }

    pub fn is_unlimited(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_s_worth_is_free_and_what_is_overdrawn_has_to_come_back() {
        let mut allowance = Allowance::new(10, BootTime::from_millis(0));
        assert_eq!([4, 6].map(|amount| allowance.take(amount, BootTime::from_millis(0))), [0, 0]);
        assert_eq!(allowance.take(5, BootTime::from_millis(0)), 500);
        assert_eq!(allowance.take(1, BootTime::from_millis(500)), 100, "the debt is paid, and made anew");
        assert_eq!(allowance.take(10, BootTime::from_millis(1_000_000)), 0, "no more than a second's worth is kept");
        assert_eq!(allowance.take(1, BootTime::from_millis(1_000_000)), 100);
    }

    #[test]
    fn clients_come_at_the_rate_of_the_slowest_of_listener_and_node() {
        let rates = |connect_rate| Rates { connect_rate, publish_rate: None, publish_bytes: None };
        let node = Shared::default().with(&rates(Some(3)), BootTime::from_millis(0));
        let one = node.with(&rates(Some(1)), BootTime::from_millis(0));
        let other = node.with(&rates(None), BootTime::from_millis(0));
        assert_eq!([0, 0, 1000].map(|now| one.admit(BootTime::from_millis(now))), [true, false, true]);
        assert_eq!(
            [1000; 4].map(|now| other.admit(BootTime::from_millis(now))).iter().filter(|admitted| **admitted).count(),
            2
        );
        assert!(Shared::default().with(&rates(None), BootTime::from_millis(0)).is_unlimited());
    }
}
