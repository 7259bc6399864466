//! The route that creates or updates many users, as one entry of the audit trail.

use axum::extract::{FromRequest as _, Request, State};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use futures_util::{StreamExt as _, stream};
use rollcall_api::users::{NamedUser, UserBatch, UserBatchProgress};
use rollcall_util::text::without_quoted_value;
use serde_json::json;
use tokio::sync::watch;

use super::{SetUserQuery, validate_user};
use crate::audit::annotation::{AuditEntryOverride, list_some};
use crate::problem::Problem;
use crate::resources::services::ResourceServices;
use crate::responses::{BadRequest, BodyNotJson, BodyTooLarge, InvalidBody, NodeStarting};
use crate::streaming::{accepts_sse, sse_or_ndjson_response};

pub(crate) const MAX_BODY_BYTES: usize = 32 << 20;
const MAX_USERS: usize = 100_000;
/// How many users are stored concurrently, so that the cluster can commit them together.
const MAX_CONCURRENT_HASHES: usize = 64;
/// The lower concurrency for plain passwords. Hashing one takes a thread and 19 MiB.
const MAX_CONCURRENT_PASSWORDS: usize = 4;

/// Creates or updates many users, as `PUT /api/v1/users/{name}?merge=true` does for one.
///
/// Hashing the passwords can take minutes, so the response has one line of JSON for each user as it is stored. The import
/// stops at the first error, or if the connection closes, and can be repeated. Its first change adds one entry to the audit trail.
#[utoipa::path(
    post, path = "/api/v1/users", tag = "access", request_body = UserBatch,
    responses(
        (status = 200, description = "The progress", content(
            (UserBatchProgress = "application/x-ndjson"), (String = "text/event-stream")
        )),
        BadRequest, BodyNotJson, BodyTooLarge, InvalidBody, NodeStarting,
    )
)]
pub(crate) async fn import_users(
    State(services): State<ResourceServices>,
    request: Request,
) -> Result<impl IntoResponse, Problem> {
    let as_sse = accepts_sse(request.headers());
    // Not through a JSON value, which would take ten times the memory.
    let body = Json::<UserBatch>::from_request(request, &()).await;
    let Json(UserBatch { users }) =
        body.map_err(|cause| Problem::unprocessable(cause.status(), without_quoted_value(&cause.body_text())))?;
    services.cluster.get()?;
    if users.len() > MAX_USERS {
        return Err(Problem::invalid(format!("users: give at most {MAX_USERS}")));
    }
    let description = describe_import(&users);
    let (has_changed, audit) = watch::channel(false);
    let has_passwords = users.iter().any(|named| named.user.password.is_some());
    let save = move |(index, named)| {
        let services = services.clone();
        let has_changed = has_changed.clone();
        async move {
            UserBatchProgress {
                index,
                error: import_user(&services, named, &has_changed).await.err().map(|problem| problem.0),
            }
        }
    };
    let saving = stream::iter(users.into_iter().enumerate()).map(save);
    let lines = saving.buffer_unordered(if has_passwords { MAX_CONCURRENT_PASSWORDS } else { MAX_CONCURRENT_HASHES });
    // Dropping the stream right after an error keeps it from beginning further users.
    let lines = stream::unfold(Some(Box::pin(lines)), |lines| async move {
        let mut lines = lines?;
        let progress = lines.next().await?;
        Some((json!(progress).to_string(), progress.error.is_none().then_some(lines)))
    });
    let audit = Extension(AuditEntryOverride::DescriptionOnChange(description, audit));
    Ok((audit, sse_or_ndjson_response("users", lines.boxed(), as_sse)))
}

async fn import_user(
    services: &ResourceServices,
    named: NamedUser,
    has_changed: &watch::Sender<bool>,
) -> Result<(), Problem> {
    let user = json!(named.user);
    let entry = validate_user(services, &named.username, user, SetUserQuery { merge: true }).await?;
    // Before the write, so that an import is in the audit trail even if the node stops during it.
    if entry.is_change() {
        has_changed.send_replace(true);
    }
    entry.store(services.cluster.get()?).await.map(drop)
}

fn describe_import(users: &[NamedUser]) -> String {
    let superusers: Vec<_> = users.iter().filter(|named| named.user.superuser == Some(true)).collect();
    let superusers = match superusers.len() {
        0 => String::new(),
        _ => format!(" with the superusers {}", list_some(superusers.iter().map(|named| named.username.clone()))),
    };
    let names = list_some(users.iter().map(|named| named.username.clone()));
    format!("begin an import of {} users{superusers}: {names}", users.len())
}
