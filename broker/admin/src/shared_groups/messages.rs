//! Routes that show a group's queued messages and dead letters, and that retry or delete the dead letters.

use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use rollcall_api::shared_groups::{GroupDeadLetterChange, GroupDeadLetterView, GroupMessageView};
use rollcall_cluster::{Cluster, ClusterError};
use rollcall_schema::ids::LogTime;
use rollcall_schema::node::StoredGroupMessage;
use rollcall_state::message::from_stamped_body;
use rollcall_state::shared_group::{GroupQueue, dead_letter_inbox_id};
use serde::Deserialize;
use utoipa::IntoParams;

use super::{read_queue_depth, select_group};
use crate::auth::role::Role;
use crate::deferred::Deferred;
use crate::extract::{ApiPath, ApiQuery};
use crate::message::message_view;
use crate::paging::{self, List};
use crate::problem::Problem;
use crate::responses::{BadRequest, ClusterUnavailable, NotFound};

/// Selects a group, and a page of its messages or dead letters.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct GroupMessagesQuery {
    /// The group's topic filter, if several groups have this name.
    filter: Option<String>,
    /// The page size: 1 to 1000, 100 by default. A page also ends at about 2 MiB.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
}

/// Selects a group, and the dead letters to act on. By default all of them.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct GroupDeadLettersQuery {
    /// The group's topic filter, if several groups have this name.
    filter: Option<String>,
    /// Only the dead letter with this `seq`.
    seq: Option<u64>,
}

const NO_CHANGE: GroupDeadLetterChange = GroupDeadLetterChange { messages: 0, remaining: Some(0) };

fn group_message_view(stored: StoredGroupMessage, role: Role) -> Result<GroupMessageView, Problem> {
    let (message, stamp) = from_stamped_body(stored.message, None).ok_or(ClusterError::MessageUnreadable)?;
    let message = role.may_read_messages().then(|| message_view(&message, message.qos, usize::MAX));
    Ok(GroupMessageView { seq: stored.position, queued_at: stamp.queued_at_ms, message })
}

fn select_queue(cluster: &Cluster, name: &str, filter: Option<&str>) -> Result<Option<Arc<GroupQueue>>, Problem> {
    Ok(select_group(&cluster.roster(), name, filter)?.queue().cloned())
}

/// Reads a page of the inbox that `inbox_of` derives from that of the group's queue.
async fn read_page<T>(
    cluster: &Cluster,
    name: &str,
    query: GroupMessagesQuery,
    inbox_of: fn(&str) -> String,
    to_view: impl Fn(StoredGroupMessage) -> Result<T, Problem>,
) -> Result<Json<List<T>>, Problem> {
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let after = query.cursor.as_deref().map_or(Ok(0), str::parse);
    let after = after.map_err(|_| paging::invalid_cursor())?;
    let Some(queue) = select_queue(cluster, name, query.filter.as_deref())? else {
        return Ok(Json(List { items: Vec::new(), next: None }));
    };
    let page = cluster
        .shared_queues()
        .read_group_messages(queue.shard, inbox_of(&queue.inbox_id), after, limit as u32)
        .await?;
    let next = page.messages.last().filter(|_| page.has_more).map(|last| last.position.to_string());
    Ok(Json(List { items: page.messages.into_iter().map(to_view).collect::<Result<_, _>>()?, next }))
}

/// Lists the messages in a group's queue, oldest first. It includes those that members have yet to acknowledge.
#[utoipa::path(
    get, path = "/api/v1/shared-groups/{name}/messages", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded"), GroupMessagesQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<GroupMessageView>),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub(crate) async fn list_shared_group_messages(
    State(cluster): State<Deferred<Cluster>>,
    Extension(role): Extension<Role>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<GroupMessagesQuery>,
) -> Result<Json<List<GroupMessageView>>, Problem> {
    read_page(cluster.get()?, &name, query, str::to_owned, |stored| group_message_view(stored, role)).await
}

/// Lists the dead letters that a group keeps, oldest first.
#[utoipa::path(
    get, path = "/api/v1/shared-groups/{name}/dead-letters", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded"), GroupMessagesQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<GroupDeadLetterView>),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub(crate) async fn list_shared_group_dead_letters(
    State(cluster): State<Deferred<Cluster>>,
    Extension(role): Extension<Role>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<GroupMessagesQuery>,
) -> Result<Json<List<GroupDeadLetterView>>, Problem> {
    let cluster = cluster.get()?;
    let to_view = |stored: StoredGroupMessage| {
        let note = stored.dead_letter.unwrap_or_default();
        Ok(GroupDeadLetterView {
            stored: group_message_view(stored, role)?,
            reason: note.reason().as_str(),
            delivery_count: note.delivery_count,
            given_up_at: cluster.roster().wall_time_ms_at(LogTime(note.stored_at_ms)),
        })
    };
    read_page(cluster, &name, query, dead_letter_inbox_id, to_view).await
}

/// Queues a group's dead letters again, at the end and with their delivery counts reset. Those that do not fit remain.
#[utoipa::path(
    post, path = "/api/v1/shared-groups/{name}/dead-letters/retry", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded"), GroupDeadLettersQuery),
    responses(
        (status = 200, description = "The dead letters are queued", body = GroupDeadLetterChange),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub(crate) async fn retry_shared_group_dead_letters(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<GroupDeadLettersQuery>,
) -> Result<Json<GroupDeadLetterChange>, Problem> {
    let cluster = cluster.get()?;
    let Some(queue) = select_queue(cluster, &name, query.filter.as_deref())? else { return Ok(Json(NO_CHANGE)) };
    let messages = cluster.shared_queues().retry_dead_letters(&queue, query.seq).await?;
    Ok(describe_change(cluster, &queue, messages).await)
}

/// Deletes all dead letters of a group, or the one with the given `seq`.
#[utoipa::path(
    delete, path = "/api/v1/shared-groups/{name}/dead-letters", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded"), GroupDeadLettersQuery),
    responses(
        (status = 200, description = "The dead letters were deleted", body = GroupDeadLetterChange),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub(crate) async fn discard_shared_group_dead_letters(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<GroupDeadLettersQuery>,
) -> Result<Json<GroupDeadLetterChange>, Problem> {
    let cluster = cluster.get()?;
    let Some(queue) = select_queue(cluster, &name, query.filter.as_deref())? else { return Ok(Json(NO_CHANGE)) };
    let messages = cluster.shared_queues().discard_dead_letters(&queue, query.seq).await?;
    Ok(describe_change(cluster, &queue, messages).await)
}

async fn describe_change(cluster: &Cluster, queue: &Arc<GroupQueue>, messages: u64) -> Json<GroupDeadLetterChange> {
    let remaining = read_queue_depth(cluster, queue).await.map(|depth| depth.dead_letters);
    Json(GroupDeadLetterChange { messages, remaining })
}
