//! What the parts of this node share.

use std::sync::Arc;

use rollcall_storage::Files;
use tokio::sync::watch;

use crate::consensus::groups::Groups;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::Leases;
use crate::node::config::Config;
use crate::node::disk_health::DiskHealth;
use crate::node::space::Space;
use crate::replica::Replica;
use crate::transport::peers::Peers;
use crate::transport::relay::Relay;

pub(crate) struct NodeContext {
    pub config: Arc<Config>,
    pub replica: Arc<Replica>,
    pub groups: Arc<Groups>,
    pub leader_service: Arc<LeaderService>,
    pub peers: Peers,
    pub leases: Arc<Leases>,
    pub files: Arc<Files>,
    pub relay: Relay,
    pub space: Arc<Space>,
    pub disk_health: watch::Sender<DiskHealth>,
    /// A random number for this start, which tells this process from a copy with the same identity.
    pub instance: u64,
}
