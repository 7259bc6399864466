//! Routes for the presence of clients at one time: one record, or a filtered list.

use axum::{Json, extract::State};
use rollcall_config::parse_duration;
use rollcall_core::events::reason_name;
use rollcall_presence::{ClientPresence, PresenceFilter};
use rollcall_proto::schema::roster::Reason;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{QueryScope, check_at, run_query, unknown_client_problem};
use crate::extract::{ApiPath, ApiQuery};
use crate::openapi::enums::DisconnectReasonName;
use crate::paging::{self, decode_cursor, encode_cursor};
use crate::problem::Problem;
use crate::query_time::QueryClock;
use crate::reasons::parse_reason;
use crate::responses::{BadRequest, HistoryGone, HistoryUnavailable, NotFound};
use crate::state::AdminState;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ListPresenceQuery {
    /// The fleet as it was at this time: RFC 3339, milliseconds since the Unix epoch, or a duration before now (`2h`).
    at: Option<String>,
    /// Only connected clients, or with `false` only the others.
    online: Option<bool>,
    /// Only clients that have been offline for at least this long, such as `15m`.
    offline_for: Option<String>,
    /// Only clients whose last disconnect had this reason.
    #[param(value_type = Option<DisconnectReasonName>, inline)]
    reason: Option<String>,
    /// Only members of this presence group.
    group: Option<String>,
    /// Only flapping clients, or with `false` only the others.
    flapping: Option<bool>,
    /// Only clients with a `last_refusal`, including ids that never got in. With `false`, only the others.
    refused: Option<bool>,
    /// Only clients whose id, username or address contains this, in any case. It also finds ids that never got in.
    search: Option<String>,
    /// The page size: 1 to 1000, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct GetPresenceQuery {
    /// The client as it was at this time: RFC 3339, milliseconds since the Unix epoch, or a duration before now (`2h`).
    at: Option<String>,
}

/// Whether a client is online, and why not. All times are in milliseconds since the Unix epoch.
#[derive(Debug, Serialize, ToSchema)]
pub struct PresenceRecord {
    /// The client id. A registered client or device that has not connected appears under its name.
    clientid: String,
    online: bool,
    /// When it connected or disconnected. Null if it has not connected within the retention.
    since: Option<u64>,
    /// The reason of its last disconnect, also if it is online again.
    #[schema(value_type = Option<DisconnectReasonName>)]
    reason: Option<&'static str>,
    /// The username of its latest connection, also in a record of an earlier time.
    username: Option<String>,
    /// Address and port of its current or last connection.
    peername: Option<String>,
    /// The name of the node of its current or last connection.
    node: Option<String>,
    /// The names of its presence groups.
    groups: Vec<String>,
    /// Whether it has connected `presence.flapping_connects` times within `presence.flapping_window`.
    flapping: bool,
    /// Set if two devices keep taking this client id from each other.
    conflict: Option<PresenceConflict>,
    /// The latest refused connection with its client id or registered name, or with a certificate of that common name.
    last_refusal: Option<PresenceRefusal>,
}

/// Two devices that use the same client id.
#[derive(Debug, Serialize, ToSchema)]
pub struct PresenceConflict {
    /// The two addresses in the latest takeover, the newer connection first.
    addresses: Vec<String>,
    /// The number of takeovers within `presence.flapping_window`, among the last hundred connections.
    takeovers: u32,
}

/// A refused connection.
#[derive(Debug, Serialize, ToSchema)]
pub struct PresenceRefusal {
    #[schema(value_type = DisconnectReasonName)]
    reason: &'static str,
    /// The cause in words, such as what is wrong with a certificate. Null if the reason says it all.
    detail: Option<String>,
    at: u64,
    username: Option<String>,
    peername: String,
    node: Option<String>,
}

/// The presence of one client.
#[derive(Debug, Serialize, ToSchema)]
pub struct PresenceDetails {
    #[serde(flatten)]
    record: PresenceRecord,
    /// The `seq` of the last event that this answer includes.
    seq: u64,
}

/// A page of clients, sorted by client id.
#[derive(Debug, Serialize, ToSchema)]
pub struct PresenceList {
    items: Vec<PresenceRecord>,
    /// Send it as `cursor` to get the next page. Null on the last page.
    next: Option<String>,
    /// The number of matching clients on all pages.
    count: u64,
    /// The `seq` of the last event that this page includes. To miss no change, follow the events after the lowest `seq`
    /// of all pages.
    seq: u64,
    /// The time that the page is about, in milliseconds since the Unix epoch.
    at: u64,
    /// The oldest time that can be asked for.
    oldest: u64,
}

