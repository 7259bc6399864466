//! Notices another cluster of the same name that counts this node, or its address, among its own.
//!
//! An empty node without `cluster.peers` cannot tell a first start from the loss of its disk. If its former cluster does not
//! call in time, it forms one of its own. Once that cluster has a majority, and several of its members confirm that they
//! miss this node, it restarts, sets the second cluster's data aside and joins as a new node.
//!
//! In every other case, such as old nodes that run beside a recovered one, no node can tell which cluster is wanted. Both
//! keep serving, and warn the operator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::HelloReply;
use rollcall_storage::{DataDir, FormerCluster};
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::divergence::record_and_stop;
use super::repair::MAJORITY_TIMEOUT;
use super::stored_data::{DiskError, io_error_in};
use crate::consensus::groups::{RaftGroup, RaftGroups};
use crate::consensus::lease::NodeLeases;
use crate::membership::hello::hello_all;
use crate::node::config::ClusterNodeConfig;
use crate::node::damage::SECOND_CLUSTER_ADVICE;
use crate::replica::RosterReplica;
use crate::transport::identity::RecentCallers;
use crate::transport::peers::PeerConnections;

/// How many members of a former cluster must miss this node before it gives up its data.
const MIN_WITNESSES: usize = 2;

/// Responses to a hello, by address.
type HelloReplies = BTreeMap<String, HelloReply>;

/// The task that asks the nodes which call this one whether they belong to another cluster.
pub(crate) struct OtherClusterWatcher {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub peers: PeerConnections,
    pub callers: RecentCallers,
    pub leases: Arc<NodeLeases>,
    pub other_cluster: watch::Sender<Vec<String>>,
}

impl OtherClusterWatcher {
    /// Reports the nodes of other clusters, and takes this node out of service if its own is provably the second one.
    pub(crate) async fn run(self) {
        let Self { config, replica, groups, callers, other_cluster, .. } = &self;
        let mut calls = callers.watch();
        let address = loop {
            let Some(roster) = groups.get(GroupId::ROSTER) else { return };
            // A cluster with several voters, or one that was recovered or has shrunk, is an operator's work, and keeps
            // its nodes.
            let may_be_second = roster.voters().len() <= 1 && !replica.roster().nodes().has_removed();
            let mut others = self.find_other_cluster(&roster).await;
            drop(roster);
            let addresses: Vec<String> = others.keys().cloned().collect();
            // A recovered or restored cluster keeps its id.
            others.retain(|_, reply| may_be_second && reply.cluster_id != replica.roster().cluster_id());
            if let Some(address) = confirmed_former_cluster(config, &others) {
                break address;
            }
            let previous = other_cluster.send_replace(addresses.clone());
            if previous.is_empty() && !addresses.is_empty() {
                tracing::error!(
                    ?addresses,
                    "another cluster of the same name runs beside this one. {SECOND_CLUSTER_ADVICE}"
                );
            }
            sleep(if may_be_second { config.election_timeout } else { config.route_lease }).await;
            if addresses.is_empty() && calls.changed().await.is_err() {
                return;
            }
        };

        let difference = format!(
            "it has formed a second cluster after losing its disk, and is still a member of that of {address}. What it has \
         acknowledged since is not in that cluster"
        );
        let former = FormerCluster { second_node_id: replica.node_id().0, address };
        let data_dir = config.data_dir.clone();
        record_and_stop(&config.supervisor, &self.leases, difference, move || former.write(&data_dir)).await;
    }

    /// Asks the nodes that have called this one, and returns those of another cluster that overlaps with this one.
    async fn find_other_cluster(&self, group: &RaftGroup) -> HelloReplies {
        let Self { config, replica, peers, callers, leases, other_cluster, .. } = self;
        if replica.roster().cluster_id() == 0 {
            return HelloReplies::new();
        }
        let mut foreign_nodes = BTreeSet::from_iter(callers.addresses());
        foreign_nodes.extend(other_cluster.get());
        foreign_nodes.retain(|address| {
            let roster = replica.roster();
            !roster.nodes().iter().any(|node| node.rpc_address == *address && !roster.nodes().is_down(node.id()))
        });
        // The pool is dropped after this poll, so that no connection to another cluster stays open.
        let mut replies = hello_with_witnesses(config, &peers.separate_pool(), replica.node_id(), foreign_nodes).await;
        replies.retain(|_, reply| {
            let is_separate = !reply.is_member && group.member(reply.node()).is_none();
            let roster = replica.roster();
            // With the same id, one side was recovered or restored. That matters only while both serve.
            let overlaps = if reply.cluster_id == roster.cluster_id() {
                reply.has_quorum && leases.has_recent_quorum_contact()
            } else {
                reply.has_predecessor
            };
            is_separate && overlaps
        });
        replies
    }
}

/// Sends a hello to `addresses`, and then to the other members of any cluster that misses this node.
async fn hello_with_witnesses(
    config: &ClusterNodeConfig,
    peers: &PeerConnections,
    me: NodeId,
    addresses: BTreeSet<String>,
) -> HelloReplies {
    let mut replies = hello_all(config, peers, me, addresses).await;
    let named = replies.values().filter(|reply| reply.has_quorum).flat_map(|reply| &reply.member_addresses);
    let witnesses = named.filter(|address| !replies.contains_key(*address)).cloned().collect();
    replies.extend(hello_all(config, peers, me, witnesses).await);
    replies
}

/// Returns an address of a cluster that has a majority, and in which [`MIN_WITNESSES`] nodes know a member with this node's
/// name and address.
fn confirmed_former_cluster(config: &ClusterNodeConfig, replies: &HelloReplies) -> Option<String> {
    let mut witnesses_by_cluster: BTreeMap<u64, BTreeSet<NodeId>> = BTreeMap::new();
    for (address, reply) in replies {
        let has_same_name = reply.predecessor_name.as_ref() == Some(&config.node_name);
        if reply.has_quorum && has_same_name {
            let witnesses = witnesses_by_cluster.entry(reply.cluster_id).or_default();
            witnesses.insert(reply.node());
            if witnesses.len() >= MIN_WITNESSES {
                return Some(address.clone());
            }
        }
    }
    None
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
    let deadline = Instant::now() + MAJORITY_TIMEOUT;
    while Instant::now() < deadline {
        let addresses = callers.addresses().into_iter().chain([former.address.clone()]).collect();
        let replies = hello_with_witnesses(config, peers, me, addresses).await;
        if let Some(address) = confirmed_former_cluster(config, &replies) {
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
