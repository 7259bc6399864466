//! The session's sending of messages to the client, and its handling of their acknowledgements.

use super::{BUSY_IN_FLIGHT_THRESHOLD, FIRST_GROUP_PACKET_ID, OutboundSlot, OutboundState};
use crate::codec;
use crate::message::{Delivery, OutgoingPublish};
use crate::packet::{Ack, Packet, PacketId, QoS};
use crate::reason::ReasonCode;
use crate::session::{DeliveryOutcome, DropReason, OverflowPolicy, Session, SessionAction, SessionStage};
use crate::tenant::{self, QueueUse};
use crate::time::BootTime;
use crate::topic::MAX_TOPIC_LEN;
use crate::tracker::DeliveryStage;

/// Drops a message, and tells its tracker why.
fn drop_delivery(delivery: &Delivery, reason: DropReason) -> DeliveryOutcome {
    delivery.set_stage(DeliveryStage::Dropped(reason));
    DeliveryOutcome::Dropped(reason)
}

impl Session {
    /// Sends or queues a message for the client. QoS 0 is sent immediately, and QoS 1 and 2 when the send window has
    /// space. A persistent session must get QoS 1 and 2 through [`Session::deliver_with_id`] instead.
    pub fn deliver(&mut self, delivery: Delivery, now: BootTime) -> DeliveryOutcome {
        if self.stage != SessionStage::Online {
            return drop_delivery(&delivery, DropReason::Offline);
        }
        if self.is_foreign(&delivery.message.topic) {
            return drop_delivery(&delivery, DropReason::OutsideTenant);
        }
        if delivery.message.is_expired(now) {
            return drop_delivery(&delivery, DropReason::Expired);
        }
        if !self.accepts_size_of(&delivery, now) {
            return drop_delivery(&delivery, DropReason::TooLarge);
        }
        if delivery.qos == QoS::AtMostOnce {
            if self.is_congested() {
                return drop_delivery(&delivery, DropReason::Congested);
            }
            delivery.set_stage(DeliveryStage::Sent);
            self.emit_publish(delivery, None, now);
            return DeliveryOutcome::Sent;
        }
        if self.has_inbox {
            debug_assert!(false, "QoS 1 or 2 message bypassed the inbox");
            return drop_delivery(&delivery, DropReason::Offline);
        }
        if self.outbound.queue.is_empty() && self.can_send() {
            self.send_with_new_id(delivery, now);
            return DeliveryOutcome::Sent;
        }
        self.enqueue(delivery)
    }

    /// Returns whether too much waits for the client's socket, or for a SUBACK.
    fn is_congested(&self) -> bool {
        self.outbound.congested || self.requests.held_bytes() > self.config.max_queued_bytes
    }

    fn can_send(&self) -> bool {
        !self.is_congested() && self.outbound.has_room()
    }

    /// Returns whether the client is falling behind, so that shared subscriptions should prefer other members.
    pub fn is_busy(&self) -> bool {
        let OutboundState { congested, queue, in_flight, window, .. } = &self.outbound;
        *congested || !queue.is_empty() || *in_flight >= BUSY_IN_FLIGHT_THRESHOLD.min(window.size())
    }

    /// Returns whether queuing this message would overflow the outbound queue.
    pub fn is_full_for(&self, delivery: &Delivery) -> bool {
        self.is_queue_full_for(delivery.message.memory_bytes()) || self.exceeds_share(delivery)
    }

    /// Gives each tenant a share of the queue from now on, unless the client belongs to one. Call it once the cluster has tenants.
    pub fn divide_queue_among_tenants(&mut self) {
        // Whoever has chosen to end the session must not lose messages before that.
        self.outbound.has_tenant_shares = self.tenant().is_none() && self.config.overflow != OverflowPolicy::EndSession;
    }

