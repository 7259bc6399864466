//! The shared components of a node. Only the startup sees all of them, and gives each task those that it uses.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_storage::{FileStore, FormerCluster, RepairMarker};
use tokio::sync::watch;

/// Handles to the components that several tasks use.
pub(super) struct ClusterComponents {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub leader_service: Arc<LeaderService>,
    pub leader_access: Arc<LeaderAccess>,
    pub peers: PeerConnections,
    pub callers: RecentCallers,
    pub peer_monitor: Arc<PeerMonitor>,
    pub local_status: Arc<LocalStatus>,
    pub leases: Arc<NodeLeases>,
    pub files: Arc<FileStore>,
    pub presence: Arc<PresenceHistory>,
    pub relay: RelayService,
    pub tenant_rates: Arc<TenantRates>,
    pub downtime_clock: Arc<DowntimeClock>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub admission: Arc<ReplicaAdmission>,
    pub disk_health: watch::Sender<DiskHealth>,
    pub state_budget: Arc<StateBudget>,
    pub repair_marker: RepairMarker,
    /// The cluster that this node must rejoin, as of its start.
    pub former_cluster: Option<FormerCluster>,
    /// The addresses of the nodes of another cluster of the same name that overlaps with this one.
    pub other_cluster: watch::Sender<Vec<String>>,
    /// The current `session.expiry_max`.
    pub session_expiry_max: Arc<Mutex<Option<Duration>>>,
}

impl ClusterComponents {
    /// Builds the components around the running roster group. It spawns no task.
    pub(super) fn new(
        config: Arc<ClusterNodeConfig>,
        replica: Arc<RosterReplica>,
        groups: Arc<RaftGroups>,
        leader_service: Arc<LeaderService>,
        peers: PeerConnections,
        disk: DiskComponents,
    ) -> Self {
        let DiskComponents { files, presence, downtime_clock, disk_space, repair_marker, former_cluster } = disk;
        let leases = Arc::new(NodeLeases::new(config.route_lease, config.node_lease));
        let admission = Arc::new(ReplicaAdmission::new(disk_space.clone()));
        let state_budget =
            Arc::new(StateBudget::new(config.memory.max_bytes(), replica.clone(), groups.clone(), disk_space.clone()));
        let disk_health = watch::Sender::default();
        let local_status = Arc::new(LocalStatus {
            config: config.clone(),
            replica: replica.clone(),
            groups: groups.clone(),
            callers: peers.callers(),
            leases: leases.clone(),
            downtime_clock: downtime_clock.clone(),
            disk_space: disk_space.clone(),
            admission: admission.clone(),
            state_budget: state_budget.clone(),
            disk_health: disk_health.clone(),
            is_stopping: AtomicBool::new(false),
            instance_id: rand::random::<u64>() | 1,
        });
        let leader_access = Arc::new(LeaderAccess {
            config: config.clone(),
            replica: replica.clone(),
            groups: groups.clone(),
            leader_service: leader_service.clone(),
            peers: peers.clone(),
        });
        let peer_monitor = PeerMonitor::new(
            config.clone(),
            replica.clone(),
            groups.clone(),
            peers.clone(),
            disk_space.clone(),
            admission.clone(),
            local_status.clone(),
        );
        ClusterComponents {
            tenant_rates: Arc::new(TenantRates::new(replica.clone(), peers.clone())),
            session_expiry_max: Arc::new(config.session_expiry_max.into()),
            config,
            replica,
            groups,
            leader_service,
            leader_access,
            callers: peers.callers(),
            peers,
            peer_monitor,
            local_status,
            leases,
            state_budget,
            files,
            presence,
            relay: RelayService::default(),
            downtime_clock,
            disk_space,
            admission,
            disk_health,
            repair_marker,
            former_cluster,
            other_cluster: watch::Sender::default(),
        }
    }
}

/// The components that come from the data directory.
pub(super) struct DiskComponents {
    pub files: Arc<FileStore>,
    pub presence: Arc<PresenceHistory>,
    pub downtime_clock: Arc<DowntimeClock>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub repair_marker: RepairMarker,
    pub former_cluster: Option<FormerCluster>,
}

/// Builds a struct whose fields before the `;` are clones of the components of the same name. The other fields follow
/// as in any struct expression.
macro_rules! with_components {
    ($node:expr, $type:ident { $($component:ident),+ $(; $($other_fields:tt)+)? }) => {
        $type { $($component: $node.$component.clone(),)+ $($($other_fields)+)? }
    };
}
pub(super) use with_components;

use crate::consensus::groups::RaftGroups;
use crate::consensus::leader_client::LeaderAccess;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::NodeLeases;
use crate::consensus::local_status::LocalStatus;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::consensus::state_budget::StateBudget;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_health::DiskHealth;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::downtime::DowntimeClock;
use crate::node::low_disk::ReplicaAdmission;
use crate::replica::RosterReplica;
use crate::replica::presence_history::PresenceHistory;
use crate::tenants::TenantRates;
use crate::transport::identity::RecentCallers;
use crate::transport::peers::PeerConnections;
use crate::transport::relay::RelayService;
