//! The `[cluster]` section with its TLS settings, and the cluster-wide `[limits]`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::key::config_section;
use crate::units::{DAY, GIB, KIB, SECOND};
use crate::value_type::{ValueType, duration, integer, size};

/// The highest number of shards in a cluster.
pub const MAX_SHARDS: u32 = 256;

config_section! {
    /// The `[cluster]` section: membership, replication, timeouts and queues between nodes.
    pub struct ClusterSection {
        /// The cluster's name. Nodes with a different one are refused.
        #[config(ValueType::Name, default = "rollcall")]
        pub name: String,
        /// The RPC addresses of the initial members, including this node, identical on all of them. A node that joins
        /// later lists some members and itself. Duplicates count once. Empty: a single-node cluster.
        #[config(ValueType::Addresses)]
        pub peers: Vec<String>,
        /// The address to listen on for other nodes.
        #[config(ValueType::Bind, default = "127.0.0.1:7400")]
        pub rpc_bind: SocketAddr,
        /// The address at which other nodes reach this one. Unset: `rpc_bind`, which must then not be a wildcard.
        #[config(ValueType::OptionalAddress)]
        pub rpc_advertise: Option<String>,
        /// Allows a non-loopback `rpc_bind` without TLS. Anyone who reaches the port can then act as a node.
        #[config(ValueType::Bool, default = "false")]
        pub plaintext: bool,
        /// The number of Raft groups that store inboxes and retained messages. With `auto`, shards split when the cluster
        /// grows, until each node has a fair share. Once the cluster is formed, change it with `rollcall ctl shards set`.
        #[config(ValueType::AutoInteger { min: 1, max: MAX_SHARDS as u64 }, default = "auto")]
        pub shards: Option<u32>,
        /// The odd number of nodes that store each shard, or all nodes if there are fewer. Once the cluster is formed,
        /// change it with `rollcall ctl shards set`.
        #[config(integer(1, 7), default = "3")]
        pub replicas: u32,
        /// The odd maximum of voters in the roster's Raft group. Joining nodes become voters up to it, keeping the
        /// count odd. The others follow without a vote.
        #[config(integer(1, 7), default = "5")]
        pub voters: usize,
        /// How often a Raft leader sends heartbeats. Must be below `election_timeout`.
        #[config(duration(10, 10 * SECOND), default = "100ms")]
        pub heartbeat_interval: Duration,
        /// Minimum silence of a Raft leader before an election starts.
        #[config(duration(50, 30 * SECOND), default = "300ms")]
        pub election_timeout: Duration,
        /// How long a node without contact to the leader routes by its own copy of the subscriptions; then its
        /// publishers wait. At least three times `election_timeout`, so that elections delay nobody.
        #[config(duration(200, 60 * SECOND), default = "2s")]
        pub route_lease: Duration,
        /// How long a node that is cut off from the cluster keeps its clients connected. Must be above `route_lease`.
        #[config(duration(300, 120 * SECOND), default = "7s")]
        pub lease: Duration,
        /// How long a node may be silent before it counts as down and its sessions are released. Must be above `lease`.
        #[config(duration(500, 600 * SECOND), default = "10s")]
        pub node_timeout: Duration,
        /// How long an upgrade can be rolled back after the last node got the new version. Then its features and data format
        /// begin, or earlier with `rollcall ctl upgrade finalize`. The longest value of any node applies.
        #[config(ValueType::DurationOrNever { min: 0, max: 365 * DAY }, default = "24h")]
        pub finalize_after: Option<Duration>,
        /// How long each batch of log commands waits for further ones. That saves CPU time and disk writes, but delays
        /// every commit. A connect, a subscription or a stored message takes one to three of those.
        #[config(duration(0, 100), default = "0ms")]
        pub batch_interval: Duration,
        /// Maximum commands per batch.
        #[config(integer(1, 65_536), default = "4096")]
        pub max_batch_commands: usize,
        /// Maximum roster commands queued on one node. Further ones wait for room.
        #[config(integer(1, 10_000_000), default = "65536")]
        pub max_pending_commands: usize,
        /// Maximum commands queued for one shard on one node.
        #[config(integer(1, 10_000_000), default = "16384")]
        pub max_pending_shard_commands: usize,
        /// Like `max_pending_shard_commands`, in bytes. The default is at most a 32nd of `node.max_memory`. It is lowered,
        /// down to 256KiB, until the queues of all nodes for the shards of one node fit into a 16th of `disk.reserve`.
        #[config(size(64 * KIB, 4 * GIB), default = "16MiB")]
        pub max_pending_shard_bytes: u64,
        /// How long a CONNECT, SUBSCRIBE or UNSUBSCRIBE waits for the cluster's decision before it is refused.
        #[config(duration(100, 60 * SECOND), default = "5s")]
        pub claim_timeout: Duration,
        /// Maximum unacknowledged messages to one other node.
        #[config(integer(1, 1 << 20), default = "4096")]
        pub link_window: usize,
        /// Like `link_window`, in bytes.
        #[config(size(64 * KIB, 4 * GIB), default = "16MiB")]
        pub link_window_bytes: u64,
        /// Timeout of a request to another node.
        #[config(duration(50, 60 * SECOND), default = "1s")]
        pub rpc_timeout: Duration,
        /// Sessions of a dead node that one command releases.
        #[config(integer(1, 65_536), default = "1000")]
        pub reap_batch_size: u32,
        /// How much a log grows between snapshots, or the last snapshot's size if larger.
        #[config(size(64 * KIB, 64 * GIB), default = "64MiB")]
        pub snapshot_threshold: u64,
        /// Mutual TLS 1.3 between nodes, with certificates from one private CA. Set all three files or none. Without
        /// TLS, nodes only communicate on loopback, unless `cluster.plaintext` is set.
        #[config(section)]
        pub tls: ClusterTlsSection,
    }
}

