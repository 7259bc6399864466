//! Redelivery of shared subscription messages to another member, when the chosen one has disconnected or is overloaded.

use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::{MessageOrigin, NotAdmitted, SpillAllowance, WaitCause};
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::QoS;
use rollcall_util::clock::boottime;
use tokio::time::timeout;

use super::destinations::PublishDestinations;
use super::{RoutedPublish, Router};
use crate::accounting::drop_cause::DropCause;

/// How long the redelivery of a closed connection's messages may take.
const REDELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

impl Router {
    /// Redelivers a closed connection's QoS 1 and 2 messages of shared subscriptions to other members, in the
    /// background. All other messages are dropped.
    pub fn redeliver(&self, undelivered: Vec<Delivery>) {
        let shared_messages: Vec<_> = undelivered
            .into_iter()
            .filter(|delivery| delivery.qos > QoS::AtMostOnce)
            .filter_map(|delivery| Some((delivery.message, delivery.share?)))
            .collect();
        let Some(router) = self.weak_self.upgrade().filter(|_| !shared_messages.is_empty()) else { return };
        tokio::spawn(async move {
            let count = shared_messages.len();
            if timeout(REDELIVERY_TIMEOUT, router.redeliver_in_order(shared_messages)).await.is_err() {
                tracing::debug!(count, "timed out redelivering shared subscription messages");
            }
        });
    }

    /// Redelivers a shared subscription message to a member that is not busy, because the queue of the chosen one is
    /// full.
    ///
    /// # Errors
    /// Returns the delivery if no such member can take it.
    pub fn try_redeliver(&self, delivery: Delivery) -> Result<(), Delivery> {
        let Some(share) = &delivery.share else { return Err(delivery) };
        let routes = self.topic_routes(&delivery.message.topic);
        let group = routes.shared_groups.iter().find(|group| group.has_filter(share));
        let Some(destination) = group.and_then(|group| group.choose_idle(&delivery.message, &self.cluster)) else {
            return Err(delivery);
        };
        let mut destinations = PublishDestinations::default();
        destinations.add(destination, &delivery.message);
        if self.dispatch_again(&delivery.message, destinations).is_err() {
            return Err(delivery);
        }
        self.meters.reassigned.increment(1);
        Ok(())
    }

    /// Redelivers messages one at a time, to keep their order.
    async fn redeliver_in_order(&self, shared_messages: Vec<(Arc<Message>, Arc<str>)>) {
        for (message, share) in shared_messages {
            loop {
                match self.route_to_group_member(&message, &share) {
                    Ok(Some(mut routed)) => {
                        self.meters.reassigned.increment(1);
                        if let Err(error) = routed.wait_for_confirmation().await {
                            tracing::debug!(%error, "failed to redeliver shared subscription message");
                        }
                        break;
                    }
                    Ok(None) => {
                        self.count_drop(&message.publisher, DropCause::NoMember);
                        break;
                    }
                    Err(NotAdmitted::Wait(cause)) => self.cluster.wait_for(cause).await,
                    Err(NotAdmitted::Refuse(limit)) => {
                        self.count_refusal(&message.publisher, limit);
                        break;
                    }
                }
            }
        }
    }

    /// Routes a message to one member of the shared subscription `share`. Returns `None` if no member is left or the
    /// message has expired.
    fn route_to_group_member(&self, message: &Arc<Message>, share: &str) -> Result<Option<RoutedPublish>, NotAdmitted> {
        if !self.cluster.leases().may_route() {
            return Err(WaitCause::Lease.into());
        }
        if message.is_expired(boottime()) {
            return Ok(None);
        }
        let routes = self.topic_routes(&message.topic);
        let Some(group) = routes.shared_groups.iter().find(|group| group.has_filter(share)) else { return Ok(None) };
        let Some(destination) = self.choose_member(group, message)? else { return Ok(None) };
        let mut destinations = PublishDestinations::default();
        destinations.add(destination, message);
        self.dispatch_again(message, destinations).map(Some)
    }

    fn dispatch_again(
        &self,
        message: &Arc<Message>,
        member: PublishDestinations,
    ) -> Result<RoutedPublish, NotAdmitted> {
        let confirmations =
            self.dispatch(message, MessageOrigin::Redelivery, member, None, &mut SpillAllowance::default());
        Ok(RoutedPublish::new(true, confirmations?))
    }
}