    /// Returns whether queuing the message would exceed the share of its tenant.
    fn exceeds_share(&self, delivery: &Delivery) -> bool {
        let queue = &self.outbound.queue;
        let len = delivery.message.memory_bytes() as u64;
        // An empty queue accepts any message, unless it could not drop that again for the messages of others.
        self.outbound.has_tenant_shares
            && !(queue.is_empty() && self.config.overflow == OverflowPolicy::DropOldest)
            && tenant::holder_of(&delivery.message.topic)
                .is_some_and(|name| !queue.held_by(name).is_within_share(len, queue.total(), self.queue_limits()))
    }

    fn queue_limits(&self) -> QueueUse {
        QueueUse { messages: self.config.max_queued_messages as u64, bytes: self.config.max_queued_bytes as u64 }
    }

    /// Returns whether dropping queued messages can make room for this one.
    fn can_make_room_for(&self, delivery: &Delivery) -> bool {
        let queue = &self.outbound.queue;
        let len = delivery.message.memory_bytes() as u64;
        let arriving = tenant::holder_of(&delivery.message.topic);
        if !self.outbound.has_tenant_shares || arriving.is_some_and(|name| queue.held_by(name).bytes >= len) {
            return len <= self.queue_limits().bytes;
        }
        queue.total().can_make_room(
            queue.holders(),
            queue.iter().map(Delivery::holder_and_size),
            arriving,
            len,
            self.queue_limits(),
        )
    }

    /// Returns which queued message makes room for this one, or `None` if this one must be dropped instead.
    fn index_to_drop_for(&self, delivery: &Delivery) -> Option<usize> {
        if !self.outbound.has_tenant_shares {
            return Some(0);
        }
        let queue = &self.outbound.queue;
        let arriving = tenant::holder_of(&delivery.message.topic);
        let len = delivery.message.memory_bytes() as u64;
        let with_majority = arriving.filter(|name| queue.held_by(name).is_majority_of(queue.total()));
        let largest = || queue.total().largest_holder(queue.holders(), arriving, len, self.queue_limits());
        queue.oldest_of(with_majority.or_else(largest))
    }

    /// Returns whether a message of this size would overflow the queue. An empty queue accepts any message, because the
    /// largest packet takes slightly more memory than the lowest allowed limit.
    fn is_queue_full_for(&self, message_bytes: usize) -> bool {
        let QueueUse { messages, bytes } = self.outbound.queue.total();
        let is_over = messages as usize >= self.config.max_queued_messages
            || bytes as usize + message_bytes > self.config.max_queued_bytes;
        is_over && messages > 0
    }

    /// Returns how many more messages [`Session::deliver_with_id`] may send now.
    pub fn available_window(&self) -> usize {
        if self.stage != SessionStage::Online || self.is_congested() {
            return 0;
        }
        self.outbound.window.size().saturating_sub(self.outbound.in_flight)
    }

    /// Returns how many messages may be in flight to the client at present.
    pub fn window_size(&self) -> usize {
        self.outbound.window.size()
    }

    /// Sends a QoS 1 or 2 message from an inbox or a group's queue, with a packet id that the caller assigned. Call it
    /// only within [`Session::available_window`].
    ///
    /// [`SessionAction::Settled`] follows when the client has acknowledged the message. If it is dropped, the caller
    /// must settle it.
    pub fn deliver_with_id(&mut self, delivery: Delivery, id: PacketId, now: BootTime) -> DeliveryOutcome {
        if self.stage != SessionStage::Online {
            return DeliveryOutcome::Dropped(DropReason::Offline);
        }
        if self.is_foreign(&delivery.message.topic) {
            return DeliveryOutcome::Dropped(DropReason::OutsideTenant);
        }
        // A message that may have been sent before must not be dropped as expired [MQTT-4.3.3-7].
        if !delivery.dup && delivery.message.is_expired(now) {
            return DeliveryOutcome::Dropped(DropReason::Expired);
        }
        if !self.accepts_size_of(&delivery, now) {
            return DeliveryOutcome::Dropped(DropReason::TooLarge);
        }
        self.outbound.track_external_id(id, OutboundSlot::awaiting(delivery.qos));
        self.emit_publish(delivery, Some(id), now);
        DeliveryOutcome::Sent
    }

