//! A minimal broker on top of a node's [`Cluster`]. It claims, subscribes, publishes and delivers like the real one,
//! but over channels instead of MQTT and sockets.

mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_proto::ids::GroupId;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::roster::{Claim, Release, SessionWill};
use rollcall_state::message::to_body;
use rollcall_state::roster::{LostConnection, Roster};
use rollcall_state::targets::TargetCollector;
use rollcall_util::retry::wait_until;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::seeded_rng;
use crate::cluster::{ClaimOutcome, Cluster};
use crate::replica::ClusterObserver;
use crate::transport::forward::LinkMessage;
use crate::{ClusterError, ShardResponseFuture};
use session::SimSession;

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A packet from a simulated client to its broker.
pub(super) enum ClientPacket {
    Subscribe {
        filter: String,
        qos: QoS,
    },
    Unsubscribe(String),
    Publish {
        topic: String,
        payload: Bytes,
        qos: QoS,
        retain: bool,
    },
    /// Acknowledges the message at this inbox position.
    Acknowledge(u64),
    Ping,
    Disconnect,
}

/// A packet from a simulated broker to its client.
#[derive(Debug)]
pub(super) enum BrokerPacket {
    /// A successful CONNACK, with its Session Present flag.
    Granted {
        present: bool,
    },
    /// A CONNACK that refuses the connection.
    Refused,
    /// A SUBACK, and whether it reports success.
    Subscribed(bool),
    /// An UNSUBACK, and whether it reports success.
    Unsubscribed(bool),
    /// A PUBACK, and whether the message was accepted. It is refused if the disk is too full.
    Published(bool),
    Pong,
    /// A DISCONNECT because the node is draining.
    GoAway,
    /// A DISCONNECT because another connection has taken over the session.
    TakenOver,
    /// The connection was closed without a DISCONNECT at this simulated time. The client may notice it later.
    Closed(Duration),
    /// An application message, with its position if it comes from the inbox.
    Message {
        topic: String,
        payload: Bytes,
        position: Option<u64>,
    },
}

/// A new connection: the contents of its CONNECT, and its two channels.
pub(super) struct SimConnect {
    pub client_id: String,
    /// A unique stand-in for the client's address, which identifies the connection in events.
    pub peer: String,
    pub session_expiry_secs: u32,
    pub clean_start: bool,
    pub will: Option<Arc<Message>>,
    pub from_client: UnboundedReceiver<ClientPacket>,
    pub to_client: UnboundedSender<BrokerPacket>,
}

/// The cause of a connection's end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CloseReason {
    /// The roster says that the connection no longer owns its session.
    OwnershipLost,
    /// A new connection is claiming the session, and is waiting to learn how this one ends.
    TakenOver,
    /// The node has lost its lease.
    Fenced,
    /// The node is draining.
    Drained,
    /// The client sent a DISCONNECT.
    ClientDisconnected,
    /// The client dropped the connection without a DISCONNECT.
    ClientDropped,
}

/// The channels through which other tasks reach a connection.
struct ConnectionHandle {
    mailbox: UnboundedSender<(String, Bytes)>,
    end: UnboundedSender<CloseReason>,
    /// The takeovers that are waiting to learn how this connection ends.
    successors: Vec<oneshot::Sender<Release>>,
}

/// The simulated broker of one node.
pub(super) struct SimBroker {
    cluster: Cluster,
    connections: Arc<ConnectionTable>,
}

/// The open connections of one node. It is created before the [`Cluster`], which needs it as its observer.
#[derive(Default)]
pub(super) struct ConnectionTable {
    by_number: Mutex<BTreeMap<u64, ConnectionHandle>>,
    last_number: AtomicU64,
    cluster: Mutex<Option<Cluster>>,
}

impl ConnectionTable {
    /// Creates an empty table. Numbering starts at a random value, so that numbers do not repeat after a restart.
    pub(super) fn new() -> Arc<Self> {
        Arc::new(ConnectionTable {
            last_number: AtomicU64::new(seeded_rng::next_u64() >> 1),
            ..ConnectionTable::default()
        })
    }

    /// Removes and returns the takeovers that are waiting to learn how connection `number` ends.
    fn take_successors(&self, number: u64) -> Vec<oneshot::Sender<Release>> {
        self.by_number.lock().get_mut(&number).map(|entry| std::mem::take(&mut entry.successors)).unwrap_or_default()
    }

