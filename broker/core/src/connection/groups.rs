//! A connection's memberships in shared subscriptions that have a queue, and the messages that it has from them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use rollcall_cluster::{Settlement, SharedGroupMember, SharedGroupMessage};
use rollcall_proto::message::{Delivery, SubscriptionIds};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::session::FIRST_GROUP_PACKET_ID;
use rollcall_proto::time::BootTime;
use rollcall_schema::roster::SubscriptionOptions;
use rollcall_state::routes::ShareMember;
use rollcall_state::shared_group::GroupQueue;

use super::group_exactly_once::ExactlyOnceDeliveries;
use super::group_timeouts::AckTimer;

/// The number of packet ids for messages from queues. It is above the largest `session.max_inflight`.
const GROUP_PACKET_ID_COUNT: u64 = (u16::MAX - FIRST_GROUP_PACKET_ID) as u64 + 1;
/// How many windows of interrupted keys a membership remembers. The dispatcher learns of one within a window.
const INTERRUPTED_KEY_WINDOWS: usize = 2;

/// One subscription to a group with a queue.
pub(super) struct Membership {
    pub member: SharedGroupMember,
    pub options: SubscriptionOptions,
    /// The client has unsubscribed, and only completes the messages that it has.
    pub is_leaving: bool,
    in_flight_count: usize,
    /// The keys of which a message has gone back to the group, newest last. Their later messages must follow it, until
    /// the dispatcher starts the key anew.
    interrupted_keys: VecDeque<u64>,
}

/// A message from the moment it is taken from its membership until it is settled.
#[derive(Clone, Copy)]
pub(super) struct InFlightMessage {
    /// The number of its membership.
    pub membership: u64,
    pub position: u64,
    pub key: u64,
    pub bytes: usize,
    pub earlier_deliveries: u32,
    pub taken_at: BootTime,
    continues_key: bool,
    /// The session has sent it with this packet id.
    pub is_sent: bool,
    pub is_timed_out: bool,
}

/// The state of all of a connection's [`Membership`]s.
#[derive(Default)]
pub(super) struct SharedGroupMemberships {
    /// By a number that is new for each membership.
    pub memberships: BTreeMap<u64, Membership>,
    last_number: u64,
    /// The membership that was served last, so that they take turns.
    last_served: u64,
    /// The window that the dispatchers know.
    window: usize,
    /// Each unsettled message has a packet id, even if it is not sent with it.
    pub in_flight: HashMap<PacketId, InFlightMessage>,
    pub timer: AckTimer,
    pub exactly_once: ExactlyOnceDeliveries,
    /// Whether the queues get the window before the inbox does in this turn. They alternate.
    pub goes_first: bool,
}

/// Returns whether a packet id belongs to a message from a group's queue.
pub(super) fn is_group_packet_id(id: PacketId) -> bool {
    id.get() >= FIRST_GROUP_PACKET_ID
}

impl Membership {
    /// Records that a message of this key has gone back to the group.
    pub(super) fn interrupt_key(&mut self, key: u64, window: usize) {
        if key == 0 {
            return;
        }
        self.interrupted_keys.retain(|interrupted| *interrupted != key);
        if self.interrupted_keys.len() > INTERRUPTED_KEY_WINDOWS * window {
            self.interrupted_keys.pop_front();
        }
        self.interrupted_keys.push_back(key);
    }
}

