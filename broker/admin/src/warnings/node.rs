//! Warnings about this node's own state. Their texts do not name the node, so that equal ones can be merged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rollcall_access::AuthenticationOutage;
use rollcall_api::warnings::WarningKind;
use rollcall_cluster::forward::LINK_STALL_THRESHOLD;
use rollcall_cluster::{
    Cluster, MAX_REPLICA_LAG, MemoryPressure, NodeFailure, NotReadyReason, SECOND_CLUSTER_ADVICE, StateUse,
};
use rollcall_config::Config;
use rollcall_core::listener::transport::tls::TlsIdentity;
use rollcall_telemetry::totals::parse_series;
use rollcall_telemetry::{process, table};
use rollcall_util::clock::wall_ms;

use super::sources::WarningSources;
use super::warning::{ClusterWarning, is_near_limit, wall_ms_ago};
use super::{presence, settings};
use crate::registry::policy_warnings::{name_spelling_warning, unbound_rows_warning};

/// Health warns from this use of the state budget.
const STATE_WARNING_PERCENT: u64 = 60;
/// For how long repaired damage is reported.
pub(super) const REPAIR_WARNING_DURATION: Duration = Duration::from_secs(60 * 60);
/// The largest difference between two wall clocks that needs no attention.
pub(super) const MAX_CLOCK_OFFSET_MS: u64 = 5_000;
pub(super) const CERTIFICATE_WARNING_DAYS: u64 = 14;
const MS_PER_DAY: u64 = 24 * 60 * 60 * 1_000;

pub(super) fn collect_node_warnings(sources: &WarningSources, cluster: &Cluster) -> Vec<ClusterWarning> {
    let mut warnings = Vec::from_iter(cluster.lifecycle().readiness().err().and_then(not_ready_warning));
    if cluster.leases().time_without_quorum().is_none() {
        warnings.extend(stalled_link_warnings(cluster));
    }
    warnings.extend(second_cluster_warning(cluster));
    warnings.extend(lagging_replicas_warning(cluster));
    warnings.extend(paused_replicas_warning(cluster));
    warnings.extend(clock_warnings(cluster));
    warnings.extend(sources.access.outages().into_iter().map(authentication_warning));
    warnings.extend(
        unbound_rows_warning(&sources.access).map(|text| ClusterWarning::new(WarningKind::ClientIdUnbound, text)),
    );
    warnings.extend(
        name_spelling_warning(&sources.access).map(|text| ClusterWarning::new(WarningKind::NameSpelling, text)),
    );
    warnings.extend(settings::local_warnings(&sources.sinks, &sources.reloader));
    warnings.extend(damage_warnings(cluster));
    if cluster.disk_space().is_low() {
        let text = "the disk is almost full: the node stores only what it cannot refuse (disk.reserve, or the space kept for wills)";
        warnings.push(ClusterWarning::new(WarningKind::DiskLow, text));
    }
    warnings.extend(memory_warning(cluster.memory().pressure()));
    warnings.extend(state_warning(cluster.state_use()));
    warnings.extend(presence::lost_history_warning(cluster));
    warnings.extend_from_slice(&sources.findings.load().about_node);
    warnings.extend_from_slice(&sources.config_warnings.load());
    warnings
}

fn not_ready_warning(reason: NotReadyReason) -> Option<ClusterWarning> {
    let about = match reason {
        NotReadyReason::Failed(NodeFailure::Disk(_)) => WarningKind::DiskFailed,
        NotReadyReason::DiskStalled => WarningKind::DiskStalled,
        NotReadyReason::Failed(_) | NotReadyReason::Joining | NotReadyReason::CatchingUp | NotReadyReason::Fenced => {
            WarningKind::NodeNotReady
        }
        // All nodes see this in the roster.
        NotReadyReason::Draining => return None,
    };
    Some(ClusterWarning::new(about, reason.to_string()))
}

