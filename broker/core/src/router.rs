//! Takes each publish to the connections of this node, to the other nodes, and into the inboxes of persistent sessions.

mod batch;
mod destinations;
mod direct;
pub mod drain;
pub mod mailbox;
mod topic_routes;
mod observer;
pub mod internal_session;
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
use rollcall_access::{AccessChanges, AccessDirectory};
use rollcall_cluster::Cluster;
use rollcall_cluster::forward::{NodeLink, LinkMessage};
use rollcall_config as config;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_state::roster::SessionOwner;
use rollcall_telemetry::activity::ActivityHistory;
use rollcall_telemetry::meters::BrokerMeters;
use rollcall_telemetry::probe::ArrivalPath;

use crate::router::mailbox::Mailbox;
pub use batch::PublishBatch;
use batch::BatchLinks;
use destinations::{ClientDestination, PublishDestinations};
use topic_routes::TopicRoutes;
use recordings::PacketRecordings;
use rollcall_proto::ids::{Epoch, GroupId};
use routed::PendingConfirmation;
pub use routed::{Backpressure, RoutedPublish};
use shared::SharedSubscriptionGroup;

/// Topics whose matches are cached. When there are more, the cache is emptied.
const MAX_CACHED_TOPICS: usize = 65_536;
/// The same limit in bytes: a topic may be long, and may have many subscribers.
const MAX_CACHE_BYTES: usize = 64 << 20;

/// A QoS 2 publish of a persistent session. The session's own shard receives it, once for each packet id, and hands it
/// on to the others.
#[derive(Debug, Clone, Copy)]
pub struct Qos2Receipt {
    pub shard: GroupId,
    pub incarnation: Epoch,
    pub epoch: Epoch,
    pub packet_id: PacketId,
}

pub struct Router {
    /// For tasks of its own.
    weak_self: Weak<Router>,
    /// Set once, before the first connection comes.
    cluster: OnceLock<Cluster>,
    /// By connection number.
    connections: DashMap<u64, Arc<Mailbox>>,
    route_cache: DashMap<ByteString, Arc<TopicRoutes>>,
    /// Approximate: it is not updated atomically with `cache`.
    route_cache_bytes: AtomicIsize,
    meters: Arc<BrokerMeters>,
    /// Its rate is the one at which clients are sent to other nodes.
    drain_config: Arc<ArcSwap<config::DrainSection>>,
    directory: Arc<AccessDirectory>,
    /// Clients are being sent to other nodes.
    is_rebalancing: AtomicBool,
    history: ActivityHistory,
    pub recordings: PacketRecordings,
}

