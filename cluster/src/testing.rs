//! Fixtures for this crate's tests, and the internals that `tests/in_process` needs.
//!
//! A unit test that starts a node or a Raft instance would make the compiler optimize the whole crate a second time, which takes
//! minutes. Such tests are integration tests, and link the library that is already built. A public `async fn` that starts a node
//! would have the same effect, because what it calls is compiled even if no test uses it.

#[cfg(test)]
pub(crate) mod bodies;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use rollcall_schema::ids::{GroupId, LogIndex, NodeId};
use rollcall_schema::node::{BackupPart, FollowerVote};
use rollcall_schema::roster::{ConnectionLimits, PresenceSettings};
use rollcall_schema::shard::{DelayedLimits, InboxLimits, RetainedLimits};
use rollcall_storage::{EventLog, SnapshotStore};

use crate::Cluster;
use crate::consensus::groups::RaftGroup;
use crate::node::config::{ClusterNodeConfig, PresenceConfig};
use crate::node::meters::ClusterMetrics;
use crate::recovery::backup::part::serve_backup;
use crate::replica::RosterReplica;
use crate::replica::feed::EventFeed;

pub use crate::consensus::raft::log::LogStore;
pub use crate::consensus::raft::machine::{
    RaftGroupSnapshotBuilder, RaftGroupStateMachine, RaftSnapshot, SnapshotFile,
};
pub use crate::consensus::raft::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig};

/// The maximum number of unacknowledged messages on a link in tests.
pub(crate) const TEST_LINK_WINDOW: usize = 4;

/// Returns the configuration of a single test node.
pub fn test_config(route_lease: Duration) -> ClusterNodeConfig {
    ClusterNodeConfig {
        cluster_name: "test".into(),
        node_name: "a".into(),
        data_dir: PathBuf::from("unused"),
        disk_reserve_bytes: 0,
        disk_stall_timeout: Duration::from_secs(60),
        scrub_bytes_per_second: 1 << 20,
        zone: None,
        session_expiry_max: None,
        retained_limits: RetainedLimits { max_messages: 1 << 20, max_bytes: 1 << 30 },
        delayed_limits: DelayedLimits { max_messages: 1 << 20, max_bytes: 1 << 30 },
        max_delay: Duration::from_secs(3_600),
        max_delayed_publish_rate: 4_000,
        peers: Vec::new(),
        host_id: None,
        rpc_bind: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        rpc_advertise: "127.0.0.1:1".into(),
        tls: None,
        mqtt_address: "127.0.0.1:1883".into(),
        http_address: "127.0.0.1:8080".into(),
        version: "0".into(),
        limits: ConnectionLimits::default(),
        shards: 2,
        splits_automatically: false,
        replicas: 3,
        max_voters: 5,
        heartbeat_interval: Duration::from_millis(100),
        election_timeout: Duration::from_millis(500),
        route_lease,
        node_lease: Duration::from_secs(7),
        node_timeout: Duration::from_secs(10),
        batch_interval: Duration::ZERO,
        max_batch_commands: 100,
        roster_queue_capacity: 100,
        shard_queue_capacity: 100,
        shard_queue_bytes: 1 << 20,
        claim_timeout: Duration::from_secs(5),
        rpc_timeout: Duration::from_secs(1),
        link_window: TEST_LINK_WINDOW,
        link_window_bytes: 1 << 20,
        snapshot_after_bytes: 1 << 20,
        reap_batch_size: 100,
        finalize_after: None,
        max_stored_events: 100,
        max_cached_events: 100,
        presence: PresenceConfig {
            settings: PresenceSettings {
                grace_ms: 0,
                retention_ms: 86_400_000,
                flapping_connects: 10,
                flapping_window_ms: 300_000,
            },
            max_bytes: 1 << 30,
            heartbeat_interval: Duration::from_secs(3_600),
            simulated_history: None,
        },
        shared: Default::default(),
        internal_inbox_limits: InboxLimits::default(),
        inbox_limits: InboxLimits::default(),
        inbox_memory_bytes: 1 << 20,
        memory: crate::MemoryBudget::new(1 << 40).into(),
        meters: ClusterMetrics::default(),
        supervisor: Default::default(),
    }
}

/// Opens the roster's state machine, without a node.
pub fn open_roster_machine(events: EventLog, snapshots: SnapshotStore) -> io::Result<RaftGroupStateMachine> {
    let replica = Arc::new(RosterReplica::new(NodeId(1), EventFeed::new(events, 100, 100)));
    RaftGroupStateMachine::open(GroupId::ROSTER, replica, snapshots)
}

/// Direct access to a node's Raft instance for the roster.
pub struct RosterGroupProbe(Arc<RaftGroup>);

impl RosterGroupProbe {
    pub fn new(cluster: &Cluster) -> Option<Self> {
        cluster.inner.status.groups.get(GroupId::ROSTER).map(Self)
    }

    pub fn is_leader(&self) -> bool {
        self.0.leader_term().is_some()
    }

    pub fn follower_vote(&self) -> Option<FollowerVote> {
        self.0.follower_vote()
    }

    pub fn last_batch_index(&self) -> LogIndex {
        self.0.state.last_batch_index()
    }

    /// Returns whether a quorum confirms this node as the leader, for a read that `follower` has asked for.
    pub async fn confirms_leadership(&self, follower: Option<FollowerVote>) -> bool {
        self.0.read_index(follower).await.is_ok()
    }

    /// Pauses the group for a backup whose caller never continues.
    pub fn start_abandoned_backup(&self) -> BoxStream<'static, Result<BackupPart, tonic::Status>> {
        Box::pin(serve_backup(self.0.clone(), stream::pending()))
    }

    pub async fn stop_raft(&self) -> Result<(), tokio::task::JoinError> {
        self.0.raft.shutdown().await
    }
}
