//! Messages towards the client, and what it answers.

use super::{BUSY, Outbound, Slot};
use crate::codec;
use crate::message::{Delivery, Outgoing};
use crate::packet::{Ack, Packet, PacketId, QoS};
use crate::reason::ReasonCode;
use crate::session::{Action, Delivered, DropReason, Overflow, Session, Stage};
use crate::time::BootTime;

impl Session {
    /// A message for the client. QoS 0 goes out at once, QoS 1 and 2 when the client's window has room; where the session
    /// has an inbox these come by [`Session::deliver_numbered`] only.
    pub fn deliver(&mut self, delivery: Delivery, now: BootTime) -> Delivered {
        if self.stage != Stage::Online {
            return Delivered::Dropped(DropReason::Offline);
        }
        if delivery.message.is_expired(now) {
            return Delivered::Dropped(DropReason::Expired);
        }
        if self.outbound.max_packet().is_some_and(|limit| !self.fits(&delivery, limit, now)) {
            return Delivered::Dropped(DropReason::TooLarge);
        }
        if delivery.qos == QoS::AtMostOnce {
            if self.outbound.congested {
                return Delivered::Dropped(DropReason::Congested);
            }
            self.write(delivery, None, now);
            return Delivered::Sent;
        }
        if self.has_inbox {
            debug_assert!(false, "a message that bypasses the inbox");
            return Delivered::Dropped(DropReason::Offline);
        }
        if self.outbound.queue.is_empty() && self.outbound.has_room() {
            self.transmit(delivery, now);
            return Delivered::Sent;
        }
        self.enqueue(delivery)
    }

    /// Whether the client is behind with what it was sent. A shared subscription then prefers its other members.
    pub fn is_busy(&self) -> bool {
        let Outbound { congested, queue, open, window, .. } = &self.outbound;
        *congested || !queue.is_empty() || *open >= BUSY.min(window.size())
    }

    /// Whether another message would take the place of one that waits.
    pub fn is_full_for(&self, delivery: &Delivery) -> bool {
        self.has_no_room_for(delivery.message.weight())
    }

    /// An empty queue takes any one message: the largest packet weighs a little more than the lowest limit allows.
    fn has_no_room_for(&self, weight: usize) -> bool {
        let Outbound { queue, queue_bytes, .. } = &self.outbound;
        let is_over =
            queue.len() >= self.config.outbound_queue || queue_bytes + weight > self.config.outbound_queue_bytes;
        is_over && !queue.is_empty()
    }

    /// How many numbered messages the client's window has room for now.
    pub fn room(&self) -> usize {
        if self.stage != Stage::Online || self.outbound.congested {
            return 0;
        }
        self.outbound.window.size().saturating_sub(self.outbound.open)
    }

    /// A message of QoS 1 or 2 with the packet id that the shell has given it, for a session with an inbox; only with
    /// [`Session::room`]. [`Action::Settled`] says when the client is done with it; so is the caller at once where it is
    /// dropped.
    pub fn deliver_numbered(&mut self, delivery: Delivery, id: PacketId, now: BootTime) -> Delivered {
        if self.stage != Stage::Online {
            return Delivered::Dropped(DropReason::Offline);
        }
        // What the client may have had before is no longer ours to drop [MQTT-4.3.3-7].
        if !delivery.dup && delivery.message.is_expired(now) {
            return Delivered::Dropped(DropReason::Expired);
        }
        if self.outbound.max_packet().is_some_and(|limit| !self.fits(&delivery, limit, now)) {
            return Delivered::Dropped(DropReason::TooLarge);
        }
        self.outbound.open_numbered(id, Slot::awaiting(delivery.qos));
        self.write(delivery, Some(id), now);
        Delivered::Sent
    }

    /// A message from the inbox that the client received on an earlier connection: only its PUBREL is due.
    pub fn release_numbered(&mut self, id: PacketId) {
        if self.stage == Stage::Online {
            self.outbound.open_numbered(id, Slot::AwaitComp);
            self.send(Packet::PubRel(Ack::new(id, ReasonCode::Success)));
        }
    }

    /// The answer to [`Action::Received`]: that the client has the message is recorded, and PUBREL may leave.
    pub fn recorded(&mut self, id: PacketId) {
        if self.stage != Stage::Online {
            return;
        }
        if let Some(slot @ Slot::AwaitRecord) = self.outbound.slot(id) {
            *slot = Slot::AwaitComp;
            self.send(Packet::PubRel(Ack::new(id, ReasonCode::Success)));
        }
    }

    /// Whether the client takes a packet of this size [MQTT-3.1.2-24].
    fn fits(&self, delivery: &Delivery, limit: usize, now: BootTime) -> bool {
        let packet_id = (delivery.qos != QoS::AtMostOnce).then_some(PacketId::MIN);
        let outgoing = Outgoing::new(delivery.clone(), packet_id, now);
        codec::publish_len(&outgoing.parts(), self.version).is_ok_and(|len| len <= limit)
    }

    fn write(&mut self, delivery: Delivery, packet_id: Option<PacketId>, now: BootTime) {
        let version = self.version;
        let limit = self.outbound.max_packet().unwrap_or(usize::MAX);
        let mut outgoing = Outgoing::new(delivery, packet_id, now);
        if let Some(aliases) = &mut self.outbound.aliases {
            aliases.apply(&mut outgoing, |outgoing| {
                codec::publish_len(&outgoing.parts(), version).is_ok_and(|len| len <= limit)
            });
        }
        self.actions.push_back(Action::Deliver(outgoing));
    }

