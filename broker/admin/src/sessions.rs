//! Routes that list, show and disconnect sessions. The submodules have the other routes about clients.

pub(super) mod bulk;
pub(super) mod connection;
pub(super) mod drops;
pub(super) mod import;
pub(super) mod messages;
pub(super) mod packets;
pub(super) mod problems;
mod publishes;
mod search;
mod similar_filter;

use std::sync::Arc;

use axum::{Extension, Json, extract::State, http::StatusCode};
use rollcall_api::sessions::{SessionDetails, SessionList, SessionView, SubscriptionView};
use rollcall_cluster::Cluster;
use rollcall_core::events::reason_name;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::router::Router;
use rollcall_proto::client_id::{ClientId, ClientIdBuf};
use rollcall_schema::ids::{Epoch, LogTime, NodeId};
use rollcall_schema::roster::{SubscriptionOptions, lifecycle_event};
use rollcall_state::roster::{NEVER_EXPIRES, Roster, RosterSession, SessionFilter, SessionOrder, SortKey};
use rollcall_util::blocking::spawn_blocking;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::{
    cluster::nodes::{comma_separated_node_names, node_name},
    extract::{ApiPath, ApiQuery},
    paging::{self, decode_cursor},
    problem::Problem,
    query_time::parse_offline_for,
};
use crate::auth::role::Role;
use crate::deferred::Deferred;
use crate::resources::tenants::parse_tenant_parameter;
use crate::responses::{BadRequest, ClusterUnavailable, NodeStarting, NotFound};
use drops::{ClientDrops, denial_view};
use search::{SessionSearch, SessionSearchPage};

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListSessionsQuery {
    /// Only client ids that begin with this.
    prefix: Option<String>,
    /// Only clients of this tenant. The other parameters have full names.
    tenant: Option<String>,
    /// Only client ids that contain this.
    search: Option<String>,
    /// Only clients whose username contains this.
    username: Option<String>,
    /// Only clients whose address and port contain this.
    address: Option<String>,
    /// Only clients whose client id, username or address contains this.
    text: Option<String>,
    /// Only clients that are connected to the node with this name.
    node: Option<String>,
    /// Only connected clients, or with `false` only disconnected ones.
    online: Option<bool>,
    /// Only clients that have been disconnected for at least this long, such as `15m` or `7d`.
    offline_for: Option<String>,
    /// The sort key. By default the list is unsorted, which returns the first page faster if there are very many
    /// sessions.
    #[param(inline)]
    sort: Option<SessionSortKey>,
    /// Sort in descending order.
    #[serde(default)]
    descending: bool,
    /// The page size: 1 to 1000, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
}

/// The key that sessions are sorted by.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Sort)]
pub enum SessionSortKey {
    ClientId,
    Username,
    Address,
    /// The time at which the client connected or disconnected.
    Since,
}

impl From<SessionSortKey> for SortKey {
    fn from(sort: SessionSortKey) -> Self {
        match sort {
            SessionSortKey::ClientId => SortKey::ClientId,
            SessionSortKey::Username => SortKey::Username,
            SessionSortKey::Address => SortKey::Address,
            SessionSortKey::Since => SortKey::Since,
        }
    }
}

fn session_details(
    cluster: &Cluster,
    client_id: &ClientId,
    drops: ClientDrops,
    role: Role,
) -> Result<SessionDetails, Problem> {
    let ClientDrops { queue, queued, drops, last_denial, publishes, missing_nodes, .. } = drops;
    let publishes = publishes.into_view(cluster, role);
    let roster = cluster.roster();
    let session = roster.sessions().get(client_id).ok_or_else(|| session_not_found_problem(client_id))?;
    let mut page_bytes = paging::PageBytes::default();
    let listed = session.subscriptions.iter().take_while(|(filter, _)| page_bytes.try_add(filter.len()));
    let subscriptions = listed.map(|(filter, options)| subscription_view(filter, options));
    Ok(SessionDetails {
        session: session_view(&roster, client_id, session),
        subscriptions: subscriptions.collect(),
        queue,
        queued,
        dropped: drops.iter().map(|drop| drop.count).sum(),
        drops,
        last_denial: last_denial.map(denial_view),
        publishes,
        missing_nodes,
    })
}

