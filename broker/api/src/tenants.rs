//! Tenants: the customers of a shared cluster, with their quotas.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The quotas of a tenant, for the whole cluster. One that is left out comes from the tenant `*`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantDefinition {
    /// How many of its clients may be connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connections: Option<u64>,
    /// How many sessions it may have, online and offline together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_sessions: Option<u64>,
    /// How many messages its clients may publish each second. Beyond that they are throttled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_rate: Option<u64>,
    /// The same in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_byte_rate: Option<QuotaSize>,
    /// By default an eighth of `retained.max_messages`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_retained_messages: Option<u64>,
    /// By default an eighth of `retained.max_bytes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_retained_bytes: Option<QuotaSize>,
    /// The size of all queues of its sessions and shared subscriptions together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_queued_bytes: Option<QuotaSize>,
    /// The memory that its subscriptions may take on each node. By default an eighth of `node.max_memory`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_subscription_bytes: Option<QuotaSize>,
}

/// A number of bytes, or a size such as `512MiB`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "give a number of bytes, or a size such as \"512MiB\"")]
pub enum QuotaSize {
    Bytes(u64),
    Text(String),
}

/// A tenant, or with the name `*` the default quotas.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TenantView {
    pub name: String,
    /// What an operator has set. Null if the tenant is not declared, and exists only because clients have logged in to it.
    pub definition: Option<TenantDefinition>,
    /// How many of its clients are connected.
    pub online: u64,
    /// Its use of each quota, in a fixed order.
    pub quotas: Vec<QuotaUse>,
}

/// What a tenant uses of one quota.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct QuotaUse {
    /// The field of the definition, such as `max_connections`.
    pub name: String,
    /// Null if it is not known: a shard cannot be read, or this is a rate without a limit, which is not measured.
    pub used: Option<u64>,
    /// The limit that is in force, including the defaults. Null if there is none.
    pub limit: Option<u64>,
}

/// What one request has deleted of a tenant.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TenantRemoval {
    /// Users, policies, block rules and declared groups.
    pub entries: usize,
    pub sessions: usize,
    pub retained_messages: usize,
    pub delayed_messages: u64,
    /// Clients whose presence history was erased.
    pub histories: usize,
    /// Whether the request ran out of time. Repeat it.
    pub more: bool,
}
