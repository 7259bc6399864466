//! Messages that the program itself publishes, also to one client alone, whatever it is subscribed to.

use std::sync::Arc;

use rollcall_cluster::forward::LinkMessage;
use rollcall_cluster::{Cluster, ClusterError};
use rollcall_proto::ids::NodeId;
use rollcall_proto::message::{Delivery, Message, Recipient};
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::node::ShareRecipient;
use rollcall_proto::schema::roster::SubscriptionOptions;
use rollcall_state::routes::ShareMember;

use super::destinations::PublishDestinations;
use super::shared::DeliveryCandidate;
use super::{PublishBatch, Backpressure, Qos2Receipt, RoutedPublish, Router};

impl Router {
    /// Publishes a message as a client does, and waits until it can be routed. With a `client_id` it is for that
    /// session alone, and the result is `None` if there is no such session.
    ///
    /// # Errors
    /// [`ClusterError`] when a retained message was not taken.
    pub async fn publish(
        &self,
        client_id: Option<&str>,
        message: &Arc<Message>,
    ) -> Result<Option<RoutedPublish>, ClusterError> {
        self.publish_with(client_id, message, None).await
    }

    /// Publishes messages in their order, and returns when a client would get the last PUBACK or PUBREC.
    ///
    /// # Errors
    /// [`ClusterError`] when one of them was not taken.
    pub async fn publish_all(&self, messages: Vec<(Message, Option<Qos2Receipt>)>) -> Result<(), ClusterError> {
        let mut all = Vec::with_capacity(messages.len());
        for (message, receipt) in messages {
            let message = Arc::new(message);
            let mut routed = self.publish_with(None, &message, receipt).await?.unwrap_or_default();
            if message.retain {
                // It holds back the next one on its topic.
                routed.wait_for_confirmation().await?;
            }
            all.push(routed);
        }
        for mut routed in all {
            routed.wait_for_confirmation().await?;
        }
        Ok(())
    }

    async fn publish_with(
        &self,
        client_id: Option<&str>,
        message: &Arc<Message>,
        receipt: Option<Qos2Receipt>,
    ) -> Result<Option<RoutedPublish>, ClusterError> {
        let mut message = message.clone();
        let mut permit = None;
        if let Some(cluster) = self.cluster.get().filter(|_| message.retain) {
            cluster.leases().wait_for_route_lease().await;
            if cluster.is_disk_too_full_to_retain(&message) {
                return Err(ClusterError::DiskFull);
            }
            let response = cluster.retain(&message, 0).await?;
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
                    routed.map(Some)
                }
            };
            match routed {
                Ok(mut routed) => {
                    routed.iter_mut().zip(permit).for_each(|(routed, permit)| routed.hold_permit(permit));
                    return Ok(routed);
                }
                Err(Backpressure::Disk(..)) => return Err(ClusterError::DiskFull),
                Err(backpressure) => {
                    self.count_backpressure(&backpressure);
                    backpressure.wait_until_cleared().await;
                }
            }
        }
    }

    /// Sends a message to one mailbox of this node or another, at QoS 0 and only if there is room.
    pub fn try_send_to_connection(&self, node: NodeId, connection: u64, message: &Arc<Message>) {
        let Some(cluster) = self.cluster.get() else { return };
        if node == cluster.node_id() {
            if let Some(mailbox) = self.connections.get(&connection) {
                self.deliver_to_mailbox(mailbox.value(), Delivery::unsolicited(message.clone(), QoS::AtMostOnce));
            }
        } else if let Some(link) = cluster.links().link_to(node).filter(|link| !link.is_full()) {
            let recipients = vec![ShareRecipient { connection, ..ShareRecipient::default() }];
            link.send(LinkMessage { message: message.clone(), recipients_only: true, recipients });
        }
    }

    /// As [`Router::route`], to one session, on whichever node it is; `None` if there is no such session. If its client
    /// is offline and the message does not go into its inbox, nobody gets it.
    ///
    /// # Errors
    /// [`Backpressure`] when the publisher has to wait.
    pub fn route_to_session(&self, client_id: &str, message: &Arc<Message>) -> Result<Option<RoutedPublish>, Backpressure> {
        let Some(cluster) = self.cluster.get() else { return Ok(None) };
        let Some((message, destinations)) = self.resolve_recipient(cluster, client_id, message)? else { return Ok(None) };
        let matched = !destinations.is_empty();
        Ok(Some(RoutedPublish::new(matched, self.dispatch(cluster, &message, destinations, None)?)))
    }

    /// As [`Router::route`], to one session alone. What was published before comes first.
    ///
    /// # Errors
    /// [`Backpressure`] when the publisher has to wait.
    pub fn route_to_session_in_order(
        &self,
        batch: &mut PublishBatch,
        client_id: &str,
        message: &Arc<Message>,
        receipt: Option<Qos2Receipt>,
    ) -> Result<RoutedPublish, Backpressure> {
        let Some(cluster) = self.cluster.get() else { return Ok(RoutedPublish::default()) };
        self.flush(batch);
        let addressed = self.resolve_recipient(cluster, client_id, message)?;
        let (message, destinations) = addressed.unwrap_or_else(|| (message.clone(), PublishDestinations::default()));
        let matched = !destinations.is_empty();
        Ok(RoutedPublish::new(matched, self.dispatch(cluster, &message, destinations, receipt)?))
    }

    /// Returns the message with its [`Recipient`], and where it goes. `None` if there is no such session. The cluster's own
    /// sessions do not count: a sink only gets what its filters match.
    fn resolve_recipient(
        &self,
        cluster: &Cluster,
        client_id: &str,
        message: &Arc<Message>,
    ) -> Result<Option<(Arc<Message>, PublishDestinations)>, Backpressure> {
        if !cluster.leases().may_route() {
            return Err(Backpressure::Lease(cluster.clone()));
        }
        let options = SubscriptionOptions { qos: QoS::ExactlyOnce as u32, ..SubscriptionOptions::default() };
        let roster = cluster.roster();
        let Some(session) = roster.session(client_id).filter(|session| !session.is_internal()) else {
            return Ok(None);
        };
        let member = ShareMember { owner: session.owner, durable: session.durable.then_some(session.incarnation), options };
        let recipient = Recipient { username: session.peer.username().unwrap_or_default().to_owned() };
        drop(roster);
        let message = &Arc::new(Message { recipient: Some(Box::new(recipient)), ..Message::clone(message) });
        let candidate = DeliveryCandidate::new(cluster, &self.connections, &client_id.into(), &member);
        let destination = candidate.destination("", message, &|node| cluster.links().link_to(node));
        let mut destinations = PublishDestinations::default();
        if let Some(destination) = self.check_destination(destination, message)? {
            destinations.add(destination, message);
        }
        Ok(Some((message.clone(), destinations)))
    }
}
