//! Switches tenants on, and gives access to their quotas.

use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::client_id::ClientId;
use rollcall_proto::tenant;
use rollcall_proto::tenant::Tenant;
use rollcall_proto::topic;
use rollcall_schema::roster::{Claim, TenantQuota};
use rollcall_state::cost;
use rollcall_state::roster::NameConflict;
use rollcall_state::tenants::DEFAULT_SHARE_DIVISOR;
use rollcall_state::tenants::{TenantMode, TenantQuotas};
use rollcall_util::clock::boottime;
use tokio::time::Instant;

use super::{Cluster, OperationError};
use crate::admission::ReachedLimit;
use crate::consensus::error::ClusterError;
use crate::shard::ReadLimit;
use crate::shard::tenant_storage::TenantStorage;
use crate::tenants::{EventBudgets, EventCause, TenantRates, event_units, with_default_shares};

/// Matches every topic that begins with `$tenant/`.
const ALL_TENANT_TOPICS: &str = "$tenant/+/#";
/// For this long, logins get the previous refusal. Each attempt scans all sessions.
const REFUSAL_REUSE_TIME: Duration = Duration::from_secs(1);
/// How often a step is tried again after another node has changed the mode at the same time.
const MAX_SWITCH_ATTEMPTS: usize = 8;

/// Why tenants cannot be switched on.
#[derive(Debug, Clone, thiserror::Error)]
pub enum EnableTenantsError {
    #[error("tenants cannot be switched on while {0} that begins with $tenant/: remove it first")]
    Session(NameConflict),
    #[error("tenants cannot be switched on while the topic {0:?} has a retained message: clear it first")]
    Retained(String),
    #[error(transparent)]
    Unavailable(#[from] ClusterError),
}

/// The tenants of the cluster, as this node serves them.
pub struct Tenants {
    pub storage: Arc<TenantStorage>,
    pub rates: Arc<TenantRates>,
    pub(crate) event_budgets: parking_lot::Mutex<EventBudgets>,
    /// Held during an attempt to switch tenants on.
    pub(crate) last_refusal: tokio::sync::Mutex<Option<(Instant, EnableTenantsError)>>,
}

impl Cluster {
    pub fn tenants(&self) -> &Tenants {
        &self.inner.tenants
    }

    /// Returns whether names that begin with `$tenant/` are guarded.
    #[inline]
    pub fn has_tenants(&self) -> bool {
        self.replica().tenant_mode() != TenantMode::Off
    }

