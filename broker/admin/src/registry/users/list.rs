//! The route that lists the users, or those that have never connected.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use bytes::Bytes;
use rollcall_access::{AccessDirectory, CONNECTED_USERS_SECTION, USERS_SECTION};
use rollcall_api::users::MqttUserView;
use rollcall_cluster::Cluster;
use serde::Deserialize;
use utoipa::IntoParams;

use super::decode_user_view;
use crate::deferred::Deferred;
use crate::extract::ApiQuery;
use crate::paging::{List, ListQuery};
use crate::problem::Problem;
use crate::registry::access_state::AccessState;
use crate::registry::{MAX_ENTRIES_SCANNED_PER_SEARCH, filter_page, list_entries};
use crate::responses::{BadRequest, ClusterUnavailable, StateConflict};

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ListUsersQuery {
    /// The page size: 1 to 1000, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
    /// Only entries whose name or one of whose values contains this text. Case-insensitive. A page may be short or even
    /// empty, because one request scans a limited number of entries.
    search: Option<String>,
    /// Only entries with this `tenant`. A page may be short, as for `search`.
    tenant: Option<String>,
    /// Only users whose name no client has proved and then been accepted with. This list includes the users in files. A page
    /// may be short, as for `search`.
    #[serde(default)]
    never_connected: bool,
}

/// Lists all users by name.
#[utoipa::path(
    get, operation_id = "users", path = "/api/v1/users", tag = "access", params(ListUsersQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<MqttUserView>),
        BadRequest, StateConflict, ClusterUnavailable,
    )
)]
pub(crate) async fn list_users(
    State(cluster): State<Deferred<Cluster>>,
    State(access): State<AccessState>,
    ApiQuery(query): ApiQuery<ListUsersQuery>,
) -> Result<Json<List<MqttUserView>>, Problem> {
    let ListUsersQuery { limit, cursor, search, tenant, never_connected } = query;
    let query = ListQuery { limit, cursor, search, tenant };
    if !never_connected {
        return list_entries(&cluster, USERS_SECTION, &query, decode_user_view);
    }
    let cluster = cluster.get()?;
    cluster.registry().confirm_is_current().await?;
    never_connected_page(cluster, access.directory()?, &query).map(Json)
}

fn never_connected_page(
    cluster: &Cluster,
    directory: &AccessDirectory,
    query: &ListQuery,
) -> Result<List<MqttUserView>, Problem> {
    // One more than a page scans, which shows whether the list goes on.
    let count = MAX_ENTRIES_SCANNED_PER_SEARCH + 1;
    let after = query.cursor.as_deref();
    let roster = cluster.roster().clone();
    let file_users = directory.file_users(after, count);
    let mut accounts: BTreeMap<&str, &Bytes> = roster.registry().entries(USERS_SECTION, after).take(count).collect();
    // As at a login, a user in a file hides the one in the registry.
    accounts.extend(file_users.iter().map(|(name, user)| (name.as_str(), &user.account)));
    filter_page(accounts.into_iter(), query, |name, account| {
        if roster.registry().get(CONNECTED_USERS_SECTION, name).is_some() {
            return Ok(None);
        }
        let file = file_users.get(name).map(|user| user.file.clone());
        Ok(Some(MqttUserView { file, ..decode_user_view(name, account)? }))
    })
}
