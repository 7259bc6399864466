//! Routes each publish to local connections, to other nodes, and to the inboxes of persistent sessions.
//!
//! Matching uses this node's copy of the roster, which is valid while the node holds a route lease.

mod backlog;
mod batch;
mod dead_letter;
mod delayed;
mod destinations;
mod direct;
mod drops;
pub mod filter;
pub mod inbox_query;
mod incoming;
mod internal_publish;
pub mod internal_session;
mod live_receipts;
pub mod mailbox;
mod receipt_memory;
mod receipt_message;
mod receipts;
mod redeliver;
mod retained_copies;
mod route_cache;
mod routed;
mod shared;
mod tenants;
mod topic_routes;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};

use dashmap::DashMap;
use parking_lot::Mutex;
use rollcall_cluster::forward::{LinkMessage, NodeLink, Qos0Connections};
use rollcall_cluster::{Cluster, MessageOrigin, NotAdmitted, SpillAllowance, StorageTarget, WaitCause};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::topic::{TopicName, TopicNameBuf};
use rollcall_schema::shard::{InboxTarget, ShardTargets};
use rollcall_state::receipts::{can_have_receipts, is_receipt};
use rollcall_telemetry::meters::BrokerMeters;
use rollcall_telemetry::probe::ArrivalPath;
use rollcall_util::throttle::LogThrottle;

use crate::accounting::TrafficAccounting;
use crate::accounting::drop_cause::DropCause;
use crate::router::mailbox::Mailbox;
pub use batch::PublishBatch;
use batch::{BatchLinks, LastMatch};
pub use delayed::DelayError;
use destinations::{ClientDestination, PublishDestinations};
use filter::{FilterResults, MAX_STEPS_PER_TURN, SessionFilters};
use inbox_query::InboxQuery;
pub use internal_publish::InternalPublish;
use live_receipts::LiveReceiptQueue;
use retained_copies::remove_copied_targets;
use rollcall_schema::ids::{Epoch, GroupId};
use route_cache::RouteCache;
use routed::PendingConfirmation;
pub use routed::RoutedPublish;
use shared::SharedSubscriptionGroup;
use topic_routes::TopicRoutes;

/// Identifies a QoS 2 publish of a persistent session. The session's own shard accepts it once per packet id, and then
/// hands it off to the subscribers' shards.
#[derive(Debug, Clone, Copy)]
pub struct Qos2Receipt {
    pub shard: GroupId,
    pub incarnation: Epoch,
    pub epoch: Epoch,
    pub packet_id: PacketId,
}

/// Routes publishes, and keeps the table of this node's connections. One router is shared by all tasks of a node.
pub struct Router {
    /// Lets methods that take `&self` spawn tasks.
    weak_self: Weak<Router>,
    cluster: Cluster,
    /// The mailbox of each local connection, by connection number.
    connections: DashMap<u64, Arc<Mailbox>>,
    route_cache: RouteCache,
    inbox_queries: Mutex<Vec<InboxQuery>>,
    session_filters: OnceLock<Arc<dyn SessionFilters>>,
    meters: Arc<BrokerMeters>,
    accounting: Arc<TrafficAccounting>,
    live_receipts: LiveReceiptQueue,
    /// Whether any listener has `delayed_publishing`, which then also applies to the HTTP API and to sinks.
    delays_internal_publishes: AtomicBool,
    receipt_warnings: LogThrottle,
    quota_warnings: LogThrottle,
}

impl Router {
    pub fn new(cluster: Cluster, meters: Arc<BrokerMeters>, accounting: Arc<TrafficAccounting>) -> Arc<Self> {
        Arc::new_cyclic(|weak_self| Router {
            weak_self: weak_self.clone(),
            cluster,
            connections: DashMap::new(),
            route_cache: RouteCache::default(),
            inbox_queries: Mutex::default(),
            session_filters: OnceLock::new(),
            live_receipts: LiveReceiptQueue::default(),
            delays_internal_publishes: AtomicBool::new(false),
            receipt_warnings: LogThrottle::default(),
            quota_warnings: LogThrottle::default(),
            meters,
            accounting,
        })
    }

