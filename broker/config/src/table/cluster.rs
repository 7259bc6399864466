//! The keys of how nodes work together.

use super::super::key::{KeySpec, bytes, count, key, ms};
use super::super::units::{DAY, GIB, KIB, SECOND};
use super::super::value_type::ValueType;

pub const KEYS: &[KeySpec] = &[
    key(
        "cluster.name",
        ValueType::Name,
        "rollcall",
        "The name of the cluster. Nodes of a cluster with another name are refused.",
    ),
    key(
        "cluster.peers",
        ValueType::Addresses,
        "",
        "The node-to-node addresses of the first members, including this node. Use the same list on all of them. On a \
         node that joins later, list some existing members and the node itself. An address that is listed twice \
         counts once. Empty: the node forms a cluster of one at once.",
    ),
    key(
        "cluster.rpc_bind",
        ValueType::Bind,
        "127.0.0.1:7400",
        "The address and port on which this node listens for other nodes.",
    ),
    key(
        "cluster.rpc_advertise",
        ValueType::OptionalAddress,
        "",
        "The address at which other nodes reach this one. Not set: `cluster.rpc_bind`, which must then not be a \
         wildcard address.",
    ),
    key(
        "cluster.tls.ca",
        ValueType::OptionalPath,
        "",
        "PEM file: the authority that has issued the certificates of all nodes.",
    ),
    key(
        "cluster.tls.cert",
        ValueType::OptionalPath,
        "",
        "PEM file: this node's certificate with its chain. It must be for the host in this node's \
         `cluster.rpc_advertise`.",
    ),
    key("cluster.tls.key", ValueType::OptionalPath, "", "PEM file: the private key of that certificate."),
    key(
        "cluster.tls.reload",
        ms(SECOND, DAY),
        "10s",
        "How often the node checks whether these files have changed. Changed files are used for new connections.",
    ),
    key(
        "cluster.plaintext",
        ValueType::Bool,
        "false",
        "Whether nodes on different machines may talk to each other without TLS. Anybody who can reach the port can \
         then act as a node.",
    ),
    key(
        "cluster.shards",
        count(1, 256),
        "8",
        "Into how many Raft groups the queues of persistent sessions and the retained messages are divided. This is \
         fixed when the cluster is formed.",
    ),
    key(
        "cluster.replicas",
        count(1, 7),
        "3",
        "How many nodes store each shard; an odd number. This is fixed when the cluster is formed. If there are fewer \
         nodes, all of them store it.",
    ),
    key(
        "cluster.voters",
        count(1, 7),
        "5",
        "How many nodes may vote in the Raft group of the roster; an odd number. Nodes that join later get a vote as \
         long as there are fewer voters, and their number stays odd. All others follow without a vote.",
    ),
    key(
        "cluster.heartbeat",
        ms(10, 10 * SECOND),
        "100ms",
        "How often a Raft leader sends a heartbeat. It must be below `cluster.election`.",
    ),
    key(
        "cluster.election",
        ms(50, 30 * SECOND),
        "300ms",
        "How long a Raft leader must be silent, at least, before another one is elected.",
    ),
    key(
        "cluster.route_lease",
        ms(200, 60 * SECOND),
        "2s",
        "How long a node that does not hear from the leader routes messages by its own copy of the subscriptions. \
         After that, its publishers have to wait. It must be at least three times `cluster.election`, so that nobody \
         has to wait during an election.",
    ),
    key(
        "cluster.lease",
        ms(300, 120 * SECOND),
        "7s",
        "How long a node that is cut off from the cluster keeps its clients connected. It must be above \
         `cluster.route_lease`.",
    ),
    key(
        "cluster.node_timeout",
        ms(500, 600 * SECOND),
        "10s",
        "How long a node may be silent before it counts as down and its sessions are released. It must be above \
         `cluster.lease`.",
    ),
    key(
        "cluster.batch_interval",
        ms(0, 100),
        "4ms",
        "How long a node waits, at most, between two batches of commands for the log, so that it writes fewer and \
         larger ones. It does not wait after a batch of one command, nor once there are as many commands as the last \
         batch had.",
    ),
    key("cluster.batch_commands", count(1, 65_536), "4096", "How many commands one batch may contain."),
    key(
        "cluster.queue",
        count(1, 10_000_000),
        "65536",
        "How many commands for the roster may wait on one node. When there are as many, further ones are held back \
         until there is room.",
    ),
    key(
        "cluster.shard_queue",
        count(1, 10_000_000),
        "16384",
        "How many commands for one shard may wait on one node. When there are as many, publishers have to wait.",
    ),
    key("cluster.shard_queue_bytes", bytes(64 * KIB, 4 * GIB), "16MiB", "The same limit in bytes."),
    key(
        "cluster.claim_timeout",
        ms(100, 60 * SECOND),
        "5s",
        "How long a CONNECT, SUBSCRIBE or UNSUBSCRIBE waits for the decision of the cluster. After that, it is \
         refused.",
    ),
    key(
        "cluster.link_window",
        count(1, 1 << 20),
        "4096",
        "How many messages may be on their way to one other node without its acknowledgement. When there are as many, \
         publishers have to wait.",
    ),
    key("cluster.link_window_bytes", bytes(64 * KIB, 4 * GIB), "16MiB", "The same limit in bytes."),
    key("cluster.rpc_timeout", ms(50, 60 * SECOND), "1s", "How long a request to another node may take."),
    key(
        "cluster.reap_batch",
        count(1, 65_536),
        "1000",
        "How many sessions of a dead node are released by one command.",
    ),
    key(
        "cluster.snapshot_after",
        bytes(64 * KIB, 64 * GIB),
        "64MiB",
        "How much the log grows after a snapshot before the next one is taken.",
    ),
];
