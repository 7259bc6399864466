//! The route table, which maps topic filters to subscribers. Each node builds its own from the roster's
//! [`RouteChange`]s.
//!
//! For each filter it lists this node's live sessions individually, counts those of every other node, and lists the
//! durable sessions of the whole cluster. Every node knows all members of a shared subscription, because the
//! publisher's node picks the recipient.

mod change_log;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rollcall_proto::client_id::{ClientId, SharedClientId};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::topic::is_events_filter;
use rollcall_proto::topic::{TopicFilter, TopicName};
use rollcall_proto::trie::{DecidingLevels, TopicTrie};
use rollcall_schema::ids::{Epoch, NodeId};
use rollcall_schema::roster::SubscriptionOptions;
use rollcall_schema::shard::InboxTarget;
use smallvec::SmallVec;

use crate::cost::route_bytes;
use crate::flat_map::FlatMap;
use crate::receipts::can_have_receipts;
use crate::roster::{RouteChange, SessionOwner};
use crate::shared_group::GroupQueue;
use crate::sorted_map::SortedMap;
use change_log::ChangeLog;

pub use change_log::MIN_LOGGED_SESSIONS;
pub use update::{RouteCheckpoint, RouteUpdate};

/// The client ids of the sessions through which operators watch messages consist of this and 16 hexadecimal digits.
const READER_CLIENT_ID_PREFIX: &str = "$messages/";

/// Returns the client id of a session through which an operator watches messages.
pub fn reader_client_id(number: u64) -> String {
    format!("{READER_CLIENT_ID_PREFIX}{number:016x}")
}

/// Returns whether this is a [`reader_client_id`]. A reader gets messages, but does not count as one of their recipients.
pub fn is_reader(client_id: &str) -> bool {
    let number = client_id.strip_prefix(READER_CLIENT_ID_PREFIX);
    number.is_some_and(|number| number.len() == 16 && number.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// The subscribers of one topic filter.
///
/// Most filters have a single subscriber, for which a `BTreeMap` would allocate room for eleven.
#[derive(Debug, Default)]
pub struct FilterRoute {
    /// The table's version when the route was created. No other route ever has the same id.
    pub(crate) id: u64,
    /// The table's version when the route last changed.
    pub(crate) version: u64,
    /// The sessions that are connected to this node, by client id.
    pub local: SortedMap<SharedClientId, LocalSubscription>,
    /// The number of subscriptions of sessions that are connected to each other node.
    pub remote: FlatMap<NodeId, RemoteSubscriptions>,
    /// The durable sessions of the whole cluster, online or not, by client id, with their incarnation.
    pub durable: SortedMap<SharedClientId, (Epoch, SubscriptionOptions)>,
    /// The shared subscriptions, by their full filter including `$share/` and the group name.
    pub shared: BTreeMap<Arc<str>, ShareGroup>,
    /// Whether the messages that match have receipts.
    pub has_receipts: bool,
    /// The latest changes to `local` and `durable`, and to where the durable sessions are connected. Only a large route has it.
    pub(crate) change_log: Option<Box<ChangeLog>>,
}

/// The route of one shared subscription. Each message goes to its queue or to one of its members.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShareGroup {
    /// By client id.
    members: BTreeMap<SharedClientId, ShareMember>,
    queue: Option<Arc<GroupQueue>>,
}

/// A session that belongs to a shared subscription.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ShareMember {
    /// The connection that owns the member's session. `None` while it is offline.
    pub owner: Option<SessionOwner>,
    /// The incarnation of the member's session, if it has an inbox.
    pub durable: Option<Epoch>,
    pub options: SubscriptionOptions,
}

impl ShareMember {
    /// Returns the delivery QoS: the lower of the message's and the subscription's.
    pub fn qos(&self, message: &Message) -> QoS {
        message.qos.min(QoS::from_bits(self.options.qos as u8).unwrap_or_default())
    }