    /// Adds a connection. Call it before the claim, because messages can arrive as soon as the claim is applied.
    pub fn register(&self, connection: u64, mailbox: Arc<Mailbox>) {
        self.connections.insert(connection, mailbox);
    }

    pub fn unregister(&self, connection: u64) {
        self.connections.remove(&connection);
    }

    pub fn connection_count(&self) -> usize {
        self.connections.len()
    }

    /// Returns the mailbox of a client that is connected to this node.
    pub fn mailbox_of(&self, client_id: &ClientId) -> Option<Arc<Mailbox>> {
        let owner = self
            .cluster
            .roster()
            .sessions()
            .get(client_id)?
            .owner
            .filter(|owner| owner.node == self.cluster.node_id())?;
        self.mailbox_of_connection(owner.connection)
    }

    /// Returns the mailbox of the local connection with this number.
    pub fn mailbox_of_connection(&self, number: u64) -> Option<Arc<Mailbox>> {
        Some(self.connections.get(&number)?.value().clone())
    }

    /// Returns a snapshot of the mailboxes of all local connections.
    pub fn mailboxes(&self) -> Vec<Arc<Mailbox>> {
        self.connections.iter().map(|entry| entry.value().clone()).collect()
    }

    /// Calls `visit` with the number and the mailbox of each local connection.
    pub(crate) fn for_each_mailbox(&self, mut visit: impl FnMut(u64, &Mailbox)) {
        self.connections.iter().for_each(|entry| visit(*entry.key(), entry.value()));
    }

    /// Returns a snapshot of the numbers of all local connections.
    pub(crate) fn connection_numbers(&self) -> Vec<u64> {
        self.connections.iter().map(|entry| *entry.key()).collect()
    }

    pub fn route_cache_bytes(&self) -> u64 {
        self.route_cache.size_bytes()
    }

    /// Frees a part of the cached routes, unless they take little of the node's memory.
    pub(crate) fn shrink_route_cache(&self) {
        self.route_cache.shrink(self.cluster.memory().max_bytes());
    }

    /// Frees the cached routes of departed clients even if nothing is published. Never returns.
    pub async fn trim_route_cache(self: Arc<Self>) {
        loop {
            tokio::time::sleep(route_cache::TRIM_INTERVAL).await;
            let removed_filter_count = self.cluster.replica().routes().removed_filter_count();
            self.route_cache.forget_removed_filters(removed_filter_count);
        }
    }

    /// Routes a message to local connections, other nodes and inboxes: either to all of them or to none. It may stay in
    /// `batch` until [`Self::flush`]. `copied` are the inboxes that got it [when it was retained](Self::inboxes_to_copy_to).
    ///
    /// # Errors
    /// If it must wait or be refused.
    pub fn route(
        &self,
        batch: &mut PublishBatch,
        message: &Arc<Message>,
        origin: MessageOrigin,
        receipt: Option<Qos2Receipt>,
        copied: &[InboxTarget],
    ) -> Result<RoutedPublish, NotAdmitted> {
        if !self.cluster.leases().may_route() {
            return Err(WaitCause::Lease.into());
        }
        if batch.filter_steps > MAX_STEPS_PER_TURN {
            batch.filter_steps = 0;
            return Err(WaitCause::Yield.into());
        }
        self.select_routes(batch, &message.topic);
        let Some(routes) = &batch.routes else { return Ok(RoutedPublish::default()) };
        let filter_results = self.evaluate_filters(routes, message);
        let mut destinations =
            self.resolve_destinations(routes, filter_results.as_ref(), &mut batch.links, message, copied)?;
        let has_recipients =
            routes.has_live_recipient_of(message) || destinations.has_chosen_recipients() || !copied.is_empty();
        let is_matched = has_recipients || !routes.local_subscribers.is_empty() || !routes.nodes.is_empty();
        // Receipts that were enabled after the copies were made would miss those, or say that no session got the message.
        if routes.has_receipts && can_have_receipts(message) && copied.is_empty() {
            let live_subscribers = || self.cluster.replica().routes().live_subscriber_count(message);
            self.request_receipts(message, &mut destinations.inboxes, live_subscribers);
        }
        let confirmations = self.dispatch(message, origin, destinations, receipt, &mut batch.spill_allowance)?;
        if let Some(results) = filter_results {
            batch.filter_steps += results.steps;
            self.count_filter_results(routes, message, results);
        }
        self.accounting.topics.add_to_run(&mut batch.topic_run, &message.topic, message.payload.len() as u64);
        self.add_to_batch(batch, message, ArrivalPath::Client);
        self.count_if_unmatched(message, has_recipients);
        let mut routed = RoutedPublish::new(is_matched, confirmations);
        routed.has_recipients = has_recipients;
        Ok(routed)
    }

