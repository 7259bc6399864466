//! Routes for sinks: their definitions, their delivery progress and their dead letters.

pub mod control;
pub mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::{Extension, Json};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_access::registry::is_applied;
use rollcall_api::sinks::{AffectedDeadLetterCount, DeadLetter, SinkWithProgressView};
use rollcall_cluster::Cluster;
use rollcall_core::events::EventJson;
use rollcall_sinks::cipher::SecretCipher;
use rollcall_sinks::definition::SinkDefinition;
use rollcall_sinks::journal::{
    self, DELETIONS_SECTION, DEPTHS_SECTION, POSITIONS_SECTION, StoredContent, UNDELIVERED_SECTION, stored_item_key,
};
use rollcall_sinks::messages::sink_client_id;
use rollcall_sinks::permission::{WEBHOOK_PERMISSIONS_SECTION, WebhookPermission};
use rollcall_sinks::progress::SinkProgress;
use rollcall_sinks::rule::counts::{self, CONDITION_COUNTS_SECTION};
use rollcall_sinks::{
    PutSinkError, SINKS_SECTION, SavedSink, SinkCheck, SinkEntry, SinkManager, redact_stored_outcome,
};
use rollcall_state::roster::Roster;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::to_raw_value;
use utoipa::IntoParams;

use super::policy_warnings::warning_headers;
use super::saving::{SaveOutcome, record_creation};
use super::{decode_entry, encode_entry, entry_not_found, find_entry, list_entries, write_entries, write_entry};
use crate::auth::role::Role;
use crate::deferred::Deferred;
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::paging::{self, LimitAndCursorQuery, List, ListQuery};
use crate::problem::Problem;
use crate::resources::SINK_RESOURCE;
use crate::resources::services::ResourceServices;
use crate::resources::sinks::validate_sink_name;
use crate::responses::{
    BadRequest, BodyNotJson, ClusterUnavailable, ConcurrentChange, InvalidBody, NodeStarting, NotFound, StateConflict,
};
use crate::settings::ApiSettings;

/// Selects the dead letters to act on. By default all of them.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeadLetterSeqFilter {
    /// Only the dead letter with this `seq`.
    seq: Option<u64>,
}

/// The CloudEvent attributes of a dead-lettered message that viewers may see, because they reveal neither its topic nor
/// its payload.
const VIEWER_VISIBLE_CLOUD_EVENT_ATTRIBUTES: [&str; 5] = ["specversion", "id", "type", "source", "time"];

/// Builds the view of a sink without its secrets, and without message content unless `role` may read it.
fn redacted_sink_view(
    cipher: &SecretCipher,
    roster: &Roster,
    last_seq: u64,
    name: &str,
    value: &Bytes,
    role: Role,
) -> Result<SinkWithProgressView, Problem> {
    let entry: SinkEntry = decode_entry(name, value)?;
    let mut progress = SinkProgress::read(roster, last_seq, name, entry.sink());
    if !role.may_read_messages() {
        progress.redact(entry.sink().kind());
    }
    Ok(SinkWithProgressView {
        name: name.to_owned(),
        paused: entry.paused.then_some(true),
        sink: cipher.redact(entry.into_definition()),
        progress,
    })
}

/// Lists all sinks by name.
#[utoipa::path(
    get, operation_id = "sinks", path = "/api/v1/sinks", tag = "events", params(ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<SinkWithProgressView>),
        BadRequest, NodeStarting,
    )
)]
pub async fn list_sinks(
    State(deferred_cluster): State<Deferred<Cluster>>,
    State(sinks): State<Deferred<Arc<SinkManager>>>,
    Extension(role): Extension<Role>,
    ApiQuery(query): ApiQuery<ListQuery>,
) -> Result<Json<List<SinkWithProgressView>>, Problem> {
    let cluster = deferred_cluster.get()?;
    let last_seq = cluster.events().last();
    let roster = cluster.roster().clone();
    list_entries(&deferred_cluster, SINKS_SECTION, &query, |name, value| {
        redacted_sink_view(&sinks.get()?.cipher, &roster, last_seq.0, name, value, role)
    })
}