impl ClusterSection {
    /// Returns the address at which other nodes reach this one.
    pub fn advertised_rpc(&self) -> String {
        self.rpc_advertise.clone().unwrap_or_else(|| self.rpc_bind.to_string())
    }

    /// Returns the number of shards with which this node would form a cluster.
    pub fn initial_shard_count(&self) -> u32 {
        let nodes = self.peers.iter().collect::<BTreeSet<_>>().len().max(1) as u32;
        let replicas = self.replicas.min(nodes);
        let fewest_even = || (1..MAX_SHARDS).find(|shards| (shards * replicas).is_multiple_of(nodes));
        self.shards.or_else(fewest_even).unwrap_or(MAX_SHARDS)
    }
}

config_section! {
    /// The `[cluster.tls]` section: mutual TLS between nodes. Validation ensures that all three files are set, or none.
    pub struct ClusterTlsSection {
        /// PEM file with the CA of all nodes' certificates.
        #[config(ValueType::OptionalPath)]
        pub ca: Option<PathBuf>,
        /// PEM file with this node's certificate and chain, valid for the host in `cluster.rpc_advertise`.
        #[config(ValueType::OptionalPath)]
        pub cert: Option<PathBuf>,
        /// PEM file with the private key.
        #[config(ValueType::OptionalPath)]
        pub key: Option<PathBuf>,
        /// How often these files are checked for changes, which apply to new connections.
        #[config(duration(SECOND, DAY), default = "10s")]
        pub reload_interval: Duration,
    }
}

config_section! {
    /// The `[limits]` section: the limits with which a cluster is formed. `None` means unlimited.
    pub struct LimitsSection {
        /// Maximum connections in the whole cluster.
        #[config(ValueType::Limit { min: 0 }, default = "unlimited", change = Bootstrap)]
        pub max_connections: Option<u64>,
        /// Maximum connections on each node.
        #[config(ValueType::Limit { min: 0 }, default = "unlimited", change = Bootstrap)]
        pub max_connections_per_node: Option<u64>,
    }
}
