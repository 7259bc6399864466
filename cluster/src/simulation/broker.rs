//! The least broker there can be around a node's cluster: it claims, subscribes, publishes and delivers as the program
//! does, without MQTT and without sockets.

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
use rollcall_proto::schema::roster::{Claim, Release, Will};
use rollcall_state::message::to_body;
use rollcall_state::roster::{Lost, Roster};
use rollcall_state::targets::Gathering;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::chance;
use crate::cluster::{Claimed, Cluster};
use crate::replica::Observer;
use crate::transport::forward::Parcel;
use crate::{Answer, Unavailable};
use session::Session;

/// What a client says.
pub(super) enum Says {
    Subscribe { filter: String, qos: QoS },
    Unsubscribe(String),
    Publish { topic: String, payload: Bytes, qos: QoS, retain: bool },
    Acknowledge(u64),
    Ping,
    Leave,
}

/// What it is told.
#[derive(Debug)]
pub(super) enum Reply {
    Granted {
        present: bool,
    },
    Refused,
    Subscribed(bool),
    Unsubscribed(bool),
    /// Whether there was room for it.
    Published(bool),
    Pong,
    GoAway,
    TakenOver,
    /// Without a word, at that moment of the simulation, which a client may notice later.
    Closed(Duration),
    /// With its position in the inbox, if it comes from there.
    Message {
        topic: String,
        payload: Bytes,
        position: Option<u64>,
    },
}

/// A connection that a client begins.
pub(super) struct Hello {
    pub client_id: String,
    pub peer: String,
    /// Seconds.
    pub expiry: u32,
    pub clean_start: bool,
    pub will: Option<Arc<Message>>,
    pub says: UnboundedReceiver<Says>,
    pub told: UnboundedSender<Reply>,
}

/// Why a connection ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// The session has another owner already.
    Lost,
    /// It is to have one, who waits to hear how this connection ends.
    TakenOver,
    Fenced,
    Drained,
    Left,
    Vanished,
}

struct Connection {
    mailbox: UnboundedSender<(String, Bytes)>,
    end: UnboundedSender<End>,
    successors: Vec<oneshot::Sender<Release>>,
}

pub(super) struct Broker {
    cluster: Cluster,
    connections: Arc<Connections>,
}

/// Known before the cluster is.
#[derive(Default)]
pub(super) struct Connections {
    by_number: Mutex<BTreeMap<u64, Connection>>,
    last: AtomicU64,
    cluster: Mutex<Option<Cluster>>,
}

impl Connections {
    /// Numbers never return in a later run of the node.
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Connections { last: AtomicU64::new(chance::draw() >> 1), ..Connections::default() })
    }

    fn successors(&self, number: u64) -> Vec<oneshot::Sender<Release>> {
        self.by_number.lock().get_mut(&number).map(|it| std::mem::take(&mut it.successors)).unwrap_or_default()
    }

    fn end_all(&self, how: End) {
        for connection in self.by_number.lock().values() {
            let _ = connection.end.send(how);
        }
    }

    fn deliver(&self, cluster: &Cluster, message: &Message) {
        if !cluster.newest().take(message) {
            return;
        }
        let mut found = BTreeSet::new();
        cluster.replica().routes().for_each_match(&message.topic, |route| {
            let from_inbox = |durable: bool, qos: u32| durable && qos > 0 && message.qos > QoS::AtMostOnce;
            let live = route.local.values().filter(|local| !from_inbox(local.durable, local.options.qos));
            found.extend(live.map(|local| local.connection));
        });
        let connections = self.by_number.lock();
        for connection in found.iter().filter_map(|number| connections.get(number)) {
            drop(connection.mailbox.send((message.topic.to_string(), message.payload.clone())));
        }
    }

    fn deliver_here(&self, message: &Message) {
        if let Some(cluster) = &*self.cluster.lock() {
            self.deliver(cluster, message);
        }
    }
}

impl Observer for Connections {
    fn lost(&self, lost: &Lost) {
        if let Some(connection) = self.by_number.lock().get(&lost.owner.connection) {
            let _ = connection.end.send(End::Lost);
        }
    }

    fn take_over(&self, connection: u64) -> Option<oneshot::Receiver<Release>> {
        let (successor, ending) = oneshot::channel();
        let mut connections = self.by_number.lock();
        let connection = connections.get_mut(&connection)?;
        connection.successors.push(successor);
        let _ = connection.end.send(End::TakenOver);
        Some(ending)
    }

    fn fenced(&self) {
        self.end_all(End::Fenced);
    }

    fn replaced(&self, roster: &Roster) {
        let Some(me) = self.cluster.lock().as_ref().map(Cluster::me) else { return };
        let held: BTreeSet<u64> =
            roster.owners().filter(|owner| owner.node == me).map(|owner| owner.connection).collect();
        for (_, gone) in self.by_number.lock().iter().filter(|(number, _)| !held.contains(number)) {
            let _ = gone.end.send(End::Lost);
        }
    }

    fn forwarded(&self, parcels: Vec<Parcel>) {
        parcels.iter().for_each(|parcel| self.deliver_here(&parcel.message));
    }

