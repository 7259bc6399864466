//! Warnings: what needs an operator's attention. Answers about the cluster include them.

use std::{sync::Arc, time::Duration};

use rollcall_access::files;
use rollcall_cluster::forward::LINK_STALL_THRESHOLD;
use rollcall_cluster::{Cluster, GroupStatus};
use rollcall_config::Config;
use rollcall_core::listener::transport::tls::Identity;
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::{NodeState, Placement};
use rollcall_sinks::{SINKS, journal, without_content};
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use serde::Serialize;
use utoipa::ToSchema;

/// What a warning is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum About {
    NoMajority,
    ShardWithoutMajority,
    NodeSilent,
    LinkStalled,
    DiskSlow,
    DataDamaged,
    ZoneAtRisk,
    DiskLow,
    CertificateExpired,
    SinkFailing,
    OpenListener,
    AccessFile,
}

/// Something that needs an operator's attention.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Warning {
    pub(super) about: About,
    /// When it began, in milliseconds since 1970; null if that is not known.
    pub(super) since: Option<u64>,
    /// What is wrong, and what it means.
    pub(super) text: String,
    /// The path of a runbook that this node serves, if there is one for it.
    pub(super) runbook: Option<&'static str>,
}

/// All warnings now, the worst first. `of_config`: those about the configuration. `certificates`: by the listener's name.
pub fn current(
    cluster: &Cluster,
    roster: &Roster,
    of_config: &[Warning],
    certificates: &[(String, Arc<Identity>)],
) -> Vec<Warning> {
    let mut found: Vec<Warning> = no_majority(cluster).into_iter().collect();
    if found.is_empty() {
        let silent = silent_nodes(cluster, roster);
        found.extend(stuck_shards(cluster, roster, silent.iter().filter_map(|warning| warning.since).max()));
        found.extend(silent);
        found.extend(stalled_links(cluster));
    }
    found.extend(sick_disks(cluster));
    found.extend(cluster.damage().unrepaired.into_iter().map(|(part, since)| Warning {
        about: About::DataDamaged,
        since: Some(since),
        text: format!("on this node, {part} is damaged and not repaired yet"),
        runbook: Some("/docs/runbooks#rollcalldatadamaged"),
    }));
    if cluster.space().is_short() {
        let text = "the disk of this node is almost full: it stores only what it cannot refuse (disk.reserve)";
        let runbook = Some("/docs/runbooks#rollcalldisklow");
        found.push(Warning { about: About::DiskLow, since: None, text: text.into(), runbook });
    }
    let expired = certificates.iter().filter_map(|(listener, identity)| {
        let since = u64::try_from(identity.expires_at()?).ok()? * 1_000;
        let text =
            format!("the certificate of the listener {listener} has expired: clients that check it cannot connect");
        let runbook = Some("/docs/runbooks#rollcallcertificateexpiring");
        (since <= wall_ms()).then_some(Warning { about: About::CertificateExpired, since: Some(since), text, runbook })
    });
    found.extend(expired);
    let failing = roster.entries(SINKS, None).filter_map(|(name, _)| {
        let position = journal::position(roster, name)?;
        let error = position.error.unwrap_or_default();
        let text = format!("the sink {name} takes nothing: {}", without_content(&error));
        let runbook = Some("/docs/runbooks#rollcallsinkfailing");
        Some(Warning { about: About::SinkFailing, since: Some(position.failing_since?), text, runbook })
    });
    found.extend(failing);
    let runbook = Some("/docs/access#when-files-differ");
    found.extend(files::complaints(roster).into_iter().map(|text| Warning {
        about: About::AccessFile,
        since: None,
        text,
        runbook,
    }));
    found.extend(zones_at_risk(cluster, roster));
    found.extend_from_slice(of_config);
    found
}

fn no_majority(cluster: &Cluster) -> Option<Warning> {
    let silence = cluster.leases().silence()?;
    let left = cluster.leases().node_left().as_secs();
    let clients = match left {
        0 => "It serves no clients until a majority is back".into(),
        left => format!(
            "No client can connect or subscribe here, and messages wait. Its clients will be disconnected in {left} s, unless \
             a majority is back by then"
        ),
    };
    let text = format!(
        "this node reaches no majority of the cluster: what it shows of other nodes and of sessions may be out of date. {clients}"
    );
    let runbook = Some("/docs/runbooks#rollcallfenced");
    Some(Warning { about: About::NoMajority, since: Some(ago(silence)), text, runbook })
}

