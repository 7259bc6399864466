//! The commands that make up the life of an inbox: open, enqueue, acknowledge, cancel, sweep and close.

use rollcall_schema::ids::Epoch;
use rollcall_schema::shard::{
    Acknowledge, CancelMessage, CloseInbox, DeliveryEnd, DeliveryEndKind, Enqueue, HandoffOrigin, InboxOpened,
    InboxTarget, OpenInbox, QueueFull, SweepExpired, entry_note, shard_outcome,
};

use super::Shard;
use super::bodies::LazyBody;
use super::effects::{ShardEffects, done, stale};
use super::entries::BlockInterner;
use super::origins::HandoffCommandKind;
use super::overflow::NewMessage;
use super::overflow::{Admission, MessageOrigin};
use super::queue::InboxEntry;
use crate::page_map::PageEntry;
use crate::receipts::NO_SESSION;
use crate::shared_group::subscription_of_inbox;

impl Shard {
    /// Opens an inbox for a connection, which fences all older ones. A new incarnation starts with an empty inbox.
    pub(super) fn open(&mut self, open: &OpenInbox, effects: &mut ShardEffects) -> shard_outcome::Kind {
        let known = self.inboxes.get(&open.client_id).map(|inbox| (inbox.incarnation, inbox.epoch));
        // After a recovery, the roster may have returned to an earlier incarnation than the inbox's.
        let is_superseded = |(incarnation, epoch): (Epoch, Epoch)| {
            open.epoch() < epoch || (open.incarnation() < incarnation && !self.predates_recovery(epoch))
        };
        if known.is_some_and(is_superseded) {
            return stale();
        }
        let existed = known.is_some_and(|(incarnation, _)| incarnation == open.incarnation());
        if !existed {
            self.remove_inbox(&open.client_id, effects);
            let inbox = self.new_session_inbox(open.incarnation());
            self.insert_empty_inbox(&open.client_id, inbox);
        }
        // A settled connection is released before its close is committed, so this command may overtake that. But a recovery
        // may have lost progress that was committed.
        let is_settled = open.settled_epoch != 0
            && known.is_some_and(|(_, epoch)| epoch == open.settled_epoch() && !self.predates_recovery(epoch));
        let keeps_expiry = open.keeps_expiry && known.is_some_and(|(_, epoch)| !self.predates_recovery(epoch));
        if let Some(inbox) = self.inboxes.get_mut(&open.client_id) {
            // If the previous connection never recorded its end, it may have sent any queued message.
            inbox.unclean = inbox.in_use && !is_settled;
            inbox.in_use = true;
            if inbox.unclean && keeps_expiry {
                // This is safe, because a connection sends an expiring QoS 2 message only after it has reported that. A QoS 1
                // message leaves no state in its client.
                inbox.presume_all_sent();
            } else if inbox.unclean {
                inbox.mark_sent(u64::MAX);
            }
            inbox.epoch = open.epoch();
            inbox.roster_index = inbox.roster_index.max(open.roster_index());
            inbox.limits = open.limits.unwrap_or_default();
        }
        shard_outcome::Kind::Opened(InboxOpened { existed })
    }

    /// Adds a message to its target inboxes, unless it is a repeated handoff. The outcome counts those that accepted
    /// it. Unless the batch `copies_retained`, a retained message for a new subscription is treated like any other.
    pub(super) fn enqueue(
        &mut self,
        enqueue: &Enqueue,
        copies_retained: bool,
        effects: &mut ShardEffects,
    ) -> shard_outcome::Kind {
        if !self.origins.record_if_new(enqueue.origin.as_ref(), HandoffCommandKind::Enqueue, self.time) {
            return done(0);
        }
        let mut lazy_body = LazyBody::new(&enqueue.message, self.expiry_time(enqueue.expires_in_ms));
        let handoff = enqueue.origin.as_ref();
        let origin = match handoff {
            Some(_) => MessageOrigin::Accepted,
            None if enqueue.is_accepted => MessageOrigin::Accepted,
            None if copies_retained && enqueue.copy_as_of != 0 => MessageOrigin::RetainedScan,
            None => MessageOrigin::Refusable,
        };
        let outcome = self.enqueue_for_targets(&mut lazy_body, &enqueue.targets, origin, handoff, effects);
        lazy_body.release(&mut self.bodies);
        outcome
    }

