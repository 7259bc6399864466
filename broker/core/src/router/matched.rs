//! Where the messages of one topic go, found out once and cached.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use dashmap::DashMap;
use rollcall_cluster::Cluster;
use rollcall_proto::ids::NodeId;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::QoS;
use rollcall_state::routes::Local;
use rollcall_state::targets::{Gathering, Targets};
use rollcall_state::wanted::{Matching, Wanted};

use super::shared::SharedGroup;
use crate::router::mailbox::Mailbox;

/// One subscriber on this node, all its matching subscriptions taken together.
#[derive(Debug, Clone)]
pub(super) struct Subscriber {
    pub mailbox: Arc<Mailbox>,
    /// Messages above QoS 0 reach it through its inbox.
    pub durable: bool,
    pub client_id: Arc<str>,
    pub wanted: Wanted,
}

/// Where a topic's messages go.
#[derive(Debug, Default)]
pub(super) struct Matched {
    /// The generation of the routes that were matched.
    pub generation: u64,
    pub topic: ByteString,
    pub local: Vec<Subscriber>,
    /// Other nodes with a live subscription.
    pub nodes: Vec<NodeId>,
    /// Those of them that also need messages above QoS 0, as not all of their subscribers have inboxes.
    pub live_nodes: Vec<NodeId>,
    pub durable: Targets,
    pub groups: Vec<SharedGroup>,
}

impl Matched {
    pub(super) fn new(cluster: &Cluster, connections: &DashMap<u64, Arc<Mailbox>>, topic: &str) -> Self {
        let replica = cluster.replica();
        let mut subscribers = Subscribers::default();
        let mut gathering = Gathering::default();
        let mut nodes = BTreeSet::new();
        let mut live_nodes = BTreeSet::new();
        let mut groups = Vec::new();
        // Read before the routes: a change in between makes this match outdated, but never wrong.
        let generation = replica.generation();
        replica.routes().for_each_match(topic, |route| {
            nodes.extend(route.remote.keys().copied());
            live_nodes.extend(route.remote.iter().filter(|(_, remote)| remote.live_only > 0).map(|(node, _)| *node));
            gathering.add(route);
            for (client_id, local) in &route.local {
                if let Some(mailbox) = connections.get(&local.connection) {
                    subscribers.add(client_id, local, mailbox.value());
                }
            }
            groups
                .extend(route.shared.iter().map(|(share, group)| SharedGroup::new(cluster, connections, share, group)));
        });
        Matched {
            generation,
            // A copy, as the topic would keep the buffer that the PUBLISH was read into.
            topic: ByteString::from(topic),
            local: subscribers.finish(),
            nodes: nodes.into_iter().collect(),
            live_nodes: live_nodes.into_iter().collect(),
            durable: gathering.finish(|client_id| cluster.shard_of(client_id)),
            groups,
        }
    }

    /// Estimates the bytes that it takes in the cache.
    pub(super) fn weight(&self) -> usize {
        let members: usize = self.groups.iter().map(SharedGroup::member_count).sum();
        let subscribers = self.local.len() + self.durable.session_count() + members;
        size_of::<Matched>() + self.topic.len() + subscribers * size_of::<Subscriber>()
    }

    pub(super) fn is_for(&self, topic: &str, generation: u64) -> bool {
        self.generation == generation && *self.topic == *topic
    }
}

impl Subscriber {
    /// Whether [`Self::delivery`] gives one.
    pub(super) fn gets(&self, message: &Message) -> bool {
        let wanted = self.wanted.of(|| *self.client_id == *message.publisher);
        wanted.is_some_and(|wanted| self.is_live_at(message.qos.min(wanted.qos)))
    }

    fn is_live_at(&self, qos: QoS) -> bool {
        !self.durable || qos == QoS::AtMostOnce
    }

    /// `None` if the subscriber does not get the message, or finds it in its inbox.
    pub(super) fn delivery(&self, message: &Arc<Message>) -> Option<Delivery> {
        let wanted = self.wanted.of(|| *self.client_id == *message.publisher)?;
        let qos = message.qos.min(wanted.qos);
        self.is_live_at(qos).then(|| Delivery {
            message: message.clone(),
            qos,
            retain: message.retain && wanted.retain_as_published,
            dup: false,
            subscription_ids: wanted.subscription_ids.clone(),
            share: None,
        })
    }
}

/// Live subscribers of this node by their connections, each with all its matching subscriptions.
#[derive(Default)]
struct Subscribers(BTreeMap<u64, Gathered>);

struct Gathered {
    mailbox: Arc<Mailbox>,
    durable: bool,
    client_id: Arc<str>,
    matching: Matching,
}

impl Subscribers {
    fn add(&mut self, client_id: &Arc<str>, local: &Local, mailbox: &Arc<Mailbox>) {
        let gathered = self.0.entry(local.connection).or_insert_with(|| Gathered {
            mailbox: mailbox.clone(),
            durable: local.durable,
            client_id: client_id.clone(),
            matching: Matching::default(),
        });
        gathered.matching.add(&local.options);
    }

    fn finish(self) -> Vec<Subscriber> {
        let finish = |Gathered { mailbox, durable, client_id, matching }| Subscriber {
            mailbox,
            durable,
            client_id,
            wanted: matching.finish(),
        };
        self.0.into_values().map(finish).collect()
    }
}