/// Returns a sink's definition, without secrets, and its delivery progress.
#[utoipa::path(
    get, operation_id = "sink", path = "/api/v1/sinks/{name}", tag = "events", params(("name" = String, Path, description = "The name of the sink")),
    responses(
        (status = 200, description = "The entry", body = SinkWithProgressView),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub async fn get_sink(
    State(cluster): State<Deferred<Cluster>>,
    State(sinks): State<Deferred<Arc<SinkManager>>>,
    Extension(role): Extension<Role>,
    ApiPath(name): ApiPath<String>,
) -> Result<Json<SinkWithProgressView>, Problem> {
    let cluster = cluster.get()?;
    let last_seq = cluster.events().last();
    let roster = cluster.roster().clone();
    redacted_sink_view(
        &sinks.get()?.cipher,
        &roster,
        last_seq.0,
        &name,
        &find_entry(cluster, SINKS_SECTION, &name)?,
        role,
    )
    .map(Json)
}

/// Creates or updates a sink.
///
/// A new sink gets all events from now on, or those after `after`. An updated sink continues at its current position.
/// One that changes from messages to events starts like a new one, and the response has a `rollcall-warning` header.
#[utoipa::path(
    put, operation_id = "set_sink", path = "/api/v1/sinks/{name}", tag = "events", params(("name" = String, Path, description = "1 to 64 of a-z A-Z 0-9 . _ -")),
    request_body = SinkDefinition,
    responses(
        (status = 201, description = "The entry was created"),
        (status = 204, description = "The entry was changed"),
        BadRequest, ConcurrentChange, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub async fn create_or_update_sink(
    State(cluster): State<Deferred<Cluster>>,
    State(sinks): State<Deferred<Arc<SinkManager>>>,
    State(services): State<ResourceServices>,
    ApiPath(name): ApiPath<String>,
    ApiJson(sink): ApiJson<SinkDefinition>,
) -> Result<(StatusCode, SaveOutcome, HeaderMap), Problem> {
    validate_sink_name(&name)?;
    let cluster = cluster.get()?;
    if is_applied(&cluster.roster(), SINKS_SECTION, &name) {
        let entry = SINK_RESOURCE.validate(&services, &name, json!(sink)).await?;
        entry.forget_replaced_secret(cluster).await?;
        entry.record_gained_topics(cluster).await?;
    }
    let SavedSink { existed, has_changed, warning } = sinks.get()?.put(&name, sink).await?;
    let outcome = if existed {
        SaveOutcome::of_update(has_changed)
    } else {
        record_creation(cluster, SINKS_SECTION, &name).await?
    };
    Ok((outcome.status(), outcome, warning_headers(warning)))
}

impl From<PutSinkError> for Problem {
    fn from(error: PutSinkError) -> Self {
        match error {
            PutSinkError::Invalid(reason) => Problem::invalid(reason),
            PutSinkError::Refused(reason) => reason.into(),
        }
    }
}

/// Tests a sink's definition: connects to its destination from this node, and saves nothing.
///
/// The body is that of a `PUT`, and `…` stands for the stored secret in the same way. No event or message is sent. The
/// check takes at most `sinks.timeout`.
#[utoipa::path(
    post, operation_id = "check_sink", path = "/api/v1/sinks/{name}/check", tag = "events",
    params(("name" = String, Path, description = "The name of the sink, which need not exist")),
    request_body = SinkDefinition,
    responses(
        (status = 200, description = "The check has finished, and `ok` has its result", body = SinkCheck),
        InvalidBody, NodeStarting,
    )
)]
pub async fn check_sink_connection(
    State(sinks): State<Deferred<Arc<SinkManager>>>,
    ApiPath(name): ApiPath<String>,
    ApiJson(sink): ApiJson<SinkDefinition>,
) -> Result<(SaveOutcome, Json<SinkCheck>), Problem> {
    validate_sink_name(&name)?;
    let sinks = sinks.get()?;
    // Only the check of another definition is audited, because that can send the stored secrets elsewhere.
    let outcome = SaveOutcome::of_update(!sinks.is_stored(&name, sink.clone()));
    Ok((outcome, Json(sinks.check_connection(&name, sink).await.map_err(Problem::invalid)?)))
}

/// Removes a sink with its position and its dead letters.
#[utoipa::path(
    delete, path = "/api/v1/sinks/{name}", tag = "events", params(("name" = String, Path, description = "The name of the sink")),
    responses(
        (status = 204, description = "The entry was removed"),
        BadRequest, NotFound, StateConflict, ClusterUnavailable,
    )
)]
pub async fn remove_sink(
    State(cluster): State<Deferred<Cluster>>,
    State(sinks): State<Deferred<Arc<SinkManager>>>,
    ApiPath(name): ApiPath<String>,
) -> Result<StatusCode, Problem> {
    let cluster = cluster.get()?;
    let existed = write_entry(cluster, SINKS_SECTION, &name, None).await?;
    remove_sink_state(cluster, sinks.get()?, &name).await?;
    if existed { Ok(StatusCode::NO_CONTENT) } else { Err(entry_not_found(SINKS_SECTION, &name)) }
}

