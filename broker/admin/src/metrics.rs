//! Metrics that are read from the node's state at scrape time, instead of being updated as things happen.

use std::collections::BTreeMap;

use rollcall_cluster::{Cluster, NodeFailure, NotReadyReason, RaftGroupStatus};
use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::{NodeRecord, NodeState};
use rollcall_sinks::progress::SinkProgress;
use rollcall_sinks::{SINKS_SECTION, SinkEntry};
use rollcall_telemetry::exposition::MetricsText;
use rollcall_telemetry::{MetricSpec, process, table, traffic};

/// Renders the node and cluster metrics in the Prometheus text format. `cluster` is `None` while the node is starting.
pub fn render_scrape_time_metrics(cluster: Option<&Cluster>, event_streams: usize) -> String {
    let mut page = MetricsText::default();
    page.add_labeled(&table::BUILD_INFO, [([rollcall_config::version()], 1.0)]);
    let readiness = cluster.map(|cluster| cluster.lifecycle().readiness());
    page.add(&table::READY, bool_to_gauge_value(matches!(readiness, Some(Ok(())))));
    page.add(
        &table::DISK_FAILED,
        bool_to_gauge_value(matches!(readiness, Some(Err(NotReadyReason::Failed(NodeFailure::Disk(_)))))),
    );
    page.add(&table::EVENT_FOLLOWERS, event_streams as f64);
    if let Some(cluster) = cluster {
        add_cluster_metrics(&mut page, cluster);
        // An outdated figure would look like a current one.
        if cluster.status().has_current_roster() {
            add_session_and_message_totals(&mut page, cluster);
            add_sink_metrics(&mut page, cluster);
        }
        add_raft_group_metrics(&mut page, cluster);
        add_peer_metrics(&mut page, cluster);
        add_disk_metrics(&mut page, cluster);
    }
    traffic::collect(&mut page);
    process::collect(&mut page);
    page.into_text()
}

/// Leaves the series of sinks that no longer exist out of rendered metrics. The exporter cannot unregister a counter.
pub fn without_removed_sinks(page: &str, cluster: Option<&Cluster>) -> String {
    let exists =
        |sink: &str| cluster.is_some_and(|cluster| cluster.roster().registry().get(SINKS_SECTION, sink).is_some());
    let is_kept = |line: &&str| {
        let label = line.split_once("{sink=\"").and_then(|(_, rest)| rest.split_once('"'));
        label.is_none_or(|(sink, _)| exists(sink))
    };
    page.split_inclusive('\n').filter(is_kept).collect()
}

fn bool_to_gauge_value(set: bool) -> f64 {
    if set { 1.0 } else { 0.0 }
}

fn add_cluster_metrics(page: &mut MetricsText, cluster: &Cluster) {
    let leases = cluster.leases();
    let remaining = [
        (["route"], leases.route_lease_remaining().as_secs_f64()),
        (["node"], leases.node_lease_remaining().as_secs_f64()),
    ];
    page.add_labeled(&table::LEASE_REMAINING, remaining);
    page.add(&table::MAJORITY_SILENCE, leases.time_without_quorum().unwrap_or_default().as_secs_f64());
    let roster = cluster.roster();
    let limits = roster.limits();
    let observed_state = |node: &NodeRecord| {
        let is_silent = node.state() == NodeState::Up && cluster.status().silence_of(node.id()).is_some();
        if is_silent { NodeState::Unspecified } else { node.state() }
    };
    let states: Vec<NodeState> = roster.nodes().iter().map(observed_state).collect();
    drop(roster);
    if let Some(count) = cluster.status().tolerated_failures() {
        page.add(&table::CLUSTER_TOLERATED_FAILURES, count as f64);
    }
    if let Some(limit) = limits.max_connections {
        page.add(&table::CLUSTER_CONNECTIONS_LIMIT, limit as f64);
    }
    let labels = [
        ("up", NodeState::Up),
        ("draining", NodeState::Draining),
        ("stopped", NodeState::Stopped),
        ("down", NodeState::Down),
        ("unknown", NodeState::Unspecified),
    ];
    let counted = labels.map(|(label, state)| ([label], states.iter().filter(|other| **other == state).count() as f64));
    page.add_labeled(&table::CLUSTER_NODES, counted);
    page.add(&table::EVENTS_SEQ, cluster.events().last().0 as f64);
}

