//! What the registry says about tenants: whether the cluster has them, and their quotas.

use bytes::Bytes;
use rollcall_schema::roster::TenantQuota;
use serde::{Deserialize, Serialize};

use crate::roster::Registry;
use crate::roster::upgrade::FEATURES_SECTION;

/// The registry section of [`TenantQuotas`], by the name of the tenant.
pub const TENANTS_SECTION: &str = "tenants";
/// The entry of [`TENANTS_SECTION`] with the quotas of the tenants that do not set their own.
pub const DEFAULT_QUOTAS_ENTRY: &str = "*";
/// Without a quota, one tenant may use this fraction (1/N) of a limit that all share.
pub const DEFAULT_SHARE_DIVISOR: u64 = 8;

/// How far the cluster has come in switching tenants on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TenantMode {
    /// Names that begin with `$tenant/` are like any other.
    Off,
    /// Those names are guarded, but no tenant logs in yet: a retained message may have got one just before.
    Reserved,
    /// It stays on for ever.
    On,
}

impl TenantMode {
    /// The section and the name of the registry entry that stores the mode.
    pub const REGISTRY_ENTRY: (&str, &str) = (FEATURES_SECTION, "tenants");

    pub fn of(registry: &Registry) -> Self {
        Self::from_value(registry.get(Self::REGISTRY_ENTRY.0, Self::REGISTRY_ENTRY.1))
    }

    pub(crate) fn from_value(value: Option<&Bytes>) -> Self {
        match value.map(|value| &value[..]) {
            None => TenantMode::Off,
            Some(b"on") => TenantMode::On,
            Some(_) => TenantMode::Reserved,
        }
    }

    /// Returns the value of the registry entry.
    pub fn to_value(self) -> Option<Bytes> {
        match self {
            TenantMode::Off => None,
            TenantMode::Reserved => Some(Bytes::from_static(b"reserved")),
            TenantMode::On => Some(Bytes::from_static(b"on")),
        }
    }
}

/// The quotas of one tenant, for the whole cluster. One that is absent comes from [`DEFAULT_QUOTAS_ENTRY`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantQuotas {
    pub max_connections: Option<u64>,
    /// Online and offline together.
    pub max_sessions: Option<u64>,
    /// Messages per second.
    pub publish_rate: Option<u64>,
    /// Bytes per second.
    pub publish_byte_rate: Option<u64>,
    pub max_retained_messages: Option<u64>,
    pub max_retained_bytes: Option<u64>,
    pub max_queued_bytes: Option<u64>,
    pub max_subscription_bytes: Option<u64>,
}

impl TenantQuotas {
    /// Returns what the registry sets for a tenant, by its own entry or by the default one.
    pub fn of(registry: &Registry, tenant: &str) -> Self {
        let stored = |name| -> Self {
            let value = registry.get(TENANTS_SECTION, name);
            value.and_then(|value| serde_json::from_slice(value).ok()).unwrap_or_default()
        };
        stored(tenant).or(stored(DEFAULT_QUOTAS_ENTRY))
    }

    /// Fills in the absent quotas from `defaults`.
    #[must_use]
    pub fn or(self, defaults: Self) -> Self {
        TenantQuotas {
            max_connections: self.max_connections.or(defaults.max_connections),
            max_sessions: self.max_sessions.or(defaults.max_sessions),
            publish_rate: self.publish_rate.or(defaults.publish_rate),
            publish_byte_rate: self.publish_byte_rate.or(defaults.publish_byte_rate),
            max_retained_messages: self.max_retained_messages.or(defaults.max_retained_messages),
            max_retained_bytes: self.max_retained_bytes.or(defaults.max_retained_bytes),
            max_queued_bytes: self.max_queued_bytes.or(defaults.max_queued_bytes),
            max_subscription_bytes: self.max_subscription_bytes.or(defaults.max_subscription_bytes),
        }
    }
}

/// Returns the field of [`TenantQuotas`] that sets a quota.
pub fn quota_name(quota: TenantQuota) -> &'static str {
    match quota {
        TenantQuota::Connections => "max_connections",
        TenantQuota::Sessions => "max_sessions",
        TenantQuota::SubscriptionBytes => "max_subscription_bytes",
        TenantQuota::RetainedMessages => "max_retained_messages",
        TenantQuota::RetainedBytes => "max_retained_bytes",
        TenantQuota::QueuedBytes => "max_queued_bytes",
        TenantQuota::PublishRate => "publish_rate",
        // These have no field: they follow from `events.max_stored` and `node.max_memory`.
        TenantQuota::Events => "lifecycle_events",
        TenantQuota::SessionMemory => "session_memory",
        TenantQuota::RetainedMemory => "retained_memory",
    }
}

/// Returns the explanation of a refusal, for the client and for events.
pub fn describe_refusal(tenant: &str, quota: TenantQuota) -> String {
    format!("the tenant {tenant} has reached its quota {}", quota_name(quota))
}
