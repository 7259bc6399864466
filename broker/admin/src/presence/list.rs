//! The route that lists and counts clients, as JSON or CSV.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use rollcall_access::spreadsheet::write_report;
use rollcall_api::enums::DisconnectReasonName;
use rollcall_api::presence::PresenceList;
use rollcall_cluster::Cluster;
use rollcall_core::events::reason_name;
use rollcall_core::router::Router;
use rollcall_core::system_topics::emqx::format_rfc3339;
use rollcall_presence::{ClientPresence, ListPosition, PresenceFilter};
use rollcall_proto::tenant::Tenant;
use rollcall_schema::roster::Reason;
use rollcall_state::roster::{SessionOrder, SortKey};
use serde::Deserialize;
use utoipa::IntoParams;

use super::last_seen::fill_last_seen;
use super::{ExportFormat, PresenceQueries, QueryScope, check_at, csv_response, run_query, wants_csv};
use crate::deferred::Deferred;
use crate::extract::ApiQuery;
use crate::paging::{self, decode_cursor, encode_cursor};
use crate::presence::records::presence_record;
use crate::problem::Problem;
use crate::query_time::{QueryClock, parse_offline_for};
use crate::reasons::parse_reason;
use crate::resources::tenants::parse_tenant_parameter;
use crate::responses::{BadRequest, HistoryGone, HistoryUnavailable};
use crate::sessions::SessionSortKey;

/// The maximum number of clients in a CSV file, which is built in memory at about a kilobyte each.
const MAX_CSV_CLIENTS: usize = 200_000;
/// Separates the parts of a cursor in a sorted list. No client id or username has this character.
const CURSOR_SEPARATOR: char = '\0';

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
    /// Only clients that are offline for another reason than `normal`, or with `false` only the others.
    dropped_out: Option<bool>,
    /// Only clients that have disconnected properly, or are offline for less than the `grace` of their group. With `false`, only the
    /// others.
    asleep: Option<bool>,
    /// Only clients of this tenant. The other parameters have full names.
    tenant: Option<String>,
    /// Only members of this presence group.
    group: Option<String>,
    /// Only flapping clients, or with `false` only the others.
    flapping: Option<bool>,
    /// Only client ids that two devices share, or with `false` only the others.
    conflict: Option<bool>,
    /// Only clients with a `last_refusal`, including ids that never got in. With `false`, only the others.
    refused: Option<bool>,
    /// Only clients whose id, username or address contains this, in any case. It also finds ids that never got in.
    search: Option<String>,
    /// The order, by default that of the client ids.
    #[param(inline)]
    sort: Option<SessionSortKey>,
    /// Reverses the order.
    #[serde(default)]
    descending: bool,
    /// `csv` returns all matching clients as a file.
    #[param(inline)]
    format: Option<ExportFormat>,
    /// The page size: 1 to 1000, 100 by default. It does not apply to CSV.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
}