    /// Returns the name of the tenant that a topic or client id belongs to.
    #[inline]
    pub fn tenant_of<'a>(&self, full_name: &'a str) -> Option<&'a str> {
        self.replica().tenant_of(full_name)
    }

    /// Returns whether only the server may publish on a topic, inside a tenant or outside.
    #[inline]
    pub fn is_reserved_topic(&self, topic: &str) -> bool {
        topic::is_reserved(topic) || (tenant::is_reserved_topic(topic) && self.has_tenants())
    }

    /// Returns the quotas that are in force for a tenant, including the default shares. The caller must not hold the
    /// roster lock.
    pub fn quotas_of(&self, tenant: &str) -> TenantQuotas {
        let stored = TenantQuotas::of(self.roster().registry(), tenant);
        with_default_shares(stored, self.config(), self.state_use().budget_bytes)
    }

    /// Charges the events of a connection to its tenant's share of the event log, and checks that it may bring a will.
    ///
    /// # Errors
    /// If the tenant has reached a quota.
    pub fn charge_connect(&self, tenant: &Tenant, claim: &Claim) -> Result<(), ReachedLimit> {
        let client_id = claim.client_id();
        let units_of = |name_bytes| event_units(cost::event_bytes(name_bytes, ""));
        let units = units_of(cost::name_bytes(client_id, claim.username.as_deref()));
        // An UNSUBSCRIBE is never refused, because the SUBSCRIBE has paid for it. With a longer username, that was too little.
        let surcharge = self.roster().sessions().get(client_id).filter(|_| !claim.clean_start).map_or(0, |old| {
            old.subscriptions.len() as u64 * units.saturating_sub(units_of(old.name_bytes(client_id)) + 1)
        });
        if claim.will.is_some() && !self.tenants().rates.admits_will(tenant) {
            return Err(ReachedLimit::Tenant(TenantQuota::PublishRate));
        }
        // One event is for its disconnect.
        self.charge_events(tenant, EventCause::Connect(2 * units + surcharge))
    }

    /// Charges the events of a SUBSCRIBE to its tenant's share of the event log.
    ///
    /// # Errors
    /// If that has no room for them.
    pub fn charge_subscribe(
        &self,
        tenant: &Tenant,
        client_id: &ClientId,
        filters: &mut dyn Iterator<Item = &str>,
    ) -> Result<(), ReachedLimit> {
        let name_bytes = self.roster().sessions().name_bytes_of(client_id);
        let units = filters.map(|filter| event_units(cost::event_bytes(name_bytes, filter))).sum();
        self.charge_events(tenant, EventCause::Subscribe(units))
    }

    fn charge_events(&self, tenant: &Tenant, cause: EventCause) -> Result<(), ReachedLimit> {
        let log_units = self.config().max_stored_events.min(event_units(self.events().max_bytes()));
        let size =
            EventBudgets::size(log_units / DEFAULT_SHARE_DIVISOR, self.roster().sessions().of_tenant(tenant.name()));
        let fits = self.tenants().event_budgets.lock().try_charge(tenant, cause, size, boottime());
        fits.then_some(()).ok_or(ReachedLimit::Tenant(TenantQuota::Events))
    }

    /// Switches tenants on, unless they are. That cannot be undone.
    ///
    /// # Errors
    /// If the upgrade is not finalized, a name is in use, or the cluster does not respond.
    pub async fn enable_tenants(&self) -> Result<(), EnableTenantsError> {
        self.enable_tenants_unless_refused_within(Duration::ZERO).await
    }

    /// Like [`Self::enable_tenants`], for the logins of a fleet.
    ///
    /// # Errors
    /// As [`Self::enable_tenants`], possibly from an attempt just before.
    pub async fn enable_tenants_for_login(&self) -> Result<(), EnableTenantsError> {
        self.enable_tenants_unless_refused_within(REFUSAL_REUSE_TIME).await
    }

    async fn enable_tenants_unless_refused_within(&self, time: Duration) -> Result<(), EnableTenantsError> {
        if self.replica().tenant_mode() == TenantMode::On {
            return Ok(());
        }
        let mut last_refusal = self.tenants().last_refusal.lock().await;
        if let Some((_, error)) = last_refusal.as_ref().filter(|(at, _)| at.elapsed() < time) {
            return Err(error.clone());
        }
        let result = Box::pin(self.switch_tenants_on()).await;
        *last_refusal = result.clone().err().map(|error| (Instant::now(), error));
        result
    }

    async fn switch_tenants_on(&self) -> Result<(), EnableTenantsError> {
        for _ in 0..MAX_SWITCH_ATTEMPTS {
            match self.replica().tenant_mode() {
                TenantMode::Off => {
                    // The roster checks the sessions again. This check names the culprit, and guards nothing in vain.
                    let roster = self.roster().clone();
                    roster
                        .find_tenant_name_conflict()
                        .map_or(Ok(()), |conflict| Err(EnableTenantsError::Session(conflict)))?;
                    self.check_no_retained_tenant_topic().await?;
                    self.change_tenant_mode(TenantMode::Off, TenantMode::Reserved).await?;
                }
                TenantMode::Reserved => {
                    // Once all nodes guard the names, no stranger can retain another message, and this check is final.
                    self.registry().wait_for_all_nodes().await?;
                    let checked = self.check_no_retained_tenant_topic().await;
                    if let Err(EnableTenantsError::Retained(_)) = checked {
                        self.change_tenant_mode(TenantMode::Reserved, TenantMode::Off).await?;
                    }
                    checked?;
                    self.change_tenant_mode(TenantMode::Reserved, TenantMode::On).await?;
                }
                TenantMode::On => return Ok(()),
            }
        }
        Err(ClusterError::Timeout.into())
    }

    /// A refusal is no error here: the caller finds its cause when it looks again.
    async fn change_tenant_mode(&self, from: TenantMode, to: TenantMode) -> Result<(), ClusterError> {
        let (section, name) = TenantMode::REGISTRY_ENTRY;
        match self.registry().compare_and_swap(section, name, from.to_value(), to.to_value()).await {
            Ok(_) => tracing::info!(mode = ?to, "changed the mode of tenants"),
            Err(OperationError::Unavailable(error)) => return Err(error),
            Err(_) => {}
        }
        Ok(())
    }

    async fn check_no_retained_tenant_topic(&self) -> Result<(), EnableTenantsError> {
        let store = self.retained();
        for range in store.ranges_for(ALL_TENANT_TOPICS) {
            let read_point = store.retained_read_point(range.shard).await?;
            let limit = ReadLimit { messages: 1, bytes: usize::MAX };
            let mut after = None;
            loop {
                let page =
                    store.read_retained_page(range, ALL_TENANT_TOPICS, after.as_deref(), limit, read_point).await?;
                if let Some(message) = page.messages.first() {
                    return Err(EnableTenantsError::Retained(message.topic.to_string()));
                }
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }
}
