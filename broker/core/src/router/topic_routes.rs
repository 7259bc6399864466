//! The result of matching one topic against all subscriptions, in the form that the router caches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dashmap::DashMap;
use rollcall_cluster::Cluster;
use rollcall_cluster::forward::Qos0Connections;
use rollcall_proto::client_id::SharedClientId;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::{Epoch, NodeId};
use rollcall_schema::roster::SubscriptionOptions;
use rollcall_state::delivery_options::{DeliveryOptions, MatchingSubscriptions, MergedOptions};
use rollcall_state::roster::INTERNAL_USERNAME;
use rollcall_state::routes::{LocalSubscription, RouteCheckpoint, RouteUpdate, is_reader};
use rollcall_state::sorted_map::SortedMap;
use rollcall_state::targets::{DurableTargets, TargetCollector};

use super::shared::SharedSubscriptionGroup;
use crate::router::mailbox::Mailbox;

/// A subscriber on this node, with all its subscriptions that match the topic merged.
#[derive(Debug, Clone)]
pub(super) struct LocalSubscriber {
    pub mailbox: Arc<Mailbox>,
    connection: u64,
    /// Whether the session is persistent, and so gets QoS 1 and 2 messages through its inbox.
    pub durable: bool,
    pub client_id: SharedClientId,
    pub options: DeliveryOptions,
}

/// The subscribers, nodes, inboxes and shared subscriptions that get the messages of a topic, and of all others that
/// match the same filters.
#[derive(Debug, Default)]
pub(super) struct TopicRoutes {
    /// The state of the routing table that these routes reflect.
    pub checkpoint: RouteCheckpoint,
    pub local_subscribers: SortedMap<SharedClientId, LocalSubscriber>,
    /// The other nodes with a connected subscriber. They get QoS 0 messages.
    pub nodes: Vec<NodeId>,
    /// The subset of `nodes` with a subscriber that has no inbox. These also get QoS 1 and 2 messages.
    pub live_nodes: Vec<NodeId>,
    /// The inboxes of the persistent sessions that are subscribed.
    pub inbox_targets: DurableTargets,
    /// The node and connection of each persistent session that is online and subscribes only at QoS 0.
    qos0_sessions: SortedMap<SharedClientId, (NodeId, u64)>,
    /// The same, in the form that links need.
    qos0_connections: BTreeMap<NodeId, Qos0Connections>,
    /// The client ids of the persistent sessions that may have a [filter](super::filter).
    pub internal_sessions: Vec<SharedClientId>,
    /// Whether there are such sessions, and no other persistent ones.
    pub has_only_internal_sessions: bool,
    pub shared_groups: Vec<SharedSubscriptionGroup>,
    pub has_receipts: bool,
    /// Whether `local_subscribers` or `nodes` stand for anybody who gets every message, other than operators who watch the topic.
    has_live_recipients: bool,
}

impl TopicRoutes {
    /// Builds the routes from an update, and from the `previous` ones for whose checkpoint it was made.
    pub(super) fn new(
        cluster: &Cluster,
        connections: &DashMap<u64, Arc<Mailbox>>,
        previous: Option<&TopicRoutes>,
        update: RouteUpdate,
    ) -> Self {
        let RouteUpdate { checkpoint, changed_clients, local, durable, nodes, live_nodes, shared, .. } = update;
        let group = |(share, members)| SharedSubscriptionGroup::new(cluster, connections, share, members);
        let mut routes = TopicRoutes {
            checkpoint,
            nodes: nodes.into_iter().collect(),
            live_nodes: live_nodes.into_iter().collect(),
            shared_groups: shared.into_iter().map(group).collect(),
            has_receipts: update.has_receipts,
            ..TopicRoutes::default()
        };
        if let Some((previous, changed_clients)) = previous.zip(changed_clients) {
            routes.copy_sessions_except(previous, &changed_clients);
        }
        routes.add_local_subscribers(connections, local);
        routes.add_durable_sessions(cluster, durable);
        routes.has_live_recipients =
            update.has_remote_recipients || routes.local_subscribers.values().any(|local| local.is_recipient(|| true));
        routes
    }

    /// Returns whether a connected client gets the message. Operators who watch the topic do not count.
    #[inline]
    pub(super) fn has_live_recipient_of(&self, message: &Message) -> bool {
        let gets_it = |local: &LocalSubscriber| local.is_recipient(|| *local.client_id == *message.publisher);
        self.has_live_recipients || self.local_subscribers.values().any(gets_it)
    }

    /// Takes over the sessions that have not changed. They share their memory with `previous`.
    fn copy_sessions_except(&mut self, previous: &TopicRoutes, changed_clients: &BTreeSet<SharedClientId>) {
        self.local_subscribers = previous.local_subscribers.clone();
        self.inbox_targets = previous.inbox_targets.clone();
        self.qos0_sessions = previous.qos0_sessions.clone();
        self.internal_sessions = previous.internal_sessions.clone();
        self.internal_sessions.retain(|client_id| !changed_clients.contains(client_id));
        for client_id in changed_clients {
            self.local_subscribers.remove(client_id);
            self.inbox_targets.remove(client_id);
            self.qos0_sessions.remove(client_id);
        }
    }

