//! A connection's memberships in shared subscriptions that have a queue, and the messages that it has from them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::{GroupMember, GroupMessage, Settlement};
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::schema::roster::SubscriptionOptions;
use rollcall_proto::session::FIRST_GROUP_PACKET_ID;
use rollcall_proto::time::BootTime;
use rollcall_state::routes::ShareMember;
use rollcall_state::shared_group::GroupQueue;
use rollcall_util::clock::boottime;

use crate::router::Router;

/// The number of packet ids for messages from queues. It is above the largest `session.max_inflight`.
const GROUP_PACKET_ID_COUNT: u64 = (u16::MAX - FIRST_GROUP_PACKET_ID) as u64 + 1;
/// How long a QoS 2 message may take to reach the session's inbox. If the inbox drops it, it never arrives.
const INBOX_MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// One subscription to a group with a queue.
pub(super) struct Membership {
    pub member: GroupMember,
    pub options: SubscriptionOptions,
    /// The client has unsubscribed, and only completes the messages that it has.
    pub is_leaving: bool,
    in_flight_count: usize,
}

/// A QoS 2 message that has left its queue for a clean session. If it is dropped unsent, it goes back to its group.
pub(super) struct TakenMessage {
    pub router: Arc<Router>,
    /// `None` once it has been sent.
    pub delivery: Option<Delivery>,
}

impl Drop for TakenMessage {
    fn drop(&mut self) {
        self.router.redeliver(self.delivery.take().into_iter().collect());
    }
}

/// A QoS 2 message on its way from a queue to the session's inbox.
struct MovingMessage {
    id: PacketId,
    message: Arc<Message>,
    started_at: BootTime,
}

/// The state of all of a connection's [`Membership`]s.
///
/// Each message has a packet id from the moment it is taken until it is settled, even if it is not sent with it.
#[derive(Default)]
pub(super) struct GroupMemberships {
    /// By a number that is new for each membership.
    pub memberships: BTreeMap<u64, Membership>,
    last_number: u64,
    /// The membership that was served last, so that they take turns.
    last_served: u64,
    /// The window that the dispatchers know.
    window: usize,
    /// The membership and the queue position of each unsettled message.
    in_flight: HashMap<PacketId, (u64, u64)>,
    /// The number of QoS 2 messages of a clean session that are being removed from their queues.
    pub taking_count: usize,
    /// Those that have been removed, and wait for the window.
    pub taken: VecDeque<(PacketId, TakenMessage)>,
    moving: VecDeque<MovingMessage>,
    /// For each moved message that the inbox has sent: its packet id here, by the one that it was sent with.
    sent_from_inbox: HashMap<PacketId, PacketId>,
    /// Whether the queues get the window before the inbox does in this turn. They alternate.
    pub goes_first: bool,
}

/// Returns whether a packet id belongs to a message from a group's queue.
pub(super) fn is_group_packet_id(id: PacketId) -> bool {
    id.get() >= FIRST_GROUP_PACKET_ID
}

impl GroupMemberships {
    pub(super) fn add(&mut self, member: GroupMember, options: SubscriptionOptions) {
        self.last_number += 1;
        self.memberships
            .insert(self.last_number, Membership { member, options, is_leaving: false, in_flight_count: 0 });
    }

    /// Ends the memberships that `is_wanted` rejects, once their messages are settled.
    pub(super) fn retain(&mut self, mut is_wanted: impl FnMut(&mut Membership) -> bool) {
        self.memberships.retain(|_, membership| {
            if !membership.is_leaving && !is_wanted(membership) {
                membership.is_leaving = true;
                membership.member.set_window(0);
            }
            !membership.is_leaving || membership.in_flight_count > 0
        });
    }

    pub(super) fn set_window(&mut self, window: usize) {
        if std::mem::replace(&mut self.window, window) != window {
            let active = self.memberships.values().filter(|membership| !membership.is_leaving);
            active.for_each(|membership| membership.member.set_window(window));
        }
    }

    /// Returns how many new messages fit into `available_window`, beside those that are about to be sent.
    pub(super) fn capacity(&self, available_window: usize) -> usize {
        let free_ids = GROUP_PACKET_ID_COUNT as usize - self.in_flight.len();
        available_window.saturating_sub(self.taking_count + self.taken.len() + self.moving.len()).min(free_ids)
    }

    /// Returns whether a message can be sent within `available_window`.
    pub(super) fn can_send(&self, available_window: usize) -> bool {
        (available_window > 0 && !self.taken.is_empty())
            || (self.capacity(available_window) > 0 && self.next_with_messages().is_some())
    }

    fn next_with_messages(&self) -> Option<u64> {
        let mut in_turn =
            self.memberships.range(self.last_served + 1..).chain(self.memberships.range(..=self.last_served));
        in_turn.find(|(_, membership)| membership.member.has_messages()).map(|(number, _)| *number)
    }

