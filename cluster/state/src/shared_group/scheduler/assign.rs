//! One round of assignments: the order in which the lanes and the queue are served, and how much work a round does.

use super::lanes::LaneState;
use super::member::{MAX_UNACKNOWLEDGED_BYTES, Member};
use super::recipient::Recipient;
use super::{MemberId, QueueItem, QueueSource, SharedGroupScheduler};

/// The maximum number of messages that one round assigns, sets aside or forgets.
const MAX_STEPS_PER_ROUND: usize = 4_096;
/// Reading this much of a new message counts as one more step, so a round reads about 512 KiB of a backlog.
const BYTES_PER_STEP: usize = 128;
/// However many members share a group's memory, each may hold this much.
const MIN_UNACKNOWLEDGED_BYTES: usize = 64 << 10;
/// A window grows beyond this only if its member acknowledges that many messages in a second.
const MAX_SLOW_MEMBER_WINDOW: usize = 100;
/// If all members are faster, each gets its window divided by this per turn. That is about 50 ms of its work, and
/// costs far fewer writes than single messages.
const TURNS_PER_WINDOW: usize = 20;

/// A message that must be sent to a member.
#[derive(Debug, Clone)]
pub struct Assignment<M> {
    pub member: MemberId,
    pub position: u64,
    pub key: u64,
    /// The member holds the previous message of this key.
    pub continues_key: bool,
    /// An earlier connection of the member's session was given this message.
    pub dup: bool,
    pub earlier_deliveries: u32,
    pub message: M,
}

/// Why a call of [`SharedGroupScheduler::assign`] has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoundEnd {
    /// No message waits for a member's capacity.
    CaughtUp,
    /// Further messages have to wait for a report.
    Blocked,
    /// It has done enough work for one call, and must be called again.
    Interrupted,
}

/// The limits and the results of one call of [`SharedGroupScheduler::assign`].
struct Round<'a, S: QueueSource> {
    source: &'a mut S,
    now_ms: u64,
    turn_length: usize,
    remaining_steps: usize,
    assignments: &'a mut Vec<Assignment<S::Message>>,
}

impl SharedGroupScheduler {
    /// Gives each member an equal share of `max_bytes` for its unacknowledged messages.
    pub fn divide_memory(&mut self, max_bytes: usize) {
        let share = (max_bytes / self.members.len().max(1)).clamp(MIN_UNACKNOWLEDGED_BYTES, MAX_UNACKNOWLEDGED_BYTES);
        self.members.values_mut().for_each(|member| member.max_bytes = Some(share));
    }

    /// Assigns messages to the members that have capacity.
    pub fn assign<S: QueueSource>(
        &mut self,
        source: &mut S,
        now_ms: u64,
        assignments: &mut Vec<Assignment<S::Message>>,
    ) -> RoundEnd {
        let active = self.members.values().filter(|member| member.is_active());
        let min_window = active.map(|member| member.window).min().unwrap_or(0);
        let turn_length = if min_window > MAX_SLOW_MEMBER_WINDOW { min_window / TURNS_PER_WINDOW } else { 1 };
        let start = assignments.len();
        let remaining_steps = MAX_STEPS_PER_ROUND;
        let mut round = Round { source, now_ms, turn_length, remaining_steps, assignments };

        // Retries get their places first, so that a backlog cannot starve them. But they are sent last: a member that
        // fails on one has then processed the others.
        if !self.has_only_retried {
            self.serve_lanes(LaneState::Retry, &mut round);
        }
        let retry_count = round.assignments.len() - start;
        self.serve_lanes(LaneState::Ready, &mut round);
        let is_caught_up = self.serve_parked_and_new(&mut round);
        let has_served_others = round.assignments.len() > start + retry_count;
        round.assignments[start..].rotate_left(retry_count);
        self.serve_lanes(LaneState::Retry, &mut round);
        if round.assignments.len() > start {
            self.has_only_retried = !has_served_others;
        }
        match round.remaining_steps {
            0 => RoundEnd::Interrupted,
            _ if is_caught_up && !self.lanes.has_assignable() => RoundEnd::CaughtUp,
            _ => RoundEnd::Blocked,
        }
    }

    fn can_continue<S: QueueSource>(&self, state: LaneState, round: &Round<'_, S>) -> bool {
        let has_capacity = |member: &Member| member.has_capacity_for(state == LaneState::Retry);
        round.remaining_steps > 0 && self.members.values().any(has_capacity)
    }

    /// Serves the lanes in one state, oldest first.
    fn serve_lanes<S: QueueSource>(&mut self, state: LaneState, round: &mut Round<'_, S>) {
        if self.lanes.has_deferred() {
            self.serve_deferred(state, round);
        }
        let mut last_lane = None;
        while let Some(lane) = self.lanes.next_in(state, last_lane)
            && self.can_continue(state, round)
        {
            last_lane = Some(lane);
            self.serve_lane(lane.key, state, round);
        }
    }