pub(super) fn subscription_view(filter: &str, options: &SubscriptionOptions) -> SubscriptionView {
    SubscriptionView {
        filter: filter.to_owned(),
        qos: options.qos,
        no_local: options.no_local,
        retain_as_published: options.retain_as_published,
        retain_handling: options.retain_handling,
        subscription_id: (options.subscription_id != 0).then_some(options.subscription_id),
    }
}

fn session_view(roster: &Roster, client_id: &str, session: &RosterSession) -> SessionView {
    SessionView {
        clientid: client_id.to_owned(),
        online: session.owner.is_some(),
        node: session.owner.map(|owner| node_name(roster, owner.node)),
        epoch: session.epoch.0,
        connected_at: session.connected_at_ms,
        disconnected_at: session.disconnected_at.map(|at| roster.wall_time_ms_at(at)),
        disconnect_reason: None,
        disconnect_detail: None,
        session_expiry: Some(roster.expiry_secs_of(session)).filter(|secs| *secs != NEVER_EXPIRES),
        clean_start: session.clean_start,
        keepalive: session.keep_alive_secs,
        proto_ver: session.protocol_level,
        username: session.peer.username().map(Into::into),
        peername: session.peer.peername().into(),
        sockname: session.peer.sockname().into(),
        subscription_count: session.subscriptions.len(),
    }
}

/// Fills in the disconnect reason of each offline session from the event log. Blocks on disk I/O.
fn fill_disconnect_reasons_from_event_log(cluster: &Cluster, sessions: &mut [SessionView]) {
    let mut offline: Vec<&mut SessionView> = sessions.iter_mut().filter(|session| !session.online).collect();
    if offline.is_empty() {
        return;
    }
    let connections: Vec<(&str, Epoch)> =
        offline.iter().map(|session| (&*session.clientid, Epoch(session.epoch))).collect();
    let disconnects = match cluster.events().find_disconnects(&connections) {
        Ok(Some(disconnects)) => disconnects,
        Ok(None) => {
            let cluster = cluster.clone();
            // The event log is not indexed yet. Start that now, so that a later request finds the reasons.
            spawn_blocking(move || cluster.events().build_client_index());
            return;
        }
        Err(error) => {
            tracing::warn!(%error, "failed to read disconnect reasons from the event log");
            return;
        }
    };
    for (session, end) in offline.iter_mut().zip(disconnects) {
        let Some(lifecycle_event::Body::Disconnected(body)) = end.as_ref().and_then(|end| end.event.body.as_ref())
        else {
            continue;
        };
        session.disconnect_reason = Some(reason_name(body.reason()).to_owned());
        session.disconnect_detail = Some(body.detail.clone()).filter(|detail| !detail.is_empty());
    }
}

/// Lists sessions, online and offline.
#[utoipa::path(
    get, operation_id = "sessions", path = "/api/v1/sessions", tag = "sessions", params(ListSessionsQuery),
    responses(
        (status = 200, description = "One page of the list", body = SessionList),
        BadRequest, NodeStarting,
    )
)]
pub(super) async fn list_sessions(
    State(cluster): State<Deferred<Cluster>>,
    ApiQuery(query): ApiQuery<ListSessionsQuery>,
) -> Result<Json<SessionList>, Problem> {
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let after = query.cursor.as_deref().map(decode_cursor).transpose()?;
    let cluster = cluster.get()?.clone();
    let node = query.node.as_deref().map(|name| node_id_by_name_or_bad_request(&cluster.roster(), name)).transpose()?;
    let offline_for_ms = query.offline_for.as_deref().map(parse_offline_for).transpose()?;
    let now = cluster.replica().clock().now();
    let filter = SessionFilter {
        tenant: query.tenant.as_deref().map(parse_tenant_parameter).transpose()?,
        client_id_prefix: query.prefix,
        client_id_contains: query.search,
        username_contains: query.username,
        address_contains: query.address,
        any_contains: query.text,
        node,
        online: query.online,
        offline_since: offline_for_ms.map(|millis| LogTime(now.0.saturating_sub(millis))),
    };
    let order = query.sort.map(|sort| SessionOrder { key: sort.into(), descending: query.descending });
    let search = SessionSearch { filter, order, after, limit };
    let listing = spawn_blocking(move || {
        let SessionSearchPage { mut items, next, total, seq } = search.find_page_in_local_roster(&cluster);
        fill_disconnect_reasons_from_event_log(&cluster, &mut items);
        SessionList { items, next, total, seq }
    });
    listing.await.map(Json).map_err(|cause| Problem::internal(format!("the sessions cannot be listed: {cause}")))
}

