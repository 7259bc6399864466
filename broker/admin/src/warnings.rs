//! Detects problems that need an operator's attention. `GET /api/v1/cluster` reports them.

pub(super) mod clients;
mod presence;

use std::{sync::Arc, time::Duration};

use rollcall_access::{AuthenticationOutage, files};
use rollcall_cluster::forward::LINK_STALL_THRESHOLD;
use rollcall_cluster::{Cluster, RaftGroupStatus};
use rollcall_config::Config;
use rollcall_core::listener::transport::tls::TlsIdentity;
use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::{NodeState, ShardPlacement};
use rollcall_sinks::{SINKS_SECTION, journal, strip_sensitive_details};
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use serde::Serialize;
use utoipa::ToSchema;

/// The kind of problem that a cluster warning reports, such as a lost majority, a slow disk or a failing sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = About)]
pub enum WarningKind {
    NoMajority,
    ShardWithoutMajority,
    NodeSilent,
    NodeStopped,
    LinkStalled,
    DiskSlow,
    DataDamaged,
    ZoneAtRisk,
    DiskLow,
    CertificateExpired,
    SinkFailing,
    OpenListener,
    AccessFile,
    AuthenticationUnavailable,
    ClientDropping,
    ClientIdShared,
    PresenceCut,
    PresenceRetention,
    PeersMissing,
    TooFewShards,
}

/// A problem in the cluster that needs an operator's attention, with its description and runbook.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = Warning)]
pub struct ClusterWarning {
    pub(super) about: WarningKind,
    /// When the problem began, in milliseconds since the Unix epoch. Null if unknown.
    pub(super) since: Option<u64>,
    /// A human-readable description of the problem and its consequences.
    pub(super) text: String,
    /// The path of the matching runbook on this node, if there is one.
    pub(super) runbook: Option<&'static str>,
    /// The client that the warning is about, for `client_dropping` and `client_id_shared`. Otherwise null.
    pub(super) clientid: Option<String>,
}

/// Returns all current warnings about the cluster's health and configuration, roughly the most severe first. Each of
/// `certificates` comes with the name of its listener.
pub fn collect_warnings(
    cluster: &Cluster,
    roster: &Roster,
    client_warnings: Vec<ClusterWarning>,
    config_warnings: &[ClusterWarning],
    certificates: &[(String, Arc<TlsIdentity>)],
    outages: Vec<AuthenticationOutage>,
) -> Vec<ClusterWarning> {
    let mut warnings: Vec<ClusterWarning> = no_majority_warning(cluster).into_iter().collect();
    if warnings.is_empty() {
        let silent = unresponsive_node_warnings(cluster, roster);
        warnings.extend(shards_without_majority_warning(
            cluster,
            roster,
            silent.iter().filter_map(|warning| warning.since).max(),
        ));
        warnings.extend(silent);
        warnings.extend(stopped_node_warnings(cluster, roster));
        warnings.extend(stalled_link_warnings(cluster));
    }
    warnings.extend(outages.into_iter().map(authentication_warning));
    warnings.extend(slow_disk_warnings(cluster));
    warnings.extend(cluster.status().damage_status().unrepaired.into_iter().map(|(part, since)| ClusterWarning {
        about: WarningKind::DataDamaged,
        since: Some(since),
        text: format!("on this node, {part} is damaged and not repaired yet"),
        runbook: Some("/docs/runbooks#rollcalldatadamaged"),
        clientid: None,
    }));
    if cluster.disk_space().is_low() {
        let text = "the disk of this node is almost full: it stores only what it cannot refuse (disk.reserve)";
        let runbook = Some("/docs/runbooks#rollcalldisklow");
        warnings.push(ClusterWarning {
            about: WarningKind::DiskLow,
            since: None,
            text: text.into(),
            runbook,
            clientid: None,
        });
    }
    warnings
        .extend(certificates.iter().filter_map(|(listener, identity)| expired_certificate_warning(listener, identity)));
    let failing = roster.registry_entries(SINKS_SECTION, None).filter_map(|(name, _)| {
        let position = journal::read_position(roster, name)?;
        let error = position.error.unwrap_or_default();
        let text = format!("the sink {name} is failing: {}", strip_sensitive_details(&error));
        let runbook = Some("/docs/runbooks#rollcallsinkfailing");
        Some(ClusterWarning {
            about: WarningKind::SinkFailing,
            since: Some(position.failing_since?),
            text,
            runbook,
            clientid: None,
        })
    });
    warnings.extend(failing);
    let runbook = Some("/docs/access#when-files-differ");
    warnings.extend(files::file_warnings(roster).into_iter().map(|text| ClusterWarning {
        about: WarningKind::AccessFile,
        since: None,
        text,
        runbook,
        clientid: None,
    }));
    warnings.extend(presence::collect_presence_warnings(cluster, roster));
    warnings.extend(client_warnings);
    warnings.extend(zone_loss_majority_warnings(cluster, roster));
    warnings.extend(missing_peers_warnings(cluster));
    warnings.extend_from_slice(config_warnings);
    warnings.extend(too_few_shards_warning(roster));
    warnings
}

