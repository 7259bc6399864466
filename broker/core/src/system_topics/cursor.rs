//! The `$SYS` subscriptions of one connection or bridge.
//!
//! Messages are pulled only as fast as they are consumed, so none is dropped although they have QoS 0.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytestring::ByteString;
use futures_util::future::OptionFuture;
use rollcall_cluster::Cluster;
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::{QoS, SubscribeOptions};
use rollcall_proto::topic::TopicFilter;
use rollcall_proto::trie::TopicTrie;
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::LifecycleEvent;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;

use crate::system_topics::{StatsMessages, SystemTopics};

/// A subscription whose filter can match `$SYS` topics.
pub struct SystemSubscription {
    /// The whole filter, including a share group.
    pub filter: ByteString,
    /// The filter without its share group.
    pub topic_filter: ByteString,
    pub options: SubscribeOptions,
    pub subscription_id: Option<u32>,
    /// The newest event at the time of the subscription. Only later events match.
    pub since: Seq,
}

impl SystemSubscription {
    fn is_shared(&self) -> bool {
        self.filter.len() != self.topic_filter.len()
    }
}

/// A subscription, and whether it still has to get its initial statistics.
struct SubscriptionState {
    subscription: SystemSubscription,
    /// The round in which the subscription is sent the current statistics, as if they were retained.
    new_in_round: Option<u64>,
}

/// Produces the `$SYS` messages for the subscriptions of one connection or bridge.
pub struct SystemCursor {
    topics: Arc<SystemTopics>,
    cluster: Cluster,
    client_id: ClientIdBuf,
    /// The subscriptions, keyed by the filter without its share group, and then by the whole filter.
    subscriptions: TopicTrie<BTreeMap<ByteString, SubscriptionState>>,
    /// The number of subscriptions that can match statistics.
    stats_filter_count: usize,
    /// The number of subscriptions that can match client events.
    event_filter_count: usize,
    /// Incremented each time statistics are sent.
    round: u64,
    /// Whether a subscription may be due its initial statistics in this round.
    has_new: bool,
    /// The current statistics. Set while a subscription can match them.
    latest_stats: Option<watch::Receiver<StatsMessages>>,
    /// The statistics that were sent last.
    sent_stats: StatsMessages,
    /// The last event handled, and the newest event in the log. Set while a subscription can match client events.
    events: Option<(Seq, watch::Receiver<Seq>)>,
}

impl SystemCursor {
    pub fn new(topics: Arc<SystemTopics>, cluster: Cluster, client_id: ClientIdBuf) -> Self {
        Self {
            topics,
            cluster,
            client_id,
            subscriptions: TopicTrie::new(),
            stats_filter_count: 0,
            event_filter_count: 0,
            round: 0,
            has_new: false,
            latest_stats: None,
            sent_stats: StatsMessages::default(),
            events: None,
        }
    }

    /// Adds a subscription, or replaces the one with the same filter.
    pub fn subscribe(&mut self, mut subscription: SystemSubscription) {
        let same_topics = self.subscriptions.get_or_insert_with(&subscription.topic_filter, BTreeMap::new);
        let previous = same_topics.get(&subscription.filter);
        let mut is_new =
            !subscription.is_shared() && subscription.options.retain_handling.sends_retained(previous.is_some());
        if let Some(previous) = previous {
            subscription.since = previous.subscription.since;
            is_new |= previous.new_in_round == Some(self.round);
        } else {
            self.stats_filter_count += usize::from(self.topics.overlaps_stats(&subscription.topic_filter));
            self.event_filter_count += usize::from(self.topics.overlaps_client_events(&subscription.topic_filter));
        }
        if self.latest_stats.is_none() && self.stats_filter_count > 0 {
            self.sent_stats = self.latest_stats.insert(self.topics.watch()).get();
        }
        if self.events.is_none() && self.event_filter_count > 0 {
            self.events = Some((subscription.since, self.cluster.events().watch()));
        }
        self.has_new |= is_new;
        same_topics.insert(
            subscription.filter.clone(),
            SubscriptionState { subscription, new_in_round: is_new.then_some(self.round) },
        );
    }

    /// Removes a subscription. Returns whether any subscription remains.
    pub fn unsubscribe(&mut self, filter: &str) -> bool {
        if let Ok(TopicFilter { filter: topics, .. }) = TopicFilter::parse(filter)
            && let Some(same_topics) = self.subscriptions.get_mut(topics)
            && same_topics.remove(filter).is_some()
        {
            if same_topics.is_empty() {
                self.subscriptions.remove(topics);
            }
            self.stats_filter_count -= usize::from(self.topics.overlaps_stats(topics));
            self.event_filter_count -= usize::from(self.topics.overlaps_client_events(topics));
            self.latest_stats.take_if(|_| self.stats_filter_count == 0);
            self.events.take_if(|_| self.event_filter_count == 0);
        }
        !self.subscriptions.is_empty()
    }

