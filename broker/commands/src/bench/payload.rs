//! The benchmark's message payload: publisher, sequence number and send time. Subscribers use it to measure latency and
//! detect duplicates and reordering.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};

use super::stats::LatencySamples;

/// The size of the header, and so of the smallest payload.
pub const MIN_PAYLOAD_BYTES: usize = 20;

/// Builds a payload that is stamped with the time since `started` and padded to `size_bytes`.
pub fn encode_payload(publisher: u32, number: u64, started: Instant, size_bytes: usize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(size_bytes.max(MIN_PAYLOAD_BYTES));
    bytes.put_u32(publisher);
    bytes.put_u64(number);
    bytes.put_u64(started.elapsed().as_nanos() as u64);
    bytes.resize(size_bytes.max(MIN_PAYLOAD_BYTES), b'.');
    bytes.freeze()
}

/// Counts and latencies of the messages that subscribers have received.
#[derive(Default)]
pub struct ReceiveStats {
    /// The expected number of each publisher's next message.
    next_by_publisher: HashMap<u32, u64>,
    /// The latency of messages that were sent within this time after the start is ignored.
    warm_up: Duration,
    pub received: u64,
    /// Messages that were repeated, or came after one with a higher number.
    pub duplicate_or_reordered: u64,
    pub latencies: LatencySamples,
}

impl ReceiveStats {
    pub fn with_warm_up(warm_up: Duration) -> ReceiveStats {
        ReceiveStats { warm_up, ..ReceiveStats::default() }
    }

    /// Counts one received message. A payload that is too short for the header is ignored.
    pub fn record(&mut self, payload: &[u8], started: Instant) {
        let read_field = |at: usize, len: usize| {
            payload.get(at..at + len).map(|bytes| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
        };
        let (Some(publisher), Some(number), Some(sent_ns)) = (read_field(0, 4), read_field(4, 8), read_field(12, 8))
        else {
            return;
        };
        let next = self.next_by_publisher.entry(publisher as u32).or_default();
        if number < *next {
            self.duplicate_or_reordered += 1;
            return;
        }
        *next = number + 1;
        self.received += 1;
        let sent = Duration::from_nanos(sent_ns);
        if sent >= self.warm_up {
            self.latencies.add(started.elapsed().saturating_sub(sent));
        }
    }

    /// Returns each publisher with the next sequence number that is expected from it.
    pub fn progress(&self) -> impl Iterator<Item = (u32, u64)> {
        self.next_by_publisher.iter().map(|(publisher, next)| (*publisher, *next))
    }

    pub fn merge(&mut self, other: ReceiveStats) {
        self.received += other.received;
        self.duplicate_or_reordered += other.duplicate_or_reordered;
        self.latencies.merge(other.latencies);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_reordered_messages_are_counted() {
        let started = Instant::now();
        let mut stats = ReceiveStats::default();
        for number in [0, 1, 3, 2, 3, 4] {
            stats.record(&encode_payload(7, number, started, 64), started);
        }
        stats.record(&encode_payload(8, 0, started, 0), started);
        assert_eq!((stats.received, stats.duplicate_or_reordered), (5, 2));
    }
}
