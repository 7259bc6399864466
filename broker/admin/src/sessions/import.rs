//! The route through which `rollcall import` migrates data from another broker.
//!
//! An import only adds, and never overwrites an existing entry. A completed request leaves its digest in the registry,
//! so that repeating it does not restore what clients or operators have removed since.

mod session;
mod stored_message;

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use ring::digest::{SHA256, digest};
use rollcall_access::{
    Account, BLOCK_RULES_SECTION, BlockRule, MAX_NAME_CHARS, POLICIES_SECTION, Policy, USERS_SECTION,
};
use rollcall_api::sessions::ImportSummary;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_core::router::Router;
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::deferred::Deferred;
use crate::extract::{ApiJson, parse_naming_field};
use crate::paging;
use crate::problem::Problem;
use crate::registry::{encode_entry, validate_entry_name, write_entry};
use crate::responses::{BadRequest, BodyNotJson, BodyTooLarge, StateConflict};
use crate::settings::ApiSettings;
use session::ImportedSession;
use stored_message::{ImportItemOutcome, ImportedMessage};

/// The registry section with the SHA-256 digests of completed import requests, by which a repeated request is
/// recognized.
const COMPLETED_IMPORTS_SECTION: &str = "imports";
/// The largest body of an import request. A session must fit into one request, with all its messages as Base64.
pub const MAX_BODY_BYTES: usize = 256 << 20;
/// How many items of a request with sessions are imported concurrently. Each session counts as a connection while it is
/// imported. In other requests all items are stored concurrently, so that they share log entries.
const MAX_CONCURRENT_SESSION_IMPORTS: usize = 64;

/// The body of an import request: retained messages, sessions, users and rules from another broker.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Import)]
pub struct ImportRequest {
    /// Up to 1000 items, which are stored in no particular order.
    items: Vec<ImportRequestItem>,
}

/// One retained message, session, user, policy or block rule to import.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[schema(as = ImportedItem)]
pub enum ImportRequestItem {
    Retained(ImportedMessage),
    Session(ImportedSession),
    User(ImportedUser),
    Policy(ImportedPolicy),
    BlockRule(ImportedBlockRule),
}

/// A user to import, with the other broker's password hash.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedUser {
    name: String,
    password_hash: String,
    superuser: bool,
}

/// A policy to import.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedPolicy {
    name: String,
    entry: Policy,
}

/// A block rule to import.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedBlockRule {
    name: String,
    entry: BlockRule,
}

/// Imports users, rules, retained messages and sessions from another broker.
///
/// Existing data is never replaced, and the retained messages are not sent to subscribers. After an error, send the
/// same request again. Once it has succeeded, repeating it changes nothing.
#[utoipa::path(
    post, operation_id = "import", path = "/api/v1/import", tag = "sessions", request_body = ImportRequest,
    responses(
        (status = 200, description = "The result of the import", body = ImportSummary),
        (status = 422, description = "An item is not valid, or too large for this cluster; nothing was stored"),
        (status = 503, description = "The cluster is starting, is being upgraded, or timed out"),
        BadRequest, BodyTooLarge, BodyNotJson, StateConflict,
    )
)]
pub async fn import_data_from_other_broker(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(settings): State<Arc<ApiSettings>>,
    ApiJson(body): ApiJson<Box<RawValue>>,
) -> Result<Json<ImportSummary>, Problem> {
    // Spawn a task, so that an HTTP client that disconnects cannot leave a session half imported.
    let importing =
        tokio::spawn(async move { validate_and_import_items(cluster.get()?, router.get()?, &settings, body).await });
    importing.await.map_err(Problem::internal)?.map(Json)
}

