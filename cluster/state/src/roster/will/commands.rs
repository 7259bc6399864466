//! What happens to wills, and what is known of them.

use std::ops::Bound;
use std::sync::Arc;

use rollcall_proto::ids::{Epoch, LogTime};
use rollcall_proto::schema::roster::{DeliveredWills, DropWills, FireWills, MatchWills, Will, WillId, outcome};

use super::{PendingWill, Wills};
use crate::roster::effects::{Effects, done, unknown};
use crate::roster::{Roster, level};

impl Roster {
    /// The connection of that epoch has ended and left its will; the session goes on for `session_expiry` seconds.
    pub(in crate::roster) fn bequeath(
        &mut self,
        client_id: &str,
        epoch: Epoch,
        will: Arc<Will>,
        session_expiry: u32,
        effects: &mut Effects,
    ) {
        let due = self.time.after(u64::from(will.delay.min(session_expiry)) * 1000);
        let client_id = client_id.into();
        let will =
            Arc::new(PendingWill { client_id, epoch, will, due, number: 0, matched_at: LogTime(0), retained_at: 0 });
        if due > self.time {
            self.wills.wait(will);
        } else {
            self.fire(will, effects);
        }
    }

    /// Another connection takes over, before [`Self::end_session`] where it does not resume the session: then what was
    /// left is published now, with a delay or without.
    pub(in crate::roster) fn supersede_will(
        &mut self,
        client_id: &str,
        (epoch, will): (Epoch, Option<&Arc<Will>>),
        resumed: bool,
        effects: &mut Effects,
    ) {
        if resumed {
            // [MQTT-3.1.3-9]
            self.wills.take_waiting(client_id);
        }
        if let Some(will) = will.filter(|will| !resumed || will.delay == 0) {
            self.bequeath(client_id, epoch, will.clone(), 0, effects);
        }
    }

    /// The session has ended: its will waits no longer.
    pub(in crate::roster) fn fire_waiting(&mut self, client_id: &str, effects: &mut Effects) {
        if let Some(will) = self.wills.take_waiting(client_id) {
            self.fire(will, effects);
        }
    }

    fn fire(&mut self, will: Arc<PendingWill>, effects: &mut Effects) {
        effects.fired = true;
        if will.will.retain {
            self.wills.fire(will);
        } else {
            self.match_will(will, 0, effects);
        }
    }

    fn match_will(&mut self, mut will: Arc<PendingWill>, retained_at: u64, effects: &mut Effects) {
        self.wills.number += 1;
        let matched = Arc::make_mut(&mut will);
        matched.number = self.wills.number;
        matched.matched_at = self.time;
        matched.retained_at = retained_at;
        self.wills.keep_matched(will.clone());
        effects.wills.push(will);
    }

    /// Those that are due by the time of the log; the others go on waiting.
    pub(in crate::roster) fn fire_wills(&mut self, fire: &FireWills, effects: &mut Effects) -> outcome::Kind {
        for id in &fire.wills {
            let waiting = self.wills.waiting.get(&*id.client_id);
            if waiting.is_some_and(|will| will.epoch == id.epoch() && will.due <= self.time) {
                self.fire_waiting(&id.client_id, effects);
            }
        }
        done()
    }

    pub(in crate::roster) fn match_wills(&mut self, committed: &MatchWills, effects: &mut Effects) -> outcome::Kind {
        for id in &committed.wills {
            if let Some(will) = self.wills.take_firing(&id.client_id, id.epoch()) {
                self.match_will(will, id.retained_at, effects);
            }
        }
        done()
    }

    pub(in crate::roster) fn drop_wills(&mut self, everywhere: &DropWills) -> outcome::Kind {
        for number in &everywhere.numbers {
            self.wills.drop_matched(*number);
        }
        done()
    }

    pub(in crate::roster) fn delivered_wills(&mut self, delivered: &DeliveredWills) -> outcome::Kind {
        if self.level() < level::LAST_WORD {
            return unknown();
        }
        self.wills.delivered = self.wills.delivered.max(delivered.up_to.min(self.wills.number));
        done()
    }

    /// Whether the connections of that client before `epoch` have left a will that was published a moment ago or still is to
    /// be; and if so, whether all inboxes have it.
    pub fn will_before(&self, client_id: &str, epoch: Epoch) -> Option<bool> {
        let Wills { firing, numbers, delivered, .. } = &self.wills;
        if firing.is_empty() && numbers.is_empty() {
            return None;
        }
        let first = (Arc::from(client_id), Epoch(0));
        let is_its = |key: &(Arc<str>, Epoch)| *key.0 == *client_id && key.1 < epoch;
        let is_firing = firing.range_from(Bound::Included(&first)).next().is_some_and(|(key, _)| is_its(key));
        let matched = numbers.range_from(Bound::Included(&first)).take_while(|(key, _)| is_its(key));
        let last = matched.map(|(_, number)| *number).max();
        if is_firing { Some(false) } else { last.map(|number| number <= *delivered) }
    }

    /// Number of the last will that all inboxes have that it is for.
    pub fn wills_delivered(&self) -> u64 {
        self.wills.delivered
    }

    /// Whether a will waits for its delay, for its shard, or to be put into inboxes.
    pub fn has_undelivered_wills(&self) -> bool {
        let Wills { waiting, firing, number, delivered, .. } = &self.wills;
        !waiting.is_empty() || !firing.is_empty() || delivered < number
    }

    /// Wills whose delay has passed at `now`, the longest due first.
    pub fn due_wills(&self, now: LogTime, limit: usize) -> Vec<WillId> {
        let due = self.wills.due.iter().take_while(|((due, _), ())| *due <= now).take(limit);
        due.filter_map(|((_, client_id), ())| self.wills.waiting.get(&**client_id)).map(|will| will.id()).collect()
    }

    /// In whatever state.
    pub fn pending_wills(&self) -> impl Iterator<Item = &Arc<PendingWill>> {
        let Wills { waiting, firing, matched, .. } = &self.wills;
        let early = waiting.iter().map(|(_, will)| will).chain(firing.iter().map(|(_, will)| will));
        early.chain(matched.iter().map(|(_, will)| will))
    }

    /// Retained wills that their shards have to commit, by client id.
    pub fn firing(&self) -> impl Iterator<Item = &Arc<PendingWill>> {
        self.wills.firing.iter().map(|(_, will)| will)
    }

    /// Published wills that are not dropped yet, in order, from the one after that number on.
    pub fn matched_after(&self, number: u64) -> impl Iterator<Item = &Arc<PendingWill>> {
        self.wills.matched.range_from(Bound::Excluded(&number)).map(|(_, will)| will)
    }

    /// What the wills take that are being published.
    pub fn will_bytes(&self) -> u64 {
        self.wills.bytes
    }

    /// Wills whose delay has not passed.
    pub fn waiting_wills(&self) -> usize {
        self.wills.waiting.len()
    }

    /// Number of the last will that was matched.
    pub fn will_number(&self) -> u64 {
        self.wills.number
    }
}