    #[inline]
    fn count_if_unmatched(&self, message: &Message, is_matched: bool) {
        if !is_matched && !message.retain && !is_receipt(message) {
            self.meters.unmatched.increment(1);
        }
    }

    /// Passes the messages in a batch to their mailboxes and links. Call it before acknowledging any of them.
    pub fn flush(&self, batch: &mut PublishBatch) {
        let Some(routes) = batch.routes.take() else { return };
        batch.last_match = None;
        self.accounting.topics.finish_run(&mut batch.topic_run);
        batch.links.flush();
        if !routes.internal_sessions.is_empty() {
            self.flush_to_internal_sessions(&routes, batch);
        }
        if std::mem::take(&mut batch.needs_trackers) {
            return self.flush_with_trackers(&routes, batch);
        }
        let chosen = batch.qos0_connections.as_ref();
        for subscriber in routes.local_subscribers.values().filter(|subscriber| !subscriber.is_internal()) {
            let deliveries = batch.messages.iter().filter_map(|message| subscriber.delivery(message, chosen));
            let dropped = subscriber.mailbox.deliver_all(deliveries);
            if dropped > 0 {
                self.meters.dropped.mailbox_full.increment(dropped as u64);
            }
        }
        batch.messages.clear();
    }

    /// Counts a publish that has to wait. The future completes when it should be offered again.
    pub(crate) fn hold_back(&self, cause: WaitCause) -> impl Future<Output = ()> + use<> {
        match cause {
            WaitCause::Lease => self.meters.held_lease.increment(1),
            WaitCause::Link { .. } => self.meters.held_link.increment(1),
            WaitCause::Shard(_) | WaitCause::Spill(_) | WaitCause::InFlight { .. } => {
                self.meters.held_shard.increment(1)
            }
            WaitCause::Disk(_) => self.meters.held_disk.increment(1),
            WaitCause::UnknownBacklog { .. } | WaitCause::UnknownTenantStorage(_) | WaitCause::Yield => {}
        }
        let cluster = self.cluster.clone();
        async move { cluster.wait_for(cause).await }
    }

    /// Collects the destinations other than local subscribers: other nodes, inboxes, and one member of each shared
    /// subscription.
    fn resolve_destinations(
        &self,
        routes: &TopicRoutes,
        filter_results: Option<&FilterResults<'_>>,
        links: &mut BatchLinks,
        message: &Arc<Message>,
        copied: &[InboxTarget],
    ) -> Result<PublishDestinations, WaitCause> {
        // Persistent sessions get only QoS 0 through a link, and not even that if all of them have declined it.
        let is_declined = routes.has_only_internal_sessions
            && filter_results.is_some_and(|results| results.declined_count() == routes.internal_sessions.len());
        let nodes = if message.qos == QoS::AtMostOnce && !is_declined { &routes.nodes } else { &routes.live_nodes };
        let mut destinations = PublishDestinations::default();
        if !is_declined {
            destinations.inboxes = routes.inbox_targets.for_message(message);
            if !copied.is_empty() {
                remove_copied_targets(&mut destinations.inboxes, copied);
            }
            if let Some(results) = filter_results {
                results.apply(&mut destinations.inboxes);
                self.skip_full_disks_at_qos0(message, &mut destinations.inboxes);
            }
        }
        for node in nodes {
            if let Some(link) = links.link_to(&self.cluster, *node)
                && self.check_link(&link, message)?
            {
                let chosen = (message.qos > QoS::AtMostOnce).then(|| routes.qos0_connections_on(*node));
                destinations.links.push((link, LinkMessage::for_matching(message.clone(), chosen)));
            }
        }
        for group in &routes.shared_groups {
            if let Some(member) = self.choose_member(group, message)? {
                destinations.add(member, message);
            }
        }
        Ok(destinations)
    }

