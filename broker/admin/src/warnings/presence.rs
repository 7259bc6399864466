//! Warns when presence history was dropped early, or the nodes disagree on its retention.

use std::collections::BTreeSet;
use std::time::Duration;

use rollcall_cluster::Cluster;
use rollcall_config::format_duration;
use rollcall_state::roster::Roster;

use super::{ClusterWarning, WarningKind};

/// For how long a cut is reported.
const CUT_WARNING_MS: u64 = 24 * 60 * 60 * 1_000;

pub(super) fn collect_presence_warnings(cluster: &Cluster, roster: &Roster) -> impl Iterator<Item = ClusterWarning> {
    let now_ms = roster.wall_time_ms_at(cluster.replica().clock().now());
    let causes = [
        (roster.presence_cut_at_ms(), "it has reached presence.max_bytes"),
        (cluster.presence().lost_at_ms(), "this node's file was damaged, and no other node has replaced it"),
    ];
    let cut = causes.into_iter().filter_map(move |(at_ms, cause)| {
        Some(ClusterWarning {
            about: WarningKind::PresenceCut,
            since: Some(at_ms.filter(|at_ms| now_ms < at_ms + CUT_WARNING_MS)?),
            text: format!("presence history was dropped before its retention, because {cause}"),
            runbook: Some("/docs/runbooks#rollcallpresencecut"),
            clientid: None,
        })
    });
    cut.chain(retention_warning(roster))
}

fn retention_warning(roster: &Roster) -> Option<ClusterWarning> {
    let retentions = || roster.presence_configs().filter_map(|(name, config)| Some((name, config?.retention_ms)));
    if retentions().map(|(_, retention_ms)| retention_ms).collect::<BTreeSet<_>>().len() < 2 {
        return None;
    }
    let describe =
        |(name, retention_ms)| format!("{name} has {}", format_duration(Duration::from_millis(retention_ms)));
    let nodes = retentions().map(describe).collect::<Vec<_>>().join(", ");
    Some(ClusterWarning {
        about: WarningKind::PresenceRetention,
        since: None,
        text: format!("the nodes differ in presence.retention, so the longest applies: {nodes}"),
        runbook: Some("/docs/presence#retention-and-limits"),
        clientid: None,
    })
}
