//! Joining the queues of shared subscriptions, and the delivery of their messages to the client.
//!
//! A message stays in its queue until the client acknowledges it. `group_exactly_once` has the exception.

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_cluster::{Settlement, SharedGroupMemberOptions};
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{PacketId, QoS, Version};
use rollcall_proto::session::{DeliveryOutcome, DropReason, Session};
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::SHARE_PREFIX;
use rollcall_schema::roster::SubscriptionOptions;
use rollcall_state::shared_group::GroupQueue;
use rollcall_state::stable_hash::session_hash;
use rollcall_util::clock::boottime;

use super::client::ClientState;
use super::deliver::DeliveryState;
use super::framed::FramedTransport;
use super::groups::SharedGroupMemberships;
use super::inbox::InboxCursor;

/// The user property of a redelivery that says how often the message has been sent, including this time.
const DELIVERY_COUNT_PROPERTY: &str = "delivery-count";

impl DeliveryState {
    /// Joins and leaves queues, to match the session's subscriptions in the roster.
    pub(super) fn sync_group_memberships(&mut self, client: &ClientState) {
        // The memberships are read when the inbox is open.
        if self.inbox_wait.is_some() {
            return;
        }
        if !client.session.is_online() {
            return;
        }
        let mut queues = subscribed_queues(client);
        if queues.is_empty() && self.groups.is_none() {
            return;
        }
        let is_first_join = self.groups.is_none();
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
        let session = self.inbox.as_ref().map(|inbox| session_hash(client.session.client_id(), inbox.incarnation()));
        for (queue, options) in queues.into_values() {
            let is_exactly_once = options.qos == QoS::ExactlyOnce as u32;
            groups.exactly_once.awaits_inbox |= is_first_join && is_exactly_once;
            let member_options = SharedGroupMemberOptions {
                session,
                is_exactly_once,
                max_packet_bytes: client.session.max_outbound_packet_bytes(),
                window: client.session.window_size(),
                waker: client.mailbox.clone().into(),
            };
            groups.add(client.listener.cluster.shared_queues().join_group(&queue, member_options), options);
        }
    }

    /// Returns whether [`Self::send_group_messages`] would send any.
    pub(super) fn may_send_group_messages(&self, client: &ClientState, framed: &FramedTransport) -> bool {
        self.groups.as_ref().is_some_and(|groups| {
            self.is_caught_up(client, framed) && groups.can_send(client.session.available_window())
        })
    }

    /// Sends messages from the queues, as far as the client has capacity.
    pub(super) fn send_group_messages(&mut self, client: &mut ClientState) {
        let Some(groups) = &mut self.groups else { return };
        let now = boottime();
        groups.set_window(client.session.window_size());
        groups.expire_moves(now);
        if groups.is_clogged() {
            return client.session.disconnect_for_ack_timeout();
        }
        if client.session.queued() == 0 && !client.authorization.has_pending_deliveries() {
            groups.send_taken(&mut client.session, now);
            let capacity = groups.capacity(client.session.available_window());
            if capacity > 0 {
                for (id, delivery) in groups.next_messages(capacity, now) {
                    self.deliver_with_packet_id(client, id, delivery, now);
                }
            }
        }
        self.groups.iter_mut().for_each(|groups| groups.watch_blocked_messages(now));
    }

    pub(super) fn settle_group_message(&mut self, id: PacketId, settlement: Settlement) {
        if let Some(groups) = &mut self.groups {
            groups.settle(id, settlement);
        }
    }
}

impl SharedGroupMemberships {
    /// Sends an authorized message from a queue.
    pub(super) fn send(
        &mut self,
        client: &mut ClientState,
        inbox: Option<&InboxCursor>,
        id: PacketId,
        delivery: Delivery,
        now: BootTime,
    ) {
        let in_order = self.next_in_order(id);
        let Some(message) = in_order.filter(|_| client.session.is_online()) else {
            return self.settle(id, Settlement::Returned);
        };
        message.is_sent = delivery.qos != QoS::ExactlyOnce;
        let earlier_deliveries = message.earlier_deliveries;
        if !client.session.accepts_size_of(&delivery, now) {
            return self.settle(id, Settlement::Refused);
        }
        let delivery = with_delivery_count(&client.session, delivery, earlier_deliveries, now);
        match delivery.qos {
            QoS::AtMostOnce => match client.session.deliver(delivery, now) {
                DeliveryOutcome::Sent | DeliveryOutcome::Queued => self.settle(id, Settlement::Completed),
                DeliveryOutcome::Dropped(reason) => self.on_dropped(id, reason),
            },
            QoS::AtLeastOnce => self.send_in_window(&mut client.session, id, delivery, now),
            QoS::ExactlyOnce if delivery.message.is_expired(now) => self.settle(id, Settlement::Expired),
            QoS::ExactlyOnce => self.take_from_queue(client, inbox, id, delivery, earlier_deliveries, now),
        }
    }

    pub(super) fn send_in_window(&mut self, session: &mut Session, id: PacketId, delivery: Delivery, now: BootTime) {
        if let DeliveryOutcome::Dropped(reason) = session.deliver_with_id(delivery, id, now) {
            self.on_dropped(id, reason);
        }
    }

    fn on_dropped(&mut self, id: PacketId, reason: DropReason) {
        let settlement = match reason {
            DropReason::Expired => Settlement::Expired,
            DropReason::TooLarge | DropReason::OutsideTenant => Settlement::Refused,
            DropReason::Congested | DropReason::QueueFull | DropReason::Offline => Settlement::Returned,
        };
        self.settle(id, settlement);
    }
}

/// Returns whether a filter is a shared subscription that has a queue.
pub(super) fn has_group_queue(client: &ClientState, filter: &str) -> bool {
    filter.starts_with(SHARE_PREFIX)
        && client.listener.cluster.roster().shared_groups().get(filter).is_some_and(|group| group.queue().is_some())
}

/// Returns the queues of the session's shared subscriptions with their options, by inbox id.
fn subscribed_queues(client: &ClientState) -> BTreeMap<Arc<str>, (Arc<GroupQueue>, SubscriptionOptions)> {
    let roster = client.listener.cluster.roster();
    let session = roster.sessions().get(client.session.client_id()).filter(|session| session.epoch == client.epoch);
    let subscriptions = session.into_iter().flat_map(|session| session.subscriptions.iter());
    let shared = subscriptions.filter(|(filter, _)| filter.starts_with(SHARE_PREFIX));
    let queues = shared.filter_map(|(filter, options)| Some((roster.shared_groups().get(filter)?.queue()?, options)));
    queues.map(|(queue, options)| (queue.inbox_id.clone(), (queue.clone(), *options))).collect()
}

/// Adds [`DELIVERY_COUNT_PROPERTY`] to a redelivery, if the client can receive it with that.
fn with_delivery_count(session: &Session, delivery: Delivery, earlier_deliveries: u32, now: BootTime) -> Delivery {
    if earlier_deliveries == 0 || session.version() != Version::V5 {
        return delivery;
    }
    let mut counted = delivery.clone();
    let properties = Arc::make_mut(&mut counted.message).properties.get_or_insert_default();
    properties.user.push(DELIVERY_COUNT_PROPERTY, &(earlier_deliveries + 1).to_string());
    if session.accepts_size_of(&counted, now) { counted } else { delivery }
}