    /// Returns the RETAIN flag that this member receives.
    pub fn retain_flag(&self, message: &Message) -> bool {
        message.retain && self.options.retain_as_published
    }

    /// Returns the inbox target for delivering the message to this member. `None` if it has no inbox, or the delivery
    /// QoS is 0.
    pub fn inbox_target(&self, client_id: &ClientId, message: &Message) -> Option<InboxTarget> {
        let incarnation = self.durable?;
        let qos = self.qos(message);
        let id = self.options.subscription_id;
        (qos > QoS::AtMostOnce).then(|| InboxTarget {
            client_id: client_id.into(),
            incarnation: incarnation.0,
            qos: qos as u32,
            retain: self.retain_flag(message),
            subscription_ids: (id > 0).then_some(id).into_iter().collect(),
            ..InboxTarget::default()
        })
    }
}

/// A subscription of a session that is connected to this node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LocalSubscription {
    /// The number of the connection on this node.
    pub connection: u64,
    pub options: SubscriptionOptions,
    /// The session has an inbox.
    pub durable: bool,
}

impl LocalSubscription {
    /// Returns whether messages of every QoS go directly to the connection, and none through an inbox.
    pub fn is_live_only(&self) -> bool {
        is_live_only(self.durable, &self.options)
    }
}

/// The number of live subscriptions to one filter on another node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemoteSubscriptions {
    /// The number of the node's live subscriptions. A QoS 0 publish is forwarded to the node if there are any.
    pub all: usize,
    /// The number of the node's live subscriptions that no inbox serves. A QoS 1 or 2 publish is forwarded to the node
    /// only if there are any of these.
    pub live_only: usize,
    /// How many of those belong to [readers](is_reader).
    pub readers: usize,
}

/// Returns whether a subscription bypasses the inbox: the session has none, or the subscription has QoS 0.
fn is_live_only(durable: bool, options: &SubscriptionOptions) -> bool {
    !durable || options.qos == 0
}

/// One node's table of all subscriptions in the cluster, by topic filter.
#[derive(Debug, Default)]
pub struct RouteTable {
    this_node: NodeId,
    trie: TopicTrie<FilterRoute>,
    /// The number of changes so far.
    version: u64,
    removed_filter_count: u64,
    /// The [cost](crate::cost) of the routes, without the entries of their subscriptions.
    cost_bytes: u64,
    /// The version at the last [`Self::invalidate_matches`].
    min_match_version: u64,
    receipt_filters: Vec<String>,
    /// The number of sessions from which a route has a change log.
    min_logged_sessions: usize,
}

/// Identifies the filters that match a topic, and their state. Equal ids and versions mean equal subscribers.
#[derive(Debug)]
pub struct MatchedFilters {
    pub ids: FilterIds,
    /// Increases whenever the subscribers of one of these filters change.
    pub version: u64,
    pub deciding_levels: DecidingLevels,
}

/// The ids of the filters that match a topic.
pub type FilterIds = SmallVec<[u64; 4]>;

impl RouteTable {
    pub fn new(this_node: NodeId) -> Self {
        Self::with_min_logged_sessions(this_node, MIN_LOGGED_SESSIONS)
    }

    /// Like [`Self::new`], with another value than [`MIN_LOGGED_SESSIONS`].
    pub fn with_min_logged_sessions(this_node: NodeId, min_logged_sessions: usize) -> Self {
        RouteTable { this_node, min_logged_sessions, ..RouteTable::default() }
    }

    /// Raises the version of all matches, because the inboxes of their subscribers may be in other shards now.
    pub fn invalidate_matches(&mut self) {
        self.version += 1;
        self.min_match_version = self.version;
    }

    /// See [`TopicTrie::set_has_tenants`]. [`Self::clear`] resets it.
    pub fn set_has_tenants(&mut self, has_tenants: bool) {
        self.trie.set_has_tenants(has_tenants);
    }

