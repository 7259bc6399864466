//! The state transitions of wills, and the queries that the leader uses to drive them.

use std::ops::Bound;
use std::sync::Arc;

use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::roster::{
    DeliveredWills, DropWills, FireWills, MatchWills, RevokeWills, SessionWill, WillId, roster_outcome,
};

use super::{PendingWill, WillStore};
use crate::roster::effects::{RosterEffects, done, unknown_command};
use crate::roster::{Roster, level};

impl Roster {
    /// Schedules the will of an ended connection. It fires after its delay or when the session expires, whichever is
    /// first.
    pub(in crate::roster) fn schedule_will(
        &mut self,
        client_id: &str,
        epoch: Epoch,
        will: Arc<SessionWill>,
        session_expiry_secs: u32,
        effects: &mut RosterEffects,
    ) {
        let due_at = self.time.after(u64::from(will.delay_secs.min(session_expiry_secs)) * 1000);
        let client_id = client_id.into();
        let will = Arc::new(PendingWill {
            client_id,
            epoch,
            will,
            due_at,
            number: 0,
            matched_at: LogTime(0),
            retained_index: 0,
        });
        if due_at > self.time {
            self.wills.add_waiting(will);
        } else {
            self.fire_will(will, effects);
        }
    }

    /// Handles the wills of a session that a new connection claims. `will` is that of the replaced connection.
    ///
    /// Resuming the session cancels a delayed will. Otherwise the will fires now, whatever its delay. Call this before
    /// [`Self::end_session`].
    pub(in crate::roster) fn supersede_will(
        &mut self,
        client_id: &str,
        (epoch, will): (Epoch, Option<&Arc<SessionWill>>),
        resumed: bool,
        effects: &mut RosterEffects,
    ) {
        if resumed {
            // A will is not published if the session is resumed before its delay has passed [MQTT-3.1.3-9].
            self.wills.take_waiting(client_id);
        }
        if let Some(will) = will.filter(|will| !resumed || will.delay_secs == 0) {
            self.schedule_will(client_id, epoch, will.clone(), 0, effects);
        }
    }

    /// Fires the client's waiting will, if it has one, regardless of its delay.
    pub(in crate::roster) fn fire_waiting_will(&mut self, client_id: &str, effects: &mut RosterEffects) {
        if let Some(will) = self.wills.take_waiting(client_id) {
            self.fire_will(will, effects);
        }
    }

    /// Handles a will that is due. A retained one must first be committed by its shard, and any other is published at
    /// once.
    fn fire_will(&mut self, will: Arc<PendingWill>, effects: &mut RosterEffects) {
        effects.wills_fired = true;
        if will.will.retain {
            self.wills.add_firing(will);
        } else {
            self.publish_will(will, 0, effects);
        }
    }

    /// Numbers a will, moves it to the matched state, and adds it to the effects, from which every node delivers it.
    fn publish_will(&mut self, mut will: Arc<PendingWill>, retained_index: u64, effects: &mut RosterEffects) {
        self.wills.last_number += 1;
        let matched = Arc::make_mut(&mut will);
        matched.number = self.wills.last_number;
        matched.matched_at = self.time;
        matched.retained_index = retained_index;
        self.wills.add_matched(will.clone());
        effects.published_wills.push(will);
    }

    /// Fires those of the listed wills that are due by the log time. The others keep waiting.
    pub(in crate::roster) fn fire_wills(
        &mut self,
        fire: &FireWills,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        for id in &fire.wills {
            let waiting = self.wills.waiting.get(&*id.client_id);
            if waiting.is_some_and(|will| will.epoch == id.epoch() && will.due_at <= self.time) {
                self.fire_waiting_will(&id.client_id, effects);
            }
        }
        done()
    }

    /// Discards those of the listed wills that are not due yet.
    pub(in crate::roster) fn revoke_wills(&mut self, revoke: &RevokeWills) -> roster_outcome::Kind {
        if self.level() < level::WILL_REVOCATION {
            return unknown_command();
        }
        for id in &revoke.wills {
            if self.wills.waiting.get(&*id.client_id).is_some_and(|will| will.epoch == id.epoch()) {
                self.wills.take_waiting(&id.client_id);
            }
            if let Some(session) = self.sessions.get_mut(&id.client_id).filter(|session| session.epoch == id.epoch()) {
                self.session_will_bytes -= session.will_bytes();
                session.will = None;
            }
        }
        done()
    }

    /// Publishes the listed firing wills, which their shards have now committed as retained messages.
    pub(in crate::roster) fn publish_committed_wills(
        &mut self,
        committed: &MatchWills,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        for id in &committed.wills {
            if let Some(will) = self.wills.take_firing(&id.client_id, id.epoch()) {
                self.publish_will(will, id.retained_index, effects);
            }
        }
        done()
    }

