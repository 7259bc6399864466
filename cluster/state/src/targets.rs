//! Determines the inboxes that a publish is added to.
//!
//! A [`TargetCollector`] visits the routes that match a topic. Its result depends only on the topic, so it can serve
//! many messages.

use std::collections::BTreeMap;

use rollcall_proto::client_id::{ClientId, SharedClientId};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::{Epoch, GroupId};
use rollcall_schema::roster::SubscriptionOptions;
use rollcall_schema::shard::{InboxTarget, ShardTargets};

use crate::delivery_options::{DeliveryOptions, MatchingSubscriptions};
use crate::flat_map::reserve_one;
use crate::routes::FilterRoute;
use crate::sorted_map::SortedMap;

/// A durable session with the merged options of all its matching subscriptions.
#[derive(Debug, Clone)]
struct DurableSubscriber {
    incarnation: Epoch,
    options: DeliveryOptions,
}

/// Collects the durable subscribers of one topic from all routes that match it.
#[derive(Debug, Default)]
pub struct TargetCollector(BTreeMap<SharedClientId, (Epoch, MatchingSubscriptions)>);

/// The durable subscribers of one topic. A clone shares most of its memory with the original, also after a few changes.
#[derive(Debug, Clone, Default)]
pub struct DurableTargets {
    by_shard: SubscribersByShard,
    /// The sinks among them that queue some QoS 0 messages.
    qos0_queues_by_shard: SubscribersByShard,
    /// The sessions that subscribe only at QoS 0, which bypasses inboxes.
    qos0_sessions: SortedMap<SharedClientId, ()>,
}

/// The shards that have subscribers, in the order of their ids.
#[derive(Debug, Clone, Default)]
struct SubscribersByShard(Vec<(GroupId, SortedMap<SharedClientId, DurableSubscriber>)>);

impl SubscribersByShard {
    fn insert(&mut self, shard: GroupId, client_id: SharedClientId, subscriber: DurableSubscriber) {
        let index = self.0.partition_point(|(known, _)| *known < shard);
        if self.0.get(index).is_none_or(|(known, _)| *known != shard) {
            reserve_one(&mut self.0);
            self.0.insert(index, (shard, SortedMap::default()));
        }
        self.0[index].1.insert(client_id, subscriber);
    }

    /// Searches all shards, because a split may have moved the client's inbox since it was inserted.
    fn remove(&mut self, client_id: &SharedClientId) {
        self.0.retain_mut(|(_, subscribers)| {
            subscribers.remove(client_id);
            !subscribers.is_empty()
        });
    }
}

impl TargetCollector {
    /// Adds the durable subscribers of one matching route.
    pub fn add(&mut self, route: &FilterRoute) {
        for (client_id, (incarnation, options)) in route.durable.iter() {
            self.add_subscription(client_id.clone(), *incarnation, options);
        }
    }

    pub fn add_subscription(&mut self, client_id: SharedClientId, incarnation: Epoch, options: &SubscriptionOptions) {
        let (_, matching) = self.0.entry(client_id).or_insert_with(|| (incarnation, MatchingSubscriptions::default()));
        matching.add(options);
    }

    /// Merges each session's subscriptions, and groups the sessions by shard.
    pub fn finish(self, shard_of: impl Fn(&str) -> GroupId) -> DurableTargets {
        let mut targets = DurableTargets::default();
        self.finish_into(&mut targets, shard_of);
        targets
    }

    /// Like [`Self::finish`], but adds the sessions to `targets`, which must not have them.
    pub fn finish_into(self, targets: &mut DurableTargets, shard_of: impl Fn(&str) -> GroupId) {
        for (client_id, (incarnation, matching)) in self.0 {
            let options = matching.finish();
            if options.for_others.qos > QoS::AtMostOnce {
                let subscriber = DurableSubscriber { incarnation, options };
                let shard = shard_of(&client_id);
                if subscriber.options.for_others.may_queue_at_qos0() {
                    targets.qos0_queues_by_shard.insert(shard, client_id.clone(), subscriber.clone());
                }
                targets.by_shard.insert(shard, client_id, subscriber);
            } else {
                targets.qos0_sessions.insert(client_id, ());
            }
        }
    }
}

