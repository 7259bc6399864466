//! The metrics about tenants, which are read at scrape time.

use std::time::Duration;

use rollcall_api::tenants::QuotaUse;
use rollcall_cluster::Cluster;
use rollcall_state::tenants::{DEFAULT_QUOTAS_ENTRY, TENANTS_SECTION};
use rollcall_telemetry::exposition::MetricsText;
use rollcall_telemetry::table;
use tokio::time::timeout;

use super::view::tenant_views;
use crate::deferred::Deferred;

/// The longest that a scrape waits for the shards.
const STORAGE_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Renders the metrics of the declared tenants. Logins can make up any number of others.
pub(crate) async fn render_tenant_metrics(cluster: &Deferred<Cluster>) -> String {
    let Some(cluster) = cluster.get().ok().filter(|cluster| cluster.has_tenants()) else { return String::new() };
    let roster = cluster.roster().clone();
    let entries = roster.registry().entries(TENANTS_SECTION, None);
    let names: Vec<&str> = entries.map(|(name, _)| name).filter(|name| *name != DEFAULT_QUOTAS_ENTRY).collect();
    if names.is_empty() || !cluster.status().has_current_roster() {
        return String::new();
    }
    let stored = timeout(STORAGE_READ_TIMEOUT, cluster.tenants().storage.totals(None)).await.ok().flatten();
    let views = tenant_views(cluster, &names, stored.as_ref()).await;
    let series = |value_of: fn(&QuotaUse) -> Option<u64>| {
        let quotas = views.iter().flat_map(|view| view.quotas.iter().map(move |quota| (view, quota)));
        quotas.filter_map(move |(view, quota)| Some(([&*view.name, &*quota.name], value_of(quota)? as f64)))
    };
    let mut page = MetricsText::default();
    page.add_labeled(&table::TENANT_USAGE, series(|quota| quota.used));
    page.add_labeled(&table::TENANT_QUOTA, series(|quota| quota.limit));
    page.into_text()
}
