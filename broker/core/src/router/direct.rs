//! Publishing from inside the broker, and direct messages to one session regardless of its subscriptions.

use std::sync::Arc;

use rollcall_cluster::ClusterError;
use rollcall_cluster::forward::LinkMessage;
use rollcall_proto::message::{Delivery, Message, Recipient};
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::ShareRecipient;
use rollcall_schema::roster::SubscriptionOptions;
use rollcall_state::routes::ShareMember;

use super::destinations::PublishDestinations;
use super::filter::yield_after_steps;
use super::shared::DeliveryCandidate;
use super::{Backpressure, PublishBatch, Qos2Receipt, RoutedPublish, Router};

impl Router {
    /// Publishes a message as a client would, and waits out any backpressure. With a `client_id`, only that session
    /// gets the message, and the result is `None` if it does not exist.
    ///
    /// # Errors
    /// Returns an error if a disk is almost full, or a retained message could not be stored.
    pub async fn publish(
        &self,
        client_id: Option<&str>,
        message: &Arc<Message>,
    ) -> Result<Option<RoutedPublish>, ClusterError> {
        self.publish_with(client_id, message, None).await
    }

    /// Publishes messages in order, and returns when a client would have received the last PUBACK or PUBREC.
    ///
    /// # Errors
    /// Returns an error if one of the messages could not be stored.
    pub async fn publish_all(&self, messages: Vec<(Message, Option<Qos2Receipt>)>) -> Result<(), ClusterError> {
        let is_accepted = self.publish_each(messages).await?;
        if is_accepted.contains(&false) { Err(ClusterError::QueueFull) } else { Ok(()) }
    }

