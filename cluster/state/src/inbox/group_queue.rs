//! The commands that only the queue of a shared subscription needs. Otherwise it is an ordinary inbox, which stays
//! at epoch 0 and never marks a message as sent.

use rollcall_proto::schema::shard::{
    HandoffOrigin, InboxLimits, InboxTarget, OriginKind, PurgeGroup, TakeFromGroup, shard_outcome,
};

use super::Shard;
use super::bodies::LazyBody;
use super::effects::{ShardEffects, done};
use super::queue::Inbox;

impl Shard {
    /// Creates the inbox of a group's queue if this is its first message, and applies the current limits.
    pub(super) fn prepare_group_inbox(&mut self, target: &InboxTarget, limits: InboxLimits) {
        match self.inboxes.get_mut(&target.client_id) {
            Some(inbox) => inbox.limits = limits,
            None => self.inboxes.insert(&target.client_id, Inbox { limits, ..Inbox::new(target.incarnation()) }),
        }
    }

    /// Removes a message from a group's queue, and hands it off to the member's inbox if there is one. The outcome
    /// counts 1 if the message was still queued.
    pub(super) fn take_from_group(&mut self, take: &TakeFromGroup, effects: &mut ShardEffects) -> shard_outcome::Kind {
        let Some(inbox) = self.inboxes.get_mut(&take.inbox_id) else { return done(0) };
        let Some(entry) = inbox.queue.get(take.position) else { return done(0) };
        let mut body = LazyBody::of_stored(entry.body_id, &mut self.bodies);
        inbox.remove_entry(take.position, &mut self.bodies, &mut effects.freed_spilled_bodies);
        if let Some(member) = &take.member {
            inbox.inbound_qos2_count += 1;
            let origin = HandoffOrigin {
                kind: OriginKind::ExactlyOnce.into(),
                client_id: take.inbox_id.clone(),
                incarnation: inbox.incarnation.0,
                number: inbox.inbound_qos2_count,
            };
            self.enqueue_or_hand_off(&mut body, origin, std::slice::from_ref(member), effects);
        }
        body.release(&mut self.bodies, effects);
        done(1)
    }

    /// Empties a group's queue. The outcome counts its messages.
    pub(super) fn purge_group(&mut self, purge: &PurgeGroup, effects: &mut ShardEffects) -> shard_outcome::Kind {
        let Some(inbox) = self.inboxes.get_mut(&purge.inbox_id) else { return done(0) };
        let count = inbox.len() as u64;
        inbox.clear(&mut self.bodies, &mut effects.freed_spilled_bodies);
        done(count)
    }
}
