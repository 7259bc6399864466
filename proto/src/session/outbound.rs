//! The state of the messages sent to a client: those in flight, and those queued behind the send window.

mod deliver;
mod queue;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::aliases::OutboundAliases;
use super::detach::detach_message;
use crate::message::Delivery;
use crate::packet::{PacketId, QoS};
use crate::reason::ReasonCode;
use crate::tracker::{DeliveryStage, DeliveryTracker};
use queue::OutboundQueue;
pub(super) use window::InFlightWindow;

/// A client counts as busy when this many messages to it are unacknowledged.
const BUSY_IN_FLIGHT_THRESHOLD: usize = 64;
/// The number of waiting messages that may remain views of their read buffers. Further ones are copied.
const MAX_UNCOPIED_MESSAGES: usize = 64;
/// The packet ids from this one on are for messages from the queues of shared subscriptions. The caller assigns them in
/// every session.
pub const FIRST_GROUP_PACKET_ID: u16 = 49_152;
/// The number of packet ids that a session allocates itself.
const PACKET_ID_COUNT: usize = FIRST_GROUP_PACKET_ID as usize - 1;

/// The in-flight messages to one client, and the queue of those that wait for the send window.
///
/// Packet ids are allocated sequentially, so those in flight form a dense range. `slots` has one byte for each id from
/// the oldest unacknowledged one, which makes a lookup a subtraction. In a persistent session the caller assigns all
/// ids instead, and they are kept in `external_slots`.
#[derive(Debug, Default)]
pub(super) struct OutboundState {
    /// The acknowledgement state of each packet id that the session has allocated itself.
    slots: VecDeque<OutboundSlot>,
    /// The packet id of the first slot, minus one.
    first_slot_offset: usize,
    /// Whether the caller assigns the packet ids.
    uses_external_ids: bool,
    /// The acknowledgement state of each packet id that the caller has assigned.
    external_slots: BTreeMap<PacketId, OutboundSlot>,
    /// The number of QoS 1 and 2 messages that were sent and are not fully acknowledged.
    in_flight: usize,
    /// The limit on `in_flight`.
    window: InFlightWindow,
    /// The client's Maximum Packet Size.
    max_packet_bytes: Option<u32>,
    queue: OutboundQueue,
    /// Whether each tenant may hold only its share of the queue.
    has_tenant_shares: bool,
    /// The in-flight QoS 1 messages of shared subscriptions, kept for redelivery if this client disconnects. Boxed,
    /// because most clients have none.
    shared: Option<Box<SharedInFlight>>,
    /// The trackers of the messages that await their PUBACK or PUBREC.
    #[allow(clippy::box_collection, reason = "it keeps the task of an idle connection small")]
    trackers: Option<Box<BTreeMap<PacketId, DeliveryTracker>>>,
    aliases: Option<Box<OutboundAliases>>,
    congested: bool,
}

/// The unacknowledged shared subscription messages of one client.
#[derive(Debug)]
struct SharedInFlight {
    deliveries: BTreeMap<PacketId, Delivery>,
    bytes: usize,
    /// Sending stops at this total size until the client acknowledges.
    max_bytes: usize,
}

/// How far the acknowledgement of an outbound message has progressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutboundSlot {
    /// The message is fully acknowledged. The slot is removed once all older ones are done too.
    Done,
    /// QoS 1: the PUBLISH has been sent.
    AwaitPubAck,
    /// QoS 2: the PUBLISH has been sent.
    AwaitPubRec,
    /// QoS 2 from the inbox: the PUBREC has arrived and is being committed.
    AwaitCommit,
    /// QoS 2: the PUBREL has been sent.
    AwaitPubComp,
}

impl OutboundSlot {
    fn awaiting(qos: QoS) -> Self {
        if qos == QoS::ExactlyOnce { OutboundSlot::AwaitPubRec } else { OutboundSlot::AwaitPubAck }
    }
}

impl OutboundState {
    pub(super) fn new(window: InFlightWindow, max_packet_bytes: Option<u32>, aliases: u16) -> Self {
        let aliases = OutboundAliases::new(aliases);
        OutboundState { window, max_packet_bytes, aliases, ..OutboundState::default() }
    }

