//! Routes that show the messages in a session's queue, and cancel one.
//!
//! A connection reads ahead, and records its progress only now and then. So while there is one, it is asked.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use rollcall_api::sessions::{CancelledMessage, SessionMessageView};
use rollcall_cluster::{Cluster, ClusterError};
use rollcall_core::node_query::NodeQuery;
use rollcall_core::router::Router;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::node::{GroupMessagesReply, InboxProgressSummary, StoredGroupMessage};
use rollcall_schema::shard::CancelMessage;
use rollcall_state::message::from_stamped_body;
use rollcall_util::clock::wall_ms;
use rollcall_util::percent;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::parse_client_id;
use crate::auth::role::Role;
use crate::deferred::Deferred;
use crate::extract::{ApiPath, ApiQuery};
use crate::message::message_view;
use crate::paging::{self, LimitAndCursorQuery, List};
use crate::problem::Problem;
use crate::responses::{BadRequest, ClusterUnavailable, NotFound};

/// The path at which a node passes the [`ConnectionQuery`] of another node to its connection.
pub(crate) const NODE_INBOX_PATH: &str = "/inbox";
/// How long to wait for a connection, besides the commit of a cancellation.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Names a message. Positions start again with each incarnation of a session.
#[derive(Clone, Copy)]
struct MessageId {
    incarnation: u64,
    position: u64,
}