impl Router {
    pub fn new(
        meters: Arc<BrokerMeters>,
        drain_config: Arc<ArcSwap<config::DrainSection>>,
        directory: Arc<AccessDirectory>,
        history: ActivityHistory,
    ) -> Arc<Self> {
        Arc::new_cyclic(|weak_self| Router {
            weak_self: weak_self.clone(),
            cluster: OnceLock::new(),
            connections: DashMap::new(),
            route_cache: DashMap::new(),
            route_cache_bytes: AtomicIsize::new(0),
            meters,
            drain_config,
            directory,
            is_rebalancing: AtomicBool::new(false),
            history,
            recordings: PacketRecordings::default(),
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

    pub fn connection_count(&self) -> usize {
        self.connections.len()
    }

    /// The mailbox of the connection that has this session, if it is one of this node.
    pub fn mailbox_of(&self, client_id: &str) -> Option<Arc<Mailbox>> {
        let cluster = self.cluster.get()?;
        let owner = cluster.roster().session(client_id)?.owner.filter(|owner| owner.node == cluster.node_id())?;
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
            let changes = self.directory.next_changes().await;
            for mailbox in self.affected_mailboxes(&changes) {
                mailbox.request_reauthorization();
            }
        }
    }

    /// Runs for ever.
    pub async fn record_history(self: Arc<Self>, file: PathBuf) {
        self.history.run_sampler(file, || self.connection_count()).await;
    }

    fn affected_mailboxes(&self, changes: &AccessChanges) -> Vec<Arc<Mailbox>> {
        let Some(cluster) = self.cluster.get().filter(|_| !changes.affects_all_clients()) else { return self.mailboxes() };
        let local = self.connections.iter().map(|entry| entry.value().clone());
        let has_changed_certificate =
            |mailbox: &Arc<Mailbox>| mailbox.certificate_serial().is_some_and(|sn| changes.affects_certificate(sn));
        let mut mailboxes: Vec<_> = local.filter(has_changed_certificate).collect();
        let mailbox = |owner: SessionOwner| Some(self.connections.get(&owner.connection)?.value().clone());
        let me = cluster.node_id();
        {
            let roster = cluster.roster();
            let owners = changes.clients().filter_map(|client| roster.session(client)?.owner);
            let of_devices = changes.devices().filter_map(|username| roster.session_of_device(username)?.1.owner);
            let owners = owners.chain(of_devices);
            mailboxes.extend(owners.filter(|owner| owner.node == me).filter_map(mailbox));
        }
        if !changes.affects_any_user() {
            return mailboxes;
        }
        // A copy shares everything with the original: entries wait for the copying alone.
        let roster = cluster.roster().clone();
        let local =
            roster.sessions().filter_map(|session| Some((session, session.owner.filter(|owner| owner.node == me)?)));
        let is_affected = |name: Option<&str>| name.is_some_and(|name| changes.affects_user(name));
        let affected = local.filter(|(session, _)| is_affected(session.peer.username()));
        mailboxes.extend(affected.filter_map(|(_, owner)| mailbox(owner)));
        mailboxes
    }

    /// Delivers a message to the connections of this node, to the other nodes, and into the inboxes of persistent
    /// sessions: all of it or nothing. The message may wait in the batch until [`Self::flush`].
    ///
    /// # Errors
    /// [`Backpressure`] when the publisher has to wait.
    pub fn route(&self, batch: &mut PublishBatch, message: &Arc<Message>, receipt: Option<Qos2Receipt>) -> Result<RoutedPublish, Backpressure> {
        let Some(cluster) = self.cluster.get() else { return Ok(RoutedPublish::default()) };
        if !cluster.leases().may_route() {
            return Err(Backpressure::Lease(cluster.clone()));
        }
        if batch.needs_flush_before(&message.topic, cluster.replica().routes_generation()) {
            self.flush(batch);
        }
        let routes = batch.routes.get_or_insert_with(|| self.topic_routes(cluster, &message.topic));
        let destinations = self.resolve_destinations(cluster, routes, &mut batch.links, message)?;
        let is_matched = !routes.local.is_empty() || !routes.nodes.is_empty() || !destinations.is_empty();
        let confirmations = self.dispatch(cluster, message, destinations, receipt)?;
        self.add_to_batch(cluster, batch, message, ArrivalPath::Client);
        Ok(RoutedPublish::new(is_matched, confirmations))
    }

    /// Hands over the messages that wait in a batch. To be called before any of them is acknowledged.
    pub fn flush(&self, batch: &mut PublishBatch) {
        let Some(routes) = batch.routes.take() else { return };
        batch.links.flush();
        for subscriber in &routes.local {
            let deliveries = batch.messages.iter().filter_map(|message| subscriber.delivery(message));
            let dropped = subscriber.mailbox.deliver_all(deliveries);
            if dropped > 0 {
                self.meters.dropped.mailbox_full.increment(dropped as u64);
            }
        }
        batch.messages.clear();
    }

    pub fn count_backpressure(&self, backpressure: &Backpressure) {
        let counter = match backpressure {
            Backpressure::Lease(_) => &self.meters.held_lease,
            Backpressure::Link { .. } => &self.meters.held_link,
            Backpressure::Shard(..) => &self.meters.held_shard,
            Backpressure::Disk(..) => &self.meters.held_disk,
        };
        counter.increment(1);
    }

    /// Where the message goes besides this node's own subscribers: to the other nodes, into inboxes, and to one member
    /// of each shared subscription.
    fn resolve_destinations(
        &self,
        cluster: &Cluster,
        routes: &TopicRoutes,
        links: &mut BatchLinks,
        message: &Arc<Message>,
    ) -> Result<PublishDestinations, Backpressure> {
        let nodes = if message.qos == QoS::AtMostOnce { &routes.nodes } else { &routes.live_nodes };
        let mut destinations = PublishDestinations { inboxes: routes.durable.for_message(message), ..PublishDestinations::default() };
        for node in nodes {
            if let Some(link) = links.link_to(cluster, *node)
                && self.check_link(&link, message.qos)?
            {
                destinations.links.push((link, LinkMessage::for_matching(message.clone())));
            }
        }
        for group in &routes.shared_groups {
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
        group: &SharedSubscriptionGroup,
        message: &Arc<Message>,
    ) -> Result<Option<ClientDestination>, Backpressure> {
        self.check_destination(group.choose(message, cluster), message)
    }

    /// `None` when there is no destination, or the link to it drops the message.
    fn check_destination(&self, destination: Option<ClientDestination>, message: &Message) -> Result<Option<ClientDestination>, Backpressure> {
        match &destination {
            Some(ClientDestination::Link(link, _)) if !self.check_link(link, message.qos)? => Ok(None),
            Some(ClientDestination::Link(..) | ClientDestination::Mailbox(..) | ClientDestination::Inbox(..)) | None => Ok(destination),
        }
    }

    /// Whether the link takes a message. One of QoS 0 is dropped if the link is full and the other node silent.
    fn check_link(&self, link: &Arc<NodeLink>, qos: QoS) -> Result<bool, Backpressure> {
        let may_be_dropped = qos == QoS::AtMostOnce;
        if !link.is_full() {
            return Ok(true);
        }
        if may_be_dropped && link.is_silent() {
            self.meters.dropped.link_full.increment(1);
            return Ok(false);
        }
        Err(Backpressure::Link { link: link.clone(), may_be_dropped })
    }

    /// # Errors
    /// [`Backpressure`] while the queue of a shard or a disk is full. Nothing was sent then.
    fn dispatch(
        &self,
        cluster: &Cluster,
        message: &Arc<Message>,
        destinations: PublishDestinations,
        receipt: Option<Qos2Receipt>,
    ) -> Result<Vec<PendingConfirmation>, Backpressure> {
        if destinations.is_empty() && receipt.is_none() {
            return Ok(Vec::new());
        }
        let PublishDestinations { links, inboxes, mailboxes } = destinations;
        let shards = receipt.iter().map(|receipt| receipt.shard);
        let shards = shards.chain(inboxes.iter().map(|inbox| inbox.shard()).filter(|_| receipt.is_none()));
        for shard in shards {
            if !cluster.shards().has_capacity(shard) {
                return Err(Backpressure::Shard(cluster.clone(), shard));
            }
        }
        if let Some(full) = inboxes.iter().find(|inbox| cluster.shards().is_low_on_disk(inbox.shard())) {
            return Err(Backpressure::Disk(cluster.clone(), full.shard()));
        }
        let mut confirmations = Vec::new();
        for (link, parcel) in links {
            // A parcel for all who match leaves with its batch.
            let number = if parcel.recipients_only { link.send(parcel) } else { link.push(parcel) };
            self.meters.forwarded.increment(1);
            if message.qos != QoS::AtMostOnce || message.retain {
                confirmations.push(PendingConfirmation::Link(link, number));
            }
        }
        match receipt {
            Some(Qos2Receipt { shard, incarnation, epoch, packet_id }) => {
                let response = cluster.receive_qos2(shard, incarnation, epoch, packet_id, message, inboxes);
                confirmations.push(PendingConfirmation::Shard(response));
            }
            None => confirmations.extend(cluster.enqueue(message, inboxes).into_iter().map(PendingConfirmation::Shard)),
        }
        for (mailbox, delivery) in mailboxes {
            self.deliver_to_mailbox(&mailbox, delivery);
        }
        Ok(confirmations)
    }

    /// Puts a delivery into a mailbox of this node. If the connection has ended, another member of the shared
    /// subscription gets it.
    fn deliver_to_mailbox(&self, mailbox: &Mailbox, delivery: Delivery) {
        match mailbox.deliver(delivery) {
            Ok(0) => {}
            Ok(dropped) => self.meters.dropped.mailbox_full.increment(dropped as u64),
            Err(delivery) => self.redeliver(vec![delivery]),
        }
    }

    /// Delivers a message of another node to the subscribers of this one.
    fn deliver_locally(&self, cluster: &Cluster, batch: &mut PublishBatch, message: &Arc<Message>) {
        if batch.needs_flush_before(&message.topic, cluster.replica().routes_generation()) {
            self.flush(batch);
        }
        batch.routes.get_or_insert_with(|| self.topic_routes(cluster, &message.topic));
        self.add_to_batch(cluster, batch, message, ArrivalPath::Node);
    }

    /// Whether a message can still be delivered to live sessions: a retained one only if they have not got a newer one
    /// on its topic.
    fn is_newest(&self, cluster: &Cluster, message: &Message) -> bool {
        let is_newest = cluster.retained_watermarks().try_advance(message);
        if !is_newest {
            self.meters.dropped.outdated.increment(1);
        }
        is_newest
    }

    /// Adds a message to the batch of its topic, for the live sessions of this node.
    fn add_to_batch(&self, cluster: &Cluster, batch: &mut PublishBatch, message: &Arc<Message>, source: ArrivalPath) {
        let Some(routes) = &batch.routes else { return };
        if self.is_newest(cluster, message) && routes.local.iter().any(|subscriber| subscriber.receives_live(message)) {
            self.meters.delivery.on_arrival(message, source);
            batch.messages.push(message.clone());
        }
        // Nothing may overtake it: neither a newer retained message, nor the next one for a shared subscription.
        if message.retain || !routes.shared_groups.is_empty() {
            self.flush(batch);
        }
    }

    /// Where messages on a topic go. It comes from the cache unless the routes have changed since.
    fn topic_routes(&self, cluster: &Cluster, topic: &ByteString) -> Arc<TopicRoutes> {
        let generation = cluster.replica().routes_generation();
        if let Some(cached) = self.route_cache.get(topic).filter(|cached| cached.generation == generation) {
            return cached.clone();
        }
        let routes = Arc::new(TopicRoutes::new(cluster, &self.connections, topic));
        if self.route_cache.len() >= MAX_CACHED_TOPICS || self.route_cache_bytes.load(Ordering::Relaxed) >= MAX_CACHE_BYTES as isize {
            self.route_cache.clear();
            self.route_cache_bytes.store(0, Ordering::Relaxed);
        }
        let replaced = self.route_cache.insert(routes.topic.clone(), routes.clone());
        let growth = routes.weight() as isize - replaced.map_or(0, |replaced| replaced.weight()) as isize;
        self.route_cache_bytes.fetch_add(growth, Ordering::Relaxed);
        routes
    }
}
