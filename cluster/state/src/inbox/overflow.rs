//! Admits a message to an inbox within its limits, and applies its overflow policy.

use std::sync::Arc;

use rollcall_proto::tenant::Tenant;
use rollcall_schema::ids::LogTime;
use rollcall_schema::shard::{DeliveryEndKind, InboxLimits, Overflow};

use super::bodies::{BodyRef, BodyStore};
use super::effects::ShardEffects;
use super::queue::Inbox;
use crate::receipts::is_receipt_body;

/// How many messages an inbox takes beyond its limit, if they may be neither dropped nor refused.
const HEADROOM_MESSAGES: u64 = 10_000;
/// The same in bytes.
const HEADROOM_BYTES: u64 = 64 << 20;

/// Where a new message comes from, which decides what a full inbox may do with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageOrigin {
    /// Its sender waits for the outcome, and keeps the message if it is rejected.
    Refusable,
    /// It was accepted elsewhere, like a will, a delayed message or a QoS 2 message in its publisher's shard.
    Accepted,
    /// It moves from a group's queue to a member. It is never dropped, and displaces no other message.
    GroupQueue,
    /// It is a retained message for a new subscription, which can get it again by subscribing again. It displaces no
    /// other message, and does not end the session.
    RetainedScan,
}

/// A message that is offered to an inbox.
#[derive(Clone, Copy)]
pub(super) struct NewMessage<'a> {
    pub len: u64,
    pub origin: MessageOrigin,
    /// Set if it counts towards [this tenant's share](super::tenant_shares).
    pub tenant: Option<&'a Tenant>,
}

/// What an inbox has decided about a new message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Accepted,
    /// It is counted as dropped.
    Dropped,
    /// It stays with its sender.
    Rejected,
}

impl Inbox {
    /// Decides about a message. To make room, it first drops expired messages, and then applies the
    /// overflow policy.
    pub(super) fn admit(
        &mut self,
        client_id: &Arc<str>,
        NewMessage { len, origin, tenant }: NewMessage<'_>,
        now: LogTime,
        bodies: &mut BodyStore,
        effects: &mut ShardEffects,
    ) -> Admission {
        if origin == MessageOrigin::GroupQueue {
            return if !self.overflowed && self.has_headroom() { Admission::Accepted } else { Admission::Rejected };
        }
        // Whoever has chosen to end the session must not lose messages before that.
        let tenant = tenant.filter(|_| self.overflow_policy() != Overflow::EndSession);
        let fits = |inbox: &Inbox| inbox.has_room_in_share(tenant, len);
        if !self.overflowed && !fits(self) {
            self.drop_expired(client_id, now, bodies, effects);
        }
        let is_accepted = match self.overflow_policy() {
            _ if self.overflowed => false,
            _ if fits(self) => true,
            // Like a live message, it may be too large for a share, because this policy can drop it again.
            Overflow::DropOldest if origin == MessageOrigin::RetainedScan => {
                self.has_room_for(len) && tenant.is_some_and(|tenant| self.held_by(tenant.name()).messages == 0)
            }
            _ if origin == MessageOrigin::RetainedScan => false,
            Overflow::Reject if origin == MessageOrigin::Refusable => return Admission::Rejected,
            Overflow::Reject => self.has_headroom(),
            Overflow::DropNewest => false,
            Overflow::DropOldest => self.drop_oldest_until_fits(client_id, len, tenant, bodies, effects),
            Overflow::EndSession => {
                self.mark_overflowed(client_id, bodies, effects);
                effects.overflowed_sessions.push((client_id.clone(), self.incarnation));
                false
            }
        };
        if is_accepted {
            return Admission::Accepted;
        }
        self.count_dropped(1, effects);
        Admission::Dropped
    }

    fn overflow_policy(&self) -> Overflow {
        match Overflow::try_from(self.limits.overflow) {
            // Versions that count no removals do not know this policy.
            Ok(Overflow::Reject) if self.removal_counts().is_none() => Overflow::DropNewest,
            Ok(policy) => policy,
            Err(_) => Overflow::DropNewest,
        }
    }

