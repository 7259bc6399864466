//! Routes that declare the group of a shared subscription, so that it keeps its queue without members.

use axum::extract::State;
use axum::http::StatusCode;
use rollcall_access::registry::parse_value;
use rollcall_api::shared_groups::SharedGroupDeclaration;
use rollcall_cluster::Cluster;
use rollcall_state::roster::Roster;
use rollcall_state::shared_group::SharedGroupEntry;
use rollcall_state::shared_group::{SHARED_GROUPS_SECTION, SharedGroup};
use serde_json::{Map, Value};

use super::{SharedGroupQuery, is_declared, read_queue_depth, select_group};
use crate::deferred::Deferred;
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::problem::Problem;
use crate::registry::remove_entry;
use crate::registry::saving::SaveOutcome;
use crate::resources::SHARED_GROUPS;
use crate::resources::services::ResourceServices;
use crate::responses::{BadRequest, BodyNotJson, ClusterUnavailable, InvalidBody, NotFound};

pub(crate) fn find_declared_group(roster: &Roster, name: &str) -> Option<SharedGroup> {
    roster.shared_groups().named(name).find(|group| is_declared(group)).cloned()
}

/// Fails unless the group's queue is empty. Another filter is another group, so a change could delete the messages.
async fn check_filter_may_change(cluster: &Cluster, group: &SharedGroup) -> Result<(), Problem> {
    let Some(queue) = group.queue() else { return Ok(()) };
    let Some(depth) = read_queue_depth(cluster, queue).await else {
        return Err(Problem::unavailable("the filter cannot change now, because the group's queue cannot be read"));
    };
    if depth.messages > 0 {
        return Err(Problem::conflict(format!(
            "the filter cannot change while messages for {:?} are queued ({}): consume or purge them first",
            group.filter(),
            depth.messages
        )));
    }
    if depth.dead_letters > 0 {
        return Err(Problem::conflict(format!(
            "the filter cannot change while the group keeps dead letters ({}): retry or discard them first",
            depth.dead_letters
        )));
    }
    Ok(())
}

/// Declares the group of a shared subscription, or replaces its declaration.
///
/// From then on, QoS 1 and 2 messages that match the filter are queued, also while the group has no members. A group
/// that already has a queue keeps it.
#[utoipa::path(
    put, path = "/api/v1/shared-groups/{name}", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded")),
    request_body = SharedGroupDeclaration,
    responses(
        (status = 204, description = "The declaration is in force on all nodes"),
        (status = 409, description = "The filter would change while messages are queued, or a node must be upgraded"),
        BadRequest, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub(crate) async fn declare_shared_group(
    State(cluster): State<Deferred<Cluster>>,
    State(services): State<ResourceServices>,
    ApiPath(name): ApiPath<String>,
    ApiJson(declaration): ApiJson<Map<String, Value>>,
) -> Result<(SaveOutcome, StatusCode), Problem> {
    let cluster = cluster.get()?;
    let entry = SHARED_GROUPS.validate(&services, &name, declaration.into()).await?;
    let filter = entry.value.as_ref().and_then(parse_value::<SharedGroupEntry>).map(|entry| entry.filter);
    let replaced = find_declared_group(&cluster.roster(), &entry.registry_name)
        .filter(|group| filter.as_deref() != Some(group.filter()));
    if let Some(group) = replaced {
        check_filter_may_change(cluster, &group).await?;
    }
    let (outcome, _) = entry.store(cluster).await?;
    Ok((outcome, StatusCode::NO_CONTENT))
}

/// Removes a group's declaration.
///
/// Its messages and dead letters are deleted, unless it has members. In that case it keeps them and its settings, and
/// ends with its last member.
#[utoipa::path(
    delete, path = "/api/v1/shared-groups/{name}", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded"), SharedGroupQuery),
    responses(
        (status = 204, description = "The declaration was removed"),
        (status = 409, description = "The group is not declared; it ends with its last member"),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub(crate) async fn delete_shared_group(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<SharedGroupQuery>,
) -> Result<StatusCode, Problem> {
    let cluster = cluster.get()?;
    let roster = cluster.roster().clone();
    let is_undeclared = match query.filter.as_deref() {
        Some(filter) => !is_declared(&select_group(&roster, &name, Some(filter))?),
        None => {
            let exists = roster.shared_groups().named(&name).next().is_some();
            exists && roster.registry().get(SHARED_GROUPS_SECTION, &name).is_none()
        }
    };
    if is_undeclared {
        return Err(Problem::conflict(format!(
            "{name:?} is not declared, so it ends with its last member: end their sessions, or purge its messages"
        )));
    }
    remove_entry(cluster, SHARED_GROUPS_SECTION, &name).await
}