    fn close_all(&self, reason: CloseReason) {
        for connection in self.by_number.lock().values() {
            let _ = connection.end.send(reason);
        }
    }

    /// Delivers a message to the matching connections of this node, except those that get it from their inbox.
    fn deliver(&self, cluster: &Cluster, message: &Message) {
        if !cluster.retained_watermarks().try_advance(message) {
            return;
        }
        let mut recipients = BTreeSet::new();
        cluster.replica().routes().for_each_match(&message.topic, |route| {
            let from_inbox = |durable: bool, qos: u32| durable && qos > 0 && message.qos > QoS::AtMostOnce;
            let live = route.local.values().filter(|local| !from_inbox(local.durable, local.options.qos));
            recipients.extend(live.map(|local| local.connection));
        });
        let connections = self.by_number.lock();
        for connection in recipients.iter().filter_map(|number| connections.get(number)) {
            drop(connection.mailbox.send((message.topic.to_string(), message.payload.clone())));
        }
    }

    fn deliver_locally(&self, message: &Message) {
        if let Some(cluster) = &*self.cluster.lock() {
            self.deliver(cluster, message);
        }
    }
}

impl ClusterObserver for ConnectionTable {
    fn on_session_lost(&self, lost: &LostConnection) {
        if let Some(connection) = self.by_number.lock().get(&lost.owner.connection) {
            let _ = connection.end.send(CloseReason::OwnershipLost);
        }
    }

    fn take_over(&self, connection: u64) -> Option<oneshot::Receiver<Release>> {
        let (successor, ending) = oneshot::channel();
        let mut connections = self.by_number.lock();
        let connection = connections.get_mut(&connection)?;
        connection.successors.push(successor);
        let _ = connection.end.send(CloseReason::TakenOver);
        Some(ending)
    }

    fn on_fenced(&self) {
        self.close_all(CloseReason::Fenced);
    }

    fn on_roster_replaced(&self, roster: &Roster) {
        let Some(this_node) = self.cluster.lock().as_ref().map(Cluster::node_id) else { return };
        let owned: BTreeSet<u64> =
            roster.owners().filter(|owner| owner.node == this_node).map(|owner| owner.connection).collect();
        for (_, lost_connection) in self.by_number.lock().iter().filter(|(number, _)| !owned.contains(number)) {
            let _ = lost_connection.end.send(CloseReason::OwnershipLost);
        }
    }

    fn on_forwarded(&self, messages: Vec<LinkMessage>) {
        messages.iter().for_each(|forwarded| self.deliver_locally(&forwarded.message));
    }

    fn redirect_clients(&self, _: Vec<(String, u64)>) {}

    fn on_registry_change(&self, _: &rollcall_state::roster::RegistryChange) {}

    fn on_will(&self, message: Arc<Message>) {
        self.deliver_locally(&message);
    }
}