    /// Returns the [cost](crate::cost) of the routes, without the entries of their subscriptions.
    pub fn cost_bytes(&self) -> u64 {
        self.cost_bytes
    }

    /// Removes all routes. Their ids are not used again.
    pub fn clear(&mut self) {
        self.removed_filter_count += self.trie.len() as u64;
        self.trie = TopicTrie::new();
        self.cost_bytes = 0;
        self.receipt_filters.clear();
    }

    /// Returns which filters match the topic, without reading their subscribers.
    pub fn matched_filters(&self, topic: &TopicName) -> MatchedFilters {
        let mut ids = FilterIds::new();
        let mut version = self.min_match_version;
        let deciding_levels = self.trie.visit_matches(topic, |route| {
            ids.push(route.id);
            version = version.max(route.version);
        });
        MatchedFilters { ids, version, deciding_levels }
    }

    /// Calls `visit` once for each filter that matches the topic.
    pub fn for_each_match(&self, topic: &TopicName, visit: impl FnMut(&FilterRoute)) {
        self.trie.for_each_match(topic, visit);
    }

    /// Returns whether a session that is durable, or connected to this node, has a subscription that matches the topic.
    pub fn is_subscribed(&self, client_id: &ClientId, topic: &TopicName) -> bool {
        let mut is_subscribed = false;
        self.for_each_match(topic, |route| {
            is_subscribed = is_subscribed
                || route.local.contains_key(client_id)
                || route.durable.contains_key(client_id)
                || route.shared.values().any(|group| group.members.contains_key(client_id));
        });
        is_subscribed
    }

    /// Returns how many filters have lost their last subscriber so far.
    pub fn removed_filter_count(&self) -> u64 {
        self.removed_filter_count
    }

    /// Returns the number of filters that have a subscriber.
    pub fn len(&self) -> usize {
        self.trie.len()
    }

    pub fn is_empty(&self) -> bool {
        self.trie.is_empty()
    }

    /// Applies one change from the roster. Filters for lifecycle events are ignored.
    pub fn apply_change(&mut self, change: &RouteChange) {
        let filter = change.filter();
        if is_events_filter(filter) {
            return;
        }
        // Filters were validated before they were logged.
        let Ok(TopicFilter { group, filter: key }) = TopicFilter::parse(filter) else { return };
        let RouteTable { this_node, min_logged_sessions, .. } = *self;
        self.update_route(key, |route| match group {
            Some(_) => route.update_group(filter, |group| group.apply_change(change)),
            None => {
                route.apply_change(this_node, change);
                route.log_change(this_node, change, min_logged_sessions);
            }
        });
    }

    /// Sets or removes the queue of a shared subscription.
    pub fn set_queue(&mut self, subscription: &Arc<str>, queue: Option<Arc<GroupQueue>>) {
        let Ok(TopicFilter { filter, .. }) = TopicFilter::parse(subscription) else { return };
        self.update_route(filter, |route| route.update_group(subscription, |group| group.queue = queue));
    }

    /// Replaces the filters whose messages have receipts. As routes, they add no lookup to a publish.
    pub fn set_receipt_filters(&mut self, filters: Vec<String>) {
        for filter in std::mem::take(&mut self.receipt_filters) {
            self.update_route(&filter, |route| route.has_receipts = false);
        }
        for filter in &filters {
            self.update_route(filter, |route| route.has_receipts = true);
        }
        self.receipt_filters = filters;
    }

    /// Returns whether this message has receipts.
    pub fn has_receipts(&self, message: &Message) -> bool {
        let mut is_matched = false;
        if !self.receipt_filters.is_empty() && can_have_receipts(message) {
            self.for_each_match(&message.topic, |route| is_matched |= route.has_receipts);
        }
        is_matched
    }