fn state_warning(StateUse { used_bytes, budget_bytes }: StateUse) -> Option<ClusterWarning> {
    let percent = used_bytes * 100 / budget_bytes.max(1);
    (percent >= STATE_WARNING_PERCENT).then(|| {
        let text = format!(
            "sessions, subscriptions and retained topics take {percent} % of the state budget of {} MiB; \
             from 80 % new ones are refused (node.max_memory)",
            budget_bytes >> 20
        );
        ClusterWarning::new(WarningKind::StateFilling, text)
    })
}

fn memory_warning(pressure: MemoryPressure) -> Option<ClusterWarning> {
    let text = match pressure {
        MemoryPressure::Normal | MemoryPressure::High => return None,
        MemoryPressure::Critical => "memory is low: the node holds back its largest users (node.max_memory)",
        MemoryPressure::Exhausted => "memory is exhausted: the node refuses connections (node.max_memory)",
    };
    Some(ClusterWarning::new(WarningKind::MemoryLow, text))
}

fn lagging_replicas_warning(cluster: &Cluster) -> Option<ClusterWarning> {
    let lagging = cluster.status().lagging_replicas().into_iter().filter(|(_, lag)| *lag > MAX_REPLICA_LAG);
    let (shards, lags): (Vec<String>, Vec<Duration>) = lagging.unzip();
    let text = format!("this node is catching up with {}. Stop no other node until then", shards.join(", "));
    Some(ClusterWarning::new(WarningKind::ReplicaBehind, text).since(wall_ms_ago(lags.into_iter().max()?)))
}

fn paused_replicas_warning(cluster: &Cluster) -> Option<ClusterWarning> {
    let shards = cluster.status().paused_replicas();
    let text = format!(
        "this node has no room to store {}, and catches up once it has. Stop no other node until then",
        shards.join(", ")
    );
    (!shards.is_empty()).then(|| ClusterWarning::new(WarningKind::ReplicaBehind, text))
}

fn second_cluster_warning(cluster: &Cluster) -> Option<ClusterWarning> {
    let addresses = cluster.status().other_cluster_addresses();
    let text = format!("another cluster of the same name runs at {}. {SECOND_CLUSTER_ADVICE}", addresses.join(", "));
    (!addresses.is_empty()).then(|| ClusterWarning::new(WarningKind::SecondCluster, text))
}

/// Returns a warning for each node that has stopped acknowledging the messages that this node forwards to it.
fn stalled_link_warnings(cluster: &Cluster) -> impl Iterator<Item = ClusterWarning> {
    let stalled = cluster.status().peers().into_iter().filter(|peer| peer.link_stalled_for >= LINK_STALL_THRESHOLD);
    stalled.map(|peer| {
        let text = format!(
            "{} does not acknowledge forwarded messages, so its clients do not get them. {} are waiting",
            peer.name, peer.unacked_messages
        );
        ClusterWarning::new(WarningKind::LinkStalled, text).since(wall_ms_ago(peer.link_stalled_for))
    })
}

/// Returns a warning for each node whose clock is ahead. One that is behind reports this node instead.
fn clock_warnings(cluster: &Cluster) -> impl Iterator<Item = ClusterWarning> {
    cluster.status().peers().into_iter().filter(|peer| peer.silence.is_some()).filter_map(|peer| {
        let ahead_ms = u64::try_from(peer.clock_offset_ms?).ok().filter(|ahead_ms| *ahead_ms > MAX_CLOCK_OFFSET_MS)?;
        let text = format!(
            "the clock is {:.0} s behind that of {}. Certificates, tokens and dates are judged by it",
            ahead_ms as f64 / 1_000.0,
            peer.name
        );
        Some(ClusterWarning::new(WarningKind::ClockWrong, text))
    })
}

fn authentication_warning(
    AuthenticationOutage { config_key, since_ms, cause }: AuthenticationOutage,
) -> ClusterWarning {
    let text = format!(
        "the last request to {config_key} has failed ({cause}). Clients that cannot be judged without it are refused"
    );
    ClusterWarning::new(WarningKind::AuthenticationUnavailable, text).since(since_ms)
}

