//! The liveness and readiness probes, and the Prometheus endpoint.

use std::sync::Arc;

use axum::{
    Json,
    extract::State,
    http::{HeaderMap, header},
    response::IntoResponse,
};
use metrics_exporter_prometheus::PrometheusHandle;
use rollcall_cluster::{Cluster, RaftGroupStatus};
use rollcall_core::router::Router;
use rollcall_schema::ids::GroupId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::extract::ApiQuery;
use super::memory::render_memory_metrics;
use super::presence::metrics::render_presence_metrics;
use super::problem::Problem;
use super::responses::BadRequest;
use super::shared_groups::metrics::render_shared_group_metrics;
use super::warnings::render_warning_metrics;
use crate::deferred::Deferred;
use crate::permits::RequestPermits;
use crate::presence::PresenceQueries;
use crate::tenants::metrics::render_tenant_metrics;
use crate::warnings::sources::WarningSources;

/// The body of a successful liveness or readiness probe.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Health)]
pub struct ProbeOkResponse {
    /// Always `ok`.
    status: &'static str,
}

/// Liveness probe: succeeds unless the node has failed.
#[utoipa::path(
    get, path = "/healthz", tag = "health",
    responses(
        (status = 200, description = "The process is running", body = ProbeOkResponse),
        (status = 503, description = "The node has failed, and is about to exit"),
    )
)]
pub(super) async fn healthz(State(cluster): State<Deferred<Cluster>>) -> Result<Json<ProbeOkResponse>, Problem> {
    match cluster.get().ok().and_then(|cluster| cluster.supervisor().failure()) {
        Some(failure) => Err(Problem::not_ready(failure)),
        None => Ok(Json(ProbeOkResponse { status: "ok" })),
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ReadinessQuery {
    /// Also fail while a replica of this node has not caught up, or the node still copies those of the node that it
    /// replaces. Until then, no other node may be stopped.
    replicated: Option<bool>,
}

/// Readiness probe: succeeds if the node has joined the cluster, has caught up and can serve clients.
#[utoipa::path(
    get, path = "/readyz", tag = "health", params(ReadinessQuery),
    responses(
        (status = 200, description = "The node can serve clients", body = ProbeOkResponse),
        BadRequest,
        (status = 503, description = "The node cannot serve clients; `detail` has the reason"),
    )
)]
pub(super) async fn readyz(
    State(cluster): State<Deferred<Cluster>>,
    ApiQuery(query): ApiQuery<ReadinessQuery>,
) -> Result<Json<ProbeOkResponse>, Problem> {
    let cluster = cluster.get()?;
    cluster.lifecycle().readiness().map_err(Problem::not_ready)?;
    if query.replicated == Some(true) {
        if is_replacing_a_node(cluster) || lacks_a_needed_replica(cluster) {
            return Err(Problem::not_ready(
                "this node still copies the replicas of the node that it replaces, or others that the cluster lacks",
            ));
        }
        if let Some((shard, _)) = cluster.status().lagging_replicas().first() {
            return Err(Problem::not_ready(format!("this node's replica of {shard} is catching up")));
        }
    }
    Ok(Json(ProbeOkResponse { status: "ok" }))
}

/// Returns whether the roster has an earlier node of this name. It is removed once all of its replicas have moved.
fn is_replacing_a_node(cluster: &Cluster) -> bool {
    let roster = cluster.roster();
    let Some(me) = roster.nodes().get(cluster.node_id()) else { return false };
    roster.nodes().iter().any(|node| node.name == me.name && node.id != me.id)
}

/// Returns whether a shard has too few voters until this node has copied it. If an empty node comes up late, the one that it
/// replaces has been removed already.
fn lacks_a_needed_replica(cluster: &Cluster) -> bool {
    let node_count = cluster.roster().nodes().iter().filter(|node| !node.leaving).count();
    let needs_every_node = node_count <= cluster.roster().shards().replicas() as usize;
    let lacks_this_node = |group: &RaftGroupStatus| {
        group.group_id != GroupId::ROSTER
            && group.voters.len() < node_count
            && !group.voters.contains(&cluster.node_id())
    };
    needs_every_node && cluster.status().groups().iter().any(lacks_this_node)
}

/// Returns the metrics in the Prometheus text format.
#[utoipa::path(
    get, operation_id = "metrics", path = "/metrics", tag = "health",
    responses((status = 200, description = "The metrics", body = String, content_type = "text/plain"))
)]
pub(super) async fn get_prometheus_metrics(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(presence): State<PresenceQueries>,
    State(sources): State<WarningSources>,
    State(permits): State<RequestPermits>,
    State(recorder): State<PrometheusHandle>,
    headers: HeaderMap,
) -> impl IntoResponse {
    let event_streams = permits.max_event_streams.saturating_sub(permits.event_streams.available_permits());
    let counted = super::metrics::without_removed_sinks(&recorder.render(), cluster.get().ok());
    let current = super::metrics::render_scrape_time_metrics(cluster.get().ok(), event_streams);
    let (presence, shared_groups, tenants) = tokio::join!(
        render_presence_metrics(&cluster, &sources.monitoring, &presence),
        render_shared_group_metrics(&cluster, &headers),
        render_tenant_metrics(&cluster)
    );
    (
        [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
        counted
            + &current
            + &render_memory_metrics(&cluster, &router)
            + &presence
            + &shared_groups
            + &tenants
            + &render_warning_metrics(&sources),
    )
}