fn add_sink_metrics(page: &mut MetricsText, cluster: &Cluster) {
    let last = cluster.events().last();
    let roster = cluster.roster().clone();
    let sinks: Vec<_> = SinkProgress::read_all(&roster, last.0).collect();
    let mut add_gauge = |metric: &MetricSpec, value: fn(&SinkProgress, &SinkEntry) -> f64| {
        page.add_labeled(metric, sinks.iter().map(|(name, progress, entry)| ([*name], value(progress, entry))));
    };
    add_gauge(&table::SINK_LAG, |progress, _| progress.lag as f64);
    add_gauge(&table::SINK_LAG_SECONDS, |progress, _| progress.lag_seconds as f64);
    add_gauge(&table::SINK_QUEUE, |progress, _| progress.used_fraction);
    add_gauge(&table::SINK_WAITING, |progress, _| progress.waiting as f64);
    add_gauge(&table::SINK_DEAD, |progress, _| progress.dead_letters as f64);
    add_gauge(&table::SINK_FAILING, |progress, _| f64::from(progress.position.failing_since.is_some()));
    add_gauge(&table::SINK_PAUSED, |_, entry| f64::from(!entry.is_active()));
    add_gauge(&table::SINK_MISSED, |progress, _| progress.position.missed as f64);
}

fn add_raft_group_metrics(page: &mut MetricsText, cluster: &Cluster) {
    let groups: Vec<(String, RaftGroupStatus)> = cluster
        .status()
        .groups()
        .into_iter()
        .filter(|group| group.has_replica)
        .map(|group| (group.name(), group))
        .collect();
    let mut add_gauge = |metric: &MetricSpec, value: &dyn Fn(&RaftGroupStatus) -> f64| {
        page.add_labeled(metric, groups.iter().map(|(name, group)| ([name.as_str()], value(group))));
    };
    add_gauge(&table::RAFT_LEADER, &|group| bool_to_gauge_value(group.is_confirmed_leader));
    add_gauge(&table::RAFT_FOLLOWING, &|group| bool_to_gauge_value(group.is_following));
    add_gauge(&table::RAFT_VOTERS, &|group| group.voters.len() as f64);
    add_gauge(&table::RAFT_TERM, &|group| group.term as f64);
    add_gauge(&table::RAFT_LAST, &|group| group.last_index.0 as f64);
    add_gauge(&table::RAFT_APPLIED, &|group| group.applied_index.0 as f64);
    add_gauge(&table::RAFT_SNAPSHOT, &|group| group.snapshot.map_or(0.0, |(index, _)| index as f64));
    add_gauge(&table::RAFT_PURGED, &|group| group.purged_index.0 as f64);
    add_gauge(&table::RAFT_SNAPSHOT_BYTES, &|group| group.snapshot.map_or(0.0, |(_, bytes)| bytes as f64));
    let names: BTreeMap<NodeId, String> =
        cluster.roster().nodes().iter().map(|node| (node.id(), node.name.clone())).collect();
    let replication_lags = groups.iter().filter(|(_, group)| group.is_confirmed_leader).flat_map(|(name, group)| {
        let by_node_name = group.replication_lag.iter().filter_map(|(id, entries)| Some((names.get(id)?, *entries)));
        by_node_name.map(move |(node, entries)| ([name.as_str(), node.as_str()], entries as f64))
    });
    page.add_labeled(&table::RAFT_LAG, replication_lags);
}

