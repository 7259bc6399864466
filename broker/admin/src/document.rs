//! Routes that export, compare and apply a document with all that operators declare.
//!
//! A document has the entries of the registry by kind and name. `kinds` is the table of what differs between the kinds, with
//! `conversions` to and from their stored values. `export`, `plan`, `commit`, `ownership` and `schema` work on that table.

mod commit;
mod conversions;
mod export;
mod kinds;
mod losses;
mod ownership;
mod plan;
mod report;
mod schema;
mod secrets;

use std::time::Duration;

use axum::extract::{FromRequest as _, Query, Request, State};
use axum::http::Uri;
use axum::{Extension, Json};
use rollcall_config::is_valid_name;
use rollcall_state::roster::Roster;
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::text::without_quoted_value;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use utoipa::IntoParams;

use crate::audit::AuditEntryOverride;
use crate::auth::role::Role;
use crate::extract::ApiQuery;
use crate::problem::Problem;
use crate::registry::saving::SaveOutcome;
use crate::responses::ClusterUnavailable;
use crate::state::AdminState;
use kinds::Document;
pub(crate) use ownership::DriftDetector;
use plan::Plan;
use report::DocumentReport;

pub(crate) const DIFF_PATH: &str = "/api/v1/document/diff";
/// The changes of a document become one entry of the roster's log.
pub(crate) const MAX_BODY_BYTES: usize = 8 << 20;
/// How long a request waits for the previous one.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(20);
const DEFAULT_OWNER: &str = "default";

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ExportQuery {
    /// Include the users' password hashes. This requires the role admin.
    #[serde(default)]
    password_hashes: bool,
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ApplyQuery {
    /// Delete the entries that the same owner has applied before, and that the document no longer has.
    #[serde(default)]
    prune: bool,
    /// Allow discarding queued messages, and pruning with an empty document.
    #[serde(default)]
    force: bool,
    /// Tells apart documents that are applied independently. Default: `default`.
    owner: Option<String>,
}

pub(crate) fn is_export_with_hashes(uri: &Uri) -> bool {
    uri.path() == "/api/v1/document" && Query::<ExportQuery>::try_from_uri(uri).is_ok_and(|query| query.password_hashes)
}

/// Returns all that operators declare, as one document without state and secrets.
#[utoipa::path(
    get, path = "/api/v1/document", tag = "cluster", params(ExportQuery),
    responses((status = 200, description = "The document", body = Object), ClusterUnavailable)
)]
pub(crate) async fn export_document(
    State(state): State<AdminState>,
    Extension(role): Extension<Role>,
    ApiQuery(query): ApiQuery<ExportQuery>,
) -> Result<Json<Document>, Problem> {
    if query.password_hashes && role < Role::Admin {
        return Err(Problem::forbidden("password hashes need the role admin"));
    }
    let permit = wait_for_turn(&state).await?;
    let roster = current_roster(&state).await?;
    let exporting = spawn_blocking(move || {
        let _permit = permit;
        export::export(&state, &roster, query.password_hashes)
    });
    exporting.await.map_err(Problem::internal)?.map(Json)
}

/// Returns the JSON Schema of documents, for editors.
#[utoipa::path(
    get, path = "/api/v1/document/schema", tag = "cluster",
    responses((status = 200, description = "The schema", body = Object))
)]
pub(crate) async fn get_document_schema() -> Json<Value> {
    Json(schema::document_schema())
}

/// Validates a document, and returns what applying it would change.
#[utoipa::path(
    post, path = "/api/v1/document/diff", tag = "cluster", params(ApplyQuery), request_body(content = Object, content_type = "application/json"),
    responses((status = 200, description = "The changes", body = DocumentReport), ClusterUnavailable)
)]
pub(crate) async fn diff_document(
    State(state): State<AdminState>,
    ApiQuery(query): ApiQuery<ApplyQuery>,
    request: Request,
) -> Result<Json<DocumentReport>, Problem> {
    let _permit = wait_for_turn(&state).await?;
    let mut plan = plan_request(&state, &query, request).await?;
    let losses = losses::find_losses(&state, &plan).await?;
    plan.report.warnings.extend(losses);
    Ok(Json(plan.report))
}

/// Makes the cluster match a document.
///
/// Nothing changes unless all of it is valid. Everything but sinks and limits changes in one step. After an error, the
/// request can be repeated.
#[utoipa::path(
    post, path = "/api/v1/document/apply", tag = "cluster", params(ApplyQuery), request_body(content = Object, content_type = "application/json"),
    responses(
        (status = 200, description = "The changes were made", body = DocumentReport),
        (status = 409, description = "It needs `force`, an entry was changed concurrently, or an upgrade is not finalized"),
        ClusterUnavailable,
    )
)]
pub(crate) async fn apply_document(
    State(state): State<AdminState>,
    ApiQuery(query): ApiQuery<ApplyQuery>,
    request: Request,
) -> Result<(SaveOutcome, Extension<AuditEntryOverride>, Json<DocumentReport>), Problem> {
    let permit = wait_for_turn(&state).await?;
    let plan = plan_request(&state, &query, request).await?;
    if !query.force {
        if query.prune && plan.is_document_empty {
            return Err(Problem::conflict("the document is empty: pruning with it needs --force. Nothing was changed"));
        }
        let losses = losses::find_losses(&state, &plan).await?;
        if !losses.is_empty() {
            return Err(Problem::conflict("discarding messages needs --force. Nothing was changed").with_errors(losses));
        }
    }
    // In a task of its own, so that it completes even if the caller disconnects.
    let committing = tokio::spawn(async move {
        let _permit = permit;
        commit::commit(&state, plan).await
    });
    let report = committing.await.map_err(Problem::internal)??;
    let description = AuditEntryOverride::Description(report.audit_description());
    Ok((SaveOutcome::of_update(!report.changes.is_empty()), Extension(description), Json(report)))
}

async fn plan_request(state: &AdminState, query: &ApplyQuery, request: Request) -> Result<Plan, Problem> {
    let owner = query.owner.as_deref().unwrap_or(DEFAULT_OWNER);
    if !is_valid_name(owner) {
        return Err(Problem::bad_request("owner: use 1 to 64 of the characters a-z A-Z 0-9 . _ -"));
    }
    let body = Json::<Document>::from_request(request, state).await;
    let Json(document) =
        body.map_err(|cause| Problem::unprocessable(cause.status(), without_quoted_value(&cause.body_text())))?;
    plan::plan(state, current_roster(state).await?, document, owner, query.prune).await
}

async fn wait_for_turn(state: &AdminState) -> Result<OwnedSemaphorePermit, Problem> {
    let permit = timeout(MAX_QUEUE_TIME, state.document_permits.clone().acquire_owned()).await;
    permit
        .ok()
        .and_then(Result::ok)
        .ok_or_else(|| Problem::not_ready("this node is busy with another document: try again"))
}

async fn current_roster(state: &AdminState) -> Result<Roster, Problem> {
    let cluster = state.cluster()?;
    cluster.registry().confirm_is_current().await?;
    Ok(conversions::roster_with_limits(cluster))
}
