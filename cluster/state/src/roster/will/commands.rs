//! What happens to wills, and what is known of them.

use std::ops::Bound;
use std::sync::Arc;

use rollcall_proto::ids::{Epoch, LogTime};
use rollcall_proto::schema::roster::{DeliveredWills, DropWills, FireWills, MatchWills, SessionWill, WillId, roster_outcome};

use super::{PendingWill, WillStore};
use crate::roster::effects::{RosterEffects, done, unknown_command};
use crate::roster::{Roster, level};

impl Roster {
    /// The connection of that epoch has ended and left its will; the session goes on for `session_expiry` seconds.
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
        let will =
            Arc::new(PendingWill { client_id, epoch, will, due_at, number: 0, matched_at: LogTime(0), retained_index: 0 });
        if due_at > self.time {
            self.wills.add_waiting(will);
        } else {
            self.fire_will(will, effects);
        }
    }

    /// Another connection takes over, before [`Self::end_session`] where it does not resume the session: then what was
    /// left is published now, with a delay or without.
    pub(in crate::roster) fn supersede_will(
        &mut self,
        client_id: &str,
        (epoch, will): (Epoch, Option<&Arc<SessionWill>>),
        resumed: bool,
        effects: &mut RosterEffects,
    ) {
        if resumed {
            // [MQTT-3.1.3-9]
            self.wills.take_waiting(client_id);
        }
        if let Some(will) = will.filter(|will| !resumed || will.delay_secs == 0) {
            self.schedule_will(client_id, epoch, will.clone(), 0, effects);
        }
    }

    /// The session has ended: its will waits no longer.
    pub(in crate::roster) fn fire_waiting_will(&mut self, client_id: &str, effects: &mut RosterEffects) {
        if let Some(will) = self.wills.take_waiting(client_id) {
            self.fire_will(will, effects);
        }
    }

    fn fire_will(&mut self, will: Arc<PendingWill>, effects: &mut RosterEffects) {
        effects.wills_fired = true;
        if will.will.retain {
            self.wills.add_firing(will);
        } else {
            self.match_will(will, 0, effects);
        }
    }

    fn match_will(&mut self, mut will: Arc<PendingWill>, retained_index: u64, effects: &mut RosterEffects) {
        self.wills.last_number += 1;
        let matched = Arc::make_mut(&mut will);
        matched.number = self.wills.last_number;
        matched.matched_at = self.time;
        matched.retained_index = retained_index;
        self.wills.add_matched(will.clone());
        effects.published_wills.push(will);
    }

    /// Those that are due by the time of the log; the others go on waiting.
    pub(in crate::roster) fn fire_wills(&mut self, fire: &FireWills, effects: &mut RosterEffects) -> roster_outcome::Kind {
        for id in &fire.wills {
            let waiting = self.wills.waiting.get(&*id.client_id);
            if waiting.is_some_and(|will| will.epoch == id.epoch() && will.due_at <= self.time) {
                self.fire_waiting_will(&id.client_id, effects);
            }
        }
        done()
    }

    pub(in crate::roster) fn match_wills(&mut self, committed: &MatchWills, effects: &mut RosterEffects) -> roster_outcome::Kind {
        for id in &committed.wills {
            if let Some(will) = self.wills.take_firing(&id.client_id, id.epoch()) {
                self.match_will(will, id.retained_index, effects);
            }
        }
        done()
    }

    pub(in crate::roster) fn drop_wills(&mut self, command: &DropWills) -> roster_outcome::Kind {
        for number in &command.numbers {
            self.wills.remove_matched(*number);
        }
        done()
    }

    pub(in crate::roster) fn delivered_wills(&mut self, delivered: &DeliveredWills) -> roster_outcome::Kind {
        if self.level() < level::ORDERED_TAKEOVER {
            return unknown_command();
        }
        self.wills.delivered_up_to = self.wills.delivered_up_to.max(delivered.up_to.min(self.wills.last_number));
        done()
    }

    /// Whether the connections of that client before `epoch` have left a will that was published a moment ago or still is to
    /// be; and if so, whether all inboxes have it.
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

    /// Number of the last will that all inboxes have that it is for.
    pub fn wills_delivered(&self) -> u64 {
        self.wills.delivered_up_to
    }

    /// Whether a will waits for its delay, for its shard, or to be put into inboxes.
    pub fn has_undelivered_wills(&self) -> bool {
        let WillStore { waiting, firing, last_number, delivered_up_to, .. } = &self.wills;
        !waiting.is_empty() || !firing.is_empty() || delivered_up_to < last_number
    }

    /// Wills whose delay has passed at `now`, the longest due first.
    pub fn due_wills(&self, now: LogTime, limit: usize) -> Vec<WillId> {
        let due = self.wills.by_due_time.iter().take_while(|((due, _), ())| *due <= now).take(limit);
        due.filter_map(|((_, client_id), ())| self.wills.waiting.get(&**client_id)).map(|will| will.id()).collect()
    }

    /// In whatever state.
    pub fn pending_wills(&self) -> impl Iterator<Item = &Arc<PendingWill>> {
        let WillStore { waiting, firing, matched, .. } = &self.wills;
        let early = waiting.iter().map(|(_, will)| will).chain(firing.iter().map(|(_, will)| will));
        early.chain(matched.iter().map(|(_, will)| will))
    }

    /// Retained wills that their shards have to commit, by client id.
    pub fn firing_wills(&self) -> impl Iterator<Item = &Arc<PendingWill>> {
        self.wills.firing.iter().map(|(_, will)| will)
    }

    /// Published wills that are not dropped yet, in order, from the one after that number on.
    pub fn matched_wills_after(&self, number: u64) -> impl Iterator<Item = &Arc<PendingWill>> {
        self.wills.matched.range_from(Bound::Excluded(&number)).map(|(_, will)| will)
    }

    /// What the wills take that are being published.
    pub fn will_bytes(&self) -> u64 {
        self.wills.bytes
    }

    /// Wills whose delay has not passed.
    pub fn waiting_will_count(&self) -> usize {
        self.wills.waiting.len()
    }

    /// Number of the last will that was matched.
    pub fn last_will_number(&self) -> u64 {
        self.wills.last_number
    }
}