impl SharedGroupMemberships {
    pub(super) fn add(&mut self, member: SharedGroupMember, options: SubscriptionOptions) {
        self.last_number += 1;
        let membership =
            Membership { member, options, is_leaving: false, in_flight_count: 0, interrupted_keys: VecDeque::new() };
        self.memberships.insert(self.last_number, membership);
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

    pub(super) fn window(&self) -> usize {
        self.window
    }

    pub(super) fn set_window(&mut self, window: usize) {
        if std::mem::replace(&mut self.window, window) != window {
            let active = self.memberships.values().filter(|membership| !membership.is_leaving);
            active.for_each(|membership| membership.member.set_window(window));
        }
    }

    pub(super) fn report_permissions_changed(&self) {
        self.memberships.values().for_each(|membership| membership.member.report_permissions_changed());
    }

    /// Returns how many new messages fit into `available_window`, beside those that are about to be sent.
    pub(super) fn capacity(&self, available_window: usize) -> usize {
        let free_ids = GROUP_PACKET_ID_COUNT as usize - self.in_flight.len();
        self.exactly_once.remaining_window(available_window).min(free_ids)
    }

    /// Returns whether a message can be sent within `available_window`.
    pub(super) fn can_send(&self, available_window: usize) -> bool {
        (available_window > 0 && self.exactly_once.has_taken())
            || (self.capacity(available_window) > 0 && self.next_with_messages().is_some())
    }

    /// Returns the number of the next membership that has messages to take.
    pub(super) fn next_with_messages(&self) -> Option<u64> {
        let mut in_turn =
            self.memberships.range(self.last_served + 1..).chain(self.memberships.range(..=self.last_served));
        in_turn.find(|(_, membership)| membership.member.has_messages()).map(|(number, _)| *number)
    }

    /// Takes up to `limit` messages of the next membership that has any, and gives them packet ids.
    pub(super) fn next_messages(&mut self, limit: usize, now: BootTime) -> Vec<(PacketId, Delivery)> {
        let Some(number) = self.next_with_messages() else { return Vec::new() };
        self.last_served = number;
        let Some(membership) = self.memberships.get_mut(&number) else { return Vec::new() };
        let messages = membership.member.take_messages(limit);
        membership.in_flight_count += messages.len();
        let subscriber = ShareMember { options: membership.options, ..ShareMember::default() };
        let subscription_id = Some(subscriber.options.subscription_id).filter(|id| *id > 0);
        let incarnation = membership.member.queue().incarnation;
        let mut deliveries = Vec::with_capacity(messages.len());
        for SharedGroupMessage { position, message, dup, key, continues_key, earlier_deliveries, bytes } in messages {
            let id = self.free_packet_id(incarnation.0.wrapping_add(position));
            let in_flight = InFlightMessage {
                membership: number,
                position,
                key,
                bytes,
                earlier_deliveries,
                taken_at: now,
                continues_key,
                is_sent: false,
                is_timed_out: false,
            };
            self.in_flight.insert(id, in_flight);
            self.timer.on_taken(id, number, now);
            let qos = subscriber.qos(&message);
            let retain = subscriber.retain_flag(&message);
            let subscription_ids = subscription_id.map_or(SubscriptionIds::None, SubscriptionIds::One);
            let dup = dup && qos == QoS::AtLeastOnce;
            deliveries.push((id, Delivery { message, qos, retain, dup, subscription_ids, share: None, tracker: None }));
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
        let message = self.in_flight.get(&id)?;
        Some((self.memberships.get(&message.membership)?.member.queue().clone(), message.position))
    }

    /// Returns a message that is about to be sent, or `None` if it would overtake an earlier one of its key.
    pub(super) fn next_in_order(&mut self, id: PacketId) -> Option<&mut InFlightMessage> {
        let message = self.in_flight.get_mut(&id).filter(|message| !message.is_timed_out)?;
        let interrupted_keys = &mut self.memberships.get_mut(&message.membership)?.interrupted_keys;
        if !message.continues_key {
            interrupted_keys.retain(|key| *key != message.key);
        }
        (!interrupted_keys.contains(&message.key)).then_some(message)
    }

    /// Reports what has become of a message, and frees its packet id.
    pub(super) fn settle(&mut self, id: PacketId, settlement: Settlement) {
        let Some(message) = self.in_flight.remove(&id) else { return };
        self.timer.on_settled(id, &message, matches!(settlement, Settlement::Completed | Settlement::Rejected));
        self.exactly_once.on_settled(id);
        let Some(membership) = self.memberships.get_mut(&message.membership) else { return };
        let stays_queued = match settlement {
            Settlement::Completed | Settlement::Expired => false,
            Settlement::Rejected => membership.member.keeps_rejected(),
            Settlement::Forbidden | Settlement::Refused | Settlement::Returned => true,
        };
        if stays_queued {
            membership.interrupt_key(message.key, self.window);
        }
        membership.member.settle(message.position, settlement);
        membership.in_flight_count -= 1;
        if membership.is_leaving && membership.in_flight_count == 0 {
            self.memberships.remove(&message.membership);
        }
    }
}
