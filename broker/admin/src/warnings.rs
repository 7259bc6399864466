//! Detects problems that need an operator's attention, for `GET /api/v1/cluster` and `rollcall_health_warnings`.
//!
//! Most are read from the replicated state when they are requested. Each node adds a [`NodeReport`] with those that only
//! it can see. Conditions that depend on the recent past come from the node's [`monitor`].

#[cfg(test)]
mod alert_tests;
mod clients;
mod delayed;
mod forgotten_sessions;
mod group_baseline;
mod history;
mod links;
mod membership;
pub(crate) mod monitor;
pub(crate) mod node;
mod presence;
mod queue_limits;
mod rates;
mod retained_topics;
mod settings;
mod sinks;
pub(crate) mod sources;
mod trends;
mod unused_prefixes;
pub(crate) mod warning;

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use rollcall_access::files;
use rollcall_api::warnings::WarningKind;
use rollcall_core::node_query::{NodeQuery, is_responding};
use rollcall_sinks::sinks_file;
use rollcall_state::roster::Roster;
use rollcall_telemetry::exposition::MetricsText;
use rollcall_telemetry::table;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::problem::Problem;
use crate::registry::policy_warnings::unbound_client_id_warnings;

use clients::NodeClientProblems;
use settings::NodeSettings;
use sources::WarningSources;
use warning::{ClusterWarning, MAX_WARNINGS_PER_KIND, is_near_limit};

/// The path at which a node serves its [`NodeReport`] to other nodes.
pub(crate) const NODE_REPORT_PATH: &str = "/client-problems";
/// The timeout is short, because the cluster's status is polled, above all while a node fails.
const NODE_REPORT_QUERY: NodeQuery<'static> =
    NodeQuery { path_and_query: NODE_REPORT_PATH, timeout: Duration::from_millis(500) };
/// The problems that only one node can see.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    node: String,
    /// Each is parsed separately, because a later version may know more kinds.
    warnings: Vec<Value>,
    /// Why a certificate keeps this node from calling others, by their names. Only leaders call a node that is down.
    rejected_nodes: BTreeMap<String, String>,
    settings: Option<NodeSettings>,
    /// Whether the node knows of a message below `$queue/`.
    has_queue_publisher: bool,
    #[serde(flatten)]
    clients: NodeClientProblems,
}

impl NodeReport {
    fn local(sources: &WarningSources) -> Result<Self, Problem> {
        let cluster = sources.cluster.get()?;
        let warnings = node::collect_node_warnings(sources, cluster);
        Ok(NodeReport {
            node: cluster.config().node_name.clone(),
            warnings: warnings.iter().map(|warning| serde_json::json!(warning)).collect(),
            rejected_nodes: cluster.status().rejected_nodes(),
            settings: NodeSettings::local(&sources.reloader),
            has_queue_publisher: sources.monitoring.get()?.accounting.unused_prefixes.has_queue_publisher(),
            clients: NodeClientProblems::local(sources.monitoring.get()?),
        })
    }

    fn known_warnings(&self) -> impl Iterator<Item = ClusterWarning> {
        self.warnings.iter().filter_map(|warning| ClusterWarning::deserialize(warning).ok())
    }
}

/// Serves [`NODE_REPORT_PATH`].
pub(crate) async fn get_node_report(State(sources): State<WarningSources>) -> Result<Json<NodeReport>, Problem> {
    NodeReport::local(&sources).map(Json)
}

/// The warnings of the whole cluster.
pub(crate) struct CollectedWarnings {
    /// The most severe first.
    pub warnings: Vec<ClusterWarning>,
    /// The running nodes whose own warnings are missing.
    pub missing_nodes: Vec<String>,
}

/// Asks the other nodes for their reports, and returns all current warnings.
pub(crate) async fn collect_warnings(sources: &WarningSources) -> Result<CollectedWarnings, Problem> {
    let cluster = sources.cluster.get()?;
    let reports = NODE_REPORT_QUERY.send_to_all(cluster, async { NodeReport::local(sources) }).await?.responses;
    let roster = cluster.roster().clone();
    let expected = roster.nodes().iter().filter(|node| is_responding(cluster, node)).map(|node| node.name.clone());
    let missing_nodes = expected.filter(|name| reports.iter().all(|report| report.node != *name)).collect();
    Ok(CollectedWarnings { warnings: evaluate_conditions(sources, &reports)?, missing_nodes })
}