    /// Takes up to `limit` messages of the next membership that has any, and gives them packet ids.
    pub(super) fn next_messages(&mut self, limit: usize) -> Vec<(PacketId, Delivery)> {
        let Some(number) = self.next_with_messages() else { return Vec::new() };
        self.last_served = number;
        let Some(membership) = self.memberships.get_mut(&number) else { return Vec::new() };
        let messages = membership.member.take_messages(limit);
        membership.in_flight_count += messages.len();
        let subscriber = ShareMember { options: membership.options, ..ShareMember::default() };
        let subscription_id = Some(subscriber.options.subscription_id).filter(|id| *id > 0);
        let incarnation = membership.member.queue().incarnation;
        let mut deliveries = Vec::with_capacity(messages.len());
        for GroupMessage { position, message, dup } in messages {
            let id = self.free_packet_id(incarnation.0.wrapping_add(position));
            self.in_flight.insert(id, (number, position));
            let qos = subscriber.qos(&message);
            let retain = subscriber.retain_flag(&message);
            let subscription_ids = subscription_id.map_or(SubscriptionIds::None, SubscriptionIds::One);
            let dup = dup && qos == QoS::AtLeastOnce;
            deliveries.push((id, Delivery { message, qos, retain, dup, subscription_ids, share: None }));
        }
        deliveries
    }

    /// Returns the packet id that follows from `seed`, or the next one that is free.
    ///
    /// A message therefore has the same id on each connection, unless that is in use. A client that acknowledges it
    /// after a reconnect does not acknowledge another message by accident.
    fn free_packet_id(&self, seed: u64) -> PacketId {
        let offsets = (0..GROUP_PACKET_ID_COUNT).map(|step| seed.wrapping_add(step) % GROUP_PACKET_ID_COUNT);
        let mut ids = offsets.filter_map(|offset| PacketId::new(FIRST_GROUP_PACKET_ID + offset as u16));
        // `capacity` leaves an id for each message.
        ids.find(|id| !self.in_flight.contains_key(id)).unwrap_or(PacketId::MAX)
    }

    /// Returns the queue of an unsettled message, and its position there.
    pub(super) fn origin_of(&self, id: PacketId) -> Option<(Arc<GroupQueue>, u64)> {
        let (number, position) = self.in_flight.get(&id)?;
        Some((self.memberships.get(number)?.member.queue().clone(), *position))
    }

    /// Reports what has become of a message, and frees its packet id.
    pub(super) fn settle(&mut self, id: PacketId, settlement: Settlement) {
        let Some((number, position)) = self.in_flight.remove(&id) else { return };
        self.moving.retain(|moving| moving.id != id);
        let Some(membership) = self.memberships.get_mut(&number) else { return };
        membership.member.settle(position, settlement);
        membership.in_flight_count -= 1;
        if membership.is_leaving && membership.in_flight_count == 0 {
            self.memberships.remove(&number);
        }
    }

    /// Notes that a QoS 2 message is moving to the inbox. It stays unsettled, and so keeps its key with this member,
    /// until the client has completed it from there.
    pub(super) fn begin_move(&mut self, id: PacketId, message: Arc<Message>, now: BootTime) {
        self.moving.push_back(MovingMessage { id, message, started_at: now });
    }

    /// Notes that the inbox sends a QoS 2 message with `inbox_id`, in case it has come from a queue.
    pub(super) fn on_inbox_message(&mut self, inbox_id: PacketId, message: &Message) {
        // An inbox does not record where its messages come from. An identical one only frees the key a little early.
        let is_same = |moving: &MovingMessage| {
            let Message { topic, publisher, payload, .. } = &*moving.message;
            *topic == message.topic && *publisher == message.publisher && *payload == message.payload
        };
        if let Some(moving) = self.moving.iter().position(is_same).and_then(|index| self.moving.remove(index)) {
            self.sent_from_inbox.insert(inbox_id, moving.id);
        }
    }

    /// Completes the message that the inbox has sent with `inbox_id`, if it has come from a queue.
    pub(super) fn on_inbox_message_settled(&mut self, inbox_id: PacketId) {
        if let Some(id) = self.sent_from_inbox.remove(&inbox_id) {
            self.settle(id, Settlement::Completed);
        }
    }

    /// Stops waiting for the messages that have not arrived in the inbox in time.
    pub(super) fn expire_moves(&mut self) {
        while let Some(oldest) = self.moving.pop_front_if(|oldest| boottime() >= oldest.started_at + INBOX_MOVE_TIMEOUT)
        {
            self.settle(oldest.id, Settlement::Returned);
        }
    }
}