/// Removes the position, the queue and the dead letters of a sink whose entry is gone, so that nothing writes them any more.
///
/// It stops if the sink is created again meanwhile, because the state then belongs to the new one.
pub(crate) async fn remove_sink_state(cluster: &Cluster, sinks: &Arc<SinkManager>, name: &str) -> Result<(), Problem> {
    let exists = || cluster.roster().registry().get(SINKS_SECTION, name).is_some();
    if !exists() {
        cluster.sessions().end_internal_session(&sink_client_id(name)).await?;
    }
    if exists() {
        // The session that has just ended may have been the new sink's.
        return Ok(sinks.activate(name, None).await?);
    }
    let roster: Roster = cluster.roster().clone();
    let sections = [POSITIONS_SECTION, WEBHOOK_PERMISSIONS_SECTION, DEPTHS_SECTION, DELETIONS_SECTION];
    try_join_all(sections.map(|section| write_entry(cluster, section, name, None))).await?;
    let letters =
        journal::read_stored_items(&roster, name).into_iter().map(|(seq, _)| (stored_item_key(name, &seq), None));
    write_entries(cluster, UNDELIVERED_SECTION, letters.collect()).await?;
    let counts = counts::entry_names(&roster, name).into_iter().map(|entry| (entry, None));
    write_entries(cluster, CONDITION_COUNTS_SECTION, counts.collect()).await
}

/// Lists a sink's dead letters by `seq`. These are the events and messages that it did not accept.
#[utoipa::path(
    get, operation_id = "dead_letters", path = "/api/v1/sinks/{name}/dead-letters", tag = "events",
    params(("name" = String, Path, description = "The name of the sink"), LimitAndCursorQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<DeadLetter>),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub async fn list_dead_letters(
    State(cluster): State<Deferred<Cluster>>,
    State(settings): State<Arc<ApiSettings>>,
    Extension(role): Extension<Role>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<LimitAndCursorQuery>,
) -> Result<Json<List<DeadLetter>>, Problem> {
    let cluster = cluster.get()?;
    let sink = decode_entry::<SinkEntry>(&name, &find_entry(cluster, SINKS_SECTION, &name)?)?.into_sink();
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let roster: Roster = cluster.roster().clone();
    let after = query.cursor.unwrap_or_default();
    let dead = journal::read_stored_items(&roster, &name).into_iter().filter(|(seq, _)| *seq > after);
    let mut dead =
        dead.filter_map(|(seq, letter_entry)| Some((seq, letter_entry.given_up_at?, letter_entry))).peekable();
    let mut items = Vec::new();
    let mut last = None;
    for (seq, given_up_at, letter_entry) in dead.by_ref().take(limit) {
        let event = match &letter_entry.content {
            StoredContent::Message(message) if !role.may_read_messages() => {
                let visible = message
                    .attributes
                    .iter()
                    .filter(|(name, _)| VIEWER_VISIBLE_CLOUD_EVENT_ATTRIBUTES.contains(&name.as_str()));
                to_raw_value(&visible.collect::<BTreeMap<_, _>>()).ok()
            }
            StoredContent::Message(message) => to_raw_value(&message.to_structured()).ok(),
            StoredContent::Event(_) | StoredContent::Inbox(_) => letter_entry
                .event()
                .and_then(|event| to_raw_value(&EventJson::new(&event, settings.event_node_format)).ok()),
        };
        items.push(DeadLetter {
            seq: journal::parse_name_number(&seq).unwrap_or_default(),
            event: event.ok_or_else(|| Problem::internal(format!("{seq} cannot be read")))?,
            attempts: letter_entry.attempts,
            outcome: if role.may_read_messages() {
                letter_entry.outcome
            } else {
                redact_stored_outcome(sink.kind(), &letter_entry.outcome).to_owned()
            },
            first_tried: letter_entry.first_tried,
            given_up_at,
        });
        last = Some(seq);
    }
    let next = dead.peek().and(last);
    Ok(Json(List { items, next }))
}