async fn validate_and_import_items(
    cluster: &Cluster,
    router: &Arc<Router>,
    settings: &ApiSettings,
    body: Box<RawValue>,
) -> Result<ImportSummary, Problem> {
    cluster.lifecycle().readiness().map_err(Problem::not_ready)?;
    let request_digest = BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, body.get().as_bytes()));
    let ImportRequest { items } = parse_naming_field(body).await?;
    if items.len() > paging::MAX_PAGE_SIZE {
        return Err(Problem::invalid(format!("items: send at most {} of them", paging::MAX_PAGE_SIZE)));
    }
    if items.is_empty() || cluster.roster().registry().get(COMPLETED_IMPORTS_SECTION, &request_digest).is_some() {
        return Ok(ImportSummary { known: items.len(), ..ImportSummary::default() });
    }
    let has_sessions = items.iter().any(|item| matches!(item, ImportRequestItem::Session(_)));
    let concurrency = if has_sessions { MAX_CONCURRENT_SESSION_IMPORTS } else { items.len() };
    let mut names = Vec::new();
    let mut tasks = Vec::new();
    for item in items {
        let name = item.topic_client_id_or_name().to_owned();
        tasks.push(
            item.validate_into_store_future(cluster, router, settings)
                .map_err(|error| Problem::invalid(format!("{name:?}: {}", error.detail())))?,
        );
        names.push(name);
    }
    let outcomes: Vec<_> = stream::iter(tasks).buffered(concurrency).collect().boxed().await;
    let mut imported = ImportSummary::default();
    for (name, outcome) in names.into_iter().zip(outcomes) {
        match outcome? {
            ImportItemOutcome::Added => imported.added += 1,
            ImportItemOutcome::AlreadyPresent => imported.known += 1,
            ImportItemOutcome::Expired => imported.expired += 1,
            ImportItemOutcome::Conflict => imported.kept.push(name),
        }
    }
    write_entry(cluster, COMPLETED_IMPORTS_SECTION, &request_digest, Some(Bytes::from_static(b"{}"))).await?;
    Ok(imported)
}

impl ImportRequestItem {
    fn topic_client_id_or_name(&self) -> &str {
        match self {
            Self::Retained(message) => &message.topic,
            Self::Session(session) => &session.client_id,
            Self::User(ImportedUser { name, .. })
            | Self::Policy(ImportedPolicy { name, .. })
            | Self::BlockRule(ImportedBlockRule { name, .. }) => name,
        }
    }

    /// Validates an item of an import request, and returns a future that stores it. Nothing is stored until the future
    /// is polled.
    fn validate_into_store_future(
        self,
        cluster: &Cluster,
        router: &Arc<Router>,
        settings: &ApiSettings,
    ) -> Result<BoxFuture<'static, Result<ImportItemOutcome, Problem>>, Problem> {
        let cluster = cluster.clone();
        let (section, name, value) = match self {
            Self::Retained(message) => {
                return Ok(stored_message::store_retained_if_absent(
                    cluster,
                    router.clone(),
                    message.into_delivery(settings.max_message_bytes)?,
                )
                .boxed());
            }
            Self::Session(session) => {
                return Ok(session
                    .validate(&cluster)?
                    .store_unless_expired_or_present(cluster, router.clone())
                    .boxed());
            }
            Self::User(ImportedUser { name, password_hash, superuser }) => {
                let mut account = Account::with_hash(&password_hash).map_err(Problem::invalid)?;
                account.superuser = superuser;
                (USERS_SECTION, name, encode_entry(&account)?)
            }
            Self::Policy(ImportedPolicy { name, entry }) => {
                entry.check().map_err(Problem::invalid)?;
                (POLICIES_SECTION, name, encode_entry(&entry)?)
            }
            Self::BlockRule(ImportedBlockRule { name, entry }) => {
                entry.check().map_err(Problem::invalid)?;
                (BLOCK_RULES_SECTION, name, encode_entry(&entry)?)
            }
        };
        if name.is_empty() {
            return Err(Problem::invalid("a name must not be empty"));
        }
        validate_entry_name(&name, MAX_NAME_CHARS)?;
        Ok(insert_registry_entry_if_absent(cluster, section, name, value).boxed())
    }
}

/// Creates a registry entry unless one with this name exists.
async fn insert_registry_entry_if_absent(
    cluster: Cluster,
    section: &str,
    name: String,
    value: Option<Bytes>,
) -> Result<ImportItemOutcome, Problem> {
    let present = cluster.roster().registry().get(section, &name).cloned();
    if present.is_some() {
        return Ok(if present == value { ImportItemOutcome::AlreadyPresent } else { ImportItemOutcome::Conflict });
    }
    match cluster.registry().compare_and_swap(section, &name, None, value).await {
        Ok(_) => Ok(ImportItemOutcome::Added),
        // The entry was created concurrently.
        Err(OperationError::Rejected(_)) => Ok(ImportItemOutcome::Conflict),
        Err(error) => Err(error.into()),
    }
}
