//! Warnings about single clients anywhere in the cluster: those that lose messages, and those that share a client id.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::{Json, extract::State};
use rollcall_core::accounting::SHARED_CLIENT_ID_TAKEOVERS;
use rollcall_core::accounting::drop_cause::DropCause;
use rollcall_core::node_query::NodeQuery;
use rollcall_telemetry::sketch::{Measure, Ranking};
use rollcall_util::text::escape_controls;
use serde::{Deserialize, Serialize};

use super::{ClusterWarning, WarningKind};
use crate::problem::Problem;
use crate::state::AdminState;
use crate::top::is_client;

/// The path at which a node serves its [`NodeClientProblems`] to other nodes.
pub(crate) const NODE_CLIENT_PROBLEMS_PATH: &str = "/client-problems";
/// How long to wait for another node. It is short, because the cluster's status is polled, above all while a node fails.
const CLIENT_PROBLEMS_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of clients that get a warning of each kind.
const MAX_WARNINGS_PER_KIND: usize = 5;
/// The number of clients that each node reports for each kind.
const MAX_CLIENTS_PER_NODE: usize = 50;

/// The clients with the most problems on one node in the last minute.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeClientProblems {
    drops: Ranking,
    /// The latest cause of drops, by client id.
    causes: BTreeMap<String, DropCause>,
    takeovers: Ranking,
}

impl NodeClientProblems {
    fn local(state: &AdminState) -> Result<Self, Problem> {
        let accounting = &state.monitoring()?.accounting;
        let drops = accounting.drops.needing_attention.top(Measure::Events, MAX_CLIENTS_PER_NODE);
        let causes = drops.items.iter().filter_map(|(client_id, _)| {
            let records = accounting.drops.records_of(client_id).into_iter();
            let latest = records.filter(|record| record.cause.needs_attention()).max_by_key(|record| record.last_at_ms);
            Some((client_id.clone(), latest?.cause))
        });
        let causes = causes.collect();
        let takeovers = accounting.takeovers.top(Measure::Events, MAX_CLIENTS_PER_NODE);
        Ok(NodeClientProblems { drops, causes, takeovers })
    }
}

/// Returns the warnings about the clients with the most drops and takeovers in the last minute.
pub(crate) async fn collect_client_warnings(state: &AdminState) -> Result<Vec<ClusterWarning>, Problem> {
    let cluster = state.cluster()?;
    let query = NodeQuery { path_and_query: NODE_CLIENT_PROBLEMS_PATH, timeout: CLIENT_PROBLEMS_TIMEOUT };
    let nodes = query.send_to_all(cluster, async { NodeClientProblems::local(state) }).await?.responses;
    let drops = Ranking::merge(nodes.iter().map(|node| &node.drops));
    let takeovers = Ranking::merge(nodes.iter().map(|node| &node.takeovers));
    let roster = cluster.roster();
    let dropping = drops.items.into_iter().filter(|(client_id, _)| is_client(&roster, client_id));
    let dropping = dropping.take(MAX_WARNINGS_PER_KIND).map(|(client_id, count)| {
        let cause = nodes.iter().find_map(|node| node.causes.get(&client_id).copied());
        dropping_warning(client_id, count, cause)
    });
    let shared = takeovers.items.into_iter().filter(|(_, count)| *count >= SHARED_CLIENT_ID_TAKEOVERS);
    let shared = shared.take(MAX_WARNINGS_PER_KIND).map(|(client_id, count)| shared_id_warning(client_id, count));
    Ok(dropping.chain(shared).collect())
}

fn dropping_warning(client_id: String, count: u64, cause: Option<DropCause>) -> ClusterWarning {
    let messages = if count == 1 { "message" } else { "messages" };
    let mut text = format!("the client \"{}\" lost {count} {messages} in the last minute", escape_controls(&client_id));
    if let Some(cause) = cause {
        text += &format!(". {}", cause.description().trim_end_matches('.'));
    }
    if let Some(setting) = cause.and_then(DropCause::setting) {
        text += &format!(". Setting: {setting}");
    }
    let runbook = Some("/docs/runbooks#rollcallmessagesdropped");
    ClusterWarning { about: WarningKind::ClientDropping, since: None, text, runbook, clientid: Some(client_id) }
}

fn shared_id_warning(client_id: String, count: u64) -> ClusterWarning {
    let text = format!(
        "the client id \"{}\" was taken over {count} times in the last minute. Several clients probably share it, and \
         disconnect each other: give each its own",
        escape_controls(&client_id)
    );
    let runbook = Some("/docs/runbooks#shared-client-ids");
    ClusterWarning { about: WarningKind::ClientIdShared, since: None, text, runbook, clientid: Some(client_id) }
}

/// Serves [`NODE_CLIENT_PROBLEMS_PATH`].
pub(crate) async fn get_node_client_problems(
    State(state): State<AdminState>,
) -> Result<Json<NodeClientProblems>, Problem> {
    NodeClientProblems::local(&state).map(Json)
}
