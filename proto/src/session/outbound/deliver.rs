//! Messages towards the client, and what it answers.

use super::{BUSY_IN_FLIGHT_THRESHOLD, OutboundState, OutboundSlot};
use crate::codec;
use crate::message::{Delivery, OutgoingPublish};
use crate::packet::{Ack, Packet, PacketId, QoS};
use crate::reason::ReasonCode;
use crate::session::{SessionAction, DeliveryOutcome, DropReason, OverflowPolicy, Session, SessionStage};
use crate::time::BootTime;

impl Session {
    /// A message for the client. QoS 0 goes out at once, QoS 1 and 2 when the client's window has room; where the session
    /// has an inbox these come by [`Session::deliver_with_id`] only.
    pub fn deliver(&mut self, delivery: Delivery, now: BootTime) -> DeliveryOutcome {
        if self.stage != SessionStage::Online {
            return DeliveryOutcome::Dropped(DropReason::Offline);
        }
        if delivery.message.is_expired(now) {
            return DeliveryOutcome::Dropped(DropReason::Expired);
        }
        if self.outbound.max_packet_bytes().is_some_and(|limit| !self.fits(&delivery, limit, now)) {
            return DeliveryOutcome::Dropped(DropReason::TooLarge);
        }
        if delivery.qos == QoS::AtMostOnce {
            if self.outbound.congested {
                return DeliveryOutcome::Dropped(DropReason::Congested);
            }
            self.write(delivery, None, now);
            return DeliveryOutcome::Sent;
        }
        if self.has_inbox {
            debug_assert!(false, "a message that bypasses the inbox");
            return DeliveryOutcome::Dropped(DropReason::Offline);
        }
        if self.outbound.queue.is_empty() && self.outbound.can_send() {
            self.transmit(delivery, now);
            return DeliveryOutcome::Sent;
        }
        self.enqueue(delivery)
    }

    /// Whether the client is behind with what it was sent. A shared subscription then prefers its other members.
    pub fn is_busy(&self) -> bool {
        let OutboundState { congested, queue, in_flight, window, .. } = &self.outbound;
        *congested || !queue.is_empty() || *in_flight >= BUSY_IN_FLIGHT_THRESHOLD.min(window.size())
    }

    /// Whether another message would take the place of one that waits.
    pub fn is_full_for(&self, delivery: &Delivery) -> bool {
        self.is_queue_full_for(delivery.message.weight())
    }

    /// An empty queue takes any one message: the largest packet weighs a little more than the lowest limit allows.
    fn is_queue_full_for(&self, weight: usize) -> bool {
        let OutboundState { queue, queue_bytes, .. } = &self.outbound;
        let is_over =
            queue.len() >= self.config.outbound_queue || queue_bytes + weight > self.config.outbound_queue_bytes;
        is_over && !queue.is_empty()
    }

    /// How many numbered messages the client's window has room for now.
    pub fn available_window(&self) -> usize {
        if self.stage != SessionStage::Online || self.outbound.congested {
            return 0;
        }
        self.outbound.window.size().saturating_sub(self.outbound.in_flight)
    }

    /// A message of QoS 1 or 2 with the packet id that the shell has given it, for a session with an inbox; only with
    /// [`Session::available_window`]. [`SessionAction::Settled`] says when the client is done with it; so is the caller at once where it is
    /// dropped.
    pub fn deliver_with_id(&mut self, delivery: Delivery, id: PacketId, now: BootTime) -> DeliveryOutcome {
        if self.stage != SessionStage::Online {
            return DeliveryOutcome::Dropped(DropReason::Offline);
        }
        // What the client may have had before is no longer ours to drop [MQTT-4.3.3-7].
        if !delivery.dup && delivery.message.is_expired(now) {
            return DeliveryOutcome::Dropped(DropReason::Expired);
        }
        if self.outbound.max_packet_bytes().is_some_and(|limit| !self.fits(&delivery, limit, now)) {
            return DeliveryOutcome::Dropped(DropReason::TooLarge);
        }
        self.outbound.track_external_id(id, OutboundSlot::awaiting(delivery.qos));
        self.write(delivery, Some(id), now);
        DeliveryOutcome::Sent
    }

    /// A message from the inbox that the client received on an earlier connection: only its PUBREL is due.
    pub fn resend_pubrel(&mut self, id: PacketId) {
        if self.stage == SessionStage::Online {
            self.outbound.track_external_id(id, OutboundSlot::AwaitPubComp);
            self.send(Packet::PubRel(Ack::new(id, ReasonCode::Success)));
        }
    }

    /// The answer to [`SessionAction::Received`]: that the client has the message is recorded, and PUBREL may leave.
    pub fn send_pubrel(&mut self, id: PacketId) {
        if self.stage != SessionStage::Online {
            return;
        }
        if let Some(slot @ OutboundSlot::AwaitCommit) = self.outbound.slot(id) {
            *slot = OutboundSlot::AwaitPubComp;
            self.send(Packet::PubRel(Ack::new(id, ReasonCode::Success)));
        }
    }

    /// Whether the client takes a packet of this size [MQTT-3.1.2-24].
    fn fits(&self, delivery: &Delivery, limit: usize, now: BootTime) -> bool {
        let packet_id = (delivery.qos != QoS::AtMostOnce).then_some(PacketId::MIN);
        let outgoing = OutgoingPublish::new(delivery.clone(), packet_id, now);
        codec::publish_len(&outgoing.parts(), self.version).is_ok_and(|len| len <= limit)
    }

