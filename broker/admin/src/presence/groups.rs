//! Routes that define presence groups and count their members.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use rollcall_api::presence::PresenceGroupView;
use rollcall_cluster::Cluster;
use rollcall_presence::PresenceFilter;
use rollcall_state::roster::Roster;
use rollcall_state::roster::presence::{PRESENCE_GROUPS_SECTION, PresenceGroupEntry, PresenceGroups};
use serde_json::{Map, Value};

use super::{PresenceQueries, QueryScope, run_local_query};
use crate::deferred::Deferred;
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::paging::{List, ListQuery};
use crate::problem::Problem;
use crate::registry::saving::SaveOutcome;
use crate::registry::{decode_entry, find_entry, list_entries, remove_entry};
use crate::resources::PRESENCE_GROUPS;
use crate::resources::presence_groups::{PresenceGroupDefinition, format_grace};
use crate::resources::services::ResourceServices;
use crate::responses::{
    BadRequest, BodyNotJson, ClusterUnavailable, HistoryUnavailable, InvalidBody, NotFound, StateConflict,
};

/// Counted sizes are reused for this many times as long as the count took, which bounds its share of a core.
const SIZE_REUSE_FACTOR: u32 = 50;
/// A count that is faster than this is not reused, so that the numbers of a small fleet are always exact.
const MIN_REUSED_COUNT_TIME: Duration = Duration::from_millis(10);

/// The number of members of each group, as of one scan of the history.
#[derive(Clone)]
pub(crate) struct GroupSizes {
    groups: Arc<PresenceGroups>,
    /// In the order of `groups`.
    sizes: Arc<[u64]>,
    reusable_until: Instant,
}

/// Counts the members of a group that are offline without a DISCONNECT, and for longer than their grace time.
pub(crate) async fn count_dropped_out(presence: &PresenceQueries, group: Arc<str>) -> Result<u64, Problem> {
    run_local_query(presence, QueryScope::Fleet, move |view, registered| {
        let group = view.roster().presence().groups().iter().find(|known| known.name == group);
        let filter =
            PresenceFilter { group, dropped_out: Some(true), asleep: Some(false), ..PresenceFilter::default() };
        Ok(view.list(&filter, registered, None, 1)?.count)
    })
    .await
}

impl GroupSizes {
    /// Like [`Self::current`], but fails if this node is not up to date.
    async fn confirmed(presence: &PresenceQueries) -> Result<GroupSizes, Problem> {
        presence.cluster.get()?.confirm_presence_is_current().await?;
        Self::current(presence).await
    }

    /// Returns the sizes of the current groups, and counts them if the last count is too old.
    pub(crate) async fn current(presence: &PresenceQueries) -> Result<GroupSizes, Problem> {
        let mut cached = presence.group_sizes.clone().lock_owned().await;
        let groups = presence.cluster.get()?.roster().presence().groups().clone();
        if groups.is_empty() {
            return Ok(GroupSizes { groups, sizes: Arc::default(), reusable_until: Instant::now() });
        }
        let is_reusable = |sizes: &&GroupSizes| sizes.groups == groups && Instant::now() < sizes.reusable_until;
        if let Some(sizes) = cached.as_ref().filter(is_reusable) {
            return Ok(sizes.clone());
        }
        // The query stores its result itself, so that a request which has timed out still serves the next one.
        run_local_query(presence, QueryScope::Fleet, move |view, registered| {
            let started_at = Instant::now();
            let sizes = view.group_sizes(registered)?.into();
            let count_time = Some(started_at.elapsed()).filter(|time| *time >= MIN_REUSED_COUNT_TIME);
            let reusable_until = Instant::now() + count_time.unwrap_or_default() * SIZE_REUSE_FACTOR;
            Ok(cached
                .insert(GroupSizes { groups: view.roster().presence().groups().clone(), sizes, reusable_until })
                .clone())
        })
        .await
    }

    /// Returns the last count of the current groups, however old it is, unless a new one is in progress.
    pub(super) fn previous(presence: &PresenceQueries) -> Option<GroupSizes> {
        let sizes = presence.group_sizes.try_lock().ok()?.clone()?;
        (sizes.groups == *presence.cluster.get().ok()?.roster().presence().groups()).then_some(sizes)
    }

