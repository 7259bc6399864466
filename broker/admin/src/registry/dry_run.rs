//! Which clients a change of the registry would disconnect.

use axum::{Json, extract::State};
use bytes::Bytes;
use rollcall_access::client::{Client, Entry, key_of};
use rollcall_access::space::{ClientGroup, PermissionBinding, TopicSpace};
use rollcall_access::{
    BLOCK_RULES, Block, CLIENT_GROUPS, CLIENTS, Change, Disconnects, PERMISSION_BINDINGS, POLICIES, Policy,
    TOPIC_SPACES, USERS,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use utoipa::{IntoParams, ToSchema};

use super::encode;
use crate::extract::QueryOf;
use crate::problem::Problem;
use crate::state::AdminState;

/// The part of the registry that changes.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Section {
    Users,
    Policies,
    BlockRules,
    Clients,
    ClientGroups,
    TopicSpaces,
    PermissionBindings,
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DryRunQuery {
    #[param(inline)]
    section: Section,
    /// The name of the entry.
    name: String,
    /// The entry as it would be, as JSON: the body of a `PUT`. Left out: it is removed. For users it is always left out.
    entry: Option<String>,
}

impl DryRunQuery {
    fn change(self) -> Result<Change, Problem> {
        let entry = self.entry.as_deref();
        let (section, value) = match self.section {
            Section::Users if entry.is_some() => {
                return Err(Problem::bad_request(
                    "entry: leave it out for users, as passwords must not be in addresses",
                ));
            }
            Section::Users => (USERS, None),
            Section::Policies => (POLICIES, checked(entry, Policy::check)?),
            Section::BlockRules => (BLOCK_RULES, checked(entry, Block::check)?),
            Section::Clients => {
                let client = read(entry, Client::check)?;
                let entry =
                    client.map(|client| Entry { name: self.name.clone(), created_at: 0, updated_at: 0, client });
                let value = entry.map(|entry| encode(&entry)).transpose()?.flatten();
                return Ok(Change { section: CLIENTS, name: key_of(&self.name), value });
            }
            Section::ClientGroups => (CLIENT_GROUPS, checked(entry, ClientGroup::check)?),
            Section::TopicSpaces => (TOPIC_SPACES, checked(entry, TopicSpace::check)?),
            Section::PermissionBindings => (PERMISSION_BINDINGS, checked(entry, |_: &PermissionBinding| Ok(()))?),
        };
        Ok(Change { section, name: self.name, value })
    }
}

fn read<T: DeserializeOwned>(entry: Option<&str>, check: fn(&T) -> Result<(), String>) -> Result<Option<T>, Problem> {
    let Some(entry) = entry else { return Ok(None) };
    let read = serde_json::from_str::<T>(entry).map_err(|error| error.to_string());
    read.and_then(|entry| check(&entry).map(|()| Some(entry))).map_err(Problem::bad_request)
}

/// The entry as it would be stored.
fn checked<T: DeserializeOwned + Serialize>(
    entry: Option<&str>,
    check: fn(&T) -> Result<(), String>,
) -> Result<Option<Bytes>, Problem> {
    read(entry, check)?.map_or(Ok(None), |entry| encode(&entry))
}

/// Tells which clients would be disconnected if an entry that says who may do what were changed or removed. Nothing is changed.
///
/// All connections of the cluster are considered. A user's clients are always disconnected, because they have to show their
/// password again.
#[utoipa::path(
    get, path = "/api/v1/access/dry-run", tag = "access", params(DryRunQuery),
    responses(
        (status = 200, description = "The clients that the change would disconnect", body = Disconnects),
        (status = 400, description = "A query parameter is missing, unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn dry_run(
    State(state): State<AdminState>,
    QueryOf(query): QueryOf<DryRunQuery>,
) -> Result<Json<Disconnects>, Problem> {
    let change = query.change()?;
    let looking = spawn_blocking(move || {
        let allows = state.allows_by_default();
        let mut told = state.directory()?.dry_run(change, allows);
        told.examples.sort_unstable();
        Ok(Json(told))
    });
    looking.await.map_err(|cause| Problem::internal(format!("the sessions cannot be looked at: {cause}")))?
}
