//! The lanes of a scheduler: for each ordering key, who holds its messages and which ones wait.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::Bound;

use super::MemberId;

/// The scan for messages that can be sent pauses while this many lanes have waiting messages.
const MAX_WAITING_LANES: usize = 20_000;
/// It also pauses while this many messages wait in lanes. Each takes 8 bytes.
const MAX_WAITING_MESSAGES: usize = 4_000_000;

/// Whether the first waiting message of a lane may be assigned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum LaneState {
    #[default]
    Active,
    /// No connected member can get it. It is tried again at this time, or when a member joins.
    Parked { retry_at_ms: u64 },
    /// It is being published as a dead letter.
    DeadLettering,
}

/// The unfinished messages of one ordering key that the scan has reached.
#[derive(Debug, Default)]
pub(super) struct Lane {
    pub state: LaneState,
    pub holder: Option<MemberId>,
    /// The holder has a QoS 2 message, and gets no other until that is complete.
    pub is_exclusive: bool,
    held_count: usize,
    /// The positions of the messages that no member holds, in ascending order.
    waiting: VecDeque<u64>,
}

/// A lane whose first waiting message may be assigned. They are ordered by the age of that message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PendingLane {
    first_position: u64,
    pub key: u64,
}

/// All lanes that have a held or waiting message, by key.
#[derive(Debug, Default)]
pub(super) struct LaneTable {
    lanes: HashMap<u64, Lane>,
    pending: BTreeSet<PendingLane>,
    /// The retry times and keys of the parked lanes.
    parked: BTreeSet<(u64, u64)>,
    waiting_lanes: usize,
    waiting_messages: usize,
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
            self.state = LaneState::Active;
        }
    }

    /// Counts a message that `member` holds. Returns whether the lane was free.
    pub fn hold(&mut self, member: MemberId, is_exclusive: bool) -> bool {
        self.held_count += 1;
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

impl LaneTable {
    pub fn get(&self, key: u64) -> Option<&Lane> {
        self.lanes.get(&key)
    }

    /// Changes a lane and keeps the indexes up to date. The lane is created if necessary, and removed once it is empty.
    pub fn update<T>(&mut self, key: u64, change: impl FnOnce(&mut Lane) -> T) -> T {
        let lane = self.lanes.entry(key).or_default();
        if let Some(first_position) = lane.first_waiting() {
            self.waiting_lanes -= 1;
            self.waiting_messages -= lane.waiting.len();
            match lane.state {
                LaneState::Active => drop(self.pending.remove(&PendingLane { first_position, key })),
                LaneState::Parked { retry_at_ms } => drop(self.parked.remove(&(retry_at_ms, key))),
                LaneState::DeadLettering => {}
            }
        }
        let result = change(lane);
        if let Some(first_position) = lane.first_waiting() {
            self.waiting_lanes += 1;
            self.waiting_messages += lane.waiting.len();
            match lane.state {
                LaneState::Active => drop(self.pending.insert(PendingLane { first_position, key })),
                LaneState::Parked { retry_at_ms } => drop(self.parked.insert((retry_at_ms, key))),
                LaneState::DeadLettering => {}
            }
        } else if lane.holder.is_none() {
            self.lanes.remove(&key);
        }
        result
    }

    /// Returns the next active lane with a waiting message, oldest first.
    pub fn next_pending(&self, after: Option<PendingLane>) -> Option<PendingLane> {
        self.pending.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).next().copied()
    }

    /// Returns the key of a parked lane whose retry is due.
    pub fn next_due(&self, now_ms: u64) -> Option<u64> {
        self.parked.first().filter(|(retry_at_ms, _)| *retry_at_ms <= now_ms).map(|(_, key)| *key)
    }

    /// Makes all parked lanes active.
    pub fn unpark_all(&mut self) {
        while let Some(key) = self.next_due(u64::MAX) {
            self.update(key, |lane| lane.state = LaneState::Active);
        }
    }

    pub fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Returns whether so much waits that no further messages should be scanned.
    pub fn is_full(&self) -> bool {
        self.waiting_lanes >= MAX_WAITING_LANES || self.waiting_messages >= MAX_WAITING_MESSAGES
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.lanes.is_empty() && self.pending.is_empty() && self.parked.is_empty() && self.waiting_messages == 0
    }
}
