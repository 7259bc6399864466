//! Deletes all that a tenant has. Each step can be repeated, so a later request finishes an interrupted purge.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_access::registry::parse_value;
use rollcall_access::{BLOCK_RULES_SECTION, POLICIES_SECTION, USERS_SECTION};
use rollcall_api::tenants::TenantRemoval;
use rollcall_cluster::{Cluster, DelayedSelection};
use rollcall_core::router::Router;
use rollcall_proto::tenant::Tenant;
use rollcall_state::roster::SessionFilter;
use rollcall_state::shared_group::SHARED_GROUPS_SECTION;
use rollcall_state::tenants::{TENANTS_SECTION, TenantQuotas};
use rollcall_util::blocking::spawn_blocking;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::delayed::cancel_page;
use crate::presence::PresenceQueries;
use crate::presence::retire::retire_clients_of;
use crate::problem::Problem;
use crate::registry::{encode_entry, write_entries, write_entry};
use crate::resources::users::record_removal_of_user;
use crate::retained::clear_matching;

/// How long one request begins further steps.
const REQUEST_TIME_BUDGET: Duration = Duration::from_secs(10);
/// How many entries, sessions or histories are deleted concurrently.
const STEP_SIZE: usize = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct TenantPurge<'a> {
    pub cluster: &'a Cluster,
    pub router: &'a Arc<Router>,
    pub presence: &'a PresenceQueries,
    pub tenant: Tenant,
}

impl TenantPurge<'_> {
    pub(super) async fn run(self) -> Result<TenantRemoval, Problem> {
        // Clients whose tenant comes from a listener or a database would otherwise return at once.
        let closed = TenantQuotas { max_connections: Some(0), ..TenantQuotas::default() };
        write_entry(self.cluster, TENANTS_SECTION, self.tenant.name(), encode_entry(&closed)?).await?;
        let mut removal = TenantRemoval::default();
        removal.more = !self.delete_until(Instant::now() + REQUEST_TIME_BUDGET, &mut removal).await?;
        if !removal.more {
            write_entry(self.cluster, TENANTS_SECTION, self.tenant.name(), None).await?;
        }
        Ok(removal)
    }

    /// Returns whether nothing is left.
    async fn delete_until(&self, deadline: Instant, removal: &mut TenantRemoval) -> Result<bool, Problem> {
        // Sessions go first, so that no client outlasts a policy that restricts it.
        let mut cursor = None;
        while self.has_sessions() {
            removal.sessions += self.end_some_sessions(&mut cursor).await?;
            if Instant::now() > deadline {
                return Ok(false);
            }
        }
        // The wills of those sessions may still retain a message.
        while self.has_pending_wills() {
            sleep(POLL_INTERVAL).await;
            if Instant::now() > deadline {
                return Ok(false);
            }
        }
        for section in [USERS_SECTION, SHARED_GROUPS_SECTION, POLICIES_SECTION, BLOCK_RULES_SECTION] {
            for names in self.entries_in(section).await?.chunks(STEP_SIZE) {
                if section == USERS_SECTION {
                    try_join_all(names.iter().map(|name| record_removal_of_user(self.cluster, name))).await?;
                }
                write_entries(self.cluster, section, names.iter().map(|name| (name.clone(), None)).collect()).await?;
                removal.entries += names.len();
                if Instant::now() > deadline {
                    return Ok(false);
                }
            }
        }
        // A delayed message may be retained when it is due, so these go before the retained ones.
        if !self.cancel_delayed_messages(deadline, removal).await? {
            return Ok(false);
        }
        let retained = clear_matching(self.cluster, self.router, &self.tenant.full_name("#")).await?;
        removal.retained_messages = retained.cleared;
        while !retained.more && Instant::now() < deadline {
            match retire_clients_of(self.cluster, self.presence, self.tenant.clone(), STEP_SIZE).await? {
                0 => return Ok(true),
                count => removal.histories += count,
            }
        }
        Ok(false)
    }

    /// Returns whether no delayed message is left, not even one that is being published.
    async fn cancel_delayed_messages(&self, deadline: Instant, removal: &mut TenantRemoval) -> Result<bool, Problem> {
        let selection = DelayedSelection::Tenant(self.tenant.clone());
        let mut after = None;
        loop {
            let page = cancel_page(self.cluster, &selection, after).await?;
            removal.delayed_messages += page.cancelled;
            if page.too_late > 0 {
                sleep(POLL_INTERVAL).await;
            } else if page.next.is_some() {
                after = page.next;
            } else {
                return Ok(true);
            }
            // The next request scans from the start, so one that stopped among other tenants' messages would never finish.
            let has_found_any = page.too_late > 0 || removal.delayed_messages > 0;
            if has_found_any && Instant::now() > deadline {
                return Ok(false);
            }
        }
    }

    fn has_sessions(&self) -> bool {
        self.cluster.roster().sessions().of_tenant(self.tenant.name()).sessions > 0
    }

    fn has_pending_wills(&self) -> bool {
        self.cluster.roster().wills().iter().any(|will| will.client_id.starts_with(self.tenant.prefix()))
    }

    /// Ends the sessions on the page after `cursor`, and returns their number.
    async fn end_some_sessions(&self, cursor: &mut Option<String>) -> Result<usize, Problem> {
        let roster = self.cluster.roster().clone();
        let filter = SessionFilter { tenant: Some(self.tenant.clone()), ..SessionFilter::default() };
        let page = roster.list_sessions(&filter, cursor.as_deref(), STEP_SIZE);
        *cursor = page.next_cursor;
        let ended = try_join_all(page.items.iter().map(|(id, _)| self.cluster.sessions().kick(id, true))).await?;
        tokio::task::yield_now().await;
        Ok(ended.into_iter().filter(|existed| *existed).count())
    }

    /// Returns the names of the tenant's entries in a section of the registry.
    async fn entries_in(&self, section: &'static str) -> Result<Vec<String>, Problem> {
        let roster = self.cluster.roster().clone();
        let tenant = self.tenant.clone();
        let scanning = spawn_blocking(move || {
            let entries = roster.registry().entries(section, None);
            let own = entries.filter(|(_, value)| belongs_to(&tenant, value));
            own.map(|(name, _)| name.to_owned()).collect()
        });
        scanning.await.map_err(Problem::internal)
    }
}

/// A rule without a tenant belongs to one if it names the full id of its clients, as the rule for a blocked client does.
fn belongs_to(tenant: &Tenant, entry: &Bytes) -> bool {
    let entry = parse_value::<Value>(entry).unwrap_or_default();
    match entry["tenant"].as_str() {
        Some(name) => name == tenant.name(),
        None => entry["client_id"].as_str().is_some_and(|pattern| pattern.starts_with(tenant.prefix())),
    }
}
