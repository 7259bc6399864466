//! The cluster's status, health, limits, shards and upgrades.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::OpenEnum;
use crate::warnings::WarningKind;

/// The status of the cluster, as seen by the responding node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterView)]
pub struct ClusterStatusView {
    /// The name of the cluster.
    pub name: String,
    /// A random id in hexadecimal, chosen when the cluster was formed. Empty before that.
    pub cluster_id: String,
    /// The name of the responding node.
    pub node: String,
    /// The `seq` of the last event.
    pub seq: u64,
    /// The time of the last change, in milliseconds since the Unix epoch.
    pub time: u64,
    /// The feature level of the cluster. It rises once all nodes support a higher one and that is finalized.
    pub level: u32,
    /// What keeps the cluster below the feature level of the responding node's version. Null if it has that level.
    pub upgrade: Option<PendingUpgradeView>,
    /// The number of sessions, online and offline.
    pub sessions: usize,
    /// The number of connections that count towards `max_connections`.
    pub connections: u64,
    /// Whether the responding node has no majority. `sessions`, `connections` and the leaders are then those from before.
    pub stale: bool,
    /// A one-sentence summary of the cluster's health.
    pub health: ClusterHealthSummary,
    /// Problems that need an operator's attention, the most severe first.
    pub warnings: Vec<ClusterWarningView>,
    /// The running nodes whose own problems are missing from `warnings`, because they did not respond in time or are not
    /// upgraded.
    pub missing_nodes: Vec<String>,
    /// The URL of Grafana (`http.grafana_url`). Null if it is not configured.
    pub grafana_url: Option<String>,
    /// The Raft groups: the roster, and the shards with the messages.
    pub groups: Vec<RaftGroupStatusView>,
}

/// The status of a Raft group.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = GroupView)]
pub struct RaftGroupStatusView {
    /// `roster`, or `shard-` and a number.
    pub group: String,
    /// Whether the responding node has a replica of this group. If not, it only knows the members.
    pub held: bool,
    /// The name of the leader; null if this node knows of none.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// The index of the last entry in this node's log.
    pub last_index: u64,
    /// The index of the last entry that this node has applied.
    pub applied: u64,
    /// The names of the members that vote.
    pub voters: Vec<String>,
    /// The names of the voters that are up and have just confirmed that they have caught up. Only these count as replicas.
    pub caught_up: Vec<String>,
    /// The names of the non-voting members.
    pub learners: Vec<String>,
    /// A hash of the state at `applied`, in hexadecimal. Nodes that have applied the same entries have the same hash.
    /// Null if this node has no replica, or if there are more than 100,000 sessions and `hash=true` was not given.
    pub state_hash: Option<String>,
}

/// The limits on the number of MQTT connections, in the cluster and per node. Null means unlimited.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = LimitsBody)]
pub struct ConnectionLimitsBody {
    /// The maximum number of connections in the whole cluster.
    #[serde(default)]
    pub max_connections: Option<u64>,
    /// The maximum number of connections on each node.
    #[serde(default)]
    pub max_connections_per_node: Option<u64>,
}

/// Whether clients are being served: `serving`, `impaired` or `not_serving`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = ConditionState)]
pub enum ServingState {
    /// Clients are served, and nothing needs attention.
    Serving,
    /// Clients are served, but something needs attention.
    Impaired,
    /// The responding node serves no clients, or accepts no new ones.
    NotServing,
}

/// A summary of the cluster's health, as seen by the responding node.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Condition)]
pub struct ClusterHealthSummary {
    #[schema(value_type = ServingState)]
    pub state: OpenEnum<ServingState>,
    /// One human-readable sentence, without a full stop. Its wording may change.
    pub text: String,
    /// When the condition began, in milliseconds since the Unix epoch. Null if unknown.
    pub since: Option<u64>,
    /// The path of the matching runbook on this node, if there is one.
    pub runbook: Option<String>,
    /// How many more nodes may fail, whichever they are, without stopping any client. Null without a majority.
    pub tolerated_failures: Option<usize>,
}

/// The outcome of a write to the cluster that was still undecided when its request failed with 503.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChangeView)]
pub struct UndecidedWriteOutcome {
    /// The number of the change.
    pub change: u32,
    pub state: ChangeState,
    /// A human-readable explanation of `state`.
    pub detail: String,
}

/// Whether a change was made. If it is `unknown`, read the affected resource to find out.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChangeState {
    Undecided,
    Made,
    NotMade,
    Unknown,
}

/// The shards, which store queued and retained messages.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ShardList {
    pub items: Vec<ShardView>,
    /// Whether shards split by themselves when the cluster grows.
    pub automatic: bool,
    /// The number of shards that the cluster should have.
    pub count: u32,
    /// How many nodes should store each shard, if there are that many.
    pub replicas: u32,
    /// What is still changing. Null once all shards exist, and each has all its replicas.
    pub progress: Option<String>,
}

/// One shard. Its figures are null if no replica responds that is up to date.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ShardView {
    /// The name of its Raft group, such as `shard-1`.
    pub name: String,
    /// Its fraction of all client ids and topics, from 0 to 1.
    pub share: f64,
    /// The nodes that should store it, with the preferred leader first.
    pub nodes: Vec<String>,
    /// Those of them that are still copying it, are behind, or do not respond.
    pub incomplete_nodes: Vec<String>,
    /// The size of its messages.
    pub bytes: Option<u64>,
    /// Its queued and retained messages. One that several sessions wait for counts once.
    pub messages: Option<u64>,
    /// The queues of its persistent sessions and shared subscriptions.
    pub queues: Option<u64>,
    /// How many messages it stores in a second, over about five seconds.
    pub messages_per_second: Option<u64>,
}

/// A change of the shards. A field that is left out keeps its value.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShardChange {
    /// A fixed number of shards, which must be at least the current one.
    #[schema(minimum = 1, maximum = 256)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    /// Whether shards split by themselves when the cluster grows. A `count` turns that off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub automatic: Option<bool>,
    /// 1, 3, 5 or 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
}

/// An upgrade whose features are not turned on yet.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = PendingUpgrade)]
pub struct PendingUpgradeView {
    /// The feature level to which the cluster will rise.
    pub level: u32,
    /// Whether the upgrade is finalized. The level then rises as soon as all nodes respond with the new version.
    pub finalized: bool,
    /// When `cluster.finalize_after` ends, in milliseconds since the Unix epoch. Null while nodes are outdated, if it is
    /// `never` on any node, and once the upgrade is finalized.
    pub finalizes_at: Option<u64>,
    /// The nodes that last ran an older version. A node is also listed for a moment after it has started.
    pub outdated_nodes: Vec<String>,
    /// The nodes that are not running. The level does not rise without them.
    pub offline_nodes: Vec<String>,
}

/// The result of finalizing an upgrade.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = FinalizedUpgrade)]
pub struct FinalizeResponse {
    /// The feature level of the cluster.
    pub level: u32,
    /// Null unless the level is still rising.
    pub upgrade: Option<PendingUpgradeView>,
}

/// A problem in the cluster that needs an operator's attention, with its description and runbook.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Warning)]
pub struct ClusterWarningView {
    #[schema(value_type = WarningKind)]
    pub about: OpenEnum<WarningKind>,
    /// When the problem began, in milliseconds since the Unix epoch. Null if unknown.
    pub since: Option<u64>,
    /// A human-readable description of the problem and its consequences.
    pub text: String,
    /// The path of the matching runbook on this node, if there is one.
    pub runbook: Option<String>,
    /// The client that the warning is about, for `client_dropping` and `client_id_shared`. Otherwise null.
    pub clientid: Option<String>,
}
