//! Decides which tenant a login belongs to. Only what the login has proved counts, and any doubt refuses it.

use rollcall_config::tenant_template::{self, TenantTemplateError, USERNAME_VARIABLE};
use rollcall_proto::tenant::{InvalidTenantName, Tenant};

use crate::registry::tenant_of_entry;
use crate::sections::FORMER_TENANT_USERS_SECTION;
use crate::tenant_user::hash_record_name;
use crate::{Account, ClaimedIdentity, ListenerAccessControl, Proof, TenantUser, VerifiedLogin};
use crate::{REMOVED_TENANT_USERS_SECTION, USERS_SECTION};

/// Why a login has no tenant although it should have one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TenantError {
    #[error("the user's tenant is null or invalid: {0}")]
    InvalidInUser(InvalidTenantName),
    #[error("the listener's tenant: {0}")]
    Template(#[from] TenantTemplateError),
    #[error("the user, the login and the listener do not name the same tenant")]
    Conflict,
    #[error(
        "the user belonged to a tenant, and was removed from it. To move it to the platform, give it the tenant \"/\""
    )]
    UserRemoved,
    #[error("its username or its certificate names the user of a tenant that the login does not belong to")]
    NamesTenantUser,
    #[error("a device of a product cannot belong to a tenant")]
    Device,
    #[error("the client's tenant has changed")]
    Changed,
    /// Has the cause, which is for operators.
    #[error("{0}")]
    NotEnabled(String),
}

impl ListenerAccessControl {
    /// Returns the tenant of a client that has logged in, or `None` if it belongs to the platform.
    ///
    /// # Errors
    /// If the client must be refused.
    pub fn tenant_of(
        &self,
        claimed: ClaimedIdentity<'_>,
        login: &VerifiedLogin,
    ) -> Result<Option<Tenant>, TenantError> {
        let of_proof = tenant_of_proof(&login.proof).transpose().map_err(TenantError::InvalidInUser)?;
        // A certificate or a token may prove the name of a stored user.
        let proved_name =
            login.proof.account.is_none().then(|| self.proved_value(USERNAME_VARIABLE, claimed, login)).flatten();
        let of_user = proved_name.as_deref().map_or(Ok(None), |name| self.tenant_of_user(name))?;
        // A registered client gets the registry's spelling, which must not lead it out of its user's tenant.
        if let Some((proved, sent)) = proved_name.as_deref().zip(claimed.displayed_username())
            && proved != sent
            && proved.to_lowercase() == sent.to_lowercase()
            && self.tenant_of_user(sent)?.is_some_and(|tenant| Some(tenant) != of_user)
        {
            return Err(TenantError::Conflict);
        }
        let expand = |template| tenant_template::expand(template, |name| self.proved_value(name, claimed, login));
        let of_listener = self.tenant_template.as_deref().map(expand).transpose()?;
        let common_names = || claimed.certificate.into_iter().flat_map(|certificate| certificate.common_names());
        // Nothing in such a login names its tenant, so a token or a certificate of any customer would do.
        if of_proof.is_none()
            && of_user.is_none()
            && let Some(fixed) = self.fixed_tenant()
        {
            let mut names = proved_name.as_deref().into_iter().chain(common_names());
            names.try_for_each(|name| self.check_name(name, Some(&fixed), login))?;
        }
        let mut sources = [of_proof, of_user, of_listener].into_iter().flatten();
        match sources.next() {
            None => {
                let names = [proved_name.as_deref(), login.proof.username.as_deref(), claimed.displayed_username()];
                let mut names = names.into_iter().flatten().chain(common_names());
                names.try_for_each(|name| self.check_name(name, None, login))?;
                Ok(None)
            }
            Some(_) if login.proof.device.is_some() => Err(TenantError::Device),
            Some(tenant) if sources.any(|other| other != tenant) => Err(TenantError::Conflict),
            Some(tenant) => Ok(Some(tenant)),
        }
    }

    /// Returns whether the stored user whose name a client has proved no longer agrees with the client's `tenant`.
    pub fn has_user_left(&self, tenant: Option<&Tenant>, username: &str, proof: Option<&Proof>) -> bool {
        let has_other_source = self.tenant_template.is_some() || proof.is_some_and(|proof| proof.tenant().is_some());
        match self.tenant_of_user(username) {
            Ok(Some(stored)) => tenant != Some(&stored),
            Ok(None) => tenant.is_some() && !has_other_source,
            Err(_) => true,
        }
    }

    /// The user counts even if this listener takes no passwords.
    fn tenant_of_user(&self, username: &str) -> Result<Option<Tenant>, TenantError> {
        let name = self.directory.account(&self.listener, username).and_then(|account| tenant_of_entry(&account));
        name.map(|name| Tenant::parse(&name)).transpose().map_err(TenantError::InvalidInUser)
    }

