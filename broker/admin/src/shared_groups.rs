//! Routes that list, show and purge the groups of shared subscriptions.
//!
//! A group is one subscription `$share/NAME/FILTER`. Several groups can have the same name, so a request that names a
//! group may also need its filter.

pub(super) mod declaration;
pub(super) mod messages;
pub(super) mod metrics;
mod view;

use std::slice;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rollcall_api::shared_groups::{SharedGroupDetails, SharedGroupPurgeResult, SharedGroupView};
use rollcall_cluster::Cluster;
use rollcall_schema::node::GroupDepth;
use rollcall_state::roster::Roster;
use rollcall_state::shared_group::{GroupQueue, SHARED_GROUPS_SECTION, SharedGroup};
use rollcall_util::blocking::spawn_blocking;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::deferred::Deferred;
use crate::extract::{ApiPath, ApiQuery};
use crate::paging::{self, LimitAndCursorQuery, List};
use crate::problem::Problem;
use crate::registry::entry_not_found;
use crate::responses::{BadRequest, ClusterUnavailable, NodeStarting, NotFound};
use crate::shared_groups::view::{read_group_details, read_group_views};

/// How many filters the error for an ambiguous name lists.
const MAX_FILTERS_IN_ERROR: usize = 20;

/// The query parameter that selects one of the groups with the same name.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct SharedGroupQuery {
    /// The group's topic filter, without `$share/NAME/`. By default the declared group of this name, or else the only
    /// one.
    filter: Option<String>,
}

fn is_declared(group: &SharedGroup) -> bool {
    group.queue().is_some_and(|queue| queue.declaration.is_some())
}

fn count_online_members(roster: &Roster, group: &SharedGroup) -> usize {
    let sessions = group.member_ids().filter_map(|client_id| roster.sessions().get(client_id));
    sessions.filter(|session| session.owner.is_some()).count()
}

/// Returns the backlog of one queue, or `None` if its shard cannot be read.
pub(crate) async fn read_queue_depth(cluster: &Cluster, queue: &Arc<GroupQueue>) -> Option<GroupDepth> {
    cluster.shared_queues().group_queue_depths(slice::from_ref(queue)).await.pop().flatten()
}

/// Returns the group with this name and filter. Without a filter, it is the declared one, or else the only one.
fn select_group(roster: &Roster, name: &str, filter: Option<&str>) -> Result<SharedGroup, Problem> {
    let groups: Vec<&SharedGroup> = roster.shared_groups().named(name).collect();
    let selected = groups.iter().find(|group| filter.map_or(is_declared(group), |filter| group.filter() == filter));
    match (selected, groups.as_slice(), filter) {
        (Some(group), _, _) | (None, [group], None) => Ok(SharedGroup::clone(group)),
        (None, [], _) => Err(entry_not_found(SHARED_GROUPS_SECTION, name)),
        (None, _, Some(filter)) => {
            Err(Problem::not_found(format!("{name:?} has no filter {filter:?}, only {}", format_filters(&groups))))
        }
        (None, _, None) => Err(Problem::bad_request(format!(
            "{} groups are named {name:?}: give one of the filters {}",
            groups.len(),
            format_filters(&groups)
        ))),
    }
}

fn format_filters(groups: &[&SharedGroup]) -> String {
    let listed = groups.iter().take(MAX_FILTERS_IN_ERROR).map(|group| format!("{:?}", group.filter()));
    let ellipsis = (groups.len() > MAX_FILTERS_IN_ERROR).then(|| "…".to_owned());
    listed.chain(ellipsis).collect::<Vec<_>>().join(", ")
}

/// Returns up to `limit` groups in the order of name and filter, starting after the key `after`, which is
/// `NAME/FILTER`.
fn find_groups_after(roster: &Roster, after: Option<&str>, limit: usize) -> Vec<SharedGroup> {
    let after = after.map(|key| key.split_once('/').unwrap_or((key, "")));
    let mut groups: Vec<_> = roster
        .shared_groups()
        .iter()
        .map(|group| ((group.name(), group.filter()), group))
        .filter(|(key, _)| after.is_none_or(|after| *key > after))
        .collect();
    // The roster sorts by the whole subscription, which puts `a-b/x` before `a/x`.
    groups.sort_by_key(|(key, _)| *key);
    groups.into_iter().take(limit).map(|(_, group)| group.clone()).collect()
}

/// Lists the groups of all shared subscriptions by name and filter, declared or not, with their backlogs.
#[utoipa::path(
    get, path = "/api/v1/shared-groups", tag = "shared-groups", params(LimitAndCursorQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<SharedGroupView>),
        BadRequest, NodeStarting,
    )
)]
pub(crate) async fn list_shared_groups(
    State(cluster): State<Deferred<Cluster>>,
    ApiQuery(query): ApiQuery<LimitAndCursorQuery>,
) -> Result<Json<List<SharedGroupView>>, Problem> {
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let after = query.cursor.as_deref().map(paging::decode_cursor).transpose()?;
    let cluster = cluster.get()?;
    let roster = cluster.roster().clone();
    let search = spawn_blocking({
        let roster = roster.clone();
        move || find_groups_after(&roster, after.as_deref(), limit + 1)
    });
    let mut groups = search.await.map_err(Problem::internal)?;
    let mut page_bytes = paging::PageBytes::default();
    let count = groups
        .iter()
        .take(limit)
        .take_while(|group| page_bytes.try_add(group.name().len() + group.filter().len()))
        .count();
    let has_more = groups.len() > count;
    groups.truncate(count);
    let last = groups.last().filter(|_| has_more);
    let next = last.map(|group| paging::encode_cursor(&format!("{}/{}", group.name(), group.filter())));
    Ok(Json(List { items: read_group_views(cluster, &roster, &groups).await, next }))
}

/// Returns the group of a shared subscription, with its backlog and its members.
#[utoipa::path(
    get, path = "/api/v1/shared-groups/{name}", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded"), SharedGroupQuery),
    responses(
        (status = 200, description = "The group", body = SharedGroupDetails),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub(crate) async fn get_shared_group(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<SharedGroupQuery>,
) -> Result<Json<SharedGroupDetails>, Problem> {
    let cluster = cluster.get()?;
    let roster = cluster.roster().clone();
    let group = select_group(&roster, &name, query.filter.as_deref())?;
    Ok(Json(read_group_details(cluster, &roster, &group).await))
}

/// Deletes all messages in a group's queue. The group, its members and its dead letters stay.
#[utoipa::path(
    post, path = "/api/v1/shared-groups/{name}/purge", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded"), SharedGroupQuery),
    responses(
        (status = 200, description = "The messages were deleted", body = SharedGroupPurgeResult),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub(crate) async fn purge_shared_group(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<SharedGroupQuery>,
) -> Result<Json<SharedGroupPurgeResult>, Problem> {
    let cluster = cluster.get()?;
    let group = select_group(&cluster.roster(), &name, query.filter.as_deref())?;
    let purged = match group.queue() {
        Some(queue) => cluster.shared_queues().purge_group_queue(queue).await?,
        None => 0,
    };
    Ok(Json(SharedGroupPurgeResult { purged }))
}
