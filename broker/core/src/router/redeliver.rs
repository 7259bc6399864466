//! Messages that one member of a shared subscription does not get go to another.

use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::QoS;
use rollcall_util::clock::boottime;
use tokio::time::timeout;

use super::destinations::Destinations;
use super::{Hold, Routed, Router};

/// How long a message may wait until this node can give it to another member.
const PASS_ON: Duration = Duration::from_secs(30);

impl Router {
    /// The connection that these messages were for has ended. Those of a shared subscription go to another member;
    /// others, and those of QoS 0, are lost.
    pub fn pass_on(&self, undelivered: Vec<Delivery>) {
        let left: Vec<_> = undelivered
            .into_iter()
            .filter(|delivery| delivery.qos > QoS::AtMostOnce)
            .filter_map(|delivery| Some((delivery.message, delivery.share?)))
            .collect();
        let Some(router) = self.me.upgrade().filter(|_| !left.is_empty()) else { return };
        tokio::spawn(async move {
            let count = left.len();
            if timeout(PASS_ON, router.give_to_others(left)).await.is_err() {
                tracing::debug!(count, "messages of members that had left found no other in time");
            }
        });
    }

    /// A member of a shared subscription has no room for the message: gives it to another one that keeps up.
    ///
    /// # Errors
    /// The message itself if there is no such member.
    pub fn try_pass_on(&self, delivery: Delivery) -> Result<(), Delivery> {
        let Some((cluster, share)) = self.cluster.get().zip(delivery.share.as_ref()) else { return Err(delivery) };
        let matched = self.matched(cluster, &delivery.message.topic);
        let group = matched.groups.iter().find(|group| group.is(share));
        let Some(destination) = group.and_then(|group| group.choose_free(&delivery.message, cluster)) else {
            return Err(delivery);
        };
        let mut destinations = Destinations::default();
        destinations.add(destination, &delivery.message);
        if self.send(cluster, &delivery.message, destinations, None).is_err() {
            return Err(delivery);
        }
        self.meters.passed_on.increment(1);
        Ok(())
    }

    /// Keeps the order of the messages.
    async fn give_to_others(&self, left: Vec<(Arc<Message>, Arc<str>)>) {
        for (message, share) in left {
            loop {
                match self.give_to_another(&message, &share) {
                    Ok(Some(mut routed)) => {
                        self.meters.passed_on.increment(1);
                        if let Err(error) = routed.received().await {
                            tracing::debug!(%error, "a message was not taken for another member");
                        }
                        break;
                    }
                    Ok(None) => {
                        self.meters.dropped.no_member.increment(1);
                        break;
                    }
                    Err(hold) => hold.over().await,
                }
            }
        }
    }

    /// `None` when nobody is left, or the message has expired.
    fn give_to_another(&self, message: &Arc<Message>, share: &str) -> Result<Option<Routed>, Hold> {
        let Some(cluster) = self.cluster.get() else { return Ok(None) };
        if !cluster.leases().may_route() {
            return Err(Hold::Lease(cluster.clone()));
        }
        if message.is_expired(boottime()) {
            return Ok(None);
        }
        let matched = self.matched(cluster, &message.topic);
        let Some(group) = matched.groups.iter().find(|group| group.is(share)) else { return Ok(None) };
        let Some(destination) = self.choose_member(cluster, group, message)? else { return Ok(None) };
        let mut destinations = Destinations::default();
        destinations.add(destination, message);
        Ok(Some(Routed::new(true, self.send(cluster, message, destinations, None)?)))
    }
}