/// Returns a session with its subscriptions, its queue and its dropped messages.
#[utoipa::path(
    get, operation_id = "session", path = "/api/v1/sessions/{clientid}", tag = "sessions",
    params(("clientid" = String, Path, description = "The client id, percent-encoded where necessary")),
    responses(
        (status = 200, description = "The session", body = SessionDetails),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub(super) async fn get_session_details(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    Extension(role): Extension<Role>,
    ApiPath(client_id): ApiPath<String>,
) -> Result<Json<SessionDetails>, Problem> {
    let cluster = cluster.get()?.clone();
    let client_id = ClientIdBuf::from(parse_client_id(&client_id)?);
    if cluster.roster().sessions().get(&client_id).is_none() {
        return Err(session_not_found_problem(&client_id));
    }
    let drops = ClientDrops::collect(&cluster, router.get()?, monitoring.get()?, &client_id).await?;
    let task = spawn_blocking(move || {
        let mut details = session_details(&cluster, &client_id, drops, role)?;
        fill_disconnect_reasons_from_event_log(&cluster, std::slice::from_mut(&mut details.session));
        Ok(Json(details))
    });
    task.await.unwrap_or_else(|cause| Err(Problem::internal(format!("the session cannot be shown: {cause}"))))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct DisconnectClientQuery {
    /// Also end the session, with its subscriptions and queued messages.
    #[serde(default)]
    pub(super) purge: bool,
}

/// Disconnects a client, on whichever node it is connected.
#[utoipa::path(
    delete, operation_id = "kick", path = "/api/v1/sessions/{clientid}", tag = "sessions",
    params(("clientid" = String, Path, description = "The client id, percent-encoded where necessary"), DisconnectClientQuery),
    responses(
        (status = 204, description = "The client was disconnected"),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub(super) async fn disconnect_client(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(client_id): ApiPath<String>,
    ApiQuery(query): ApiQuery<DisconnectClientQuery>,
) -> Result<StatusCode, Problem> {
    let existed = cluster.get()?.sessions().kick(parse_client_id(&client_id)?, query.purge).await?;
    if existed { Ok(StatusCode::NO_CONTENT) } else { Err(session_not_found_problem(&client_id)) }
}

/// Parses the client id by which a request names a session. No session has an invalid one, so the error is a 404.
pub(super) fn parse_client_id(text: &str) -> Result<&ClientId, Problem> {
    ClientId::parse(text).map_err(|_| session_not_found_problem(text))
}

pub(super) fn session_not_found_problem(client_id: &str) -> Problem {
    Problem::not_found(format!(
        "there is no session with client id \"{client_id}\"; see /api/v1/sessions, and /api/v1/presence for clients that have left"
    ))
}

/// Returns the id of the node that the `node` query parameter names. An unknown name is a 400 error.
fn node_id_by_name_or_bad_request(roster: &Roster, name: &str) -> Result<NodeId, Problem> {
    let named = roster.nodes().named(name).map(|node| node.id());
    named.ok_or_else(|| {
        Problem::bad_request(format!(
            "node={name}: there is no such node; there are {}",
            comma_separated_node_names(roster)
        ))
    })
}
