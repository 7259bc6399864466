//! Decides which member of a shared subscription gets each message of its queue.
//!
//! The messages with one ordering key form a *lane*. One member at a time holds the unacknowledged messages of a lane,
//! and gets them in order. With round robin, each message is a lane of its own.
//!
//! This is a pure state machine with times in milliseconds. It keeps only positions, and reads a message from the
//! [`QueueSource`] when it assigns it. Its state is not replicated: a new scheduler starts at the oldest message, and
//! learns from the members what they hold. `reports` handles what members report, and `retry` what has failed.

mod lanes;
mod member;
mod reports;
mod retry;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::{Bound, RangeInclusive};

use rollcall_proto::ids::NodeId;

pub use retry::{DeadLetter, DeadLetterReason};

use super::SharedGroupSettings;
use lanes::{LaneState, LaneTable};
use member::{HeldMessage, Member};
use retry::FailedAttempts;

/// The maximum number of messages that one call of [`GroupScheduler::assign`] reads.
const MAX_READS_PER_ROUND: usize = 4_096;
/// A window grows beyond this only if its member acknowledges that many messages in a second.
const MAX_SLOW_MEMBER_WINDOW: usize = 100;
/// If all members are faster, each gets its window divided by this per turn. That is about 50 ms of its work, and
/// costs far fewer writes than single messages.
const TURNS_PER_WINDOW: usize = 20;

/// Identifies a member: its node, and its number there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberId {
    pub node: NodeId,
    pub number: u64,
}

/// A message in the queue, with what the scheduler needs to know about it.
#[derive(Debug, Clone)]
pub struct QueueItem<M> {
    pub position: u64,
    /// The hash of the ordering key, or the position if the strategy has no key.
    pub key: u64,
    pub is_exactly_once: bool,
    pub bytes: usize,
    pub message: M,
}

/// Reads the queue. Messages may disappear from it at any time, and new ones get higher positions.
pub trait QueueSource {
    type Message;

    /// Returns the first message in this range of positions.
    fn first_in(&mut self, positions: RangeInclusive<u64>) -> Option<QueueItem<Self::Message>>;

    fn get(&mut self, position: u64) -> Option<QueueItem<Self::Message>> {
        self.first_in(position..=position)
    }
}

/// A message that must be sent to a member.
#[derive(Debug, Clone)]
pub struct Assignment<M> {
    pub member: MemberId,
    pub position: u64,
    /// An earlier connection of the member's session was given this message.
    pub dup: bool,
    pub message: M,
}

/// Why a call of [`GroupScheduler::assign`] has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoundEnd {
    /// No message waits for a member.
    CaughtUp,
    /// Further messages have to wait for a report.
    Blocked,
    /// It has done enough work for one call, and must be called again.
    Interrupted,
}

/// The delivery state of one queue.
#[derive(Debug, Default)]
pub struct GroupScheduler {
    pub settings: SharedGroupSettings,
    /// The number of members, connected or not. `None` for a declared group, whose members may all be absent.
    pub expected_members: Option<usize>,
    members: BTreeMap<MemberId, Member>,
    lanes: LaneTable,
    /// The messages up to this position are held, waiting in a lane, or finished.
    scanned_up_to: u64,
    /// Later positions that members hold or have completed since before this scheduler began.
    known_ahead: BTreeSet<u64>,
    /// By position, for the messages that have come back from a member.
    attempts: HashMap<u64, FailedAttempts>,
    /// The member that got the last free lane, and how many more it gets in this turn.
    turn: (MemberId, usize),
    /// The positions to remove from the queue.
    completed: Vec<u64>,
    dead_letters: VecDeque<DeadLetter>,
    redelivery_count: u64,
}

/// Who can get the next message of a lane.
enum Recipient {
    Member(MemberId),
    /// A member can once it has acknowledged more.
    Later,
    /// Each connected member has refused the message, or has let it time out.
    Nobody,
}

/// The values that stay fixed during one call of [`GroupScheduler::assign`], and its results.
struct Round<'a, M> {
    now_ms: u64,
    turn_length: usize,
    remaining_reads: usize,
    assignments: &'a mut Vec<Assignment<M>>,
}