    /// Returns how many subscribers get a QoS 1 or 2 message without an inbox. Members of shared subscriptions do not count.
    /// Of other nodes only the numbers of subscriptions are known, so a client there counts once for each matching filter.
    pub fn live_subscriber_count(&self, message: &Message) -> u32 {
        let mut local = BTreeSet::new();
        let mut remote = 0;
        self.trie.for_each_match(&message.topic, |route| {
            let receiving = route.local.iter().filter(|(client_id, subscription)| {
                let is_own = subscription.options.no_local && ***client_id == *message.publisher;
                subscription.is_live_only() && !is_own && !is_reader(client_id)
            });
            local.extend(receiving.map(|(_, subscription)| subscription.connection));
            remote += route.remote.iter().map(|(_, counts)| counts.live_only - counts.readers).sum::<usize>();
        });
        (local.len() + remote) as u32
    }

    /// Returns whether anybody but a [reader](is_reader) subscribes to exactly this filter.
    pub fn has_recipients(&self, filter: &str) -> bool {
        self.trie.get(filter).is_some_and(FilterRoute::has_recipients)
    }

    /// Changes the route of a filter, and removes it if it is empty afterwards.
    fn update_route(&mut self, key: &str, change: impl FnOnce(&mut FilterRoute)) {
        self.version += 1;
        let route = self.trie.get_or_insert_with(key, || {
            self.cost_bytes += route_bytes(key);
            FilterRoute { id: self.version, ..FilterRoute::default() }
        });
        route.version = self.version;
        change(route);
        if route.is_empty() {
            self.trie.remove(key);
            self.removed_filter_count += 1;
            self.cost_bytes -= route_bytes(key);
        }
    }
}

impl ShareGroup {
    /// Iterates over the members in client id order.
    pub fn members(&self) -> impl Iterator<Item = (&SharedClientId, &ShareMember)> {
        self.members.iter()
    }

    pub fn queue(&self) -> Option<&Arc<GroupQueue>> {
        self.queue.as_ref()
    }

    /// Returns the queue if the message goes through it, which is above QoS 0.
    pub fn queue_for(&self, message: &Message) -> Option<&Arc<GroupQueue>> {
        self.queue.as_ref().filter(|_| message.qos > QoS::AtMostOnce)
    }

    /// Picks the member that receives a will, preferring those that are online. Every node with the same routes picks
    /// the same one. There is none if the will goes through the queue.
    pub fn member_for_will(&self, will: &Message) -> Option<(&SharedClientId, &ShareMember)> {
        if self.queue_for(will).is_some() {
            return None;
        }
        let is_online = |member: &(&SharedClientId, &ShareMember)| member.1.owner.is_some();
        let online = self.members().filter(is_online).count();
        // Hash the publisher, so that the choice is deterministic but differs between clients.
        let hash = will.publisher.bytes().fold(0_usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        match online {
            0 => self.members().nth(hash % self.members.len().max(1)),
            online => self.members().filter(is_online).nth(hash % online),
        }
    }

    fn apply_change(&mut self, change: &RouteChange) {
        match change {
            RouteChange::AddLive { client_id, owner, options, .. } => {
                let member = self.members.entry(client_id.clone()).or_default();
                member.owner = Some(*owner);
                member.options = *options;
            }
            RouteChange::AddDurable { client_id, incarnation, options, .. } => {
                let member = self.members.entry(client_id.clone()).or_default();
                member.durable = Some(*incarnation);
                member.options = *options;
            }
            RouteChange::RemoveLive { client_id, owner, .. } => {
                self.update_member_or_remove(client_id, |member| {
                    member.owner = member.owner.filter(|now| now != owner)
                });
            }
            RouteChange::RemoveDurable { client_id, .. } => {
                self.update_member_or_remove(client_id, |member| member.durable = None)
            }
        }
    }

    /// Applies `leave` to a member, and removes the member if it then has neither a live nor a durable route.
    fn update_member_or_remove(&mut self, client_id: &SharedClientId, leave: impl FnOnce(&mut ShareMember)) {
        let Some(member) = self.members.get_mut(client_id) else { return };
        leave(member);
        if member.owner.is_none() && member.durable.is_none() {
            self.members.remove(client_id);
        }
    }
}

impl FilterRoute {
    fn is_empty(&self) -> bool {
        self.local.is_empty()
            && self.remote.is_empty()
            && self.durable.is_empty()
            && self.shared.is_empty()
            && !self.has_receipts
    }

