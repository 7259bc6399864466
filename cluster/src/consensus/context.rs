//! The components that the background tasks of a node share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rollcall_storage::{FileStore, FormerCluster, RepairMarker};
use tokio::sync::watch;

use crate::consensus::groups::RaftGroups;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::NodeLeases;
use crate::consensus::rounds::ProposalRounds;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_health::DiskHealth;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::RosterReplica;
use crate::replica::presence_history::PresenceHistory;
use crate::transport::identity::RecentCallers;
use crate::transport::peers::PeerConnections;
use crate::transport::relay::RelayService;

/// Handles to the core components of a running node.
pub(crate) struct NodeContext {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub leader_service: Arc<LeaderService>,
    pub peers: PeerConnections,
    pub callers: RecentCallers,
    pub leases: Arc<NodeLeases>,
    pub files: Arc<FileStore>,
    pub presence: Arc<PresenceHistory>,
    pub rounds: Arc<ProposalRounds>,
    pub relay: RelayService,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub disk_health: watch::Sender<DiskHealth>,
    pub repair_marker: RepairMarker,
    /// The cluster that this node must rejoin, as of its start.
    pub former_cluster: Option<FormerCluster>,
    /// Set once the node has been asked to stop.
    pub is_stopping: AtomicBool,
    /// A random id of this process. It distinguishes the node from a duplicate that runs on a copy of its data
    /// directory.
    pub instance_id: u64,
}
