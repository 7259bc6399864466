//! Keeps a node from starting among peers that are [too old](crate::transport::outdated) for a rolling upgrade.

use std::collections::BTreeSet;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rollcall_schema::ids::NodeId;
use rollcall_state::roster::level::MIN_LEVEL;
use rollcall_storage::DataDir;
use tokio::time::sleep;

use super::ClusterStartError;
use crate::membership::hello::hello;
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
    let mut addresses: BTreeSet<String> = config.peers.iter().cloned().collect();
    // Opening this directory would lock the former version out. Any other members call once per election timeout.
    if config.lacks_peers() && DataDir::has_earlier_format(&config.data_dir) {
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
