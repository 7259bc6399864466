//! EMQX's routes for the users of its built-in database, backed by the users in the registry.

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use rollcall_access::{Account, USERS_SECTION};
use rollcall_cluster::Cluster;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::errors::emqx_error_response;
use super::listing::{EmqxPage, EmqxQueryParams, with_roster_copy_on_blocking_thread};
use crate::audit::annotation::AuditEntryOverride;
use crate::deferred::Deferred;
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::problem::Problem;
use crate::registry;
use crate::registry::saving::SaveOutcome;
use crate::registry::users::{SetUserQuery, remove_user_entry, save_user};
use crate::resources::services::ResourceServices;

/// EMQX's id of its built-in user database, the only authenticator that the EMQX user routes accept in their path.
const BUILT_IN_AUTHENTICATOR_ID: &str = "password_based:built_in_database";

#[derive(Deserialize)]
pub struct CreateUserRequest {
    user_id: String,
    password: String,
    #[serde(default)]
    is_superuser: bool,
    #[serde(flatten)]
    tenant: TenantFields,
}

/// The other fields of a request. Ignoring one that names a tenant would leave the user in the platform, or in its old tenant.
#[derive(Deserialize)]
struct TenantFields(Map<String, Value>);

impl TenantFields {
    /// Returns `tenant` as it was given, for [`save_user`] to validate.
    fn into_tenant(mut self) -> Result<Option<Value>, Problem> {
        if self.0.get("namespace").is_some_and(|namespace| !namespace.is_null()) {
            return Err(Problem::invalid("namespace: there are no namespaces; give the user's `tenant` instead"));
        }
        Ok(self.0.remove("tenant"))
    }
}

/// The body of an EMQX API request that updates an MQTT user. Omitted fields keep their values.
#[derive(Deserialize)]
pub struct UpdateUserRequest {
    password: Option<String>,
    is_superuser: Option<bool>,
    #[serde(flatten)]
    tenant: TenantFields,
}

/// Fails with 404 unless the authenticator id in the path is [`BUILT_IN_AUTHENTICATOR_ID`].
fn require_built_in_authenticator(authenticator: &str) -> Result<(), Problem> {
    let unknown = || Problem::not_found(format!("the only authenticator with users is {BUILT_IN_AUTHENTICATOR_ID}"));
    (authenticator == BUILT_IN_AUTHENTICATOR_ID).then_some(()).ok_or_else(unknown)
}

fn user_json(name: &str, is_superuser: bool) -> Value {
    json!({ "user_id": name, "is_superuser": is_superuser })
}

fn user_account_or_not_found(cluster: &Cluster, name: &str) -> Result<Account, Problem> {
    registry::decode_entry(name, &registry::find_entry(cluster, USERS_SECTION, name)?)
}

async fn store_user(
    services: &ResourceServices,
    name: &str,
    password: Option<String>,
    is_superuser: bool,
    tenant: TenantFields,
) -> Result<(SaveOutcome, Json<Value>), Problem> {
    let mut user = json!({ "password": password, "superuser": is_superuser });
    if let Some(tenant) = tenant.into_tenant()? {
        user["tenant"] = tenant;
    }
    let (outcome, _) = save_user(services, name, user, SetUserQuery { merge: true }).await?;
    Ok((outcome, Json(user_json(name, is_superuser))))
}

pub async fn list_users(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(authenticator): ApiPath<String>,
    ApiQuery(query): ApiQuery<EmqxQueryParams>,
) -> Result<Json<EmqxPage>, Problem> {
    require_built_in_authenticator(&authenticator)?;
    let expected = query.parse_param::<bool>("is_superuser")?;
    let listing = with_roster_copy_on_blocking_thread(cluster.get()?, move |roster| {
        let found = roster.registry().entries(USERS_SECTION, None).filter(|(name, value)| {
            query.param_is_absent_or_matches("like_user_id", |part| name.contains(part))
                && expected.is_none_or(|expected| expected == Account::is_superuser(value))
        });
        query.paginate(found, |(name, value)| user_json(name, Account::is_superuser(value)))
    });
    listing.await.map(Json)
}

pub async fn create_user(
    State(cluster): State<Deferred<Cluster>>,
    State(services): State<ResourceServices>,
    ApiPath(authenticator): ApiPath<String>,
    ApiJson(CreateUserRequest { user_id, password, is_superuser, tenant }): ApiJson<CreateUserRequest>,
) -> Result<Response, Problem> {
    require_built_in_authenticator(&authenticator)?;
    if user_id.is_empty() {
        return Err(Problem::invalid("user_id: it must not be empty"));
    }
    if cluster.get()?.roster().registry().get(USERS_SECTION, &user_id).is_some() {
        return Ok(emqx_error_response(
            StatusCode::CONFLICT,
            "ALREADY_EXISTS",
            "there is a user with this name already",
        ));
    }
    let stored = store_user(&services, &user_id, Some(password), is_superuser, tenant)
        .await
        .map(|user| (StatusCode::CREATED, user));
    Ok((Extension(AuditEntryOverride::Description(format!("save the user {user_id}"))), stored).into_response())
}

pub async fn get_user(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath((authenticator, name)): ApiPath<(String, String)>,
) -> Result<Json<Value>, Problem> {
    require_built_in_authenticator(&authenticator)?;
    Ok(Json(user_json(&name, user_account_or_not_found(cluster.get()?, &name)?.superuser)))
}

pub async fn update_user(
    State(cluster): State<Deferred<Cluster>>,
    State(services): State<ResourceServices>,
    ApiPath((authenticator, name)): ApiPath<(String, String)>,
    ApiJson(update): ApiJson<UpdateUserRequest>,
) -> Result<(SaveOutcome, Json<Value>), Problem> {
    require_built_in_authenticator(&authenticator)?;
    let existing = user_account_or_not_found(cluster.get()?, &name)?;
    let is_superuser = update.is_superuser.unwrap_or(existing.superuser);
    if update.password.is_none() && update.is_superuser.is_none() {
        return Err(Problem::invalid("give password, is_superuser or both"));
    }
    store_user(&services, &name, update.password, is_superuser, update.tenant).await
}

pub async fn remove_user(
    State(services): State<ResourceServices>,
    ApiPath((authenticator, name)): ApiPath<(String, String)>,
) -> Result<StatusCode, Problem> {
    require_built_in_authenticator(&authenticator)?;
    remove_user_entry(&services, USERS_SECTION, &name).await
}
