//! The subscriptions of a connection or a bridge below `$SYS`. Their messages are fetched as fast as they are consumed, so none
//! is dropped, although they have QoS 0.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytestring::ByteString;
use futures_util::future::OptionFuture;
use rollcall_cluster::Cluster;
use rollcall_proto::ids::Seq;
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::{QoS, SubscribeOptions};
use rollcall_proto::topic::Filter;
use rollcall_proto::trie::Trie;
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
    /// The round in which it gets the current values, as if they were retained.
    new_in_round: Option<u64>,
}

pub struct SystemCursor {
    topics: Arc<SystemTopics>,
    cluster: Cluster,
    client_id: ByteString,
    /// By the filter without its share group, and then by the whole filter.
    followed: Trie<BTreeMap<ByteString, Followed>>,
    /// How many subscriptions are to counters.
    value_filters: usize,
    /// How many are to messages about clients.
    event_filters: usize,
    /// Counts how often values were sent.
    round: u64,
    /// A subscription may be new in this round.
    has_new: bool,
    /// While a subscription is to counters.
    values: Option<watch::Receiver<Values>>,
    /// The values that were sent last.
    sent: Values,
    /// While a subscription is to messages about clients: the last event that was handled, and the last one there is.
    events: Option<(Seq, watch::Receiver<Seq>)>,
}

impl SystemCursor {
    pub fn new(topics: Arc<SystemTopics>, cluster: Cluster, client_id: ByteString) -> Self {
        Self {
            topics,
            cluster,
            client_id,
            followed: Trie::new(),
            value_filters: 0,
            event_filters: 0,
            round: 0,
            has_new: false,
            values: None,
            sent: Values::default(),
            events: None,
        }
    }

    pub fn follow(&mut self, mut subscription: Subscription) {
        let same_topics = self.followed.get_or_insert_with(&subscription.topics, BTreeMap::new);
        let before = same_topics.get(&subscription.filter);
        let mut is_new = !subscription.is_shared() && subscription.options.retain_handling.wants(before.is_some());
        if let Some(before) = before {
            subscription.since = before.subscription.since;
            is_new |= before.new_in_round == Some(self.round);
        } else {
            self.value_filters += usize::from(self.topics.has_values_for(&subscription.topics));
            self.event_filters += usize::from(self.topics.has_events_for(&subscription.topics));
        }
        if self.values.is_none() && self.value_filters > 0 {
            self.sent = self.values.insert(self.topics.watch()).borrow().clone();
        }
        if self.events.is_none() && self.event_filters > 0 {
            self.events = Some((subscription.since, self.cluster.events().watch()));
        }
        self.has_new |= is_new;
        same_topics
            .insert(subscription.filter.clone(), Followed { subscription, new_in_round: is_new.then_some(self.round) });
    }

    /// Returns whether any subscription is left.
    pub fn unfollow(&mut self, filter: &str) -> bool {
        if let Ok(Filter { filter: topics, .. }) = Filter::parse(filter)
            && let Some(same_topics) = self.followed.get_mut(topics)
            && same_topics.remove(filter).is_some()
        {
            if same_topics.is_empty() {
                self.followed.remove(topics);
            }
            self.value_filters -= usize::from(self.topics.has_values_for(topics));
            self.event_filters -= usize::from(self.topics.has_events_for(topics));
            self.values.take_if(|_| self.value_filters == 0);
            self.events.take_if(|_| self.event_filters == 0);
        }
        !self.followed.is_empty()
    }

    /// Waits until there may be messages.
    pub async fn changed(&mut self) {
        let has_new = self.has_new;
        let sent = &self.sent;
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
        if !are_fresh && !self.has_new {
            return Vec::new();
        }
        let due = values.iter().filter_map(|value| self.delivery(value, |followed| are_fresh || self.is_new(followed)));
        let due = due.collect();
        self.round += 1;
        self.has_new = false;
        self.sent = values;
        due
    }

    fn is_new(&self, followed: &Followed) -> bool {
        followed.new_in_round == Some(self.round)
    }

    fn matching(&self, topic: &str) -> impl Iterator<Item = &Followed> {
        let mut matching = Vec::new();
        self.followed.for_each_match(topic, |same_topics| matching.extend(same_topics.values()));
        matching.into_iter()
    }

    /// One delivery for all matching subscriptions to which the message is due.
    fn delivery(&self, message: &Arc<Message>, is_due: impl Fn(&Followed) -> bool) -> Option<Delivery> {
        let mut is_wanted = false;
        let mut retain = false;
        let mut ids = Vec::new();
        for followed in self.matching(&message.topic).filter(|followed| is_due(followed)) {
            let subscription = &followed.subscription;
            if !subscription.is_shared() || self.is_chosen(&subscription.filter, message) {
                is_wanted = true;
                retain |= message.retain && (self.is_new(followed) || subscription.options.retain_as_published);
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
