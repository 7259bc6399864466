//! Routes that list tenants with their use, set their quotas, and remove them.

pub(crate) mod metrics;
mod purge;
mod view;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use rollcall_api::tenants::{TenantDefinition, TenantRemoval, TenantView};
use rollcall_cluster::Cluster;
use rollcall_core::router::Router;
use rollcall_state::tenants::{DEFAULT_QUOTAS_ENTRY, TENANTS_SECTION};
use serde::Deserialize;
use serde_json::{Map, Value};
use utoipa::IntoParams;

use crate::deferred::Deferred;
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::paging::{self, LimitAndCursorQuery, List};
use crate::presence::PresenceQueries;
use crate::problem::Problem;
use crate::registry::saving::SaveOutcome;
use crate::registry::{entry_not_found, write_entry};
use crate::resources::TENANT_RESOURCE;
use crate::resources::services::ResourceServices;
use crate::resources::tenants::{parse_tenant_parameter, validate_entry_name};
use crate::responses::{BadRequest, BodyNotJson, ClusterUnavailable, InvalidBody, NodeStarting, NotFound};
use purge::TenantPurge;
use view::tenant_views;

/// Lists tenants by name, with their use of each quota.
///
/// A tenant is listed once it has quotas, a session or a stored message. The entry `*` has the default quotas, if any are set.
#[utoipa::path(
    get, path = "/api/v1/tenants", tag = "tenants", params(LimitAndCursorQuery),
    responses((status = 200, description = "One page of the list", body = List<TenantView>), BadRequest, NodeStarting)
)]
pub(crate) async fn list_tenants(
    State(cluster): State<Deferred<Cluster>>,
    ApiQuery(query): ApiQuery<LimitAndCursorQuery>,
) -> Result<Json<List<TenantView>>, Problem> {
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let cluster = cluster.get()?;
    if !cluster.has_tenants() {
        return Ok(Json(List { items: Vec::new(), next: None }));
    }
    let stored = cluster.tenants().storage.totals(None).await;
    let roster = cluster.roster().clone();
    let mut names: BTreeSet<&str> = roster.registry().entries(TENANTS_SECTION, None).map(|(name, _)| name).collect();
    names.extend(roster.sessions().tenants().map(|tenant| tenant.name()));
    names.extend(stored.iter().flatten().map(|(name, _)| name.as_str()));
    let mut remaining = names.into_iter().filter(|name| Some(*name) > query.cursor.as_deref());
    let page: Vec<&str> = remaining.by_ref().take(limit).collect();
    let next = remaining.next().and(page.last()).map(|name| (*name).to_owned());
    Ok(Json(List { items: tenant_views(cluster, &page, stored.as_ref()).await, next }))
}

/// Returns a tenant, with its use of each quota.
///
/// Every valid name has an answer, because a tenant needs no declaration.
#[utoipa::path(
    get, path = "/api/v1/tenants/{name}", tag = "tenants",
    params(("name" = String, Path, description = "The name, or `*` for the default quotas")),
    responses((status = 200, description = "The tenant", body = TenantView), BadRequest, NodeStarting)
)]
pub(crate) async fn get_tenant(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
) -> Result<Json<TenantView>, Problem> {
    validate_entry_name(&name)?;
    let cluster = cluster.get()?;
    let stored = cluster.tenants().storage.totals(Some(&name)).await;
    let view = tenant_views(cluster, &[&name], stored.as_ref()).await.pop();
    view.map(Json).ok_or_else(|| entry_not_found(TENANTS_SECTION, &name))
}

/// Declares a tenant, or replaces its quotas.
///
/// They apply at once. A quota below the current use refuses more, and removes nothing. The first use of a tenant switches
/// tenants on, which cannot be undone.
#[utoipa::path(
    put, path = "/api/v1/tenants/{name}", tag = "tenants",
    params(("name" = String, Path, description = "The name, or `*` for the default quotas")),
    request_body = TenantDefinition,
    responses(
        (status = 204, description = "The quotas are in force on all nodes"),
        (status = 409, description = "The upgrade is not finalized, or something has a name that begins with `$tenant/`"),
        BadRequest, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub(crate) async fn set_tenant(
    State(services): State<ResourceServices>,
    ApiPath(name): ApiPath<String>,
    ApiJson(definition): ApiJson<Map<String, Value>>,
) -> Result<(SaveOutcome, StatusCode), Problem> {
    let (outcome, _) = TENANT_RESOURCE.put(&services, &name, definition.into()).await?;
    Ok((outcome, StatusCode::NO_CONTENT))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct RemoveTenantQuery {
    /// Also delete its users, policies, block rules, declared groups, sessions, retained and delayed messages, and presence history.
    #[serde(default)]
    purge: bool,
}

/// Removes the quotas of a tenant or, with `purge`, all that it has.
///
/// During a purge, its `max_connections` is 0. Repeat the request while the response says `more`.
#[utoipa::path(
    delete, path = "/api/v1/tenants/{name}", tag = "tenants",
    params(("name" = String, Path, description = "The name, or `*` for the default quotas"), RemoveTenantQuery),
    responses((status = 200, description = "What was deleted", body = TenantRemoval), BadRequest, NotFound, ClusterUnavailable)
)]
pub(crate) async fn remove_tenant(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(presence): State<PresenceQueries>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<RemoveTenantQuery>,
) -> Result<Json<TenantRemoval>, Problem> {
    let cluster = cluster.get()?;
    validate_entry_name(&name)?;
    if !query.purge {
        let existed = write_entry(cluster, TENANTS_SECTION, &name, None).await?;
        return existed
            .then(Json::default)
            .ok_or_else(|| Problem::not_found(format!("{name:?} has no quotas of its own")));
    }
    if name == DEFAULT_QUOTAS_ENTRY {
        return Err(Problem::bad_request("* stands for the default quotas: purge each tenant by its name"));
    }
    cluster.registry().confirm_is_current().await?;
    // Without tenants, names that begin with `$tenant/` belong to ordinary clients.
    if !cluster.has_tenants() {
        return Err(entry_not_found(TENANTS_SECTION, &name));
    }
    let purge =
        TenantPurge { cluster, router: router.get()?, presence: &presence, tenant: parse_tenant_parameter(&name)? };
    purge.run().await.map(Json)
}