fn damage_warnings(cluster: &Cluster) -> Vec<ClusterWarning> {
    let damage = cluster.status().damage_status();
    if damage.unrepaired.is_empty() && damage.last_found_ms > wall_ms_ago(REPAIR_WARNING_DURATION) {
        let text = "data was damaged or missing within the last hour, and is repaired. The disk may be failing";
        return vec![ClusterWarning::new(WarningKind::DataRepaired, text).since(damage.last_found_ms)];
    }
    let unrepaired = damage.unrepaired.into_iter().map(|(part, since)| {
        ClusterWarning::new(WarningKind::DataDamaged, format!("{part} is damaged and not repaired yet")).since(since)
    });
    unrepaired.collect()
}

pub(super) fn open_files_warning() -> Option<ClusterWarning> {
    let (open, limit) = process::open_files_and_limit().filter(|(open, limit)| is_near_limit(*open, *limit))?;
    let text = format!("{open} of {limit} files are open, and each client needs one. Raise the limit (ulimit -n)");
    Some(ClusterWarning::new(WarningKind::FilesNearLimit, text))
}

/// Returns the warnings about all certificates in use. `metrics` is the text of the node's metrics recorder.
pub(super) fn certificate_warnings(listeners: &[(String, Arc<TlsIdentity>)], metrics: &str) -> Vec<ClusterWarning> {
    let gauges = parse_series(metrics, &table::CERT_EXPIRY).filter(|(_, at_secs)| *at_secs > 0.0);
    let mut expiries: BTreeMap<String, u64> =
        gauges.map(|([label], at_secs)| (certificate_owner(label), at_secs as u64)).collect();
    // A program that embeds the broker may send the gauges to its own recorder.
    for (listener, identity) in listeners {
        expiries.extend(
            identity.expires_at_secs().map(|at_secs| (format!("the listener {listener}"), at_secs.max(0) as u64)),
        );
    }
    let expiring = expiries.iter().filter_map(|(owner, at_secs)| expiry_warning(owner, at_secs * 1_000));
    let failing = parse_series(metrics, &table::CERT_RELOAD_FAILING).filter(|(_, value)| *value > 0.0);
    let invalid = failing.map(|([label], _)| {
        let text = format!(
            "the certificate files of {} are unreadable or invalid. The previous certificate stays in use, but a \
             restart would fail. The log says why: rollcall ctl node log NAME --search certificate",
            certificate_owner(label)
        );
        ClusterWarning::new(WarningKind::CertificateInvalid, text)
    });
    expiring.chain(invalid).collect()
}

/// Describes what uses the certificate with this value of the label `cert`.
fn certificate_owner(label: &str) -> String {
    let section = label.strip_suffix(".tls").unwrap_or(label);
    section.strip_prefix("listeners.").map_or_else(|| format!("{section}.tls"), |name| format!("the listener {name}"))
}

fn expiry_warning(owner: &str, expires_at_ms: u64) -> Option<ClusterWarning> {
    let days = expires_at_ms.saturating_sub(wall_ms()).div_ceil(MS_PER_DAY);
    if days == 0 {
        let text = format!("the certificate of {owner} has expired: peers that check it cannot connect");
        return Some(ClusterWarning::new(WarningKind::CertificateExpired, text).since(expires_at_ms));
    }
    let unit = if days == 1 { "day" } else { "days" };
    let text = format!("the certificate of {owner} expires within {days} {unit}");
    (days <= CERTIFICATE_WARNING_DAYS).then(|| ClusterWarning::new(WarningKind::CertificateExpiring, text))
}

/// Returns a warning for each listener that allows anonymous clients to do everything.
pub fn open_listener_warnings(config: &Config) -> Vec<ClusterWarning> {
    let open = config.open_listeners().map(|(name, listener)| {
        let key = listener.anonymous.map_or("access.anonymous".to_owned(), |_| format!("listeners.{name}.anonymous"));
        let text = format!(
            "the listener {name} at {} is open: whoever can reach it may publish and subscribe to everything. Create a user \
             (rollcall ctl users set NAME) and set {key} = false",
            listener.bind
        );
        ClusterWarning::new(WarningKind::OpenListener, text)
    });
    open.collect()
}