    /// Returns how many members of a group are offline, given how many are online.
    pub(crate) fn offline_count(&self, name: &str, online: u64) -> Option<u64> {
        let (_, size) = self.groups.iter().zip(&*self.sizes).find(|(group, _)| *group.name == *name)?;
        Some(size.saturating_sub(online))
    }
}

fn presence_group_view(
    name: &str,
    entry: PresenceGroupEntry,
    roster: &Roster,
    sizes: &GroupSizes,
) -> PresenceGroupView {
    let online =
        roster.presence().group_connections().find(|(group, _)| *group.name == *name).map_or(0, |(_, count)| count);
    PresenceGroupView {
        name: name.to_owned(),
        client_id: entry.client_id,
        username: entry.username,
        client_group: entry.client_group,
        grace: entry.grace_ms.map(format_grace),
        max_connections: entry.max_connections,
        publish_rate: entry.publish_rate,
        online,
        offline: sizes.offline_count(name, online).unwrap_or_default(),
    }
}

/// Lists all presence groups by name, with the number of their online and offline members.
#[utoipa::path(
    get, path = "/api/v1/presence-groups", tag = "presence", params(ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<PresenceGroupView>),
        BadRequest, HistoryUnavailable,
    )
)]
pub(crate) async fn list_presence_groups(
    State(cluster): State<Deferred<Cluster>>,
    State(presence): State<PresenceQueries>,
    ApiQuery(query): ApiQuery<ListQuery>,
) -> Result<Json<List<PresenceGroupView>>, Problem> {
    let sizes = GroupSizes::confirmed(&presence).await?;
    let roster = cluster.get()?.roster().clone();
    list_entries(&cluster, PRESENCE_GROUPS_SECTION, &query, |name, value| {
        Ok(presence_group_view(name, decode_entry(name, value)?, &roster, &sizes))
    })
}

/// Returns a presence group, with the number of its online and offline members.
#[utoipa::path(
    get, path = "/api/v1/presence-groups/{name}", tag = "presence",
    params(("name" = String, Path, description = "The name, percent-encoded")),
    responses(
        (status = 200, description = "The group", body = PresenceGroupView),
        BadRequest, NotFound, HistoryUnavailable,
    )
)]
pub(crate) async fn get_presence_group(
    State(cluster): State<Deferred<Cluster>>,
    State(presence): State<PresenceQueries>,
    ApiPath(name): ApiPath<String>,
) -> Result<Json<PresenceGroupView>, Problem> {
    let cluster = cluster.get()?;
    let entry = decode_entry(&name, &find_entry(cluster, PRESENCE_GROUPS_SECTION, &name)?)?;
    let sizes = GroupSizes::confirmed(&presence).await?;
    Ok(Json(presence_group_view(&name, entry, &cluster.roster(), &sizes)))
}

/// Creates or replaces a presence group.
///
/// It applies at once, also to connected clients and to the past. A limit below the number of connected members
/// disconnects nobody.
#[utoipa::path(
    put, path = "/api/v1/presence-groups/{name}", tag = "presence",
    params(("name" = String, Path, description = "The name, percent-encoded")),
    request_body = PresenceGroupDefinition,
    responses(
        (status = 204, description = "The group is in force on all nodes"),
        BadRequest, StateConflict, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub(crate) async fn set_presence_group(
    State(services): State<ResourceServices>,
    ApiPath(name): ApiPath<String>,
    ApiJson(definition): ApiJson<Map<String, Value>>,
) -> Result<(SaveOutcome, StatusCode), Problem> {
    let (outcome, _) = PRESENCE_GROUPS.put(&services, &name, definition.into()).await?;
    Ok((outcome, StatusCode::NO_CONTENT))
}

/// Removes a presence group. The history of its members stays.
#[utoipa::path(
    delete, path = "/api/v1/presence-groups/{name}", tag = "presence",
    params(("name" = String, Path, description = "The name, percent-encoded")),
    responses(
        (status = 204, description = "The group was removed"),
        BadRequest, NotFound, StateConflict, ClusterUnavailable,
    )
)]
pub(crate) async fn remove_presence_group(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
) -> Result<StatusCode, Problem> {
    remove_entry(cluster.get()?, PRESENCE_GROUPS_SECTION, &name).await
}
