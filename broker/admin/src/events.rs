//! The route that lists, searches and streams lifecycle events.

mod stream;
mod time_range;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::{BufMut, BytesMut};
use chrono::{DateTime, SecondsFormat};
use rollcall_api::enums::{DisconnectReasonName, EventName};
use rollcall_api::events::{LifecycleEventList, event_names};
use rollcall_cluster::feed::{EventFeed, RecordedEvent};
use rollcall_cluster::{Cluster, ReadLimit};
use rollcall_config::EventNodeFormat;
use rollcall_core::events;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::tenant;
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::{LifecycleEvent, lifecycle_event};
use rollcall_util::blocking::spawn_blocking;
use serde::Deserialize;
use utoipa::IntoParams;

use super::extract::ApiQuery;
use super::paging::{self, MAX_PAGE_BYTES, PageBytes};
use super::problem::Problem;
use crate::deferred::Deferred;
use crate::permits::RequestPermits;
use crate::query_time::QueryClock;
use crate::reasons::parse_reason;
use crate::responses::BadRequest;
use crate::settings::ApiSettings;
use crate::streaming::accepts_sse;

use stream::{SseEventStream, StreamEnd, event_stream_response};
use time_range::{EventTimeRange, SeqBounds};

const MAX_EVENTS_PER_PAGE: usize = 10_000;
/// How many events one request scans for matches before it returns a short page.
const MAX_EVENTS_SCANNED_PER_REQUEST: u64 = 50_000;
/// How many lifecycle events are read from the event log at once.
const EVENT_READ_BATCH_SIZE: usize = 1_000;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct EventsQuery {
    /// Only events after this `seq`. By default the list starts at the oldest stored event.
    after: Option<u64>,
    /// Only events before this `seq`.
    before: Option<u64>,
    /// Only events at or after this time: RFC 3339, milliseconds since 1970, or a duration before now, such as `2h`.
    since: Option<String>,
    /// Only events at or before this time. A stream then finishes with an event of the type `end`.
    until: Option<String>,
    /// The page size: 1 to 10000, 100 by default. It does not apply to streams.
    #[param(minimum = 1, maximum = 10000)]
    limit: Option<usize>,
    /// Start at the newest event. Send `next` as `before` to get the next page.
    #[serde(default)]
    newest_first: bool,
    /// Only events about this client id.
    clientid: Option<String>,
    /// Only events about clients of this tenant. The other parameters have full names.
    tenant: Option<String>,
    /// Only events with this name, such as `client.disconnected`.
    #[param(value_type = Option<EventName>, inline)]
    event: Option<String>,
    /// Only `client.disconnected` and `client.offline` events with this reason.
    #[param(value_type = Option<DisconnectReasonName>, inline)]
    reason: Option<String>,
}

impl EventsQuery {
    /// Fails with 400 if `event` or `reason` is unknown, because an empty list would hide the typo.
    fn validate_names(&self) -> Result<(), Problem> {
        self.reason.as_deref().map(parse_reason).transpose()?;
        if let Some(name) = self.event.as_deref().filter(|name| !event_names().any(|known| known == *name)) {
            let names = event_names().collect::<Vec<_>>().join(", ");
            return Err(Problem::bad_request(format!("event={name}: there is no such event; there are {names}")));
        }
        Ok(())
    }

    fn time_range(&self, clock: QueryClock) -> Result<EventTimeRange, Problem> {
        let since_ms = clock.parse_optional("since", self.since.as_deref())?;
        let until_ms = clock.parse_optional("until", self.until.as_deref())?;
        if since_ms.zip(until_ms).is_some_and(|(since_ms, until_ms)| since_ms > until_ms) {
            return Err(Problem::bad_request("since must not be later than until"));
        }
        Ok(EventTimeRange { since_ms, until_ms })
    }
}

/// Selects lifecycle events by time, tenant, client id, event name and disconnect reason. A field that is `None` matches every
/// event.
struct EventFilter {
    times: EventTimeRange,
    tenant: Option<String>,
    clientid: Option<String>,
    event: Option<String>,
    reason: Option<String>,
}

impl EventFilter {
    fn matches(&self, event: &LifecycleEvent) -> bool {
        let reason = || match &event.body {
            Some(lifecycle_event::Body::Disconnected(body)) => Some(events::reason_name(body.reason())),
            Some(lifecycle_event::Body::Offline(body)) => Some(events::reason_name(body.reason())),
            Some(_) | None => None,
        };
        self.times.contains(event.time_ms)
            && self.tenant.as_deref().is_none_or(|name| tenant::name_in(&event.client_id) == Some(name))
            && self.clientid.as_ref().is_none_or(|client_id| *client_id == event.client_id)
            && self.event.as_ref().is_none_or(|name| name == events::name(event))
            && self.reason.as_ref().is_none_or(|name| reason() == Some(name))
    }

