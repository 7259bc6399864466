//! Sinks: where events and messages go, how far each sink is, and what it did not accept.

pub mod control;

use std::collections::BTreeMap;

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderMap, StatusCode},
};
use bytes::Bytes;
use rollcall_config::is_name;
use rollcall_core::events::Shape;
use rollcall_sinks::definition::Sink;
use rollcall_sinks::journal::{Content, DEPTHS, LETTERS, POSITIONS, letter_name};
use rollcall_sinks::messages::session_of;
use rollcall_sinks::permission::{PERMISSIONS, Permission};
use rollcall_sinks::progress::Progress;
use rollcall_sinks::seal::Seal;
use rollcall_sinks::{EnterError, Entry, SINKS, journal, outcome_without_content};
use rollcall_state::roster::Roster;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use utoipa::{IntoParams, ToSchema};

use super::{decode, encode, find, list, missing, write, write_all};
use crate::auth::role::Role;
use crate::extract::{BodyOf, PathOf, QueryOf};
use crate::paging::{self, List, ListQuery, PageQuery};
use crate::problem::Problem;
use crate::state::AdminState;

/// A sink, and how far it is. Secrets are shown as `…`; if you send `…` back, the secret stays the same.
#[derive(Debug, Serialize, ToSchema)]
pub struct SinkView {
    name: String,
    #[serde(flatten)]
    sink: Sink,
    /// Only there, and true, while an operator has paused it.
    #[serde(skip_serializing_if = "Option::is_none")]
    paused: Option<bool>,
    #[serde(flatten)]
    progress: Progress,
}

/// An event or a message that was given up because the sink did not accept it.
#[derive(Debug, Serialize, ToSchema)]
pub struct DeadLetter {
    /// The number of the event. Messages have numbers of their own.
    seq: u64,
    /// The event, as clients get it on `$events/…`; the message, as a CloudEvent. Viewers get a message without its
    /// topic and its content.
    #[schema(value_type = Object)]
    event: Box<RawValue>,
    /// How often it was sent.
    attempts: u32,
    /// The result of the last attempt.
    outcome: String,
    /// Milliseconds since 1970.
    first_tried: u64,
    /// Milliseconds since 1970.
    given_up_at: u64,
}

/// Which dead letters; by default all of them.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct WhichQuery {
    /// Only the event with this `seq`.
    seq: Option<u64>,
}

/// The attributes of a message's CloudEvent that tell nothing about its topic or its content.
const NEUTRAL_ATTRIBUTES: [&str; 5] = ["specversion", "id", "type", "source", "time"];