    /// Sends the PUBREL for an inbox message whose PUBREC arrived on an earlier connection.
    pub fn resend_pubrel(&mut self, id: PacketId) {
        if self.stage == SessionStage::Online {
            self.outbound.track_external_id(id, OutboundSlot::AwaitPubComp);
            self.send(Packet::PubRel(Ack::new(id, ReasonCode::Success)));
        }
    }

    /// Sends the PUBREL after the PUBREC has been committed, in response to [`SessionAction::CommitPubRec`].
    pub fn send_pubrel(&mut self, id: PacketId) {
        if self.stage != SessionStage::Online {
            return;
        }
        if let Some(slot @ OutboundSlot::AwaitCommit) = self.outbound.slot(id) {
            *slot = OutboundSlot::AwaitPubComp;
            self.send(Packet::PubRel(Ack::new(id, ReasonCode::Success)));
        }
    }

    /// Returns the client's Maximum Packet Size, if it has set one.
    pub fn max_outbound_packet_bytes(&self) -> Option<usize> {
        self.outbound.max_packet_bytes()
    }

    /// Returns whether the encoded message is within the client's maximum packet size [MQTT-3.1.2-24].
    pub fn accepts_size_of(&self, delivery: &Delivery, now: BootTime) -> bool {
        // The full name of a tenant's topic can be too long for a packet to the platform.
        let has_long_name = || {
            let response_topic =
                delivery.message.properties.as_ref().and_then(|properties| properties.response_topic.as_ref());
            delivery.message.topic.len().max(response_topic.map_or(0, |topic| topic.len())) > MAX_TOPIC_LEN
        };
        let Some(limit) = self.outbound.max_packet_bytes().or_else(|| has_long_name().then_some(usize::MAX)) else {
            return true;
        };
        let packet_id = (delivery.qos != QoS::AtMostOnce).then_some(PacketId::MIN);
        let outgoing = self.prepare_publish(delivery.clone(), packet_id, now);
        codec::publish_len(&outgoing.parts(), self.version).is_ok_and(|len| len <= limit)
    }

    #[inline]
    fn prepare_publish(&self, delivery: Delivery, packet_id: Option<PacketId>, now: BootTime) -> OutgoingPublish {
        let mut outgoing = OutgoingPublish::new(delivery, packet_id, self.tenant(), now);
        if self.config.publisher_properties && self.is_v5() {
            outgoing.name_publisher(self.tenant());
        }
        outgoing
    }

    /// Emits [`SessionAction::Deliver`] for a message, with a topic alias if one applies. A message never precedes the
    /// SUBACK of its subscription.
    fn emit_publish(&mut self, delivery: Delivery, packet_id: Option<PacketId>, now: BootTime) {
        let version = self.version;
        let limit = self.outbound.max_packet_bytes().unwrap_or(usize::MAX);
        let mut outgoing = self.prepare_publish(delivery, packet_id, now);
        if let Some(aliases) = &mut self.outbound.aliases {
            aliases.apply(&mut outgoing, |outgoing| {
                codec::publish_len(&outgoing.parts(), version).is_ok_and(|len| len <= limit)
            });
        }
        if let Some(outgoing) = self.requests.hold(outgoing) {
            self.actions.push_back(SessionAction::Deliver(outgoing));
        }
    }

