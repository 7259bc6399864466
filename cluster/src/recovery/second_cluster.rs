//! Returns a node to its cluster after it has formed a second one.
//!
//! An empty node without `cluster.peers` cannot tell a first start from the loss of its disk. If its former cluster does not
//! call in time, it forms one of its own. When that call comes, it stops serving and restarts. Once a majority of the former
//! cluster is running, it sets the second cluster's data aside and joins as a new node.

use std::sync::Arc;

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::HelloReply;
use rollcall_storage::{DataDir, FormerCluster};
use tokio::time::{Instant, sleep};

use super::divergence::record_and_stop;
use super::repair::MAJORITY_TIMEOUT;
use super::stored_data::{DiskError, io_error_in};
use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroup;
use crate::membership::hello::hello_all;
use crate::node::config::ClusterNodeConfig;
use crate::transport::identity::RecentCallers;
use crate::transport::log_once::LogOnce;
use crate::transport::peers::PeerConnections;

/// Takes this node out of service if another cluster calls it as a member, and its own cluster is that second one.
pub(crate) async fn watch_for_former_cluster(context: Arc<NodeContext>) {
    let NodeContext { config, replica, groups, callers, .. } = &*context;
    let mut calls = callers.watch();
    let log_once = LogOnce::default();
    let address = loop {
        let Some(roster) = groups.get(GroupId::ROSTER) else { return };
        // A cluster with several voters, or one that was recovered or has shrunk, is an operator's work, and keeps its nodes.
        let may_be_second = roster.voters().len() <= 1 && !replica.roster().has_removed_nodes();
        if let Some(address) = find_former_cluster(&context, &roster).await {
            if may_be_second {
                break address;
            } else if log_once.is_new(&address, "") {
                tracing::error!(
                    address,
                    "another cluster of the same name has a member at this node's address. Stop one of the two clusters, and \
                     let its nodes join the other with empty disks"
                );
            }
        }
        drop(roster);
        sleep(if may_be_second { config.election_timeout } else { config.node_timeout }).await;
        if calls.changed().await.is_err() {
            return;
        }
    };

    let difference = format!(
        "it has formed a second cluster after losing its disk, and is still a member of that of {address}. What it has \
         acknowledged since is not in that cluster"
    );
    let former = FormerCluster { second_node_id: replica.node_id().0, address };
    let data_dir = config.data_dir.clone();
    record_and_stop(&context, difference, move || former.write(&data_dir)).await;
}

/// Returns the address of a caller that belongs to another cluster, in which this node has a predecessor.
async fn find_former_cluster(context: &NodeContext, roster: &RaftGroup) -> Option<String> {
    let NodeContext { config, replica, peers, callers, .. } = context;
    let cluster_id = Some(replica.roster().cluster_id()).filter(|id| *id != 0)?;
    let members: Vec<String> = roster.members().into_keys().filter_map(|member| roster.address_of(member)).collect();
    let strangers = callers.addresses().into_iter().filter(|address| !members.contains(address)).collect();
    // A recovered or restored cluster keeps its id, and the nodes that it has left behind may still call. Several nodes give
    // way only to a majority.
    let is_former = |reply: &HelloReply| {
        reply.has_predecessor && reply.cluster_id != cluster_id && (members.len() == 1 || reply.has_quorum)
    };
    // The pool is dropped after this poll, so that no connection to a stranger stays open.
    let replies = hello_all(config, &peers.separate_pool(), replica.node_id(), strangers).await;
    replies.into_iter().find(|(_, reply)| is_former(reply)).map(|(address, _)| address)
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
        let replies = hello_all(config, peers, me, addresses).await;
        if let Some((address, _)) = replies.into_iter().find(|(_, reply)| has_majority(reply)) {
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
