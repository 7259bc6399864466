//! Routes that rank the clients and topics of the whole cluster by their traffic.
//!
//! Each node counts what passes through it. The responding node asks all of them for their largest values, and adds
//! these up.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use rollcall_api::stats::{ClientMeasure, TopClient, TopClients, TopTopic, TopTopics, TopicMeasure};
use rollcall_cluster::Cluster;
use rollcall_config::parse_duration;
use rollcall_core::accounting::drops::NO_CLIENT;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::node_query::NodeQuery;
use rollcall_core::router::Router;
use rollcall_proto::client_id::ClientId;
use rollcall_state::roster::Roster;
use rollcall_telemetry::sketch::{Measure, Ranking, TopSketch};
use rollcall_util::blocking::spawn_blocking;
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use crate::cluster::nodes::node_name;
use crate::deferred::Deferred;
use crate::extract::ApiQuery;
use crate::paging::{MAX_PAGE_SIZE, page_size_or_default};
use crate::problem::Problem;
use crate::responses::{BadRequest, NodeStarting};

/// The path at which a node serves its own ranking of clients to other nodes.
pub(super) const NODE_TOP_CLIENTS_PATH: &str = "/top/clients";
/// The path at which a node serves its own ranking of topics to other nodes.
pub(super) const NODE_TOP_TOPICS_PATH: &str = "/top/topics";
/// How long to wait for another node, which may have to scan all its queues.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_LIMIT: usize = 10;
/// Each node reports this many items more than were requested, because an item that is spread over several nodes may
/// rank lower on each than in the cluster.
const EXTRA_ITEMS_PER_NODE: usize = 200;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TopClientsQuery {
    /// What to rank by, `messages_in` by default. `takeovers` finds clients that share a client id.
    #[param(inline)]
    by: Option<ClientMeasure>,
    /// The number of clients: 1 to 1000, 10 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// Rank by this much of the past, such as `1h` or `30d`, instead of by the last minute. A node keeps the ten largest values of
    /// each minute, hour and day until it restarts.
    span: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TopTopicsQuery {
    /// What to rank by, `messages` by default.
    #[param(inline)]
    by: Option<TopicMeasure>,
    /// The number of topics: 1 to 1000, 10 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// Rank by this much of the past, such as `1h` or `30d`, instead of by the last minute. A node keeps the ten largest values of
    /// each minute, hour and day until it restarts.
    span: Option<String>,
}

/// Lists the clients with the most messages, bytes, drops, takeovers or unmatched messages in the last minute, or the longest queues.
///
/// It covers all nodes, and clients that have disconnected. Values are exact while a node has up to a few hundred
/// active clients. With more, each may be too low by a few dozen messages, and the least active clients are left out.
#[utoipa::path(
    get, operation_id = "top_clients", path = "/api/v1/top/clients", tag = "sessions", params(TopClientsQuery),
    responses(
        (status = 200, description = "The clients, largest value first", body = TopClients),
        BadRequest, NodeStarting,
    )
)]
pub(super) async fn list_top_clients(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    ApiQuery(query): ApiQuery<TopClientsQuery>,
) -> Result<Json<TopClients>, Problem> {
    let by = query.by.unwrap_or_default();
    let limit = limit_or_default(query.limit)?;
    let span = parse_span(query.span.as_deref())?;
    let cluster = cluster.get()?;
    let path = node_path(NODE_TOP_CLIENTS_PATH, by, limit, span);
    let query = NodeQuery { path_and_query: &path, timeout: NODE_TIMEOUT };
    let nodes =
        query.send_to_all(cluster, rank_local_clients(router.get()?, monitoring.get()?, by, limit, span)).await?;
    let Ranking { items, total } = Ranking::merge(&nodes.responses);
    let roster = cluster.roster();
    let clients = items.into_iter().filter(|(client_id, _)| is_client(&roster, client_id));
    let items = clients.take(limit).map(|(clientid, value)| {
        let owner = roster.sessions().get(ClientId::from_validated(&clientid)).and_then(|session| session.owner);
        TopClient { clientid, value, node: owner.map(|owner| node_name(&roster, owner.node)) }
    });
    Ok(Json(TopClients {
        by: by.into(),
        items: items.collect(),
        next: None,
        total,
        missing_nodes: nodes.missing_nodes,
    }))
}

/// Lists the topics with the most published messages or payload bytes in the last minute.
///
/// It covers all nodes. Values are exact while a node has up to a few hundred active topics. With more, each may be too
/// low by a few dozen messages, and the least active topics are left out.
#[utoipa::path(
    get, operation_id = "top_topics", path = "/api/v1/top/topics", tag = "messages", params(TopTopicsQuery),
    responses(
        (status = 200, description = "The topics, largest value first", body = TopTopics),
        BadRequest, NodeStarting,
    )
)]
pub(super) async fn list_top_topics(
    State(cluster): State<Deferred<Cluster>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    ApiQuery(query): ApiQuery<TopTopicsQuery>,
) -> Result<Json<TopTopics>, Problem> {
    let by = query.by.unwrap_or_default();
    let limit = limit_or_default(query.limit)?;
    let span = parse_span(query.span.as_deref())?;
    let path = node_path(NODE_TOP_TOPICS_PATH, by, limit, span);
    let query = NodeQuery { path_and_query: &path, timeout: NODE_TIMEOUT };
    let nodes = query
        .send_to_all(cluster.get()?, async { Ok::<_, Problem>(rank_local_topics(monitoring.get()?, by, limit, span)) })
        .await?;
    let Ranking { items, total } = Ranking::merge(&nodes.responses);
    let items = items.into_iter().take(limit).map(|(topic, value)| TopTopic { topic, value }).collect();
    Ok(Json(TopTopics { by: by.into(), items, next: None, total, missing_nodes: nodes.missing_nodes }))
}