    /// Allocates a packet id for a QoS 1 or 2 message and sends it.
    fn send_with_new_id(&mut self, delivery: Delivery, now: BootTime) {
        let packet_id = self.outbound.allocate_id(OutboundSlot::awaiting(delivery.qos));
        if let Some(id) = packet_id
            && delivery.share.is_some()
            && delivery.qos == QoS::AtLeastOnce
        {
            self.outbound.keep_shared(id, delivery.clone(), self.config.max_queued_bytes);
        }
        if let Some((id, tracker)) = packet_id.zip(delivery.tracker.as_ref()) {
            tracker.set_stage(DeliveryStage::InFlight);
            self.outbound.trackers.get_or_insert_default().insert(id, tracker.clone());
        }
        self.emit_publish(delivery, packet_id, now);
    }

    /// Queues a message behind the send window, and applies the overflow policy if the queue or its tenant's share is full.
    fn enqueue(&mut self, delivery: Delivery) -> DeliveryOutcome {
        let message_bytes = delivery.message.memory_bytes();
        let can_make_room = self.is_full_for(&delivery) && self.can_make_room_for(&delivery);
        while self.is_full_for(&delivery) {
            let oldest = match self.config.overflow {
                OverflowPolicy::DropOldest if can_make_room => {
                    match self.index_to_drop_for(&delivery) {
                        // It is only too large for a share. It makes room itself when that is needed.
                        None if !self.is_queue_full_for(message_bytes) => break,
                        index => index.and_then(|index| self.outbound.queue.remove(index)),
                    }
                }
                OverflowPolicy::DropOldest | OverflowPolicy::DropNewest => None,
                OverflowPolicy::EndSession => {
                    self.disconnect_over_limit(
                        "more waits for the client than inbox.max_messages or inbox.max_bytes allows",
                    );
                    None
                }
            };
            let Some(oldest) = oldest else { return drop_delivery(&delivery, DropReason::QueueFull) };
            oldest.set_stage(DeliveryStage::Dropped(DropReason::QueueFull));
            self.actions.push_back(SessionAction::Dropped { message: oldest.message, reason: DropReason::QueueFull });
        }
        self.outbound.push(delivery);
        DeliveryOutcome::Queued
    }

    /// Takes the shared subscription messages to redeliver to another member after the connection has closed:
    /// unacknowledged ones for QoS 1, and unsent ones for QoS 2 [MQTT-4.8.2-4], [MQTT-4.8.2-5]. Those in flight come
    /// before the queued ones.
    pub fn take_shared(&mut self) -> Vec<Delivery> {
        let in_flight = self.outbound.shared.take().map(|shared| shared.deliveries).unwrap_or_default().into_values();
        let queued = self.outbound.queue.take_all().into_iter().filter(|delivery| delivery.share.is_some());
        in_flight.chain(queued).collect()
    }

    /// Returns how many queued messages no other client will get if the connection ends now.
    pub fn queued_unshared(&self) -> usize {
        self.outbound.queue.iter().filter(|delivery| delivery.share.is_none()).count()
    }

    /// Sets whether the client is reading too slowly. While it is, QoS 0 messages are dropped and the others are
    /// queued.
    pub fn set_congested(&mut self, congested: bool, now: BootTime) {
        self.outbound.congested = congested;
        self.send_queued(now);
    }

    /// Sends queued messages while the window has space, and drops the expired ones.
    pub(in crate::session) fn send_queued(&mut self, now: BootTime) {
        if self.stage != SessionStage::Online {
            return;
        }
        while self.can_send()
            && let Some(delivery) = self.outbound.queue.pop()
        {
            if delivery.message.is_expired(now) {
                delivery.set_stage(DeliveryStage::Dropped(DropReason::Expired));
                self.actions
                    .push_back(SessionAction::Dropped { message: delivery.message, reason: DropReason::Expired });
            } else {
                self.send_with_new_id(delivery, now);
            }
        }
    }

    /// Frees the packet id of a message that the client has acknowledged or rejected.
    fn settle(&mut self, id: PacketId, reason: ReasonCode, now: BootTime) {
        self.outbound.free_id(id);
        if self.outbound.is_external(id) {
            let is_refused = reason.is_error() && id.get() < FIRST_GROUP_PACKET_ID;
            self.actions.push_back(if is_refused {
                SessionAction::Refused(id, reason)
            } else {
                SessionAction::Settled(id)
            });
        }
        self.send_queued(now);
    }

