//! Messages that one member of a shared subscription does not get go to another.

use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::QoS;
use rollcall_util::clock::boottime;
use tokio::time::timeout;

use super::destinations::PublishDestinations;
use super::{Backpressure, RoutedPublish, Router};

/// How long a message may wait until this node can give it to another member.
const REDELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

impl Router {
    /// The connection that these messages were for has ended. Those of a shared subscription go to another member;
    /// others, and those of QoS 0, are lost.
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
                tracing::debug!(count, "messages of members that had left found no other in time");
            }
        });
    }

    /// A member of a shared subscription has no room for the message: gives it to another one that keeps up.
    ///
    /// # Errors
    /// The message itself if there is no such member.
    pub fn try_redeliver(&self, delivery: Delivery) -> Result<(), Delivery> {
        let Some((cluster, share)) = self.cluster.get().zip(delivery.share.as_ref()) else { return Err(delivery) };
        let routes = self.topic_routes(cluster, &delivery.message.topic);
        let group = routes.shared_groups.iter().find(|group| group.has_filter(share));
        let Some(destination) = group.and_then(|group| group.choose_idle(&delivery.message, cluster)) else {
            return Err(delivery);
        };
        let mut destinations = PublishDestinations::default();
        destinations.add(destination, &delivery.message);
        if self.dispatch(cluster, &delivery.message, destinations, None).is_err() {
            return Err(delivery);
        }
        self.meters.passed_on.increment(1);
        Ok(())
    }

    /// Keeps the order of the messages.
    async fn redeliver_in_order(&self, shared_messages: Vec<(Arc<Message>, Arc<str>)>) {
        for (message, share) in shared_messages {
            loop {
                match self.route_to_group_member(&message, &share) {
                    Ok(Some(mut routed)) => {
                        self.meters.passed_on.increment(1);
                        if let Err(error) = routed.wait_for_confirmation().await {
                            tracing::debug!(%error, "a message was not taken for another member");
                        }
                        break;
                    }
                    Ok(None) => {
                        self.meters.dropped.no_member.increment(1);
                        break;
                    }
                    Err(backpressure) => backpressure.wait_until_cleared().await,
                }
            }
        }
    }

    /// `None` when nobody is left, or the message has expired.
    fn route_to_group_member(&self, message: &Arc<Message>, share: &str) -> Result<Option<RoutedPublish>, Backpressure> {
        let Some(cluster) = self.cluster.get() else { return Ok(None) };
        if !cluster.leases().may_route() {
            return Err(Backpressure::Lease(cluster.clone()));
        }
        if message.is_expired(boottime()) {
            return Ok(None);
        }
        let routes = self.topic_routes(cluster, &message.topic);
        let Some(group) = routes.shared_groups.iter().find(|group| group.has_filter(share)) else { return Ok(None) };
        let Some(destination) = self.choose_member(cluster, group, message)? else { return Ok(None) };
        let mut destinations = PublishDestinations::default();
        destinations.add(destination, message);
        Ok(Some(RoutedPublish::new(true, self.dispatch(cluster, message, destinations, None)?)))
    }
}
