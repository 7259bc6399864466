//! The lanes of a scheduler: for each ordering key, who holds its messages and which ones wait.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound;

use super::MemberId;

/// The scan for messages that can be sent pauses while this many lanes have waiting messages. Each takes about 200 bytes.
const MAX_WAITING_LANES: usize = 1_000_000;
/// It also pauses while this many messages wait in lanes. Each takes 8 bytes.
const MAX_WAITING_MESSAGES: usize = 4_000_000;

/// What the first waiting message of a lane waits for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum LaneState {
    /// A place in a member's window.
    #[default]
    Ready,
    /// A place among those that retries may fill.
    Retry,
    /// The end of its backoff.
    Delayed { until_ms: u64 },
    /// A place with a member that was busy, because those with a free one could not take it.
    Deferred(Ticket),
    /// A member that can take it. No connected one could.
    Parked,
    /// Its move to the dead letters.
    DeadLettering,
}

/// The place of a deferred lane. Retries have their own line, and numbers rise in the order in which lanes join one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    is_retry: bool,
    number: u64,
}

/// The unfinished messages of one ordering key that the scan has reached.
#[derive(Debug, Default)]
pub(super) struct Lane {
    pub state: LaneState,
    pub holder: Option<MemberId>,
    /// The holder has a QoS 2 message or a retry, and gets no other until that is settled.
    is_exclusive: bool,
    held_count: u32,
    /// The position of the last message that the holder was given.
    last_held: u64,
    /// The positions of the messages that no member holds, in ascending order.
    waiting: VecDeque<u64>,
}

/// A lane with a waiting message. Lanes are ordered by the age of the first one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaitingLane {
    first_position: u64,
    pub key: u64,
}

/// The lanes with a waiting message, by state.
#[derive(Debug, Default)]
struct LaneIndex {
    ready: BTreeSet<WaitingLane>,
    retries: BTreeSet<WaitingLane>,
    /// The keys of the deferred lanes.
    deferred: BTreeMap<Ticket, u64>,
    parked: BTreeSet<WaitingLane>,
    /// The end of each delay, with the lane's key.
    delayed: BTreeSet<(u64, u64)>,
    lane_count: usize,
    message_count: usize,
}

/// All lanes that have a held or waiting message, by key.
#[derive(Debug, Default)]
pub(super) struct LaneTable {
    lanes: HashMap<u64, Lane>,
    index: LaneIndex,
    last_ticket_number: u64,
    /// The number of the last ticket that was tried for a member, in the line of retries or in the other.
    deferred_cursors: BTreeMap<(MemberId, bool), u64>,
    /// While the parked lanes are being offered again: the last one that was.
    recheck_cursor: Option<WaitingLane>,
    /// Whether that must start over when it is complete.
    repeats_recheck: bool,
}

impl Lane {
    pub fn first_waiting(&self) -> Option<u64> {
        self.waiting.front().copied()
    }

    pub fn add_waiting(&mut self, position: u64) {
        if let Err(index) = self.waiting.binary_search(&position) {
            self.waiting.insert(index, position);
        }
    }

    pub fn remove_waiting(&mut self, position: u64) {
        let Ok(index) = self.waiting.binary_search(&position) else { return };
        self.waiting.remove(index);
        if index == 0 {
            self.state = LaneState::Ready;
        }
    }

    /// Returns whether the holder may get this message too. One that has come back waits until the lane is free, because
    /// the holder may still have later ones.
    pub fn may_continue_at(&self, position: u64) -> bool {
        !self.is_exclusive && position > self.last_held
    }

    /// Gives a message to `member`. Returns whether the lane was free.
    pub fn hold(&mut self, member: MemberId, position: u64, is_exclusive: bool) -> bool {
        self.remove_waiting(position);
        self.held_count += 1;
        self.last_held = position;
        self.is_exclusive |= is_exclusive;
        self.holder.replace(member).is_none()
    }

    /// Stops counting a held message. Returns whether the lane is free now.
    pub fn release(&mut self) -> bool {
        self.held_count -= 1;
        if self.held_count == 0 {
            self.holder = None;
            self.is_exclusive = false;
        }
        self.held_count == 0
    }
}

impl LaneIndex {
    fn add(&mut self, key: u64, lane: &Lane) {
        let Some(first_position) = lane.first_waiting() else { return };
        let entry = WaitingLane { first_position, key };
        self.lane_count += 1;
        self.message_count += lane.waiting.len();
        match lane.state {
            LaneState::Ready => self.ready.insert(entry),
            LaneState::Retry => self.retries.insert(entry),
            LaneState::Deferred(ticket) => self.deferred.insert(ticket, key).is_none(),
            LaneState::Parked => self.parked.insert(entry),
            LaneState::Delayed { until_ms } => self.delayed.insert((until_ms, key)),
            LaneState::DeadLettering => false,
        };
    }

