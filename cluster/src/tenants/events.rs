//! Gives each tenant a share of the event log, which all tenants' events pass through in one sequence.
//!
//! A tenant's budget grows with its sessions, so that a whole fleet can always reconnect and subscribe. Only clients that do so over
//! and over use it up. Budgets are in *units*: an ordinary event is one, and a large event one for each KiB.

use std::collections::BTreeMap;
use std::time::Duration;

use rollcall_proto::tenant::Tenant;
use rollcall_proto::time::BootTime;
use rollcall_state::roster::TenantSessions;
use rollcall_util::bucket::{BucketRate, TokenBucket};

/// The time in which a used-up budget is refilled.
const REFILL_TIME: Duration = Duration::from_secs(300);
/// The smallest budget, whatever `events.max_stored` is.
const MIN_EVENTS: u64 = 1_000;
/// Connects may exceed the budget by this fraction (1/n), so that one restless subscriber does not lock out its tenant.
const CONNECT_HEADROOM_DIVISOR: f64 = 4.0;
const EVENTS_PER_SESSION: u64 = 16;
const BYTES_PER_UNIT: u64 = 1 << 10;

/// What is about to cause lifecycle events of this many units.
#[derive(Debug, Clone, Copy)]
pub(crate) enum EventCause {
    Connect(u64),
    Subscribe(u64),
}

/// Returns the units of events that take this many bytes.
pub(crate) fn event_units(bytes: u64) -> u64 {
    bytes.div_ceil(BYTES_PER_UNIT)
}

/// What each tenant has recently spent on this node.
#[derive(Debug, Default)]
pub(crate) struct EventBudgets {
    /// With the time of the last charge.
    buckets: BTreeMap<Tenant, (TokenBucket, BootTime)>,
    cleaned_at: BootTime,
}

impl EventBudgets {
    /// Returns the budget on one node, given the tenant's share of the log.
    pub fn size(share_of_log: u64, used: TenantSessions) -> u64 {
        share_of_log.max(MIN_EVENTS) + EVENTS_PER_SESSION * (used.sessions + used.name_bytes / BYTES_PER_UNIT)
    }

    /// Takes events from a budget of `size`, and returns whether they were left.
    pub fn try_charge(&mut self, tenant: &Tenant, cause: EventCause, size: u64, now: BootTime) -> bool {
        if now.since(self.cleaned_at) > REFILL_TIME {
            self.buckets.retain(|_, (_, at)| now.since(*at) < REFILL_TIME);
            self.cleaned_at = now;
        }
        let size = size as f64;
        let with_headroom = size + size / CONNECT_HEADROOM_DIVISOR;
        let (units, burst) = match cause {
            EventCause::Connect(units) => (units, with_headroom),
            EventCause::Subscribe(units) => (units, size),
        };
        let (bucket, charged_at) = self.buckets.entry(tenant.clone()).or_default();
        *charged_at = now;
        // The budget shrinks when sessions end. What they spent within the larger one is no debt.
        bucket.rescale(|spent| spent.min(with_headroom));
        bucket.try_take(units as f64, BucketRate { burst, per_second: size / REFILL_TIME.as_secs_f64() }, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_used_up_for_one_tenant_and_refills() {
        let [acme, globex] = ["acme", "globex"].map(|name| Tenant::parse(name).unwrap());
        let mut budgets = EventBudgets::default();
        let now = BootTime::default();
        assert!(budgets.try_charge(&acme, EventCause::Subscribe(3_000), 3_000, now));
        assert!(!budgets.try_charge(&acme, EventCause::Subscribe(1), 3_000, now));
        assert!(budgets.try_charge(&globex, EventCause::Subscribe(1), 3_000, now));
        assert!(budgets.try_charge(&acme, EventCause::Subscribe(20), 3_000, now + Duration::from_secs(2)));
        let connect_count =
            (0..1_000).filter(|_| budgets.try_charge(&acme, EventCause::Connect(2), 3_000, now)).count();
        assert_eq!(connect_count, 375);
    }
}