    pub(super) fn max_packet_bytes(&self) -> Option<usize> {
        self.max_packet_bytes.map(|bytes| bytes as usize)
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.total().messages as usize
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.total().bytes as usize + self.shared.as_ref().map_or(0, |shared| shared.bytes)
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn trim(&mut self) {
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
        }
        self.queue.trim();
    }

    /// Returns whether a PUBREL waits for the commit of its PUBREC.
    pub(super) fn has_uncommitted_pubrec(&self) -> bool {
        self.external_slots.values().any(|slot| *slot == OutboundSlot::AwaitCommit)
    }

    fn has_room(&self) -> bool {
        self.in_flight < self.window.size()
            && self.slots.len() < PACKET_ID_COUNT
            && self.shared.as_ref().is_none_or(|shared| shared.bytes < shared.max_bytes)
    }

    /// Switches to packet ids that the caller assigns. It must be called before anything is sent.
    pub(super) fn use_external_ids(&mut self) {
        self.uses_external_ids = true;
    }

    /// Returns whether the caller, and not the session, assigns this packet id.
    fn is_external(&self, id: PacketId) -> bool {
        self.uses_external_ids || id.get() >= FIRST_GROUP_PACKET_ID
    }

    /// Allocates the next packet id. Call it only if `has_room` is true.
    fn allocate_id(&mut self, slot: OutboundSlot) -> Option<PacketId> {
        let id = u16::try_from((self.first_slot_offset + self.slots.len()) % PACKET_ID_COUNT + 1).ok()?;
        self.slots.push_back(slot);
        self.in_flight += 1;
        PacketId::new(id)
    }

    /// Returns the slot of a packet id that is in flight.
    fn slot(&mut self, id: PacketId) -> Option<&mut OutboundSlot> {
        if self.is_external(id) {
            return self.external_slots.get_mut(&id);
        }
        let index = (usize::from(id.get()) - 1 + PACKET_ID_COUNT - self.first_slot_offset) % PACKET_ID_COUNT;
        self.slots.get_mut(index).filter(|slot| **slot != OutboundSlot::Done)
    }

    fn free_id(&mut self, id: PacketId) {
        if let Some(shared) = &mut self.shared
            && let Some(delivery) = shared.deliveries.remove(&id)
        {
            shared.bytes -= delivery.message.memory_bytes();
        }
        if self.is_external(id) {
            self.in_flight -= usize::from(self.external_slots.remove(&id).is_some());
            return;
        }
        if let Some(slot) = self.slot(id) {
            *slot = OutboundSlot::Done;
            self.in_flight -= 1;
        }
        while let Some(OutboundSlot::Done) = self.slots.front() {
            self.slots.pop_front();
            self.first_slot_offset = (self.first_slot_offset + 1) % PACKET_ID_COUNT;
        }
    }

    /// Ends the tracker of a message that the client has answered, if it has one.
    #[inline]
    fn report_answer(&mut self, id: PacketId, reason: ReasonCode) {
        if let Some(tracker) = self.trackers.as_mut().and_then(|trackers| trackers.remove(&id)) {
            tracker.set_stage(DeliveryStage::Answered(reason));
        }
    }

    fn track_external_id(&mut self, id: PacketId, slot: OutboundSlot) {
        self.in_flight += usize::from(self.external_slots.insert(id, slot).is_none());
    }

    fn push(&mut self, delivery: Delivery) {
        self.queue.push(detach_if_backlog(delivery, self.queued()));
    }

    /// Keeps a message of a shared subscription until the client acknowledges it.
    fn keep_shared(&mut self, id: PacketId, delivery: Delivery, max_bytes: usize) {
        let new = || Box::new(SharedInFlight { deliveries: BTreeMap::new(), bytes: 0, max_bytes });
        let shared = self.shared.get_or_insert_with(new);
        shared.bytes += delivery.message.memory_bytes();
        let delivery = detach_if_backlog(delivery, shared.deliveries.len());
        shared.deliveries.insert(id, delivery);
    }
}

/// Copies a message that will wait behind many others, so that it occupies no more memory than the queue counts for it.
fn detach_if_backlog(mut delivery: Delivery, waiting: usize) -> Delivery {
    if waiting >= MAX_UNCOPIED_MESSAGES && !delivery.is_costly_to_copy() {
        delivery.message = Arc::new(detach_message(&delivery.message));
    }
    delivery
}