    fn transmit(&mut self, delivery: Delivery, now: BootTime) {
        let packet_id = self.outbound.open(Slot::awaiting(delivery.qos));
        if let Some(id) = packet_id
            && delivery.share.is_some()
            && delivery.qos == QoS::AtLeastOnce
        {
            self.outbound.keep_shared(id, delivery.clone(), self.config.outbound_queue_bytes);
        }
        self.write(delivery, packet_id, now);
    }

    fn enqueue(&mut self, delivery: Delivery) -> Delivered {
        let weight = delivery.message.weight();
        while self.has_no_room_for(weight) {
            let oldest = match self.config.overflow {
                Overflow::DropOldest if weight <= self.config.outbound_queue_bytes => self.outbound.pop(),
                Overflow::DropOldest | Overflow::DropNewest => None,
                Overflow::EndSession => {
                    self.exceeded("more waits for the client than inbox.max_messages or inbox.max_bytes allows");
                    None
                }
            };
            let Some(oldest) = oldest else { return Delivered::Dropped(DropReason::QueueFull) };
            self.actions.push_back(Action::Dropped { message: oldest.message, why: DropReason::QueueFull });
        }
        self.outbound.push(delivery);
        Delivered::Queued
    }

    /// What the client was to have as a member of shared subscriptions and another member is to have instead, now that the
    /// connection has ended: of QoS 1 what it has not acknowledged, of QoS 2 what was not sent [MQTT-4.8.2-4],
    /// [MQTT-4.8.2-5]. In their order.
    pub fn take_shared(&mut self) -> Vec<Delivery> {
        let in_flight = self.outbound.shared.take().map(|shared| shared.deliveries).unwrap_or_default().into_values();
        let queued = std::mem::take(&mut self.outbound.queue).into_iter().filter(|delivery| delivery.share.is_some());
        in_flight.chain(queued).collect()
    }

    /// Whether the client reads too slowly: then QoS 0 is dropped and QoS 1 and 2 wait in the queue.
    pub fn set_congested(&mut self, congested: bool, now: BootTime) {
        self.outbound.congested = congested;
        self.pump(now);
    }

    fn pump(&mut self, now: BootTime) {
        if self.stage != Stage::Online {
            return;
        }
        while self.outbound.has_room()
            && let Some(delivery) = self.outbound.pop()
        {
            if delivery.message.is_expired(now) {
                self.actions.push_back(Action::Dropped { message: delivery.message, why: DropReason::Expired });
            } else {
                self.transmit(delivery, now);
            }
        }
    }

    /// Frees the place of a message that the client has, or does not want.
    fn settle(&mut self, id: PacketId, now: BootTime) {
        self.outbound.done(id);
        if self.outbound.is_numbered {
            self.actions.push_back(Action::Settled(id));
        }
        self.pump(now);
    }

    pub(in crate::session) fn on_puback(&mut self, puback: &Ack, now: BootTime) {
        match self.outbound.slot(puback.packet_id) {
            Some(Slot::AwaitAck) => {
                self.outbound.window.count_puback(now);
                self.settle(puback.packet_id, now);
            }
            Some(Slot::AwaitRec | Slot::AwaitRecord | Slot::AwaitComp) => {
                self.fail(ReasonCode::ProtocolError, "PUBACK for a QoS 2 message");
            }
            // From an earlier connection, perhaps: it harms nobody.
            Some(Slot::Done) | None => {}
        }
    }

    pub(in crate::session) fn on_pubrec(&mut self, pubrec: &Ack, now: BootTime) {
        let id = pubrec.packet_id;
        let refused = pubrec.reason.is_error();
        let numbered = self.outbound.is_numbered;
        match self.outbound.slot(id) {
            Some(Slot::AwaitRec) if refused => self.settle(id, now),
            Some(slot @ Slot::AwaitRec) if numbered => {
                *slot = Slot::AwaitRecord;
                self.actions.push_back(Action::Received(id));
            }
            // The PUBREL is on its way.
            Some(Slot::AwaitRecord) => {}
            Some(slot @ (Slot::AwaitRec | Slot::AwaitComp)) => {
                *slot = Slot::AwaitComp;
                self.send(Packet::PubRel(Ack::new(id, ReasonCode::Success)));
            }
            Some(Slot::AwaitAck) => self.fail(ReasonCode::ProtocolError, "PUBREC for a QoS 1 message"),
            Some(Slot::Done) | None if refused => {}
            Some(Slot::Done) | None => self.send(Packet::PubRel(Ack::new(id, ReasonCode::PacketIdentifierNotFound))),
        }
    }

    pub(in crate::session) fn on_pubcomp(&mut self, pubcomp: &Ack, now: BootTime) {
        match self.outbound.slot(pubcomp.packet_id) {
            Some(Slot::AwaitComp) => self.settle(pubcomp.packet_id, now),
            Some(Slot::AwaitAck | Slot::AwaitRec | Slot::AwaitRecord) => {
                self.fail(ReasonCode::ProtocolError, "PUBCOMP before its PUBREL [MQTT-4.3.3-8]");
            }
            Some(Slot::Done) | None => {}
        }
    }
}
