//! Metrics that are not counted as things happen, but read when somebody asks for them.

use std::collections::BTreeMap;

use rollcall_access::registry::parsed;
use rollcall_cluster::{Cluster, GroupStatus, NodeFailure, NotReady};
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::{Node, NodeState};
use rollcall_sinks::progress::Progress;
use rollcall_sinks::{Entry, SINKS};
use rollcall_telemetry::page::Page;
use rollcall_telemetry::{Metric, process, table, traffic};

/// The state of this node now. `cluster` is `None` until the node has opened its disk.
pub fn render(cluster: Option<&Cluster>, followers: usize) -> String {
    let mut page = Page::default();
    page.all(&table::BUILD_INFO, [([rollcall_config::version()], 1.0)]);
    let readiness = cluster.map(Cluster::readiness);
    page.one(&table::READY, flag(matches!(readiness, Some(Ok(())))));
    page.one(&table::DISK_FAILED, flag(matches!(readiness, Some(Err(NotReady::Failed(NodeFailure::Disk(_)))))));
    page.one(&table::EVENT_FOLLOWERS, followers as f64);
    if let Some(cluster) = cluster {
        add_cluster(&mut page, cluster);
        add_sinks(&mut page, cluster);
        add_groups(&mut page, cluster);
        add_peers(&mut page, cluster);
        add_disk(&mut page, cluster);
    }
    traffic::look(&mut page);
    process::look(&mut page);
    page.into_text()
}

fn flag(set: bool) -> f64 {
    if set { 1.0 } else { 0.0 }
}

fn add_cluster(page: &mut Page, cluster: &Cluster) {
    let leases = cluster.leases();
    let left = [(["route"], leases.route_left().as_secs_f64()), (["node"], leases.node_left().as_secs_f64())];
    page.all(&table::LEASE_REMAINING, left);
    page.one(&table::MAJORITY_SILENCE, leases.silence().unwrap_or_default().as_secs_f64());
    let roster = cluster.roster();
    let sessions = roster.session_count();
    let online = roster.connections();
    let limits = roster.limits();
    let known = |node: &Node| {
        let is_silent = node.state() == NodeState::Up && cluster.silence_of(node.id()).is_some();
        if is_silent { NodeState::Unspecified } else { node.state() }
    };
    let states: Vec<NodeState> = roster.nodes().map(known).collect();
    drop(roster);
    page.one(&table::CLUSTER_SESSIONS, sessions as f64);
    page.one(&table::CLUSTER_CONNECTIONS, online as f64);
    if let Some(limit) = limits.max_connections {
        page.one(&table::CLUSTER_CONNECTIONS_LIMIT, limit as f64);
    }
    let words = [
        ("up", NodeState::Up),
        ("draining", NodeState::Draining),
        ("stopped", NodeState::Stopped),
        ("down", NodeState::Down),
        ("unknown", NodeState::Unspecified),
    ];
    let counted = words.map(|(word, state)| ([word], states.iter().filter(|of| **of == state).count() as f64));
    page.all(&table::CLUSTER_NODES, counted);
    page.one(&table::EVENTS_SEQ, cluster.events().last().0 as f64);
}

fn add_sinks(page: &mut Page, cluster: &Cluster) {
    let last = cluster.events().last();
    let roster = cluster.roster().clone();
    let read = roster.entries(SINKS, None).filter_map(|(name, value)| Some((name, parsed::<Entry>(value)?)));
    let sinks: Vec<_> =
        read.map(|(name, entry)| (name, Progress::of(&roster, last.0, name, &entry.sink), entry)).collect();
    let mut each = |metric: &Metric, value: fn(&Progress, &Entry) -> f64| {
        page.all(metric, sinks.iter().map(|(name, progress, entry)| ([*name], value(progress, entry))));
    };
    each(&table::SINK_LAG, |progress, _| progress.lag as f64);
    each(&table::SINK_LAG_SECONDS, |progress, _| progress.lag_seconds as f64);
    each(&table::SINK_QUEUE, |progress, _| progress.used);
    each(&table::SINK_WAITING, |progress, _| progress.waiting as f64);
    each(&table::SINK_DEAD, |progress, _| progress.dead_letters as f64);
    each(&table::SINK_FAILING, |progress, _| f64::from(progress.position.failing_since.is_some()));
    each(&table::SINK_PAUSED, |_, entry| f64::from(entry.paused || !entry.sink.enabled));
    each(&table::SINK_MISSED, |progress, _| progress.position.missed as f64);
}

