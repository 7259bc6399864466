//! Decides which tenant a login belongs to. Only what the login has proved counts, and any doubt refuses it.

use rollcall_config::tenant_template::{self, TenantTemplateError, USERNAME_VARIABLE};
use rollcall_proto::tenant::{InvalidTenantName, Tenant};

use crate::{Account, ClaimedIdentity, ListenerAccessControl, Proof, VerifiedLogin};

/// Why a login has no tenant although it should have one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TenantError {
    #[error("the user's tenant is null or invalid: {0}")]
    InvalidInUser(InvalidTenantName),
    #[error("the listener's tenant: {0}")]
    Template(#[from] TenantTemplateError),
    #[error("the user belongs to another tenant than the listener gives it")]
    Conflict,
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
        let of_user = tenant_of_user(&login.proof).transpose().map_err(TenantError::InvalidInUser)?;
        let template = self.tenant_template.as_deref();
        let expand = |template| tenant_template::expand(template, |name| self.proved_value(name, claimed, login));
        match (of_user, template.map(expand).transpose()?) {
            (None, None) => Ok(None),
            _ if login.proof.device.is_some() => Err(TenantError::Device),
            (Some(one), Some(other)) if one != other => Err(TenantError::Conflict),
            (of_user, of_listener) => Ok(of_user.or(of_listener)),
        }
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
        let in_certificate = claimed.certificate.and_then(|certificate| certificate.attributes.get(variable));
        let value = in_certificate.or_else(|| login.proof.attributes.get(variable)).cloned();
        // A token's `false` means that it has none, and must not become a tenant that all such tokens share.
        let value =
            value.filter(|value| !(variable.starts_with("Claim.") && ["true", "false"].contains(&value.as_str())));
        value.or_else(|| registered()?.variables().remove(variable))
    }
}

fn tenant_of_user(proof: &Proof) -> Option<Result<Tenant, InvalidTenantName>> {
    match &proof.account {
        Some(stored) => Account::tenant_in(stored).map(|name| Tenant::parse(&name)),
        None => proof.tenant().map(Tenant::parse),
    }
}
