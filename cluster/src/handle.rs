//! [`Cluster`], the handle through which the broker uses the roster, the shards and the links to other nodes.
//!
//! It gives access to the local replica itself. Operations belong to its parts, each of which has a submodule.

pub(crate) mod admit;
mod attempt;
mod claim;
pub(crate) mod commands;
mod delayed;
pub(crate) mod files;
mod inboxes;
mod lifecycle;
mod members;
mod presence;
mod registry;
mod retained;
mod sessions;
mod shard_layout;
mod shared_groups;
mod status;
mod stopping;
mod subscriptions;
mod tenants;
mod upgrade;

use std::ops::Deref;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_state::roster::Roster;
use rollcall_storage::DataDir;
use rollcall_util::long_work::LongWorkQueue;

use crate::consensus::leader_client::LeaderAccess;
use crate::consensus::lease::NodeLeases;
use crate::consensus::state_budget::StateUse;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::memory::MemoryBudget;
use crate::node::supervisor::Supervisor;
use crate::recovery::backup::{BackupPauseError, ClusterBackup};
use crate::replica::RosterReplica;
use crate::replica::feed::EventFeed;
use crate::replica::presence_history::PresenceHistory;
use crate::shard::ShardRouter;
use crate::transport::forward::OutboundLinks;

pub use attempt::ConnectAttempt;
pub use claim::{ClaimOutcome, GrantedInbox};
pub use delayed::{DelayedMessages, DelayedPage, DelayedSelection};
pub use files::{FileExchange, FileFetchError};
pub use inboxes::{InboxGrant, Inboxes};
pub use lifecycle::{NodeLifecycle, NotReadyReason};
pub use members::{Members, OperationError};
pub use registry::Registry;
pub use retained::{EarlyReadIndexes, RetainedStore};
pub use sessions::Sessions;
pub use shard_layout::{ShardLayout, ShardStatus};
pub use shared_groups::SharedQueues;
pub use status::{ClusterStatus, PeerStatus, RaftGroupStatus, ShardTotals};
pub use subscriptions::{MAX_SUBSCRIPTION_SLICE_BYTES, SubscribeOutcome, SubscriptionLimits};
pub use tenants::{EnableTenantsError, Tenants};

/// A handle to the local node's part in the cluster. It is cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) inner: Arc<ClusterParts>,
}

/// What all clones of a [`Cluster`] share.
pub(crate) struct ClusterParts {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub leases: Arc<NodeLeases>,
    pub presence: Arc<PresenceHistory>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub leader_access: Arc<LeaderAccess>,
    pub sessions: Arc<Sessions>,
    pub registry: Registry,
    pub inboxes: Inboxes,
    pub retained: RetainedStore,
    pub delayed: DelayedMessages,
    pub shared_queues: SharedQueues,
    pub tenants: Tenants,
    pub members: Members,
    pub files: FileExchange,
    pub lifecycle: NodeLifecycle,
    pub status: ClusterStatus,
    /// Keeps the data directory locked.
    pub _data_dir: DataDir,
}

impl Cluster {
    pub fn sessions(&self) -> &Arc<Sessions> {
        &self.inner.sessions
    }

    pub fn registry(&self) -> &Registry {
        &self.inner.registry
    }

    pub fn inboxes(&self) -> &Inboxes {
        &self.inner.inboxes
    }

    pub fn retained(&self) -> &RetainedStore {
        &self.inner.retained
    }

    /// Returns how much of the state budget is in use. The caller must not hold a lock on replicated state.
    pub fn state_use(&self) -> StateUse {
        self.shards().state_budget().current_use()
    }

    /// Returns the queue in which this node's tasks with long work take turns.
    pub fn long_work(&self) -> &LongWorkQueue {
        &self.shards().long_work
    }

    pub fn delayed(&self) -> &DelayedMessages {
        &self.inner.delayed
    }

    pub fn shared_queues(&self) -> &SharedQueues {
        &self.inner.shared_queues
    }

    pub fn members(&self) -> &Members {
        &self.inner.members
    }

    pub fn files(&self) -> &FileExchange {
        &self.inner.files
    }

    pub fn lifecycle(&self) -> &NodeLifecycle {
        &self.inner.lifecycle
    }

    pub fn status(&self) -> &ClusterStatus {
        &self.inner.status
    }

    pub fn config(&self) -> &ClusterNodeConfig {
        &self.inner.config
    }

    pub fn memory(&self) -> &MemoryBudget {
        &self.config().memory
    }

    /// Returns the id of the local node.
    pub fn node_id(&self) -> NodeId {
        self.inner.replica.node_id()
    }

    /// Read-locks the local copy of the roster. Hold the guard briefly, because no log entry can be applied meanwhile.
    pub fn roster(&self) -> impl Deref<Target = Roster> + '_ {
        self.inner.replica.roster()
    }

    /// Returns the local roster replica, which also holds the routing table and the log clock.
    pub fn replica(&self) -> &Arc<RosterReplica> {
        &self.inner.replica
    }

    /// Returns the log of lifecycle events.
    pub fn events(&self) -> &EventFeed {
        self.inner.replica.feed()
    }

    /// Returns the route lease and the node lease of the local node.
    pub fn leases(&self) -> &Arc<NodeLeases> {
        &self.inner.leases
    }

    /// Returns the links that forward publishes to other nodes.
    pub fn links(&self) -> &Arc<OutboundLinks> {
        &self.inner.status.links
    }

    /// Returns the entry point for commands to shards.
    pub fn shards(&self) -> &Arc<ShardRouter> {
        &self.inner.inboxes.shards
    }

    /// Returns the shard that stores a client id's inbox or a topic's retained message.
    pub fn shard_of(&self, key: &str) -> GroupId {
        self.replica().shard_of(key)
    }

    /// Returns the ids of all shards in the cluster.
    pub fn all_shards(&self) -> Vec<GroupId> {
        (1..=self.roster().shards().count()).map(GroupId).collect()
    }

    /// Returns the monitor of free disk space.
    pub fn disk_space(&self) -> &DiskSpaceMonitor {
        &self.inner.disk_space
    }

    /// Returns the supervisor of this node's long-lived tasks.
    pub fn supervisor(&self) -> &Supervisor {
        &self.inner.config.supervisor
    }

    /// Captures a consistent backup with everything that was acknowledged before this call. Writes pause for a few
    /// milliseconds.
    ///
    /// # Errors
    /// [`BackupPauseError`] if a group has no leader, or a node is too busy.
    pub fn backup(&self) -> BoxFuture<'_, Result<ClusterBackup, BackupPauseError>> {
        Box::pin(ClusterBackup::capture(&self.inner.leader_access, &self.inner.presence))
    }
}
