//! Messages on their way to the client: those in flight, and those that wait.

mod deliver;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::aliases::OutboundAliases;
use super::detach::detach_message;
use crate::message::Delivery;
use crate::packet::{PacketId, QoS};
use window::InFlightWindow;

/// Unacknowledged messages from which on a client counts as busy.
const BUSY_IN_FLIGHT_THRESHOLD: usize = 64;
/// Messages that may wait as views of the buffers that they were read into. Further ones are copied.
const MAX_UNCOPIED_MESSAGES: usize = 64;
/// A payload of this size fills most of its buffer, so it is shared among all subscribers and never copied.
const MIN_UNCOPIED_PAYLOAD_BYTES: usize = 64 << 10;
/// Packet identifiers there are.
const PACKET_ID_COUNT: usize = u16::MAX as usize;

/// The window of messages in flight and the queue before it.
///
/// Packet ids are given out in turn, so that those in flight lie close together: `slots` holds one byte for each from
/// the oldest that is not done with, and finding one is a subtraction. For a session with an inbox all ids are given by
/// the shell instead, and stand in `numbered`.
#[derive(Debug, Default)]
pub(super) struct OutboundState {
    slots: VecDeque<OutboundSlot>,
    /// The packet id of the first slot, less one.
    first_slot_offset: usize,
    /// Whether the shell numbers what is sent.
    uses_external_ids: bool,
    external_slots: BTreeMap<PacketId, OutboundSlot>,
    /// Slots and numbered ones that are not done.
    in_flight: usize,
    /// Most that may be open.
    window: InFlightWindow,
    /// Bytes of the largest packet the client takes.
    max_packet_bytes: Option<u32>,
    queue: VecDeque<Delivery>,
    queue_bytes: usize,
    /// QoS 1 messages in flight by shared subscriptions, which another member gets if this one leaves. Boxed: most clients
    /// have none, and no room for them.
    shared: Option<Box<SharedInFlight>>,
    aliases: Option<Box<OutboundAliases>>,
    congested: bool,
}

#[derive(Debug)]
struct SharedInFlight {
    deliveries: BTreeMap<PacketId, Delivery>,
    bytes: usize,
    /// With this many bytes, nothing more is sent until the client acknowledges.
    max_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutboundSlot {
    Done,
    /// QoS 1, PUBACK awaited.
    AwaitPubAck,
    /// QoS 2, PUBREC awaited.
    AwaitPubRec,
    /// QoS 2 from the inbox: PUBREC has come, and that it has is being recorded.
    AwaitCommit,
    /// QoS 2, PUBREL sent, PUBCOMP awaited.
    AwaitPubComp,
}

impl OutboundSlot {
    fn awaiting(qos: QoS) -> Self {
        if qos == QoS::ExactlyOnce { OutboundSlot::AwaitPubRec } else { OutboundSlot::AwaitPubAck }
    }
}

impl OutboundState {
    pub(super) fn new(window: u16, max_packet_bytes: Option<u32>, aliases: u16) -> Self {
        let aliases = OutboundAliases::new(aliases);
        OutboundState { window: InFlightWindow::new(window), max_packet_bytes, aliases, ..OutboundState::default() }
    }

    pub(super) fn max_packet_bytes(&self) -> Option<usize> {
        self.max_packet_bytes.map(|bytes| bytes as usize)
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn trim(&mut self) {
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
        }
        if self.queue.is_empty() {
            self.queue = VecDeque::new();
        }
    }

    fn can_send(&self) -> bool {
        !self.congested
            && self.in_flight < self.window.size()
            && self.slots.len() < PACKET_ID_COUNT
            && self.shared.as_ref().is_none_or(|shared| shared.bytes < shared.max_bytes)
    }

    /// From now on the shell numbers what is sent. Nothing has been sent yet.
    pub(super) fn use_external_ids(&mut self) {
        self.uses_external_ids = true;
    }

    /// Only with room.
    fn allocate_id(&mut self, slot: OutboundSlot) -> Option<PacketId> {
        let id = u16::try_from((self.first_slot_offset + self.slots.len()) % PACKET_ID_COUNT + 1).ok()?;
        self.slots.push_back(slot);
        self.in_flight += 1;
        PacketId::new(id)
    }

    /// The slot of a packet id in flight.
    fn slot(&mut self, id: PacketId) -> Option<&mut OutboundSlot> {
        if self.uses_external_ids {
            return self.external_slots.get_mut(&id);
        }
        let index = (usize::from(id.get()) - 1 + PACKET_ID_COUNT - self.first_slot_offset) % PACKET_ID_COUNT;
        self.slots.get_mut(index).filter(|slot| **slot != OutboundSlot::Done)
    }

    fn free_id(&mut self, id: PacketId) {
        if let Some(shared) = &mut self.shared
            && let Some(delivery) = shared.deliveries.remove(&id)
        {
            shared.bytes -= delivery.message.weight();
        }
        if self.uses_external_ids {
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

    fn track_external_id(&mut self, id: PacketId, slot: OutboundSlot) {
        self.in_flight += usize::from(self.external_slots.insert(id, slot).is_none());
    }

    fn push(&mut self, delivery: Delivery) {
        self.queue_bytes += delivery.message.weight();
        self.queue.push_back(detach_if_backlog(delivery, self.queue.len()));
    }

    /// Keeps a message of a shared subscription until the client acknowledges it.
    fn keep_shared(&mut self, id: PacketId, delivery: Delivery, max_bytes: usize) {
        let new = || Box::new(SharedInFlight { deliveries: BTreeMap::new(), bytes: 0, max_bytes });
        let shared = self.shared.get_or_insert_with(new);
        shared.bytes += delivery.message.weight();
        let delivery = detach_if_backlog(delivery, shared.deliveries.len());
        shared.deliveries.insert(id, delivery);
    }

    fn pop(&mut self) -> Option<Delivery> {
        let delivery = self.queue.pop_front()?;
        self.queue_bytes -= delivery.message.weight();
        Some(delivery)
    }
}

/// Copies a message that is about to wait behind many others, so that it occupies no more than it is counted for.
fn detach_if_backlog(mut delivery: Delivery, waiting: usize) -> Delivery {
    if waiting >= MAX_UNCOPIED_MESSAGES && delivery.message.payload.len() < MIN_UNCOPIED_PAYLOAD_BYTES {
        delivery.message = Arc::new(detach_message(&delivery.message));
    }
    delivery
}