    /// Refuses a name that is or was that of a user of another tenant than the login's, which is `None` for the platform. There,
    /// even a name that is not proved counts: a customer's device must not end up beside those of others because its password
    /// no longer applies.
    fn check_name(&self, name: &str, tenant: Option<&Tenant>, login: &VerifiedLogin) -> Result<(), TenantError> {
        let cluster = &self.directory.cluster;
        let files = &self.directory.files;
        let is_foreign = |other: &str| Some(other) != tenant.map(Tenant::name);
        // With its password, a login has proved which account it means. That may only share its name with a tenant's user.
        let proved = login.proof.account.as_ref().filter(|_| login.proof.username.as_deref() == Some(name));
        let proved = proved.and_then(|account| serde_json::from_slice::<Account>(account).ok());
        let may_be = |user: &TenantUser| {
            is_foreign(&user.tenant) && proved.as_ref().is_none_or(|account| user.has_hash_of(account))
        };
        let in_file = files.tenant_history(cluster, &self.listener, name);
        if proved.is_some() && in_file.as_ref().is_some_and(|file| file.states_no_tenant) {
            return Ok(());
        }
        if files.tenant_users(cluster, name).iter().any(may_be) {
            return Err(TenantError::NamesTenantUser);
        }
        let roster = cluster.roster();
        let registry = roster.registry();
        let is_stored = registry.get(USERS_SECTION, name).is_some();
        // Certificates and identity providers often change the case of a name. But an account with exactly this name is
        // another user.
        let has_account = is_stored || in_file.is_some();
        let entries_in = |section| {
            if has_account {
                Vec::from_iter(registry.get(section, name))
            } else {
                registry.get_ignoring_case(section, name)
            }
        };
        let stored = if roster.has_tenants() { entries_in(USERS_SECTION) } else { Vec::new() };
        if stored.into_iter().filter_map(|account| tenant_of_entry(account)).any(|other| is_foreign(&other)) {
            return Err(TenantError::NamesTenantUser);
        }
        // Storing a user again is deliberate. Leaving a line out of a file need not be.
        if in_file.as_ref().map_or(is_stored, |file| file.states_no_tenant) {
            return Ok(());
        }
        let mut removed = entries_in(REMOVED_TENANT_USERS_SECTION).into_iter().map(TenantUser::from_record);
        let hash_record = proved.as_ref().map(|account| hash_record_name(name, account));
        let with_hash = hash_record.and_then(|record| registry.get(FORMER_TENANT_USERS_SECTION, &record));
        let mut former = in_file.and_then(|file| file.former).into_iter().chain(with_hash.map(TenantUser::from_record));
        if removed.any(|user| may_be(&user)) || former.any(|user| is_foreign(&user.tenant)) {
            return Err(TenantError::UserRemoved);
        }
        Ok(())
    }

    /// Returns the tenant that all clients of this listener have, if it does not depend on their logins.
    pub fn fixed_tenant(&self) -> Option<Tenant> {
        Tenant::parse(self.tenant_template.as_deref()?).ok()
    }

    fn proved_value(&self, variable: &str, claimed: ClaimedIdentity<'_>, login: &VerifiedLogin) -> Option<String> {
        let proved_name = login.proof.username.as_deref().filter(|_| !login.is_name_only_trusted);
        let registered = || {
            let name = proved_name.or(claimed.displayed_username());
            self.directory.authenticate_client(name, claimed.certificate, proved_name).ok().flatten()
        };
        if variable == USERNAME_VARIABLE {
            // As for the session, the registry's spelling counts.
            return registered().map(|entry| entry.name).or(proved_name.map(str::to_owned));
        }
        // With `OU=devices,OU=acme`, taking one of the values could put all customers into the tenant `devices`.
        if claimed.certificate.is_some_and(|certificate| certificate.is_ambiguous(variable)) {
            return None;
        }
        let in_certificate = claimed.certificate.and_then(|certificate| certificate.attributes.get(variable));
        let value = in_certificate.or_else(|| login.proof.attributes.get(variable)).cloned();
        // A token's `false` means that it has none, and must not become a tenant that all such tokens share.
        let value =
            value.filter(|value| !(variable.starts_with("Claim.") && ["true", "false"].contains(&value.as_str())));
        value.or_else(|| registered()?.variables().remove(variable))
    }
}

fn tenant_of_proof(proof: &Proof) -> Option<Result<Tenant, InvalidTenantName>> {
    match &proof.account {
        Some(stored) => tenant_of_entry(stored).map(|name| Tenant::parse(&name)),
        None => proof.tenant().map(Tenant::parse),
    }
}