impl GroupScheduler {
    /// Assigns messages, oldest first, to the members that have capacity.
    pub fn assign<S: QueueSource>(
        &mut self,
        source: &mut S,
        now_ms: u64,
        assignments: &mut Vec<Assignment<S::Message>>,
    ) -> RoundEnd {
        let active = self.members.values().filter(|member| member.is_active());
        let min_window = active.map(|member| member.window).min().unwrap_or(0);
        let turn_length = if min_window > MAX_SLOW_MEMBER_WINDOW { min_window / TURNS_PER_WINDOW } else { 1 };
        let mut round = Round { now_ms, turn_length, remaining_reads: MAX_READS_PER_ROUND, assignments };

        let mut last_lane = None;
        while self.can_continue(&round)
            && let Some(lane) = self.lanes.next_pending(last_lane)
        {
            last_lane = Some(lane);
            self.serve_lane(lane.key, source, &mut round);
        }
        while self.can_continue(&round) && !self.lanes.is_full() {
            let Some(item) = source.first_in(self.scanned_up_to + 1..=u64::MAX) else {
                return if self.lanes.next_pending(None).is_none() { RoundEnd::CaughtUp } else { RoundEnd::Blocked };
            };
            round.remaining_reads -= 1;
            self.serve_new_message(item, &mut round);
        }
        if round.remaining_reads == 0 { RoundEnd::Interrupted } else { RoundEnd::Blocked }
    }

    fn can_continue<M>(&self, round: &Round<'_, M>) -> bool {
        round.remaining_reads > 0 && self.members.values().any(Member::has_capacity)
    }

    /// Assigns the waiting messages of one lane for as long as a member takes them.
    fn serve_lane<S: QueueSource>(&mut self, key: u64, source: &mut S, round: &mut Round<'_, S::Message>) {
        // Once a lane has a new holder, that one gets all that has accumulated.
        let mut may_move = true;
        while round.remaining_reads > 0
            && let Some(position) = self.lanes.get(key).and_then(|lane| lane.first_waiting())
        {
            let recipient = self.find_recipient(key, position, may_move);
            if matches!(recipient, Recipient::Later) {
                return;
            }
            let Some(item) = source.get(position) else {
                round.remaining_reads -= 1;
                self.forget(position, key);
                continue;
            };
            match recipient {
                Recipient::Member(member) if self.must_wait_for_lane(member, &item) => return,
                Recipient::Member(member) => {
                    round.remaining_reads -= 1;
                    self.lanes.update(key, |lane| lane.remove_waiting(position));
                    self.send(member, item, round);
                    may_move = false;
                }
                Recipient::Later | Recipient::Nobody => return self.handle_no_recipient(position, key, round.now_ms),
            }
        }
    }

    /// Assigns a message that the scan has reached, or makes it wait in its lane.
    fn serve_new_message<M>(&mut self, item: QueueItem<M>, round: &mut Round<'_, M>) {
        self.scanned_up_to = item.position;
        let mut is_known = false;
        while self.known_ahead.first().is_some_and(|first| *first <= item.position) {
            is_known = self.known_ahead.pop_first() == Some(item.position);
        }
        if is_known {
            return;
        }
        let is_next = self.lanes.get(item.key).is_none_or(|lane| lane.first_waiting().is_none());
        if is_next
            && let Recipient::Member(member) = self.find_recipient(item.key, item.position, true)
            && !self.must_wait_for_lane(member, &item)
        {
            self.send(member, item, round);
        } else {
            self.lanes.update(item.key, |lane| lane.add_waiting(item.position));
        }
    }

