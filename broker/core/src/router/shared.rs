//! Member selection for shared subscriptions, which deliver each message to one member [MQTT 5.0 §4.8.2].
//!
//! If the group has a queue, QoS 1 and 2 messages go there. Otherwise a connected member is chosen, in turn or by the
//! message's key. An offline persistent session is the last choice.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dashmap::DashMap;
use rollcall_cluster::Cluster;
use rollcall_cluster::forward::NodeLink;
use rollcall_proto::client_id::SharedClientId;
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::QoS;
use rollcall_proto::tenant::name_in_shared_subscription;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::ShareRecipient;
use rollcall_state::routes::{self, ShareMember};
use rollcall_state::shared_group::SharedGroupSettings;
use rollcall_state::stable_hash::rendezvous_weight;

use super::destinations::ClientDestination;
use crate::router::mailbox::Mailbox;

/// The members of one shared subscription, resolved to their mailboxes, nodes and inboxes.
pub(super) struct SharedSubscriptionGroup {
    /// The whole filter, including `$share/` and the group name.
    share: Arc<str>,
    settings: SharedGroupSettings,
    round_robin: AtomicUsize,
    online: Vec<DeliveryCandidate>,
    offline: Vec<DeliveryCandidate>,
    /// The members as all nodes know them. A will is assigned from these, because every node must choose the same
    /// member.
    members: routes::ShareGroup,
}

/// A session that can be chosen as the recipient of a message.
pub(super) struct DeliveryCandidate {
    client_id: SharedClientId,
    member: ShareMember,
    /// The shard of the session's inbox.
    shard: GroupId,
    location: ClientLocation,
}

/// Where a client is connected.
enum ClientLocation {
    Local(Arc<Mailbox>),
    /// On another node, with its connection number there.
    Remote(NodeId, u64),
    Offline,
}

impl fmt::Debug for SharedSubscriptionGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} online, {} offline", self.share, self.online.len(), self.offline.len())
    }
}

impl DeliveryCandidate {
    pub(super) fn new(
        cluster: &Cluster,
        connections: &DashMap<u64, Arc<Mailbox>>,
        client_id: &SharedClientId,
        member: &ShareMember,
    ) -> Self {
        let location = match member.owner {
            Some(owner) if owner.node == cluster.node_id() => connections
                .get(&owner.connection)
                .map_or(ClientLocation::Offline, |mailbox| ClientLocation::Local(mailbox.clone())),
            Some(owner) => ClientLocation::Remote(owner.node, owner.connection),
            None => ClientLocation::Offline,
        };
        DeliveryCandidate {
            client_id: client_id.clone(),
            member: *member,
            shard: cluster.shard_of(client_id),
            location,
        }
    }

    /// Returns whether the client is not keeping up, as far as this node knows.
    fn is_busy(&self, destination: &ClientDestination, cluster: &Cluster) -> bool {
        let is_slow = match (&self.location, destination) {
            (ClientLocation::Local(mailbox), _) => mailbox.is_busy(),
            (ClientLocation::Remote(..), ClientDestination::Link(link, recipient)) => {
                link.is_busy(recipient.connection)
            }
            (ClientLocation::Remote(..) | ClientLocation::Offline, _) => false,
        };
        is_slow
            || matches!(destination, ClientDestination::Inbox(shard, _) if cluster.shards().has_backlog(*shard, &self.client_id))
    }

    /// Returns the path by which the message reaches this client, or `None` if there is none. `share` is the filter of
    /// the shared subscription, or empty for a direct message.
    pub(super) fn destination(
        &self,
        share: &str,
        message: &Arc<Message>,
        link_to: &impl Fn(NodeId) -> Option<Arc<NodeLink>>,
    ) -> Option<ClientDestination> {
        let DeliveryCandidate { client_id, member, shard, location } = self;
        if let Some(target) = member.inbox_target(client_id, message) {
            return Some(ClientDestination::Inbox(*shard, target));
        }
        let recipient_at = |connection| ShareRecipient {
            connection,
            shared_filter: share.to_owned(),
            qos: member.qos(message) as u32,
            retain: member.retain_flag(message),
            subscription_id: member.options.subscription_id,
        };
        match location {
            ClientLocation::Local(mailbox) => Some(ClientDestination::Mailbox(
                mailbox.clone(),
                delivery_for_recipient(message.clone(), recipient_at(0)),
            )),
            ClientLocation::Remote(node, connection) => {
                Some(ClientDestination::Link(link_to(*node)?, recipient_at(*connection)))
            }
            ClientLocation::Offline => None,
        }
    }
}

impl SharedSubscriptionGroup {
    /// Returns whether this is a tenant's group that would store the message in its queue.
    pub(super) fn queues_for_tenant(&self, message: &Message) -> bool {
        self.members.queue_for(message).is_some() && name_in_shared_subscription(&self.share).is_some()
    }

    pub(super) fn member_count(&self) -> usize {
        self.online.len() + self.offline.len()
    }

