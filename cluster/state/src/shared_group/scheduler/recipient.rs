//! Chooses the member that gets the next message of a lane.

use std::ops::Bound;

use super::lanes::Lane;
use super::member::Member;
use super::{MemberId, QueueItem, QueueSource, SharedGroupScheduler};

/// Who can get the next message of a lane.
#[derive(Debug, Clone, Copy)]
pub(super) enum Recipient {
    Member(MemberId),
    /// The lane waits until its holder has acknowledged more.
    AfterHolder,
    /// Only members without capacity may be able to take the message.
    BusyMember,
    /// Each connected member cannot take the message, has let it time out, or does not respond.
    Nobody,
}

impl SharedGroupScheduler {
    /// Like [`Self::find_recipient`], but passes over the members that are known to refuse this message.
    pub(super) fn find_able_recipient<S: QueueSource>(
        &mut self,
        item: &QueueItem<S::Message>,
        may_move: bool,
        source: &S,
    ) -> Recipient {
        loop {
            let recipient = self.find_recipient(item.key, item.position, may_move);
            let Recipient::Member(id) = recipient else { return recipient };
            let Some(member) = self.members.get(&id) else { return Recipient::Nobody };
            // A QoS 2 delivery takes longer to reach the client than others, and cannot come back. It is in flight alone.
            let is_lane_held = || self.lanes.get(item.key).is_some_and(|lane| lane.holder.is_some());
            if item.is_exactly_once && member.is_exactly_once && is_lane_held() {
                return Recipient::AfterHolder;
            }
            if member.can_take(|| source.requirements(&item.message)) {
                return recipient;
            }
            self.records.entry(item.position).or_default().refused_by.push(id);
        }
    }

    /// Returns who can get the message at `position`, which is the next of its lane. With `may_move`, the lane's
    /// holder does not get it if another member has less to do: a lane that is refilled for ever could never move.
    pub(super) fn find_recipient(&self, key: u64, position: u64, may_move: bool) -> Recipient {
        let record = self.records.get(&position);
        let is_retry = record.is_some_and(|record| record.is_retry);
        let is_eligible = |id: &MemberId, member: &Member| {
            let has_refused = record.is_some_and(|record| record.refused_by.contains(id));
            // A connection must not get a message again that it has yet to acknowledge [MQTT-4.4.0-1].
            member.is_active() && !has_refused && !member.has_revoked(position)
        };
        if let Some(lane @ Lane { holder: Some(id), .. }) = self.lanes.get(key) {
            let may_keep = |member: &Member| !(may_move && self.has_member_with_fewer_lanes(member));
            let takes_more = |member: &Member| member.has_capacity() && may_keep(member) && is_eligible(id, member);
            let is_refilled =
                !is_retry && lane.may_continue_at(position) && self.members.get(id).is_some_and(takes_more);
            return if is_refilled { Recipient::Member(*id) } else { Recipient::AfterHolder };
        }
        let mut last_choice = None;
        let mut has_busy_member = false;
        for (id, member) in self.members_in_turn().filter(|(id, member)| is_eligible(id, member)) {
            match (member.has_capacity_for(is_retry), member.is_unresponsive) {
                (true, false) => return Recipient::Member(*id),
                (true, true) => last_choice = last_choice.or(Some(*id)),
                (false, false) => has_busy_member = true,
                (false, true) => {}
            }
        }
        match last_choice {
            Some(id) => Recipient::Member(id),
            None if has_busy_member => Recipient::BusyMember,
            None => Recipient::Nobody,
        }
    }

    /// Returns whether moving one of the holder's lanes to another member would spread them more evenly.
    fn has_member_with_fewer_lanes(&self, holder: &Member) -> bool {
        let mut available = self.members.values().filter(|member| member.has_capacity() && member.is_reliable());
        available.any(|member| member.lane_count + 1 < holder.lane_count)
    }

    /// Iterates over all members, starting with the one whose turn it is.
    fn members_in_turn(&self) -> impl Iterator<Item = (&MemberId, &Member)> {
        let (last, remaining) = self.turn;
        let (start, end) = match remaining {
            0 => (Bound::Excluded(last), Bound::Included(last)),
            _ => (Bound::Included(last), Bound::Excluded(last)),
        };
        self.members.range((start, Bound::Unbounded)).chain(self.members.range((Bound::Unbounded, end)))
    }
}
