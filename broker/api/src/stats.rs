//! Totals, load histories and rankings.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::OpenEnum;

/// The totals of the whole cluster.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterTotals {
    /// The sessions whose client is connected.
    pub online: u64,
    /// The sessions whose client is not connected. Offline clients without a session only count in presence.
    pub offline: u64,
    /// The subscriptions of all sessions.
    pub subscriptions: u64,
    /// The retained messages.
    pub retained: u64,
    /// The messages that are waiting for clients, online or offline. The queues of sinks and shared groups are not
    /// included.
    pub queued: u64,
    /// Messages received from clients. Like the other rates, it is the mean over the last 5 to 10 seconds.
    pub messages_in_per_second: f64,
    /// Messages sent to clients.
    pub messages_out_per_second: f64,
    /// Bytes of all packets received from clients.
    pub bytes_in_per_second: f64,
    /// Bytes of all packets sent to clients.
    pub bytes_out_per_second: f64,
    /// The messages that were dropped in the last minute, for any reason.
    pub dropped_last_minute: u64,
    /// The memory of each node that reports it, sorted by name.
    pub memory: Vec<NodeMemory>,
    /// The nodes that did not respond. Their share is missing from all figures except sessions and subscriptions.
    pub missing_nodes: Vec<String>,
    /// Whether the responding node has no majority. The numbers of sessions, subscriptions and stored messages are then
    /// those from before, and may be far off.
    pub stale: bool,
}

/// The memory of one node, in bytes. `used` is measured, and the fields after it are estimates that add up to it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeMemory {
    /// The name of the node.
    pub node: String,
    /// `node.max_memory`, as set or detected.
    pub limit: u64,
    /// The resident memory, without the program and other files.
    pub used: u64,
    /// Queued and retained messages, with their index.
    pub stored_messages: u64,
    /// The subscribers of recent topics.
    pub route_cache: u64,
    /// The sessions of the cluster, and the connections of this node.
    pub sessions: u64,
    /// Messages on their way from and to clients. It is too high if many clients wait for the same ones.
    pub client_buffers: u64,
    /// Replication, TLS, sinks, smaller caches, and what the allocator has not returned yet.
    pub other: u64,
}

/// The load history of all nodes: samples of connections, messages, bytes, CPU time and memory.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ActivityList)]
pub struct NodeLoadHistoryList {
    pub items: Vec<NodeLoadHistory>,
    /// Always null: the whole list is on one page.
    pub next: Option<String>,
    /// The time between two samples, in milliseconds.
    pub step: u64,
}

/// The activity samples of one node, as parallel lists: the same index refers to the same moment in each.
///
/// Messages, bytes, CPU time and acknowledgements are totals since the node started. With a step of a minute or more, they are totals
/// since its first start, and `connections` is the mean. Samples from before its last start are interpolated from those.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = ActivityView)]
pub struct NodeLoadHistory {
    /// The name of the node.
    pub node: String,
    /// Whether the node responded. If not, the lists are empty.
    #[serde(rename = "answers")]
    pub has_responded: bool,
    /// The time of each sample, in milliseconds since the Unix epoch.
    pub at: Vec<u64>,
    /// Open connections.
    pub connections: Vec<u64>,
    /// Messages received from clients.
    pub messages_received: Vec<u64>,
    /// Messages sent to clients.
    pub messages_sent: Vec<u64>,
    /// Bytes received from clients.
    pub bytes_received: Vec<u64>,
    /// Bytes sent to clients.
    pub bytes_sent: Vec<u64>,
    /// CPU time used, in milliseconds.
    pub cpu: Vec<u64>,
    /// Bytes of memory in use.
    pub memory: Vec<u64>,
    /// How many QoS 1 and 2 publishes were timed. A node times up to 100 a second.
    pub timed_acks: Vec<u64>,
    /// The sum of their times from the arrival until the PUBACK or PUBREC, in microseconds.
    pub ack_time: Vec<u64>,
    /// Messages that wait for clients in the node's connections, and in the shards that it leads.
    pub queued: Vec<u64>,
    /// Bytes in use on the disk that has the data directory.
    pub disk: Vec<u64>,
}

/// What clients are ranked by. `in` is from the client to the broker, and bytes are those of all packets.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientMeasure {
    #[default]
    MessagesIn,
    MessagesOut,
    BytesIn,
    BytesOut,
    Queued,
    Dropped,
    Takeovers,
    Unmatched,
}

/// What topics are ranked by: the messages that were published, or the bytes of their payloads.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TopicMeasure {
    #[default]
    Messages,
    Bytes,
}

/// The clients with the largest values in the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TopClients {
    #[schema(value_type = ClientMeasure)]
    pub by: OpenEnum<ClientMeasure>,
    /// Largest first. Clients whose value is 0 are left out.
    pub items: Vec<TopClient>,
    /// Always null: the whole list is on one page.
    pub next: Option<String>,
    /// The same figure for all clients together.
    pub total: u64,
    /// The nodes that did not respond, and whose share is therefore missing.
    pub missing_nodes: Vec<String>,
}

/// A client and its value.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TopClient {
    /// The client id. One of more than 512 bytes is cut, and ends with `…`.
    pub clientid: String,
    /// The sum over the last minute, or over `span`. For `queued`, the messages that are waiting now.
    pub value: u64,
    /// The name of the node that the client is connected to. Null if it is offline.
    pub node: Option<String>,
}

/// The topics with the largest values in the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TopTopics {
    #[schema(value_type = TopicMeasure)]
    pub by: OpenEnum<TopicMeasure>,
    /// Largest first. Topics whose value is 0 are left out.
    pub items: Vec<TopTopic>,
    /// Always null: the whole list is on one page.
    pub next: Option<String>,
    /// The same figure for all topics together.
    pub total: u64,
    /// The nodes that did not respond, and whose share is therefore missing.
    pub missing_nodes: Vec<String>,
}

/// A topic and its value.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TopTopic {
    /// The topic. One of more than 512 bytes is cut, and ends with `…`.
    pub topic: String,
    /// The sum over the last minute, or over `span`.
    pub value: u64,
}
