//! The settings of the clustering layer. Each field names the configuration key that it comes from.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::ids::GroupId;
use rollcall_schema::roster::{ConnectionLimits, NodePresenceConfig, PresenceSettings};
use rollcall_schema::shard::{DelayedLimits, InboxLimits, RetainedLimits};
use rollcall_state::shard_map::ShardMap;
use rollcall_state::shared_group::SharedGroupDefaults;

use crate::node::memory::MemoryBudget;
use crate::node::meters::ClusterMetrics;
use crate::node::supervisor::Supervisor;
use crate::node::tls::NodeTlsConfig;

/// Everything that [`Cluster::open`](crate::Cluster::open) needs to run a node.
#[derive(Debug, Clone)]
pub struct ClusterNodeConfig {
    /// `cluster.name`. Nodes with different cluster names reject each other.
    pub cluster_name: String,
    /// `node.name`, which is unique in the cluster.
    pub node_name: String,
    /// `node.data_dir`
    pub data_dir: PathBuf,
    /// `disk.reserve`: how much of the disk is kept free.
    pub disk_reserve_bytes: u64,
    /// `disk.stall_timeout`: the node exits if a write takes this long while the other nodes' disks work.
    pub disk_stall_timeout: Duration,
    /// `disk.scrub_rate`: how fast files are read in the background to detect corruption.
    pub scrub_bytes_per_second: u64,
    /// `node.zone`: the failure domain. Voters and replicas are spread across zones.
    pub zone: Option<String>,
    /// `cluster.peers`: the RPC addresses of the initial members, including this node. Empty for a single node.
    pub peers: Vec<String>,
    /// `node.host_id`: the host on which the node runs. A removed node that is started on another host discards its
    /// data and joins as a new one.
    pub host_id: Option<String>,
    /// `cluster.rpc_bind`: the address on which this node listens for other nodes.
    pub rpc_bind: SocketAddr,
    /// `cluster.rpc_advertise`: this node's address as the others list it in `cluster.peers`.
    pub rpc_advertise: String,
    /// `cluster.tls`. Without it, nodes use unencrypted gRPC.
    pub tls: Option<NodeTlsConfig>,
    /// `node.advertise_mqtt`: the `ip:port` that events show as their `node`.
    pub mqtt_address: String,
    /// The address of this node's HTTP API, for the node list.
    pub http_address: String,
    /// The program's version, for the node list.
    pub version: String,
    /// `limits.*`. They are used only when the cluster is formed.
    pub limits: ConnectionLimits,
    /// `cluster.shards`: the number of shards. It is used only when the cluster is formed.
    pub shards: u32,
    /// Whether `cluster.shards` is `auto`.
    pub splits_automatically: bool,
    /// `cluster.replicas`: the number of replicas of each shard. It is used only when the cluster is formed.
    pub replicas: u32,
    /// `cluster.voters`: the maximum number of voters in the roster group.
    pub max_voters: usize,
    /// `cluster.heartbeat_interval`: the time between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// `cluster.election_timeout`: the minimum election timeout. The maximum is a third longer.
    pub election_timeout: Duration,
    /// `cluster.route_lease`: how long a node may match publishes without contact to the leader.
    pub route_lease: Duration,
    /// `cluster.lease`: how long a node may keep its connections without contact to the leader.
    pub node_lease: Duration,
    /// `cluster.node_timeout`: how long a node may be without a lease before it is declared down.
    pub node_timeout: Duration,
    /// `cluster.finalize_after`: how long after the last node's upgrade the feature level rises. `None` for never.
    pub finalize_after: Option<Duration>,
    /// `cluster.batch_interval`: how long each batch waits for further commands.
    pub batch_interval: Duration,
    /// `cluster.max_batch_commands`: the maximum number of commands in one batch.
    pub max_batch_commands: usize,
    /// `cluster.max_pending_commands`: how many roster commands may be queued. Further callers wait.
    pub roster_queue_capacity: usize,
    /// `cluster.max_pending_shard_commands`: how many commands may be queued for one shard.
    pub shard_queue_capacity: usize,
    /// `cluster.max_pending_shard_bytes`: the maximum size of the commands that are queued for one shard.
    pub shard_queue_bytes: usize,
    /// `cluster.claim_timeout`: how long a caller waits for its command to be applied.
    pub claim_timeout: Duration,
    /// `cluster.rpc_timeout`: the timeout of one request between nodes.
    pub rpc_timeout: Duration,
    /// `cluster.link_window`: the maximum number of unacknowledged messages on a link.
    pub link_window: usize,
    /// `cluster.link_window_bytes`: the maximum size of the unacknowledged messages on a link.
    pub link_window_bytes: usize,
    /// `cluster.snapshot_threshold`: the size of a group's log that triggers a snapshot.
    pub snapshot_after_bytes: u64,
    /// `cluster.reap_batch_size`: how many sessions of a dead node one command releases.
    pub reap_batch_size: u32,
    /// `session.expiry_max` at the start. [`Sessions::set_expiry_max`](crate::Sessions::set_expiry_max) changes it.
    pub session_expiry_max: Option<Duration>,
    /// `events.max_stored`: how many events are kept on disk.
    pub max_stored_events: u64,
    /// `events.cache_size`: how many of the latest events are cached in memory.
    pub max_cached_events: usize,
    pub presence: PresenceConfig,
    /// `inbox.max_messages`, `inbox.max_bytes` and `inbox.overflow`, for inboxes that are opened through this node.
    pub inbox_limits: InboxLimits,
    /// `sinks.max_messages` and `sinks.max_bytes`: the inbox limits of internal sessions.
    pub internal_inbox_limits: InboxLimits,
    /// `shared.*`: the settings of shared subscriptions that their declarations do not replace.
    pub shared: SharedGroupDefaults,
    /// `retained.max_messages` and `retained.max_bytes`, for the whole cluster.
    pub retained_limits: RetainedLimits,
    /// `delayed.max_messages` and `delayed.max_bytes`.
    pub delayed_limits: DelayedLimits,
    /// `delayed.max_delay`.
    pub max_delay: Duration,
    /// `delayed.max_publish_rate`, in messages per second.
    pub max_delayed_publish_rate: u32,
    /// `inbox.max_memory`: how much memory message bodies may take before they are spilled to disk.
    pub inbox_memory_bytes: u64,
    /// `node.max_memory`, and how close the node is to it.
    pub memory: Arc<MemoryBudget>,
    pub meters: ClusterMetrics,
    pub supervisor: Supervisor,
}

