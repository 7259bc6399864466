//! The quotas of tenants, and the limits on rates, which no single log can enforce. Those on stored messages are in
//! `shard::tenant_storage`, and the roster enforces the others.

mod events;
mod rates;

use rollcall_state::tenants::{DEFAULT_SHARE_DIVISOR, TenantQuotas};

pub(crate) use events::EventBudgets;
pub use events::EventCause;
pub use rates::{RateAdmission, RateLimiter, TenantRates};

use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;

/// Returns the quotas that are in force for a tenant: those in the registry, or else a share of what all tenants have together.
pub(crate) fn effective_quotas(config: &ClusterNodeConfig, replica: &RosterReplica, tenant: &str) -> TenantQuotas {
    let shares = TenantQuotas {
        max_retained_messages: Some(config.retained_limits.max_messages.div_ceil(DEFAULT_SHARE_DIVISOR)),
        max_retained_bytes: Some(config.retained_limits.max_bytes.div_ceil(DEFAULT_SHARE_DIVISOR)),
        max_subscription_bytes: Some(memory_share_bytes(config)),
        ..TenantQuotas::default()
    };
    TenantQuotas::of(replica.roster().registry(), tenant).or(shares)
}

/// Returns how much of each node's memory the subscriptions of one tenant may take by default. So may its wills.
pub(crate) fn memory_share_bytes(config: &ClusterNodeConfig) -> u64 {
    config.memory.max_bytes() / DEFAULT_SHARE_DIVISOR
}
