//! The replicated roster and the shards: what nodes decide together, and what each of them does with it.
//!
//! The folders from top to bottom; each uses only those below it:
//!
//! - `cluster`: [`Cluster`], the one handle that the program around it uses, and what this node answers to others
//! - `recovery`: backups, a cluster made again from one or from one disk, and the repair of a damaged node
//! - `membership`: who is in the cluster, which shards are where, and what the leader does for all nodes
//! - `shard`: this node's copies of shards, and the way to those it has none of
//! - `consensus`: commands on their way into the logs, leases, and Raft
//! - `transport`: what nodes say to each other, and over which connections
//! - `replica`: this node's copy of the roster, its events, and who waits for an answer
//! - `node`: this node by itself: configuration, clocks, certificates, disk
//!
//! Public functions that reach openraft return boxed futures, so that callers do not compile it again.
//!
//! What the logs mean is defined by the pure state machines in `rollcall-state`.

mod cluster;
mod consensus;
mod membership;
mod node;
mod recovery;
mod replica;
mod shard;
// The simulation replaces functions of Linux's C library.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod simulation;
#[cfg(test)]
mod testing;
mod transport;

pub use cluster::files::FileFetchError;
pub use cluster::{
    ClaimOutcome, Cluster, GroupStatus, NotReadyReason, PeerStatus, ShardTotals, OperationError, ClusterStartError, SubscribeOutcome, SubscriptionLimits,
};
pub use consensus::changes::ChangeStatus;
pub use consensus::groups::GroupError;
pub use consensus::lease;
pub use consensus::error::ClusterError;
pub use membership::balance;
pub use node::clock::next_tick;
pub use node::config::ClusterNodeConfig;
pub use node::damage::DamageStatus;
pub use node::disk_health::DiskHealth;
pub use node::disk_space::DiskSpaceMonitor;
pub use node::{meters, tls};
pub use recovery::{backup, recover, restore};
pub use replica::retained_watermarks::RetainedWatermarks;
pub use replica::ticker::AdaptiveTicker;
pub use replica::{ClusterObserver, feed};
pub use rollcall_storage::{FileStoreError, FileStore, RaftLogStats, PendingFile, DiskSpace, is_sha256};
pub use rollcall_util::supervisor::{NodeFailure, Supervisor};
pub use shard::{
    ShardResponseFuture, InboxDepth, InboxMessage, InboxReader, InboxState, RetainedReadPoint, ReadLimit, RetainFuture, RetainedMessagePage, ShardResponse,
    OrderingPermit,
};
pub use transport::forward;
pub use transport::handshake_limiter::{HandshakePermit, HandshakeLimiter};
pub use transport::relay::{RelayHandler, RelayError, RelayResponse};