fn view(seal: &Seal, roster: &Roster, last: u64, name: &str, value: &Bytes, role: Role) -> Result<SinkView, Problem> {
    let Entry { sink, paused, .. } = decode(name, value)?;
    let mut progress = Progress::of(roster, last, name, &sink);
    if !role.may_read_messages() {
        progress.redact(sink.r#type);
    }
    Ok(SinkView { name: name.to_owned(), sink: seal.shown(sink), paused: paused.then_some(true), progress })
}

/// Lists all sinks by name.
#[utoipa::path(
    get, path = "/api/v1/sinks", tag = "events", params(ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<SinkView>),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn sinks(
    State(state): State<AdminState>,
    Extension(role): Extension<Role>,
    QueryOf(query): QueryOf<ListQuery>,
) -> Result<Json<List<SinkView>>, Problem> {
    let cluster = state.cluster()?;
    let last = cluster.events().last();
    let roster = cluster.roster().clone();
    list(&state, SINKS, &query, |name, value| view(state.seal()?, &roster, last.0, name, value, role))
}

/// Shows a sink.
#[utoipa::path(
    get, path = "/api/v1/sinks/{name}", tag = "events", params(("name" = String, Path, description = "The name of the sink")),
    responses(
        (status = 200, description = "The entry", body = SinkView),
        (status = 400, description = "The name has characters that are not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn sink(
    State(state): State<AdminState>,
    Extension(role): Extension<Role>,
    PathOf(name): PathOf<String>,
) -> Result<Json<SinkView>, Problem> {
    let cluster = state.cluster()?;
    let last = cluster.events().last();
    let roster = cluster.roster().clone();
    view(state.seal()?, &roster, last.0, &name, &find(&state, SINKS, &name)?, role).map(Json)
}

/// Creates or changes a sink.
///
/// A new sink gets all events from now on, or those after `after`. A changed sink continues where it was.
#[utoipa::path(
    put, path = "/api/v1/sinks/{name}", tag = "events", params(("name" = String, Path, description = "1 to 64 of a-z A-Z 0-9 . _ -")),
    request_body = Sink,
    responses(
        (status = 201, description = "The entry was created"),
        (status = 204, description = "The entry was changed"),
        (status = 400, description = "The name or the body is not valid", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Somebody else changed the entry at the same time", body = Problem, content_type = "application/problem+json"),
        (status = 415, description = "The body is not JSON", body = Problem, content_type = "application/problem+json"),
        (status = 422, description = "A value in the body is not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn set_sink(
    State(state): State<AdminState>,
    PathOf(name): PathOf<String>,
    BodyOf(sink): BodyOf<Sink>,
) -> Result<StatusCode, Problem> {
    if !is_name(&name) {
        return Err(Problem::bad_request("a sink's name has 1 to 64 of the characters a-z A-Z 0-9 . _ -"));
    }
    match state.sinks()?.enter(&name, sink).await {
        Ok(existed) => Ok(if existed { StatusCode::NO_CONTENT } else { StatusCode::CREATED }),
        Err(EnterError::Invalid(why)) => Err(Problem::invalid(why)),
        Err(EnterError::Refused(why)) => Err(why.into()),
    }
}

/// Removes a sink with its position and its dead letters.
#[utoipa::path(
    delete, path = "/api/v1/sinks/{name}", tag = "events", params(("name" = String, Path, description = "The name of the sink")),
    responses(
        (status = 204, description = "The entry was removed"),
        (status = 400, description = "The name has characters that are not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "A node of an earlier version does not know this yet: upgrade it first", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn remove_sink(State(state): State<AdminState>, PathOf(name): PathOf<String>) -> Result<StatusCode, Problem> {
    let existed = write(&state, SINKS, &name, None).await?;
    // Now that the sink is gone, nobody writes these any more.
    write(&state, POSITIONS, &name, None).await?;
    write(&state, PERMISSIONS, &name, None).await?;
    state.cluster()?.end_own_session(&session_of(&name)).await?;
    write(&state, DEPTHS, &name, None).await?;
    let roster: Roster = state.cluster()?.roster().clone();
    let letters = journal::letters(&roster, &name).into_iter().map(|(seq, _)| (letter_name(&name, &seq), None));
    write_all(&state, LETTERS, letters.collect()).await?;
    if existed { Ok(StatusCode::NO_CONTENT) } else { Err(missing(SINKS, &name)) }
}

/// Lists the dead letters of a sink by `seq`: what was given up because the sink did not accept it.
#[utoipa::path(
    get, path = "/api/v1/sinks/{name}/dead-letters", tag = "events",
    params(("name" = String, Path, description = "The name of the sink"), PageQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<DeadLetter>),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no such sink", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn dead_letters(
    State(state): State<AdminState>,
    Extension(role): Extension<Role>,
    PathOf(name): PathOf<String>,
    QueryOf(query): QueryOf<PageQuery>,
) -> Result<Json<List<DeadLetter>>, Problem> {
    let Entry { sink, .. } = decode(&name, &find(&state, SINKS, &name)?)?;
    let limit = paging::limit(query.limit, paging::MOST)?;
    let roster: Roster = state.cluster()?.roster().clone();
    let after = query.cursor.unwrap_or_default();
    let dead = journal::letters(&roster, &name).into_iter().filter(|(seq, _)| *seq > after);
    let mut dead = dead.filter_map(|(seq, kept)| Some((seq, kept.given_up_at?, kept))).peekable();
    let mut items = Vec::new();
    let mut last = None;
    for (seq, given_up_at, kept) in dead.by_ref().take(limit) {
        let event = match &kept.content {
            Content::Message(message) if !role.may_read_messages() => {
                let neutral = message.attributes.iter().filter(|(name, _)| NEUTRAL_ATTRIBUTES.contains(&name.as_str()));
                to_raw_value(&neutral.collect::<BTreeMap<_, _>>()).ok()
            }
            Content::Message(message) => to_raw_value(&message.event()).ok(),
            Content::Event(_) | Content::Inbox(_) => {
                kept.event().and_then(|event| to_raw_value(&Shape::of(&event, state.event_node)).ok())
            }
        };
        items.push(DeadLetter {
            seq: journal::number_of(&seq).unwrap_or_default(),
            event: event.ok_or_else(|| Problem::internal(format!("{seq} cannot be read")))?,
            attempts: kept.attempts,
            outcome: if role.may_read_messages() {
                kept.outcome
            } else {
                outcome_without_content(sink.r#type, &kept.outcome).to_owned()
            },
            first_tried: kept.first_tried,
            given_up_at,
        });
        last = Some(seq);
    }
    let next = dead.peek().and(last);
    Ok(Json(List { items, next }))
}

/// The result of an action on dead letters.
#[derive(Debug, Serialize, ToSchema)]
pub struct Moved {
    /// How many events there were.
    events: usize,
}

/// Sends dead letters again, as if they had never been sent.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/dead-letters/retry", tag = "events",
    params(("name" = String, Path, description = "The name of the sink"), WhichQuery),
    responses(
        (status = 200, description = "The events will be sent again", body = Moved),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no such sink", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Somebody else changed the entry at the same time", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn retry(
    State(state): State<AdminState>,
    PathOf(name): PathOf<String>,
    QueryOf(query): QueryOf<WhichQuery>,
) -> Result<Json<Moved>, Problem> {
    find(&state, SINKS, &name)?;
    let dead = dead(&state, &name, query.seq)?;
    let count = dead.len();
    let anew = dead.into_iter().map(|(letter, kept)| Ok((letter, encode(&kept.anew())?)));
    write_all(&state, LETTERS, anew.collect::<Result<_, Problem>>()?).await?;
    control::change(&state, &name, |entry| entry.revision += 1).await?;
    Ok(Json(Moved { events: count }))
}

/// Deletes dead letters.
#[utoipa::path(
    delete, path = "/api/v1/sinks/{name}/dead-letters", tag = "events",
    params(("name" = String, Path, description = "The name of the sink"), WhichQuery),
    responses(
        (status = 200, description = "The events were deleted", body = Moved),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no such sink", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "A node of an earlier version does not know this yet: upgrade it first", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn remove_dead(
    State(state): State<AdminState>,
    PathOf(name): PathOf<String>,
    QueryOf(query): QueryOf<WhichQuery>,
) -> Result<Json<Moved>, Problem> {
    find(&state, SINKS, &name)?;
    let dead = dead(&state, &name, query.seq)?;
    let count = dead.len();
    write_all(&state, LETTERS, dead.into_iter().map(|(letter, _)| (letter, None)).collect()).await?;
    Ok(Json(Moved { events: count }))
}

/// The secret part of a link.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct CodeQuery {
    /// As it is in the link.
    code: String,
}

/// Permits the cluster to call a webhook. The webhook gets this link when it is asked for permission, and it is valid
/// without a token.
///
/// The header `WebHook-Allowed-Rate` may say how many requests a minute are allowed.
#[utoipa::path(
    get, path = "/api/v1/sinks/{name}/validate", tag = "events",
    params(("name" = String, Path, description = "The name of the sink"), CodeQuery),
    responses(
        (status = 200, description = "The webhook is called from now on", body = String, content_type = "text/plain"),
        (status = 400, description = "There is no code", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "The link is not, or no longer, valid", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Somebody else opened the link at the same time", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn validate(
    State(state): State<AdminState>,
    PathOf(name): PathOf<String>,
    QueryOf(query): QueryOf<CodeQuery>,
    headers: HeaderMap,
) -> Result<&'static str, Problem> {
    let invalid = || Problem::not_found("this link is not, or no longer, valid");
    let before = state.cluster()?.roster().entry(PERMISSIONS, &name).cloned().ok_or_else(invalid)?;
    let rate = headers.get("webhook-allowed-rate").and_then(|rate| rate.to_str().ok()?.trim().parse().ok());
    let permission = decode::<Permission>(&name, &before)?.given(&query.code, rate).ok_or_else(invalid)?;
    state.cluster()?.exchange(PERMISSIONS, &name, Some(before), encode(&permission)?).await?;
    Ok("The webhook is called from now on.\n")
}

/// The dead letters, by the names of their entries.
fn dead(state: &AdminState, sink: &str, only: Option<u64>) -> Result<Vec<(String, journal::Kept)>, Problem> {
    let roster: Roster = state.cluster()?.roster().clone();
    let dead = journal::letters(&roster, sink).into_iter().filter(|(_, kept)| kept.given_up_at.is_some());
    let wanted = dead.filter(|(seq, _)| only.is_none_or(|only| journal::number_of(seq) == Some(only)));
    Ok(wanted.map(|(seq, kept)| (letter_name(sink, &seq), kept)).collect())
}
