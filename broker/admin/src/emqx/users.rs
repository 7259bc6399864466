//! EMQX's routes for the users of its built-in database, backed by the users in the registry.

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use rollcall_access::{Account, USERS_SECTION};
use serde::Deserialize;
use serde_json::{Value, json};

use super::errors::error_response;
use super::listing::{EmqxPage, EmqxQuery, scan_roster};
use crate::audit::AuditOverride;
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::problem::Problem;
use crate::registry;
use crate::registry::access::{account_from_password, store_user};
use crate::state::AdminState;

/// The id of the only authenticator that these routes accept.
const BUILT_IN_AUTHENTICATOR: &str = "password_based:built_in_database";

#[derive(Deserialize)]
pub struct CreateUserRequest {
    user_id: String,
    password: String,
    #[serde(default)]
    is_superuser: bool,
}

/// The body of an EMQX API request that updates an MQTT user. Omitted fields keep their values.
#[derive(Deserialize)]
pub struct UpdateUserRequest {
    password: Option<String>,
    is_superuser: Option<bool>,
}

/// Fails with 404 unless the authenticator id in the path is [`BUILT_IN_AUTHENTICATOR`].
fn check_authenticator(authenticator: &str) -> Result<(), Problem> {
    let unknown = || Problem::not_found(format!("the only authenticator with users is {BUILT_IN_AUTHENTICATOR}"));
    (authenticator == BUILT_IN_AUTHENTICATOR).then_some(()).ok_or_else(unknown)
}

fn user_json(name: &str, is_superuser: bool) -> Value {
    json!({ "user_id": name, "is_superuser": is_superuser })
}

fn find_account(state: &AdminState, name: &str) -> Result<Account, Problem> {
    registry::decode_entry(name, &registry::find_entry(state, USERS_SECTION, name)?)
}

async fn store_account(
    state: &AdminState,
    name: &str,
    mut account: Account,
    is_superuser: bool,
) -> Result<Json<Value>, Problem> {
    account.superuser = is_superuser;
    store_user(state, name, account).await?;
    Ok(Json(user_json(name, is_superuser)))
}

pub async fn list_users(
    State(state): State<AdminState>,
    ApiPath(authenticator): ApiPath<String>,
    ApiQuery(query): ApiQuery<EmqxQuery>,
) -> Result<Json<EmqxPage>, Problem> {
    check_authenticator(&authenticator)?;
    let expected = query.parse::<bool>("is_superuser")?;
    let listing = scan_roster(&state, move |roster| {
        let found = roster.registry_entries(USERS_SECTION, None).filter(|(name, value)| {
            query.param_is_absent_or_matches("like_user_id", |part| name.contains(part))
                && expected.is_none_or(|expected| expected == Account::is_superuser(value))
        });
        query.paginate(found, |(name, value)| user_json(name, Account::is_superuser(value)))
    });
    listing.await.map(Json)
}

pub async fn create_user(
    State(state): State<AdminState>,
    ApiPath(authenticator): ApiPath<String>,
    ApiJson(CreateUserRequest { user_id, password, is_superuser }): ApiJson<CreateUserRequest>,
) -> Result<Response, Problem> {
    check_authenticator(&authenticator)?;
    if user_id.is_empty() {
        return Err(Problem::invalid("user_id: it must not be empty"));
    }
    let account = account_from_password(password, false).await?;
    if state.cluster()?.roster().registry_entry(USERS_SECTION, &user_id).is_some() {
        return Ok(error_response(StatusCode::CONFLICT, "ALREADY_EXISTS", "there is a user with this name already"));
    }
    let stored = store_account(&state, &user_id, account, is_superuser).await.map(|user| (StatusCode::CREATED, user));
    Ok((Extension(AuditOverride::Description(format!("save the user {user_id}"))), stored).into_response())
}

pub async fn get_user(
    State(state): State<AdminState>,
    ApiPath((authenticator, name)): ApiPath<(String, String)>,
) -> Result<Json<Value>, Problem> {
    check_authenticator(&authenticator)?;
    Ok(Json(user_json(&name, find_account(&state, &name)?.superuser)))
}

pub async fn update_user(
    State(state): State<AdminState>,
    ApiPath((authenticator, name)): ApiPath<(String, String)>,
    ApiJson(update): ApiJson<UpdateUserRequest>,
) -> Result<Json<Value>, Problem> {
    check_authenticator(&authenticator)?;
    let existing = find_account(&state, &name)?;
    let is_superuser = update.is_superuser.unwrap_or(existing.superuser);
    let account = match update {
        UpdateUserRequest { password: Some(password), .. } => {
            account_from_password(password, existing.has_scram()).await?
        }
        UpdateUserRequest { is_superuser: Some(_), .. } => existing,
        UpdateUserRequest { .. } => return Err(Problem::invalid("give password, is_superuser or both")),
    };
    store_account(&state, &name, account, is_superuser).await
}

pub async fn remove_user(
    State(state): State<AdminState>,
    ApiPath((authenticator, name)): ApiPath<(String, String)>,
) -> Result<StatusCode, Problem> {
    check_authenticator(&authenticator)?;
    registry::remove_entry(&state, USERS_SECTION, &name).await
}
