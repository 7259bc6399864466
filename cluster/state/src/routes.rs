//! Where publishes go: live sessions of this node one by one, other nodes by the number of their subscriptions, and all
//! durable sessions for what their inboxes keep. Of a shared subscription every node knows every member: the publisher's
//! node chooses.

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_proto::ids::{Epoch, NodeId};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::roster::SubscriptionOptions;
use rollcall_proto::schema::shard::InboxTarget;
use rollcall_proto::topic::TopicFilter;
use rollcall_proto::trie::TopicTrie;

use crate::roster::{SessionOwner, RouteChange};

pub use crate::roster::is_events_filter;

/// One filter's subscribers.
#[derive(Debug, Default)]
pub struct FilterRoute {
    /// Sessions that this node holds.
    pub local: BTreeMap<Arc<str>, LocalSubscription>,
    /// Subscriptions of sessions that other nodes hold.
    pub remote: BTreeMap<NodeId, RemoteSubscriptions>,
    /// Durable sessions of the whole cluster, online or not, with their incarnation.
    pub durable: BTreeMap<Arc<str>, (Epoch, SubscriptionOptions)>,
    /// Shared subscriptions, by the whole filter with `$share/` and the group's name.
    pub shared: BTreeMap<Arc<str>, ShareGroup>,
}

/// The members of one shared subscription, of whom each message goes to one.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShareGroup(BTreeMap<Arc<str>, ShareMember>);

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ShareMember {
    /// The connection, while there is one.
    pub owner: Option<SessionOwner>,
    /// The incarnation of a durable session.
    pub durable: Option<Epoch>,
    pub options: SubscriptionOptions,
}

impl ShareMember {
    /// The lower of the message's QoS and the subscription's.
    pub fn qos(&self, message: &Message) -> QoS {
        message.qos.min(QoS::from_bits(self.options.qos as u8).unwrap_or_default())
    }

    pub fn retain(&self, message: &Message) -> bool {
        message.retain && self.options.retain_as_published
    }

    /// `None` where no inbox takes the message: of a clean session, or at QoS 0.
    pub fn target(&self, client_id: &str, message: &Message) -> Option<InboxTarget> {
        let incarnation = self.durable?;
        let qos = self.qos(message);
        let id = self.options.subscription_id;
        (qos > QoS::AtMostOnce).then(|| InboxTarget {
            client_id: client_id.into(),
            incarnation: incarnation.0,
            qos: qos as u32,
            retain: self.retain(message),
            subscription_ids: (id > 0).then_some(id).into_iter().collect(),
        })
    }
}

/// A live subscription of this node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LocalSubscription {
    /// Number of the connection.
    pub connection: u64,
    pub options: SubscriptionOptions,
    /// The session has an inbox.
    pub durable: bool,
}

impl LocalSubscription {
    /// As [`RemoteSubscriptions::live_only`] counts it.
    pub fn is_live_only(&self) -> bool {
        is_live_only(self.durable, &self.options)
    }
}

/// How many live subscriptions another node has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemoteSubscriptions {
    /// A publish of QoS 0 goes to a node for any of them.
    pub all: usize,
    /// Those that no inbox serves: a publish of QoS 1 or 2 goes to a node for these alone.
    pub live_only: usize,
}

/// Whether a subscriber gets messages of QoS 1 and 2 only while it is there: of a clean session, or as QoS 0.
fn is_live_only(durable: bool, options: &SubscriptionOptions) -> bool {
    !durable || options.qos == 0
}

#[derive(Debug, Default)]
pub struct RouteTable {
    this_node: NodeId,
    trie: TopicTrie<FilterRoute>,
}

impl RouteTable {
    pub fn new(this_node: NodeId) -> Self {
        RouteTable { this_node, trie: TopicTrie::new() }
    }

    /// Every filter that matches, once each.
    pub fn for_each_match(&self, topic: &str, visit: impl FnMut(&FilterRoute)) {
        self.trie.for_each_match(topic, visit);
    }

    /// Whether a session that is durable, or connected to this node, has a subscription that matches the topic.
    pub fn is_subscribed(&self, client_id: &str, topic: &str) -> bool {
        let mut is_subscribed = false;
        self.for_each_match(topic, |route| {
            is_subscribed = is_subscribed
                || route.local.contains_key(client_id)
                || route.durable.contains_key(client_id)
                || route.shared.values().any(|group| group.0.contains_key(client_id));
        });
        is_subscribed
    }

