//! One inbox: what waits in it, and what becomes of it when it is full.

use std::sync::Arc;

use rollcall_proto::ids::{Epoch, LogIndex, LogTime};
use rollcall_proto::message::SubscriptionIds;
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::shard::{InboxLimits, Overflow, InboxTarget};

use super::bodies::{BodyStore, StoredBody};
use super::effects::ShardEffects;
use super::entries::PackedQueue;

/// Packet ids that inboxes give out: 1 to this. Those above are for what does not come out of an inbox.
pub const MAX_INBOX_PACKET_ID: u64 = 32_767;

/// The packet id under which the message of that position (1 and up) is sent, on whatever node and however often.
/// As long as no position from the oldest one that is not done with plus [`MAX_INBOX_PACKET_ID`] on is sent, no two in flight
/// share one.
pub fn packet_id(position: u64) -> u16 {
    (position.saturating_sub(1) % MAX_INBOX_PACKET_ID + 1) as u16
}

/// A message in an inbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboxEntry {
    /// 0 once it is received.
    pub(super) body_id: u64,
    pub subscription_ids: SubscriptionIds,
    pub qos: QoS,
    /// As the subscriber is to see it.
    pub retain: bool,
    /// Its PUBREC has come: only its PUBREL is still to be sent.
    pub pubrec_received: bool,
}

/// What a persistent session still has to receive, and its QoS 2 state. An idle one takes about 330 bytes: itself, its
/// client id and their places in the page (`an_idle_inbox_is_small`).
#[derive(Debug, Clone, Default)]
pub struct Inbox {
    pub(super) incarnation: Epoch,
    pub(super) epoch: Epoch,
    pub(super) roster_index: LogIndex,
    pub(super) limits: InboxLimits,
    pub(super) next_position: u64,
    pub(super) sent_up_to: u64,
    /// By position.
    pub(super) queue: PackedQueue,
    /// Bytes of the messages in the queue that are still kept.
    pub(super) bytes: u64,
    /// Sorted.
    pub(super) inbound_qos2_ids: Vec<u16>,
    pub(super) inbound_qos2_count: u64,
    pub(super) events_acked_up_to: Option<u64>,
    pub(super) events_sent_up_to: u64,
    /// A connection has it open, or had when its node died.
    pub(super) in_use: bool,
    /// Whoever had it open before has not said how far it came.
    pub(super) unclean: bool,
    pub(super) dropped: u64,
    pub(super) overflowed: bool,
}

impl InboxEntry {
    pub(super) fn new(target: &InboxTarget, body_id: u64) -> Self {
        InboxEntry {
            body_id,
            subscription_ids: target.subscription_ids.as_slice().into(),
            qos: to_qos(target.qos),
            retain: target.retain,
            pubrec_received: false,
        }
    }
}

/// QoS 0 has no place in an inbox; whoever asks for it anyway gets the next higher.
pub(super) fn to_qos(qos: u32) -> QoS {
    if qos == QoS::ExactlyOnce as u32 { QoS::ExactlyOnce } else { QoS::AtLeastOnce }
}

impl Inbox {
    pub(super) fn new(incarnation: Epoch) -> Self {
        Inbox { incarnation, next_position: 1, ..Inbox::default() }
    }

    /// Whether it takes the message, which then has one holder more.
    pub(super) fn push(
        &mut self,
        client_id: &Arc<str>,
        queued: InboxEntry,
        now: LogTime,
        bodies: &mut BodyStore,
        effects: &mut ShardEffects,
    ) -> bool {
        let Some(len) = bodies.get(queued.body_id).map(|body| body.len) else { return false };
        if self.overflowed || !self.apply_overflow_policy(client_id, u64::from(len), now, bodies, effects) {
            self.count_dropped(1, effects);
            return false;
        }
        let position = self.next_position;
        self.next_position += 1;
        bodies.add_ref(queued.body_id);
        self.append(position, queued, bodies);
        true
    }

    /// Adds an entry after all others. Its body must be stored, unless it is received.
    pub(super) fn append(&mut self, position: u64, queued: InboxEntry, bodies: &BodyStore) {
        let body = bodies.get(queued.body_id);
        self.bytes += body.map_or(0, |body| u64::from(body.len));
        self.queue.push(position, queued, body.and_then(StoredBody::expiry), bodies.entry_memory());
    }

    /// By the overflow policy; false where the new message is the one that is dropped.
    fn apply_overflow_policy(
        &mut self,
        client_id: &Arc<str>,
        len: u64,
        now: LogTime,
        bodies: &mut BodyStore,
        effects: &mut ShardEffects,
    ) -> bool {
        if self.fits(len) {
            return true;
        }
        self.drop_expired(now, bodies, &mut effects.freed_spilled_bodies);
        if self.fits(len) {
            return true;
        }
        match Overflow::try_from(self.limits.overflow).unwrap_or(Overflow::DropNewest) {
            Overflow::DropNewest => false,
            Overflow::DropOldest => self.drop_oldest_until_fits(len, bodies, effects),
            Overflow::EndSession => {
                let waiting = self.queue.len() as u64;
                self.mark_overflowed(bodies, &mut effects.freed_spilled_bodies);
                self.count_dropped(waiting, effects);
                effects.overflowed_sessions.push((client_id.clone(), self.incarnation));
                false
            }
        }
    }

    fn fits(&self, len: u64) -> bool {
        let InboxLimits { max_messages, max_bytes, .. } = self.limits;
        (max_messages == 0 || (self.queue.len() as u64) < max_messages)
            && (max_bytes == 0 || self.bytes + len <= max_bytes)
    }

