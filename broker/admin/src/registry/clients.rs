//! Registered clients: whether each may connect, how it has to authenticate, and its attributes.

use axum::{Json, extract::State, http::StatusCode};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_access::CLIENTS;
use rollcall_access::client::{Client, Entry, key_of};
use rollcall_cluster::Cluster;
use rollcall_proto::schema::roster::{ClientChange, Expected, Register};
use rollcall_state::roster::{Session, SessionFilter};
use rollcall_util::clock::wall_ms;
use serde::Serialize;
use utoipa::ToSchema;

use super::{check_name, decode, encode, find, list, show};
use crate::extract::{BodyOf, PathOf, QueryOf};
use crate::paging::{List, ListQuery};
use crate::problem::Problem;
use crate::state::AdminState;

/// Characters of a name.
const LONGEST: usize = 128;

/// A registered client.
#[derive(Debug, Serialize, ToSchema)]
pub struct ClientView {
    /// Upper and lower case make no difference.
    name: String,
    #[serde(flatten)]
    client: Client,
    /// Milliseconds since 1970.
    created_at: u64,
    /// Milliseconds since 1970.
    updated_at: u64,
}

fn view(name: &str, value: &Bytes) -> Result<ClientView, Problem> {
    let Entry { name, created_at, updated_at, client } = decode(name, value)?;
    Ok(ClientView { name, client, created_at, updated_at })
}

/// Lists all registered clients by name.
#[utoipa::path(
    get, path = "/api/v1/clients", tag = "access", params(ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<ClientView>),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn clients(
    State(state): State<AdminState>,
    QueryOf(query): QueryOf<ListQuery>,
) -> Result<Json<List<ClientView>>, Problem> {
    list(&state, CLIENTS, &query, view)
}

/// Shows a registered client.
#[utoipa::path(
    get, path = "/api/v1/clients/{name}", tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
    responses(
        (status = 200, description = "The entry", body = ClientView),
        (status = 400, description = "The name has characters that are not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn client(
    State(state): State<AdminState>,
    PathOf(name): PathOf<String>,
) -> Result<Json<ClientView>, Problem> {
    show(&state, CLIENTS, &key_of(&name), view)
}

/// Registers or changes a client.
///
/// Whoever connects with the client's name as the username then has to authenticate as this client. Within a second this
/// applies to open connections too: those of a disabled client are closed.
#[utoipa::path(
    put, path = "/api/v1/clients/{name}", tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
    request_body = Client,
    responses(
        (status = 201, description = "The entry was created"),
        (status = 204, description = "The entry was changed"),
        (status = 400, description = "The name or the body is not valid", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Somebody else changed the entry at the same time, or a node of an earlier version does not know this yet", body = Problem,
         content_type = "application/problem+json"),
        (status = 415, description = "The body is not JSON", body = Problem, content_type = "application/problem+json"),
        (status = 422, description = "A value in the body is not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn set_client(
    State(state): State<AdminState>,
    PathOf(name): PathOf<String>,
    BodyOf(client): BodyOf<Client>,
) -> Result<StatusCode, Problem> {
    check_name(&name, LONGEST)?;
    if name.starts_with('$') {
        return Err(Problem::bad_request("names that begin with $ are reserved for the cluster"));
    }
    client.check().map_err(Problem::invalid)?;
    let key = key_of(&name);
    let before = state.cluster()?.roster().entry(CLIENTS, &key).cloned();
    let now = wall_ms();
    let entry = match before.as_ref().map(|value| decode::<Entry>(&name, value)).transpose()? {
        Some(Entry { client: same, .. }) if same == client => return Ok(StatusCode::NO_CONTENT),
        Some(Entry { name, created_at, .. }) => Entry { name, created_at, updated_at: now, client },
        None => Entry { name, created_at: now, updated_at: now, client },
    };
    let status = if before.is_some() { StatusCode::NO_CONTENT } else { StatusCode::CREATED };
    write_with_event(&state, key, before, &entry, false).await?;
    Ok(status)
}

/// Removes a registered client with its sessions.
///
/// Its connections are closed within a second.
#[utoipa::path(
    delete, path = "/api/v1/clients/{name}", tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
    responses(
        (status = 204, description = "The entry was removed"),
        (status = 400, description = "The name has characters that are not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Somebody else changed the entry at the same time", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn remove_client(
    State(state): State<AdminState>,
    PathOf(name): PathOf<String>,
) -> Result<StatusCode, Problem> {
    let key = key_of(&name);
    let before = find(&state, CLIENTS, &key)?;
    let entry: Entry = decode(&name, &before)?;
    let name = entry.name.clone();
    write_with_event(&state, key, Some(before), &Entry { updated_at: wall_ms(), ..entry }, true).await?;
    end_offline_sessions(state.cluster()?, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Nobody else may use these sessions. Those that are online end with their connections.
async fn end_offline_sessions(cluster: &Cluster, name: &str) -> Result<(), Problem> {
    let offline = SessionFilter { online: Some(false), ..SessionFilter::default() };
    // A copy shares its pages with the original, so the lock is held only for a moment.
    let roster = cluster.roster().clone();
    let mut after = None;
    loop {
        let page = roster.list(&offline, after.as_deref(), usize::MAX);
        let is_own = |session: &Session| session.registered && session.peer.username() == Some(name);
        let own = page.items.iter().filter(|(_, session)| is_own(session)).map(|(client_id, _)| *client_id);
        try_join_all(own.map(|client_id| cluster.kick(client_id, true))).await?;
        let Some(next) = page.next else { return Ok(()) };
        after = Some(next);
    }
}

/// Writes the entry, together with the event about it.
async fn write_with_event(
    state: &AdminState,
    key: String,
    before: Option<Bytes>,
    entry: &Entry,
    deleted: bool,
) -> Result<(), Problem> {
    let change = ClientChange {
        name: entry.name.clone(),
        state: entry.client.state.as_str().into(),
        attributes: serde_json::to_string(&entry.client.attributes).unwrap_or_default(),
        created_at: entry.created_at,
        updated_at: entry.updated_at,
        deleted,
    };
    let register = Register {
        section: CLIENTS.into(),
        name: key,
        value: if deleted { None } else { encode(entry)? },
        expected: Some(Expected { value: before }),
        client: Some(change),
        ..Register::default()
    };
    state.cluster()?.register(register).await?;
    Ok(())
}
