//! Gives each tenant a share of the event log, which all tenants' events pass through in one sequence.
//!
//! A tenant's budget grows with its sessions, so that a whole fleet can always reconnect and subscribe. Only clients that do so over
//! and over use it up.

use std::collections::BTreeMap;
use std::time::Duration;

use rollcall_proto::tenant::Tenant;
use rollcall_proto::time::BootTime;

/// The time in which a used-up budget is refilled.
const REFILL_TIME: Duration = Duration::from_secs(300);
/// The smallest budget, whatever `events.max_stored` is.
const MIN_EVENTS: u64 = 1_000;
const EVENTS_PER_SESSION: u64 = 16;

/// What each tenant has recently spent on this node.
#[derive(Debug, Default)]
pub(crate) struct EventBudgets {
    spent: BTreeMap<Tenant, (f64, BootTime)>,
    cleaned_at: BootTime,
}

impl EventBudgets {
    /// Returns the budget on one node, given that node's part of the tenant's share of the log.
    pub fn size(share_of_log: u64, session_count: u64) -> u64 {
        share_of_log.max(MIN_EVENTS) + EVENTS_PER_SESSION * session_count
    }

    /// Takes `count` events from a budget of `size`, and returns how long it is until the tenant is out of debt.
    pub fn charge(&mut self, tenant: &Tenant, count: usize, size: u64, now: BootTime) -> Duration {
        if now.since(self.cleaned_at) > REFILL_TIME {
            self.spent.retain(|_, (_, at)| now.since(*at) < REFILL_TIME);
            self.cleaned_at = now;
        }
        let size = size as f64;
        let per_second = size / REFILL_TIME.as_secs_f64();
        let (spent, at) = self.spent.entry(tenant.clone()).or_insert((0.0, now));
        // The budget shrinks when sessions end. What they spent within the larger one is no debt.
        let before = (*spent - per_second * now.since(*at).as_secs_f64()).clamp(0.0, size + MIN_EVENTS as f64);
        (*spent, *at) = (before + count as f64, now);
        Duration::from_secs_f64((*spent - size).max(0.0) / per_second)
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
        assert_eq!(budgets.charge(&acme, 3_000, 3_000, now), Duration::ZERO);
        assert_eq!(budgets.charge(&acme, 20, 3_000, now), Duration::from_secs(2));
        assert_eq!(budgets.charge(&globex, 20, 3_000, now), Duration::ZERO);
        assert_eq!(budgets.charge(&acme, 0, 3_000, now + Duration::from_secs(2)), Duration::ZERO);
    }
}