    /// Waits until there may be messages.
    pub async fn changed(&mut self) {
        let has_new = self.has_new;
        let sent = &self.sent_stats;
        let values = self.latest_stats.as_mut().map(|values| async move {
            values.wait_for(|values| !values.is_empty() && (has_new || !Arc::ptr_eq(values, sent))).await.is_ok()
        });
        let events = self.events.as_mut();
        let events =
            events.map(|(position, last)| async move { last.wait_for(|last| *last > *position).await.is_ok() });
        tokio::select! {
            Some(true) = OptionFuture::from(values) => {}
            Some(true) = OptionFuture::from(events) => {}
            // The node is stopping, which also ends this connection.
            else => std::future::pending().await,
        }
    }

    /// Returns the statistics that are due, and the messages for those of up to `max_events` events that are visible.
    pub fn next_messages(
        &mut self,
        max_events: usize,
        is_visible: impl Fn(&LifecycleEvent) -> bool,
    ) -> io::Result<Vec<Delivery>> {
        let mut deliveries = self.take_due_stats();
        let Some((position, _)) = self.events.as_mut().filter(|(position, last)| last.get() > *position) else {
            return Ok(deliveries);
        };
        let events = self.cluster.events().read(*position, max_events)?;
        *position = events.last().map_or(*position, |recorded| recorded.event.seq());
        for event in events.iter().map(|recorded| &recorded.event).filter(|event| is_visible(event)) {
            if let Some(message) =
                self.topics.client_event_message(event, |topic| self.matching(topic).next().is_some())
            {
                deliveries.extend(self.delivery(&message, |state| state.subscription.since < event.seq()));
            }
        }
        Ok(deliveries)
    }

    /// Returns the statistics for all subscriptions if there are new values, and otherwise for the new subscriptions
    /// only.
    fn take_due_stats(&mut self) -> Vec<Delivery> {
        let values = self.latest_stats.as_ref().map(|values| values.get());
        let Some(values) = values.filter(|values| !values.is_empty()) else { return Vec::new() };
        let are_fresh = !Arc::ptr_eq(&values, &self.sent_stats);
        if !are_fresh && !self.has_new {
            return Vec::new();
        }
        let deliveries =
            values.iter().filter_map(|value| self.delivery(value, |state| are_fresh || self.is_new(state)));
        let deliveries = deliveries.collect();
        self.round += 1;
        self.has_new = false;
        self.sent_stats = values;
        deliveries
    }

    fn is_new(&self, state: &SubscriptionState) -> bool {
        state.new_in_round == Some(self.round)
    }

    fn matching(&self, topic: &str) -> impl Iterator<Item = &SubscriptionState> {
        let mut matching = Vec::new();
        self.subscriptions.for_each_match(topic, |same_topics| matching.extend(same_topics.values()));
        matching.into_iter()
    }

    /// Returns a single delivery for all subscriptions that match the message and pass `is_due`.
    fn delivery(&self, message: &Arc<Message>, is_due: impl Fn(&SubscriptionState) -> bool) -> Option<Delivery> {
        let mut is_wanted = false;
        let mut retain = false;
        let mut ids = Vec::new();
        for state in self.matching(&message.topic).filter(|state| is_due(state)) {
            let subscription = &state.subscription;
            if !subscription.is_shared() || self.is_chosen(&subscription.filter, message) {
                is_wanted = true;
                retain |= message.retain && (self.is_new(state) || subscription.options.retain_as_published);
                ids.extend(subscription.subscription_id);
            }
        }
        let subscription_ids = SubscriptionIds::from(ids.as_slice());
        is_wanted.then(|| Delivery {
            retain,
            subscription_ids,
            ..Delivery::unsolicited(message.clone(), QoS::AtMostOnce)
        })
    }

    /// Returns whether this client is the member of a shared subscription that gets the message. As for a will, every
    /// member computes the same choice without coordination.
    fn is_chosen(&self, share: &str, message: &Message) -> bool {
        let mut is_chosen = false;
        self.cluster.replica().routes().for_each_match(&message.topic, |route| {
            let chosen = route.shared.get(share).and_then(|group| group.member_for_will(message));
            is_chosen |= chosen.is_some_and(|(client_id, _)| **client_id == *self.client_id);
        });
        is_chosen
    }
}