    pub(in crate::session) fn on_puback(&mut self, puback: &Ack, now: BootTime) {
        match self.outbound.slot(puback.packet_id) {
            Some(OutboundSlot::AwaitPubAck) => {
                self.outbound.window.count_puback(now);
                self.outbound.report_answer(puback.packet_id, puback.reason);
                if puback.reason.is_error() && puback.packet_id.get() >= FIRST_GROUP_PACKET_ID {
                    self.outbound.free_id(puback.packet_id);
                    self.actions.push_back(SessionAction::Rejected(puback.packet_id));
                    self.send_queued(now);
                } else {
                    self.settle(puback.packet_id, puback.reason, now);
                }
            }
            Some(OutboundSlot::AwaitPubRec | OutboundSlot::AwaitCommit | OutboundSlot::AwaitPubComp) => {
                self.fail_protocol(ReasonCode::ProtocolError, "PUBACK for a QoS 2 message");
            }
            // Ignore it: it may belong to an earlier connection.
            Some(OutboundSlot::Done) | None => {}
        }
    }

    pub(in crate::session) fn on_pubrec(&mut self, pubrec: &Ack, now: BootTime) {
        let id = pubrec.packet_id;
        let refused = pubrec.reason.is_error();
        let is_from_inbox = self.outbound.uses_external_ids && id.get() < FIRST_GROUP_PACKET_ID;
        if self.outbound.slot(id) == Some(&mut OutboundSlot::AwaitPubRec) {
            self.outbound.report_answer(id, pubrec.reason);
        }
        match self.outbound.slot(id) {
            Some(OutboundSlot::AwaitPubRec) if refused => self.settle(id, pubrec.reason, now),
            Some(slot @ OutboundSlot::AwaitPubRec) if is_from_inbox => {
                *slot = OutboundSlot::AwaitCommit;
                self.actions.push_back(SessionAction::CommitPubRec(id));
            }
            // The PUBREL follows when the commit completes.
            Some(OutboundSlot::AwaitCommit) => {}
            Some(slot @ (OutboundSlot::AwaitPubRec | OutboundSlot::AwaitPubComp)) => {
                *slot = OutboundSlot::AwaitPubComp;
                self.send(Packet::PubRel(Ack::new(id, ReasonCode::Success)));
            }
            Some(OutboundSlot::AwaitPubAck) => {
                self.fail_protocol(ReasonCode::ProtocolError, "PUBREC for a QoS 1 message")
            }
            Some(OutboundSlot::Done) | None if refused => {}
            Some(OutboundSlot::Done) | None => {
                self.send(Packet::PubRel(Ack::new(id, ReasonCode::PacketIdentifierNotFound)))
            }
        }
    }

    /// Returns whether the client has sent PUBREC, but not yet PUBCOMP, for a packet id that the caller has assigned.
    pub fn awaits_pubcomp(&self, id: PacketId) -> bool {
        self.outbound.external_slots.get(&id) == Some(&OutboundSlot::AwaitPubComp)
    }

    pub(in crate::session) fn on_pubcomp(&mut self, pubcomp: &Ack, now: BootTime) {
        match self.outbound.slot(pubcomp.packet_id) {
            Some(OutboundSlot::AwaitPubComp) => self.settle(pubcomp.packet_id, ReasonCode::Success, now),
            Some(OutboundSlot::AwaitPubAck | OutboundSlot::AwaitPubRec | OutboundSlot::AwaitCommit) => {
                self.fail_protocol(ReasonCode::ProtocolError, "PUBCOMP before its PUBREL [MQTT-4.3.3-8]");
            }
            Some(OutboundSlot::Done) | None => {}
        }
    }
}