impl From<ClientPresence> for PresenceRecord {
    fn from(client: ClientPresence) -> Self {
        PresenceRecord {
            clientid: client.client_id,
            online: client.online,
            since: client.since_ms,
            reason: client.reason.map(reason_name),
            username: client.username,
            peername: client.peername,
            node: client.node,
            groups: client.groups.iter().map(ToString::to_string).collect(),
            flapping: client.flapping,
            conflict: client.conflict.map(|conflict| PresenceConflict {
                addresses: conflict.addresses.into(),
                takeovers: conflict.takeovers,
            }),
            last_refusal: client.last_refusal.map(|refusal| PresenceRefusal {
                reason: reason_name(refusal.reason),
                detail: refusal.detail,
                at: refusal.at_ms,
                username: refusal.username,
                peername: refusal.peername,
                node: refusal.node,
            }),
        }
    }
}

/// Lists and counts clients, online and offline, now or at an earlier time.
///
/// It includes clients whose sessions have ended, and registered clients and devices that have never connected.
#[utoipa::path(
    get, path = "/api/v1/presence", tag = "presence", params(ListPresenceQuery),
    responses(
        (status = 200, description = "One page of the list", body = PresenceList),
        BadRequest, HistoryGone, HistoryUnavailable,
    )
)]
pub(crate) async fn list_presence(
    State(state): State<AdminState>,
    ApiQuery(query): ApiQuery<ListPresenceQuery>,
) -> Result<Json<PresenceList>, Problem> {
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let after = query.cursor.as_deref().map(decode_cursor).transpose()?;
    let at_ms = QueryClock::new(state.cluster()?).parse_optional("at", query.at.as_deref())?;
    let offline_for_ms = query.offline_for.as_deref().map(parse_offline_for).transpose()?;
    let reason = query.reason.as_deref().map(parse_reason).transpose()?.map(Reason::from);
    run_query(&state, QueryScope::Fleet, move |view, registered| {
        check_at(view, at_ms)?;
        let find_group = |name: &str| {
            let unknown =
                || Problem::bad_request(format!("group={name}: there is no such group; see /api/v1/presence-groups"));
            view.roster().presence_groups().get(name).ok_or_else(unknown)
        };
        let filter = PresenceFilter {
            at_ms,
            online: query.online,
            offline_for_ms,
            reason,
            group: query.group.as_deref().map(find_group).transpose()?,
            flapping: query.flapping,
            refused: query.refused,
            search: query.search.as_deref().filter(|search| !search.is_empty()),
        };
        let page = view.list(&filter, registered, after.as_deref(), limit)?;
        Ok(Json(PresenceList {
            items: page.items.into_iter().map(PresenceRecord::from).collect(),
            next: page.next.as_deref().map(encode_cursor),
            count: page.count,
            seq: view.seq().0,
            at: at_ms.unwrap_or(view.now_ms()),
            oldest: view.oldest_ms(),
        }))
    })
    .await
}

/// Returns whether a client is online, since when, and why it last disconnected or was refused.
#[utoipa::path(
    get, path = "/api/v1/presence/{clientid}", tag = "presence",
    params(
        ("clientid" = String, Path, description = "The client id, or the name of a registered client or device, percent-encoded"),
        GetPresenceQuery,
    ),
    responses(
        (status = 200, description = "The client's record", body = PresenceDetails),
        BadRequest, NotFound, HistoryGone, HistoryUnavailable,
    )
)]
pub(crate) async fn get_presence(
    State(state): State<AdminState>,
    ApiPath(client_id): ApiPath<String>,
    ApiQuery(query): ApiQuery<GetPresenceQuery>,
) -> Result<Json<PresenceDetails>, Problem> {
    let at_ms = QueryClock::new(state.cluster()?).parse_optional("at", query.at.as_deref())?;
    run_query(&state, QueryScope::Client, move |view, registered| {
        check_at(view, at_ms)?;
        let client = view.client(&client_id, at_ms, registered)?;
        let client = client.ok_or_else(|| unknown_client_problem(&client_id, view, at_ms))?;
        Ok(Json(PresenceDetails { record: client.into(), seq: view.seq().0 }))
    })
    .await
}

/// Returns the current record of a client, or `None` if it has none or the history is unavailable.
pub(crate) async fn find_client(state: &AdminState, client_id: &str) -> Option<ClientPresence> {
    let client_id = client_id.to_owned();
    let query =
        run_query(state, QueryScope::Client, move |view, registered| Ok(view.client(&client_id, None, registered)?));
    query.await.ok().flatten()
}

fn parse_offline_for(text: &str) -> Result<u64, Problem> {
    let duration = parse_duration(text.trim()).and_then(|duration| duration.as_millis().try_into().ok());
    duration
        .ok_or_else(|| Problem::bad_request(format!("offline_for={text}: give a duration such as 90s, 15m, 2h or 7d")))
}
