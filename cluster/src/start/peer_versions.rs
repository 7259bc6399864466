//! Keeps a node from starting among peers that are [too old](crate::transport::outdated) for a rolling upgrade.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rollcall_schema::ids::{NodeEpoch, NodeId};
use rollcall_state::roster::level::MIN_LEVEL;
use rollcall_storage::{has_served_at_level, is_data_dir_empty, record_served_level};
use tokio::sync::watch;
use tokio::time::sleep;

use super::ClusterStartError;
use crate::membership::hello::hello;
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::transport::outdated::is_outdated;
use crate::transport::peers::PeerConnections;

/// The id in this node's requests. Its real one is in the data directory, which is not open yet.
const UNKNOWN_NODE: NodeId = NodeId(0);

/// What a peer's responses show.
enum PeerVersion {
    Outdated,
    /// Its cluster has reached [`MIN_LEVEL`], and so runs without any outdated member.
    UpgradedCluster,
    /// Its version is recent enough, or it does not respond.
    Inconclusive,
}

/// Fails if an outdated peer is running, unless the cluster has already left it behind. It does not change the disk, so
/// the former version can start again.
pub(super) async fn check_peer_versions(
    config: &ClusterNodeConfig,
    peers: &PeerConnections,
) -> Result<(), ClusterStartError> {
    if has_served_at_level(&config.data_dir, MIN_LEVEL) {
        return Ok(());
    }
    let mut addresses: BTreeSet<String> = config.peers.iter().cloned().collect();
    // The members are listed only in the log, and `cluster.peers` may lack some. They call once per election timeout.
    if !is_data_dir_empty(&config.data_dir).unwrap_or(true) {
        sleep(config.election_timeout * 3 / 2).await;
        addresses.extend(peers.callers().addresses());
    }
    addresses.remove(&config.rpc_advertise);
    let query = async |address| (address, query_version(config, peers, address).await);
    let mut queries: FuturesUnordered<_> = addresses.iter().map(String::as_str).map(query).collect();
    let mut outdated = BTreeSet::new();
    while let Some((address, version)) = queries.next().await {
        match version {
            PeerVersion::UpgradedCluster => return Ok(()),
            PeerVersion::Outdated => drop(outdated.insert(address)),
            PeerVersion::Inconclusive => {}
        }
    }
    match outdated.first() {
        Some(address) => Err(ClusterStartError::OutdatedPeer { address: (*address).to_owned() }),
        None => Ok(()),
    }
}

/// Waits until this node is up, and then spares its later starts the check. A cluster that has left an outdated member behind
/// must come back after a power cut, although no peer can vouch for it then.
pub(super) async fn record_served_level_when_up(data_dir: PathBuf, mut epoch: watch::Receiver<NodeEpoch>) {
    if epoch.wait_for(|epoch| *epoch != NodeEpoch(0)).await.is_err() {
        return;
    }
    if let Err(error) = run_blocking(move || record_served_level(&data_dir, MIN_LEVEL)).await.flatten() {
        tracing::warn!(%error, "failed to record the feature level in the data directory");
    }
}

async fn query_version(config: &ClusterNodeConfig, peers: &PeerConnections, address: &str) -> PeerVersion {
    let Ok(peer) = hello(config, peers, UNKNOWN_NODE, address).await else { return PeerVersion::Inconclusive };
    if peer.feature_level >= MIN_LEVEL {
        return PeerVersion::UpgradedCluster;
    }
    match peers.ping(peer.node(), address, config.rpc_timeout).await {
        Some(reply) if is_outdated(&reply) => PeerVersion::Outdated,
        Some(_) | None => PeerVersion::Inconclusive,
    }
}