    /// Lets the sinks on an almost full disk miss a QoS 0 message, so that its other subscribers still get it.
    fn skip_full_disks_at_qos0(&self, message: &Message, inboxes: &mut Vec<ShardTargets>) {
        if message.qos == QoS::AtMostOnce {
            let skipped = inboxes.extract_if(.., |inbox| self.cluster.shards().is_low_on_disk(inbox.shard()));
            skipped
                .flat_map(|shard| shard.targets)
                .for_each(|target| self.count_missed(ClientId::from_validated(&target.client_id), 1));
        }
    }

    /// Chooses the member of a shared subscription that gets the message. Returns `None` if no member can get it, or if
    /// the link to the chosen one drops it.
    fn choose_member(
        &self,
        group: &SharedSubscriptionGroup,
        message: &Arc<Message>,
    ) -> Result<Option<ClientDestination>, WaitCause> {
        self.check_destination(group.choose(message, &self.cluster), message)
    }

    /// Applies [`Self::check_link`] to a destination on another node. Returns `None` if the message is dropped.
    fn check_destination(
        &self,
        destination: Option<ClientDestination>,
        message: &Message,
    ) -> Result<Option<ClientDestination>, WaitCause> {
        match &destination {
            Some(ClientDestination::Link(link, _)) if !self.check_link(link, message)? => Ok(None),
            Some(ClientDestination::Link(..) | ClientDestination::Mailbox(..) | ClientDestination::Inbox(..))
            | None => Ok(destination),
        }
    }

    /// Returns whether the link accepts a message. If the link is full, a QoS 0 message to an unresponsive node is
    /// dropped, and any other message waits.
    fn check_link(&self, link: &Arc<NodeLink>, message: &Message) -> Result<bool, WaitCause> {
        let may_be_dropped = message.qos == QoS::AtMostOnce;
        if !link.is_full() {
            return Ok(true);
        }
        if may_be_dropped && link.is_silent() {
            self.count_drop(&message.publisher, DropCause::LinkFull);
            return Ok(false);
        }
        Err(WaitCause::Link { link: link.clone(), may_be_dropped })
    }

    /// Sends a message to all its destinations or to none, and returns the confirmations to wait for.
    fn dispatch(
        &self,
        message: &Arc<Message>,
        origin: MessageOrigin,
        destinations: PublishDestinations,
        receipt: Option<Qos2Receipt>,
        spill: &mut SpillAllowance,
    ) -> Result<Vec<PendingConfirmation>, NotAdmitted> {
        if destinations.is_empty() && receipt.is_none() {
            return Ok(Vec::new());
        }
        let PublishDestinations { links, inboxes, mailboxes } = destinations;
        let target =
            StorageTarget::Inboxes { inboxes: &inboxes, publisher_shard: receipt.map(|receipt| receipt.shard) };
        let is_stored = !inboxes.is_empty() || receipt.is_some();
        let _permit = is_stored.then(|| self.cluster.admit(message, origin, target, spill)).transpose()?;
        let mut confirmations = Vec::new();
        for (link, link_message) in links {
            // A message that is not addressed to specific clients is sent when its batch is flushed.
            let number = if link_message.recipients_only { link.send(link_message) } else { link.push(link_message) };
            self.meters.forwarded.increment(1);
            if message.qos != QoS::AtMostOnce || message.retain {
                confirmations.push(PendingConfirmation::Link(link, number));
            }
        }
        match receipt {
            Some(Qos2Receipt { shard, incarnation, epoch, packet_id }) => {
                let response =
                    self.cluster.inboxes().receive_qos2(shard, incarnation, epoch, packet_id, message, inboxes);
                confirmations.push(PendingConfirmation::Shard(response));
            }
            None => confirmations.extend(
                self.cluster
                    .inboxes()
                    .enqueue(message, inboxes, origin.source())
                    .into_iter()
                    .map(PendingConfirmation::Shard),
            ),
        }
        for (mailbox, delivery) in mailboxes {
            self.deliver_to_mailbox(&mailbox, delivery);
        }
        Ok(confirmations)
    }