    /// Serves the lanes that were deferred in this state. Each is tried once per member, when that has capacity.
    fn serve_deferred<S: QueueSource>(&mut self, state: LaneState, round: &mut Round<'_, S>) {
        let is_retry = state == LaneState::Retry;
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            while round.remaining_steps > 0
                && self.members.get(&id).is_some_and(|member| member.has_capacity_for(is_retry))
                && let Some(key) = self.lanes.next_deferred(id, is_retry)
            {
                self.serve_lane(key, state, round);
            }
        }
    }

    /// Serves the parked lanes that are to be offered again, and the messages that the scan has not reached. Returns
    /// whether none of either is left.
    fn serve_parked_and_new<S: QueueSource>(&mut self, round: &mut Round<'_, S>) -> bool {
        while self.can_continue(LaneState::Ready, round) {
            self.prefers_parked = !self.prefers_parked;
            let has_served = (self.prefers_parked && self.serve_next_parked(round))
                || self.serve_next_new(round)
                || self.serve_next_parked(round);
            if !has_served {
                return !self.lanes.is_full();
            }
        }
        false
    }

    fn serve_next_parked<S: QueueSource>(&mut self, round: &mut Round<'_, S>) -> bool {
        let Some(key) = self.lanes.next_to_recheck() else { return false };
        self.refresh_lane(key, round.now_ms);
        self.serve_lane(key, LaneState::Ready, round);
        true
    }

    /// Assigns the waiting messages of one lane for as long as it is in `state` and a member takes them.
    fn serve_lane<S: QueueSource>(&mut self, key: u64, state: LaneState, round: &mut Round<'_, S>) {
        // Once a lane has a new holder, that one gets all that has accumulated.
        let mut may_move = true;
        while round.remaining_steps > 0
            && let Some(position) = self.lanes.first_waiting(key)
        {
            if self.state_for(position, round.now_ms) != state {
                return self.refresh_lane(key, round.now_ms);
            }
            match self.find_recipient(key, position, may_move) {
                Recipient::AfterHolder => return,
                Recipient::BusyMember => {
                    round.remaining_steps -= 1;
                    return self.lanes.defer(key, state == LaneState::Retry);
                }
                Recipient::Member(_) | Recipient::Nobody => {}
            }
            let Some(item) = round.source.get(position) else {
                round.remaining_steps -= 1;
                self.forget(position, key);
                continue;
            };
            if !self.offer(item, may_move, round) {
                return;
            }
            may_move = false;
        }
    }

    /// Offers the next message that the scan reaches, or makes it wait in its lane. Returns false if there is none.
    fn serve_next_new<S: QueueSource>(&mut self, round: &mut Round<'_, S>) -> bool {
        if self.lanes.is_full() {
            return false;
        }
        let Some(item) = round.source.first_in(self.scanned_up_to + 1..=u64::MAX) else { return false };
        self.scanned_up_to = item.position;
        let mut is_known = false;
        while self.known_ahead.first().is_some_and(|first| *first <= item.position) {
            is_known = self.known_ahead.pop_first() == Some(item.position);
        }
        let steps_after = round.remaining_steps.saturating_sub(1 + item.bytes / BYTES_PER_STEP);
        match self.lanes.first_waiting(item.key) {
            _ if is_known => {}
            None => drop(self.offer(item, true, round)),
            Some(first) => {
                self.lanes.update(item.key, |lane| lane.add_waiting(item.position));
                // The lane must not stay delayed or parked for a message that was purged or has expired.
                if !round.source.contains(first) {
                    self.forget(first, item.key);
                    self.serve_lane(item.key, LaneState::Ready, round);
                }
            }
        }
        round.remaining_steps = steps_after;
        true
    }

    /// Assigns the first message of a lane, and returns true. If no member takes it now, it waits in its lane.
    fn offer<S: QueueSource>(&mut self, item: QueueItem<S::Message>, may_move: bool, round: &mut Round<'_, S>) -> bool {
        let QueueItem { position, key, .. } = item;
        let recipient = (!item.is_claimed).then(|| self.find_able_recipient(&item, may_move, round.source));
        if let Some(Recipient::Member(member)) = recipient {
            round.remaining_steps -= 1;
            self.send(member, item, round);
            return true;
        }
        self.lanes.update(key, |lane| lane.add_waiting(position));
        match recipient {
            Some(Recipient::AfterHolder) => return false,
            Some(Recipient::BusyMember) => self.lanes.defer(key, self.is_retry(position)),
            Some(Recipient::Nobody | Recipient::Member(_)) => self.park(position, key),
            None => self.handle_claimed(position, key, round.now_ms),
        }
        round.remaining_steps -= 1;
        false
    }

    fn send<S: QueueSource>(&mut self, id: MemberId, item: QueueItem<S::Message>, round: &mut Round<'_, S>) {
        let was_free = self.hold(id, &item);
        if was_free {
            let remaining = if self.turn.0 == id && self.turn.1 > 0 { self.turn.1 } else { round.turn_length };
            self.turn = (id, remaining.saturating_sub(1));
        }
        let record = self.records.get(&item.position);
        let earlier_deliveries = record.map_or(0, |record| record.delivery_count);
        self.redelivery_count += u64::from(earlier_deliveries > 0);
        let session = self.members.get(&id).and_then(|member| member.session);
        round.assignments.push(Assignment {
            member: id,
            position: item.position,
            key: item.key,
            continues_key: !was_free,
            dup: session.is_some() && record.is_some_and(|record| record.last_session == session),
            earlier_deliveries,
            message: item.message,
        });
    }
}