/// `presence.*`. The roster's leader applies them to the whole cluster, with the highest limits of any node.
#[derive(Debug, Clone)]
pub struct PresenceConfig {
    /// The settings that the leader copies into the roster.
    pub settings: PresenceSettings,
    /// `presence.max_bytes`: the disk space of the history.
    pub max_bytes: u64,
    /// `presence.precision`: how often a node with connections confirms in the log that it is alive.
    pub heartbeat_interval: Duration,
    /// `presence.simulated_history`: a file of events with which a new cluster's history begins.
    pub simulated_history: Option<PathBuf>,
}

impl PresenceConfig {
    /// Returns what this node reports to the roster.
    pub(crate) fn to_report(&self) -> NodePresenceConfig {
        NodePresenceConfig {
            retention_ms: self.settings.retention_ms,
            max_bytes: self.max_bytes,
            heartbeat_interval_ms: self.heartbeat_interval.as_millis() as u64,
        }
    }
}

impl ClusterNodeConfig {
    /// Returns whether `cluster.peers` names no other node.
    pub fn lacks_peers(&self) -> bool {
        self.peers.iter().all(|address| *address == self.rpc_advertise)
    }

    /// Returns one shard's share of the limits on retained messages, plus an eighth if there are several, because topics
    /// are not spread evenly.
    pub(crate) fn retained_limits_of(&self, shard: GroupId, map: &ShardMap) -> RetainedLimits {
        let range = map.range_of(shard);
        let share = |total: u64| if map.shard_count() <= 1 { total } else { range.share_of(total + total / 8) };
        let RetainedLimits { max_messages, max_bytes } = self.retained_limits;
        RetainedLimits { max_messages: share(max_messages), max_bytes: share(max_bytes) }
    }
}
