//! Routes that list and cancel the delayed messages of the cluster.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use rollcall_api::delayed::{
    CancelDelayedResponse, DelayedMessageList, DelayedMessageView, DelayedSchedule, DelayedTotals,
};
use rollcall_cluster::{Cluster, DelayedId, DelayedMessage, DelayedSelection};
use rollcall_proto::tenant::Tenant;
use rollcall_proto::topic::TopicFilter;
use rollcall_state::roster::Roster;
use serde::Deserialize;
use tokio::time::Instant;
use utoipa::IntoParams;

use crate::deferred::Deferred;
use crate::extract::{ApiPath, ApiQuery};
use crate::message::message_view;
use crate::paging;
use crate::problem::Problem;
use crate::responses::{BadRequest, ClusterUnavailable};

/// How long one request keeps cancelling messages before it returns.
const CANCEL_REQUEST_TIME_BUDGET: Duration = Duration::from_secs(10);

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListDelayedQuery {
    /// Only messages whose topic, without `$delayed/SECONDS/`, matches this filter. By default all messages, also those for
    /// topics that begin with `$`.
    filter: Option<String>,
    /// Only messages for the topics of this tenant, also those that begin with `$`. It cannot be combined with `filter`.
    tenant: Option<String>,
    /// The page size: 1 to 1000, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
}

/// Lists the delayed messages that are waiting.
#[utoipa::path(
    get, path = "/api/v1/delayed", tag = "messages", params(ListDelayedQuery),
    responses(
        (status = 200, description = "One page of the list", body = DelayedMessageList),
        BadRequest, ClusterUnavailable,
    )
)]
pub(super) async fn list_delayed_messages(
    State(cluster): State<Deferred<Cluster>>,
    ApiQuery(query): ApiQuery<ListDelayedQuery>,
) -> Result<Json<DelayedMessageList>, Problem> {
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let after = parse_cursor(query.cursor.as_deref())?;
    let selection = match (query.filter, query.tenant) {
        (None, None) => DelayedSelection::All,
        (Some(filter), None) => parse_filter(filter)?,
        (None, Some(name)) => DelayedSelection::Tenant(
            Tenant::parse(&name).map_err(|error| Problem::bad_request(format!("tenant: {error}")))?,
        ),
        (Some(_), Some(_)) => return Err(Problem::bad_request("give either filter or tenant")),
    };
    let cluster = cluster.get()?;
    let page = cluster.delayed().list(&selection, after, limit).await?;
    let roster = cluster.roster().clone();
    Ok(Json(DelayedMessageList {
        items: page.messages.iter().map(|delayed| delayed_message_view(delayed, &roster)).collect(),
        next: page.next.map(|id| id.to_string()),
        totals: DelayedTotals { total_messages: page.total_messages, total_bytes: page.total_bytes },
    }))
}

fn delayed_message_view(delayed: &DelayedMessage, roster: &Roster) -> DelayedMessageView {
    let DelayedMessage { id, message, details } = delayed;
    let schedule = DelayedSchedule {
        id: id.to_string(),
        due_at: roster.wall_time_ms_at(id.due_at()),
        delay: details.delay_secs,
        retain: message.retain,
        expiry: details.expires_in_ms.map(|expires_in_ms| expires_in_ms.div_ceil(1_000)),
    };
    DelayedMessageView { schedule, message: message_view(message, message.qos, usize::MAX) }
}

/// Cancels a delayed message.
#[utoipa::path(
    delete, path = "/api/v1/delayed/{id}", tag = "messages",
    params(("id" = String, Path, description = "The `id` from the list of delayed messages")),
    responses(
        (status = 204, description = "The message will not be published"),
        (status = 404, description = "The message is not waiting, or is already being published"),
        BadRequest, ClusterUnavailable,
    )
)]
pub(super) async fn cancel_delayed_message(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(id): ApiPath<String>,
) -> Result<StatusCode, Problem> {
    let not_waiting =
        || Problem::not_found(format!("the delayed message {id:?} is not waiting, or is already being published"));
    let parsed: DelayedId = id.parse().map_err(|_| not_waiting())?;
    let cancelled = cluster.get()?.delayed().cancel(vec![parsed]).await?;
    if cancelled > 0 { Ok(StatusCode::NO_CONTENT) } else { Err(not_waiting()) }
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct CancelDelayedQuery {
    /// Which messages to cancel: a topic without `$delayed/SECONDS/`, or a filter such as `plant/7/#`.
    filter: String,
    /// The `next` of the previous response.
    cursor: Option<String>,
}

/// Cancels the delayed messages that match a filter.
///
/// Those that are already being published are not cancelled.
#[utoipa::path(
    delete, path = "/api/v1/delayed", tag = "messages", params(CancelDelayedQuery),
    responses(
        (status = 200, description = "The messages were cancelled", body = CancelDelayedResponse),
        BadRequest, ClusterUnavailable,
    )
)]
pub(super) async fn cancel_delayed_messages(
    State(cluster): State<Deferred<Cluster>>,
    ApiQuery(query): ApiQuery<CancelDelayedQuery>,
) -> Result<Json<CancelDelayedResponse>, Problem> {
    let selection = parse_filter(query.filter)?;
    let mut after = parse_cursor(query.cursor.as_deref())?;
    let deadline = Instant::now() + CANCEL_REQUEST_TIME_BUDGET;
    let mut cancelled = 0;
    let mut too_late = 0;
    loop {
        let page = cancel_page(cluster.get()?, &selection, after).await?;
        cancelled += page.cancelled;
        too_late += page.too_late;
        after = page.next;
        if after.is_none() || Instant::now() > deadline {
            return Ok(Json(CancelDelayedResponse { cancelled, too_late, next: after.map(|id| id.to_string()) }));
        }
    }
}

/// The result of [`cancel_page`].
pub(crate) struct CancelledPage {
    pub cancelled: u64,
    /// How many messages could not be cancelled, because they are being published.
    pub too_late: u64,
    pub next: Option<DelayedId>,
}

/// Cancels the selected messages on the page that follows `after`.
pub(crate) async fn cancel_page(
    cluster: &Cluster,
    selection: &DelayedSelection,
    after: Option<DelayedId>,
) -> Result<CancelledPage, Problem> {
    let page = cluster.delayed().list(selection, after, paging::MAX_PAGE_SIZE).await?;
    let ids: Vec<DelayedId> = page.messages.into_iter().map(|delayed| delayed.id).collect();
    let listed = ids.len() as u64;
    let cancelled = cluster.delayed().cancel(ids).await?;
    Ok(CancelledPage { cancelled, too_late: listed - cancelled, next: page.next })
}

fn parse_filter(filter: String) -> Result<DelayedSelection, Problem> {
    let parsed =
        TopicFilter::parse(&filter).map_err(|error| Problem::bad_request(format!("filter={filter}: {error}")))?;
    if parsed.group.is_some() {
        return Err(Problem::bad_request(format!("filter={filter}: a shared subscription has no delayed messages")));
    }
    Ok(DelayedSelection::Filter(filter))
}

fn parse_cursor(cursor: Option<&str>) -> Result<Option<DelayedId>, Problem> {
    cursor.map(str::parse).transpose().map_err(|_| paging::invalid_cursor())
}