/// Renders the number of warnings of each kind in the Prometheus text format. It asks no other node, because Prometheus
/// scrapes them all.
pub(crate) fn render_warning_metrics(sources: &WarningSources) -> String {
    let Ok(warnings) = NodeReport::local(sources).and_then(|report| evaluate_conditions(sources, &[report])) else {
        return String::new();
    };
    let findings = sources.findings.load();
    let count = |kind: WarningKind| {
        warnings.iter().chain(&findings.settings_differences).filter(|warning| warning.about == kind).count() as f64
    };
    let mut page = MetricsText::default();
    page.add_labeled(&table::HEALTH_WARNINGS, WarningKind::ALL.iter().map(|kind| ([kind.as_str()], count(*kind))));
    page.into_text()
}

/// Returns the warnings about the cluster as a whole and those in `reports`, the most severe first.
fn evaluate_conditions(sources: &WarningSources, reports: &[NodeReport]) -> Result<Vec<ClusterWarning>, Problem> {
    let cluster = sources.cluster.get()?;
    let roster = cluster.roster().clone();
    let rejected = reports.iter().flat_map(|report| report.rejected_nodes.clone()).collect();
    let mut warnings = membership::collect_membership_warnings(cluster, &roster, &rejected);
    warnings.extend(merge_node_warnings(reports));
    warnings.extend_from_slice(&sources.findings.load().about_cluster);
    warnings.extend(sinks::collect_sink_warnings(cluster, &roster));
    warnings.extend(presence::collect_presence_warnings(cluster, &roster));
    warnings.extend(clients::collect_client_warnings(&roster, reports, sources.access.names_clients_after_users()));
    warnings.extend(connection_limit_warning(&roster));
    let of_kind = |about| move |text: String| ClusterWarning::new(about, text);
    warnings.extend(compare_settings(reports));
    warnings.extend(sinks_file::copies_warnings(&roster).into_iter().map(of_kind(WarningKind::Drift)));
    warnings.extend(files::file_warnings(&roster).into_iter().map(of_kind(WarningKind::AccessFile)));
    warnings.extend(
        unbound_client_id_warnings(&sources.access)
            .into_iter()
            .take(MAX_WARNINGS_PER_KIND)
            .map(of_kind(WarningKind::ClientIdUnbound)),
    );
    warnings.sort_by_key(|warning| warning.about);
    Ok(warnings)
}

fn compare_settings(reports: &[NodeReport]) -> Vec<ClusterWarning> {
    let by_node = reports.iter().filter_map(|report| Some((report.node.as_str(), report.settings.as_ref()?)));
    settings::difference_warnings(&by_node.collect())
}

/// Returns each distinct warning in `reports` once, with the names of its nodes at the start of its text.
fn merge_node_warnings(reports: &[NodeReport]) -> impl Iterator<Item = ClusterWarning> {
    let mut by_name: Vec<&NodeReport> = reports.iter().collect();
    by_name.sort_by_key(|report| &report.node);
    let mut merged: Vec<(ClusterWarning, Vec<&str>)> = Vec::new();
    for report in by_name {
        for warning in report.known_warnings() {
            match merged.iter_mut().find(|(known, _)| known.text == warning.text) {
                Some((known, nodes)) => {
                    known.since = known.since.min(warning.since);
                    nodes.push(&report.node);
                }
                None => merged.push((warning, vec![&report.node])),
            }
        }
    }
    merged.into_iter().map(|(warning, nodes)| ClusterWarning {
        text: format!("on {}: {}", nodes.join(", "), warning.text),
        ..warning
    })
}

fn connection_limit_warning(roster: &Roster) -> Option<ClusterWarning> {
    let connections = roster.sessions().connections();
    let limit = roster.limits().max_connections.filter(|limit| is_near_limit(connections, *limit))?;
    let text = format!(
        "the cluster has {connections} of {limit} connections, and refuses new clients at the limit: rollcall ctl limits"
    );
    Some(ClusterWarning::new(WarningKind::ConnectionsNearLimit, text))
}