    /// Puts a delivery into a local mailbox. If that is closed, a message of a shared subscription goes to another
    /// member.
    fn deliver_to_mailbox(&self, mailbox: &Mailbox, delivery: Delivery) {
        match mailbox.deliver(delivery) {
            Ok(0) => {}
            Ok(dropped) => self.meters.dropped.mailbox_full.increment(dropped as u64),
            Err(delivery) => self.redeliver(vec![delivery]),
        }
    }

    /// Delivers a will, or a message forwarded by another node, to the local subscribers.
    fn deliver_locally(&self, batch: &mut PublishBatch, message: &Arc<Message>, chosen: Option<Qos0Connections>) {
        if message.qos > QoS::AtMostOnce && chosen != batch.qos0_connections {
            self.flush(batch);
            batch.qos0_connections = chosen;
        }
        self.cluster.retained().record_arrival(message);
        self.select_routes(batch, &message.topic);
        self.add_to_batch(batch, message, ArrivalPath::Node);
    }

    /// Records a retained message as the newest on its topic. Returns `false`, and counts a drop, if a newer one has
    /// already been delivered. Any other message passes.
    fn try_advance_watermark(&self, message: &Message) -> bool {
        let is_newest = self.cluster.retained().watermarks().try_advance(message);
        if !is_newest {
            self.count_drop(&message.publisher, DropCause::Outdated);
        }
        is_newest
    }

    /// Adds a message to the batch for the local subscribers of its topic.
    fn add_to_batch(&self, batch: &mut PublishBatch, message: &Arc<Message>, source: ArrivalPath) {
        let Some(routes) = &batch.routes else { return };
        let chosen = batch.qos0_connections.as_ref();
        if self.try_advance_watermark(message)
            && routes.local_subscribers.values().any(|subscriber| subscriber.receives_live(message, chosen))
        {
            self.meters.delivery_latency.on_arrival(message, source);
            batch.needs_trackers |= routes.has_receipts || is_receipt(message);
            batch.messages.push(message.clone());
        }
        // Flush now, so that neither a newer retained message nor the next message for a shared subscription can
        // overtake it.
        if message.retain || !routes.shared_groups.is_empty() {
            self.flush(batch);
        }
    }

    /// Makes `batch` a batch for the routes of this topic. If it has other routes, it is flushed first.
    fn select_routes(&self, batch: &mut PublishBatch, topic: &TopicNameBuf) {
        // Read the generation first. A concurrent change then makes the routes look outdated, instead of making outdated
        // ones look current.
        let generation = self.cluster.replica().routes_generation();
        if batch.has_routes_for(topic, generation) {
            return;
        }
        self.accounting.unused_prefixes.record_topic(topic);
        let (routes, deciding_levels) = self.route_cache.get(&self.cluster, &self.connections, topic);
        if batch.routes.as_ref().is_none_or(|current| !Arc::ptr_eq(current, &routes)) {
            self.flush(batch);
            batch.routes = Some(routes);
        }
        batch.last_match = Some(LastMatch { topic: topic.clone(), deciding_levels, generation });
    }

    fn topic_routes(&self, topic: &TopicName) -> Arc<TopicRoutes> {
        self.route_cache.get(&self.cluster, &self.connections, topic).0
    }
}