/// Adds a target to the entry of its shard in `all`, creating that entry if necessary.
pub fn add_target(all: &mut Vec<ShardTargets>, shard: GroupId, target: InboxTarget) {
    match all.iter_mut().find(|known| known.shard == shard.0) {
        Some(known) => known.targets.push(target),
        None => all.push(ShardTargets { shard: shard.0, targets: vec![target] }),
    }
}

impl DurableTargets {
    pub fn session_count(&self) -> usize {
        self.qos0_sessions.len() + self.by_shard.0.iter().map(|(_, subscribers)| subscribers.len()).sum::<usize>()
    }

    pub fn remove(&mut self, client_id: &SharedClientId) {
        self.by_shard.remove(client_id);
        self.qos0_queues_by_shard.remove(client_id);
        self.qos0_sessions.remove(client_id);
    }

    /// Returns whether a session is one of [`Self::qos0_sessions`].
    pub fn is_qos0_session(&self, client_id: &SharedClientId) -> bool {
        self.qos0_sessions.contains_key(client_id)
    }

    /// Returns the client ids of the sessions that get no message through their inboxes.
    pub fn qos0_sessions(&self) -> impl Iterator<Item = &ClientId> {
        self.qos0_sessions.iter().map(|(client_id, ())| &**client_id)
    }

    /// Returns the inboxes that this message is added to, by shard. At QoS 0, those can only belong to sinks.
    pub fn for_message(&self, message: &Message) -> Vec<ShardTargets> {
        let SubscribersByShard(by_shard) =
            if message.qos == QoS::AtMostOnce { &self.qos0_queues_by_shard } else { &self.by_shard };
        if by_shard.is_empty() {
            return Vec::new();
        }
        let in_shard = |(shard, subscribers): &(GroupId, SortedMap<SharedClientId, DurableSubscriber>)| {
            let targets: Vec<InboxTarget> =
                subscribers.iter().filter_map(|(id, subscriber)| subscriber.to_target(id, message)).collect();
            (!targets.is_empty()).then_some(ShardTargets { shard: shard.0, targets })
        };
        by_shard.iter().filter_map(in_shard).collect()
    }
}