    /// Filters with a subscriber.
    pub fn len(&self) -> usize {
        self.trie.len()
    }

    pub fn is_empty(&self) -> bool {
        self.trie.is_empty()
    }

    /// Follows one change of the roster.
    pub fn change(&mut self, change: &RouteChange) {
        let (RouteChange::AddLive { filter, .. }
        | RouteChange::RemoveLive { filter, .. }
        | RouteChange::AddDurable { filter, .. }
        | RouteChange::RemoveDurable { filter, .. }) = change;
        if is_events_filter(filter) {
            return;
        }
        // What is in the log was checked before it came there.
        let Ok(TopicFilter { group, filter: key }) = TopicFilter::parse(filter) else { return };
        let route = self.trie.get_or_insert_with(key, FilterRoute::default);
        if group.is_some() {
            let group = route.shared.entry(filter.clone()).or_default();
            group.change(change);
            if group.0.is_empty() {
                route.shared.remove(filter);
            }
        } else {
            route.change(self.this_node, change);
        }
        if route.is_empty() {
            self.trie.remove(key);
        }
    }
}

impl ShareGroup {
    /// By client id.
    pub fn members(&self) -> impl Iterator<Item = (&Arc<str>, &ShareMember)> {
        self.0.iter()
    }

    /// Whom a will is for, the same member wherever and whenever it is asked of the same routes: one of those who are
    /// connected, if there are any.
    pub fn member_for_will(&self, will: &Message) -> Option<(&Arc<str>, &ShareMember)> {
        let is_online = |found: &(&Arc<str>, &ShareMember)| found.1.owner.is_some();
        let online = self.members().filter(is_online).count();
        // Not at random, yet not the same member for everybody's wills.
        let hash = will.publisher.bytes().fold(0_usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        match online {
            0 => self.members().nth(hash % self.0.len().max(1)),
            online => self.members().filter(is_online).nth(hash % online),
        }
    }

    fn change(&mut self, change: &RouteChange) {
        match change {
            RouteChange::AddLive { client_id, owner, options, .. } => {
                let member = self.0.entry(client_id.clone()).or_default();
                member.owner = Some(*owner);
                member.options = *options;
            }
            RouteChange::AddDurable { client_id, incarnation, options, .. } => {
                let member = self.0.entry(client_id.clone()).or_default();
                member.durable = Some(*incarnation);
                member.options = *options;
            }
            RouteChange::RemoveLive { client_id, owner, .. } => {
                self.leave(client_id, |member| member.owner = member.owner.filter(|now| now != owner));
            }
            RouteChange::RemoveDurable { client_id, .. } => self.leave(client_id, |member| member.durable = None),
        }
    }

    fn leave(&mut self, client_id: &Arc<str>, leave: impl FnOnce(&mut ShareMember)) {
        let Some(member) = self.0.get_mut(client_id) else { return };
        leave(member);
        if member.owner.is_none() && member.durable.is_none() {
            self.0.remove(client_id);
        }
    }
}

impl FilterRoute {
    fn is_empty(&self) -> bool {
        self.local.is_empty() && self.remote.is_empty() && self.durable.is_empty() && self.shared.is_empty()
    }

    fn change(&mut self, this_node: NodeId, change: &RouteChange) {
        match change {
            RouteChange::AddLive { client_id, owner, options, durable, before, .. } => {
                if owner.node == this_node {
                    let local = LocalSubscription { connection: owner.connection, options: *options, durable: *durable };
                    self.local.insert(client_id.clone(), local);
                } else {
                    let remote = self.remote.entry(owner.node).or_default();
                    if let Some(before) = before {
                        remote.remove(*durable, before);
                    }
                    remote.add(*durable, options);
                }
            }
            RouteChange::RemoveLive { client_id, owner, options, durable, .. } => {
                if owner.node == this_node {
                    self.local.remove(client_id);
                } else if let Some(remote) = self.remote.get_mut(&owner.node) {
                    remote.remove(*durable, options);
                    if remote.all == 0 {
                        self.remote.remove(&owner.node);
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
    fn add(&mut self, durable: bool, options: &SubscriptionOptions) {
        self.all += 1;
        self.live_only += usize::from(is_live_only(durable, options));
    }

    fn remove(&mut self, durable: bool, options: &SubscriptionOptions) {
        self.all -= 1;
        self.live_only -= usize::from(is_live_only(durable, options));
    }
}

#[cfg(test)]
mod tests;