/// Lists and counts clients, online and offline, now or at an earlier time.
///
/// It includes clients whose sessions have ended, and registered clients and devices that have never connected. A
/// registered name is listed once for each open connection, or else once under the client id that left last.
#[utoipa::path(
    get, path = "/api/v1/presence", tag = "presence", params(ListPresenceQuery),
    responses(
        (status = 200, description = "One page of the list", content(
            (PresenceList = "application/json"), (String = "text/csv")
        )),
        BadRequest, HistoryGone, HistoryUnavailable,
    )
)]
pub(crate) async fn list_presence(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(presence): State<PresenceQueries>,
    headers: HeaderMap,
    ApiQuery(query): ApiQuery<ListPresenceQuery>,
) -> Result<Response, Problem> {
    let is_csv = wants_csv(query.format, &headers);
    let page_size = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let limit = if is_csv { MAX_CSV_CLIENTS } else { page_size };
    let order = SessionOrder { key: query.sort.map_or(SortKey::ClientId, Into::into), descending: query.descending };
    let after = query.cursor.as_deref().map(|cursor| decode_position(cursor, order.key)).transpose()?;
    let cluster = cluster.get()?;
    let at_ms = QueryClock::new(cluster).parse_optional("at", query.at.as_deref())?;
    let offline_for_ms = query.offline_for.as_deref().map(parse_offline_for).transpose()?;
    let reason = query.reason.as_deref().map(parse_reason).transpose()?.map(Reason::from);
    let tenant = query.tenant.as_deref().map(parse_tenant_parameter).transpose()?;
    let listing = run_query(&presence, QueryScope::Fleet, move |view, registered| {
        check_at(view, at_ms)?;
        let find_group = |name: &str| {
            let unknown =
                || Problem::bad_request(format!("group={name}: there is no such group; see /api/v1/presence-groups"));
            view.roster().presence().groups().get(name).ok_or_else(unknown)
        };
        let filter = PresenceFilter {
            at_ms,
            client_id_prefix: tenant.as_ref().map(Tenant::prefix),
            online: query.online,
            offline_for_ms,
            reason,
            dropped_out: query.dropped_out,
            asleep: query.asleep,
            group: query.group.as_deref().map(find_group).transpose()?,
            flapping: query.flapping,
            conflict: query.conflict,
            refused: query.refused,
            search: query.search.as_deref().filter(|search| !search.is_empty()),
            order: Some(order),
        };
        let page = view.list(&filter, registered, after.as_ref(), limit)?;
        Ok((page, view.seq().0, at_ms.unwrap_or(view.now_ms()), view.oldest_ms()))
    });
    let (mut page, seq, at, oldest) = listing.await?;
    if is_csv && page.next.is_some() {
        return Err(Problem::bad_request(format!("more than {MAX_CSV_CLIENTS} clients match: narrow the filters")));
    }
    if at_ms.is_none() {
        fill_last_seen(cluster, router.get()?, &mut page.items).await?;
    }
    if is_csv {
        return Ok(csv_response("presence", &at.to_string(), clients_as_csv(&page.items)));
    }
    let list = PresenceList {
        items: page.items.into_iter().map(presence_record).collect(),
        next: page.next.map(|position| encode_position(&position, order.key)),
        count: page.count,
        reasons: page.reasons.into_iter().map(|(reason, count)| (reason_name(reason).to_owned(), count)).collect(),
        seq,
        at,
        oldest,
    };
    Ok(Json(list).into_response())
}

/// In the default order a cursor is only a client id, as in all versions.
fn encode_position(ListPosition { time_ms, text, client_id }: &ListPosition, key: SortKey) -> String {
    match key {
        SortKey::ClientId => encode_cursor(client_id),
        _ => encode_cursor(&format!("{time_ms}{CURSOR_SEPARATOR}{text}{CURSOR_SEPARATOR}{client_id}")),
    }
}

fn decode_position(cursor: &str, key: SortKey) -> Result<ListPosition, Problem> {
    let decoded = decode_cursor(cursor)?;
    let position = match (key, &decoded.splitn(3, CURSOR_SEPARATOR).collect::<Vec<_>>()[..]) {
        (SortKey::ClientId, [client_id]) => Some(ListPosition { client_id: (*client_id).into(), ..Default::default() }),
        (SortKey::ClientId, _) => None,
        (_, [time, text, client_id]) => time.parse().ok().map(|time_ms| ListPosition {
            time_ms,
            text: (*text).into(),
            client_id: (*client_id).into(),
        }),
        _ => None,
    };
    position.ok_or_else(|| Problem::bad_request("cursor: send the `next` of the previous page, with the same sort"))
}

fn clients_as_csv(clients: &[ClientPresence]) -> String {
    let columns = [
        "clientid",
        "online",
        "since",
        "reason",
        "detail",
        "last_seen",
        "username",
        "peername",
        "node",
        "groups",
        "flapping",
        "conflict",
    ];
    let row = |client: &ClientPresence| {
        [
            client.client_id.clone(),
            client.online.to_string(),
            client.since_ms.map(format_rfc3339).unwrap_or_default(),
            client.reason.map(reason_name).unwrap_or_default().to_owned(),
            client.detail.unwrap_or_default().to_owned(),
            client.last_seen_ms.map(format_rfc3339).unwrap_or_default(),
            client.username.clone().unwrap_or_default(),
            client.peername.clone().unwrap_or_default(),
            client.node.clone().unwrap_or_default(),
            client.groups.join(" "),
            client.flapping.to_string(),
            client.conflict.is_some().to_string(),
        ]
    };
    write_report(columns, clients.iter().map(row))
}