    /// Returns whether one more message of `len` bytes stays within the limits.
    pub(super) fn has_room_for(&self, len: u64) -> bool {
        let InboxLimits { max_messages, max_bytes, .. } = self.limits;
        (max_messages == 0 || (self.queue.len() as u64) < max_messages)
            && (max_bytes == 0 || self.bytes + len <= max_bytes)
    }

    /// Like [`Self::has_room_for`], for a message that counts towards the share of a `tenant`.
    fn has_room_in_share(&self, tenant: Option<&Tenant>, len: u64) -> bool {
        self.has_room_for(len) && tenant.is_none_or(|tenant| self.is_within_share(tenant, len))
    }

    fn has_headroom(&self) -> bool {
        let is_below = |used: u64, limit: u64, headroom| limit == 0 || used < limit.saturating_add(headroom);
        is_below(self.queue.len() as u64, self.limits.max_messages, HEADROOM_MESSAGES)
            && is_below(self.bytes, self.limits.max_bytes, HEADROOM_BYTES)
    }

    /// Drops old messages until one of `len` bytes fits, also into the share of its `tenant`. Returns false if it cannot fit.
    fn drop_oldest_until_fits(
        &mut self,
        client_id: &str,
        len: u64,
        tenant: Option<&Tenant>,
        bodies: &mut BodyStore,
        effects: &mut ShardEffects,
    ) -> bool {
        let has_holders = tenant.is_some() || self.has_shares();
        let is_too_large = self.limits.max_bytes != 0 && len > self.limits.max_bytes;
        if is_too_large || (has_holders && !self.can_make_room(tenant, len, bodies)) {
            return false;
        }
        while !self.has_room_in_share(tenant, len) {
            let position =
                if has_holders { self.oldest_of_largest_holder(tenant, len) } else { self.oldest_to_drop(|_| true) };
            // A message that is only too large for a share is accepted. It makes room itself when that is needed.
            let Some(position) = position else { return self.has_room_for(len) };
            self.drop_entry(client_id, position, bodies, effects);
        }
        true
    }

    /// Returns the position to drop next: the oldest unsent message, or else the oldest sent one.
    ///
    /// Entries after PUBREC are never dropped: the client already has the message, and only the handshake remains.
    /// Neither are those from a group's queue.
    pub(super) fn oldest_to_drop(&self, is_candidate: impl Fn(u64) -> bool) -> Option<u64> {
        let unsent_first = self.queue.iter_from(self.sent_up_to + 1).chain(self.queue.iter());
        let mut positions = unsent_first.filter(|(_, queued)| !queued.pubrec_received).map(|(position, _)| position);
        positions.find(|position| self.return_target(*position).is_none() && is_candidate(*position))
    }

    /// Empties the inbox and makes it refuse all further messages. Those from a group's queue stay until the session's
    /// end returns them.
    fn mark_overflowed(&mut self, client_id: &str, bodies: &mut BodyStore, effects: &mut ShardEffects) {
        let positions = self.queue.iter().map(|(position, _)| position);
        let dropped: Vec<u64> = positions.filter(|position| self.return_target(*position).is_none()).collect();
        for position in &dropped {
            self.drop_entry(client_id, *position, bodies, effects);
        }
        self.overflowed = true;
    }

    fn drop_entry(&mut self, client_id: &str, position: u64, bodies: &mut BodyStore, effects: &mut ShardEffects) {
        match self
            .queue
            .get(position)
            .filter(|queued| !queued.pubrec_received)
            .map(|queued| bodies.to_ref(queued.body_id))
        {
            Some(BodyRef::Memory(body)) => effects.receipts_in_full_inboxes += u64::from(is_receipt_body(&body)),
            Some(BodyRef::Spilled(_)) => effects.dropped_from_files += 1,
            None => {}
        }
        let end = self.end_without_connection(position, DeliveryEndKind::InboxFull);
        self.end_delivery(client_id, position, end, bodies, effects);
        self.count_dropped(1, effects);
    }

    fn count_dropped(&mut self, messages: u64, effects: &mut ShardEffects) {
        self.dropped += messages;
        effects.dropped_messages += messages;
    }
}
