//! The queue of delayed messages, ordered by the log time at which they are due.
//!
//! 1. `DelayMessage` stores a message.
//! 2. `AdvanceDelayed` *claims* some messages that are due. The shard's leader publishes only claimed ones, and
//!    `CancelDelayed` removes only others. So a message that was cancelled is never published.
//! 3. The next `AdvanceDelayed` removes those that the leader has published. A new leader continues with the same claim.

use std::ops::Bound;

use rollcall_proto::tenant::Tenant;
use rollcall_schema::ids::{LogTime, Slot};
use rollcall_schema::shard::{
    AdvanceDelayed, CancelDelayed, DelayMessage, DelayedLimitReached, DelayedLimits, DelayedRecord, shard_outcome,
};

use super::Shard;
use super::bodies::{BodyRef, BodyStore, BodyTotals};
use super::effects::{ShardEffects, done, stale};
use crate::delayed::{DELAYED_SHARD, DelayedId};
use crate::message::topic_of_body;
use crate::sorted_map::SortedMap;

/// A holder must leave this fraction (1/N) of the room that the others have left.
const RESERVED_ROOM_DIVISOR: u64 = 8;

/// Whose share of the limits a message counts towards, so that one publisher cannot lock the others out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DelayedHolder {
    Tenant(Tenant),
    /// The clients outside tenants whose ids have this slot. Totals for each client could take more memory than the messages.
    Clients(Slot),
}

impl DelayedHolder {
    pub fn new(tenant: Option<Tenant>, publisher_slot: u32) -> Self {
        tenant.map_or(DelayedHolder::Clients(Slot(publisher_slot)), DelayedHolder::Tenant)
    }

    fn tenant(&self) -> Option<&Tenant> {
        match self {
            DelayedHolder::Tenant(tenant) => Some(tenant),
            DelayedHolder::Clients(_) => None,
        }
    }
}

/// The delayed messages of the cluster. Each owns a reference to its body, which may be in a file.
#[derive(Debug, Clone, Default)]
pub(super) struct DelayQueue {
    messages: SortedMap<DelayedId, DelayedHolder>,
    totals: BodyTotals,
    totals_by_holder: SortedMap<DelayedHolder, BodyTotals>,
    /// The messages up to this one are claimed. New ones are due after the shard's time, and so sort after it.
    pub claimed_up_to: Option<DelayedId>,
    /// The messages that were claimed one by one.
    pub claimed: SortedMap<DelayedId, ()>,
}

fn body_len(id: DelayedId, bodies: &BodyStore) -> usize {
    bodies.get(id.body_id).map_or(0, |body| body.len as usize)
}

/// Returns whether `added` fits below `limit`. `own` is the part of `used` that the same holder has.
fn fits(added: u64, used: u64, own: u64, limit: u64) -> bool {
    let left_by_others = limit.saturating_sub(used - own);
    used + added + left_by_others / RESERVED_ROOM_DIVISOR <= limit
}

impl DelayQueue {
    pub fn iter(&self) -> impl Iterator<Item = (DelayedId, &DelayedHolder)> {
        self.messages.iter().map(|(id, holder)| (*id, holder))
    }

    pub fn ids(&self) -> impl Iterator<Item = DelayedId> {
        self.messages.keys().copied()
    }

    pub fn totals_by_tenant(&self) -> impl Iterator<Item = (&Tenant, &BodyTotals)> {
        self.totals_by_holder.iter().filter_map(|(holder, totals)| Some((holder.tenant()?, totals)))
    }

    pub fn records(&self) -> impl Iterator<Item = DelayedRecord> {
        self.iter().map(|(id, holder)| {
            let is_claimed = self.claimed.get(&id).is_some();
            let record = DelayedRecord { id: Some(id.into()), is_claimed, ..DelayedRecord::default() };
            match holder {
                DelayedHolder::Tenant(tenant) => DelayedRecord { tenant: tenant.to_string(), ..record },
                DelayedHolder::Clients(slot) => DelayedRecord { publisher_slot: slot.0, ..record },
            }
        })
    }

