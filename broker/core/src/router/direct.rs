//! Messages that the program itself publishes, also to one client alone, whatever it is subscribed to.

use std::sync::Arc;

use rollcall_cluster::forward::Parcel;
use rollcall_cluster::{Cluster, Unavailable};
use rollcall_proto::ids::NodeId;
use rollcall_proto::message::{Delivery, Message, Recipient};
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::node::Addressee;
use rollcall_proto::schema::roster::SubscriptionOptions;
use rollcall_state::routes::Member;

use super::destinations::Destinations;
use super::shared::Candidate;
use super::{Batch, Hold, Receipt, Routed, Router};

impl Router {
    /// Publishes a message as a client does, and waits until it can be routed. With a `client_id` it is for that
    /// session alone, and the result is `None` if there is no such session.
    ///
    /// # Errors
    /// [`Unavailable`] when a retained message was not taken.
    pub async fn publish(
        &self,
        client_id: Option<&str>,
        message: &Arc<Message>,
    ) -> Result<Option<Routed>, Unavailable> {
        self.publish_with(client_id, message, None).await
    }

    /// Publishes messages in their order, and returns when a client would get the last PUBACK or PUBREC.
    ///
    /// # Errors
    /// [`Unavailable`] when one of them was not taken.
    pub async fn publish_all(&self, messages: Vec<(Message, Option<Receipt>)>) -> Result<(), Unavailable> {
        let mut all = Vec::with_capacity(messages.len());
        for (message, receipt) in messages {
            let message = Arc::new(message);
            let mut routed = self.publish_with(None, &message, receipt).await?.unwrap_or_default();
            if message.retain {
                // It holds back the next one on its topic.
                routed.received().await?;
            }
            all.push(routed);
        }
        for mut routed in all {
            routed.received().await?;
        }
        Ok(())
    }

    async fn publish_with(
        &self,
        client_id: Option<&str>,
        message: &Arc<Message>,
        receipt: Option<Receipt>,
    ) -> Result<Option<Routed>, Unavailable> {
        let mut message = message.clone();
        let mut turn = None;
        if let Some(cluster) = self.cluster.get().filter(|_| message.retain) {
            cluster.leases().route().await;
            if cluster.has_no_room_for(&message) {
                return Err(Unavailable::NoRoom);
            }
            let answer = cluster.retain(&message, 0).await?;
            Arc::make_mut(&mut message).retained_at = answer.index.0;
            turn = answer.turn;
        }
        loop {
            let routed = match client_id {
                Some(client_id) => self.route_to(client_id, &message),
                None => {
                    let mut batch = Batch::default();
                    let routed = self.route(&mut batch, &message, receipt);
                    self.flush(&mut batch);
                    routed.map(Some)
                }
            };
            match routed {
                Ok(mut routed) => {
                    routed.iter_mut().zip(turn).for_each(|(routed, turn)| routed.keep(turn));
                    return Ok(routed);
                }
                Err(Hold::Disk(..)) => return Err(Unavailable::NoRoom),
                Err(hold) => {
                    self.count_hold(&hold);
                    hold.over().await;
                }
            }
        }
    }

    /// Sends a message to one mailbox of this node or another, at QoS 0 and only if there is room.
    pub fn hand(&self, node: NodeId, connection: u64, message: &Arc<Message>) {
        let Some(cluster) = self.cluster.get() else { return };
        if node == cluster.me() {
            if let Some(mailbox) = self.connections.get(&connection) {
                self.put(mailbox.value(), Delivery::unasked(message.clone(), QoS::AtMostOnce));
            }
        } else if let Some(link) = cluster.links().to(node).filter(|link| !link.is_full()) {
            let addressees = vec![Addressee { connection, ..Addressee::default() }];
            link.send(Parcel { message: message.clone(), addressed: true, addressees });
        }
    }

    /// As [`Router::route`], to one session, on whichever node it is; `None` if there is no such session. If its client
    /// is offline and the message does not go into its inbox, nobody gets it.
    ///
    /// # Errors
    /// [`Hold`] when the publisher has to wait.
    pub fn route_to(&self, client_id: &str, message: &Arc<Message>) -> Result<Option<Routed>, Hold> {
        let Some(cluster) = self.cluster.get() else { return Ok(None) };
        let Some((message, destinations)) = self.address_to(cluster, client_id, message)? else { return Ok(None) };
        let matched = !destinations.is_empty();
        Ok(Some(Routed::new(matched, self.send(cluster, &message, destinations, None)?)))
    }

    /// As [`Router::route`], to one session alone. What was published before comes first.
    ///
    /// # Errors
    /// [`Hold`] when the publisher has to wait.
    pub fn route_only_to(
        &self,
        batch: &mut Batch,
        client_id: &str,
        message: &Arc<Message>,
        receipt: Option<Receipt>,
    ) -> Result<Routed, Hold> {
        let Some(cluster) = self.cluster.get() else { return Ok(Routed::default()) };
        self.flush(batch);
        let addressed = self.address_to(cluster, client_id, message)?;
        let (message, destinations) = addressed.unwrap_or_else(|| (message.clone(), Destinations::default()));
        let matched = !destinations.is_empty();
        Ok(Routed::new(matched, self.send(cluster, &message, destinations, receipt)?))
    }

    /// Returns the message with its [`Recipient`], and where it goes. `None` if there is no such session. The cluster's own
    /// sessions do not count: a sink only gets what its filters match.
    fn address_to(
        &self,
        cluster: &Cluster,
        client_id: &str,
        message: &Arc<Message>,
    ) -> Result<Option<(Arc<Message>, Destinations)>, Hold> {
        if !cluster.leases().may_route() {
            return Err(Hold::Lease(cluster.clone()));
        }
        let options = SubscriptionOptions { qos: QoS::ExactlyOnce as u32, ..SubscriptionOptions::default() };
        let roster = cluster.roster();
        let Some(session) = roster.session(client_id).filter(|session| !session.is_clusters_own()) else {
            return Ok(None);
        };
        let member = Member { owner: session.owner, durable: session.durable.then_some(session.incarnation), options };
        let recipient = Recipient { username: session.peer.username().unwrap_or_default().to_owned() };
        drop(roster);
        let message = &Arc::new(Message { recipient: Some(Box::new(recipient)), ..Message::clone(message) });
        let candidate = Candidate::new(cluster, &self.connections, &client_id.into(), &member);
        let destination = candidate.destination("", message, &|node| cluster.links().to(node));
        let mut destinations = Destinations::default();
        if let Some(destination) = self.if_open(destination, message)? {
            destinations.add(destination, message);
        }
        Ok(Some((message.clone(), destinations)))
    }
}
