//! The route for the cluster's totals: sessions, subscriptions, stored messages, rates and drops.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::{Extension, Json};
use rollcall_api::stats::{ClientMeasure, ClusterTotals, NodeMemory};
use rollcall_cluster::Cluster;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::node_query::NodeQuery;
use rollcall_core::router::Router;
use rollcall_core::system_topics::cluster_stats::{SessionCounts, count_sessions};
use rollcall_telemetry::activity::TrafficRates;
use rollcall_util::blocking::spawn_blocking;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::deferred::Deferred;
use crate::memory::measure_node_memory;
use crate::problem::Problem;
use crate::responses::NodeStarting;
use crate::top::{NODE_TIMEOUT, rank_local_clients};

/// The path at which a node serves its [`NodeTotals`] to other nodes.
pub(super) const NODE_TOTALS_PATH: &str = "/totals";
/// Above this many sessions, the totals are reused for [`CACHE_TTL`], because computing them reads every session.
const MAX_SESSIONS_WITHOUT_CACHE: usize = 100_000;
const CACHE_TTL: Duration = Duration::from_secs(10);

/// One node's share of the [`ClusterTotals`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeTotals {
    retained: u64,
    queued: u64,
    dropped_last_minute: u64,
    messages_in_per_second: f64,
    messages_out_per_second: f64,
    bytes_in_per_second: f64,
    bytes_out_per_second: f64,
    memory: Option<NodeMemory>,
}

/// The latest totals of a large cluster, and when they were computed.
#[derive(Clone, Default)]
pub(super) struct TotalsCache(Arc<Mutex<Option<(Instant, ClusterTotals)>>>);

impl NodeTotals {
    async fn local(cluster: &Cluster, router: &Arc<Router>, monitoring: &NodeMonitoring) -> Result<Self, Problem> {
        let TrafficRates { messages_received, messages_sent, bytes_received, bytes_sent } =
            monitoring.history.current_rates();
        Ok(NodeTotals {
            retained: cluster.status().shard_totals().retained as u64,
            queued: rank_local_clients(router, monitoring, ClientMeasure::Queued, 0, None).await?.total,
            dropped_last_minute: rank_local_clients(router, monitoring, ClientMeasure::Dropped, 0, None).await?.total,
            messages_in_per_second: messages_received,
            messages_out_per_second: messages_sent,
            bytes_in_per_second: bytes_received,
            bytes_out_per_second: bytes_sent,
            memory: measure_node_memory(cluster, router),
        })
    }
}

async fn collect_totals(
    cluster: &Cluster,
    router: &Arc<Router>,
    monitoring: &NodeMonitoring,
) -> Result<ClusterTotals, Problem> {
    // Cloning the roster is cheap because the copy shares its pages, so the lock is held only briefly.
    let roster = cluster.roster().clone();
    let counting = spawn_blocking(move || count_sessions(&roster));
    let query = NodeQuery { path_and_query: NODE_TOTALS_PATH, timeout: NODE_TIMEOUT };
    let nodes = query.send_to_all(cluster, NodeTotals::local(cluster, router, monitoring)).await?;
    let sessions =
        counting.await.map_err(|cause| Problem::internal(format!("the sessions cannot be counted: {cause}")))?;
    let session_sum = |field: fn(&SessionCounts) -> u64| sessions.values().map(field).sum();
    let sum = |field: fn(&NodeTotals) -> u64| nodes.responses.iter().map(field).sum();
    let rate = |field: fn(&NodeTotals) -> f64| round_to_tenths(nodes.responses.iter().map(field).sum());
    let mut memory: Vec<_> = nodes.responses.iter().filter_map(|node| node.memory.clone()).collect();
    memory.sort_by(|a, b| a.node.cmp(&b.node));
    Ok(ClusterTotals {
        online: session_sum(|counts| counts.online),
        offline: session_sum(|counts| counts.total - counts.online),
        subscriptions: session_sum(|counts| counts.subscriptions),
        retained: sum(|node| node.retained),
        queued: sum(|node| node.queued),
        messages_in_per_second: rate(|node| node.messages_in_per_second),
        messages_out_per_second: rate(|node| node.messages_out_per_second),
        bytes_in_per_second: rate(|node| node.bytes_in_per_second),
        bytes_out_per_second: rate(|node| node.bytes_out_per_second),
        dropped_last_minute: sum(|node| node.dropped_last_minute),
        memory,
        missing_nodes: nodes.missing_nodes,
        stale: !cluster.status().has_current_roster(),
    })
}

fn round_to_tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Returns the totals of the whole cluster: sessions, subscriptions, stored messages, rates and drops.
///
/// With more than 100,000 sessions, they may be 10 seconds old.
#[utoipa::path(
    get, operation_id = "stats", path = "/api/v1/stats", tag = "cluster",
    responses(
        (status = 200, description = "The totals", body = ClusterTotals),
        NodeStarting,
    )
)]
pub(super) async fn get_cluster_totals(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    Extension(cache): Extension<TotalsCache>,
) -> Result<Json<ClusterTotals>, Problem> {
    let cluster = cluster.get()?;
    let session_count = cluster.roster().sessions().count();
    if session_count <= MAX_SESSIONS_WITHOUT_CACHE {
        return collect_totals(cluster, router.get()?, monitoring.get()?).await.map(Json);
    }
    // The lock is held while collecting, so that concurrent requests share one scan.
    let mut cached = cache.0.lock().await;
    if let Some((_, totals)) = cached.as_ref().filter(|(computed_at, _)| computed_at.elapsed() < CACHE_TTL) {
        return Ok(Json(totals.clone()));
    }
    let totals = collect_totals(cluster, router.get()?, monitoring.get()?).await?;
    *cached = Some((Instant::now(), totals.clone()));
    Ok(Json(totals))
}

/// Serves [`NODE_TOTALS_PATH`].
pub(super) async fn get_node_totals(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
) -> Result<Json<NodeTotals>, Problem> {
    NodeTotals::local(cluster.get()?, router.get()?, monitoring.get()?).await.map(Json)
}