    fn drop_oldest_until_fits(&mut self, len: u64, bodies: &mut BodyStore, effects: &mut ShardEffects) -> bool {
        if self.limits.max_bytes != 0 && len > self.limits.max_bytes {
            return false;
        }
        while !self.fits(len) {
            let Some(position) = self.oldest_to_drop() else { return false };
            self.remove_entry(position, bodies, &mut effects.freed_spilled_bodies);
            self.count_dropped(1, effects);
        }
        true
    }

    /// Rather one that was never sent. A received one is the client's already: what waits is the rest of its handshake.
    fn oldest_to_drop(&self) -> Option<u64> {
        let mut unsent = self.queue.iter_from(self.sent_up_to + 1).filter(|(_, queued)| !queued.pubrec_received);
        let mut any = self.queue.iter().filter(|(_, queued)| !queued.pubrec_received);
        unsent.next().or_else(|| any.next()).map(|(position, _)| position)
    }

    fn count_dropped(&mut self, messages: u64, effects: &mut ShardEffects) {
        self.dropped += messages;
        effects.dropped_messages += messages;
    }

    /// Whether there was such a position.
    pub(super) fn remove_entry(&mut self, position: u64, bodies: &mut BodyStore, freed: &mut Vec<u64>) -> bool {
        let Some(queued) = self.queue.remove(position) else { return false };
        self.release_body(queued.body_id, bodies, freed);
        true
    }

    /// Only a QoS 2 message is received.
    pub(super) fn mark_pubrec_received(&mut self, position: u64, bodies: &mut BodyStore, freed: &mut Vec<u64>) {
        let queued = self.queue.get(position).filter(|queued| queued.qos == QoS::ExactlyOnce && !queued.pubrec_received);
        let Some(queued) = queued else { return };
        self.queue.mark_received(position);
        self.release_body(queued.body_id, bodies, freed);
    }

    fn release_body(&mut self, id: u64, bodies: &mut BodyStore, freed: &mut Vec<u64>) {
        let Some(body) = bodies.get(id) else { return };
        self.bytes -= u64::from(body.len);
        bodies.release(id, freed);
    }

    /// Messages up to this position may have been sent; nothing that is not there yet can have been.
    pub(super) fn mark_sent(&mut self, position: u64) {
        self.sent_up_to = self.sent_up_to.max(position.min(self.next_position - 1));
    }

    /// How many there were. What is received has nothing left that could expire.
    pub(super) fn drop_expired(&mut self, now: LogTime, bodies: &mut BodyStore, freed: &mut Vec<u64>) -> u64 {
        let expired: Vec<u64> = self.expired_positions(now, bodies).collect();
        for position in &expired {
            self.remove_entry(*position, bodies, freed);
        }
        self.queue.update_next_expiry(now, expiry_of(self.sent_up_to, bodies));
        expired.len() as u64
    }

    /// The positions of the messages that have expired.
    pub(super) fn expired_positions(&self, now: LogTime, bodies: &BodyStore) -> impl Iterator<Item = u64> {
        self.queue.expired(now, expiry_of(self.sent_up_to, bodies))
    }

    /// Before it goes, or is emptied.
    pub(super) fn release_all(&self, bodies: &mut BodyStore, freed: &mut Vec<u64>) {
        for (_, queued) in self.queue.iter().filter(|(_, queued)| queued.body_id != 0) {
            bodies.release(queued.body_id, freed);
        }
    }

    fn mark_overflowed(&mut self, bodies: &mut BodyStore, freed: &mut Vec<u64>) {
        self.release_all(bodies, freed);
        self.overflowed = true;
        self.queue = PackedQueue::default();
        self.bytes = 0;
    }

    /// The epoch at which the session began.
    pub fn incarnation(&self) -> Epoch {
        self.incarnation
    }

    /// Epoch of the connection that opened it last: only that one may acknowledge and publish.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Index of the roster that the node that opened it last had applied.
    pub fn roster_index(&self) -> u64 {
        self.roster_index.0
    }

    pub fn limits(&self) -> InboxLimits {
        self.limits
    }

    /// Position of the next message; the first has 1.
    pub fn next_position(&self) -> u64 {
        self.next_position
    }

    /// Messages up to this position may have been sent.
    pub fn sent_up_to(&self) -> u64 {
        self.sent_up_to
    }

    /// Messages that are not done with.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Bytes of the messages that wait, without those that were received.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Packet ids of the client's own QoS 2 messages that are not complete; sorted.
    pub fn inbound_qos2_ids(&self) -> &[u16] {
        &self.inbound_qos2_ids
    }

    /// Number of its last QoS 2 message.
    pub fn inbound_qos2_count(&self) -> u64 {
        self.inbound_qos2_count
    }

    /// `seq` of the last lifecycle event that the client is done with.
    pub fn events_acked_up_to(&self) -> Option<u64> {
        self.events_acked_up_to
    }

    /// Events up to this one may have been sent.
    pub fn events_sent_up_to(&self) -> u64 {
        self.events_sent_up_to
    }

    /// Whether the connection before the present one may have sent more than is known here: then everything counts as
    /// sent that was there when it was opened.
    pub fn is_unclean(&self) -> bool {
        self.unclean
    }

    /// Messages that the overflow policy has dropped.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// It has overflowed and is to end: it takes nothing more.
    pub fn is_overflowed(&self) -> bool {
        self.overflowed
    }
}

/// Tells when an entry expires. One that may have been sent does not expire any more [MQTT-4.3.3-7].
pub(super) fn expiry_of(sent_up_to: u64, bodies: &BodyStore) -> impl Fn(u64, &InboxEntry) -> Option<LogTime> {
    move |position, queued| if position > sent_up_to { bodies.get(queued.body_id)?.expiry() } else { None }
}
