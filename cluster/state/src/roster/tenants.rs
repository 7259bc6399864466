//! The roster's rules for tenants: who may have a name that begins with `$tenant/`, and the quotas that are exact.

use rollcall_proto::tenant::{self, TENANT_PREFIX};
use rollcall_schema::roster::{
    Claim, SessionWill, SetRegistryEntry, SubscribeCommand, TenantQuota, TenantQuotaReached, roster_outcome,
};

use super::Roster;
use super::admission::Admission;
use super::effects::conflict;
use crate::message::from_body;
use crate::tenants::{TenantMode, TenantQuotas};

/// What has a name that begins with `$tenant/`, so that tenants cannot be switched on. Each has a client id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameConflict {
    #[error("the session {0:?} has a client id")]
    ClientId(String),
    #[error("the session {0:?} has a subscription")]
    Subscription(String),
    #[error("the client {0:?} has a will on a topic")]
    Will(String),
}

impl Roster {
    pub fn tenant_mode(&self) -> TenantMode {
        TenantMode::of(&self.registry)
    }

    /// Returns whether names that begin with `$tenant/` are guarded.
    pub fn has_tenants(&self) -> bool {
        self.tenant_mode() != TenantMode::Off
    }

    /// Returns something that would become a tenant's, or read a tenant's messages. It scans all sessions. Those of sinks do not
    /// count, because only operators define them.
    pub fn find_tenant_name_conflict(&self) -> Option<NameConflict> {
        let mut clients = self.sessions.iter_with_ids().filter(|(_, session)| !session.is_internal());
        let in_session = clients.find_map(|(client_id, session)| {
            if client_id.starts_with(TENANT_PREFIX) {
                Some(NameConflict::ClientId(client_id.into()))
            } else if session.subscriptions.keys().any(|filter| tenant::is_below_tenants(filter)) {
                Some(NameConflict::Subscription(client_id.into()))
            } else {
                session.will.as_deref().is_some_and(is_for_tenant).then(|| NameConflict::Will(client_id.into()))
            }
        });
        in_session.or_else(|| {
            let pending = self.wills.iter().find(|pending| is_for_tenant(&pending.will))?;
            Some(NameConflict::Will(pending.client_id.to_string()))
        })
    }

    /// Refuses the command that would begin to guard the names, if one of them is taken.
    pub(super) fn check_tenant_switch(&self, command: &SetRegistryEntry) -> Option<roster_outcome::Kind> {
        let is_switch = (&*command.section, &*command.name) == TenantMode::REGISTRY_ENTRY && command.value.is_some();
        let is_refused = is_switch && !self.has_tenants() && self.find_tenant_name_conflict().is_some();
        is_refused.then(|| conflict("a session has a name that begins with $tenant/"))
    }

    /// Refuses a subscription that was authorized before tenants were switched on, and has reached the log after that.
    pub(super) fn check_tenant_filters(&self, command: &SubscribeCommand) -> Option<roster_outcome::Kind> {
        let mut filters = command.subscriptions.iter().map(|subscription| &subscription.filter);
        let is_refused = !command.is_checked_for_tenants
            && filters.any(|filter| tenant::is_below_tenants(filter))
            && self.has_tenants();
        is_refused.then(|| conflict("the filter was not authorized for tenants"))
    }
}

impl Admission<'_> {
    /// Like [`Roster::check_tenant_filters`], for a client id and a will.
    pub(super) fn has_unchecked_tenant_name(&self, claim: &Claim) -> bool {
        !claim.is_checked_for_tenants
            && TenantMode::of(self.registry) != TenantMode::Off
            && (claim.client_id.starts_with(TENANT_PREFIX) || claim.will.as_ref().is_some_and(is_for_tenant))
    }

    /// Returns the quota that a claim would exceed. A connection or session that it replaces does not count, so a device can
    /// always return.
    pub(super) fn reached_tenant_quota(&self, claim: &Claim) -> Option<TenantQuota> {
        let tenant = tenant::name_in(&claim.client_id).filter(|_| claim.is_checked_for_tenants)?;
        let quotas = TenantQuotas::of(self.registry, tenant);
        let used = self.sessions.of_tenant(tenant);
        let replaced = self.sessions.get(claim.client_id());
        let is_reached = |max: Option<u64>, count| max.is_some_and(|max| count >= max);
        if replaced.is_none_or(|old| old.owner.is_none()) && is_reached(quotas.max_connections, used.connections) {
            return Some(TenantQuota::Connections);
        }
        (replaced.is_none() && is_reached(quotas.max_sessions, used.sessions)).then_some(TenantQuota::Sessions)
    }
}

pub(super) fn quota_reached(quota: TenantQuota) -> roster_outcome::Kind {
    roster_outcome::Kind::TenantQuotaReached(TenantQuotaReached { quota: quota.into() })
}

fn is_for_tenant(will: &SessionWill) -> bool {
    from_body(will.message.clone(), None).is_some_and(|message| message.topic.starts_with(TENANT_PREFIX))
}