    fn is_claimed(&self, id: DelayedId) -> bool {
        Some(id) <= self.claimed_up_to || self.claimed.get(&id).is_some()
    }

    fn has_room(&self, len: usize, holder: &DelayedHolder, limits: DelayedLimits) -> bool {
        let own = self.totals_by_holder.get(holder).copied().unwrap_or_default();
        fits(1, self.totals.count, own.count, limits.max_messages)
            && fits(len as u64, self.totals.bytes, own.bytes, limits.max_bytes)
    }

    /// Adds a message without checking the limits. The caller must have added the reference to its body.
    pub fn insert(&mut self, id: DelayedId, holder: DelayedHolder, bodies: &mut BodyStore) {
        let len = body_len(id, bodies);
        // All messages of a tenant share one copy of its name.
        let known = self.totals_by_holder.range_from(Bound::Included(&holder)).next();
        let holder = known.map(|(known, _)| known).filter(|known| **known == holder).cloned().unwrap_or(holder);
        self.totals.add(len);
        self.totals_by_holder.update_or_default(&holder, || Some(holder.clone()), |totals| totals.add(len));
        if let Some(tenant) = holder.tenant() {
            bodies.tenants.add_delayed(tenant, len as u64);
        }
        self.messages.insert(id, holder);
    }

    /// Removes a message and releases its body. Returns whether it existed.
    fn remove(&mut self, id: DelayedId, bodies: &mut BodyStore) -> bool {
        let Some(holder) = self.messages.remove(&id) else { return false };
        self.claimed.remove(&id);
        let len = body_len(id, bodies);
        self.totals.subtract(len);
        self.totals_by_holder.update_or_default(&holder, || None, |totals| totals.subtract(len));
        if let Some(tenant) = holder.tenant() {
            bodies.tenants.remove_delayed(tenant, len as u64);
        }
        bodies.release(id.body_id);
        true
    }

    /// Removes the messages whose bodies `is_removed` selects by their ids, and returns their number. It scans all messages.
    pub fn remove_by_body(&mut self, is_removed: impl Fn(u64) -> bool, bodies: &mut BodyStore) -> u64 {
        let removed: Vec<_> = self.ids().filter(|id| is_removed(id.body_id)).collect();
        removed.into_iter().filter(|id| self.remove(*id, bodies)).count() as u64
    }

    /// Panics if the totals disagree with the messages, or a claimed message is not due.
    pub fn check_invariants(&self, time: LogTime, bodies: &BodyStore) {
        assert_eq!(self.totals, self.ids().map(|id| body_len(id, bodies)).collect());
        let mut expected = SortedMap::<DelayedHolder, BodyTotals>::default();
        for (id, holder) in self.iter() {
            expected.update_or_default(holder, || Some(holder.clone()), |totals| totals.add(body_len(id, bodies)));
        }
        assert_eq!(expected, self.totals_by_holder);
        assert!(self.claimed_up_to.is_none_or(|claimed| claimed.due_at <= time));
        assert!(self.claimed.keys().all(|id| id.due_at <= time && self.messages.get(id).is_some()));
    }
}

impl Shard {
    /// Stores a delayed message, unless that would exceed the limits.
    pub(super) fn delay(&mut self, delay: &DelayMessage) -> shard_outcome::Kind {
        let Some(topic) = topic_of_body(&delay.message).filter(|_| self.group_id == DELAYED_SHARD) else {
            return stale();
        };
        let holder = DelayedHolder::new(Tenant::of(&topic), delay.publisher_slot);
        if !self.delayed.has_room(delay.message.len(), &holder, delay.limits.unwrap_or_default()) {
            return shard_outcome::Kind::DelayedFull(DelayedLimitReached {});
        }
        // A leader that has just restarted stamps entries with a time that lacks its own downtime. The delay must not shrink
        // when its clock catches up.
        self.time = self.time.max(LogTime(delay.accepted_at_ms));
        // Neither the shard's time nor the body ids ever decrease, so messages with the same delay stay in order.
        let body_id = self.bodies.store(&delay.message, LogTime::NEVER);
        let id = DelayedId { due_at: self.time.after(delay.delay_ms), body_id };
        self.delayed.insert(id, holder, &mut self.bodies);
        done(1)
    }

