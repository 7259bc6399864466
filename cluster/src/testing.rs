//! Fixtures that the tests of several modules share.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use metrics::Counter;
use rollcall_schema::roster::{ConnectionLimits, PresenceSettings};
use rollcall_schema::shard::{InboxLimits, RetainedLimits};
use rollcall_storage::{DataDir, DataDirIdentity, RaftLog, RaftLogOptions, SpillOptions, SpillStore};

use crate::node::config::{ClusterNodeConfig, PresenceConfig};
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::meters::ClusterMetrics;
use crate::replica::observer::NoBroker;
use crate::replica::spill::SpillManager;
use crate::{Cluster, ClusterStartError};

/// The maximum number of unacknowledged messages on a link in tests.
pub(crate) const TEST_LINK_WINDOW: usize = 4;

/// Returns the configuration of a single test node.
pub(crate) fn test_config(route_lease: Duration) -> ClusterNodeConfig {
    ClusterNodeConfig {
        cluster_name: "test".into(),
        node_name: "a".into(),
        data_dir: PathBuf::from("unused"),
        disk_reserve_bytes: 0,
        disk_stall_timeout: Duration::from_secs(60),
        scrub_bytes_per_second: 1 << 20,
        zone: None,
        retained_limits: RetainedLimits { max_messages: 1 << 20, max_bytes: 1 << 30 },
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
        meters: ClusterMetrics::default(),
        supervisor: Default::default(),
    }
}

/// Starts a node without a broker.
pub(crate) async fn start_node(config: ClusterNodeConfig) -> Result<Cluster, ClusterStartError> {
    Ok(Cluster::open(config).await?.start(Weak::<NoBroker>::new()))
}

/// Opens a spill store, with its log and disk monitor, below `dir`.
pub(crate) fn open_spill_manager(dir: &Path) -> Arc<SpillManager> {
    let log = RaftLog::open(&dir.join("log"), RaftLogOptions::default()).expect("failed to open the log");
    let bodies = SpillStore::open(&dir.join("bodies"), SpillOptions::default()).expect("failed to open the store");
    let identity = DataDirIdentity { cluster: "c".into(), node: "n".into() };
    let data_dir = DataDir::open(&dir.join("node"), &identity, 7).expect("failed to open the data directory");
    let disk = DiskSpaceMonitor::open(&data_dir, 0).expect("failed to read the free space");
    SpillManager::new(bodies, log, Counter::noop(), Arc::new(disk))
}