    fn write(&mut self, delivery: Delivery, packet_id: Option<PacketId>, now: BootTime) {
        let version = self.version;
        let limit = self.outbound.max_packet_bytes().unwrap_or(usize::MAX);
        let mut outgoing = OutgoingPublish::new(delivery, packet_id, now);
        if let Some(aliases) = &mut self.outbound.aliases {
            aliases.apply(&mut outgoing, |outgoing| {
                codec::publish_len(&outgoing.parts(), version).is_ok_and(|len| len <= limit)
            });
        }
        self.actions.push_back(SessionAction::Deliver(outgoing));
    }

    fn transmit(&mut self, delivery: Delivery, now: BootTime) {
        let packet_id = self.outbound.allocate_id(OutboundSlot::awaiting(delivery.qos));
        if let Some(id) = packet_id
            && delivery.share.is_some()
            && delivery.qos == QoS::AtLeastOnce
        {
            self.outbound.keep_shared(id, delivery.clone(), self.config.outbound_queue_bytes);
        }
        self.write(delivery, packet_id, now);
    }

    fn enqueue(&mut self, delivery: Delivery) -> DeliveryOutcome {
        let weight = delivery.message.weight();
        while self.is_queue_full_for(weight) {
            let oldest = match self.config.overflow {
                OverflowPolicy::DropOldest if weight <= self.config.outbound_queue_bytes => self.outbound.pop(),
                OverflowPolicy::DropOldest | OverflowPolicy::DropNewest => None,
                OverflowPolicy::EndSession => {
                    self.disconnect_over_limit("more waits for the client than inbox.max_messages or inbox.max_bytes allows");
                    None
                }
            };
            let Some(oldest) = oldest else { return DeliveryOutcome::Dropped(DropReason::QueueFull) };
            self.actions.push_back(SessionAction::Dropped { message: oldest.message, reason: DropReason::QueueFull });
        }
        self.outbound.push(delivery);
        DeliveryOutcome::Queued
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
        self.send_queued(now);
    }

    fn send_queued(&mut self, now: BootTime) {
        if self.stage != SessionStage::Online {
            return;
        }
        while self.outbound.can_send()
            && let Some(delivery) = self.outbound.pop()
        {
            if delivery.message.is_expired(now) {
                self.actions.push_back(SessionAction::Dropped { message: delivery.message, reason: DropReason::Expired });
            } else {
                self.transmit(delivery, now);
            }
        }
    }

    /// Frees the place of a message that the client has, or does not want.
    fn settle(&mut self, id: PacketId, now: BootTime) {
        self.outbound.free_id(id);
        if self.outbound.uses_external_ids {
            self.actions.push_back(SessionAction::Settled(id));
        }
        self.send_queued(now);
    }

    pub(in crate::session) fn on_puback(&mut self, puback: &Ack, now: BootTime) {
        match self.outbound.slot(puback.packet_id) {
            Some(OutboundSlot::AwaitPubAck) => {
                self.outbound.window.count_puback(now);
                self.settle(puback.packet_id, now);
            }
            Some(OutboundSlot::AwaitPubRec | OutboundSlot::AwaitCommit | OutboundSlot::AwaitPubComp) => {
                self.fail_protocol(ReasonCode::ProtocolError, "PUBACK for a QoS 2 message");
            }
            // From an earlier connection, perhaps: it harms nobody.
            Some(OutboundSlot::Done) | None => {}
        }
    }

    pub(in crate::session) fn on_pubrec(&mut self, pubrec: &Ack, now: BootTime) {
        let id = pubrec.packet_id;
        let refused = pubrec.reason.is_error();
        let uses_external_ids = self.outbound.uses_external_ids;
        match self.outbound.slot(id) {
            Some(OutboundSlot::AwaitPubRec) if refused => self.settle(id, now),
            Some(slot @ OutboundSlot::AwaitPubRec) if uses_external_ids => {
                *slot = OutboundSlot::AwaitCommit;
                self.actions.push_back(SessionAction::Received(id));
            }
            // The PUBREL is on its way.
            Some(OutboundSlot::AwaitCommit) => {}
            Some(slot @ (OutboundSlot::AwaitPubRec | OutboundSlot::AwaitPubComp)) => {
                *slot = OutboundSlot::AwaitPubComp;
                self.send(Packet::PubRel(Ack::new(id, ReasonCode::Success)));
            }
            Some(OutboundSlot::AwaitPubAck) => self.fail_protocol(ReasonCode::ProtocolError, "PUBREC for a QoS 1 message"),
            Some(OutboundSlot::Done) | None if refused => {}
            Some(OutboundSlot::Done) | None => self.send(Packet::PubRel(Ack::new(id, ReasonCode::PacketIdentifierNotFound))),
        }
    }

    pub(in crate::session) fn on_pubcomp(&mut self, pubcomp: &Ack, now: BootTime) {
        match self.outbound.slot(pubcomp.packet_id) {
            Some(OutboundSlot::AwaitPubComp) => self.settle(pubcomp.packet_id, now),
            Some(OutboundSlot::AwaitPubAck | OutboundSlot::AwaitPubRec | OutboundSlot::AwaitCommit) => {
                self.fail_protocol(ReasonCode::ProtocolError, "PUBCOMP before its PUBREL [MQTT-4.3.3-8]");
            }
            Some(OutboundSlot::Done) | None => {}
        }
    }
}
