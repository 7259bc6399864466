//! Takes each publish to the connections of this node, to the other nodes, and into the inboxes of persistent sessions.

mod batch;
mod destinations;
mod direct;
pub mod drain;
pub mod mailbox;
mod matched;
mod observer;
pub mod own_session;
pub mod recordings;
mod redeliver;
mod routed;
mod shared;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use bytestring::ByteString;
use dashmap::DashMap;
use rollcall_access::{Changes, Directory};
use rollcall_cluster::Cluster;
use rollcall_cluster::forward::{Link, Parcel};
use rollcall_config as config;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_state::roster::Owner;
use rollcall_telemetry::activity::History;
use rollcall_telemetry::meters::Meters;
use rollcall_telemetry::probe::Source;

use crate::router::mailbox::Mailbox;
pub use batch::Batch;
use batch::UsedLinks;
use destinations::{Destination, Destinations};
use matched::Matched;
use recordings::Recordings;
use rollcall_proto::ids::{Epoch, GroupId};
use routed::Awaited;
pub use routed::{Hold, Routed};
use shared::SharedGroup;

/// Topics whose matches are cached. When there are more, the cache is emptied.
const CACHED_TOPICS: usize = 65_536;
/// The same limit in bytes: a topic may be long, and may have many subscribers.
const MAX_CACHE_BYTES: usize = 64 << 20;

/// A QoS 2 publish of a persistent session. The session's own shard receives it, once for each packet id, and hands it
/// on to the others.
#[derive(Debug, Clone, Copy)]
pub struct Receipt {
    pub shard: GroupId,
    pub incarnation: Epoch,
    pub epoch: Epoch,
    pub packet_id: PacketId,
}

pub struct Router {
    /// For tasks of its own.
    me: Weak<Router>,
    /// Set once, before the first connection comes.
    cluster: OnceLock<Cluster>,
    /// By connection number.
    connections: DashMap<u64, Arc<Mailbox>>,
    cache: DashMap<ByteString, Arc<Matched>>,
    /// Approximate: it is not updated atomically with `cache`.
    cache_bytes: AtomicIsize,
    meters: Arc<Meters>,
    /// Its rate is the one at which clients are sent to other nodes.
    drain: Arc<ArcSwap<config::Drain>>,
    directory: Arc<Directory>,
    /// Clients are being sent to other nodes.
    sending_away: AtomicBool,
    history: History,
    pub recordings: Recordings,
}