    /// Returns whether the filter has no conditions other than times.
    fn is_unfiltered(&self) -> bool {
        self.tenant.is_none() && self.clientid.is_none() && self.event.is_none() && self.reason.is_none()
    }
}

/// Lists lifecycle events, or streams them with `Accept: text/event-stream`.
///
/// All nodes have the same events in the same order. Each item is what MQTT clients receive on `$events/…`. In a
/// stream, the id of each event is its `seq`, and `Last-Event-ID` takes precedence over `after`.
#[utoipa::path(
    get, operation_id = "events", path = "/api/v1/events", tag = "events",
    params(EventsQuery, ("Last-Event-ID" = Option<u64>, Header, description = "Continue a stream after this `seq`")),
    responses(
        (status = 200, description = "One page of events, or a stream of them", content(
            (LifecycleEventList = "application/json"), (String = "text/event-stream")
        )),
        (status = 410, description = "These events are no longer stored"),
        (status = 500, description = "The event log could not be read"),
        (status = 503, description = "The node is still starting, or has too many streams"),
        BadRequest,
    )
)]
pub(super) async fn list_or_stream_events(
    State(cluster): State<Deferred<Cluster>>,
    State(settings): State<Arc<ApiSettings>>,
    State(permits): State<RequestPermits>,
    headers: HeaderMap,
    ApiQuery(query): ApiQuery<EventsQuery>,
) -> Result<Response, Problem> {
    query.validate_names()?;
    let limit = paging::page_size_or_default(query.limit, MAX_EVENTS_PER_PAGE)?;
    let cluster = cluster.get()?.clone();
    let follow = accepts_sse(&headers);
    let last_id = if follow { parse_last_event_id_header(&headers)? } else { None };
    let times = query.time_range(QueryClock::new(&cluster))?;
    // Read the last `seq` first, so that a client that follows the events from there misses none.
    let last = cluster.events().last().0;
    let bounds = times.locate(&cluster, last).await?;
    let after = start_position(last_id.or(query.after), &bounds, cluster.events().first())?;
    let filter =
        EventFilter { times, tenant: query.tenant, clientid: query.clientid, event: query.event, reason: query.reason };
    if !follow {
        let before = query.before.unwrap_or(u64::MAX).min(bounds.before.unwrap_or(u64::MAX));
        let search = EventSearch { filter, after, before, last, newest_first: query.newest_first, limit };
        return search_and_render_event_page(cluster, settings.event_node_format, search).await;
    }
    let permit = permits.event_streams.clone().try_acquire_owned();
    let permit = permit.map_err(|_| Problem::too_many_event_streams(permits.max_event_streams))?;
    let now_ms = cluster.presence().now_ms();
    let end = times.until_ms.zip(bounds.before).map(|(until_ms, seq)| StreamEnd::new(until_ms, seq, now_ms));
    Ok(event_stream_response(SseEventStream::new(cluster, settings.event_node_format, after, filter, end, permit)))
}

/// Returns the `seq` after which a request starts: the later of its cursor and its `since`. Fails with 410 if it asks
/// for deleted events.
fn start_position(cursor: Option<u64>, bounds: &SeqBounds, oldest: Seq) -> Result<u64, Problem> {
    // With a cursor, the client needs no earlier events, however early its `since` is.
    if let Some(oldest_ms) = bounds.deleted_before_ms.filter(|_| cursor.is_none()) {
        let time = DateTime::from_timestamp_millis(oldest_ms as i64).unwrap_or_default();
        return Err(Problem::events_gone(format!(
            "the oldest event that is still stored is from {}; ask for a later time, use the presence history, or raise \
             events.max_stored",
            time.to_rfc3339_opts(SecondsFormat::Millis, true)
        )));
    }
    let after = cursor.max(bounds.after).unwrap_or(oldest.previous().0).min(u64::MAX - 1);
    if after + 1 < oldest.0 {
        return Err(events_gone_problem(after, oldest.0));
    }
    Ok(after)
}

fn parse_last_event_id_header(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(id) = headers.get("last-event-id") else { return Ok(None) };
    let id = id.to_str().ok().and_then(|id| id.trim().parse().ok());
    id.map(Some).ok_or_else(|| Problem::bad_request("Last-Event-ID: send the id of the last event that you have"))
}

/// Builds the 410 response for a request that starts before the oldest stored event.
fn events_gone_problem(after: u64, oldest: u64) -> Problem {
    Problem::events_gone(format!(
        "after={after}: the oldest event that is still stored is {oldest}; list the sessions again and continue from the \
         list's seq, or raise events.max_stored"
    ))
}

fn event_log_read_problem(cause: io::Error) -> Problem {
    Problem::internal(format!("the event log cannot be read: {cause}"))
}

/// A search for one page of events with a `seq` strictly between `after` and `before`.
struct EventSearch {
    filter: EventFilter,
    after: u64,
    before: u64,
    /// The `seq` of the node's last event when the request arrived. Later events are left out.
    last: u64,
    newest_first: bool,
    limit: usize,
}