    fn add_local_subscribers(
        &mut self,
        connections: &DashMap<u64, Arc<Mailbox>>,
        mut subscriptions: Vec<(SharedClientId, LocalSubscription)>,
    ) {
        subscriptions.sort_by(|one, other| one.0.cmp(&other.0));
        for of_client in subscriptions.chunk_by(|one, other| one.0 == other.0) {
            let (client_id, LocalSubscription { connection, durable, .. }) = of_client[0].clone();
            let Some(mailbox) = connections.get(&connection).map(|mailbox| mailbox.clone()) else { continue };
            let mut matching = MatchingSubscriptions::default();
            of_client.iter().for_each(|(_, local)| matching.add(&local.options));
            let options = matching.finish();
            let subscriber = LocalSubscriber { mailbox, connection, durable, client_id: client_id.clone(), options };
            self.local_subscribers.insert(client_id, subscriber);
        }
    }

    fn add_durable_sessions(
        &mut self,
        cluster: &Cluster,
        subscriptions: Vec<(SharedClientId, Epoch, SubscriptionOptions)>,
    ) {
        let mut collector = TargetCollector::default();
        for (client_id, incarnation, options) in &subscriptions {
            collector.add_subscription(client_id.clone(), *incarnation, options);
        }
        collector.finish_into(&mut self.inbox_targets, |client_id| cluster.shard_of(client_id));
        for (client_id, _, options) in subscriptions {
            // The roster is locked for one session at a time, so that entries can be applied in between. If it is ahead of
            // the update, so is the routing table, and the next update has this session again.
            if options.qos == 0
                && self.inbox_targets.is_qos0_session(&client_id)
                && let Some(connection) = Qos0Connections::connection_of(&cluster.roster(), &client_id)
            {
                self.qos0_sessions.insert(client_id.clone(), connection);
            }
            if client_id.starts_with(INTERNAL_USERNAME) {
                self.internal_sessions.push(client_id);
            }
        }
        self.qos0_connections = Qos0Connections::group_by_node(self.qos0_sessions.values().copied());
        self.internal_sessions.sort_unstable();
        self.internal_sessions.dedup();
        self.has_only_internal_sessions =
            !self.internal_sessions.is_empty() && self.internal_sessions.len() == self.inbox_targets.session_count();
    }

    /// Returns the persistent sessions on another node that get QoS 1 and 2 messages over its link.
    pub(super) fn qos0_connections_on(&self, node: NodeId) -> Qos0Connections {
        self.qos0_connections.get(&node).cloned().unwrap_or_default()
    }

    /// Estimates the size of this entry in the route cache, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let members: usize = self.shared_groups.iter().map(SharedSubscriptionGroup::member_count).sum();
        let subscribers = self.local_subscribers.len() + self.inbox_targets.session_count() + members;
        size_of::<TopicRoutes>() + subscribers * size_of::<(SharedClientId, LocalSubscriber)>()
    }
}

impl LocalSubscriber {
    /// Returns whether it is one of [`TopicRoutes::internal_sessions`].
    pub(super) fn is_internal(&self) -> bool {
        self.durable && self.client_id.starts_with(INTERNAL_USERNAME)
    }

    fn is_recipient(&self, is_publisher: impl FnOnce() -> bool) -> bool {
        self.options.for_message(is_publisher).is_some() && !is_reader(&self.client_id)
    }

    /// Returns whether [`Self::delivery`] would return `Some`.
    pub(super) fn receives_live(&self, message: &Message, chosen: Option<&Qos0Connections>) -> bool {
        self.live_options(message, chosen).is_some()
    }

    fn live_options(&self, message: &Message, chosen: Option<&Qos0Connections>) -> Option<&MergedOptions> {
        let options = self.options.for_message(|| *self.client_id == *message.publisher)?;
        let bypasses_inbox = || match message.qos {
            QoS::AtMostOnce => !options.queues_at_qos0(message),
            QoS::AtLeastOnce | QoS::ExactlyOnce => {
                chosen.map_or(options.qos == QoS::AtMostOnce, |chosen| chosen.contains(self.connection))
            }
        };
        (!self.durable || bypasses_inbox()).then_some(options)
    }

    /// Returns the delivery for this subscriber, or `None` if No Local excludes the message or it goes through the
    /// inbox. `chosen` is set if that was decided with other routes than these.
    pub(super) fn delivery(&self, message: &Arc<Message>, chosen: Option<&Qos0Connections>) -> Option<Delivery> {
        self.live_options(message, chosen).map(|options| Delivery {
            message: message.clone(),
            qos: if self.durable { QoS::AtMostOnce } else { message.qos.min(options.qos) },
            retain: message.retain && options.retain_as_published,
            dup: false,
            subscription_ids: options.subscription_ids.clone(),
            share: None,
            tracker: None,
        })
    }
}
