//! Counts the bytes, packets and messages exchanged with clients.
//!
//! Every connection updates these counters on its hot path, so they are plain atomics: the recorder's counters cost
//! several times as much.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::exposition::MetricsText;
use super::metric::MetricSpec;
use super::table;

/// Everything that this process has received from clients.
pub static TRAFFIC_RECEIVED: TrafficCounters = TrafficCounters::new();
/// Everything that this process has sent to clients.
pub static TRAFFIC_SENT: TrafficCounters = TrafficCounters::new();

/// Process-wide traffic counters for one direction. The alignment keeps the two directions on separate cache lines.
#[repr(align(128))]
pub struct TrafficCounters {
    bytes: AtomicU64,
    packets: AtomicU64,
    /// Indexed by QoS, as is `payload_bytes`.
    messages: [AtomicU64; 3],
    payload_bytes: [AtomicU64; 3],
}

/// A snapshot of the bytes and messages counted in one direction, for the whole process or for one connection.
pub struct TrafficSnapshot {
    pub bytes: u64,
    pub messages: u64,
}

/// The traffic counters of one connection, in both directions.
#[derive(Debug, Default)]
pub struct ConnectionTraffic {
    pub received: ConnectionCounters,
    pub sent: ConnectionCounters,
}

/// Traffic counters for one direction of a connection. Only that connection may add to them.
#[derive(Debug, Default)]
pub struct ConnectionCounters {
    messages: AtomicU64,
    bytes: AtomicU64,
}

impl ConnectionCounters {
    pub fn add(&self, messages: u32, bytes: u64) {
        // There is a single writer, so a load and a store can replace the more expensive atomic addition.
        self.messages.store(self.messages.load(Relaxed) + u64::from(messages), Relaxed);
        self.bytes.store(self.bytes.load(Relaxed) + bytes, Relaxed);
    }

    pub fn total(&self) -> TrafficSnapshot {
        TrafficSnapshot { bytes: self.bytes.load(Relaxed), messages: self.messages.load(Relaxed) }
    }
}

impl TrafficCounters {
    const fn new() -> Self {
        TrafficCounters {
            bytes: AtomicU64::new(0),
            packets: AtomicU64::new(0),
            messages: [const { AtomicU64::new(0) }; 3],
            payload_bytes: [const { AtomicU64::new(0) }; 3],
        }
    }

    pub fn add_bytes(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub fn add_packets(&self, packets: u64) {
        self.packets.fetch_add(packets, Relaxed);
    }

    /// Counts `messages` messages at `qos`, whose payloads have `payload_bytes` in total.
    pub fn add_messages(&self, qos: usize, messages: u64, payload_bytes: u64) {
        self.messages[qos].fetch_add(messages, Relaxed);
        self.payload_bytes[qos].fetch_add(payload_bytes, Relaxed);
    }

    /// Returns the bytes and the messages of all QoS levels.
    pub fn total(&self) -> TrafficSnapshot {
        let messages = self.messages.iter().map(|counter| counter.load(Relaxed)).sum();
        TrafficSnapshot { bytes: self.bytes.load(Relaxed), messages }
    }

    pub fn packets(&self) -> u64 {
        self.packets.load(Relaxed)
    }

    /// Returns the payload bytes of all QoS levels.
    pub fn payload_bytes(&self) -> u64 {
        self.payload_bytes.iter().map(|counter| counter.load(Relaxed)).sum()
    }

    fn collect(&self, page: &mut MetricsText, [bytes, packets, messages, payload_bytes]: [&MetricSpec; 4]) {
        let by_qos = |counters: &[AtomicU64; 3]| {
            [0, 1, 2].map(|qos| ([["0", "1", "2"][qos]], counters[qos].load(Relaxed) as f64))
        };
        page.add(bytes, self.bytes.load(Relaxed) as f64);
        page.add(packets, self.packets.load(Relaxed) as f64);
        page.add_labeled(messages, by_qos(&self.messages));
        page.add_labeled(payload_bytes, by_qos(&self.payload_bytes));
    }
}

/// Appends the traffic metrics of both directions to `page`.
pub fn collect(page: &mut MetricsText) {
    let received =
        [&table::BYTES_RECEIVED, &table::PACKETS_RECEIVED, &table::MESSAGES_RECEIVED, &table::PAYLOAD_RECEIVED];
    TRAFFIC_RECEIVED.collect(page, received);
    TRAFFIC_SENT.collect(page, [&table::BYTES_SENT, &table::PACKETS_SENT, &table::MESSAGES_SENT, &table::PAYLOAD_SENT]);
}
