//! Shared subscriptions: each message goes to one member [MQTT 5.0 §4.8.2]. Connected members take turns. If none of
//! them can get it, persistent sessions that are offline do.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dashmap::DashMap;
use rollcall_cluster::Cluster;
use rollcall_cluster::forward::Link;
use rollcall_proto::ids::{GroupId, NodeId};
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::node::Addressee;
use rollcall_state::routes::{self, Member};

use super::destinations::Destination;
use crate::router::mailbox::Mailbox;

/// The members of one shared subscription, as this node sees them.
pub(super) struct SharedGroup {
    share: Arc<str>,
    turn: AtomicUsize,
    online: Vec<Candidate>,
    offline: Vec<Candidate>,
    /// For a will, all nodes have to choose the same member: it is chosen from these.
    members: routes::ShareGroup,
}

/// A client that may be given a message.
pub(super) struct Candidate {
    client_id: Arc<str>,
    member: Member,
    /// The shard of its inbox.
    shard: GroupId,
    connected: Connected,
}

enum Connected {
    Here(Arc<Mailbox>),
    /// To another node, by its number there.
    Elsewhere(NodeId, u64),
    No,
}

impl fmt::Debug for SharedGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} online, {} offline", self.share, self.online.len(), self.offline.len())
    }
}

impl Candidate {
    pub(super) fn new(
        cluster: &Cluster,
        connections: &DashMap<u64, Arc<Mailbox>>,
        client_id: &Arc<str>,
        member: &Member,
    ) -> Self {
        let connected = match member.owner {
            Some(owner) if owner.node == cluster.me() => {
                connections.get(&owner.connection).map_or(Connected::No, |mailbox| Connected::Here(mailbox.clone()))
            }
            Some(owner) => Connected::Elsewhere(owner.node, owner.connection),
            None => Connected::No,
        };
        Candidate { client_id: client_id.clone(), member: *member, shard: cluster.shard_of(client_id), connected }
    }

    /// Whether the client does not keep up, as far as this node knows.
    fn is_busy(&self, destination: &Destination, cluster: &Cluster) -> bool {
        let is_slow = match (&self.connected, destination) {
            (Connected::Here(mailbox), _) => mailbox.is_busy(),
            (Connected::Elsewhere(..), Destination::Link(link, addressee)) => link.is_busy(addressee.connection),
            (Connected::Elsewhere(..) | Connected::No, _) => false,
        };
        is_slow
            || matches!(destination, Destination::Inbox(shard, _) if cluster.shards().has_backlog(*shard, &self.client_id))
    }

    /// `share` is the shared subscription that the client was chosen from; empty if the message is for this client
    /// alone.
    pub(super) fn destination(
        &self,
        share: &str,
        message: &Arc<Message>,
        link_to: &impl Fn(NodeId) -> Option<Arc<Link>>,
    ) -> Option<Destination> {
        let Candidate { client_id, member, shard, connected } = self;
        if let Some(target) = member.target(client_id, message) {
            return Some(Destination::Inbox(*shard, target));
        }
        let addressee = |connection| Addressee {
            connection,
            share: share.to_owned(),
            qos: member.qos(message) as u32,
            retain: member.retain(message),
            subscription_id: member.options.subscription_id,
        };
        match connected {
            Connected::Here(mailbox) => {
                Some(Destination::Mailbox(mailbox.clone(), delivery(message.clone(), addressee(0))))
            }
            Connected::Elsewhere(node, connection) => Some(Destination::Link(link_to(*node)?, addressee(*connection))),
            Connected::No => None,
        }
    }
}

impl SharedGroup {
    pub(super) fn member_count(&self) -> usize {
        self.online.len() + self.offline.len()
    }

    pub(super) fn new(
        cluster: &Cluster,
        connections: &DashMap<u64, Arc<Mailbox>>,
        share: &Arc<str>,
        members: &routes::ShareGroup,
    ) -> Self {
        let candidate =
            |(client_id, member): (&Arc<str>, &Member)| Candidate::new(cluster, connections, client_id, member);
        let is_online = |candidate: &Candidate| !matches!(candidate.connected, Connected::No);
        let (online, offline) = members.members().map(candidate).partition(is_online);
        // Random: if all nodes began at the same member, it would get more than its share.
        let turn = AtomicUsize::new(rand::random::<u16>().into());
        SharedGroup { share: share.clone(), turn, online, offline, members: members.clone() }
    }

    pub(super) fn is(&self, share: &str) -> bool {
        *self.share == *share
    }

    /// Chooses the next member that can get the message, if possible one that keeps up.
    pub(super) fn choose(&self, message: &Arc<Message>, cluster: &Cluster) -> Option<Destination> {
        let link_to = |node| cluster.links().to(node);
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let by_turns = |candidates: &'_ [Candidate]| {
            let count = candidates.len();
            (0..count).map(move |step| turn.wrapping_add(step) % count)
        };
        let mut busy = None;
        for at in by_turns(&self.online) {
            let candidate = &self.online[at];
            let Some(destination) = candidate.destination(&self.share, message, &link_to) else { continue };
            if !candidate.is_busy(&destination, cluster) {
                return Some(destination);
            }
            busy.get_or_insert(destination);
        }
        busy.or_else(|| {
            by_turns(&self.offline).find_map(|at| self.offline[at].destination(&self.share, message, &link_to))
        })
    }

    /// Chooses a connected member that keeps up.
    pub(super) fn choose_free(&self, message: &Arc<Message>, cluster: &Cluster) -> Option<Destination> {
        let link_to = |node| cluster.links().to(node);
        let destinations =
            self.online.iter().filter_map(|one| Some((one, one.destination(&self.share, message, &link_to)?)));
        let mut free = destinations.filter(|(one, destination)| !one.is_busy(destination, cluster));
        free.next().map(|(_, destination)| destination)
    }

    /// What the member that is chosen for a will gets, if it is connected to this node and does not find the will in
    /// its inbox.
    pub(super) fn of_will(&self, message: &Arc<Message>) -> Option<(Arc<Mailbox>, Delivery)> {
        let (client_id, _) = self.members.of_will(message)?;
        let member = self.online.iter().find(|candidate| candidate.client_id == *client_id)?;
        match member.destination(&self.share, message, &|_| None)? {
            Destination::Mailbox(mailbox, delivery) => Some((mailbox, delivery)),
            Destination::Link(..) | Destination::Inbox(..) => None,
        }
    }
}

/// What an addressee of another node's parcel gets.
pub(super) fn delivery(message: Arc<Message>, addressee: Addressee) -> Delivery {
    let Addressee { share, qos, retain, subscription_id, .. } = addressee;
    Delivery {
        message,
        qos: QoS::from_bits(qos as u8).unwrap_or_default(),
        retain,
        dup: false,
        subscription_ids: Some(subscription_id)
            .filter(|id| *id > 0)
            .map_or(SubscriptionIds::None, SubscriptionIds::One),
        share: Some(share).filter(|share| !share.is_empty()).map(Into::into),
    }
}
