//! Validates the quotas of tenants, and converts them to and from their stored form.

use rollcall_api::tenants::{QuotaSize, TenantDefinition};
use rollcall_proto::tenant::Tenant;
use rollcall_state::tenants::{DEFAULT_QUOTAS_ENTRY, TenantQuotas};

use super::size::parse_size_field;
use crate::problem::Problem;

/// Parses the `tenant` of a definition.
pub(crate) fn parse_tenant_field(name: &str) -> Result<Tenant, Problem> {
    Tenant::parse(name).map_err(|error| Problem::invalid(format!("tenant: {name:?}: {error}")))
}

/// Parses the name of a tenant in a path or a query.
pub(crate) fn parse_tenant_parameter(name: &str) -> Result<Tenant, Problem> {
    Tenant::parse(name).map_err(|error| Problem::bad_request(format!("{name:?}: {error}")))
}

pub(crate) fn validate_entry_name(name: &str) -> Result<(), Problem> {
    if name == DEFAULT_QUOTAS_ENTRY { Ok(()) } else { parse_tenant_parameter(name).map(drop) }
}

pub(super) fn stored_quotas(definition: TenantDefinition) -> Result<TenantQuotas, Problem> {
    let quotas = TenantQuotas {
        max_connections: definition.max_connections,
        max_sessions: definition.max_sessions,
        publish_rate: definition.publish_rate,
        publish_byte_rate: size_bytes("publish_byte_rate", definition.publish_byte_rate)?,
        max_retained_messages: definition.max_retained_messages,
        max_retained_bytes: size_bytes("max_retained_bytes", definition.max_retained_bytes)?,
        max_queued_bytes: size_bytes("max_queued_bytes", definition.max_queued_bytes)?,
        max_subscription_bytes: size_bytes("max_subscription_bytes", definition.max_subscription_bytes)?,
    };
    for (field, rate) in [("publish_rate", quotas.publish_rate), ("publish_byte_rate", quotas.publish_byte_rate)] {
        if rate == Some(0) {
            return Err(Problem::invalid(format!(
                "{field}: give at least 1, or leave it out. A policy can forbid publishing"
            )));
        }
    }
    Ok(quotas)
}

pub(crate) fn tenant_definition(quotas: TenantQuotas) -> TenantDefinition {
    TenantDefinition {
        max_connections: quotas.max_connections,
        max_sessions: quotas.max_sessions,
        publish_rate: quotas.publish_rate,
        publish_byte_rate: quotas.publish_byte_rate.map(QuotaSize::Bytes),
        max_retained_messages: quotas.max_retained_messages,
        max_retained_bytes: quotas.max_retained_bytes.map(QuotaSize::Bytes),
        max_queued_bytes: quotas.max_queued_bytes.map(QuotaSize::Bytes),
        max_subscription_bytes: quotas.max_subscription_bytes.map(QuotaSize::Bytes),
    }
}

fn size_bytes(field: &str, size: Option<QuotaSize>) -> Result<Option<u64>, Problem> {
    let parse = |size| match size {
        QuotaSize::Bytes(bytes) => Ok(bytes),
        QuotaSize::Text(text) => parse_size_field(field, &text),
    };
    size.map(parse).transpose()
}