    pub(super) fn new(
        cluster: &Cluster,
        connections: &DashMap<u64, Arc<Mailbox>>,
        share: Arc<str>,
        members: routes::ShareGroup,
    ) -> Self {
        let candidate = |(client_id, member): (&SharedClientId, &ShareMember)| {
            DeliveryCandidate::new(cluster, connections, client_id, member)
        };
        let is_online = |candidate: &DeliveryCandidate| !matches!(candidate.location, ClientLocation::Offline);
        let (online, offline) = members.members().map(candidate).partition(is_online);
        // Start at a random member. If all nodes started at the same one, it would get more than its share.
        let round_robin = AtomicUsize::new(rand::random::<u16>().into());
        let settings = cluster.config().shared.settings_of(members.queue().map(|queue| &**queue));
        SharedSubscriptionGroup { share, settings, round_robin, online, offline, members }
    }

    pub(super) fn has_filter(&self, share: &str) -> bool {
        *self.share == *share
    }

    pub(super) fn is_declared(&self) -> bool {
        self.members.queue().is_some_and(|queue| queue.declaration.is_some())
    }

    /// Returns the group's queue as the destination, if the message goes there.
    fn queue_destination(&self, message: &Message) -> Option<ClientDestination> {
        let queue = self.members.queue_for(message)?;
        Some(ClientDestination::Inbox(queue.shard, queue.inbox_target(message.qos, self.settings.inbox_limits())))
    }

    /// Returns the connected member for the message's key, by rendezvous hashing: every node picks the same one, and few
    /// keys move when the members change.
    fn member_for_key(&self, message: &Message) -> Option<&DeliveryCandidate> {
        let key = self.settings.strategy.key_hash(message.publisher.as_bytes(), message.topic.as_bytes())?;
        self.online.iter().max_by_key(|candidate| rendezvous_weight(key, &candidate.client_id))
    }

    /// Chooses the queue, the member for the message's key, or else the next member that can get the message,
    /// preferring those that are not busy.
    pub(super) fn choose(&self, message: &Arc<Message>, cluster: &Cluster) -> Option<ClientDestination> {
        let link_to = |node| cluster.links().link_to(node);
        let by_key = || self.member_for_key(message)?.destination(&self.share, message, &link_to);
        if let Some(destination) = self.queue_destination(message).or_else(by_key) {
            return Some(destination);
        }
        let round_robin = self.round_robin.fetch_add(1, Ordering::Relaxed);
        let rotation = |candidates: &'_ [DeliveryCandidate]| {
            let count = candidates.len();
            (0..count).map(move |step| round_robin.wrapping_add(step) % count)
        };
        let mut busy = None;
        for index in rotation(&self.online) {
            let candidate = &self.online[index];
            let Some(destination) = candidate.destination(&self.share, message, &link_to) else { continue };
            if !candidate.is_busy(&destination, cluster) {
                return Some(destination);
            }
            busy.get_or_insert(destination);
        }
        busy.or_else(|| {
            rotation(&self.offline).find_map(|index| self.offline[index].destination(&self.share, message, &link_to))
        })
    }

    /// Chooses the queue, or a connected member that is not busy.
    pub(super) fn choose_idle(&self, message: &Arc<Message>, cluster: &Cluster) -> Option<ClientDestination> {
        if let Some(destination) = self.queue_destination(message) {
            return Some(destination);
        }
        let link_to = |node| cluster.links().link_to(node);
        let destinations = self
            .online
            .iter()
            .filter_map(|candidate| Some((candidate, candidate.destination(&self.share, message, &link_to)?)));
        let mut idle = destinations.filter(|(candidate, destination)| !candidate.is_busy(destination, cluster));
        idle.next().map(|(_, destination)| destination)
    }

    /// Returns the delivery of a will, if the member chosen for it is connected to this node and does not get it
    /// through its inbox.
    pub(super) fn local_will_delivery(&self, message: &Arc<Message>) -> Option<(Arc<Mailbox>, Delivery)> {
        let (client_id, _) = self.members.member_for_will(message)?;
        let member = self.online.iter().find(|candidate| candidate.client_id == *client_id)?;
        match member.destination(&self.share, message, &|_| None)? {
            ClientDestination::Mailbox(mailbox, delivery) => Some((mailbox, delivery)),
            ClientDestination::Link(..) | ClientDestination::Inbox(..) => None,
        }
    }
}

/// Builds the delivery of a message for one recipient, with the QoS, RETAIN flag and subscription id chosen for it.
pub(super) fn delivery_for_recipient(message: Arc<Message>, recipient: ShareRecipient) -> Delivery {
    let ShareRecipient { shared_filter, qos, retain, subscription_id, .. } = recipient;
    Delivery {
        message,
        qos: QoS::from_bits(qos as u8).unwrap_or_default(),
        retain,
        dup: false,
        subscription_ids: Some(subscription_id)
            .filter(|id| *id > 0)
            .map_or(SubscriptionIds::None, SubscriptionIds::One),
        share: Some(shared_filter).filter(|share| !share.is_empty()).map(Into::into),
        tracker: None,
    }
}
