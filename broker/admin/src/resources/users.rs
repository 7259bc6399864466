//! Builds the account of an MQTT user from its definition.

use bytes::Bytes;
use rollcall_access::Account;
use rollcall_access::{CONNECTED_USERS_SECTION, REMOVED_TENANT_USERS_SECTION, TenantUser, USERS_SECTION};
use rollcall_api::users::{NO_TENANT, SetUserRequest};
use rollcall_cluster::Cluster;
use rollcall_schema::roster::SetRegistryEntry;

use super::tenants::parse_tenant_field;
use crate::problem::Problem;
use crate::registry::access_state::AccessState;

pub(crate) const NO_SECRET_MESSAGE: &str = "give either password or password_hash";

/// Returns the account that replaces `stored`. This is slow for a password.
///
/// It keeps the stored hash if the password is the same or not given, because another hash would disconnect the clients.
pub(crate) fn requested_account(request: SetUserRequest, stored: Option<Account>) -> Result<Account, Problem> {
    let tenant = request.tenant.filter(|name| name != NO_TENANT);
    tenant.as_deref().map(parse_tenant_field).transpose()?;
    let has_scram = request.scram == Some(true);
    let mut account = match (request.password, request.password_hash, stored) {
        (Some(password), None, _) if password.is_empty() => {
            return Err(Problem::invalid("password: it must not be empty"));
        }
        (Some(password), None, Some(stored))
            if (stored.has_scram() || !has_scram) && stored.has_password(&password) =>
        {
            stored
        }
        (Some(password), None, _) => Account::with_password(&password, has_scram)
            .map_err(|error| Problem::internal(format!("the password cannot be hashed: {error}")))?,
        (None, Some(hash), stored) => {
            let given =
                Account::with_hash(&hash).map_err(|reason| Problem::invalid(format!("password_hash: {reason}")))?;
            stored.filter(|stored| is_same_hash(stored, &given)).unwrap_or(given)
        }
        (None, None, Some(stored)) => stored,
        (Some(_), Some(_), _) | (None, None, None) => {
            return Err(Problem::invalid(NO_SECRET_MESSAGE));
        }
    };
    if has_scram && !account.has_scram() {
        return Err(Problem::invalid("scram: this needs the password itself, not its hash"));
    }
    account.superuser = request.superuser == Some(true);
    account.tenant = tenant;
    Ok(if has_scram { account } else { account.without_scram() })
}

/// Returns whether the stored hash is the given one, or a stronger one that has replaced it at a login.
fn is_same_hash(stored: &Account, given: &Account) -> bool {
    stored.password_hash() == given.password_hash() || stored.has_replaced(given)
}

/// Returns a sentence if a users file has the user, and so takes precedence over the registry.
pub(crate) fn users_file_warning(access: &AccessState, name: &str) -> Option<String> {
    let key = access.directory().ok()?.file_with_user(name)?;
    Some(format!("the user still logs in with the password in {key}: delete the user from that file"))
}

/// Returns the writes that must precede the removal of a user. They keep its tenant, if it has one, and forget that it has
/// connected, because a later user of that name has not.
pub(crate) fn writes_for_removed_user(name: &str, account: &Bytes) -> Vec<SetRegistryEntry> {
    let write = |section: &str, value| SetRegistryEntry {
        section: section.into(),
        name: name.into(),
        value,
        ..SetRegistryEntry::default()
    };
    let tenant_user = serde_json::from_slice(account).ok().and_then(|account| TenantUser::of_stored(&account));
    let tenant_record = tenant_user.map(|user| write(REMOVED_TENANT_USERS_SECTION, user.to_record()));
    tenant_record.into_iter().chain([write(CONNECTED_USERS_SECTION, None)]).collect()
}

/// Makes those writes for a stored user.
pub(crate) async fn record_removal_of_user(cluster: &Cluster, name: &str) -> Result<(), Problem> {
    let Some(account) = cluster.roster().registry().get(USERS_SECTION, name).cloned() else { return Ok(()) };
    for write in writes_for_removed_user(name, &account) {
        let has_effect = write.value.is_some() || cluster.roster().registry().get(&write.section, name).is_some();
        if has_effect {
            cluster.registry().set_entry(write).await?;
        }
    }
    Ok(())
}