fn add_session_and_message_totals(page: &mut MetricsText, cluster: &Cluster) {
    page.add(&table::CLUSTER_SESSIONS, cluster.roster().sessions().count() as f64);
    page.add(&table::CLUSTER_CONNECTIONS, cluster.roster().sessions().connections() as f64);
    let queues = cluster.status().shard_totals();
    page.add(&table::INBOXES, queues.inboxes as f64);
    page.add(&table::INBOX_MESSAGES, queues.messages as f64);
    page.add(&table::INBOX_BYTES, queues.bytes as f64);
    page.add(&table::RETAINED, queues.retained as f64);
    page.add(&table::DELAYED, queues.delayed.count as f64);
    page.add(&table::DELAYED_BYTES, queues.delayed.bytes as f64);
}

fn add_peer_metrics(page: &mut MetricsText, cluster: &Cluster) {
    let peers = cluster.status().peers();
    let silences = peers.iter().filter_map(|peer| Some(([peer.name.as_str()], peer.silence?.as_secs_f64())));
    page.add_labeled(&table::PEER_SILENCE, silences);
    page.add_labeled(
        &table::PEER_UNANSWERED,
        peers.iter().map(|peer| ([peer.name.as_str()], peer.failed_pings as f64)),
    );
    let clocks = peers.iter().filter_map(|peer| Some(([peer.name.as_str()], peer.clock_offset_ms? as f64 / 1_000.0)));
    page.add_labeled(&table::PEER_CLOCK, clocks);
    page.add_labeled(
        &table::LINK_WAITING,
        peers.iter().map(|peer| ([peer.name.as_str()], peer.unacked_messages as f64)),
    );
    page.add_labeled(
        &table::LINK_STALLED,
        peers.iter().map(|peer| ([peer.name.as_str()], peer.link_stalled_for.as_secs_f64())),
    );
}

fn add_disk_metrics(page: &mut MetricsText, cluster: &Cluster) {
    let log = cluster.status().log_stats();
    page.add(&table::LOG_WRITTEN, log.written_bytes as f64);
    page.add(&table::LOG_QUEUED, log.queued_bytes as f64);
    page.add(&table::LOG_DISK, log.disk_bytes as f64);
    page.add(&table::LOG_WAITING, cluster.status().disk_health().write_pending_for.as_secs_f64());
    let damage = cluster.status().damage_status();
    page.add(&table::DAMAGED, damage.unrepaired.len() as f64);
    page.add(&table::DAMAGE_FOUND, (damage.last_found_ms / 1_000) as f64);
    page.add(&table::REPAIRS, damage.repairs as f64);
    page.add(&table::DAMAGED_EVENTS_LOST, damage.lost_events as f64);
    page.add(&table::LOG_LINES_DROPPED, rollcall_telemetry::log_output::dropped_line_count() as f64);
    let space = cluster.disk_space();
    page.add(&table::SET_ASIDE_DELETED, space.deleted_set_aside_count() as f64);
    page.add(&table::DISK_FREE, space.usage().free_bytes as f64);
    page.add(&table::DISK_RESERVE, space.min_free_bytes() as f64);
    page.add(&table::DISK_LOW, bool_to_gauge_value(space.is_low()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_node_reports_not_ready() {
        let page = render_scrape_time_metrics(None, 0);
        for line in ["rollcall_ready 0", "rollcall_disk_failed 0", "# TYPE process_open_fds gauge"] {
            assert!(page.lines().any(|found| found == line), "{line}: {page}");
        }
        let resident = page.lines().find_map(|line| line.strip_prefix("process_resident_memory_bytes ")).unwrap();
        assert!(resident.parse::<f64>().unwrap() > 1e6, "{resident}");
    }

    #[test]
    fn standard_process_metrics_have_values() {
        let page = render_scrape_time_metrics(None, 0);
        assert!(page.contains("# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total "), "{page}");
        for name in ["virtual_memory_bytes", "open_fds", "max_fds", "threads", "start_time_seconds"] {
            let value = page.lines().find_map(|line| line.strip_prefix(&format!("process_{name} "))).expect(name);
            assert!(value.parse::<f64>().unwrap() >= 1.0, "{name}: {value}");
        }
    }
}
