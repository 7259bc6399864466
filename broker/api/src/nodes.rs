//! The nodes, with their logs and configuration.

use rollcall_config::{ConfigChanges, SettingView};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::OpenEnum;
use crate::enums::LogLevelName;

/// All nodes of the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeList {
    pub items: Vec<NodeView>,
    /// Always null: the whole list is on one page.
    pub next: Option<String>,
    /// The `seq` of the last event when the list was made.
    pub seq: u64,
    /// Whether the responding node has no majority. The states and connections are then those from before.
    pub stale: bool,
}

/// A node of the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// The name of the node.
    pub name: String,
    /// A random id in hexadecimal, which the node keeps on its disk.
    pub id: String,
    #[schema(value_type = NodeStatus)]
    pub state: OpenEnum<NodeStatus>,
    /// When the node entered this state, in milliseconds since the Unix epoch.
    pub since: u64,
    /// Since when the responding node has had no response from this node, in milliseconds since the Unix epoch. While
    /// this is set, `state` may be out of date. Null if the node responds, or is not expected to.
    pub silent_since: Option<u64>,
    /// Increases with every start of the node.
    pub epoch: u64,
    /// Connected clients. The sessions of sinks are not counted.
    pub connections: u64,
    /// Whether the node is being removed from the cluster.
    pub leaving: bool,
    /// `node.zone`; null if the node has none.
    pub zone: Option<String>,
    /// The address that MQTT clients connect to.
    pub mqtt_address: String,
    /// The address that other nodes connect to.
    pub rpc_address: String,
    /// The address of the node's HTTP API.
    pub http_address: String,
    /// The node's version of Rollcall.
    pub version: String,
}

/// Whether a node serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeStatus {
    Up,
    Draining,
    Stopped,
    Down,
}

/// A number of connected clients that a rebalance moves from one node to another.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = MoveView)]
pub struct RebalanceClientMove {
    /// The name of the source node.
    pub from: String,
    /// The name of the target node.
    pub to: String,
    /// The number of clients.
    pub count: u64,
}

/// The client moves that a rebalance has started.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Rebalancing)]
pub struct RebalanceResponse {
    /// Empty if the clients are already balanced.
    pub moves: Vec<RebalanceClientMove>,
}

/// The last lines of a node's log.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Log)]
pub struct LogLineList {
    /// The lines, oldest first.
    pub items: Vec<LogLine>,
    /// Always null: the whole list is on one page.
    pub next: Option<String>,
}

/// One line of a node's log.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LogLine {
    /// When the line was logged, in milliseconds since the Unix epoch.
    pub at: u64,
    #[schema(value_type = LogLevelName)]
    pub level: String,
    /// The module that logged the line, or `audit` for requests that may change something.
    pub target: String,
    /// The log message.
    pub message: String,
    /// The structured fields, by name.
    #[schema(value_type = Object)]
    pub fields: Map<String, Value>,
}

/// All configuration keys of a node, with their values.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Settings)]
pub struct NodeConfigSettingList {
    pub items: Vec<SettingView>,
    /// Always null: the whole list is on one page.
    pub next: Option<String>,
}

/// The keys whose values a node's reload found changed.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Changes)]
pub struct NodeReload {
    /// The name of the node.
    pub node: String,
    #[serde(flatten, deserialize_with = "crate::lenient::flattened")]
    #[schema(inline)]
    pub changes: ConfigChanges,
    /// Why the node has refused its configuration, and changed nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The results of reloading all nodes.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterReload {
    pub items: Vec<NodeReload>,
    /// The nodes that are down, did not respond within 10 s, or run a version that other nodes cannot reload.
    pub missing_nodes: Vec<String>,
}
