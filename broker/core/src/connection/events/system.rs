//! A connection's subscriptions below `$SYS`. It fetches their messages as fast as its client takes them, so none is dropped,
//! although they have QoS 0.

use std::io;
use std::sync::Arc;

use bytestring::ByteString;
use futures_util::future::OptionFuture;
use rollcall_cluster::Cluster;
use rollcall_proto::ids::Seq;
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::{QoS, SubscribeOptions};
use rollcall_proto::topic;
use tokio::sync::watch;

use crate::system_topics::{SystemTopics, Values};

pub struct Subscription {
    pub filter: ByteString,
    /// The filter without its share group.
    pub topics: ByteString,
    pub options: SubscribeOptions,
    pub id: Option<u32>,
    /// The last event when it was made.
    pub since: Seq,
}

impl Subscription {
    fn is_shared(&self) -> bool {
        self.filter.len() != self.topics.len()
    }
}

struct Followed {
    subscription: Subscription,
    /// It has yet to get the current values, as if they were retained.
    is_new: bool,
}

pub struct SystemCursor {
    topics: Arc<SystemTopics>,
    cluster: Cluster,
    client_id: ByteString,
    followed: Vec<Followed>,
    /// While a subscription is to counters.
    values: Option<watch::Receiver<Values>>,
    /// The values that were sent last.
    sent: Values,
    /// While a subscription is to messages about clients: the last event that was handled, and the last one there is.
    events: Option<(Seq, watch::Receiver<Seq>)>,
}

impl SystemCursor {
    pub fn new(topics: Arc<SystemTopics>, cluster: Cluster, client_id: ByteString) -> Self {
        Self { topics, cluster, client_id, followed: Vec::new(), values: None, sent: Values::default(), events: None }
    }

    pub fn follow(&mut self, mut subscription: Subscription) {
        let known = self.followed.iter().position(|followed| followed.subscription.filter == subscription.filter);
        let mut is_new = !subscription.is_shared() && subscription.options.retain_handling.wants(known.is_some());
        if let Some(before) = known.map(|at| self.followed.swap_remove(at)) {
            subscription.since = before.subscription.since;
            is_new |= before.is_new;
        }
        if self.values.is_none() && self.topics.has_values_for(&subscription.topics) {
            self.sent = self.values.insert(self.topics.watch()).borrow().clone();
        }
        if self.events.is_none() && self.topics.has_events_for(&subscription.topics) {
            self.events = Some((subscription.since, self.cluster.events().watch()));
        }
        self.followed.push(Followed { subscription, is_new });
    }

    /// Returns whether any subscription is left.
    pub fn unfollow(&mut self, filter: &str) -> bool {
        self.followed.retain(|followed| followed.subscription.filter != filter);
        let left = || self.followed.iter().map(|followed| &followed.subscription.topics);
        self.values.take_if(|_| !left().any(|filter| self.topics.has_values_for(filter)));
        self.events.take_if(|_| !left().any(|filter| self.topics.has_events_for(filter)));
        !self.followed.is_empty()
    }

    /// Waits until there may be messages.
    pub async fn changed(&mut self) {
        let (has_new, sent) = (self.followed.iter().any(|followed| followed.is_new), &self.sent);
        let values = self.values.as_mut().map(|values| async move {
            values.wait_for(|values| !values.is_empty() && (has_new || !Arc::ptr_eq(values, sent))).await.is_ok()
        });
        let events = self.events.as_mut();
        let events =
            events.map(|(position, last)| async move { last.wait_for(|last| *last > *position).await.is_ok() });
        tokio::select! {
            Some(true) = OptionFuture::from(values) => {}
            Some(true) = OptionFuture::from(events) => {}
            // The node is stopping, and with it this connection.
            else => std::future::pending().await,
        }
    }

    /// The values that are due, and the messages about at most so many events.
    pub fn next_messages(&mut self, most_events: usize) -> io::Result<Vec<Delivery>> {
        let mut due = self.next_values();
        let Some((position, _)) = self.events.as_mut().filter(|(position, last)| *last.borrow() > *position) else {
            return Ok(due);
        };
        let events = self.cluster.events().read(*position, most_events)?;
        *position = events.last().map_or(*position, |recorded| recorded.event.seq());
        for event in events.iter().map(|recorded| &recorded.event) {
            if let Some(message) = self.topics.announce(event, |topic| self.matching(topic).next().is_some()) {
                due.extend(self.delivery(&message, |followed| followed.subscription.since < event.seq()));
            }
        }
        Ok(due)
    }

    fn next_values(&mut self) -> Vec<Delivery> {
        let values = self.values.as_ref().map(|values| values.borrow().clone());
        let Some(values) = values.filter(|values| !values.is_empty()) else { return Vec::new() };
        let are_fresh = !Arc::ptr_eq(&values, &self.sent);
        if !are_fresh && !self.followed.iter().any(|followed| followed.is_new) {
            return Vec::new();
        }
        let due = values.iter().filter_map(|value| self.delivery(value, |followed| are_fresh || followed.is_new));
        let due = due.collect();
        self.followed.iter_mut().for_each(|followed| followed.is_new = false);
        self.sent = values;
        due
    }

    fn matching(&self, topic: &str) -> impl Iterator<Item = &Followed> {
        self.followed.iter().filter(move |followed| topic::matches(&followed.subscription.topics, topic))
    }

    /// One delivery for all matching subscriptions to which the message is due.
    fn delivery(&self, message: &Arc<Message>, is_due: impl Fn(&Followed) -> bool) -> Option<Delivery> {
        let (mut is_wanted, mut retain, mut ids) = (false, false, Vec::new());
        for Followed { subscription, is_new } in self.matching(&message.topic).filter(|followed| is_due(followed)) {
            if !subscription.is_shared() || self.is_chosen(&subscription.filter, message) {
                is_wanted = true;
                retain |= message.retain && (*is_new || subscription.options.retain_as_published);
                ids.extend(subscription.id);
            }
        }
        let subscription_ids = SubscriptionIds::from(ids.as_slice());
        is_wanted.then(|| Delivery { retain, subscription_ids, ..Delivery::unasked(message.clone(), QoS::AtMostOnce) })
    }

    /// As with a will, all members of a shared subscription choose the same one without asking each other.
    fn is_chosen(&self, share: &str, message: &Message) -> bool {
        let mut is_chosen = false;
        self.cluster.replica().routes().for_each_match(&message.topic, |route| {
            let chosen = route.shared.get(share).and_then(|group| group.of_will(message));
            is_chosen |= chosen.is_some_and(|(client_id, _)| **client_id == *self.client_id);
        });
        is_chosen
    }
}