    fn remove(&mut self, key: u64, lane: &Lane) {
        let Some(first_position) = lane.first_waiting() else { return };
        let entry = WaitingLane { first_position, key };
        self.lane_count -= 1;
        self.message_count -= lane.waiting.len();
        match lane.state {
            LaneState::Ready => self.ready.remove(&entry),
            LaneState::Retry => self.retries.remove(&entry),
            LaneState::Deferred(ticket) => self.deferred.remove(&ticket).is_some(),
            LaneState::Parked => self.parked.remove(&entry),
            LaneState::Delayed { until_ms } => self.delayed.remove(&(until_ms, key)),
            LaneState::DeadLettering => false,
        };
    }
}

impl LaneTable {
    pub fn get(&self, key: u64) -> Option<&Lane> {
        self.lanes.get(&key)
    }

    pub fn first_waiting(&self, key: u64) -> Option<u64> {
        self.get(key)?.first_waiting()
    }

    /// Changes a lane and keeps the index up to date. The lane is created if necessary, and removed once it is empty.
    pub fn update<T>(&mut self, key: u64, change: impl FnOnce(&mut Lane) -> T) -> T {
        let lane = self.lanes.entry(key).or_default();
        self.index.remove(key, lane);
        let result = change(lane);
        self.index.add(key, lane);
        if lane.waiting.is_empty() && lane.holder.is_none() {
            self.lanes.remove(&key);
        }
        result
    }

    /// Returns the next lane in a state, oldest first.
    pub fn next_in(&self, state: LaneState, after: Option<WaitingLane>) -> Option<WaitingLane> {
        let lanes = match state {
            LaneState::Ready => &self.index.ready,
            LaneState::Retry => &self.index.retries,
            LaneState::Parked => &self.index.parked,
            LaneState::Delayed { .. } | LaneState::Deferred(_) | LaneState::DeadLettering => return None,
        };
        lanes.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).next().copied()
    }

    /// Puts a lane at the end of a line of deferred ones, unless it is in one.
    pub fn defer(&mut self, key: u64, is_retry: bool) {
        if self.get(key).is_some_and(|lane| !matches!(lane.state, LaneState::Deferred(_))) {
            self.last_ticket_number += 1;
            let ticket = Ticket { is_retry, number: self.last_ticket_number };
            self.update(key, |lane| lane.state = LaneState::Deferred(ticket));
        }
    }

    /// Returns the key of the next deferred lane that has not been tried for this member.
    pub fn next_deferred(&mut self, member: MemberId, is_retry: bool) -> Option<u64> {
        let last = self.deferred_cursors.get(&(member, is_retry)).copied().unwrap_or(0);
        let rest = Ticket { is_retry, number: last + 1 }..=Ticket { is_retry, number: u64::MAX };
        let (ticket, key) = self.index.deferred.range(rest).next()?;
        self.deferred_cursors.insert((member, is_retry), ticket.number);
        Some(*key)
    }

    /// Returns the key of a lane whose delay has ended.
    pub fn next_due(&self, now_ms: u64) -> Option<u64> {
        self.index.delayed.first().filter(|(until_ms, _)| *until_ms <= now_ms).map(|(_, key)| *key)
    }

    /// Has [`Self::next_to_recheck`] return each parked lane. A pass that is in progress completes first, so that members
    /// that keep joining cannot starve the last lanes.
    /// The deferred lanes are tried again as well.
    pub fn recheck_parked(&mut self) {
        self.deferred_cursors.clear();
        match self.recheck_cursor {
            _ if self.index.parked.is_empty() => {}
            None => self.recheck_cursor = Some(WaitingLane::default()),
            Some(cursor) => self.repeats_recheck |= cursor != WaitingLane::default(),
        }
    }

    /// Returns the key of the next parked lane that must be offered again.
    pub fn next_to_recheck(&mut self) -> Option<u64> {
        self.recheck_cursor = self.next_in(LaneState::Parked, Some(self.recheck_cursor?));
        if self.recheck_cursor.is_none() && std::mem::take(&mut self.repeats_recheck) {
            self.recheck_cursor = self.next_in(LaneState::Parked, None);
        }
        self.recheck_cursor.map(|lane| lane.key)
    }

    /// Returns whether a lane waits only for a member's capacity.
    pub fn has_assignable(&self) -> bool {
        !self.index.ready.is_empty() || !self.index.retries.is_empty() || self.has_deferred()
    }

    pub fn has_deferred(&self) -> bool {
        !self.index.deferred.is_empty()
    }

    pub fn has_delayed(&self) -> bool {
        !self.index.delayed.is_empty()
    }

    pub fn parked_count(&self) -> usize {
        self.index.parked.len()
    }

    /// Returns whether so much waits that no further messages should be scanned.
    pub fn is_full(&self) -> bool {
        self.index.lane_count >= MAX_WAITING_LANES || self.index.message_count >= MAX_WAITING_MESSAGES
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.lanes.is_empty() && self.index.lane_count == 0 && self.index.message_count == 0
    }
}