impl SimBroker {
    pub(super) fn new(cluster: Cluster, connections: Arc<ConnectionTable>) -> Arc<Self> {
        *connections.cluster.lock() = Some(cluster.clone());
        Arc::new(SimBroker { cluster, connections })
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Breaks the reference cycle between the cluster and the connection table, after the node has crashed or stopped.
    pub(super) fn detach(&self) {
        self.connections.cluster.lock().take();
    }

    /// Drains the node as on SIGTERM: disconnects all clients with `go_away`. The process may exit afterwards.
    pub(super) async fn drain(&self) -> Result<(), ClusterError> {
        // Clients are disconnected even if the cluster could not record the drain.
        let drain_started = self.cluster.begin_drain().await;
        self.connections.close_all(CloseReason::Drained);
        wait_until(DRAIN_POLL_INTERVAL, || self.connections.by_number.lock().is_empty()).await;
        drain_started?;
        self.cluster.finish_drain().await
    }

    /// Serves one connection from its CONNECT to its end.
    pub(super) async fn serve(self: Arc<Self>, connect: SimConnect) {
        if self.cluster.readiness().is_err() {
            drop(connect.to_client.send(BrokerPacket::Refused));
            return;
        }
        let number = self.connections.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let (mailbox, incoming) = unbounded_channel();
        let (end, ended) = unbounded_channel();
        self.connections.by_number.lock().insert(number, ConnectionHandle { mailbox, end, successors: Vec::new() });
        self.claim(number, connect, incoming, ended).await;
        self.connections.by_number.lock().remove(&number);
    }

    /// Claims the session, and runs it if the claim is granted.
    async fn claim(
        &self,
        number: u64,
        connect: SimConnect,
        incoming: UnboundedReceiver<(String, Bytes)>,
        mut ended: UnboundedReceiver<CloseReason>,
    ) {
        let claim = Claim {
            client_id: connect.client_id.clone(),
            connection: number,
            protocol_level: 5,
            clean_start: connect.clean_start,
            keep_alive_secs: 60,
            session_expiry_secs: connect.session_expiry_secs,
            peername: connect.peer.clone(),
            will: connect.will.as_deref().map(|will| SessionWill {
                message: to_body(will),
                retain: will.retain,
                ..SessionWill::default()
            }),
            ..Claim::default()
        };
        match self.cluster.claim(claim).await {
            Ok(ClaimOutcome::Granted { epoch, session_present, inbox }) => {
                let session = SimSession { number, connect, epoch, inbox: inbox.map(|inbox| *inbox), sent_up_to: 0 };
                match ended.try_recv() {
                    Ok(reason) => session.release(self, ended, reason).await,
                    Err(_) => {
                        drop(session.connect.to_client.send(BrokerPacket::Granted { present: session_present }));
                        session.run(self, incoming, ended).await;
                    }
                }
            }
            Ok(ClaimOutcome::Refused(_)) | Err(_) => drop(connect.to_client.send(BrokerPacket::Refused)),
        }
    }

    /// Publishes a message, and waits for everything that must happen before its PUBACK.
    async fn publish(&self, mut message: Message, connection: u64) -> Result<(), ClusterError> {
        let mut permit = None;
        if message.retain {
            self.cluster.leases().wait_for_route_lease().await;
            let retained = self.cluster.retain(&message, connection).await?;
            message.retained_index = retained.index.0;
            permit = retained.ordering_permit;
        }
        let (links, commits) = self.route(&Arc::new(message)).await;
        for (link, number) in links {
            link.wait_for_ack(number).await;
        }
        for commit in commits {
            commit.await?;
        }
        drop(permit);
        Ok(())
    }

    /// Waits for capacity, and then sends a message to links, inboxes and local connections. Returns the link and shard
    /// acknowledgements to wait for.
    async fn route(
        &self,
        message: &Arc<Message>,
    ) -> (Vec<(Arc<crate::transport::forward::NodeLink>, u64)>, Vec<ShardResponseFuture>) {
        let cluster = &self.cluster;
        loop {
            cluster.leases().wait_for_route_lease().await;
            let mut nodes = BTreeSet::new();
            let mut collector = TargetCollector::default();
            cluster.replica().routes().for_each_match(&message.topic, |route| {
                let wanted = |live_only: usize| message.qos == QoS::AtMostOnce || live_only > 0;
                nodes.extend(route.remote.iter().filter(|(_, entry)| wanted(entry.live_only)).map(|(node, _)| *node));
                collector.add(route);
            });
            let targets = collector.finish(|client_id| cluster.shard_of(client_id)).for_message(message);
            let links: Vec<_> = nodes.iter().filter_map(|node| cluster.links().link_to(*node)).collect();
            if let Some(full) = links.iter().find(|link| link.is_full()) {
                full.wait_for_capacity(message.qos == QoS::AtMostOnce).await;
                continue;
            }
            if let Some(full) = targets.iter().find(|targets| !cluster.shards().has_capacity(GroupId(targets.shard))) {
                cluster.shards().wait_for_capacity(GroupId(full.shard)).await;
                continue;
            }
            if let Some(low_on_disk) =
                targets.iter().find(|targets| cluster.shards().is_low_on_disk(GroupId(targets.shard)))
            {
                cluster.shards().wait_for_disk_space(GroupId(low_on_disk.shard)).await;
                continue;
            }
            let sent = links.into_iter().map(|link| {
                let number = link.send(LinkMessage::for_matching(message.clone()));
                (link, number)
            });
            let sent = sent.collect();
            let commits = cluster.enqueue(message, targets);
            self.connections.deliver(cluster, message);
            return (sent, commits);
        }
    }
}