    /// Adds a message to the inbox of each target whose incarnation matches. The outcome counts those that accepted it,
    /// unless one has rejected it. `handoff` is set if the message was accepted elsewhere.
    pub(super) fn enqueue_for_targets(
        &mut self,
        lazy_body: &mut LazyBody<'_>,
        targets: &[InboxTarget],
        origin: MessageOrigin,
        handoff: Option<&HandoffOrigin>,
        effects: &mut ShardEffects,
    ) -> shard_outcome::Kind {
        let mut accepted = 0;
        let mut is_rejected = false;
        let mut pool = (targets.len() > 1).then(BlockInterner::default);
        for target in targets {
            let note = target.note.as_ref().and_then(|note| note.kind.as_ref());
            let return_to = if let Some(entry_note::Kind::ReturnTo(targets)) = note { Some(targets) } else { None };
            let origin = if return_to.is_some() { MessageOrigin::GroupQueue } else { origin };
            let mut admission = self.enqueue_for_target(lazy_body, target, origin, pool.as_mut(), effects);
            if admission.is_none() && self.restore_inbox_of(target, handoff, effects) {
                admission = self.enqueue_for_target(lazy_body, target, origin, pool.as_mut(), effects);
            }
            match (admission, return_to) {
                (Some(Admission::Accepted), _) => accepted += 1,
                (_, Some(return_to)) => self.return_to_group(lazy_body, return_to, effects),
                (Some(Admission::Rejected), None) => is_rejected = true,
                (Some(Admission::Dropped), None) => {
                    self.end_on_arrival(lazy_body, target, DeliveryEndKind::InboxFull, effects)
                }
                (None, None) if target.client_id == NO_SESSION => {
                    self.end_on_arrival(lazy_body, target, DeliveryEndKind::NotQueued, effects)
                }
                (None, None) => {
                    effects.ended_inboxes.push((target.client_id.as_str().into(), 1));
                    self.end_on_arrival(lazy_body, target, DeliveryEndKind::SessionEnded, effects);
                }
            }
        }
        if is_rejected { shard_outcome::Kind::QueueFull(QueueFull {}) } else { done(accepted) }
    }

    /// Adds the receipt for a message that has not entered its target's inbox, if it wants one.
    fn end_on_arrival(
        &mut self,
        lazy_body: &mut LazyBody<'_>,
        target: &InboxTarget,
        kind: DeliveryEndKind,
        effects: &mut ShardEffects,
    ) {
        if target.wants_receipt {
            let body_id = lazy_body.get_or_store(&mut self.bodies);
            let end = DeliveryEnd { live_subscribers: target.live_subscribers, ..DeliveryEnd::new(kind, false) };
            effects.add_receipt(&target.client_id, body_id, end, &mut self.bodies);
        }
    }

    /// Offers a message to one inbox. Returns `None` if that does not exist in the target's incarnation.
    pub(super) fn enqueue_for_target(
        &mut self,
        lazy_body: &mut LazyBody<'_>,
        target: &InboxTarget,
        origin: MessageOrigin,
        pool: Option<&mut BlockInterner>,
        effects: &mut ShardEffects,
    ) -> Option<Admission> {
        if let Some(limits) = target.group_limits {
            self.prepare_group_inbox(target, limits);
        }
        let PageEntry { key: client_id, value: inbox } = self.inboxes.entry_mut(&target.client_id)?;
        if inbox.incarnation != target.incarnation() {
            return None;
        }
        let body_id = lazy_body.get_or_store(&mut self.bodies);
        let len = self.bodies.get(body_id)?.len.into();
        let dropped_before = effects.dropped_messages;
        let has_shares = self.has_tenants && origin != MessageOrigin::GroupQueue && inbox.tenant_name().is_none();
        let tenant = if has_shares { lazy_body.tenant() } else { None };
        let admission =
            inbox.admit(client_id, NewMessage { len, origin, tenant }, self.time, &mut self.bodies, effects);
        if effects.dropped_messages > dropped_before {
            let messages = effects.dropped_messages - dropped_before;
            effects.add_full_inbox(client_id, messages);
            // A body in a file cannot be read here. It counts as a receipt if a receipt has displaced it.
            let unread = std::mem::take(&mut effects.dropped_from_files) + u64::from(admission == Admission::Dropped);
            if unread > 0 && lazy_body.is_receipt() {
                effects.receipts_in_full_inboxes += unread;
            }
        }
        if admission == Admission::Accepted {
            let note = target.note.as_ref().and_then(|note| note.kind.as_ref());
            if let Some(tenant) = tenant {
                inbox.add_to_share(inbox.next_position, tenant, len);
            }
            inbox.push(InboxEntry::new(target, body_id), note, self.time, &mut self.bodies);
            if let Some(pool) = pool {
                inbox.queue.share_last_block(pool);
            }
            effects.stored_dead_letters += u64::from(matches!(note, Some(entry_note::Kind::DeadLetter(_))));
            effects.wake_inbox(client_id);
        }
        Some(admission)
    }

