//! Joining the queues of shared subscriptions, and the delivery of their messages to the client.
//!
//! A QoS 1 message stays in its queue until the client acknowledges it. A QoS 2 message leaves the queue before it is
//! sent, because no other member may get it afterwards [MQTT-4.8.2-4], [MQTT-4.8.2-5].

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use rollcall_cluster::{ClusterError, GroupMemberOptions, Settlement};
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::schema::roster::SubscriptionOptions;
use rollcall_proto::schema::shard::{InboxTarget, ShardTargets};
use rollcall_proto::session::{DeliveryOutcome, DropReason};
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::SHARE_PREFIX;
use rollcall_state::shared_group::GroupQueue;
use rollcall_util::clock::boottime;

use super::Connection;
use super::groups::TakenMessage;
use super::requests::ConnectionResponse;

/// What has become of a QoS 2 message that was to be removed from its queue.
pub(super) enum TakeOutcome {
    /// It is on its way to the session's inbox.
    Moved,
    /// It belongs to this clean session now.
    Taken(Box<TakenMessage>),
    /// It had already left the queue.
    NotQueued,
}

impl Connection {
    /// Joins and leaves queues, to match the session's subscriptions in the roster.
    pub(super) fn sync_group_memberships(&mut self) {
        if !self.session.is_online() {
            return;
        }
        let mut queues = self.subscribed_queues();
        if queues.is_empty() && self.groups.is_none() {
            return;
        }
        let groups = self.groups.get_or_insert_default();
        groups.retain(|membership| {
            let inbox_id = &membership.member.queue().inbox_id;
            // The dispatcher knows a member's QoS, so a change of it needs a new membership.
            let is_same = queues.get(inbox_id).is_some_and(|(_, options)| options.qos == membership.options.qos);
            if is_same && let Some((_, options)) = queues.remove(inbox_id) {
                membership.options = options;
            }
            is_same
        });
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let session =
            self.inbox.as_ref().map(|inbox| hasher.hash_one((self.session.client_id(), inbox.incarnation().0)));
        for (queue, options) in queues.into_values() {
            let member_options = GroupMemberOptions {
                session,
                is_exactly_once: options.qos == QoS::ExactlyOnce as u32,
                window: self.session.window_size(),
                waker: self.mailbox.clone().into(),
            };
            groups.add(self.listener.cluster.join_group(&queue, member_options), options);
        }
    }

    /// Returns whether a filter is a shared subscription that has a queue.
    pub(super) fn has_group_queue(&self, filter: &str) -> bool {
        filter.starts_with(SHARE_PREFIX)
            && self.listener.cluster.roster().shared_group(filter).is_some_and(|group| group.queue().is_some())
    }

    /// Returns the queues of the session's shared subscriptions with their options, by inbox id.
    fn subscribed_queues(&self) -> BTreeMap<Arc<str>, (Arc<GroupQueue>, SubscriptionOptions)> {
        let roster = self.listener.cluster.roster();
        let session = roster.session(self.session.client_id()).filter(|session| session.epoch == self.epoch);
        let subscriptions = session.into_iter().flat_map(|session| session.subscriptions.iter());
        let shared = subscriptions.filter(|(filter, _)| filter.starts_with(SHARE_PREFIX));
        let queues = shared.filter_map(|(filter, options)| Some((roster.shared_group(filter)?.queue()?, options)));
        queues.map(|(queue, options)| (queue.inbox_id.clone(), (queue.clone(), *options))).collect()
    }

    /// Returns whether [`Self::send_group_messages`] would send any.
    pub(super) fn may_send_group_messages(&self) -> bool {
        self.groups
            .as_ref()
            .is_some_and(|groups| self.is_caught_up() && groups.can_send(self.session.available_window()))
    }

    /// Sends messages from the queues, as far as the client has capacity.
    pub(super) fn send_group_messages(&mut self) {
        let Some(groups) = &mut self.groups else { return };
        groups.set_window(self.session.window_size());
        groups.expire_moves();
        if self.session.queued() > 0 || self.authorization.has_pending_deliveries() {
            return;
        }
        let now = boottime();
        while self.session.available_window() > 0
            && let Some((id, mut taken)) = self.groups.as_mut().and_then(|groups| groups.taken.pop_front())
            && let Some(delivery) = taken.delivery.take()
        {
            self.send_in_window(id, delivery, now);
        }
        let Some(groups) = &mut self.groups else { return };
        let capacity = groups.capacity(self.session.available_window());
        if capacity > 0 {
            for (id, delivery) in groups.next_messages(capacity) {
                self.deliver_with_packet_id(id, delivery, now);
            }
        }
    }

