//! The route for the uptime of a presence group, as JSON or CSV.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use rollcall_access::spreadsheet::write_report;
use rollcall_api::presence::{PresenceCurvePoint, PresenceGroupUptime};
use rollcall_cluster::Cluster;
use rollcall_core::system_topics::emqx::format_rfc3339;
use rollcall_presence::{MemberUptime, TimeRange, UptimeRequest};
use rollcall_state::roster::presence::PRESENCE_GROUPS_SECTION;
use serde::Deserialize;
use utoipa::IntoParams;

use super::{ExportFormat, PresenceQueries, QueryScope, check_range, csv_response, run_query, wants_csv};
use crate::deferred::Deferred;
use crate::extract::{ApiPath, ApiQuery};
use crate::problem::Problem;
use crate::query_time::QueryClock;
use crate::registry::entry_not_found;
use crate::responses::{BadRequest, HistoryGone, HistoryUnavailable, NotFound};

const DEFAULT_RANGE_MS: u64 = 24 * 60 * 60 * 1_000;
const DEFAULT_CURVE_POINTS: usize = 120;
const MAX_CURVE_POINTS: usize = 1_000;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct UptimeQuery {
    /// The start of the range: RFC 3339, milliseconds since the Unix epoch, or a duration before now (`30d`). By default
    /// a day before its end.
    since: Option<String>,
    /// The end of the range, in the same forms. Now by default.
    until: Option<String>,
    /// The maximum number of points of the curve: 1 to 1000, 120 by default.
    #[param(minimum = 1, maximum = 1000)]
    points: Option<usize>,
    /// `csv` returns a file with the uptime of each member.
    #[param(inline)]
    format: Option<ExportFormat>,
}

/// Returns the uptime of a presence group, and how many of its members were online over time.
///
/// The members are those that matched the group's current definition at the time.
#[utoipa::path(
    get, path = "/api/v1/presence-groups/{name}/uptime", tag = "presence",
    params(("name" = String, Path, description = "The name, percent-encoded"), UptimeQuery),
    responses(
        (status = 200, description = "The group's uptime", content(
            (PresenceGroupUptime = "application/json"), (String = "text/csv")
        )),
        BadRequest, NotFound, HistoryGone, HistoryUnavailable,
    )
)]
pub(crate) async fn get_presence_group_uptime(
    State(cluster): State<Deferred<Cluster>>,
    State(presence): State<PresenceQueries>,
    headers: HeaderMap,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<UptimeQuery>,
) -> Result<Response, Problem> {
    let clock = QueryClock::new(cluster.get()?);
    let since_ms = clock.parse_optional("since", query.since.as_deref())?;
    let until_ms = clock.parse_optional("until", query.until.as_deref())?;
    let points = query.points.unwrap_or(DEFAULT_CURVE_POINTS);
    if !(1..=MAX_CURVE_POINTS).contains(&points) {
        return Err(Problem::bad_request(format!("points={points}: it must be from 1 to {MAX_CURVE_POINTS}")));
    }
    let is_csv = wants_csv(query.format, &headers);
    run_query(&presence, QueryScope::Fleet, move |view, registered| {
        let group = view.roster().presence().groups().get(&name);
        let group = group.ok_or_else(|| entry_not_found(PRESENCE_GROUPS_SECTION, &name))?;
        let until_ms = check_range(view, since_ms, until_ms)?.unwrap_or(view.now_ms());
        let since_ms = since_ms.unwrap_or(until_ms.saturating_sub(DEFAULT_RANGE_MS));
        let range = TimeRange { since_ms: since_ms.max(view.oldest_ms()), until_ms };
        let found = view.group_uptime(group, UptimeRequest { range, points, lists_members: is_csv }, registered)?;
        if is_csv {
            return Ok(csv_response("uptime", &name, members_as_csv(&found.members, range)));
        }
        let point = |(step, online)| PresenceCurvePoint { at: range.since_ms + step * found.step_ms, online };
        let uptime = PresenceGroupUptime {
            name,
            clients: found.clients,
            uptime: found.uptime,
            since: range.since_ms,
            until: range.until_ms,
            truncated: since_ms < range.since_ms,
            step: found.step_ms,
            curve: (0..).zip(found.curve).map(point).collect(),
            seq: view.seq().0,
        };
        Ok(Json(uptime).into_response())
    })
    .await
}

/// Writes one row per member. Each row repeats the range, which may be shorter than requested.
fn members_as_csv(members: &[MemberUptime], range: TimeRange) -> String {
    let since = format_rfc3339(range.since_ms);
    let until = format_rfc3339(range.until_ms);
    let columns = ["clientid", "uptime", "online_seconds", "disconnects", "since", "until", "tracked_seconds"];
    let seconds = |ms: u64| format!("{:.3}", ms as f64 / 1_000.0);
    let row = |member: &MemberUptime| {
        [
            member.client_id.clone(),
            format!("{:.6}", member.online_ms as f64 / member.tracked_ms.max(1) as f64),
            seconds(member.online_ms),
            member.disconnects.to_string(),
            since.clone(),
            until.clone(),
            seconds(member.tracked_ms),
        ]
    };
    write_report(columns, members.iter().map(row))
}
