//! The pair of numbers that is counted for each key, and its sum over a sliding window.

use std::ops::{Add, Sub};
use std::time::Duration;

/// The step by which the window slides.
pub const SLOT_DURATION: Duration = Duration::from_secs(5);
/// The number of finished slots in the window. With the current slot, it covers the last 55 to 60 seconds.
pub(crate) const FINISHED_SLOTS: usize = 11;
/// The weight of one event, in bytes. Weights decide which keys are tracked, whichever [`Measure`] they are ranked by.
pub(crate) const EVENT_WEIGHT: u64 = 1 << 10;
/// The number of bits for the bytes in packed counts. A key can have 64 GiB and 268 million events in one slot.
const PACKED_BYTE_BITS: u32 = 36;

/// What keys are ranked by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// The number of events, such as messages.
    Events,
    Bytes,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub events: u64,
    pub bytes: u64,
}

impl Counts {
    /// Returns both numbers in one word, so that one atomic addition counts both.
    pub fn pack(self) -> u64 {
        (self.events << PACKED_BYTE_BITS).wrapping_add(self.bytes)
    }

    pub fn unpack(packed: u64) -> Self {
        Counts { events: packed >> PACKED_BYTE_BITS, bytes: packed & ((1 << PACKED_BYTE_BITS) - 1) }
    }

    pub fn weight(self) -> u64 {
        self.events * EVENT_WEIGHT + self.bytes
    }

    pub fn get(self, measure: Measure) -> u64 {
        match measure {
            Measure::Events => self.events,
            Measure::Bytes => self.bytes,
        }
    }
}

impl Add for Counts {
    type Output = Counts;

    fn add(self, other: Counts) -> Counts {
        Counts { events: self.events + other.events, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Counts {
    type Output = Counts;

    fn sub(self, other: Counts) -> Counts {
        Counts { events: self.events - other.events, bytes: self.bytes - other.bytes }
    }
}

/// The counts of the finished slots in the window.
#[derive(Debug, Default)]
pub(crate) struct FinishedSlots {
    /// Oldest first.
    slots: [Counts; FINISHED_SLOTS],
    sum: Counts,
}

impl FinishedSlots {
    pub fn sum(&self) -> Counts {
        self.sum
    }

    /// Returns the sum of the newest `count` slots.
    pub fn sum_of_newest(&self, count: usize) -> Counts {
        self.slots.iter().rev().take(count).fold(Counts::default(), |sum, slot| sum + *slot)
    }

    /// Adds the slot that has just finished, and forgets the oldest one.
    pub fn push(&mut self, counts: Counts) {
        let oldest = std::mem::replace(&mut self.slots[0], counts);
        self.slots.rotate_left(1);
        self.sum = self.sum + counts - oldest;
    }
}
