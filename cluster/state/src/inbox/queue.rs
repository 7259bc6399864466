//! A single inbox: its queue and its delivery progress.

use rollcall_proto::message::SubscriptionIds;
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::{Epoch, LogIndex, LogTime};
use rollcall_schema::shard::{DeadLetterNote, DeliveryEnd, DeliveryEndKind, InboxLimits, InboxTarget, entry_note};

use super::bodies::{BodyStore, StoredBody};
use super::effects::ShardEffects;
use super::entries::PackedQueue;
use super::extras::InboxExtras;
use super::tenant_shares::TenantShares;

/// The highest packet id for messages from an inbox. Higher ids are reserved for messages that bypass the inbox.
pub const MAX_INBOX_PACKET_ID: u64 = 32_767;

/// Returns the packet id for the message at an inbox position, which starts at 1.
///
/// The id is the same on every node and for every retransmission. Ids in flight are unique as long as all sent
/// positions are less than [`MAX_INBOX_PACKET_ID`] past the oldest unacknowledged one.
pub fn packet_id(position: u64) -> u16 {
    (position.saturating_sub(1) % MAX_INBOX_PACKET_ID + 1) as u16
}

/// One queued message of an inbox: a reference to its body, and how to deliver it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboxEntry {
    /// The id of the message body. 0 once the PUBREC has arrived.
    pub(super) body_id: u64,
    pub subscription_ids: SubscriptionIds,
    pub qos: QoS,
    /// The RETAIN flag that the subscriber receives.
    pub retain: bool,
    /// The client has sent PUBREC, so only PUBREL remains to be sent.
    pub pubrec_received: bool,
    /// Whether the end of the delivery yields a receipt. At QoS 2, the PUBREC is that end.
    pub wants_receipt: bool,
}

/// The messages that a persistent session has yet to receive, and the state of its own QoS 2 publishes.
///
/// An idle inbox takes about 330 bytes, including its client id and its slot in the page (see the test
/// `idle_inbox_is_small`). Fields without a comment are described at their accessors.
#[derive(Debug, Clone, Default)]
pub struct Inbox {
    pub(super) incarnation: Epoch,
    pub(super) epoch: Epoch,
    pub(super) roster_index: LogIndex,
    pub(super) limits: InboxLimits,
    pub(super) next_position: u64,
    pub(super) sent_up_to: u64,
    pub(super) presumed_sent: u32,
    pub(super) queue: PackedQueue,
    /// The total size of the queued bodies.
    pub(super) bytes: u64,
    pub(super) extras: Option<Box<InboxExtras>>,
    pub(super) inbound_qos2_count: u64,
    pub(super) events_acked_up_to: Option<u64>,
    pub(super) events_sent_up_to: u64,
    /// A connection has the inbox open, or had it open when its node died.
    pub(super) in_use: bool,
    /// The previous connection did not record its final progress.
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
            wants_receipt: target.wants_receipt,
            pubrec_received: false,
        }
    }
}

/// Converts a QoS from the log. Inboxes hold no QoS 0 messages, so anything other than 2 becomes 1.
pub(super) fn to_qos(qos: u32) -> QoS {
    if qos == QoS::ExactlyOnce as u32 { QoS::ExactlyOnce } else { QoS::AtLeastOnce }
}

impl Inbox {
    pub(super) fn new(incarnation: Epoch) -> Self {
        Inbox { incarnation, next_position: 1, ..Inbox::default() }
    }

    /// Appends a message that was admitted, and adds a reference to its body.
    pub(super) fn push(
        &mut self,
        queued: InboxEntry,
        note: Option<&entry_note::Kind>,
        now: LogTime,
        bodies: &mut BodyStore,
    ) {
        let position = self.next_position;
        self.next_position += 1;
        bodies.add_ref(queued.body_id);
        self.append(position, queued, bodies);
        let Some(mut note) = note.cloned() else { return };
        if let entry_note::Kind::DeadLetter(DeadLetterNote { stored_at_ms, .. }) = &mut note {
            *stored_at_ms = now.0;
            // This keeps the dead letter from expiring.
            self.mark_sent(position);
        }
        self.extras_mut().notes.insert(position, note);
    }