    fn send_away(&self, _: Vec<(String, u64)>) {}

    fn registered(&self, _: &rollcall_state::roster::Entered) {}

    fn will(&self, message: Arc<Message>) {
        self.deliver_here(&message);
    }
}

impl Broker {
    pub(super) fn new(cluster: Cluster, connections: Arc<Connections>) -> Arc<Self> {
        *connections.cluster.lock() = Some(cluster.clone());
        Arc::new(Broker { cluster, connections })
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The node has crashed: the two no longer hold each other.
    pub(super) fn forget(&self) {
        self.connections.cluster.lock().take();
    }

    /// As an operator's SIGTERM does; the process may then end.
    pub(super) async fn drain(&self) -> Result<(), Unavailable> {
        // Clients are told whether or not the cluster knows.
        let begun = self.cluster.begin_drain().await;
        self.connections.end_all(End::Drained);
        while !self.connections.by_number.lock().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        begun?;
        self.cluster.finish_drain().await
    }

    /// One connection from its CONNECT to its end.
    pub(super) async fn serve(self: Arc<Self>, hello: Hello) {
        if self.cluster.readiness().is_err() {
            drop(hello.told.send(Reply::Refused));
            return;
        }
        let number = self.connections.last.fetch_add(1, Ordering::Relaxed) + 1;
        let (mailbox, incoming) = unbounded_channel();
        let (end, ended) = unbounded_channel();
        self.connections.by_number.lock().insert(number, Connection { mailbox, end, successors: Vec::new() });
        self.claim(number, hello, incoming, ended).await;
        self.connections.by_number.lock().remove(&number);
    }

    async fn claim(
        &self,
        number: u64,
        hello: Hello,
        incoming: UnboundedReceiver<(String, Bytes)>,
        mut ended: UnboundedReceiver<End>,
    ) {
        let claim = Claim {
            client_id: hello.client_id.clone(),
            connection: number,
            protocol_level: 5,
            clean_start: hello.clean_start,
            keep_alive: 60,
            session_expiry: hello.expiry,
            peername: hello.peer.clone(),
            will: hello.will.as_deref().map(|will| Will {
                message: to_body(will),
                retain: will.retain,
                ..Will::default()
            }),
            ..Claim::default()
        };
        match self.cluster.claim(claim).await {
            Ok(Claimed::Granted { epoch, session_present, inbox }) => {
                let session = Session { number, hello, epoch, inbox: inbox.map(|inbox| *inbox), sent: 0 };
                match ended.try_recv() {
                    Ok(how) => session.give_back(self, ended, how).await,
                    Err(_) => {
                        drop(session.hello.told.send(Reply::Granted { present: session_present }));
                        session.run(self, incoming, ended).await;
                    }
                }
            }
            Ok(Claimed::Refused(_)) | Err(_) => drop(hello.told.send(Reply::Refused)),
        }
    }

    /// Until everybody has it whom it must have reached before the PUBACK.
    async fn publish(&self, mut message: Message, connection: u64) -> Result<(), Unavailable> {
        let mut turn = None;
        if message.retain {
            self.cluster.leases().route().await;
            let answer = self.cluster.retain(&message, connection).await?;
            message.retained_at = answer.index.0;
            turn = answer.turn;
        }
        let (links, answers) = self.route(&Arc::new(message)).await;
        for (link, number) in links {
            link.received(number).await;
        }
        for answer in answers {
            answer.await?;
        }
        drop(turn);
        Ok(())
    }

    async fn route(&self, message: &Arc<Message>) -> (Vec<(Arc<crate::transport::forward::Link>, u64)>, Vec<Answer>) {
        let cluster = &self.cluster;
        loop {
            cluster.leases().route().await;
            let mut nodes = BTreeSet::new();
            let mut gathering = Gathering::default();
            cluster.replica().routes().for_each_match(&message.topic, |route| {
                let wanted = |live_only: usize| message.qos == QoS::AtMostOnce || live_only > 0;
                nodes.extend(route.remote.iter().filter(|(_, it)| wanted(it.live_only)).map(|(node, _)| *node));
                gathering.add(route);
            });
            let targets = gathering.finish(|client_id| cluster.shard_of(client_id)).of(message);
            let links: Vec<_> = nodes.iter().filter_map(|node| cluster.links().to(*node)).collect();
            if let Some(full) = links.iter().find(|link| link.is_full()) {
                full.room(message.qos == QoS::AtMostOnce).await;
                continue;
            }
            if let Some(full) = targets.iter().find(|targets| !cluster.shards().has_room(GroupId(targets.shard))) {
                cluster.shards().room(GroupId(full.shard)).await;
                continue;
            }
            if let Some(short) =
                targets.iter().find(|targets| cluster.shards().is_short_of_disk(GroupId(targets.shard)))
            {
                cluster.shards().disk_room(GroupId(short.shard)).await;
                continue;
            }
            let sent = links.into_iter().map(|link| {
                let number = link.send(Parcel::for_matching(message.clone()));
                (link, number)
            });
            let sent = sent.collect();
            let answers = cluster.enqueue(message, targets);
            self.connections.deliver(cluster, message);
            return (sent, answers);
        }
    }
}