    /// Like [`Self::publish_all`], but returns false for each message that the full queue of a group has refused. Its
    /// other subscribers have received it.
    ///
    /// # Errors
    /// Returns an error if one of the messages could not be stored for another reason.
    pub async fn publish_each(&self, messages: Vec<(Message, Option<Qos2Receipt>)>) -> Result<Vec<bool>, ClusterError> {
        let mut is_accepted = Vec::with_capacity(messages.len());
        let mut unconfirmed = Vec::new();
        let mut messages = messages.into_iter().peekable();
        while let Some((message, receipt)) = messages.next() {
            let message = Arc::new(message);
            unconfirmed.push(self.publish_with(None, &message, receipt).await?.unwrap_or_default());
            // The ordering permit of a retained message blocks the next one on its topic, so wait now.
            if message.retain || messages.peek().is_none() {
                for mut routed in unconfirmed.drain(..) {
                    match routed.wait_for_confirmation().await {
                        Ok(()) => is_accepted.push(true),
                        Err(ClusterError::QueueFull) => is_accepted.push(false),
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(is_accepted)
    }

    async fn publish_with(
        &self,
        client_id: Option<&str>,
        message: &Arc<Message>,
        receipt: Option<Qos2Receipt>,
    ) -> Result<Option<RoutedPublish>, ClusterError> {
        let mut message = message.clone();
        let mut permit = None;
        if message.retain {
            self.cluster.leases().wait_for_route_lease().await;
            if self.cluster.retained().is_disk_too_full_to_retain(&message) {
                return Err(ClusterError::DiskFull);
            }
            let response = self.cluster.retained().retain(&message, 0).await?;
            Arc::make_mut(&mut message).retained_index = response.index.0;
            permit = response.ordering_permit;
        }
        loop {
            let routed = match client_id {
                Some(client_id) => self.route_to_session(client_id, &message),
                None => {
                    let mut batch = PublishBatch::default();
                    let routed = self.route(&mut batch, &message, receipt);
                    self.flush(&mut batch);
                    yield_after_steps(batch.filter_steps).await;
                    routed.map(Some)
                }
            };
            match routed {
                Ok(mut routed) => {
                    routed.iter_mut().zip(permit).for_each(|(routed, permit)| routed.hold_permit(permit));
                    return Ok(routed);
                }
                Err(Backpressure::Disk(..)) => return Err(ClusterError::DiskFull),
                Err(Backpressure::QueueFull) => return Err(ClusterError::QueueFull),
                Err(backpressure) => {
                    self.count_backpressure(&backpressure);
                    backpressure.wait_until_cleared().await;
                }
            }
        }
    }

    /// Sends a message at QoS 0 to one connection on any node. It is dropped if the link or the mailbox is full.
    pub fn try_send_to_connection(&self, node: NodeId, connection: u64, message: &Arc<Message>) {
        if node == self.cluster.node_id() {
            if let Some(mailbox) = self.connections.get(&connection) {
                self.deliver_to_mailbox(mailbox.value(), Delivery::unsolicited(message.clone(), QoS::AtMostOnce));
            }
        } else if let Some(link) = self.cluster.links().link_to(node).filter(|link| !link.is_full()) {
            let recipient = ShareRecipient { connection, ..ShareRecipient::default() };
            link.send(LinkMessage::for_recipient(message.clone(), recipient));
        }
    }

    /// Routes a message to one session on any node. Returns `None` if the session does not exist. If the client is
    /// offline and the message does not go into an inbox, it is dropped.
    ///
    /// # Errors
    /// Returns the [`Backpressure`] that the publisher must wait for before retrying.
    pub fn route_to_session(
        &self,
        client_id: &str,
        message: &Arc<Message>,
    ) -> Result<Option<RoutedPublish>, Backpressure> {
        let Some((message, destinations)) = self.resolve_recipient(client_id, message)? else {
            return Ok(None);
        };
        let matched = !destinations.is_empty();
        let confirmations = self.dispatch(&message, destinations, None)?;
        self.accounting.topics.add(&message.topic, 1, message.payload.len() as u64);
        Ok(Some(RoutedPublish::new(matched, confirmations)))
    }

    /// Routes a client's direct message to one session, after flushing the messages that the client published before
    /// it.
    ///
    /// # Errors
    /// Returns the [`Backpressure`] that the publisher must wait for before retrying.
    pub fn route_to_session_in_order(
        &self,
        batch: &mut PublishBatch,
        client_id: &str,
        message: &Arc<Message>,
        receipt: Option<Qos2Receipt>,
    ) -> Result<RoutedPublish, Backpressure> {
        self.flush(batch);
        let addressed = self.resolve_recipient(client_id, message)?;
        let (message, destinations) = addressed.unwrap_or_else(|| (message.clone(), PublishDestinations::default()));
        let matched = !destinations.is_empty();
        let confirmations = self.dispatch(&message, destinations, receipt)?;
        self.accounting.topics.add(&message.topic, 1, message.payload.len() as u64);
        Ok(RoutedPublish::new(matched, confirmations))
    }

    /// Returns a copy of the message with its [`Recipient`] set, and its destination, or `None` if the session does not
    /// exist. Internal sessions are excluded, because a sink gets only what its filters match.
    fn resolve_recipient(
        &self,
        client_id: &str,
        message: &Arc<Message>,
    ) -> Result<Option<(Arc<Message>, PublishDestinations)>, Backpressure> {
        if !self.cluster.leases().may_route() {
            return Err(Backpressure::Lease(self.cluster.clone()));
        }
        let options = SubscriptionOptions { qos: QoS::ExactlyOnce as u32, ..SubscriptionOptions::default() };
        let roster = self.cluster.roster();
        let Some(session) = roster.session(client_id).filter(|session| !session.is_internal()) else {
            return Ok(None);
        };
        let member =
            ShareMember { owner: session.owner, durable: session.durable.then_some(session.incarnation), options };
        let recipient = Recipient { username: session.peer.username().unwrap_or_default().to_owned() };
        drop(roster);
        let message = &Arc::new(Message { recipient: Some(Box::new(recipient)), ..Message::clone(message) });
        let candidate = DeliveryCandidate::new(&self.cluster, &self.connections, &client_id.into(), &member);
        let destination = candidate.destination("", message, &|node| self.cluster.links().link_to(node));
        let mut destinations = PublishDestinations::default();
        if let Some(destination) = self.check_destination(destination, message)? {
            destinations.add(destination, message);
        }
        Ok(Some((message.clone(), destinations)))
    }
}
