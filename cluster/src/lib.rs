//! The clustering layer of Rollcall: replicates the roster and the shards with Raft, and forwards publishes between
//! nodes.
//!
//! The modules, from the top layer to the bottom:
//!
//! - `cluster`: [`Cluster`], the handle that the broker uses, and the gRPC service for other nodes
//! - `recovery`: backups, rebuilding a cluster from a backup or from one disk, and repairing a corrupt node
//! - `membership`: joining and leaving, shard placement, and the roster leader's maintenance work
//! - `presence`: keeps the local presence history up to date, and copies it between nodes
//! - `shared_group`: delivers the queues of shared subscriptions to their members
//! - `shard`: commands to shards, and reads from local and remote replicas
//! - `consensus`: batching and proposing commands, leases, and the glue to openraft
//! - `transport`: connections, streams and links between nodes
//! - `replica`: the local copies of the roster and the shards, and the event log
//! - `node`: the local node's configuration, clocks, certificates and disk
//!
//! Public functions that reach openraft return boxed futures, so that callers do not compile it again.
//!
//! The pure state machines in `rollcall-state` define what the log entries mean.

mod cluster;
mod consensus;
mod membership;
mod node;
mod presence;
mod recovery;
mod replica;
mod shard;
mod shared_group;
#[cfg(test)]
mod testing;
mod transport;

pub use cluster::files::FileFetchError;
pub use cluster::start::OpenedCluster;
pub use cluster::{
    ClaimOutcome, Cluster, ClusterStartError, ConnectAttempt, GroupStatus, NotReadyReason, OperationError, PeerStatus,
    ShardTotals, SubscribeOutcome, SubscriptionLimits,
};
pub use consensus::changes::ChangeStatus;
pub use consensus::error::ClusterError;
pub use consensus::groups::GroupError;
pub use consensus::lease;
pub use membership::balance;
pub use node::clock::next_tick;
pub use node::config::{ClusterNodeConfig, PresenceConfig};
pub use node::damage::DamageStatus;
pub use node::disk_health::DiskHealth;
pub use node::disk_space::DiskSpaceMonitor;
pub use node::fleet_load::FleetLoad;
pub use node::{meters, tls};
pub use recovery::{backup, recover, restore};
pub use replica::feed;
pub use replica::observer::ClusterObserver;
pub use replica::presence_history::{HistoryError, PresenceHistory};
pub use replica::retained_watermarks::RetainedWatermarks;
pub use replica::ticker::AdaptiveTicker;
pub use rollcall_storage::{DiskSpace, FileStore, FileStoreError, PendingFile, RaftLogStats, is_sha256};
pub use rollcall_util::supervisor::{NodeFailure, Supervisor};
pub use shard::{
    InboxDepth, InboxMessage, InboxReader, InboxState, OrderingPermit, ReadLimit, RetainFuture, RetainedMessagePage,
    RetainedReadPoint, ShardResponse, ShardResponseFuture,
};
pub use shared_group::{GroupMember, GroupMemberOptions, GroupMessage, QueueRoom, Settlement};
pub use transport::forward;
pub use transport::handshake_limiter::{HandshakeLimiter, HandshakePermit};
pub use transport::relay::{RelayError, RelayHandler, RelayResponse};