fn add_groups(page: &mut Page, cluster: &Cluster) {
    let groups: Vec<(String, GroupStatus)> =
        cluster.groups().into_iter().filter(|group| group.held).map(|group| (group.name(), group)).collect();
    let mut each = |metric: &Metric, of: &dyn Fn(&GroupStatus) -> f64| {
        page.all(metric, groups.iter().map(|(name, group)| ([name.as_str()], of(group))));
    };
    each(&table::RAFT_LEADER, &|group| flag(group.is_led));
    each(&table::RAFT_FOLLOWING, &|group| flag(group.is_following));
    each(&table::RAFT_VOTERS, &|group| group.voters.len() as f64);
    each(&table::RAFT_TERM, &|group| group.term as f64);
    each(&table::RAFT_LAST, &|group| group.last_index.0 as f64);
    each(&table::RAFT_APPLIED, &|group| group.applied_index.0 as f64);
    each(&table::RAFT_SNAPSHOT, &|group| group.snapshot.map_or(0.0, |(index, _)| index as f64));
    each(&table::RAFT_SNAPSHOT_BYTES, &|group| group.snapshot.map_or(0.0, |(_, bytes)| bytes as f64));
    let names: BTreeMap<NodeId, String> = cluster.roster().nodes().map(|node| (node.id(), node.name.clone())).collect();
    let lacking = groups.iter().filter(|(_, group)| group.is_led).flat_map(|(name, group)| {
        let named = group.lacking.iter().filter_map(|(id, entries)| Some((names.get(id)?, *entries)));
        named.map(move |(node, entries)| ([name.as_str(), node.as_str()], entries as f64))
    });
    page.all(&table::RAFT_LAG, lacking);
    let queues = cluster.queues();
    page.one(&table::INBOXES, queues.inboxes as f64);
    page.one(&table::INBOX_MESSAGES, queues.messages as f64);
    page.one(&table::INBOX_BYTES, queues.bytes as f64);
    page.one(&table::RETAINED, queues.retained as f64);
}

fn add_peers(page: &mut Page, cluster: &Cluster) {
    let peers = cluster.peers();
    let silences = peers.iter().filter_map(|peer| Some(([peer.name.as_str()], peer.silence?.as_secs_f64())));
    page.all(&table::PEER_SILENCE, silences);
    page.all(&table::PEER_UNANSWERED, peers.iter().map(|peer| ([peer.name.as_str()], peer.unanswered as f64)));
    let clocks = peers.iter().filter_map(|peer| Some(([peer.name.as_str()], peer.clock_ahead? as f64 / 1_000.0)));
    page.all(&table::PEER_CLOCK, clocks);
    page.all(&table::LINK_WAITING, peers.iter().map(|peer| ([peer.name.as_str()], peer.waiting as f64)));
    page.all(
        &table::LINK_STALLED,
        peers.iter().map(|peer| ([peer.name.as_str()], peer.link_stalled_for.as_secs_f64())),
    );
}

fn add_disk(page: &mut Page, cluster: &Cluster) {
    let log = cluster.log_stats();
    page.one(&table::LOG_WRITTEN, log.written_bytes as f64);
    page.one(&table::LOG_QUEUED, log.queued_bytes as f64);
    page.one(&table::LOG_DISK, log.disk_bytes as f64);
    page.one(&table::LOG_WAITING, cluster.disk_health().waiting_for.as_secs_f64());
    let damage = cluster.damage();
    page.one(&table::DAMAGED, damage.unrepaired.len() as f64);
    page.one(&table::DAMAGE_FOUND, (damage.last_found / 1_000) as f64);
    page.one(&table::REPAIRS, damage.repairs as f64);
    let space = cluster.space();
    page.one(&table::DISK_FREE, space.room().free as f64);
    page.one(&table::DISK_RESERVE, space.kept_free() as f64);
    page.one(&table::DISK_LOW, flag(space.is_short()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_has_not_opened_its_disk_says_that_it_is_not_ready() {
        let page = render(None, 0);
        for line in ["rollcall_ready 0", "rollcall_disk_failed 0", "# TYPE process_open_fds gauge"] {
            assert!(page.lines().any(|found| found == line), "{line}: {page}");
        }
        let resident = page.lines().find_map(|line| line.strip_prefix("process_resident_memory_bytes ")).unwrap();
        assert!(resident.parse::<f64>().unwrap() > 1e6, "{resident}");
    }
}
