//! Gives up messages whose bodies no replica can read, so that they no longer hold up their queues, backups and copies.
//!
//! Receipts and dead letters need a body. They get a *placeholder*, which has what could be read of the topic and the
//! properties, and no payload.

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_schema::shard::{
    DeadLetterReason, DeliveryEnd, DeliveryEndKind, DiscardBodies, InboxTarget, ShardTargets, entry_note, shard_outcome,
};

use super::Shard;
use super::bodies::LazyBody;
use super::effects::{ShardEffects, done};
use super::overflow::{Admission, MessageOrigin};
use crate::shared_group::dead_letter_inbox_id;

/// The placeholder of each lost body, by the id of that body. It is stored only if something needs it.
type Placeholders<'a> = BTreeMap<u64, LazyBody<'a>>;

impl Shard {
    /// Removes every reference to the listed bodies. This scans the whole shard. The outcome counts the deliveries and the
    /// retained and delayed messages that were given up.
    pub(super) fn discard_bodies(
        &mut self,
        discard: &DiscardBodies,
        effects: &mut ShardEffects,
    ) -> shard_outcome::Kind {
        // Several replicas may have proposed the same, and a split may have left a body only in the other shard.
        let stored = discard.bodies.iter().filter(|lost| self.bodies.contains(lost.id));
        let mut placeholders: Placeholders<'_> =
            stored.map(|lost| (lost.id, LazyBody::new(&lost.placeholder, self.expiry_time(None)))).collect();
        if placeholders.is_empty() {
            return done(0);
        }
        let count_before = effects.damaged_messages;
        let (topics, inbox_ids) = self.holders_of(|id| placeholders.contains_key(&id), usize::MAX);
        for topic in &topics {
            self.retained_topics.remove(topic, &mut self.bodies);
            effects.damaged_messages += 1;
        }
        for inbox_id in &inbox_ids {
            let dead_letters_id = dead_letter_inbox_id(inbox_id);
            let dead_letters = discard.dead_letters.iter().find(|target| target.client_id == dead_letters_id);
            self.discard_entries(inbox_id, dead_letters, &mut placeholders, effects);
        }
        self.discard_handoffs(&mut placeholders, effects);
        effects.damaged_messages += self.delayed.remove_by_body(|id| placeholders.contains_key(&id), &mut self.bodies);
        // These deliveries have ended already, so their receipts keep their outcome.
        self.receipts
            .replace_bodies(&mut self.bodies, |id, bodies| Some(placeholders.get_mut(&id)?.get_or_store(bodies)));
        placeholders.into_values().for_each(|placeholder| placeholder.release(&mut self.bodies));
        done(effects.damaged_messages - count_before)
    }

    /// Removes the lost messages from one inbox. `dead_letters` is set if that is the queue of a group.
    fn discard_entries(
        &mut self,
        inbox_id: &Arc<str>,
        dead_letters: Option<&InboxTarget>,
        placeholders: &mut Placeholders<'_>,
        effects: &mut ShardEffects,
    ) {
        let entries = self.inboxes.get(inbox_id).into_iter().flat_map(|inbox| inbox.queue.iter());
        let lost: Vec<_> = entries.filter(|(_, entry)| placeholders.contains_key(&entry.body_id)).collect();
        for (position, entry) in lost {
            let Some(placeholder) = placeholders.get_mut(&entry.body_id) else { continue };
            let Some(inbox) = self.inboxes.get_mut(inbox_id) else { return };
            let return_to = inbox.return_target(position).cloned();
            let end = inbox.end_without_connection(position, DeliveryEndKind::Damaged);
            inbox.remove_entry(position, &mut self.bodies);
            effects.add_damaged(inbox_id);
            if entry.wants_receipt {
                effects.add_receipt(inbox_id, placeholder.get_or_store(&mut self.bodies), end, &mut self.bodies);
            }
            if let Some(return_to) = return_to {
                self.return_to_group(placeholder, &with_damaged_reason(return_to), effects);
            }
            if let Some(target) = dead_letters {
                let admission = self.enqueue_for_target(placeholder, target, MessageOrigin::Accepted, None, effects);
                // A group accounts for every message that leaves its queue.
                if let Some(queue) = self.inboxes.get_mut(inbox_id).filter(|_| admission != Some(Admission::Accepted)) {
                    queue.dropped += 1;
                }
            }
        }
        // Its reader has stopped before the first lost message.
        effects.wake_inbox(inbox_id);
    }

    /// Removes the lost messages that were yet to be handed off to other shards.
    fn discard_handoffs(&mut self, placeholders: &mut Placeholders<'_>, effects: &mut ShardEffects) {
        for (number, handoff) in self.handoffs.clone().iter() {
            let Some(placeholder) = placeholders.get_mut(&handoff.body_id) else { continue };
            for target in handoff.targets.iter().flat_map(|targets| &targets.targets) {
                effects.add_damaged(&target.client_id.as_str().into());
                if target.wants_receipt {
                    // The target shard may have applied the handoff before its confirmation was recorded here.
                    let end = DeliveryEnd::new(DeliveryEndKind::Damaged, true);
                    let body_id = placeholder.get_or_store(&mut self.bodies);
                    effects.add_receipt(&target.client_id, body_id, end, &mut self.bodies);
                }
            }
            self.handoffs.remove(number);
            self.bodies.release(handoff.body_id);
        }
    }
}

/// Returns the target of a dead letter, changed so that it says why the message was given up.
fn with_damaged_reason(mut dead_letters: ShardTargets) -> ShardTargets {
    for note in dead_letters.targets.iter_mut().filter_map(|target| target.note.as_mut()) {
        if let Some(entry_note::Kind::DeadLetter(letter)) = &mut note.kind {
            letter.set_reason(DeadLetterReason::Damaged);
        }
    }
    dead_letters
}