    /// Returns whether anybody but a [reader](is_reader) subscribes.
    pub fn has_recipients(&self) -> bool {
        !self.durable.is_empty()
            || !self.shared.is_empty()
            || self.has_remote_recipients()
            || self.local.keys().any(|client_id| !is_reader(client_id))
    }

    fn has_remote_recipients(&self) -> bool {
        self.remote.iter().any(|(_, remote)| remote.all > remote.readers)
    }

    /// Changes a shared subscription, and removes it if it has neither a member nor a queue afterwards.
    fn update_group(&mut self, subscription: &Arc<str>, change: impl FnOnce(&mut ShareGroup)) {
        let group = self.shared.entry(subscription.clone()).or_default();
        change(group);
        if group.members.is_empty() && group.queue.is_none() {
            self.shared.remove(subscription);
        }
    }

    /// Records a change that has just been applied at `self.version`, or starts the log if the route has become large.
    fn log_change(&mut self, this_node: NodeId, change: &RouteChange, min_logged_sessions: usize) {
        let session_count = self.local.len().max(self.durable.len());
        let is_only_counted = match change {
            RouteChange::AddLive { owner, durable, .. } | RouteChange::RemoveLive { owner, durable, .. } => {
                owner.node != this_node && !durable
            }
            RouteChange::AddDurable { .. } | RouteChange::RemoveDurable { .. } => false,
        };
        match &mut self.change_log {
            Some(log) if !is_only_counted => log.record(self.version, change.client_id(), session_count),
            None if session_count >= min_logged_sessions => {
                self.change_log = Some(Box::new(ChangeLog::starting_after(self.version, min_logged_sessions)));
            }
            Some(_) | None => {}
        }
    }

    fn apply_change(&mut self, this_node: NodeId, change: &RouteChange) {
        match change {
            RouteChange::AddLive { client_id, owner, options, durable, before, .. } => {
                if owner.node == this_node {
                    let local =
                        LocalSubscription { connection: owner.connection, options: *options, durable: *durable };
                    self.local.insert(client_id.clone(), local);
                } else {
                    let mut remote = self.remote.get(&owner.node).copied().unwrap_or_default();
                    if let Some(before) = before {
                        remote.remove(client_id, *durable, before);
                    }
                    remote.add(client_id, *durable, options);
                    self.remote.insert(owner.node, remote);
                }
            }
            RouteChange::RemoveLive { client_id, owner, options, durable, .. } => {
                if owner.node == this_node {
                    self.local.remove(client_id);
                } else if let Some(mut remote) = self.remote.get(&owner.node).copied() {
                    remote.remove(client_id, *durable, options);
                    if remote.all == 0 {
                        self.remote.remove(&owner.node);
                    } else {
                        self.remote.insert(owner.node, remote);
                    }
                }
            }
            RouteChange::AddDurable { client_id, incarnation, options, .. } => {
                self.durable.insert(client_id.clone(), (*incarnation, *options));
            }
            RouteChange::RemoveDurable { client_id, .. } => {
                self.durable.remove(client_id);
            }
        }
    }
}

impl RemoteSubscriptions {
    fn add(&mut self, client_id: &str, durable: bool, options: &SubscriptionOptions) {
        self.all += 1;
        self.live_only += usize::from(is_live_only(durable, options));
        self.readers += usize::from(!durable && is_reader(client_id));
    }

    fn remove(&mut self, client_id: &str, durable: bool, options: &SubscriptionOptions) {
        self.all -= 1;
        self.live_only -= usize::from(is_live_only(durable, options));
        self.readers -= usize::from(!durable && is_reader(client_id));
    }
}

#[cfg(test)]
mod tests;
