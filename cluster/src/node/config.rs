//! What a node's part in the cluster needs to know. Every bound and timeout here is a key of the same name.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use rollcall_proto::schema::roster::ConnectionLimits;
use rollcall_proto::schema::shard::{InboxLimits, RetainedLimits};
use rollcall_state::roster::Roster;
use rollcall_state::roster::level::ORDERED_TAKEOVER;
use rollcall_util::supervisor::Supervisor;

use crate::node::meters::ClusterMetrics;
use crate::node::tls::NodeTlsConfig;

#[derive(Debug, Clone)]
pub struct ClusterNodeConfig {
    /// `cluster.name`: two clusters of different names never mix.
    pub cluster_name: String,
    /// `node.name`
    pub node_name: String,
    /// `node.data_dir`
    pub data_dir: PathBuf,
    /// `disk.reserve`: bytes that are to stay free on the disk.
    pub disk_reserve_bytes: u64,
    /// `disk.stall_timeout`
    pub disk_stall_timeout: Duration,
    /// `disk.scrub_rate`, in bytes per second.
    pub scrub_bytes_per_second: u64,
    /// `node.zone`
    pub zone: Option<String>,
    /// `cluster.peers`: the node-to-node addresses of the initial members, this node's included; empty for a single node.
    pub peers: Vec<String>,
    /// `node.place`: in another one a removed node begins anew.
    pub place: Option<String>,
    /// `cluster.rpc_bind`
    pub rpc_bind: SocketAddr,
    /// `cluster.rpc_advertise`: as the other nodes list this one in their peers.
    pub rpc_advertise: String,
    /// `cluster.tls`: without it nodes speak plain gRPC.
    pub tls: Option<NodeTlsConfig>,
    /// `node.advertise_mqtt`: `ip:port`, the `node` of events.
    pub mqtt_address: String,
    /// Where this node's HTTP can be reached, for the node list.
    pub http_address: String,
    /// The program's version, for the node list.
    pub version: String,
    /// `limits.*` as they are at the cluster's formation.
    pub limits: ConnectionLimits,
    /// `cluster.shards`: groups of inboxes and retained messages, as they are at the cluster's formation.
    pub shards: u32,
    /// `cluster.replicas`: members of each of them, likewise.
    pub replicas: u32,
    /// `cluster.voters`: the most members that vote in the roster.
    pub max_voters: usize,
    /// `cluster.heartbeat` of Raft leaders.
    pub heartbeat_interval: Duration,
    /// `cluster.election`: the shortest time without a leader before an election; at most a third more.
    pub election_timeout: Duration,
    /// `cluster.route_lease`
    pub route_lease: Duration,
    /// `cluster.lease`
    pub node_lease: Duration,
    /// `cluster.node_timeout`
    pub node_timeout: Duration,
    /// `cluster.batch_interval`: the time between two batches of a busy node.
    pub batch_interval: Duration,
    /// `cluster.batch_commands`: the most commands in one batch.
    pub max_batch_commands: usize,
    /// `cluster.queue`: commands that may wait for a batch; beyond, callers wait to enter.
    pub roster_queue_capacity: usize,
    /// `cluster.shard_queue`: commands that may wait for one shard's batch.
    pub shard_queue_capacity: usize,
    /// `cluster.shard_queue_bytes`: the same in bytes.
    pub shard_queue_bytes: usize,
    /// `cluster.claim_timeout`: how long a caller waits for its command to be applied.
    pub claim_timeout: Duration,
    /// `cluster.rpc_timeout` of one request between nodes.
    pub rpc_timeout: Duration,
    /// `cluster.link_window`: messages that may wait for one node to acknowledge them.
    pub link_window: usize,
    /// `cluster.link_window_bytes`: their payloads and topics.
    pub link_window_bytes: usize,
    /// `cluster.snapshot_after`: bytes of log that are kept before a snapshot replaces them.
    pub snapshot_after_bytes: u64,
    /// `cluster.reap_batch`: sessions of a dead node released by one command.
    pub reap_batch: u32,
    /// `events.retention`: events kept on disk.
    pub event_retention: u64,
    /// `events.memory`: the latest events kept in memory for readers.
    pub event_memory: usize,
    /// `inbox.max_messages`, `inbox.max_bytes` and `inbox.overflow`, for inboxes that are opened through this node.
    pub inbox_limits: InboxLimits,
    /// `sinks.max_messages` and `sinks.max_bytes`: the same for the cluster's own sessions.
    pub internal_inbox_limits: InboxLimits,
    /// `retained.max_messages` and `retained.max_bytes`, of the whole cluster.
    pub retained_limits: RetainedLimits,
    /// `inbox.memory`: bytes of message bodies in memory beyond which they are spilled.
    pub inbox_memory_bytes: u64,
    pub meters: ClusterMetrics,
    pub supervisor: Supervisor,
}

impl ClusterNodeConfig {
    /// What each shard may keep of retained messages: its part, and an eighth more, as topics do not fall on all shards alike.
    /// Versions that know no such limits would keep more than others.
    pub(crate) fn retained_limits_per_shard(&self, roster: &Roster) -> Option<RetainedLimits> {
        let shards = u64::from(roster.shard_count().max(1));
        let share = |total: u64| (total + total / 8).div_ceil(shards);
        let RetainedLimits { max_messages, max_bytes } = self.retained_limits;
        (roster.level() >= ORDERED_TAKEOVER)
            .then(|| RetainedLimits { max_messages: share(max_messages), max_bytes: share(max_bytes) })
    }
}