    /// Appends an entry without checking the limits or adding a reference. Its body must be stored, unless its PUBREC
    /// has arrived.
    pub(super) fn append(&mut self, position: u64, queued: InboxEntry, bodies: &mut BodyStore) {
        let body = bodies.get(queued.body_id);
        let len = body.map_or(0, |body| u64::from(body.len));
        self.queue.push(position, queued, body.and_then(StoredBody::expiry), bodies.entry_memory());
        self.bytes += len;
        bodies.tenants.add_queued(self, len);
    }

    /// Removes the entry at `position` of a group's inbox, and releases its body. Returns whether it existed.
    pub(super) fn remove_entry(&mut self, position: u64, bodies: &mut BodyStore) -> bool {
        let Some(queued) = self.queue.remove(position) else { return false };
        self.remove_note(position);
        self.remove_from_share(position);
        self.release_body(queued.body_id, bodies);
        true
    }

    /// Records the PUBREC for the entry at `position`, and releases its body. Ignored unless the entry has QoS 2.
    pub(super) fn mark_pubrec_received(
        &mut self,
        client_id: &str,
        position: u64,
        bodies: &mut BodyStore,
        effects: &mut ShardEffects,
    ) {
        let queued =
            self.queue.get(position).filter(|queued| queued.qos == QoS::ExactlyOnce && !queued.pubrec_received);
        let Some(queued) = queued else { return };
        if queued.wants_receipt {
            effects.add_receipt(
                client_id,
                queued.body_id,
                DeliveryEnd::new(DeliveryEndKind::Acknowledged, true),
                bodies,
            );
        }
        self.queue.mark_pubrec_received(position);
        self.remove_note(position);
        self.remove_from_share(position);
        self.release_body(queued.body_id, bodies);
    }

    pub(super) fn release_body(&mut self, id: u64, bodies: &mut BodyStore) {
        let Some(len) = bodies.get(id).map(|body| u64::from(body.len)) else { return };
        self.bytes -= len;
        bodies.tenants.remove_queued(self, len);
        bodies.release(id);
    }

    /// Numbers a QoS 2 message that leaves this inbox or its client. The number is above `base_number`, and so above any
    /// that other shards remember from before a recovery.
    pub(super) fn next_handoff_number(&mut self, base_number: u64) -> u64 {
        self.inbound_qos2_count = self.inbound_qos2_count.max(base_number) + 1;
        self.inbound_qos2_count
    }

    /// Records that messages up to `position` may have been sent. The position is capped at the last message.
    pub(super) fn mark_sent(&mut self, position: u64) {
        let reported = self.reported_sent_up_to().max(position.min(self.next_position - 1));
        self.sent_up_to = self.sent_up_to.max(reported);
        self.presumed_sent = (self.sent_up_to - reported) as u32;
    }

    /// Records that any queued message may have been sent, but lets those expire that no connection has reported.
    pub(super) fn presume_all_sent(&mut self) {
        let reported = self.reported_sent_up_to();
        self.sent_up_to = self.next_position - 1;
        self.presumed_sent = u32::try_from(self.sent_up_to - reported).unwrap_or(u32::MAX);
    }

    /// Returns the position up to which messages no longer expire.
    pub(super) fn reported_sent_up_to(&self) -> u64 {
        self.sent_up_to - u64::from(self.presumed_sent)
    }

    /// Removes the expired messages, and returns how many there were.
    pub(super) fn drop_expired(
        &mut self,
        client_id: &str,
        now: LogTime,
        bodies: &mut BodyStore,
        effects: &mut ShardEffects,
    ) -> u64 {
        if !self.queue.may_expire_by(now) {
            return 0;
        }
        let expired: Vec<u64> = self.expired_positions(now, bodies).collect();
        for position in &expired {
            let end = self.end_without_connection(*position, DeliveryEndKind::Expired);
            self.end_delivery(client_id, *position, end, bodies, effects);
        }
        self.queue.update_next_expiry(now, expiry_of(self.reported_sent_up_to(), bodies));
        let count = expired.len() as u64;
        self.count_removals(|counts| counts.expired += count);
        effects.expired_messages += count;
        if count > 0 {
            effects.expired_inboxes.push((client_id.into(), count));
        }
        count
    }