impl DurableSubscriber {
    /// Returns the inbox target for a message. `None` if No Local excludes it, or the delivery QoS is 0.
    fn to_target(&self, client_id: &ClientId, message: &Message) -> Option<InboxTarget> {
        let merged = self.options.for_message(|| *client_id == *message.publisher)?;
        let min_qos = if merged.queues_at_qos0(message) { QoS::AtLeastOnce } else { QoS::AtMostOnce };
        let qos = merged.qos.min(message.qos.max(min_qos));
        (qos > QoS::AtMostOnce).then(|| InboxTarget {
            client_id: client_id.into(),
            incarnation: self.incarnation.0,
            qos: qos as u32,
            retain: message.retain && merged.retain_as_published,
            subscription_ids: merged.subscription_ids.as_slice().to_vec(),
            ..InboxTarget::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rollcall_proto::client_id::ClientIdBuf;
    use rollcall_proto::topic::TopicNameBuf;
    use rollcall_schema::roster::SubscriptionOptions;

    use super::*;

    fn message_from_publisher(qos: QoS, publisher: &'static str) -> Message {
        Message {
            topic: TopicNameBuf::from_validated("t"),
            payload: Bytes::new(),
            qos,
            retain: true,
            properties: None,
            publisher: ClientIdBuf::from_validated(publisher),
            expires_at: None,
            retained_index: 0,
            recipient: None,
            username: "".into(),
        }
    }

    fn route_with_durable_subscribers(entries: &[(&str, SubscriptionOptions)]) -> FilterRoute {
        let mut durable = SortedMap::default();
        for (id, options) in entries {
            durable.insert(SharedClientId::from_validated(*id), (Epoch(7), *options));
        }
        FilterRoute { durable, ..FilterRoute::default() }
    }

    fn subscription_options(qos: u32, no_local: bool, subscription_id: u32) -> SubscriptionOptions {
        SubscriptionOptions { qos, no_local, subscription_id, ..SubscriptionOptions::default() }
    }

    fn summarize_targets(targets: &[ShardTargets]) -> Vec<(u32, &str, u32)> {
        targets
            .iter()
            .flat_map(|shard| shard.targets.iter().map(|t| (shard.shard, t.client_id.as_str(), t.qos)))
            .collect()
    }

    fn shard_of(client_id: &str) -> GroupId {
        GroupId(client_id.len() as u32)
    }

    #[test]
    fn overlapping_subscriptions_are_one_target_with_the_highest_qos_and_all_ids() {
        let mut collector = TargetCollector::default();
        collector.add(&route_with_durable_subscribers(&[("a", subscription_options(1, false, 3))]));
        collector.add(&route_with_durable_subscribers(&[
            ("a", subscription_options(2, true, 9)),
            ("bb", subscription_options(1, false, 0)),
        ]));
        let targets = collector.finish(shard_of).for_message(&message_from_publisher(QoS::ExactlyOnce, "p"));
        assert_eq!(summarize_targets(&targets), [(1, "a", 2), (2, "bb", 1)]);
        assert_eq!(targets[0].targets[0].subscription_ids, [3, 9]);
        assert!(!targets[0].targets[0].retain, "no subscription has Retain As Published");
    }

    #[test]
    fn qos_0_publish_or_subscription_skips_inbox() {
        let mut collector = TargetCollector::default();
        collector.add(&route_with_durable_subscribers(&[
            ("a", subscription_options(0, false, 0)),
            ("bb", subscription_options(1, false, 0)),
        ]));
        let targets = collector.finish(shard_of);
        assert_eq!(
            summarize_targets(&targets.for_message(&message_from_publisher(QoS::AtLeastOnce, "p"))),
            [(2, "bb", 1)]
        );
        assert_eq!(targets.for_message(&message_from_publisher(QoS::AtMostOnce, "p")), []);
    }

    #[test]
    fn session_is_replaced_in_a_clone_even_if_its_shard_has_changed() {
        let collect = |entries| {
            let mut collector = TargetCollector::default();
            collector.add(&route_with_durable_subscribers(entries));
            collector
        };
        let both = [("a", subscription_options(1, false, 0)), ("bb", subscription_options(1, false, 0))];
        let original = collect(&both).finish(shard_of);
        let mut changed = original.clone();
        changed.remove(&SharedClientId::from_validated("a"));
        let upgraded = [("a", subscription_options(2, false, 0))];
        collect(&upgraded).finish_into(&mut changed, |_| GroupId(3));
        let message = message_from_publisher(QoS::ExactlyOnce, "p");
        assert_eq!(summarize_targets(&changed.for_message(&message)), [(2, "bb", 1), (3, "a", 2)]);
        assert_eq!(summarize_targets(&original.for_message(&message)), [(1, "a", 1), (2, "bb", 1)]);
    }

    #[test]
    fn no_local_excludes_publisher() {
        let mut collector = TargetCollector::default();
        collector.add(&route_with_durable_subscribers(&[
            ("a", subscription_options(1, true, 0)),
            ("bb", subscription_options(1, true, 0)),
        ]));
        let targets = collector.finish(shard_of);
        assert_eq!(
            summarize_targets(&targets.for_message(&message_from_publisher(QoS::AtLeastOnce, "a"))),
            [(2, "bb", 1)]
        );
    }

    #[test]
    fn own_message_uses_only_subscriptions_without_no_local() {
        let mut collector = TargetCollector::default();
        collector.add(&route_with_durable_subscribers(&[
            ("a", subscription_options(2, true, 3)),
            ("bb", subscription_options(1, true, 3)),
        ]));
        collector.add(&route_with_durable_subscribers(&[
            ("a", subscription_options(1, false, 9)),
            ("bb", subscription_options(0, false, 9)),
        ]));
        let targets = collector.finish(shard_of);
        let own = targets.for_message(&message_from_publisher(QoS::ExactlyOnce, "a"));
        assert_eq!(
            (summarize_targets(&own), &*own[0].targets[0].subscription_ids),
            (vec![(1, "a", 1), (2, "bb", 1)], &[9][..])
        );
        assert_eq!(
            summarize_targets(&targets.for_message(&message_from_publisher(QoS::ExactlyOnce, "bb"))),
            [(1, "a", 2)],
            "QoS 0 bypasses the inbox"
        );
    }
}