impl Router {
    pub fn new(
        meters: Arc<Meters>,
        drain: Arc<ArcSwap<config::Drain>>,
        directory: Arc<Directory>,
        history: History,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Router {
            me: me.clone(),
            cluster: OnceLock::new(),
            connections: DashMap::new(),
            cache: DashMap::new(),
            cache_bytes: AtomicIsize::new(0),
            meters,
            drain,
            directory,
            sending_away: AtomicBool::new(false),
            history,
            recordings: Recordings::default(),
        })
    }

    /// To be called before the first connection comes. The cluster already applies entries and receives publishes of
    /// other nodes.
    pub fn attach(&self, cluster: Cluster) {
        // A second cluster would be a mistake of the caller; the first one stays.
        let _ = self.cluster.set(cluster);
    }

    /// To be called before the connection's claim. Messages for it may come as soon as that is applied.
    pub fn register(&self, connection: u64, mailbox: Arc<Mailbox>) {
        self.connections.insert(connection, mailbox);
    }

    pub fn unregister(&self, connection: u64) {
        self.connections.remove(&connection);
    }

    pub fn connections(&self) -> usize {
        self.connections.len()
    }

    /// The mailbox of the connection that has this session, if it is one of this node.
    pub fn mailbox_of(&self, client_id: &str) -> Option<Arc<Mailbox>> {
        let cluster = self.cluster.get()?;
        let owner = cluster.roster().session(client_id)?.owner.filter(|owner| owner.node == cluster.me())?;
        Some(self.connections.get(&owner.connection)?.value().clone())
    }

    /// The mailboxes of all connections, as they are now.
    pub fn mailboxes(&self) -> Vec<Arc<Mailbox>> {
        self.connections.iter().map(|entry| entry.value().clone()).collect()
    }

    /// Has the connections that a change of the registry concerns find out anew what their clients may do. Runs for
    /// ever.
    pub async fn watch_registry(self: Arc<Self>) {
        loop {
            let changes = self.directory.changes().await;
            for mailbox in self.concerned(&changes) {
                mailbox.reauthorize();
            }
        }
    }

    /// Runs for ever.
    pub async fn keep_history(self: Arc<Self>, file: PathBuf) {
        self.history.keep(file, || self.connections()).await;
    }

    fn concerned(&self, changes: &Changes) -> Vec<Arc<Mailbox>> {
        let Some(cluster) = self.cluster.get().filter(|_| !changes.concern_all()) else { return self.mailboxes() };
        let here = self.connections.iter().map(|entry| entry.value().clone());
        let shows_one =
            |mailbox: &Arc<Mailbox>| mailbox.certificate().is_some_and(|sn| changes.concern_certificate(sn));
        let mut mailboxes: Vec<_> = here.filter(shows_one).collect();
        let mailbox = |owner: Owner| Some(self.connections.get(&owner.connection)?.value().clone());
        let me = cluster.me();
        {
            let roster = cluster.roster();
            let owners = changes.clients().filter_map(|client| roster.session(client)?.owner);
            let of_devices = changes.devices().filter_map(|username| roster.session_of_device(username)?.1.owner);
            let owners = owners.chain(of_devices);
            mailboxes.extend(owners.filter(|owner| owner.node == me).filter_map(mailbox));
        }
        if !changes.concern_users() {
            return mailboxes;
        }
        // A copy shares everything with the original: entries wait for the copying alone.
        let roster = cluster.roster().clone();
        let here =
            roster.sessions().filter_map(|session| Some((session, session.owner.filter(|owner| owner.node == me)?)));
        let is_concerned = |name: Option<&str>| name.is_some_and(|name| changes.concern_user(name));
        let concerned = here.filter(|(session, _)| is_concerned(session.peer.username()));
        mailboxes.extend(concerned.filter_map(|(_, owner)| mailbox(owner)));
        mailboxes
    }

    /// Delivers a message to the connections of this node, to the other nodes, and into the inboxes of persistent
    /// sessions: all of it or nothing. The message may wait in the batch until [`Self::flush`].
    ///
    /// # Errors
    /// [`Hold`] when the publisher has to wait.
    pub fn route(&self, batch: &mut Batch, message: &Arc<Message>, receipt: Option<Receipt>) -> Result<Routed, Hold> {
        let Some(cluster) = self.cluster.get() else { return Ok(Routed::default()) };
        if !cluster.leases().may_route() {
            return Err(Hold::Lease(cluster.clone()));
        }
        if batch.is_for_other(&message.topic, cluster.replica().generation()) {
            self.flush(batch);
        }
        let matched = batch.matched.get_or_insert_with(|| self.matched(cluster, &message.topic));
        let destinations = self.destinations(cluster, matched, &mut batch.links, message)?;
        let is_matched = !matched.local.is_empty() || !matched.nodes.is_empty() || !destinations.is_empty();
        let awaited = self.send(cluster, message, destinations, receipt)?;
        self.deliver(cluster, batch, message, Source::Client);
        Ok(Routed::new(is_matched, awaited))
    }

    /// Hands over the messages that wait in a batch. To be called before any of them is acknowledged.
    pub fn flush(&self, batch: &mut Batch) {
        let Some(matched) = batch.matched.take() else { return };
        batch.links.flush();
        for subscriber in &matched.local {
            let deliveries = batch.messages.iter().filter_map(|message| subscriber.delivery(message));
            let dropped = subscriber.mailbox.deliver_all(deliveries);
            if dropped > 0 {
                self.meters.dropped.mailbox_full.increment(dropped as u64);
            }
        }
        batch.messages.clear();
    }

    pub fn count_hold(&self, hold: &Hold) {
        let held = match hold {
            Hold::Lease(_) => &self.meters.held_lease,
            Hold::Link { .. } => &self.meters.held_link,
            Hold::Shard(..) => &self.meters.held_shard,
            Hold::Disk(..) => &self.meters.held_disk,
        };
        held.increment(1);
    }

    /// Where the message goes besides this node's own subscribers: to the other nodes, into inboxes, and to one member
    /// of each shared subscription.
    fn destinations(
        &self,
        cluster: &Cluster,
        matched: &Matched,
        links: &mut UsedLinks,
        message: &Arc<Message>,
    ) -> Result<Destinations, Hold> {
        let nodes = if message.qos == QoS::AtMostOnce { &matched.nodes } else { &matched.live_nodes };
        let mut destinations = Destinations { inboxes: matched.durable.of(message), ..Destinations::default() };
        for node in nodes {
            if let Some(link) = links.to(cluster, *node)
                && self.is_open(&link, message.qos)?
            {
                destinations.links.push((link, Parcel::for_matching(message.clone())));
            }
        }
        for group in &matched.groups {
            if let Some(member) = self.choose_member(cluster, group, message)? {
                destinations.add(member, message);
            }
        }
        Ok(destinations)
    }

    /// `None` when no member of the group can get the message, or the link to the chosen one drops it.
    fn choose_member(
        &self,
        cluster: &Cluster,
        group: &SharedGroup,
        message: &Arc<Message>,
    ) -> Result<Option<Destination>, Hold> {
        self.if_open(group.choose(message, cluster), message)
    }

    /// `None` when there is no destination, or the link to it drops the message.
    fn if_open(&self, destination: Option<Destination>, message: &Message) -> Result<Option<Destination>, Hold> {
        match &destination {
            Some(Destination::Link(link, _)) if !self.is_open(link, message.qos)? => Ok(None),
            Some(Destination::Link(..) | Destination::Mailbox(..) | Destination::Inbox(..)) | None => Ok(destination),
        }
    }

    /// Whether the link takes a message. One of QoS 0 is dropped if the link is full and the other node silent.
    fn is_open(&self, link: &Arc<Link>, qos: QoS) -> Result<bool, Hold> {
        let may_be_dropped = qos == QoS::AtMostOnce;
        if !link.is_full() {
            return Ok(true);
        }
        if may_be_dropped && link.is_silent() {
            self.meters.dropped.link_full.increment(1);
            return Ok(false);
        }
        Err(Hold::Link { link: link.clone(), may_be_dropped })
    }

    /// # Errors
    /// [`Hold`] while the queue of a shard or a disk is full. Nothing was sent then.
    fn send(
        &self,
        cluster: &Cluster,
        message: &Arc<Message>,
        destinations: Destinations,
        receipt: Option<Receipt>,
    ) -> Result<Vec<Awaited>, Hold> {
        if destinations.is_empty() && receipt.is_none() {
            return Ok(Vec::new());
        }
        let Destinations { links, inboxes, mailboxes } = destinations;
        let shards = receipt.iter().map(|receipt| receipt.shard);
        let shards = shards.chain(inboxes.iter().map(|inbox| inbox.shard()).filter(|_| receipt.is_none()));
        for shard in shards {
            if !cluster.shards().has_room(shard) {
                return Err(Hold::Shard(cluster.clone(), shard));
            }
        }
        if let Some(full) = inboxes.iter().find(|inbox| cluster.shards().is_short_of_disk(inbox.shard())) {
            return Err(Hold::Disk(cluster.clone(), full.shard()));
        }
        let mut awaited = Vec::new();
        for (link, parcel) in links {
            // A parcel for all who match leaves with its batch.
            let number = if parcel.addressed { link.send(parcel) } else { link.push(parcel) };
            self.meters.forwarded.increment(1);
            if message.qos != QoS::AtMostOnce || message.retain {
                awaited.push(Awaited::Link(link, number));
            }
        }
        match receipt {
            Some(Receipt { shard, incarnation, epoch, packet_id }) => {
                let answer = cluster.receive(shard, incarnation, epoch, packet_id, message, inboxes);
                awaited.push(Awaited::Shard(answer));
            }
            None => awaited.extend(cluster.enqueue(message, inboxes).into_iter().map(Awaited::Shard)),
        }
        for (mailbox, delivery) in mailboxes {
            self.put(&mailbox, delivery);
        }
        Ok(awaited)
    }

    /// Puts a delivery into a mailbox of this node. If the connection has ended, another member of the shared
    /// subscription gets it.
    fn put(&self, mailbox: &Mailbox, delivery: Delivery) {
        match mailbox.deliver(delivery) {
            Ok(0) => {}
            Ok(dropped) => self.meters.dropped.mailbox_full.increment(dropped as u64),
            Err(delivery) => self.pass_on(vec![delivery]),
        }
    }

    /// Delivers a message of another node to the subscribers of this one.
    fn deliver_here(&self, cluster: &Cluster, batch: &mut Batch, message: &Arc<Message>) {
        if batch.is_for_other(&message.topic, cluster.replica().generation()) {
            self.flush(batch);
        }
        batch.matched.get_or_insert_with(|| self.matched(cluster, &message.topic));
        self.deliver(cluster, batch, message, Source::Node);
    }

    /// Whether a message can still be delivered to live sessions: a retained one only if they have not got a newer one
    /// on its topic.
    fn is_newest(&self, cluster: &Cluster, message: &Message) -> bool {
        let is_newest = cluster.newest().take(message);
        if !is_newest {
            self.meters.dropped.outdated.increment(1);
        }
        is_newest
    }

    /// Adds a message to the batch of its topic, for the live sessions of this node.
    fn deliver(&self, cluster: &Cluster, batch: &mut Batch, message: &Arc<Message>, source: Source) {
        let Some(matched) = &batch.matched else { return };
        if self.is_newest(cluster, message) && matched.local.iter().any(|subscriber| subscriber.gets(message)) {
            self.meters.delivery.came(message, source);
            batch.messages.push(message.clone());
        }
        // Nothing may overtake it: neither a newer retained message, nor the next one for a shared subscription.
        if message.retain || !matched.groups.is_empty() {
            self.flush(batch);
        }
    }

    /// Where messages on a topic go. It comes from the cache unless the routes have changed since.
    fn matched(&self, cluster: &Cluster, topic: &ByteString) -> Arc<Matched> {
        let generation = cluster.replica().generation();
        if let Some(known) = self.cache.get(topic).filter(|known| known.generation == generation) {
            return known.clone();
        }
        let matched = Arc::new(Matched::new(cluster, &self.connections, topic));
        if self.cache.len() >= CACHED_TOPICS || self.cache_bytes.load(Ordering::Relaxed) >= MAX_CACHE_BYTES as isize {
            self.cache.clear();
            self.cache_bytes.store(0, Ordering::Relaxed);
        }
        let replaced = self.cache.insert(matched.topic.clone(), matched.clone());
        let growth = matched.weight() as isize - replaced.map_or(0, |replaced| replaced.weight()) as isize;
        self.cache_bytes.fetch_add(growth, Ordering::Relaxed);
        matched
    }
}
