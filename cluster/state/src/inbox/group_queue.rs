//! The commands that only the queue of a shared subscription and its dead letters need. Otherwise these are ordinary
//! inboxes, which stay at epoch 0.

use std::collections::BTreeSet;

use rollcall_schema::shard::{
    Acknowledge, Claimed, DeadLetterReason, HandoffOrigin, InboxLimits, InboxTarget, MoveDeadLetter, OriginKind,
    Overflow, PurgeGroup, ReleaseClaim, RetryDeadLetters, ShardTargets, TakeFromGroup, entry_note, shard_outcome,
};

use super::Shard;
use super::bodies::LazyBody;
use super::effects::{ShardEffects, done, stale};
use super::overflow::{Admission, MessageOrigin};
use super::queue::Inbox;
use crate::shared_group::subscription_of_inbox;

/// The start of the origin under which a shard returns messages to their groups. No client id can contain it.
pub(super) const RETURN_ORIGIN_PREFIX: &str = "\0shard-";

impl Shard {
    /// Creates an inbox of a group if this is its first message, and applies the current limits.
    pub(super) fn prepare_group_inbox(&mut self, target: &InboxTarget, mut limits: InboxLimits) {
        let Some(inbox) = self.inboxes.get_mut(&target.client_id) else {
            self.insert_empty_inbox(&target.client_id, Inbox { limits, ..Inbox::new(target.incarnation()) });
            return self.start_counting_removals(&target.client_id);
        };
        if self.accounts_for_groups {
            inbox.extras_mut().removal_counts.get_or_insert_default();
            // A limit that was lowered stops the queue from growing, but does not cut its backlog.
            if limits.overflow() == Overflow::DropOldest {
                let at_least = |limit: u64, used: u64| if limit == 0 { 0 } else { limit.max(used) };
                limits.max_messages = at_least(limits.max_messages, inbox.len() as u64);
                limits.max_bytes = at_least(limits.max_bytes, inbox.bytes);
            }
        }
        inbox.limits = limits;
    }

    /// Gives the inbox of a group its removal counts, if the batch accounts for groups.
    pub(super) fn start_counting_removals(&mut self, inbox_id: &str) {
        if self.accounts_for_groups
            && subscription_of_inbox(inbox_id).is_some()
            && let Some(inbox) = self.inboxes.get_mut(inbox_id)
        {
            inbox.extras_mut().removal_counts.get_or_insert_default();
        }
    }

    /// Counts the expired messages that an acknowledgement is about to remove.
    pub(super) fn count_expired_in_group(&mut self, acknowledge: &Acknowledge, effects: &mut ShardEffects) {
        self.start_counting_removals(&acknowledge.client_id);
        let Some(inbox) = self.inboxes.get_mut(&acknowledge.client_id) else { return };
        let count = acknowledge.expired.iter().filter(|position| inbox.contains(**position)).count() as u64;
        inbox.count_removals(|counts| counts.expired += count);
        effects.expired_messages += count;
    }

    /// Claims a message, or removes it and hands it off to the member's inbox if there is one. The outcome counts 1 if
    /// the message was queued and unclaimed.
    pub(super) fn take_from_group(&mut self, take: &TakeFromGroup, effects: &mut ShardEffects) -> shard_outcome::Kind {
        let base_number = self.base_number();
        let Some(inbox) = self.inboxes.get_mut(&take.inbox_id) else { return done(0) };
        let Some(entry) = inbox.queue.get(take.position).filter(|_| inbox.note(take.position).is_none()) else {
            return done(0);
        };
        if take.claims {
            inbox.extras_mut().notes.insert(take.position, entry_note::Kind::Claimed(Claimed {}));
            return done(1);
        }
        let mut body = LazyBody::of_stored(entry.body_id, &mut self.bodies);
        inbox.remove_entry(take.position, &mut self.bodies);
        if let Some(member) = &take.member {
            let origin = HandoffOrigin {
                kind: OriginKind::ExactlyOnce.into(),
                client_id: take.inbox_id.clone(),
                incarnation: inbox.incarnation.0,
                number: inbox.next_handoff_number(base_number),
            };
            self.enqueue_or_hand_off(&mut body, origin, std::slice::from_ref(member), effects);
        }
        body.release(&mut self.bodies);
        done(1)
    }

    /// Makes a claimed message available to other members again. The outcome counts 1 if it was claimed.
    pub(super) fn release_claim(&mut self, release: &ReleaseClaim) -> shard_outcome::Kind {
        let Some(inbox) = self.inboxes.get_mut(&release.inbox_id) else { return done(0) };
        let is_claimed = matches!(inbox.note(release.position), Some(entry_note::Kind::Claimed(_)));
        if is_claimed {
            inbox.remove_note(release.position);
        }
        done(is_claimed.into())
    }

