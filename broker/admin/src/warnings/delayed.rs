//! The warning that delayed messages will soon be refused.

use rollcall_api::warnings::WarningKind;
use rollcall_cluster::Cluster;

use super::warning::ClusterWarning;

/// This is below the seven eighths at which a single publisher is refused.
const NEAR_LIMIT_FRACTION: f64 = 0.8;

/// Returns the warning if this node leads the shard with the delayed messages.
pub(super) fn delayed_limit_warning(cluster: &Cluster) -> Option<ClusterWarning> {
    let used = cluster.status().shard_totals().delayed;
    let limits = cluster.delayed().limits();
    let figures = [
        (used.count, limits.max_messages, "delayed.max_messages"),
        (used.bytes, limits.max_bytes, "delayed.max_bytes, which is at most an eighth of the disk"),
    ];
    let (used, limit, setting) =
        figures.into_iter().find(|(used, limit, _)| *used as f64 > NEAR_LIMIT_FRACTION * *limit as f64)?;
    let text = format!("delayed messages take {} % of {setting}: rollcall ctl delayed", used * 100 / limit.max(1));
    Some(ClusterWarning::new(WarningKind::DelayedNearLimit, text))
}