    /// Returns who can get the message at `position`, which is the next of its lane. With `may_move`, the lane's
    /// holder does not get it if another member has less to do: a lane that is refilled for ever could never move.
    fn find_recipient(&self, key: u64, position: u64, may_move: bool) -> Recipient {
        let attempts = self.attempts.get(&position);
        let is_eligible = |id: &MemberId, member: &Member| {
            let has_refused = attempts.is_some_and(|attempts| attempts.refused_by.contains(id));
            // A connection must not get a message again that it has yet to acknowledge [MQTT-4.4.0-1].
            member.is_active() && !has_refused && !member.has_revoked(position)
        };
        let lane = self.lanes.get(key);
        if lane.is_some_and(|lane| lane.state != LaneState::Active) {
            return Recipient::Later;
        }
        if let Some(lane) = lane
            && let Some(id) = lane.holder
        {
            let may_keep = |member: &Member| !(may_move && self.has_member_with_fewer_lanes(member));
            let takes_more = |member: &Member| member.has_capacity() && may_keep(member) && is_eligible(&id, member);
            let is_refilled = !lane.is_exclusive && self.members.get(&id).is_some_and(takes_more);
            return if is_refilled { Recipient::Member(id) } else { Recipient::Later };
        }
        let mut recipient = Recipient::Nobody;
        for (id, member) in self.members_in_turn().filter(|(id, member)| is_eligible(id, member)) {
            match recipient {
                _ if member.has_capacity() && !member.is_unresponsive => return Recipient::Member(*id),
                Recipient::Member(_) => {}
                Recipient::Later | Recipient::Nobody if member.has_capacity() => recipient = Recipient::Member(*id),
                Recipient::Later | Recipient::Nobody => recipient = Recipient::Later,
            }
        }
        recipient
    }

    /// Returns whether moving one of the holder's lanes to another member would spread them more evenly.
    fn has_member_with_fewer_lanes(&self, holder: &Member) -> bool {
        let mut available = self.members.values().filter(|member| member.has_capacity() && !member.is_unresponsive);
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

    /// Returns whether a message must wait until its lane is free. One that is sent at QoS 2 takes longer to reach the
    /// client than others, and cannot come back, so it is in flight alone.
    fn must_wait_for_lane<M>(&self, id: MemberId, item: &QueueItem<M>) -> bool {
        item.is_exactly_once
            && self.members.get(&id).is_some_and(|member| member.is_exactly_once)
            && self.lanes.get(item.key).is_some_and(|lane| lane.holder.is_some())
    }

    fn send<M>(&mut self, id: MemberId, item: QueueItem<M>, round: &mut Round<'_, M>) {
        if self.hold(id, &item, round.now_ms) {
            let remaining = if self.turn.0 == id && self.turn.1 > 0 { self.turn.1 } else { round.turn_length };
            self.turn = (id, remaining.saturating_sub(1));
        }
        let attempts = self.attempts.get(&item.position);
        self.redelivery_count += u64::from(attempts.is_some());
        let session = self.members.get(&id).and_then(|member| member.session);
        let dup = session.is_some() && attempts.is_some_and(|attempts| attempts.last_session == session);
        round.assignments.push(Assignment { member: id, position: item.position, dup, message: item.message });
    }

    /// Records that a member holds a message. Returns whether its lane was free.
    fn hold<M>(&mut self, id: MemberId, item: &QueueItem<M>, now_ms: u64) -> bool {
        let Some(member) = self.members.get_mut(&id) else { return false };
        let is_exclusive = item.is_exactly_once && member.is_exactly_once;
        let was_free = self.lanes.update(item.key, |lane| lane.hold(id, is_exclusive));
        member.lane_count += usize::from(was_free);
        member.hold(HeldMessage { position: item.position, key: item.key, bytes: item.bytes }, now_ms);
        was_free
    }

    /// Removes all state about a message that is finished or no longer in the queue, except who holds it.
    fn forget(&mut self, position: u64, key: u64) {
        self.lanes.update(key, |lane| lane.remove_waiting(position));
        self.attempts.remove(&position);
        self.members.values_mut().for_each(|member| member.mark_finished(position));
    }

    /// Takes the positions that can be removed from the queue.
    pub fn take_completed(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.completed)
    }

    /// Returns the number of messages that were assigned again since the last call.
    pub fn take_redelivery_count(&mut self) -> u64 {
        std::mem::take(&mut self.redelivery_count)
    }

    /// Returns the number of members that accept messages.
    pub fn active_member_count(&self) -> usize {
        self.members.values().filter(|member| member.is_active()).count()
    }

    /// Returns whether there is nothing to commit, and nothing that could time out.
    pub fn is_idle(&self) -> bool {
        self.completed.is_empty() && !self.lanes.has_parked() && self.members.values().all(Member::is_idle)
    }
}
