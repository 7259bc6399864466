//! Collects what tenants use of their quotas.

use std::collections::BTreeMap;

use rollcall_access::registry::parse_value;
use rollcall_api::tenants::{QuotaUse, TenantView};
use rollcall_cluster::Cluster;
use rollcall_schema::node::StoredByTenant;
use rollcall_state::tenants::TENANTS_SECTION;

use crate::resources::tenants::tenant_definition;

/// `stored` is `None` if a shard cannot be read.
pub(super) async fn tenant_views(
    cluster: &Cluster,
    names: &[&str],
    stored: Option<&BTreeMap<String, StoredByTenant>>,
) -> Vec<TenantView> {
    let rates = cluster.tenants().rates.measure(names).await;
    let roster = cluster.roster().clone();
    let view = |(name, [messages, bytes]): (&&str, [u64; 2])| {
        let sessions = roster.sessions().of_tenant(name);
        let stored = stored.map(|stored| stored.get(*name).copied().unwrap_or_default());
        let limits = cluster.quotas_of(name);
        let quotas = [
            ("max_connections", Some(sessions.connections), limits.max_connections),
            ("max_sessions", Some(sessions.sessions), limits.max_sessions),
            ("publish_rate", limits.publish_rate.and(Some(messages)), limits.publish_rate),
            ("publish_byte_rate", limits.publish_byte_rate.and(Some(bytes)), limits.publish_byte_rate),
            ("max_retained_messages", stored.map(|stored| stored.retained_messages), limits.max_retained_messages),
            ("max_retained_bytes", stored.map(|stored| stored.retained_bytes), limits.max_retained_bytes),
            ("max_queued_bytes", stored.map(|stored| stored.queued_bytes), limits.max_queued_bytes),
            ("max_subscription_bytes", Some(sessions.subscription_bytes), limits.max_subscription_bytes),
        ];
        TenantView {
            name: (*name).to_owned(),
            definition: roster.registry().get(TENANTS_SECTION, name).and_then(parse_value).map(tenant_definition),
            online: sessions.connections,
            quotas: quotas.map(|(name, used, limit)| QuotaUse { name: name.to_owned(), used, limit }).into(),
        }
    };
    names.iter().zip(rates).map(view).collect()
}