    /// Removes published wills that have reached all subscribers.
    pub(in crate::roster) fn drop_wills(&mut self, command: &DropWills) -> roster_outcome::Kind {
        for number in &command.numbers {
            self.wills.remove_matched(*number);
        }
        done()
    }

    /// Records the number up to which published wills have been added to inboxes.
    pub(in crate::roster) fn mark_wills_delivered(&mut self, delivered: &DeliveredWills) -> roster_outcome::Kind {
        if self.level() < level::ORDERED_TAKEOVER {
            return unknown_command();
        }
        self.wills.delivered_up_to = self.wills.delivered_up_to.max(delivered.up_to.min(self.wills.last_number));
        done()
    }

    /// Returns whether the wills of the client's connections before `epoch` have reached all inboxes. Returns `None` if
    /// none of them is due or published.
    pub fn earlier_will_delivered(&self, client_id: &str, epoch: Epoch) -> Option<bool> {
        let WillStore { firing, matched_numbers, delivered_up_to, .. } = &self.wills;
        if firing.is_empty() && matched_numbers.is_empty() {
            return None;
        }
        let first = (Arc::from(client_id), Epoch(0));
        let is_earlier = |key: &(Arc<str>, Epoch)| *key.0 == *client_id && key.1 < epoch;
        let is_firing = firing.range_from(Bound::Included(&first)).next().is_some_and(|(key, _)| is_earlier(key));
        let matched = matched_numbers.range_from(Bound::Included(&first)).take_while(|(key, _)| is_earlier(key));
        let last = matched.map(|(_, number)| *number).max();
        if is_firing { Some(false) } else { last.map(|number| number <= *delivered_up_to) }
    }

    /// Returns the number up to which all published wills are in their subscribers' inboxes.
    pub fn wills_delivered_up_to(&self) -> u64 {
        self.wills.delivered_up_to
    }

    /// Returns whether any will is waiting, firing, or not yet in its subscribers' inboxes.
    pub fn has_undelivered_wills(&self) -> bool {
        let WillStore { waiting, firing, last_number, delivered_up_to, .. } = &self.wills;
        !waiting.is_empty() || !firing.is_empty() || delivered_up_to < last_number
    }

    /// Returns up to `limit` waiting wills whose delay has passed at `now`, earliest first.
    pub fn due_wills(&self, now: LogTime, limit: usize) -> Vec<WillId> {
        let due = self.wills.by_due_time.iter().take_while(|((due, _), ())| *due <= now).take(limit);
        due.filter_map(|((_, client_id), ())| self.wills.waiting.get(&**client_id)).map(|will| will.id()).collect()
    }

    /// Iterates over all waiting, firing and matched wills.
    pub fn pending_wills(&self) -> impl Iterator<Item = &Arc<PendingWill>> {
        let WillStore { waiting, firing, matched, .. } = &self.wills;
        let early = waiting.iter().map(|(_, will)| will).chain(firing.iter().map(|(_, will)| will));
        early.chain(matched.iter().map(|(_, will)| will))
    }

    /// Iterates over the wills that are waiting for their delay.
    pub fn waiting_wills(&self) -> impl Iterator<Item = &Arc<PendingWill>> {
        self.wills.waiting.iter().map(|(_, will)| will)
    }

    /// Iterates over the retained wills that their shards have yet to commit, in client id order.
    pub fn firing_wills(&self) -> impl Iterator<Item = &Arc<PendingWill>> {
        self.wills.firing.iter().map(|(_, will)| will)
    }

    /// Iterates in order over the published wills after `number` that have not been dropped.
    pub fn matched_wills_after(&self, number: u64) -> impl Iterator<Item = &Arc<PendingWill>> {
        self.wills.matched.range_from(Bound::Excluded(&number)).map(|(_, will)| will)
    }

    /// Returns the total message size of the wills that are due or published, and have not been dropped.
    pub fn will_bytes(&self) -> u64 {
        self.wills.bytes
    }

    /// Returns the total message size of all wills, including those of open connections and those that are delayed.
    pub fn total_will_bytes(&self) -> u64 {
        self.session_will_bytes + self.wills.waiting_bytes + self.wills.bytes
    }

    /// Returns the number of wills that are waiting for their delay.
    pub fn waiting_will_count(&self) -> usize {
        self.wills.waiting.len()
    }

    /// Returns the number of the last published will.
    pub fn last_will_number(&self) -> u64 {
        self.wills.last_number
    }
}