fn authentication_warning(AuthenticationOutage { config_key, since_ms }: AuthenticationOutage) -> ClusterWarning {
    ClusterWarning {
        about: WarningKind::AuthenticationUnavailable,
        since: Some(since_ms),
        text: format!(
            "this node's last request to {config_key} has failed, and its log says why. Clients that it cannot judge \
             without it are told that the server is unavailable"
        ),
        runbook: Some("/docs/runbooks#authentication-is-unavailable"),
        clientid: None,
    }
}

/// Returns a warning if the certificate of a listener has expired.
fn expired_certificate_warning(listener: &str, identity: &TlsIdentity) -> Option<ClusterWarning> {
    let since = u64::try_from(identity.expires_at_secs()?).ok()? * 1_000;
    (since <= wall_ms()).then(|| ClusterWarning {
        about: WarningKind::CertificateExpired,
        since: Some(since),
        text: format!("the certificate of the listener {listener} has expired: clients that check it cannot connect"),
        runbook: Some("/docs/runbooks#rollcallcertificateexpiring"),
        clientid: None,
    })
}

/// Returns a warning if this node cannot reach a majority of the cluster.
fn no_majority_warning(cluster: &Cluster) -> Option<ClusterWarning> {
    let silence = cluster.leases().time_without_quorum()?;
    let lease_secs = cluster.leases().node_lease_remaining().as_secs();
    let clients = match lease_secs {
        0 => "It serves no clients until a majority is back".into(),
        lease_secs => format!(
            "No client can connect or subscribe here, and messages wait. Its clients will be disconnected in {lease_secs} s, unless \
             a majority is back by then"
        ),
    };
    let text = format!(
        "this node reaches no majority of the cluster: what it shows of other nodes and of sessions may be out of date. {clients}"
    );
    let runbook = Some("/docs/runbooks#rollcallfenced");
    Some(ClusterWarning {
        about: WarningKind::NoMajority,
        since: Some(wall_ms_ago(silence)),
        text,
        runbook,
        clientid: None,
    })
}

/// Returns a warning for each other node that is down or does not respond.
fn unresponsive_node_warnings(cluster: &Cluster, roster: &Roster) -> Vec<ClusterWarning> {
    let silent = roster.nodes().filter_map(|node| {
        let since = match node.state() {
            NodeState::Down => node.state_since_ms,
            _ => wall_ms_ago(cluster.status().silence_of(node.id())?),
        };
        let text = format!(
            "{} does not answer. Its clients connect to the other nodes. Messages that were on their way to clean sessions may \
             be lost, and what it stores has one copy less. If it is gone for good, remove it: rollcall ctl node remove {}",
            node.name, node.name
        );
        let runbook = Some("/docs/runbooks#rollcalldown");
        Some(ClusterWarning { about: WarningKind::NodeSilent, since: Some(since), text, runbook, clientid: None })
    });
    silent.collect()
}

/// Returns a warning for each node that is draining or was stopped, and is expected back.
fn stopped_node_warnings(cluster: &Cluster, roster: &Roster) -> Vec<ClusterWarning> {
    let expected = roster.nodes().filter(|node| !node.leaving && cluster.status().silence_of(node.id()).is_none());
    let stopped = expected.filter_map(|node| {
        let state = match node.state() {
            NodeState::Draining => "is draining",
            NodeState::Stopped => "was stopped",
            NodeState::Up | NodeState::Down | NodeState::Unspecified => return None,
        };
        let name = &node.name;
        Some(ClusterWarning {
            about: WarningKind::NodeStopped,
            since: Some(node.state_since_ms),
            text: format!(
                "{name} {state}, so the cluster survives fewer failures. Start it again before you stop another, or remove \
                 it: rollcall ctl node remove {name}"
            ),
            runbook: Some("/docs/operations#rolling-restart"),
            clientid: None,
        })
    });
    stopped.collect()
}

/// Returns a warning for each node that has stopped acknowledging the messages that this node forwards to it.
fn stalled_link_warnings(cluster: &Cluster) -> impl Iterator<Item = ClusterWarning> {
    let stalled = cluster.status().peers().into_iter().filter(|peer| peer.link_stalled_for >= LINK_STALL_THRESHOLD);
    stalled.map(|peer| ClusterWarning {
        about: WarningKind::LinkStalled,
        since: Some(wall_ms_ago(peer.link_stalled_for)),
        text: format!(
            "{} does not acknowledge the messages that this node forwards, so its clients do not get them. {} are waiting",
            peer.name, peer.unacked_messages
        ),
        runbook: Some("/docs/runbooks#rollcallpeersilent"),
        clientid: None,
    })
}