    /// Returns the positions of the messages that have expired at `now`.
    pub(super) fn expired_positions(&self, now: LogTime, bodies: &BodyStore) -> impl Iterator<Item = u64> {
        self.queue.expired_positions(now, expiry_of(self.reported_sent_up_to(), bodies))
    }

    /// Releases the bodies of all entries. Call it before the inbox is removed or emptied.
    pub(super) fn release_all(&self, bodies: &mut BodyStore) {
        bodies.tenants.remove_queued(self, self.bytes);
        for (_, queued) in self.queue.iter().filter(|(_, queued)| queued.body_id != 0) {
            bodies.release(queued.body_id);
        }
    }

    /// Removes all messages. Positions are not reused.
    pub(super) fn clear(&mut self, bodies: &mut BodyStore) {
        self.release_all(bodies);
        self.queue = PackedQueue::default();
        self.bytes = 0;
        if let Some(extras) = &mut self.extras {
            extras.notes.clear();
            extras.shares = TenantShares::default();
        }
    }

    /// Returns the epoch at which the session began.
    pub fn incarnation(&self) -> Epoch {
        self.incarnation
    }

    /// Returns the epoch of the connection that opened the inbox last. Only that connection may acknowledge and
    /// publish.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the highest index of the roster's log at which the inbox was opened.
    pub fn roster_index(&self) -> u64 {
        self.roster_index.0
    }

    pub fn limits(&self) -> InboxLimits {
        self.limits
    }

    /// Returns the position that the next message gets. The first one gets 1.
    pub fn next_position(&self) -> u64 {
        self.next_position
    }

    /// Returns the position up to which messages may have been sent to the client.
    pub fn sent_up_to(&self) -> u64 {
        self.sent_up_to
    }

    /// Returns how many of the last positions up to [`Self::sent_up_to`] count as sent only because a connection has crashed.
    pub fn presumed_sent(&self) -> u32 {
        self.presumed_sent
    }

    /// Returns the number of messages that are not fully acknowledged.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn contains(&self, position: u64) -> bool {
        self.queue.get(position).is_some()
    }

    /// Returns the total size of the queued messages, not counting those whose PUBREC has arrived.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the handoff number of the last QoS 2 publish that was received from the client.
    pub fn inbound_qos2_count(&self) -> u64 {
        self.inbound_qos2_count
    }

    /// Returns the sequence number of the last lifecycle event that the client has acknowledged.
    pub fn events_acked_up_to(&self) -> Option<u64> {
        self.events_acked_up_to
    }

    /// Returns the sequence number up to which lifecycle events may have been sent to the client.
    pub fn events_sent_up_to(&self) -> u64 {
        self.events_sent_up_to
    }

    /// Returns whether the connection that opened it last has not recorded its end.
    pub fn is_in_use(&self) -> bool {
        self.in_use
    }

    /// Returns whether the previous connection ended without recording its progress. If so, every message that was
    /// queued when the inbox was reopened counts as sent.
    pub fn is_unclean(&self) -> bool {
        self.unclean
    }

    /// Returns the number of messages that the overflow policy has dropped.
    pub fn dropped_count(&self) -> u64 {
        self.dropped
    }

    /// Returns whether the inbox has overflowed under the end-session policy. It then accepts no more messages.
    pub fn is_overflowed(&self) -> bool {
        self.overflowed
    }
}

/// Returns a function that gives the expiry of an entry. A message that may have been sent no longer expires
/// [MQTT-4.3.3-7].
pub(super) fn expiry_of(sent_up_to: u64, bodies: &BodyStore) -> impl Fn(u64, &InboxEntry) -> Option<LogTime> {
    move |position, queued| if position > sent_up_to { bodies.get(queued.body_id)?.expiry() } else { None }
}