impl MessageId {
    fn parse(text: &str) -> Option<Self> {
        let (incarnation, position) = text.split_once('-')?;
        Some(MessageId { incarnation: incarnation.parse().ok()?, position: position.parse().ok()? })
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct ConnectionQuery {
    clientid: String,
    epoch: u64,
    /// The position of the message to cancel.
    cancel: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ConnectionReply {
    sent_up_to: u64,
    is_cancelled: bool,
}

impl ConnectionQuery {
    /// Returns `None` if the connection has ended or does not respond.
    async fn send(self, cluster: &Cluster, router: &Arc<Router>) -> Option<ConnectionReply> {
        let owner = cluster.roster().sessions().get(ClientId::from_validated(&self.clientid))?.owner?;
        if owner.node == cluster.node_id() {
            return self.send_locally(router).await;
        }
        let node = cluster.roster().nodes().get(owner.node)?.clone();
        let cancel = self.cancel.map(|position| format!("&cancel={position}")).unwrap_or_default();
        let path =
            format!("{NODE_INBOX_PATH}?clientid={}&epoch={}{cancel}", percent::encode(&self.clientid), self.epoch);
        let timeout = CONNECTION_TIMEOUT + self.cancel.map_or(Duration::ZERO, |_| cluster.config().claim_timeout);
        NodeQuery { path_and_query: &path, timeout }.send_to(cluster, &node).await?
    }

    async fn send_locally(self, router: &Router) -> Option<ConnectionReply> {
        let reply = router.query_inbox(ClientId::from_validated(&self.clientid), Epoch(self.epoch), self.cancel)?;
        let reply = timeout(CONNECTION_TIMEOUT, reply).await.ok()?.ok()?;
        let is_cancelled = match reply.cancellation {
            Some(cancellation) => cancellation.await.ok()?,
            None => false,
        };
        Some(ConnectionReply { sent_up_to: reply.sent_up_to, is_cancelled })
    }
}

/// Serves [`NODE_INBOX_PATH`].
pub(crate) async fn query_local_connection(
    State(router): State<Deferred<Arc<Router>>>,
    ApiQuery(query): ApiQuery<ConnectionQuery>,
) -> Json<Option<ConnectionReply>> {
    let Ok(router) = router.get() else { return Json(None) };
    Json(query.send_locally(router).await)
}

/// Reads a page of a session's queue. It is empty if `after` belongs to another session.
async fn read_queue(
    cluster: &Cluster,
    client_id: &str,
    after: Option<MessageId>,
    limit: usize,
) -> Result<GroupMessagesReply, Problem> {
    cluster.registry().confirm_is_current().await?;
    let incarnation = cluster
        .roster()
        .sessions()
        .get(parse_client_id(client_id)?)
        .filter(|session| !session.is_internal())
        .map(|session| session.incarnation.0);
    let incarnation =
        incarnation.ok_or_else(|| Problem::not_found(format!("the client {client_id:?} has no session")))?;
    let after = after.unwrap_or(MessageId { incarnation, position: 0 });
    let page = cluster
        .shared_queues()
        .read_group_messages(cluster.shard_of(client_id), client_id.to_owned(), after.position, limit as u32)
        .await?;
    if page.inbox.is_none() && !page.messages.is_empty() {
        return Err(Problem::unavailable("the session has just ended"));
    }
    let is_current =
        after.incarnation == incarnation && page.inbox.is_some_and(|inbox| inbox.incarnation == incarnation);
    Ok(if is_current { page } else { GroupMessagesReply::default() })
}

fn session_message_view(
    cluster: &Cluster,
    stored: StoredGroupMessage,
    inbox: InboxProgressSummary,
    role: Role,
) -> Result<SessionMessageView, Problem> {
    let (message, stamp) = from_stamped_body(stored.message, None).ok_or(ClusterError::MessageUnreadable)?;
    let message = Some(&message).filter(|_| role.may_read_messages());
    let qos = QoS::from_bits(stored.qos as u8).unwrap_or(QoS::AtLeastOnce);
    let queued_at = Some(stamp.queued_at_ms).filter(|at| *at > 0);
    let expires_at = Some(LogTime(stored.expires_at_ms)).filter(|at| *at != LogTime::NEVER);
    let is_sent = stored.position <= inbox.sent_up_to;
    Ok(SessionMessageView {
        id: format!("{}-{}", inbox.incarnation, stored.position),
        topic: message.map(|message| message.topic.to_string()),
        from_clientid: message.map(|message| message.publisher.to_string()).filter(|name| !name.is_empty()),
        queued_at,
        age_seconds: queued_at.map(|at| wall_ms().saturating_sub(at) / 1_000),
        expires_at: expires_at.map(|at| cluster.roster().wall_time_ms_at(at)),
        sent: (is_sent || !inbox.in_use).then_some(is_sent),
        message: message.map(|message| message_view(message, qos, usize::MAX)),
    })
}

/// Lists the messages that a persistent session has yet to acknowledge, oldest first. A page ends at about 2 MiB.
#[utoipa::path(
    get, path = "/api/v1/sessions/{clientid}/messages", tag = "sessions",
    params(("clientid" = String, Path, description = "The client id, percent-encoded where necessary"), LimitAndCursorQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<SessionMessageView>),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub(crate) async fn list_session_messages(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    Extension(role): Extension<Role>,
    ApiPath(client_id): ApiPath<String>,
    ApiQuery(query): ApiQuery<LimitAndCursorQuery>,
) -> Result<Json<List<SessionMessageView>>, Problem> {
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let after = query.cursor.map(|cursor| MessageId::parse(&cursor).ok_or_else(paging::invalid_cursor)).transpose()?;
    let page = read_queue(cluster.get()?, &client_id, after, limit).await?;
    let mut inbox = page.inbox.unwrap_or_default();
    let query = ConnectionQuery { clientid: client_id, epoch: inbox.epoch, cancel: None };
    if inbox.in_use
        && !page.messages.is_empty()
        && let Some(reply) = query.send(cluster.get()?, router.get()?).await
    {
        inbox = InboxProgressSummary { sent_up_to: reply.sent_up_to, in_use: false, ..inbox };
    }
    let cluster = cluster.get()?;
    let items = page.messages.into_iter().map(|stored| session_message_view(cluster, stored, inbox, role));
    let items = items.collect::<Result<Vec<_>, _>>()?;
    let next = items.last().filter(|_| page.has_more).map(|last| last.id.clone());
    Ok(Json(List { items, next }))
}

/// Cancels a queued message that has not been sent.
#[utoipa::path(
    delete, path = "/api/v1/sessions/{clientid}/messages/{id}", tag = "sessions",
    params(
        ("clientid" = String, Path, description = "The client id, percent-encoded where necessary"),
        ("id" = String, Path, description = "The `id` in the list of the session's messages"),
    ),
    responses(
        (status = 200, description = "The message is cancelled", body = CancelledMessage),
        (status = 404, description = "The message is not in the queue, or no longer"),
        (status = 409, description = "It is too late, or the upgrade to this version is not finalized"),
        BadRequest, ClusterUnavailable,
    )
)]
pub(crate) async fn cancel_session_message(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    ApiPath((client_id, id)): ApiPath<(String, String)>,
) -> Result<Json<CancelledMessage>, Problem> {
    let not_queued =
        || Problem::not_found(format!("the message {id:?} is not in the queue: it is too late, or the id is wrong"));
    let too_late = || Problem::conflict(format!("it is too late: the message {id} may have been sent"));
    let MessageId { incarnation, position } = MessageId::parse(&id).ok_or_else(not_queued)?;
    let previous = MessageId { incarnation, position: position.saturating_sub(1) };
    let page = read_queue(cluster.get()?, &client_id, Some(previous), 1).await?;
    let queued = page.messages.first().filter(|first| first.position == position);
    let is_queued = queued.is_some();
    let is_retained = queued
        .and_then(|queued| from_stamped_body(queued.message.clone(), None))
        .is_some_and(|(message, _)| message.retain);
    let InboxProgressSummary { epoch, sent_up_to, in_use, .. } =
        page.inbox.filter(|_| is_queued).ok_or_else(not_queued)?;
    if position <= sent_up_to {
        return Err(too_late());
    }

    let cluster = cluster.get()?;
    let is_offline = cluster
        .roster()
        .sessions()
        .get(parse_client_id(&client_id)?)
        .is_some_and(|session| session.owner.is_none() && session.epoch.0 >= epoch);
    let is_cancelled = if is_offline || !in_use {
        cluster.inboxes().cancel(CancelMessage { client_id, incarnation, epoch, position, is_withheld: false }).await?
    } else {
        let reply =
            ConnectionQuery { clientid: client_id, epoch, cancel: Some(position) }.send(cluster, router.get()?).await;
        reply
            .ok_or_else(|| Problem::unavailable("the client's connection has not confirmed it: try again"))?
            .is_cancelled
    };
    is_cancelled
        .then_some(Json(CancelledMessage { may_have_been_sent: (in_use && is_offline) || is_retained }))
        .ok_or_else(too_late)
}
