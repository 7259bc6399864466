//! Builds, stores, lists and removes the accounts of MQTT users.

pub(crate) mod import;
pub(crate) mod list;

use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use rollcall_access::registry::parse_value;
use rollcall_access::{Account, USERS_SECTION, hash};
use rollcall_api::users::MqttUserView;
use rollcall_api::users::NO_TENANT;
use rollcall_sinks::definition::REDACTED_PLACEHOLDER;
use serde::Deserialize;
use serde_json::Value;
use utoipa::IntoParams;

use super::saving::SaveOutcome;
use super::{remove_entry, write_entry};
use crate::problem::Problem;
use crate::resources::USER_RESOURCE;
use crate::resources::put::ValidEntry;
use crate::resources::services::ResourceServices;
use crate::resources::users::record_removal_of_user;
use crate::resources::users::{NO_SECRET_MESSAGE, users_file_warning};

pub(super) fn decode_user_view(name: &str, value: &Bytes) -> Result<MqttUserView, Problem> {
    let account = parse_value::<Account>(value);
    let account = account.as_ref();
    Ok(MqttUserView {
        username: name.to_owned(),
        scram: account.is_some_and(Account::has_scram),
        superuser: account.is_some_and(|account| account.superuser),
        tenant: account.and_then(|account| account.tenant.clone()),
        hash: hash::algorithm(account.map_or("", Account::password_hash)).to_owned(),
        file: None,
    })
}

#[derive(Clone, Copy, Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SetUserQuery {
    /// Whether the fields that the body leaves out keep their values.
    #[serde(default)]
    pub(crate) merge: bool,
}

/// Creates or updates a user. `user` has the fields of [`SetUserRequest`].
pub(crate) async fn save_user(
    services: &ResourceServices,
    name: &str,
    user: Value,
    query: SetUserQuery,
) -> Result<(SaveOutcome, HeaderMap), Problem> {
    validate_user(services, name, user, query).await?.store(services.cluster.get()?).await
}

async fn validate_user(
    services: &ResourceServices,
    name: &str,
    mut user: Value,
    query: SetUserQuery,
) -> Result<ValidEntry, Problem> {
    let secrets = [&user["password"], &user["password_hash"]];
    if !query.merge && secrets.iter().all(|secret| secret.is_null()) {
        return Err(Problem::invalid(NO_SECRET_MESSAGE));
    }
    // In a document it stands for the stored password, which must not stay here without a word.
    if secrets.iter().any(|secret| **secret == REDACTED_PLACEHOLDER) {
        return Err(Problem::invalid("this is the placeholder for a hidden secret: give the password itself"));
    }
    if user.get("tenant").is_some_and(Value::is_null) {
        return Err(Problem::invalid(format!("tenant: give a name, or {NO_TENANT:?} for none")));
    }
    let stored = services.cluster.get()?.roster().registry().get(USERS_SECTION, name).and_then(parse_value::<Account>);
    // Also without `merge`: a program that only changes passwords must not turn a customer's user into one of the platform.
    if let Some(tenant) = stored.as_ref().and_then(|stored| stored.tenant.clone()).filter(|_| user["tenant"].is_null())
    {
        user["tenant"] = tenant.into();
    }
    if let Some(stored) = stored.filter(|_| query.merge) {
        fill_in_options(&mut user, &stored);
    }
    USER_RESOURCE.validate(services, name, user).await
}

fn fill_in_options(user: &mut Value, stored: &Account) {
    // A SCRAM verifier cannot be derived from the hash of another password.
    let can_have_scram = user["password_hash"].as_str().is_none_or(|hash| hash == stored.password_hash());
    for (field, value) in [("scram", stored.has_scram() && can_have_scram), ("superuser", stored.superuser)] {
        if user[field].is_null() {
            user[field] = value.into();
        }
    }
}

/// Removes a user from the registry. Fails with 409 afterwards if the user can still log in.
pub(crate) async fn remove_user_entry(
    services: &ResourceServices,
    section: &str,
    name: &str,
) -> Result<StatusCode, Problem> {
    record_removal_of_user(services.cluster.get()?, name).await?;
    let Some(warning) = users_file_warning(&services.access, name) else {
        return remove_entry(services.cluster.get()?, section, name).await;
    };
    if write_entry(services.cluster.get()?, section, name, None).await? {
        Err(Problem::conflict(format!("{warning}. Only the registry's entry of that name is gone")))
    } else {
        Err(Problem::not_found(warning))
    }
}