/// Queues a sink's dead letters for delivery again, with their attempts reset.
#[utoipa::path(
    post, operation_id = "retry", path = "/api/v1/sinks/{name}/dead-letters/retry", tag = "events",
    params(("name" = String, Path, description = "The name of the sink"), DeadLetterSeqFilter),
    responses(
        (status = 200, description = "The dead letters will be retried", body = AffectedDeadLetterCount),
        BadRequest, NotFound, ConcurrentChange, ClusterUnavailable,
    )
)]
pub async fn retry_dead_letters(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<DeadLetterSeqFilter>,
) -> Result<Json<AffectedDeadLetterCount>, Problem> {
    let cluster = cluster.get()?;
    find_entry(cluster, SINKS_SECTION, &name)?;
    let dead = find_dead_letters(cluster, &name, query.seq)?;
    let count = dead.len();
    let reset_letters =
        dead.into_iter().map(|(letter, letter_entry)| Ok((letter, encode_entry(&letter_entry.reset_attempts())?)));
    write_entries(cluster, UNDELIVERED_SECTION, reset_letters.collect::<Result<_, Problem>>()?).await?;
    control::update_sink_entry(cluster, &name, |entry| entry.revision += 1).await?;
    Ok(Json(AffectedDeadLetterCount { events: count }))
}

/// Deletes all dead letters of a sink, or the one with the given `seq`.
#[utoipa::path(
    delete, operation_id = "remove_dead", path = "/api/v1/sinks/{name}/dead-letters", tag = "events",
    params(("name" = String, Path, description = "The name of the sink"), DeadLetterSeqFilter),
    responses(
        (status = 200, description = "The dead letters were deleted", body = AffectedDeadLetterCount),
        BadRequest, NotFound, StateConflict, ClusterUnavailable,
    )
)]
pub async fn remove_dead_letters(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<DeadLetterSeqFilter>,
) -> Result<Json<AffectedDeadLetterCount>, Problem> {
    let cluster = cluster.get()?;
    let sink = decode_entry::<SinkEntry>(&name, &find_entry(cluster, SINKS_SECTION, &name)?)?.into_sink();
    let dead = find_dead_letters(cluster, &name, query.seq)?;
    let count = dead.len();
    write_entries(cluster, UNDELIVERED_SECTION, dead.into_iter().map(|(letter, _)| (letter, None)).collect()).await?;
    if sink.has_rule() {
        // After a restart, it reads the messages again that it has skipped while its dead letters were full.
        control::update_sink_entry(cluster, &name, |entry| entry.revision += 1).await?;
    }
    Ok(Json(AffectedDeadLetterCount { events: count }))
}

/// The query of the link with which a webhook's owner permits deliveries to it: the secret code.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct WebhookValidationCodeQuery {
    /// The secret code from the validation link.
    code: String,
}

/// Grants the cluster permission to call a webhook.
///
/// The webhook receives this link in the validation request, and needs no token for it. The optional header
/// `WebHook-Allowed-Rate` limits the number of requests per minute.
#[utoipa::path(
    get, operation_id = "validate", path = "/api/v1/sinks/{name}/validate", tag = "events",
    params(("name" = String, Path, description = "The name of the sink"), WebhookValidationCodeQuery),
    responses(
        (status = 200, description = "Permission was granted", body = String, content_type = "text/plain"),
        (status = 404, description = "The link is invalid or has expired"),
        (status = 409, description = "The link was used concurrently"),
        BadRequest, ClusterUnavailable,
    )
)]
pub async fn grant_webhook_delivery_permission(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<WebhookValidationCodeQuery>,
    headers: HeaderMap,
) -> Result<&'static str, Problem> {
    let invalid = || Problem::not_found("this link is not, or no longer, valid");
    let cluster = cluster.get()?;
    let before = cluster.roster().registry().get(WEBHOOK_PERMISSIONS_SECTION, &name).cloned().ok_or_else(invalid)?;
    let rate = headers.get("webhook-allowed-rate").and_then(|rate| rate.to_str().ok()?.trim().parse().ok());
    let permission = decode_entry::<WebhookPermission>(&name, &before)?.grant(&query.code, rate).ok_or_else(invalid)?;
    cluster
        .registry()
        .compare_and_swap(WEBHOOK_PERMISSIONS_SECTION, &name, Some(before), encode_entry(&permission)?)
        .await?;
    Ok("The webhook is called from now on.\n")
}

/// Returns a sink's dead letters, or only the one with `only_seq`, each with the name of its registry entry.
fn find_dead_letters(
    cluster: &Cluster,
    sink: &str,
    only_seq: Option<u64>,
) -> Result<Vec<(String, journal::StoredItem)>, Problem> {
    let roster: Roster = cluster.roster().clone();
    let dead = journal::read_stored_items(&roster, sink)
        .into_iter()
        .filter(|(_, letter_entry)| letter_entry.given_up_at.is_some());
    let selected =
        dead.filter(|(seq, _)| only_seq.is_none_or(|only_seq| journal::parse_name_number(seq) == Some(only_seq)));
    Ok(selected.map(|(seq, letter_entry)| (stored_item_key(sink, &seq), letter_entry)).collect())
}