    /// Removes the messages that have been published, and claims the next ones that are due. The outcome counts the former.
    pub(super) fn advance_delayed(&mut self, advance: &AdvanceDelayed) -> shard_outcome::Kind {
        let published_up_to = advance.published_up_to.map(DelayedId::from).min(self.delayed.claimed_up_to);
        let mut published: Vec<_> = self.delayed.ids().take_while(|id| Some(*id) <= published_up_to).collect();
        published.extend(advance.published.iter().copied().map(DelayedId::from));
        published.retain(|id| self.delayed.is_claimed(*id) && self.delayed.remove(*id, &mut self.bodies));
        for id in advance.claimed.iter().copied().map(DelayedId::from) {
            // The leader has chosen them before this entry, so some may have been cancelled since.
            if id.due_at <= self.time && self.delayed.messages.get(&id).is_some() {
                self.delayed.claimed.insert(id, ());
            }
        }
        let due = self.delayed.ids().take_while(|id| id.due_at <= self.time);
        let last_due = due.take(advance.max_claimed as usize).last();
        // A claim never shrinks, because a former leader may still be publishing it.
        self.delayed.claimed_up_to = self.delayed.claimed_up_to.max(last_due);
        done(published.len() as u64)
    }

    /// Removes those of the messages that are not claimed. The outcome counts them.
    pub(super) fn cancel_delayed(&mut self, cancel: &CancelDelayed, effects: &mut ShardEffects) -> shard_outcome::Kind {
        let mut cancelled = 0;
        for id in cancel.ids.iter().copied().map(DelayedId::from) {
            cancelled += u64::from(!self.delayed.is_claimed(id) && self.delayed.remove(id, &mut self.bodies));
        }
        effects.cancelled_delayed_messages += cancelled;
        done(cancelled)
    }

    /// Returns the number and the size of the delayed messages.
    pub fn delayed_totals(&self) -> BodyTotals {
        self.delayed.totals
    }

    /// Returns the memory that the order of the delayed messages takes, without their bodies.
    pub fn delayed_index_bytes(&self) -> u64 {
        self.delayed.totals.count * size_of::<(DelayedId, DelayedHolder)>() as u64
    }

    /// Returns the delayed message that is due first.
    pub fn first_delayed(&self) -> Option<DelayedId> {
        self.delayed.ids().next()
    }

    /// Returns up to `limit` delayed messages after `after` in order, each with its tenant and its body.
    pub fn delayed_after(&self, after: Option<DelayedId>, limit: usize) -> Vec<(DelayedId, Option<Tenant>, BodyRef)> {
        let rest =
            self.delayed.messages.range_from(after.as_ref().map_or(Bound::Unbounded, Bound::Excluded)).take(limit);
        rest.map(|(id, holder)| (*id, holder.tenant().cloned(), self.bodies.to_ref(id.body_id))).collect()
    }

    /// Iterates in order over the messages after `after` that are due at the shard's time, each with its tenant.
    ///
    /// A message that is stored later sorts after all of these, so a caller can continue where it has stopped.
    pub fn due_delayed(&self, after: Option<DelayedId>) -> impl Iterator<Item = (DelayedId, Option<&Tenant>)> {
        let rest = self.delayed.messages.range_from(after.as_ref().map_or(Bound::Unbounded, Bound::Excluded));
        rest.take_while(|(id, _)| id.due_at <= self.time).map(|(id, holder)| (*id, holder.tenant()))
    }

    /// Returns the delayed messages that the leader must publish, in order.
    pub fn claimed_delayed(&self) -> Vec<(DelayedId, BodyRef)> {
        let up_to = self.delayed.claimed_up_to;
        let first = self.delayed.ids().take_while(|id| Some(*id) <= up_to);
        let later = self.delayed.claimed.keys().copied().filter(|id| Some(*id) > up_to);
        first.chain(later).map(|id| (id, self.bodies.to_ref(id.body_id))).collect()
    }
}
