//! Direct messages to one session regardless of its subscriptions.

use std::sync::Arc;

use rollcall_cluster::forward::LinkMessage;
use rollcall_cluster::{MessageOrigin, NotAdmitted, WaitCause};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::{Delivery, Message, Recipient};
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::ShareRecipient;
use rollcall_schema::roster::SubscriptionOptions;
use rollcall_state::routes::ShareMember;

use super::destinations::PublishDestinations;
use super::shared::DeliveryCandidate;
use super::{PublishBatch, Qos2Receipt, RoutedPublish, Router};

impl Router {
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

    /// Routes a message to one session on any node, after flushing those in `batch`. If the client is offline and the message
    /// does not go into an inbox, it is dropped. Also returns whether the session exists.
    ///
    /// # Errors
    /// If it must wait or be refused.
    pub fn route_to_session(
        &self,
        batch: &mut PublishBatch,
        client_id: &ClientId,
        message: &Arc<Message>,
        origin: MessageOrigin,
        receipt: Option<Qos2Receipt>,
    ) -> Result<(RoutedPublish, bool), NotAdmitted> {
        self.flush(batch);
        let addressed = self.resolve_recipient(client_id, message)?;
        let has_session = addressed.is_some();
        // The HTTP API reports a missing session as an error, so nothing was published.
        if !has_session && message.publisher.is_empty() {
            return Ok((RoutedPublish::default(), false));
        }
        let (message, mut destinations) =
            addressed.unwrap_or_else(|| (message.clone(), PublishDestinations::default()));
        let matched = !destinations.is_empty();
        self.request_direct_receipt(&message, &mut destinations);
        let confirmations = self.dispatch(&message, origin, destinations, receipt, &mut batch.spill_allowance)?;
        self.accounting.topics.add(&message.topic, 1, message.payload.len() as u64);
        self.count_if_unmatched(&message, matched);
        Ok((RoutedPublish::new(matched, confirmations), has_session))
    }

    fn request_direct_receipt(&self, message: &Message, destinations: &mut PublishDestinations) {
        if self.cluster.replica().routes().has_receipts(message) {
            let live_subscribers = destinations.links.len() + destinations.mailboxes.len();
            self.request_receipts(message, &mut destinations.inboxes, || live_subscribers as u32);
        }
    }

    /// Returns a copy of the message with its [`Recipient`] set, and its destination, or `None` if the session does not
    /// exist. Internal sessions are excluded, because a sink gets only what its filters match.
    fn resolve_recipient(
        &self,
        client_id: &ClientId,
        message: &Arc<Message>,
    ) -> Result<Option<(Arc<Message>, PublishDestinations)>, WaitCause> {
        if !self.cluster.leases().may_route() {
            return Err(WaitCause::Lease);
        }
        // A tenant's client gets only its tenant's topics. To any other sender, its session does not exist.
        if self
            .cluster
            .tenant_of(client_id)
            .is_some_and(|tenant| self.cluster.tenant_of(&message.topic) != Some(tenant))
        {
            return Ok(None);
        }
        let options = SubscriptionOptions { qos: QoS::ExactlyOnce as u32, ..SubscriptionOptions::default() };
        let roster = self.cluster.roster();
        let Some(session) = roster.sessions().get(client_id).filter(|session| !session.is_internal()) else {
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
