//! The quotas of tenants, and the limits on rates, which no single log can enforce. Those on stored messages are in
//! `shard::tenant_storage`, and the roster enforces the others.

mod events;
mod rates;

use rollcall_state::tenants::{DEFAULT_SHARE_DIVISOR, TenantQuotas};

pub(crate) use events::EventBudgets;
pub(crate) use events::{EventCause, event_units};
pub use rates::{RateLimiter, TenantRates};

use crate::node::config::ClusterNodeConfig;

// The parts of the state budget that one tenant may use by default, in eighths. Together they leave room for others.
const SUBSCRIPTION_EIGHTHS: u64 = 3;
const SESSION_EIGHTHS: u64 = 2;
const RETAINED_TOPIC_EIGHTHS: u64 = 1;
/// A session may have this much of names and a will on average, if an operator has set the number of a tenant's sessions.
const BYTES_PER_ALLOWED_SESSION: u64 = 16 << 10;

/// Returns the quotas that are in force for a tenant: those in the registry, or else a share of what all tenants have together.
pub(crate) fn with_default_shares(stored: TenantQuotas, config: &ClusterNodeConfig, budget_bytes: u64) -> TenantQuotas {
    stored.or(TenantQuotas {
        max_retained_messages: Some(config.retained_limits.max_messages.div_ceil(DEFAULT_SHARE_DIVISOR)),
        max_retained_bytes: Some(config.retained_limits.max_bytes.div_ceil(DEFAULT_SHARE_DIVISOR)),
        max_subscription_bytes: Some(budget_bytes / 8 * SUBSCRIPTION_EIGHTHS),
        ..TenantQuotas::default()
    })
}

/// Returns how much of the state budget a tenant's sessions and wills may take.
pub(crate) fn session_memory_share(stored: TenantQuotas, budget_bytes: u64) -> u64 {
    let allowed_count = stored.max_sessions.max(stored.max_connections).unwrap_or(0);
    (budget_bytes / 8 * SESSION_EIGHTHS).max(allowed_count.saturating_mul(BYTES_PER_ALLOWED_SESSION))
}

/// Returns how much of the state budget a tenant's retained topics may take, unless an operator has set their number.
pub(crate) fn retained_memory_share(stored: TenantQuotas, budget_bytes: u64) -> Option<u64> {
    stored.max_retained_messages.is_none().then_some(budget_bytes / 8 * RETAINED_TOPIC_EIGHTHS)
}
