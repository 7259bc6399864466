//! The route for one client's connections over time, as JSON or CSV.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use rollcall_access::spreadsheet::write_report;
use rollcall_api::presence::{PresenceHistoryPage, PresenceInterval};
use rollcall_cluster::Cluster;
use rollcall_core::events::reason_name;
use rollcall_core::system_topics::emqx::format_rfc3339;
use rollcall_presence::{ConnectionInterval, HistoryRequest};
use serde::Deserialize;
use utoipa::IntoParams;

use super::{
    ExportFormat, PresenceQueries, QueryScope, check_range, csv_response, run_query, unknown_client_problem, wants_csv,
};
use crate::deferred::Deferred;
use crate::extract::{ApiPath, ApiQuery};
use crate::paging::{invalid_cursor, page_size_or_default};
use crate::problem::Problem;
use crate::query_time::QueryClock;
use crate::responses::{BadRequest, HistoryGone, HistoryUnavailable, NotFound};

const DEFAULT_INTERVALS_PER_PAGE: usize = 1_000;
const MAX_INTERVALS_PER_PAGE: usize = 10_000;
/// The maximum number of intervals in a CSV file, which is built in memory.
const MAX_CSV_INTERVALS: usize = 500_000;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct HistoryQuery {
    /// The start of the range: RFC 3339, milliseconds since the Unix epoch, or a duration before now (`2h`). By default
    /// the client's first known connect.
    since: Option<String>,
    /// The end of the range, in the same forms. Now by default.
    until: Option<String>,
    /// The page size: 1 to 10000, 1000 by default. It does not apply to CSV.
    #[param(minimum = 1, maximum = 10000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
    /// `csv` returns all intervals of the range as a file.
    #[param(inline)]
    format: Option<ExportFormat>,
}

fn presence_interval(interval: ConnectionInterval) -> PresenceInterval {
    PresenceInterval {
        clientid: interval.client_id,
        detail: interval.detail.map(str::to_owned),
        connected_at: interval.connected_at_ms,
        disconnected_at: interval.disconnected_at_ms,
        reason: interval.reason.map(|reason| reason_name(reason).to_owned()),
        node: interval.node,
        peername: interval.peername,
    }
}

/// Returns when a client was connected, why each connection ended, and its uptime.
#[utoipa::path(
    get, path = "/api/v1/presence/{clientid}/history", tag = "presence",
    params(
        ("clientid" = String, Path, description = "The client id, or the name of a registered client or device, percent-encoded"),
        HistoryQuery,
    ),
    responses(
        (status = 200, description = "The client's history", content(
            (PresenceHistoryPage = "application/json"), (String = "text/csv")
        )),
        BadRequest, NotFound, HistoryGone, HistoryUnavailable,
    )
)]
pub(crate) async fn get_presence_history(
    State(cluster): State<Deferred<Cluster>>,
    State(presence): State<PresenceQueries>,
    headers: HeaderMap,
    ApiPath(client_id): ApiPath<String>,
    ApiQuery(query): ApiQuery<HistoryQuery>,
) -> Result<Response, Problem> {
    let clock = QueryClock::new(cluster.get()?);
    let since_ms = clock.parse_optional("since", query.since.as_deref())?;
    let until_ms = clock.parse_optional("until", query.until.as_deref())?;
    let cursor = query.cursor.as_deref().map(str::parse).transpose();
    let cursor = cursor.map_err(|_| invalid_cursor())?;
    let page_size = page_size_or_default(query.limit.or(Some(DEFAULT_INTERVALS_PER_PAGE)), MAX_INTERVALS_PER_PAGE)?;
    let is_csv = wants_csv(query.format, &headers);
    let limit = if is_csv { MAX_CSV_INTERVALS } else { page_size };
    run_query(&presence, QueryScope::Client, move |view, registered| {
        let until_ms = check_range(view, since_ms, until_ms)?;
        let history = view.history(&client_id, HistoryRequest { since_ms, until_ms, cursor, limit }, registered)?;
        let history = history.ok_or_else(|| unknown_client_problem(&client_id, view, None))?;
        if is_csv && history.next.is_some() {
            let detail =
                format!("the range has more than {MAX_CSV_INTERVALS} intervals: shorten it with since and until");
            return Err(Problem::bad_request(detail).into());
        }
        if is_csv {
            return Ok(csv_response("history", &history.client_id, intervals_as_csv(&history.intervals)));
        }
        let page = PresenceHistoryPage {
            clientid: history.client_id,
            intervals: history.intervals.into_iter().map(presence_interval).collect(),
            uptime: history.uptime,
            counted_since: history.counted_since_ms,
            since: history.range.since_ms,
            until: history.range.until_ms,
            truncated: since_ms.is_some_and(|since_ms| since_ms < history.range.since_ms),
            next: history.next.map(|cursor| cursor.to_string()),
            seq: view.seq().0,
        };
        Ok(Json(page).into_response())
    })
    .await
}

fn intervals_as_csv(intervals: &[ConnectionInterval]) -> String {
    let columns = ["connected_at", "disconnected_at", "seconds", "reason", "node", "peername", "clientid", "detail"];
    let row = |interval: &ConnectionInterval| {
        let seconds = |end_ms: u64| format!("{:.3}", end_ms.saturating_sub(interval.connected_at_ms) as f64 / 1_000.0);
        [
            format_rfc3339(interval.connected_at_ms),
            interval.disconnected_at_ms.map(format_rfc3339).unwrap_or_default(),
            interval.disconnected_at_ms.map(seconds).unwrap_or_default(),
            interval.reason.map(reason_name).unwrap_or_default().to_owned(),
            interval.node.clone().unwrap_or_default(),
            interval.peername.clone(),
            interval.client_id.clone(),
            interval.detail.unwrap_or_default().to_owned(),
        ]
    };
    write_report(columns, intervals.iter().map(row))
}
