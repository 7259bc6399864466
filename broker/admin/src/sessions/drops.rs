//! Collects a client's queue, its dropped messages, its last topics and its last denial from all nodes.
//!
//! Messages are dropped wherever the client was connected and in the shard of its inbox, which any node may lead.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use rollcall_api::access::DenialView;
use rollcall_api::sessions::{ClientDropList, SessionDrop, SessionQueueStats};
use rollcall_cluster::Cluster;
use rollcall_core::accounting::denials::Denial;
use rollcall_core::accounting::drop_cause::{DropCause, QueueLimit};
use rollcall_core::accounting::drops::DropRecord;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::node_query::NodeQuery;
use rollcall_core::router::Router;
use rollcall_proto::client_id::ClientId;
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::percent;
use serde::{Deserialize, Serialize};

use super::publishes::PublishSummary;
use crate::auth::role::Role;
use crate::deferred::Deferred;
use crate::extract::{ApiPath, ApiQuery};
use crate::problem::Problem;
use crate::responses::{BadRequest, NodeStarting};

/// The path at which a node serves its [`NodeDrops`] to other nodes.
pub(crate) const NODE_DROPS_PATH: &str = "/drops";
/// How long to wait for another node.
const NODE_DROPS_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn denial_view(Denial { action, topic, decided_by, at_ms, .. }: Denial) -> DenialView {
    DenialView { action: action.into(), topic, decided_by, at: at_ms }
}

/// A client's queue and its dropped messages in the whole cluster.
pub(crate) struct ClientDrops {
    pub queue: Option<SessionQueueStats>,
    /// The messages that wait in the inbox and in the connection.
    pub queued: u64,
    /// The most frequent cause first.
    pub drops: Vec<SessionDrop>,
    pub last_denial: Option<Denial>,
    pub publishes: PublishSummary,
    /// Whether the client is connected with a username that it has not proved.
    pub has_unproven_username: bool,
    pub missing_nodes: Vec<String>,
}

/// What one node knows about a client's dropped messages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeDrops {
    records: Vec<DropRecord>,
    /// The messages that wait in the client's connection, if that is to this node.
    backlog: u64,
    /// The client's inbox, if it has one and the node has a replica of it.
    inbox: Option<InboxSummary>,
    last_denial: Option<Denial>,
    #[serde(default)]
    has_unproven_username: bool,
    #[serde(default)]
    publishes: PublishSummary,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct InboxSummary {
    messages: usize,
    bytes: u64,
    dropped: u64,
    nearest_limit: QueueLimit,
}

#[derive(Debug, Deserialize)]
pub(crate) struct NodeDropsQuery {
    clientid: String,
}

impl NodeDrops {
    fn local(
        cluster: &Cluster,
        router: &Arc<Router>,
        monitoring: &NodeMonitoring,
        client_id: &ClientId,
    ) -> Result<Self, Problem> {
        let inbox = cluster.shards().replica(cluster.shard_of(client_id)).and_then(|replica| {
            replica.shard().inbox(client_id).map(|inbox| InboxSummary {
                messages: inbox.len(),
                bytes: inbox.bytes(),
                dropped: inbox.dropped_count(),
                nearest_limit: QueueLimit::nearest_for(inbox),
            })
        });
        let accounting = &monitoring.accounting;
        let mailbox = router.mailbox_of(client_id);
        Ok(NodeDrops {
            records: accounting.drops.records_of(client_id),
            backlog: mailbox.as_ref().map_or(0, |mailbox| mailbox.backlog()),
            inbox,
            last_denial: accounting.denials.last_of(client_id),
            publishes: PublishSummary::local(accounting, client_id, mailbox.as_deref()),
            has_unproven_username: mailbox.is_some_and(|mailbox| mailbox.has_unproven_username()),
        })
    }
}

