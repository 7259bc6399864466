//! What a node's memory is used for, as the API and the metrics report it.

use std::sync::Arc;

use rollcall_api::stats::NodeMemory;
use rollcall_cluster::Cluster;
use rollcall_core::router::Router;
use rollcall_telemetry::exposition::MetricsText;
use rollcall_telemetry::table;

use crate::deferred::Deferred;

/// The usual memory of a session with one subscription, and of an idle connection without TLS.
const BYTES_PER_SESSION: u64 = 460;
const BYTES_PER_CONNECTION: u64 = 2_300;

/// Returns `None` if the system does not report its memory.
pub(crate) fn measure_node_memory(cluster: &Cluster, router: &Router) -> Option<NodeMemory> {
    let used = cluster.memory().measure()?;
    let session_bytes = cluster.roster().sessions().count() as u64 * BYTES_PER_SESSION;
    let mut rest = used;
    let mut attribute = |estimate: u64| {
        let bytes = estimate.min(rest);
        rest -= bytes;
        bytes
    };
    Some(NodeMemory {
        node: cluster.config().node_name.clone(),
        limit: cluster.memory().max_bytes(),
        used,
        stored_messages: attribute(cluster.shards().message_memory_bytes()),
        route_cache: attribute(router.route_cache_bytes()),
        sessions: attribute(session_bytes + router.connection_count() as u64 * BYTES_PER_CONNECTION),
        client_buffers: attribute(cluster.memory().client_buffer_bytes()),
        other: rest,
    })
}

/// Renders the memory metrics in the Prometheus text format.
pub(crate) fn render_memory_metrics(cluster: &Deferred<Cluster>, router: &Deferred<Arc<Router>>) -> String {
    let (Ok(cluster), Ok(router)) = (cluster.get(), router.get()) else { return String::new() };
    let mut page = MetricsText::default();
    if let Some(memory) = measure_node_memory(cluster, router) {
        let purposes = [
            ("stored_messages", memory.stored_messages),
            ("route_cache", memory.route_cache),
            ("sessions", memory.sessions),
            ("client_buffers", memory.client_buffers),
            ("other", memory.other),
        ];
        page.add_labeled(&table::MEMORY_USED, purposes.map(|(purpose, bytes)| ([purpose], bytes as f64)));
        page.add(&table::MEMORY_LIMIT, memory.limit as f64);
        page.add(&table::MEMORY_PRESSURE, f64::from(cluster.memory().pressure() as u8));
    }
    let state = cluster.state_use();
    page.add(&table::STATE_USED, state.used_bytes as f64);
    page.add(&table::STATE_BUDGET, state.budget_bytes as f64);
    page.into_text()
}
