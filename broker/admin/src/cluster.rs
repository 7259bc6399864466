//! Routes for the cluster's status and connection limits. The submodules have those for nodes, shards, activity, backups
//! and upgrades.

pub(super) mod activity;
pub(super) mod backup;
pub(super) mod changes;
pub(super) mod diagnostics;
pub(super) mod nodes;
pub(super) mod reload;
pub(super) mod shards;
pub(super) mod upgrade;

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rollcall_api::cluster::{ClusterStatusView, ConnectionLimitsBody, RaftGroupStatusView};
use rollcall_cluster::{Cluster, RaftGroupStatus};
use rollcall_schema::ids::{GroupId, LogIndex, NodeId};
use rollcall_schema::roster::ConnectionLimits;
use rollcall_state::roster::Roster;
use rollcall_util::blocking::spawn_blocking;
use serde::Deserialize;
use utoipa::IntoParams;

use super::extract::{ApiJson, ApiQuery};
use super::problem::Problem;
use super::warnings::{CollectedWarnings, collect_warnings};
use crate::cluster::upgrade::pending_upgrade_view;
use crate::condition::summarize_health;
use crate::deferred::Deferred;
use crate::registry::saving::SaveOutcome;
use crate::responses::{BadRequest, BodyNotJson, ClusterUnavailable, InvalidBody, NodeStarting};
use crate::settings::ApiSettings;
use crate::warnings::sources::WarningSources;

use nodes::node_name;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ClusterStatusQuery {
    /// Whether to compute `state_hash`. By default it is only computed for up to 100,000 sessions.
    hash: Option<bool>,
}

/// Above this many sessions, the cluster status includes hashes of the Raft groups' state only on request. Hashing this
/// many takes a few milliseconds.
const MAX_SESSIONS_FOR_DEFAULT_STATE_HASH: usize = 100_000;

/// Returns the cluster's size, its warnings and the status of its Raft groups.
#[utoipa::path(
    get, operation_id = "cluster", path = "/api/v1/cluster", tag = "cluster", params(ClusterStatusQuery),
    responses(
        (status = 200, description = "The cluster", body = ClusterStatusView),
        BadRequest, NodeStarting,
    )
)]
pub(super) async fn get_cluster_status(
    State(cluster): State<Deferred<Cluster>>,
    State(sources): State<WarningSources>,
    State(settings): State<Arc<ApiSettings>>,
    ApiQuery(query): ApiQuery<ClusterStatusQuery>,
) -> Result<Json<ClusterStatusView>, Problem> {
    let cluster = cluster.get()?;
    // First, because it waits for other nodes, and everything else should be as recent as possible.
    let (collected, mut caught_up) = tokio::join!(collect_warnings(&sources), cluster.status().caught_up_voters());
    let CollectedWarnings { warnings, missing_nodes } = collected?;
    // Cloning the roster is cheap because the copy shares its pages, so the lock is held only briefly.
    let roster = cluster.roster().clone();
    let config = cluster.config();
    let should_hash = query.hash.unwrap_or(roster.sessions().count() <= MAX_SESSIONS_FOR_DEFAULT_STATE_HASH);
    let mut groups = Vec::new();
    for status in cluster.status().groups() {
        let hash = if should_hash { hash_local_raft_group_state(cluster, status.group_id).await? } else { None };
        let caught_up = caught_up.remove(&status.group_id).unwrap_or_default();
        groups.push(raft_group_status_view(&roster, &status, &caught_up, hash));
    }
    Ok(Json(ClusterStatusView {
        name: config.cluster_name.clone(),
        cluster_id: if roster.cluster_id() == 0 { String::new() } else { format!("{:016x}", roster.cluster_id()) },
        node: config.node_name.clone(),
        seq: roster.seq().0,
        time: roster.wall_time_ms_at(roster.time()),
        level: roster.level(),
        upgrade: pending_upgrade_view(cluster),
        sessions: roster.sessions().count(),
        connections: roster.sessions().connections(),
        stale: !cluster.status().has_current_roster(),
        health: summarize_health(cluster.lifecycle().readiness(), &warnings, cluster.status().tolerated_failures()),
        warnings: warnings.into_iter().map(Into::into).collect(),
        missing_nodes,
        grafana_url: settings.grafana_url.as_deref().map(Into::into),
        groups,
    }))
}

/// Builds the JSON status of a Raft group. `state` is a log index and the hash of the group's state at that index.
fn raft_group_status_view(
    roster: &Roster,
    status: &RaftGroupStatus,
    caught_up: &[NodeId],
    state: Option<(LogIndex, String)>,
) -> RaftGroupStatusView {
    let names = |ids: &[NodeId]| ids.iter().map(|id| node_name(roster, *id)).collect();
    RaftGroupStatusView {
        group: status.name(),
        held: status.has_replica,
        leader: status.leader.map(|id| node_name(roster, id)),
        term: status.term,
        last_index: status.last_index.0,
        applied: state.as_ref().map_or(status.applied_index.0, |(index, _)| index.0),
        voters: names(&status.voters),
        caught_up: names(caught_up),
        learners: names(&status.learners),
        state_hash: state.map(|(_, hash)| hash),
    }
}

/// Hashes this node's replica of `group` on a blocking thread. Returns the applied index and the hash, or `None`
/// without a replica.
async fn hash_local_raft_group_state(cluster: &Cluster, group: GroupId) -> Result<Option<(LogIndex, String)>, Problem> {
    let cluster = cluster.clone();
    match spawn_blocking(move || cluster.status().state_hash(group).transpose()).await {
        Ok(Ok(state)) => Ok(state.map(|(index, hash)| (index, format!("{hash:016x}")))),
        Ok(Err(cause)) => Err(Problem::internal(format!("the state cannot be hashed: {cause}"))),
        Err(cause) => Err(Problem::internal(format!("the state cannot be hashed: {cause}"))),
    }
}

/// Returns the limits on the number of MQTT connections, in the cluster and per node.
#[utoipa::path(
    get, operation_id = "limits", path = "/api/v1/limits", tag = "cluster",
    responses(
        (status = 200, description = "The limits", body = ConnectionLimitsBody),
        NodeStarting,
    )
)]
pub(super) async fn get_connection_limits(
    State(cluster): State<Deferred<Cluster>>,
) -> Result<Json<ConnectionLimitsBody>, Problem> {
    let ConnectionLimits { max_connections, max_connections_per_node } = cluster.get()?.roster().limits();
    Ok(Json(ConnectionLimitsBody { max_connections, max_connections_per_node }))
}

/// Replaces the connection limits.
///
/// A limit that is left out of the body becomes unlimited. Existing connections stay open, even if they exceed a new
/// limit.
#[utoipa::path(
    put, operation_id = "set_limits", path = "/api/v1/limits", tag = "cluster", request_body = ConnectionLimitsBody,
    responses(
        (status = 200, description = "The new limits", body = ConnectionLimitsBody),
        BadRequest, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub(super) async fn set_connection_limits(
    State(cluster): State<Deferred<Cluster>>,
    ApiJson(body): ApiJson<ConnectionLimitsBody>,
) -> Result<(SaveOutcome, Json<ConnectionLimitsBody>), Problem> {
    let ConnectionLimitsBody { max_connections, max_connections_per_node } = body;
    let limits = ConnectionLimits { max_connections, max_connections_per_node };
    let cluster = cluster.get()?;
    let outcome = SaveOutcome::of_update(cluster.roster().limits() != limits);
    cluster.registry().set_limits(limits).await?;
    Ok((outcome, Json(body)))
}
