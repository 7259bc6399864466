//! The clustering layer of Rollcall: replicates the roster and the shards with Raft, and forwards publishes between
//! nodes.
//!
//! The modules, from the top layer to the bottom:
//!
//! - `start`: opens the data, builds the components and spawns their tasks
//! - `service`: the gRPC service for other nodes
//! - `handle`: [`Cluster`] and its parts, which the broker uses
//! - `recovery`: backups, rebuilding a cluster from a backup or from the disks that are left, and repairing a corrupt node
//! - `membership`: joining and leaving, shard placement, and the roster leader's maintenance work
//! - `presence`: keeps the local presence history up to date, and copies it between nodes
//! - `shared_group`: delivers the queues of shared subscriptions to their members
//! - `shard`: commands to shards, and reads from local and remote replicas
//! - `tenants`: the quotas that are in force, and the limits on rates and events
//! - `consensus`: batching and proposing commands, leases, the state budget, and the glue to openraft
//! - `admission`: why something has to wait, or is refused
//! - `transport`: connections, streams and links between nodes
//! - `replica`: the local copies of the roster and the shards, and the event log
//! - `node`: the local node's configuration, clocks, certificates and disk
//!
//! Public functions that reach openraft return boxed futures, so that callers do not compile it again.
//!
//! The pure state machines in `rollcall-state` define what the log entries mean.

mod admission;
mod consensus;
mod handle;
mod membership;
mod node;
mod presence;
mod recovery;
mod replica;
mod service;
mod shard;
mod shared_group;
mod start;
mod tenants;
#[doc(hidden)]
pub mod testing;
mod transport;

pub use admission::{NotAdmitted, ReachedLimit, WaitCause};
pub use consensus::changes::ChangeStatus;
pub use consensus::error::ClusterError;
pub use consensus::groups::RaftGroupError;
pub use consensus::lease;
pub use consensus::link_health::LinkFault;
pub use consensus::state_budget::StateUse;
pub use handle::admit::{MessageOrigin, StoragePermit, StorageTarget};
pub use handle::{
    ClaimOutcome, Cluster, ClusterStatus, ConnectAttempt, DelayedMessages, DelayedPage, DelayedSelection,
    EarlyReadIndexes, EnableTenantsError, FileExchange, FileFetchError, GrantedInbox, InboxGrant, Inboxes,
    MAX_SUBSCRIPTION_SLICE_BYTES, Members, NodeLifecycle, NotReadyReason, OperationError, PeerStatus, RaftGroupStatus,
    Registry, RetainedStore, Sessions, ShardLayout, ShardStatus, ShardTotals, SharedQueues, SubscribeOutcome,
    SubscriptionLimits, Tenants,
};
pub use membership::balance;
pub use membership::placement::SplitObstacle;
pub use node::clock::next_tick;
pub use node::config::{ClusterNodeConfig, PresenceConfig};
pub use node::damage::{DamageStatus, SECOND_CLUSTER_ADVICE};
pub use node::disk_health::DiskHealth;
pub use node::disk_space::DiskSpaceMonitor;
pub use node::memory::{HELD_READER_POLL_INTERVAL, MemoryBudget, MemoryPressure};
pub use node::supervisor::{NodeFailure, Supervisor};
pub use node::{meters, tls};
pub use recovery::{backup, recover, restore};
pub use replica::feed;
pub use replica::observer::{ClusterObserver, DeliveryReceipt};
pub use replica::presence_history::{HistoryError, PresenceHistory};
pub use replica::progress::MAX_REPLICA_LAG;
pub use replica::retained_watermarks::RetainedWatermarks;
pub use replica::ticker::AdaptiveTicker;
pub use rollcall_state::delayed::{DelayedId, DelayedMessage};
pub use rollcall_storage::{
    DiskSpace, FileStore, FileStoreError, PendingFile, RaftLogStats, is_data_dir_empty, is_sha256, node_entries,
};
pub use shard::tenant_storage::TenantStorage;
pub use shard::{
    DELAY_QUEUE_CONNECTION, InboxDepth, InboxMessage, InboxReader, InboxState, OrderingPermit, PublishSource,
    ReadLimit, RetainFuture, RetainedMessagePage, RetainedReadPoint, ShardResponse, ShardResponseFuture,
    SpillAllowance,
};
pub use shared_group::{Settlement, SharedGroupMember, SharedGroupMemberOptions, SharedGroupMessage};
pub use start::{ClusterStartError, OpenedCluster};
pub use tenants::{RateLimiter, TenantRates};
pub use transport::forward;
pub use transport::handshake_limiter::{HandshakeLimiter, HandshakePermit};
pub use transport::relay::{RelayError, RelayHandler, RelayResponse};