    /// Passes a message that a member's session will not deliver to the dead letters of its group.
    pub(super) fn return_to_group(
        &mut self,
        body: &mut LazyBody<'_>,
        return_to: &ShardTargets,
        effects: &mut ShardEffects,
    ) {
        let origin = HandoffOrigin {
            kind: OriginKind::ExactlyOnce.into(),
            client_id: format!("{RETURN_ORIGIN_PREFIX}{}", self.group_id.0),
            incarnation: 0,
            number: self.next_handoff_number,
        };
        self.enqueue_or_hand_off(body, origin, std::slice::from_ref(return_to), effects);
    }

    /// Moves a message to its group's dead letters. The outcome counts 1 if it has left the queue.
    pub(super) fn move_dead_letter(
        &mut self,
        letter: &MoveDeadLetter,
        effects: &mut ShardEffects,
    ) -> shard_outcome::Kind {
        let Some(target) = &letter.dead_letters else { return stale() };
        done(self.move_entry(&letter.inbox_id, letter.position, target, effects).into())
    }

    /// Moves dead letters to their queue, but never makes that drop a message. The outcome counts them.
    pub(super) fn retry_dead_letters(
        &mut self,
        retry: &RetryDeadLetters,
        effects: &mut ShardEffects,
    ) -> shard_outcome::Kind {
        let Some(queue) = &retry.queue else { return stale() };
        let group_limits = queue.group_limits.map(|limits| InboxLimits { overflow: Overflow::Reject.into(), ..limits });
        let target = InboxTarget { group_limits, ..queue.clone() };
        let Some(inbox) = self.inboxes.get(&retry.inbox_id) else { return done(0) };
        let mut positions: Vec<u64> = match retry.position {
            Some(position) => vec![position],
            None => inbox.queue.iter().map(|(position, _)| position).collect(),
        };
        // A member would take the placeholder of a damaged message for the message itself.
        positions.retain(|position| {
            !matches!(inbox.note(*position), Some(entry_note::Kind::DeadLetter(note)) if note.reason() == DeadLetterReason::Damaged)
        });
        let letters: Vec<_> = positions.into_iter().map(|at| (at, inbox.share_of(at).cloned())).collect();
        // A rejection may only mean that one tenant's share is full. That tenant's later letters must not overtake.
        let mut rejected = BTreeSet::new();
        let mut moved = 0;
        for (position, tenant) in letters {
            if !rejected.contains(&tenant) && self.move_entry(&retry.inbox_id, position, &target, effects) {
                moved += 1;
            } else {
                rejected.insert(tenant);
            }
        }
        done(moved)
    }

    /// Moves a message to another inbox of its group. Returns false if it does not exist or is rejected there.
    fn move_entry(&mut self, inbox_id: &str, position: u64, target: &InboxTarget, effects: &mut ShardEffects) -> bool {
        let Some(entry) = self.inboxes.get(inbox_id).and_then(|inbox| inbox.queue.get(position)) else { return false };
        let target = InboxTarget { qos: entry.qos as u32, ..target.clone() };
        let tenant = self.inboxes.get(inbox_id).and_then(|inbox| inbox.share_of(position)).cloned();
        let mut body = LazyBody::of_stored(entry.body_id, &mut self.bodies).with_tenant(tenant);
        let admission = self.enqueue_for_target(&mut body, &target, MessageOrigin::Refusable, None, effects);
        let is_moved = matches!(admission, Some(Admission::Accepted | Admission::Dropped));
        if is_moved && let Some(inbox) = self.inboxes.get_mut(inbox_id) {
            inbox.remove_entry(position, &mut self.bodies);
        }
        body.release(&mut self.bodies);
        is_moved
    }

    /// Removes one or all messages of a group's inbox. The outcome counts them.
    pub(super) fn purge_group(&mut self, purge: &PurgeGroup) -> shard_outcome::Kind {
        self.start_counting_removals(&purge.inbox_id);
        let Some(inbox) = self.inboxes.get_mut(&purge.inbox_id) else { return done(0) };
        let len_before = inbox.len();
        match purge.position {
            Some(position) => drop(inbox.remove_entry(position, &mut self.bodies)),
            None => inbox.clear(&mut self.bodies),
        }
        let count = (len_before - inbox.len()) as u64;
        inbox.count_removals(|counts| counts.purged += count);
        done(count)
    }
}