impl ClientDrops {
    pub(crate) async fn collect(
        cluster: &Cluster,
        router: &Arc<Router>,
        monitoring: &NodeMonitoring,
        client_id: &ClientId,
    ) -> Result<Self, Problem> {
        // Without `all_causes`, version 0.4.0 leaves some out.
        let path = format!("{NODE_DROPS_PATH}?all_causes=true&clientid={}", percent::encode(client_id));
        let query = NodeQuery { path_and_query: &path, timeout: NODE_DROPS_TIMEOUT };
        let nodes =
            query.send_to_all(cluster, async { NodeDrops::local(cluster, router, monitoring, client_id) }).await?;
        let mut records = Vec::new();
        nodes.responses.iter().flat_map(|node| &node.records).for_each(|record| record.add_to(&mut records));
        let inbox = nodes.responses.iter().find_map(|node| node.inbox);
        if let Some(inbox) = inbox {
            add_unrecorded_inbox_drops(&mut records, inbox);
        }
        records.sort_by_key(|record| Reverse(record.count));
        let backlog: u64 = nodes.responses.iter().map(|node| node.backlog).sum();
        Ok(ClientDrops {
            queue: inbox.map(session_queue_stats),
            queued: backlog + inbox.map_or(0, |inbox| inbox.messages as u64),
            drops: records.into_iter().map(session_drop).collect(),
            publishes: PublishSummary::merge(nodes.responses.iter().map(|node| &node.publishes)),
            has_unproven_username: nodes.responses.iter().any(|node| node.has_unproven_username),
            last_denial: nodes
                .responses
                .into_iter()
                .filter_map(|node| node.last_denial)
                .max_by_key(|denial| denial.at_ms),
            missing_nodes: nodes.missing_nodes,
        })
    }
}

/// Adds the drops that the inbox has counted but no node remembers, for example because the nodes have restarted.
fn add_unrecorded_inbox_drops(records: &mut Vec<DropRecord>, inbox: InboxSummary) {
    let recorded = records.iter().find(|record| matches!(record.cause, DropCause::InboxFull(_)));
    let count = inbox.dropped.saturating_sub(recorded.map_or(0, |record| record.count));
    if count > 0 {
        DropRecord { cause: DropCause::InboxFull(inbox.nearest_limit), count, last_at_ms: None }.add_to(records);
    }
}

fn session_queue_stats(InboxSummary { messages, bytes, dropped, nearest_limit }: InboxSummary) -> SessionQueueStats {
    SessionQueueStats { messages, bytes, dropped, raise: (dropped > 0).then(|| nearest_limit.setting().to_owned()) }
}

fn session_drop(DropRecord { cause, count, last_at_ms }: DropRecord) -> SessionDrop {
    SessionDrop {
        reason: cause.reason().to_owned(),
        count,
        last_at: last_at_ms,
        cause: cause.description().to_owned(),
        setting: cause.setting().map(str::to_owned),
    }
}

/// Returns why a client's messages were dropped, and its last topics, also after its session has ended.
#[utoipa::path(
    get, operation_id = "drops", path = "/api/v1/sessions/{clientid}/drops", tag = "sessions",
    params(("clientid" = String, Path, description = "The client id, percent-encoded where necessary")),
    responses(
        (status = 200, description = "The drops that the nodes remember", body = ClientDropList),
        BadRequest, NodeStarting,
    )
)]
pub(crate) async fn list_client_drops(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    Extension(role): Extension<Role>,
    ApiPath(client_id): ApiPath<String>,
) -> Result<Json<ClientDropList>, Problem> {
    let cluster = cluster.get()?.clone();
    let ClientDrops { drops, publishes, missing_nodes, .. } =
        ClientDrops::collect(&cluster, router.get()?, monitoring.get()?, ClientId::parse(&client_id)?).await?;
    let publishes = spawn_blocking(move || publishes.into_view(&cluster, role)).await.map_err(Problem::internal)?;
    Ok(Json(ClientDropList { drops, publishes, missing_nodes }))
}

/// Serves [`NODE_DROPS_PATH`].
pub(crate) async fn get_node_drops(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    ApiQuery(query): ApiQuery<NodeDropsQuery>,
) -> Result<Json<NodeDrops>, Problem> {
    let client_id = ClientId::parse(&query.clientid)?;
    let drops = NodeDrops::local(cluster.get()?, router.get()?, monitoring.get()?, client_id)?;
    Ok(Json(drops))
}