fn slow_disk_warnings(cluster: &Cluster) -> impl Iterator<Item = ClusterWarning> {
    let local_node = cluster.status().disk_health().is_unhealthy.then(|| cluster.config().node_name.clone());
    let others = cluster.status().peers().into_iter().filter(|peer| peer.has_unhealthy_disk).map(|peer| peer.name);
    local_node.into_iter().chain(others).map(|name| ClusterWarning {
        about: WarningKind::DiskSlow,
        since: None,
        text: format!(
            "the disk of {name} is much slower than the others. That node leads no Raft group, and may lose its clients"
        ),
        runbook: Some("/docs/runbooks#rollcalldiskslow"),
        clientid: None,
    })
}

/// Returns a warning for each member of a larger cluster whose `cluster.peers` names no other node.
fn missing_peers_warnings(cluster: &Cluster) -> impl Iterator<Item = ClusterWarning> {
    let others = cluster.status().peers();
    let local_node = (cluster.config().lacks_peers() && !others.is_empty()).then(|| cluster.config().node_name.clone());
    let others = others.into_iter().filter(|peer| peer.lacks_peers).map(|peer| peer.name);
    local_node.into_iter().chain(others).map(|name| ClusterWarning {
        about: WarningKind::PeersMissing,
        since: None,
        text: format!(
            "cluster.peers of {name} names no other node. If it loses its disk while the others cannot reach it, it forms a \
             second cluster. List other nodes there, and restart it"
        ),
        runbook: Some("/docs/operations#adding-and-removing-nodes"),
        clientid: None,
    })
}

/// Returns a warning if the cluster has more nodes than its shards have replicas.
fn too_few_shards_warning(roster: &Roster) -> Option<ClusterWarning> {
    let nodes = roster.nodes().filter(|node| !node.leaving).count() as u32;
    let shards = roster.shard_count();
    let replicas = roster.replicas_per_shard();
    let without_shard = nodes.checked_sub(shards * replicas).filter(|count| *count > 0)?;
    Some(ClusterWarning {
        about: WarningKind::TooFewShards,
        since: None,
        text: format!(
            "{without_shard} of {nodes} nodes can hold no shard (shards: {shards}, replicas: {replicas}). They serve clients, but \
             add no room for stored messages. To change that, restore a backup with --shards"
        ),
        runbook: Some("/docs/capacity#shards"),
        clientid: None,
    })
}

/// Returns a warning for each zone whose loss would leave a Raft group without a majority. A cluster in a single zone
/// is assumed to be intentional.
fn zone_loss_majority_warnings(cluster: &Cluster, roster: &Roster) -> Vec<ClusterWarning> {
    let zones = roster.zones();
    let names = zones.names();
    if names.len() < 2 {
        return Vec::new();
    }
    let groups = cluster.status().groups();
    let at_risk = names.into_iter().filter_map(|zone| {
        let stopped = groups.iter().filter(|group| zones.majority_depends_on(&group.voters, zone));
        let stopped: Vec<String> = stopped.map(RaftGroupStatus::name).collect();
        let text = format!(
            "without the zone {zone}, there would be no majority for {}. Spread the nodes over at least three zones",
            stopped.join(", ")
        );
        let runbook = Some("/docs/runbooks#zones");
        (!stopped.is_empty()).then_some(ClusterWarning {
            about: WarningKind::ZoneAtRisk,
            since: None,
            text,
            runbook,
            clientid: None,
        })
    });
    at_risk.collect()
}

/// Returns a warning if any shards have lost the majority of their replicas. Call it only while the cluster as a whole
/// has a majority.
fn shards_without_majority_warning(cluster: &Cluster, roster: &Roster, since: Option<u64>) -> Option<ClusterWarning> {
    let is_responsive = |id: &NodeId| {
        let state = roster.node(*id).map(|node| node.state());
        matches!(state, Some(NodeState::Up | NodeState::Draining)) && cluster.status().silence_of(*id).is_none()
    };
    let is_stuck = |placement: &&ShardPlacement| {
        let members: Vec<NodeId> = placement.members().collect();
        placement.formed && members.iter().filter(|id| is_responsive(id)).count() * 2 <= members.len()
    };
    let stuck = roster.placements().iter().filter(is_stuck).count();
    let all = roster.placements().len();
    let text = format!(
        "{stuck} of {all} shards have no majority of their replicas: messages for some sessions wait, and these clients \
         cannot connect. Start the nodes that are down"
    );
    let runbook = Some("/docs/runbooks#rollcallnoleader");
    (stuck > 0).then_some(ClusterWarning {
        about: WarningKind::ShardWithoutMajority,
        since,
        text,
        runbook,
        clientid: None,
    })
}

/// Returns the wall-clock time `elapsed` ago, in milliseconds since the Unix epoch.
pub fn wall_ms_ago(elapsed: Duration) -> u64 {
    wall_ms().saturating_sub(elapsed.as_millis() as u64)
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
        ClusterWarning { about: WarningKind::OpenListener, since: None, text, runbook: None, clientid: None }
    });
    open.collect()
}
