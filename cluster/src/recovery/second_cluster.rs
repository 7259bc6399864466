//! Returns a node to its cluster after it has formed a second one.
//!
//! An empty node without `cluster.peers` cannot tell a first start from the loss of its disk. If its former cluster does not
//! call in time, it forms one of its own. When that call comes, it stops serving and restarts. Once a majority of the former
//! cluster is running, it sets the second cluster's data aside and joins as a new node.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use rollcall_proto::ids::{GroupId, NodeId};
use rollcall_proto::schema::node::HelloReply;
use rollcall_storage::{DataDir, FormerCluster};
use rollcall_util::supervisor::NodeFailure;
use tokio::time::{Instant, sleep};

use super::repair::MAJORITY_TIMEOUT;
use super::stored_data::{DiskError, io_error_in};
use crate::consensus::context::NodeContext;
use crate::membership::bootstrap::hello;
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::transport::identity::RecentCallers;
use crate::transport::peers::PeerConnections;

/// Takes this node out of service if it is a cluster by itself, and another cluster calls it as a member.
pub(crate) async fn watch_for_former_cluster(context: Arc<NodeContext>) {
    let NodeContext { config, replica, groups, peers, callers, leases, .. } = &*context;
    let mut calls = callers.watch();
    let address = loop {
        let is_alone =
            groups.get(GroupId::ROSTER).is_some_and(|roster| roster.members().keys().eq([&replica.node_id()]));
        let cluster_id = replica.roster().cluster_id();
        if is_alone && cluster_id != 0 {
            // A recovered or restored cluster keeps its id, and the nodes that it has left behind may still call.
            let is_former = |reply: &HelloReply| reply.has_predecessor && reply.cluster_id != cluster_id;
            let addresses = callers.addresses().into_iter().collect();
            if let Some(address) =
                find_peer(config, &peers.separate_pool(), replica.node_id(), addresses, is_former).await
            {
                break address;
            }
        }
        sleep(if is_alone || cluster_id == 0 { config.election_timeout } else { config.node_timeout }).await;
        if calls.changed().await.is_err() {
            return;
        }
    };

    leases.revoke_permanently();
    let difference = format!(
        "it has formed a second cluster after losing its disk, and is still a member of that of {address}. What it has \
         acknowledged since is not in that cluster"
    );
    let former = FormerCluster { second_node_id: replica.node_id().0, address };
    let data_dir = config.data_dir.clone();
    config.supervisor.fail(match run_blocking(move || former.write(&data_dir)).await.flatten() {
        Ok(()) => NodeFailure::Diverged(difference),
        Err(error) => NodeFailure::Disk(format!("{error}, while recording that {difference}")),
    });
}

/// Discards the data of the second cluster, once the former one has shown that it has a majority.
///
/// # Errors
/// If it has not done so in time. Nothing has been changed then.
pub(crate) async fn discard_second_cluster(
    config: &ClusterNodeConfig,
    peers: &PeerConnections,
    callers: &RecentCallers,
    data_dir: DataDir,
    former: FormerCluster,
) -> Result<(), DiskError> {
    tracing::error!(address = former.address, "waiting until this node's former cluster has a majority, to rejoin it");
    let me = NodeId(data_dir.node_id());
    // The cluster may have been recovered meanwhile, without the predecessor.
    let has_majority =
        |reply: &HelloReply| reply.has_quorum && (reply.has_predecessor || reply.rpc_address == former.address);
    let deadline = Instant::now() + MAJORITY_TIMEOUT;
    while Instant::now() < deadline {
        let addresses = callers.addresses().into_iter().chain([former.address.clone()]).collect();
        if let Some(address) = find_peer(config, peers, me, addresses, has_majority).await {
            tracing::warn!(
                address,
                "discarding the data of the second cluster, and joining the former one as a new node"
            );
            let written = FormerCluster { second_node_id: me.0, address }.write(data_dir.path());
            return written.and_then(|()| data_dir.discard()).map_err(|source| io_error_in(config, source));
        }
        sleep(config.election_timeout).await;
    }
    Err(DiskError::SecondCluster { address: former.address })
}

/// Returns one of `addresses` whose response to a hello is accepted.
async fn find_peer(
    config: &ClusterNodeConfig,
    peers: &PeerConnections,
    me: NodeId,
    addresses: BTreeSet<String>,
    accept: impl Fn(&HelloReply) -> bool,
) -> Option<String> {
    let replies = join_all(addresses.iter().map(|address| hello(config, peers, me, address))).await;
    addresses.into_iter().zip(replies).find(|(_, reply)| reply.as_ref().is_ok_and(&accept)).map(|(address, _)| address)
}