/// The other nodes that are down, or do not answer.
fn silent_nodes(cluster: &Cluster, roster: &Roster) -> Vec<Warning> {
    let silent = roster.nodes().filter_map(|node| {
        let since = match node.state() {
            NodeState::Down => node.since,
            _ => ago(cluster.silence_of(node.id())?),
        };
        let text = format!(
            "{} does not answer. Its clients connect to the other nodes, and nothing is lost, but there is one copy less of what it \
             stores. If it is gone for good, remove it: rollcall ctl node remove {}",
            node.name, node.name
        );
        let runbook = Some("/docs/runbooks#rollcalldown");
        Some(Warning { about: About::NodeSilent, since: Some(since), text, runbook })
    });
    silent.collect()
}

fn stalled_links(cluster: &Cluster) -> impl Iterator<Item = Warning> {
    let stalled = cluster.peers().into_iter().filter(|peer| peer.link_stalled_for >= LINK_STALL_THRESHOLD);
    stalled.map(|peer| Warning {
        about: About::LinkStalled,
        since: Some(ago(peer.link_stalled_for)),
        text: format!(
            "{} does not acknowledge the messages that this node forwards, so its clients do not get them. {} are waiting",
            peer.name, peer.waiting
        ),
        runbook: Some("/docs/runbooks#rollcallpeersilent"),
    })
}

fn sick_disks(cluster: &Cluster) -> impl Iterator<Item = Warning> {
    let own = cluster.disk_health().is_sick.then(|| cluster.config().node_name.clone());
    let others = cluster.peers().into_iter().filter(|peer| peer.has_sick_disk).map(|peer| peer.name);
    own.into_iter().chain(others).map(|name| Warning {
        about: About::DiskSlow,
        since: None,
        text: format!(
            "the disk of {name} is much slower than the others. That node leads nothing, and may lose its clients"
        ),
        runbook: Some("/docs/runbooks#rollcalldiskslow"),
    })
}

/// The zones that a group needs for its majority. A cluster within one zone is taken to be meant that way.
fn zones_at_risk(cluster: &Cluster, roster: &Roster) -> Vec<Warning> {
    let zones = roster.zones();
    let names = zones.names();
    if names.len() < 2 {
        return Vec::new();
    }
    let groups = cluster.groups();
    let at_risk = names.into_iter().filter_map(|zone| {
        let stopped = groups.iter().filter(|group| zones.depends_on(&group.voters, zone));
        let stopped: Vec<String> = stopped.map(GroupStatus::name).collect();
        let text = format!(
            "without the zone {zone}, there would be no majority for {}. Spread the nodes over at least three zones",
            stopped.join(", ")
        );
        let runbook = Some("/docs/runbooks#zones");
        (!stopped.is_empty()).then_some(Warning { about: About::ZoneAtRisk, since: None, text, runbook })
    });
    at_risk.collect()
}

/// Shards of which too many replicas do not answer, although the cluster as a whole has its majority.
fn stuck_shards(cluster: &Cluster, roster: &Roster, since: Option<u64>) -> Option<Warning> {
    let answers = |id: &NodeId| {
        let state = roster.node(*id).map(|node| node.state());
        matches!(state, Some(NodeState::Up | NodeState::Draining)) && cluster.silence_of(*id).is_none()
    };
    let is_stuck = |placement: &&Placement| {
        let members: Vec<NodeId> = placement.members().collect();
        placement.formed && members.iter().filter(|id| answers(id)).count() * 2 <= members.len()
    };
    let stuck = roster.placements().iter().filter(is_stuck).count();
    let all = roster.placements().len();
    let text = format!(
        "{stuck} of {all} shards have no majority of their replicas: messages for some sessions wait, and these clients \
         cannot connect. Start the nodes that are down"
    );
    let runbook = Some("/docs/runbooks#rollcallnoleader");
    (stuck > 0).then_some(Warning { about: About::ShardWithoutMajority, since, text, runbook })
}

/// The time that long ago, in milliseconds since 1970.
pub fn ago(time: Duration) -> u64 {
    wall_ms().saturating_sub(time.as_millis() as u64)
}

/// Warnings about listeners that let everybody in.
pub fn of_config(config: &Config) -> Vec<Warning> {
    let open = config.open_listeners().map(|(name, listener)| {
        let key = listener.anonymous.map_or("access.anonymous".to_owned(), |_| format!("listeners.{name}.anonymous"));
        let text = format!(
            "the listener {name} at {} is open: whoever can reach it may publish and subscribe to everything. Create a user \
             (rollcall ctl users set NAME) and set {key} = false",
            listener.bind
        );
        Warning { about: About::OpenListener, since: None, text, runbook: None }
    });
    open.collect()
}