/// One page of matching lifecycle events, and the `seq` that is the cursor for the next page, if there is one.
type EventsAndNextCursor = (Vec<Arc<RecordedEvent>>, Option<u64>);

impl EventSearch {
    /// Reads one page of matching lifecycle events from the event log. Blocks on disk I/O.
    fn read_matching_page(&self, feed: &EventFeed) -> io::Result<EventsAndNextCursor> {
        let end = self.before.min(self.last + 1);
        if let Some(client_id) = &self.filter.clientid {
            let Ok(client_id) = ClientId::parse(client_id) else { return Ok((Vec::new(), None)) };
            let range = self.after + 1..end;
            let limit = ReadLimit { messages: self.limit, bytes: MAX_PAGE_BYTES };
            let (mut found, next) = feed.read_for_client(client_id, range, self.newest_first, limit)?;
            found.retain(|record| self.filter.matches(&record.event));
            return Ok((found, next));
        }
        let batch = if self.filter.is_unfiltered() { self.limit } else { EVENT_READ_BATCH_SIZE };
        // The range between `after` and `before` is what remains to be scanned.
        let mut after = self.after;
        let mut before = end;
        let mut found = Vec::new();
        let mut scan_budget = MAX_EVENTS_SCANNED_PER_REQUEST;
        let mut page_bytes = PageBytes::default();
        while after + 1 < before && found.len() < self.limit && !page_bytes.is_full() && scan_budget > 0 {
            let count = (batch as u64).min(before - after - 1);
            let start = if self.newest_first { before - 1 - count } else { after };
            let records = read_event_range(feed, start, count, self.newest_first)?;
            if records.is_empty() {
                return Ok((found, None));
            }
            for record in records {
                let last = record.event.seq;
                if self.newest_first {
                    before = last
                } else {
                    after = last
                }
                if self.filter.matches(&record.event) {
                    page_bytes.try_add(record.size_bytes());
                    found.push(record);
                    if found.len() == self.limit || page_bytes.is_full() {
                        break;
                    }
                }
            }
            scan_budget = scan_budget.saturating_sub(count);
        }
        let next = if self.newest_first { before } else { after };
        Ok((found, (after + 1 < before).then_some(next)))
    }
}

/// Reads the `count` lifecycle events after the `seq` `after`, as far as they are stored. If they are larger than a page,
/// it returns only the first ones in the requested order.
fn read_event_range(
    feed: &EventFeed,
    after: u64,
    count: u64,
    newest_first: bool,
) -> io::Result<VecDeque<Arc<RecordedEvent>>> {
    let mut records = VecDeque::new();
    let mut bytes = 0;
    let mut last = after;
    while last < after + count && (newest_first || bytes < MAX_PAGE_BYTES) {
        let more = feed.read(Seq(last), (after + count - last) as usize)?;
        let Some(newest) = more.last() else { break };
        last = newest.event.seq;
        bytes += more.iter().map(|record| record.size_bytes()).sum::<usize>();
        records.extend(more);
        while newest_first && bytes > MAX_PAGE_BYTES && records.len() > 1 {
            bytes -= records.pop_front().map_or(0, |record| record.size_bytes());
        }
    }
    if newest_first {
        records.make_contiguous().reverse();
    }
    Ok(records)
}

/// Searches the event log on a blocking thread, and responds with the page of lifecycle events as JSON.
async fn search_and_render_event_page(
    cluster: Cluster,
    node: EventNodeFormat,
    search: EventSearch,
) -> Result<Response, Problem> {
    let feed = cluster.clone();
    let after = search.after;
    let expects_no_gap = search.filter.is_unfiltered() && search.filter.times.is_unlimited() && !search.newest_first;
    let seq = search.last;
    let found = spawn_blocking(move || search.read_matching_page(feed.events())).await;
    let (records, next) = found.unwrap_or_else(|cause| Err(io::Error::other(cause))).map_err(event_log_read_problem)?;
    if let Some(first) = records.first().filter(|first| expects_no_gap && first.event.seq > after + 1) {
        // Retention deleted the events before they were read.
        return Err(events_gone_problem(after, first.event.seq));
    }
    let mut body = BytesMut::with_capacity(64 + records.len() * 320);
    body.put_slice(b"{\"items\":[");
    for (index, record) in records.iter().enumerate() {
        if index > 0 {
            body.put_u8(b',');
        }
        body.put_slice(record.rendered(|event| events::render(event, node)));
    }
    let next = next.map_or_else(|| "null".to_owned(), |last| format!("\"{last}\""));
    body.put_slice(format!("],\"next\":{next},\"seq\":{seq}}}").as_bytes());
    Ok(([(header::CONTENT_TYPE, "application/json")], body.freeze()).into_response())
}
