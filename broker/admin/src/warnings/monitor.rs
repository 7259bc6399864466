//! The background task that samples this node, for the warnings that depend on the recent past.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use metrics_exporter_prometheus::PrometheusHandle;
use rollcall_api::warnings::WarningKind;
use rollcall_cluster::Cluster;
use rollcall_core::listener::transport::tls::TlsIdentity;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::node_query::is_responding;
use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::{NodeRecord, NodeState};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::delayed::delayed_limit_warning;
use super::forgotten_sessions::forgotten_sessions_warning;
use super::group_baseline::GroupBaselines;
use super::history::{SAMPLE_INTERVAL, SAMPLES_PER_MINUTE};
use super::rates::CounterHistory;
use super::sources::{MonitorFindings, WarningSources};
use super::trends::{FreeSpaceHistory, StatusHistory, StatusSample};
use super::unused_prefixes::unused_prefix_warnings;
use super::warning::ClusterWarning;
use super::{NODE_REPORT_QUERY, NodeReport, compare_settings, node, queue_limits, retained_topics};
use crate::document::drift::DriftDetector;
use crate::presence::PresenceQueries;
use crate::resources::services::ResourceServices;

/// Updates `sources.findings` after each sample. Never returns.
pub(crate) async fn run_health_monitor(
    presence: PresenceQueries,
    services: ResourceServices,
    sources: WarningSources,
    recorder: PrometheusHandle,
    cluster: Cluster,
    monitoring: Arc<NodeMonitoring>,
    certificates: Vec<(String, Arc<TlsIdentity>)>,
) {
    let mut counters = CounterHistory::default();
    let mut statuses = StatusHistory::default();
    let mut free_space = FreeSpaceHistory::default();
    let mut baselines = GroupBaselines::default();
    let mut group_warnings = Vec::new();
    let mut forgotten_sessions = None;
    let mut drift = DriftDetector::default();
    let mut settings_differences = Vec::new();
    let mut disk_faults = LastDiskFaults::default();
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for sample_in_minute in (0..SAMPLES_PER_MINUTE).cycle() {
        ticks.tick().await;
        if sample_in_minute == 0 {
            let space = cluster.disk_space();
            free_space.push(space.usage().free_bytes.saturating_sub(space.min_free_bytes()));
            forgotten_sessions = forgotten_sessions_warning(&cluster).await;
            settings_differences = compare_settings_if_leader(&sources, &cluster).await;
            // While the presence history cannot be read, the previous result stays.
            if let Ok(Ok(warnings)) =
                timeout(SAMPLE_INTERVAL, baselines.observe(&cluster, &monitoring, &presence)).await
            {
                group_warnings = warnings;
            }
        }
        statuses.push(StatusSample::take(&cluster).await);
        let mut about_cluster = disk_faults.update(&cluster).await;
        about_cluster.extend(statuses.backlog_warnings());
        about_cluster.extend_from_slice(&group_warnings);
        about_cluster.extend(drift.observe(&services).await.map(|text| ClusterWarning::new(WarningKind::Drift, text)));

        let metrics = recorder.render();
        let mut about_node = counters.observe(&metrics);
        about_node.extend(node::certificate_warnings(&certificates, &metrics));
        about_node.extend(node::open_files_warning());
        about_node.extend(forgotten_sessions.clone());
        about_node.extend(statuses.node_warnings());
        about_node.extend(free_space.filling_warning());
        about_node.extend(queue_limits::queue_limits_warning(&cluster));
        about_node.extend(delayed_limit_warning(&cluster));
        about_node.extend(retained_topics::disallowed_topic_warnings(&cluster));
        about_node.extend(unused_prefix_warnings(&sources, &cluster, &monitoring.accounting.unused_prefixes).await);
        let settings_differences = settings_differences.clone();
        sources.findings.store(Arc::new(MonitorFindings { about_node, about_cluster, settings_differences }));
    }
}

async fn compare_settings_if_leader(sources: &WarningSources, cluster: &Cluster) -> Vec<ClusterWarning> {
    if cluster.status().leader_term().is_none() {
        return Vec::new();
    }
    let reports = NODE_REPORT_QUERY.send_to_all(cluster, async { NodeReport::local(sources) }).await;
    reports.map(|reports| compare_settings(&reports.responses)).unwrap_or_default()
}

/// The disk fault that each unhealthy node has last reported. Such a node exits, and can then no longer name the cause.
#[derive(Default)]
struct LastDiskFaults(BTreeMap<NodeId, ClusterWarning>);

impl LastDiskFaults {
    /// Asks the unhealthy nodes for their reports, and returns the faults of those that are down.
    async fn update(&mut self, cluster: &Cluster) -> Vec<ClusterWarning> {
        let mut nodes: Vec<NodeRecord> =
            cluster.roster().nodes().iter().filter(|node| node.id() != cluster.node_id()).cloned().collect();
        nodes.retain(|node| node.state() == NodeState::Down || !cluster.status().is_responsive(node.id()));
        self.0.retain(|id, _| nodes.iter().any(|node| node.id() == *id));
        let requests = nodes.iter().map(|node| NODE_REPORT_QUERY.send_even_if_down::<NodeReport>(cluster, node));
        let reports = join_all(requests).await;
        for (node, report) in nodes.iter().zip(reports) {
            let mut warnings = report.iter().flat_map(NodeReport::known_warnings);
            if let Some(fault) =
                warnings.find(|warning| matches!(warning.about, WarningKind::DiskFailed | WarningKind::DiskStalled))
            {
                let text = format!("the last report of {} was: {}", node.name, fault.text);
                self.0.insert(node.id(), ClusterWarning { text, ..fault });
            }
        }
        let down = nodes.iter().filter(|node| !is_responding(cluster, node));
        down.filter_map(|node| self.0.get(&node.id()).cloned()).collect()
    }
}
