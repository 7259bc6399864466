//! Routes for registered clients: whether each may connect, how it must authenticate, and its attributes.

use axum::{Json, extract::State, http::StatusCode};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_access::CLIENTS_SECTION;
use rollcall_access::client::{ClientDefinition, ClientEntry, client_key};
use rollcall_cluster::Cluster;
use rollcall_schema::roster::{ClientChange, ExpectedValue, SetRegistryEntry};
use rollcall_state::roster::{RosterSession, SessionFilter};
use rollcall_util::clock::wall_ms;
use serde::Serialize;
use utoipa::ToSchema;

use super::{decode_entry, encode_entry, find_entry, get_entry_as_json, list_entries, validate_entry_name};
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::paging::{List, ListQuery};
use crate::problem::Problem;
use crate::responses::{
    BadRequest, BodyNotJson, ClusterUnavailable, ConcurrentChange, InvalidBody, NodeStarting, NotFound,
};
use crate::state::AdminState;

const MAX_CLIENT_NAME_CHARS: usize = 128;

/// A registered MQTT client: its name, whether it may connect, how it must authenticate, and its attributes.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ClientView)]
pub struct RegisteredClientView {
    /// The client's name. Case-insensitive.
    name: String,
    #[serde(flatten)]
    client: ClientDefinition,
    /// When the client was registered, in milliseconds since the Unix epoch.
    created_at: u64,
    /// When the client was last changed, in milliseconds since the Unix epoch.
    updated_at: u64,
}

fn decode_registered_client_view(name: &str, value: &Bytes) -> Result<RegisteredClientView, Problem> {
    let ClientEntry { name, created_at, updated_at, client } = decode_entry(name, value)?;
    Ok(RegisteredClientView { name, client, created_at, updated_at })
}

/// Lists all registered clients by name.
#[utoipa::path(
    get, operation_id = "clients", path = "/api/v1/clients", tag = "access", params(ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<RegisteredClientView>),
        BadRequest, NodeStarting,
    )
)]
pub async fn list_registered_clients(
    State(state): State<AdminState>,
    ApiQuery(query): ApiQuery<ListQuery>,
) -> Result<Json<List<RegisteredClientView>>, Problem> {
    list_entries(&state, CLIENTS_SECTION, &query, decode_registered_client_view)
}

/// Returns a registered client.
#[utoipa::path(
    get, operation_id = "client", path = "/api/v1/clients/{name}", tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
    responses(
        (status = 200, description = "The entry", body = RegisteredClientView),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub async fn get_registered_client(
    State(state): State<AdminState>,
    ApiPath(name): ApiPath<String>,
) -> Result<Json<RegisteredClientView>, Problem> {
    get_entry_as_json(&state, CLIENTS_SECTION, &client_key(&name), decode_registered_client_view)
}

/// Registers or updates a client.
///
/// A connection with the client's name as its username must then authenticate as this client. The change applies to
/// open connections within a second: those of a disabled client are closed.
#[utoipa::path(
    put, operation_id = "set_client", path = "/api/v1/clients/{name}", tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
    request_body = ClientDefinition,
    responses(
        (status = 201, description = "The entry was created"),
        (status = 204, description = "The entry was changed"),
        (status = 409, description = "The entry was changed concurrently, or a node must be upgraded first"),
        BadRequest, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub async fn upsert_registered_client(
    State(state): State<AdminState>,
    ApiPath(name): ApiPath<String>,
    ApiJson(client): ApiJson<ClientDefinition>,
) -> Result<StatusCode, Problem> {
    validate_entry_name(&name, MAX_CLIENT_NAME_CHARS)?;
    if name.starts_with('$') {
        return Err(Problem::bad_request("names that begin with $ are reserved for the cluster"));
    }
    client.check().map_err(Problem::invalid)?;
    let key = client_key(&name);
    let before = state.cluster()?.roster().registry_entry(CLIENTS_SECTION, &key).cloned();
    let now = wall_ms();
    let entry = match before.as_ref().map(|value| decode_entry::<ClientEntry>(&name, value)).transpose()? {
        Some(ClientEntry { client: same, .. }) if same == client => return Ok(StatusCode::NO_CONTENT),
        Some(ClientEntry { name, created_at, .. }) => ClientEntry { name, created_at, updated_at: now, client },
        None => ClientEntry { name, created_at: now, updated_at: now, client },
    };
    let status = if before.is_some() { StatusCode::NO_CONTENT } else { StatusCode::CREATED };
    store_or_delete_client_with_event(&state, key, before, &entry, false).await?;
    Ok(status)
}

/// Removes a registered client and its sessions.
///
/// Its connections are closed within a second.
#[utoipa::path(
    delete, operation_id = "remove_client", path = "/api/v1/clients/{name}", tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
    responses(
        (status = 204, description = "The entry was removed"),
        BadRequest, NotFound, ConcurrentChange, ClusterUnavailable,
    )
)]
pub async fn remove_registered_client_and_sessions(
    State(state): State<AdminState>,
    ApiPath(name): ApiPath<String>,
) -> Result<StatusCode, Problem> {
    let key = client_key(&name);
    let before = find_entry(&state, CLIENTS_SECTION, &key)?;
    let entry: ClientEntry = decode_entry(&name, &before)?;
    let name = entry.name.clone();
    store_or_delete_client_with_event(&state, key, Some(before), &ClientEntry { updated_at: wall_ms(), ..entry }, true)
        .await?;
    end_offline_sessions_of_client(state.cluster()?, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Ends the offline sessions of a removed client, so that nobody else can resume them. Online sessions end with their
/// connections.
async fn end_offline_sessions_of_client(cluster: &Cluster, name: &str) -> Result<(), Problem> {
    let offline = SessionFilter { online: Some(false), ..SessionFilter::default() };
    // Cloning the roster is cheap because the copy shares its pages, so the lock is held only briefly.
    let roster = cluster.roster().clone();
    let mut after = None;
    loop {
        let page = roster.list_sessions(&offline, after.as_deref(), usize::MAX);
        let is_own = |session: &RosterSession| session.registered && session.peer.username() == Some(name);
        let own = page.items.iter().filter(|(_, session)| is_own(session)).map(|(client_id, _)| *client_id);
        try_join_all(own.map(|client_id| cluster.sessions().kick(client_id, true))).await?;
        let Some(next) = page.next_cursor else { return Ok(()) };
        after = Some(next);
    }
}

/// Stores or deletes a registered client's entry, and emits the lifecycle event for that. Fails with 409 unless the
/// stored value is still `before`.
async fn store_or_delete_client_with_event(
    state: &AdminState,
    key: String,
    before: Option<Bytes>,
    entry: &ClientEntry,
    deleted: bool,
) -> Result<(), Problem> {
    let change = ClientChange {
        name: entry.name.clone(),
        state: entry.client.state.as_str().into(),
        attributes: serde_json::to_string(&entry.client.attributes).unwrap_or_default(),
        created_at_ms: entry.created_at,
        updated_at_ms: entry.updated_at,
        deleted,
    };
    let command = SetRegistryEntry {
        section: CLIENTS_SECTION.into(),
        name: key,
        value: if deleted { None } else { encode_entry(entry)? },
        expected: Some(ExpectedValue { value: before }),
        client: Some(change),
        ..SetRegistryEntry::default()
    };
    state.cluster()?.registry().set_entry(command).await?;
    Ok(())
}