/// Serves [`NODE_TOP_CLIENTS_PATH`].
pub(super) async fn get_node_top_clients(
    State(router): State<Deferred<Arc<Router>>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    ApiQuery(query): ApiQuery<TopClientsQuery>,
) -> Result<Json<Ranking>, Problem> {
    rank_local_clients(
        router.get()?,
        monitoring.get()?,
        query.by.unwrap_or_default(),
        limit_or_default(query.limit)?,
        parse_span(query.span.as_deref())?,
    )
    .await
    .map(Json)
}

/// Serves [`NODE_TOP_TOPICS_PATH`].
pub(super) async fn get_node_top_topics(
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    ApiQuery(query): ApiQuery<TopTopicsQuery>,
) -> Result<Json<Ranking>, Problem> {
    Ok(Json(rank_local_topics(
        monitoring.get()?,
        query.by.unwrap_or_default(),
        limit_or_default(query.limit)?,
        parse_span(query.span.as_deref())?,
    )))
}

/// Returns this node's part of a ranking of `limit` clients.
pub(super) async fn rank_local_clients(
    router: &Arc<Router>,
    monitoring: &NodeMonitoring,
    by: ClientMeasure,
    limit: usize,
    span: Option<Duration>,
) -> Result<Ranking, Problem> {
    let accounting = &monitoring.accounting;
    let limit = limit + EXTRA_ITEMS_PER_NODE;
    Ok(match by {
        ClientMeasure::MessagesIn => rank(&accounting.received, Measure::Events, limit, span),
        ClientMeasure::MessagesOut => rank(&accounting.sent, Measure::Events, limit, span),
        ClientMeasure::BytesIn => rank(&accounting.received, Measure::Bytes, limit, span),
        ClientMeasure::BytesOut => rank(&accounting.sent, Measure::Bytes, limit, span),
        ClientMeasure::Dropped => rank(&accounting.drops.all, Measure::Events, limit, span),
        ClientMeasure::Takeovers => rank(&accounting.takeovers, Measure::Events, limit, span),
        ClientMeasure::Unmatched => rank(&accounting.unmatched, Measure::Events, limit, span),
        ClientMeasure::Queued => {
            let router = router.clone();
            let scan = spawn_blocking(move || router.largest_backlogs(limit));
            scan.await.map_err(|cause| Problem::internal(format!("the queues cannot be scanned: {cause}")))?
        }
    })
}

/// Returns this node's part of a ranking of `limit` topics.
fn rank_local_topics(monitoring: &NodeMonitoring, by: TopicMeasure, limit: usize, span: Option<Duration>) -> Ranking {
    let measure = match by {
        TopicMeasure::Messages => Measure::Events,
        TopicMeasure::Bytes => Measure::Bytes,
    };
    rank(&monitoring.accounting.topics, measure, limit + EXTRA_ITEMS_PER_NODE, span)
}

fn rank(sketch: &TopSketch, measure: Measure, limit: usize, span: Option<Duration>) -> Ranking {
    span.map_or_else(|| sketch.top(measure, limit), |span| sketch.top_within(span, measure, limit))
}

fn parse_span(text: Option<&str>) -> Result<Option<Duration>, Problem> {
    let invalid =
        |text| Problem::bad_request(format!("span={text}: a whole number and a unit, such as 15m, 6h or 30d"));
    text.map(|text| parse_duration(text).ok_or_else(|| invalid(text))).transpose()
}

/// Returns whether a ranked client id is that of a client, as opposed to a sink or the broker itself.
pub(super) fn is_client(roster: &Roster, client_id: &str) -> bool {
    client_id != NO_CLIENT
        && roster.sessions().get(ClientId::from_validated(client_id)).is_none_or(|session| !session.is_internal())
}

fn limit_or_default(limit: Option<usize>) -> Result<usize, Problem> {
    page_size_or_default(limit.or(Some(DEFAULT_LIMIT)), MAX_PAGE_SIZE)
}

/// Returns the request for another node's part of a ranking.
fn node_path(path: &str, by: impl Serialize, limit: usize, span: Option<Duration>) -> String {
    let by = serde_json::to_value(by).unwrap_or_default();
    let span = span.map(|span| format!("&span={}s", span.as_secs())).unwrap_or_default();
    format!("{path}?by={}&limit={limit}{span}", by.as_str().unwrap_or_default())
}
