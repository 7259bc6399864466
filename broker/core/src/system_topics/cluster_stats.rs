//! The figures of all nodes at one moment. Sessions are counted in the roster; for the rest, each node is asked.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, future::join_all};
use rollcall_cluster::Cluster;
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::{NodeRecord, NodeState};
use rollcall_proto::topic::SHARE_PREFIX;
use rollcall_state::roster::Roster;
use rollcall_telemetry::traffic::{TRAFFIC_RECEIVED, TRAFFIC_SENT};
use rollcall_telemetry::{process, table, totals};
use serde::{Deserialize, Serialize};
use tokio::{task::spawn_blocking, time::timeout};

/// Where a node gives its [`NodeStats`] to other nodes. It is not served over HTTP.
pub const NODE_STATS_PATH: &str = "/figures";
/// How long another node may take to answer.
const STATS_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of its answer.
const MAX_STATS_RESPONSE_BYTES: usize = 64 << 10;

/// What only a node itself knows.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStats {
    /// Tells one run of the node from the next.
    #[serde(rename = "started")] pub started_at_ms: u64,
    /// In milliseconds.
    #[serde(rename = "uptime")] pub uptime_ms: u64,
    /// Resident bytes.
    #[serde(rename = "memory")] pub resident_bytes: u64,
    /// This and the next two are about the shards that it leads.
    #[serde(rename = "retained")] pub retained_messages: u64,
    #[serde(rename = "stored")] pub stored_messages: u64,
    pub stored_bytes: u64,
    /// Totals since its start, by name.
    #[serde(rename = "counted")] pub counters: BTreeMap<String, u64>,
}

impl NodeStats {
    pub fn local(cluster: &Cluster) -> Self {
        let [dropped, connected, refused, disconnected] = totals::read_counters([
            &table::MESSAGES_DROPPED,
            &table::CLIENT_CONNECTED,
            &table::CLIENT_REFUSED,
            &table::CLIENT_DISCONNECTED,
        ]);
        let received = TRAFFIC_RECEIVED.total();
        let sent = TRAFFIC_SENT.total();
        let queues = cluster.shard_totals();
        let counters = [
            ("bytes/received", received.bytes),
            ("bytes/sent", sent.bytes),
            ("packets/received", TRAFFIC_RECEIVED.packets()),
            ("packets/sent", TRAFFIC_SENT.packets()),
            ("messages/received", received.messages),
            ("messages/sent", sent.messages),
            ("payload/received", TRAFFIC_RECEIVED.payload_bytes()),
            ("payload/sent", TRAFFIC_SENT.payload_bytes()),
            ("delivery/dropped", dropped),
            ("client/connect", connected + refused),
            ("client/connected", connected),
            ("client/disconnected", disconnected),
        ];
        NodeStats {
            started_at_ms: (*process::START_TIME_SECS * 1000.0) as u64,
            uptime_ms: totals::uptime().as_millis() as u64,
            resident_bytes: rollcall_platform::process_status().resident_bytes.unwrap_or_default(),
            retained_messages: queues.retained as u64,
            stored_messages: queues.messages as u64,
            stored_bytes: queues.bytes,
            counters: counters.into_iter().map(|(name, total)| (name.to_owned(), total)).collect(),
        }
    }

    async fn fetch(cluster: &Cluster, node: &NodeRecord) -> Option<Self> {
        if node.id() == cluster.node_id() {
            return Some(Self::local(cluster));
        }
        if !is_running(node) || cluster.silence_of(node.id()).is_some() {
            return None;
        }
        let request = async {
            let mut response = cluster.relay(node.id(), NODE_STATS_PATH).await.ok().filter(|response| response.status == 200)?;
            let mut body = Vec::new();
            while let Some(part) = response.body.next().await.filter(|_| body.len() < MAX_STATS_RESPONSE_BYTES) {
                body.extend_from_slice(&part.ok()?);
            }
            serde_json::from_slice(&body).ok()
        };
        timeout(STATS_REQUEST_TIMEOUT, request).await.ok()?
    }
}

/// The sessions of one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct SessionCounts {
    pub total: u64,
    pub online: u64,
    /// Including the shared ones.
    pub subscriptions: u64,
    pub shared: u64,
}

pub struct NodeSummary {
    pub id: NodeId,
    pub name: String,
    pub version: String,
    pub is_running: bool,
    pub sessions: SessionCounts,
    /// `None` if it has not answered.
    pub stats: Option<NodeStats>,
}

pub struct ClusterStats {
    /// Sorted by name.
    pub nodes: Vec<NodeSummary>,
    /// Different filters that somebody is subscribed to.
    pub filter_count: u64,
}

impl ClusterStats {
    pub async fn collect(cluster: &Cluster) -> Self {
        // A copy shares everything with the original, which is locked only while it is made.
        let roster = cluster.roster().clone();
        let mut roster_nodes: Vec<NodeRecord> = roster.nodes().cloned().collect();
        roster_nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let counting = spawn_blocking(move || count_sessions(&roster));
        let stats = join_all(roster_nodes.iter().map(|node| NodeStats::fetch(cluster, node))).await;
        let sessions = counting.await.unwrap_or_default();
        let nodes = roster_nodes.into_iter().zip(stats).map(|(node, stats)| NodeSummary {
            id: node.id(),
            is_running: is_running(&node),
            sessions: sessions.get(&node.id()).copied().unwrap_or_default(),
            name: node.name,
            version: node.version,
            stats,
        });
        ClusterStats { nodes: nodes.collect(), filter_count: cluster.replica().routes().len() as u64 }
    }

    pub fn running(&self) -> impl Iterator<Item = &NodeSummary> {
        self.nodes.iter().filter(|node| node.is_running)
    }

    /// The sessions of all nodes, added up.
    pub fn sessions(&self) -> SessionCounts {
        self.nodes.iter().fold(SessionCounts::default(), |sum, NodeSummary { sessions, .. }| SessionCounts {
            total: sum.total + sessions.total,
            online: sum.online + sessions.online,
            subscriptions: sum.subscriptions + sessions.subscriptions,
            shared: sum.shared + sessions.shared,
        })
    }

    /// Over the nodes that have answered.
    pub fn sum(&self, select: impl Fn(&NodeStats) -> u64) -> u64 {
        self.nodes.iter().filter_map(|node| node.stats.as_ref()).map(select).sum()
    }
}

fn is_running(node: &NodeRecord) -> bool {
    matches!(node.state(), NodeState::Up | NodeState::Draining)
}

/// An offline session belongs to no node, but EMQX's formats need one: the first that is running, by name.
pub fn offline_session_node(roster: &Roster) -> NodeId {
    roster.nodes().min_by_key(|node| (!is_running(node), &node.name)).map(NodeRecord::id).unwrap_or_default()
}

fn count_sessions(roster: &Roster) -> BTreeMap<NodeId, SessionCounts> {
    let mut counts = BTreeMap::<NodeId, SessionCounts>::new();
    let offline_node = offline_session_node(roster);
    for session in roster.sessions().filter(|session| !session.is_internal()) {
        let count = counts.entry(session.owner.map_or(offline_node, |owner| owner.node)).or_default();
        count.total += 1;
        count.online += u64::from(session.owner.is_some());
        count.subscriptions += session.subscriptions.len() as u64;
        count.shared +=
            session.subscriptions.iter().filter(|(filter, _)| filter.starts_with(SHARE_PREFIX)).count() as u64;
    }
    counts
}