    /// Records a connection's delivery progress, and removes the messages that its client has acknowledged.
    pub(super) fn acknowledge(&mut self, acknowledge: &Acknowledge, effects: &mut ShardEffects) -> shard_outcome::Kind {
        if !self.is_opened_by(&acknowledge.client_id, acknowledge.incarnation(), acknowledge.epoch()) {
            return stale();
        }
        if !acknowledge.expired.is_empty() {
            self.count_expired_in_group(acknowledge, effects);
        }
        let Some(inbox) = self.inboxes.get_mut(&acknowledge.client_id) else { return stale() };
        let client_id = &acknowledge.client_id;
        for failed in &acknowledge.failed {
            inbox.end_delivery(client_id, failed.position, failed.end.unwrap_or_default(), &mut self.bodies, effects);
        }
        let acknowledged = DeliveryEnd::new(DeliveryEndKind::Acknowledged, true);
        for position in &acknowledge.completed {
            inbox.end_delivery(client_id, *position, acknowledged, &mut self.bodies, effects);
        }
        for position in &acknowledge.pubrec_received {
            inbox.mark_pubrec_received(client_id, *position, &mut self.bodies, effects);
        }
        inbox.mark_sent(acknowledge.sent_up_to);
        inbox.events_acked_up_to = inbox.events_acked_up_to.max(acknowledge.events_acked_up_to);
        inbox.events_sent_up_to = inbox.events_sent_up_to.max(acknowledge.events_sent_up_to);
        if acknowledge.closed {
            inbox.in_use = false;
        }
        done(0)
    }

    /// Removes a message that no connection will send any more. The outcome counts it.
    pub(super) fn cancel(&mut self, cancel: &CancelMessage, effects: &mut ShardEffects) -> shard_outcome::Kind {
        if !self.is_opened_by(&cancel.client_id, cancel.incarnation(), cancel.epoch()) {
            return done(0);
        }
        let Some(inbox) = self.inboxes.get_mut(&cancel.client_id) else { return done(0) };
        let end = DeliveryEnd::new(DeliveryEndKind::Cancelled, inbox.in_use && !cancel.is_withheld);
        let is_cancelled = cancel.position > inbox.sent_up_to
            && inbox.end_delivery(&cancel.client_id, cancel.position, end, &mut self.bodies, effects);
        effects.cancellations.extend(is_cancelled.then(|| cancel.client_id.as_str().into()));
        done(is_cancelled.into())
    }

    /// Returns whether this connection is the one that opened the inbox last.
    pub(super) fn is_opened_by(&self, client_id: &str, incarnation: Epoch, epoch: Epoch) -> bool {
        self.inboxes.get(client_id).is_some_and(|inbox| inbox.incarnation == incarnation && inbox.epoch == epoch)
    }

    /// Removes the expired messages in the listed inboxes and retained topics. The outcome counts them.
    pub(super) fn sweep(&mut self, sweep: &SweepExpired, effects: &mut ShardEffects) -> shard_outcome::Kind {
        let now = self.time;
        let mut expired = 0;
        for client_id in &sweep.client_ids {
            // Check first, because `get_mut` copies the page if a snapshot shares it.
            if !self.inboxes.get(client_id).is_some_and(|inbox| self.has_expired_messages(inbox, now)) {
                continue;
            }
            self.start_counting_removals(client_id);
            if let Some(inbox) = self.inboxes.get_mut(client_id) {
                expired += inbox.drop_expired(client_id, now, &mut self.bodies, effects);
            }
        }
        for topic in &sweep.topics {
            expired += u64::from(self.drop_if_expired(topic));
        }
        done(expired)
    }

    /// Removes the inbox of an ended session, unless it was opened at a later roster index than the proposer has seen.
    pub(super) fn close(&mut self, close: &CloseInbox, effects: &mut ShardEffects) -> shard_outcome::Kind {
        let ended = self.inboxes.get(&close.client_id).is_some_and(|inbox| {
            inbox.incarnation == close.incarnation() && inbox.roster_index <= close.roster_index()
        });
        if ended {
            self.remove_inbox(&close.client_id, effects);
        }
        done(ended.into())
    }

    /// Removes an inbox with its queued messages, and returns those from a group's queue. Handoffs of its client's
    /// publishes are kept.
    pub(super) fn remove_inbox(&mut self, client_id: &str, effects: &mut ShardEffects) {
        let Some(entry) = self.inboxes.remove(client_id) else { return };
        let PageEntry { key, value: inbox } = &*entry;
        let mut discarded = 0;
        for (position, queued) in inbox.queue.iter().filter(|(_, queued)| !queued.pubrec_received) {
            if queued.wants_receipt {
                let end = inbox.end_without_connection(position, DeliveryEndKind::SessionEnded);
                effects.add_receipt(client_id, queued.body_id, end, &mut self.bodies);
            }
            if let Some(return_to) = inbox.return_target(position) {
                let mut body = LazyBody::of_stored(queued.body_id, &mut self.bodies);
                self.return_to_group(&mut body, return_to, effects);
                body.release(&mut self.bodies);
            } else {
                discarded += 1;
            }
        }
        inbox.release_all(&mut self.bodies);
        if discarded > 0 {
            let is_group = subscription_of_inbox(key).is_some();
            let counts = if is_group { &mut effects.deleted_queues } else { &mut effects.ended_inboxes };
            counts.push((key.clone(), discarded));
        }
    }
}
