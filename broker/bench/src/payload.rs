//! The payload of a message: its publisher, its number, and when it was sent. Subscribers check the numbers.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};

use super::figures::Latencies;

/// The fewest bytes that a payload can have.
pub const LEAST: usize = 20;

pub fn payload(publisher: u32, number: u64, began: Instant, size: usize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(size.max(LEAST));
    bytes.put_u32(publisher);
    bytes.put_u64(number);
    bytes.put_u64(began.elapsed().as_nanos() as u64);
    bytes.resize(size.max(LEAST), b'.');
    bytes.freeze()
}

/// What subscribers have received.
#[derive(Default)]
pub struct Seen {
    /// The expected number of each publisher's next message.
    next: HashMap<u32, u64>,
    pub received: u64,
    /// Messages that were repeated, or came after one with a higher number.
    pub disordered: u64,
    pub latencies: Latencies,
}

impl Seen {
    pub fn take(&mut self, payload: &[u8], began: Instant) {
        let number = |at: usize, len: usize| {
            payload.get(at..at + len).map(|bytes| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
        };
        let (Some(publisher), Some(number), Some(sent)) = (number(0, 4), number(4, 8), number(12, 8)) else { return };
        let next = self.next.entry(publisher as u32).or_default();
        if number < *next {
            self.disordered += 1;
            return;
        }
        *next = number + 1;
        self.received += 1;
        self.latencies.add(began.elapsed().saturating_sub(Duration::from_nanos(sent)));
    }

    /// The expected next number of each publisher.
    pub fn progress(&self) -> impl Iterator<Item = (u32, u64)> {
        self.next.iter().map(|(publisher, next)| (*publisher, *next))
    }

    pub fn merge(&mut self, other: Seen) {
        self.received += other.received;
        self.disordered += other.disordered;
        self.latencies.merge(other.latencies);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_again_or_too_late_is_seen() {
        let began = Instant::now();
        let mut seen = Seen::default();
        for number in [0, 1, 3, 2, 3, 4] {
            seen.take(&payload(7, number, began, 64), began);
        }
        seen.take(&payload(8, 0, began, 0), began);
        assert_eq!((seen.received, seen.disordered), (5, 2));
    }
}
