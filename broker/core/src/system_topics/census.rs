//! The figures of all nodes at one moment. Sessions are counted in the roster; for the rest, each node is asked.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, future::join_all};
use rollcall_cluster::Cluster;
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::{Node, NodeState};
use rollcall_proto::topic::SHARE_PREFIX;
use rollcall_state::roster::Roster;
use rollcall_telemetry::traffic::{RECEIVED, SENT};
use rollcall_telemetry::{process, table, totals};
use serde::{Deserialize, Serialize};
use tokio::{task::spawn_blocking, time::timeout};

/// Where a node gives its [`Figures`] to other nodes. It is not served over HTTP.
pub const FIGURES: &str = "/figures";
/// How long another node may take to answer.
const PATIENCE: Duration = Duration::from_secs(1);
/// Bytes of its answer.
const LARGEST: usize = 64 << 10;

/// What only a node itself knows.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Figures {
    /// Tells one run of the node from the next.
    pub started: u64,
    /// In milliseconds.
    pub uptime: u64,
    /// Resident bytes.
    pub memory: u64,
    /// This and the next two are about the shards that it leads.
    pub retained: u64,
    pub stored: u64,
    pub stored_bytes: u64,
    /// Totals since its start, by name.
    pub counted: BTreeMap<String, u64>,
}

impl Figures {
    pub fn own(cluster: &Cluster) -> Self {
        let [dropped, connected, refused, disconnected] = totals::of([
            &table::MESSAGES_DROPPED,
            &table::CLIENT_CONNECTED,
            &table::CLIENT_REFUSED,
            &table::CLIENT_DISCONNECTED,
        ]);
        let received = RECEIVED.total();
        let sent = SENT.total();
        let queues = cluster.queues();
        let counted = [
            ("bytes/received", received.bytes),
            ("bytes/sent", sent.bytes),
            ("packets/received", RECEIVED.packets()),
            ("packets/sent", SENT.packets()),
            ("messages/received", received.messages),
            ("messages/sent", sent.messages),
            ("payload/received", RECEIVED.payload()),
            ("payload/sent", SENT.payload()),
            ("delivery/dropped", dropped),
            ("client/connect", connected + refused),
            ("client/connected", connected),
            ("client/disconnected", disconnected),
        ];
        Figures {
            started: (*process::STARTED * 1000.0) as u64,
            uptime: totals::uptime().as_millis() as u64,
            memory: rollcall_platform::process_status().resident_bytes.unwrap_or_default(),
            retained: queues.retained as u64,
            stored: queues.messages as u64,
            stored_bytes: queues.bytes,
            counted: counted.into_iter().map(|(name, total)| (name.to_owned(), total)).collect(),
        }
    }

    async fn of(cluster: &Cluster, node: &Node) -> Option<Self> {
        if node.id() == cluster.me() {
            return Some(Self::own(cluster));
        }
        if !is_running(node) || cluster.silence_of(node.id()).is_some() {
            return None;
        }
        let asking = async {
            let mut answer = cluster.relay(node.id(), FIGURES).await.ok().filter(|answer| answer.status == 200)?;
            let mut body = Vec::new();
            while let Some(part) = answer.body.next().await.filter(|_| body.len() < LARGEST) {
                body.extend_from_slice(&part.ok()?);
            }
            serde_json::from_slice(&body).ok()
        };
        timeout(PATIENCE, asking).await.ok()?
    }
}

/// The sessions of one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sessions {
    pub all: u64,
    pub online: u64,
    /// Including the shared ones.
    pub subscriptions: u64,
    pub shared: u64,
}

pub struct Member {
    pub id: NodeId,
    pub name: String,
    pub version: String,
    pub is_running: bool,
    pub sessions: Sessions,
    /// `None` if it has not answered.
    pub figures: Option<Figures>,
}

pub struct Census {
    /// Sorted by name.
    pub members: Vec<Member>,
    /// Different filters that somebody is subscribed to.
    pub filters: u64,
}

impl Census {
    pub async fn take(cluster: &Cluster) -> Self {
        // A copy shares everything with the original, which is locked only while it is made.
        let roster = cluster.roster().clone();
        let mut nodes: Vec<Node> = roster.nodes().cloned().collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let counting = spawn_blocking(move || count(&roster));
        let figures = join_all(nodes.iter().map(|node| Figures::of(cluster, node))).await;
        let sessions = counting.await.unwrap_or_default();
        let members = nodes.into_iter().zip(figures).map(|(node, figures)| Member {
            id: node.id(),
            is_running: is_running(&node),
            sessions: sessions.get(&node.id()).copied().unwrap_or_default(),
            name: node.name,
            version: node.version,
            figures,
        });
        Census { members: members.collect(), filters: cluster.replica().routes().len() as u64 }
    }

    pub fn running(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_running)
    }

    /// The sessions of all nodes, added up.
    pub fn sessions(&self) -> Sessions {
        self.members.iter().fold(Sessions::default(), |sum, Member { sessions, .. }| Sessions {
            all: sum.all + sessions.all,
            online: sum.online + sessions.online,
            subscriptions: sum.subscriptions + sessions.subscriptions,
            shared: sum.shared + sessions.shared,
        })
    }

    /// Over the nodes that have answered.
    pub fn sum(&self, figure: impl Fn(&Figures) -> u64) -> u64 {
        self.members.iter().filter_map(|member| member.figures.as_ref()).map(figure).sum()
    }
}

fn is_running(node: &Node) -> bool {
    matches!(node.state(), NodeState::Up | NodeState::Draining)
}

/// An offline session belongs to no node, but EMQX's formats need one: the first that is running, by name.
pub fn home_of_offline(roster: &Roster) -> NodeId {
    roster.nodes().min_by_key(|node| (!is_running(node), &node.name)).map(Node::id).unwrap_or_default()
}

fn count(roster: &Roster) -> BTreeMap<NodeId, Sessions> {
    let mut counts = BTreeMap::<NodeId, Sessions>::new();
    let home = home_of_offline(roster);
    for session in roster.sessions().filter(|session| !session.is_clusters_own()) {
        let count = counts.entry(session.owner.map_or(home, |owner| owner.node)).or_default();
        count.all += 1;
        count.online += u64::from(session.owner.is_some());
        count.subscriptions += session.subscriptions.len() as u64;
        count.shared +=
            session.subscriptions.iter().filter(|(filter, _)| filter.starts_with(SHARE_PREFIX)).count() as u64;
    }
    counts
}