    /// Sends an authorized message from a queue.
    pub(super) fn send_group_message(&mut self, id: PacketId, delivery: Delivery, now: BootTime) {
        if !self.session.is_online() {
            return self.settle_group_message(id, Settlement::Returned);
        }
        if !self.session.accepts_size_of(&delivery, now) {
            return self.settle_group_message(id, Settlement::Refused);
        }
        match delivery.qos {
            QoS::AtMostOnce => match self.session.deliver(delivery, now) {
                DeliveryOutcome::Sent | DeliveryOutcome::Queued => self.settle_group_message(id, Settlement::Completed),
                DeliveryOutcome::Dropped(reason) => self.on_group_message_dropped(id, reason),
            },
            QoS::AtLeastOnce => self.send_in_window(id, delivery, now),
            QoS::ExactlyOnce if delivery.message.is_expired(now) => {
                self.on_group_message_dropped(id, DropReason::Expired)
            }
            QoS::ExactlyOnce => self.take_from_queue(id, delivery, now),
        }
    }

    fn send_in_window(&mut self, id: PacketId, delivery: Delivery, now: BootTime) {
        if let DeliveryOutcome::Dropped(reason) = self.session.deliver_with_id(delivery, id, now) {
            self.on_group_message_dropped(id, reason);
        }
    }

    fn on_group_message_dropped(&mut self, id: PacketId, reason: DropReason) {
        let settlement = match reason {
            DropReason::Expired => {
                self.count_session_drop(reason);
                Settlement::Completed
            }
            DropReason::TooLarge => Settlement::Refused,
            DropReason::Congested | DropReason::QueueFull | DropReason::Offline => Settlement::Returned,
        };
        self.settle_group_message(id, settlement);
    }

    pub(super) fn settle_group_message(&mut self, id: PacketId, settlement: Settlement) {
        if let Some(groups) = &mut self.groups {
            groups.settle(id, settlement);
        }
    }

    /// Starts to remove a QoS 2 message from its queue. A persistent session then gets it through its inbox.
    fn take_from_queue(&mut self, id: PacketId, delivery: Delivery, now: BootTime) {
        let Some(groups) = &mut self.groups else { return };
        let Some((queue, position)) = groups.origin_of(id) else { return };
        let cluster = &self.listener.cluster;
        if let Some(inbox) = &self.inbox {
            let target = InboxTarget::for_delivery(self.session.client_id(), inbox.incarnation(), &delivery);
            let member = ShardTargets { shard: inbox.shard().0, targets: vec![target] };
            let taking = cluster.take_from_group(&queue, position, Some(member));
            groups.begin_move(id, delivery.message, now);
            return self.requests.push(async move {
                let outcome = |is_taken| if is_taken { TakeOutcome::Moved } else { TakeOutcome::NotQueued };
                ConnectionResponse::GroupMessageTaken(id, taking.await.map(outcome))
            });
        }
        groups.taking_count += 1;
        let taking = cluster.take_from_group(&queue, position, None);
        let router = self.listener.router.clone();
        let delivery = Some(Delivery { share: Some(queue.subscription.clone()), ..delivery });
        // The task outlives the connection. Its result is then dropped, which returns the message to the group.
        let task = tokio::spawn(async move {
            let is_taken = taking.await?;
            Ok(if is_taken {
                TakeOutcome::Taken(Box::new(TakenMessage { router, delivery }))
            } else {
                TakeOutcome::NotQueued
            })
        });
        self.requests.push(async move {
            ConnectionResponse::GroupMessageTaken(id, task.await.unwrap_or(Err(ClusterError::NodeNotUp)))
        });
    }

    pub(super) fn on_group_message_taken(&mut self, id: PacketId, outcome: Result<TakeOutcome, ClusterError>) {
        let Some(groups) = &mut self.groups else { return };
        groups.taking_count -= usize::from(self.inbox.is_none());
        match outcome {
            Ok(TakeOutcome::Moved) => {}
            Ok(TakeOutcome::Taken(taken)) => groups.taken.push_back((id, *taken)),
            Ok(TakeOutcome::NotQueued) => groups.settle(id, Settlement::Completed),
            Err(error) => {
                tracing::debug!(%error, "failed to take a message from its group's queue");
                self.session.disconnect(DisconnectReason::ServerInternalError, None);
            }
        }
    }
}
