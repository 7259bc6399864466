//! How much clients send and receive. Every connection counts here all the time, so these are plain atomic counters:
//! those of the recorder cost several times as much.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::metric::MetricSpec;
use super::exposition::MetricsText;
use super::table;

pub static TRAFFIC_RECEIVED: TrafficCounters = TrafficCounters::new();
pub static TRAFFIC_SENT: TrafficCounters = TrafficCounters::new();

/// One direction. Aligned, so that the two do not share a cache line.
#[repr(align(128))]
pub struct TrafficCounters {
    bytes: AtomicU64,
    packets: AtomicU64,
    /// By QoS.
    messages: [AtomicU64; 3],
    payload_bytes: [AtomicU64; 3],
}

/// Totals since the start of the node.
pub struct TrafficTotals {
    pub bytes: u64,
    pub messages: u64,
}

/// What one connection has received and sent.
#[derive(Debug, Default)]
pub struct ConnectionTraffic {
    pub received: ConnectionCounters,
    pub sent: ConnectionCounters,
}

/// One direction of a connection, which alone adds to it.
#[derive(Debug, Default)]
pub struct ConnectionCounters {
    messages: AtomicU64,
    bytes: AtomicU64,
}

impl ConnectionCounters {
    pub fn add(&self, messages: u32, bytes: u64) {
        // There is one writer, so nothing has to be locked.
        self.messages.store(self.messages.load(Relaxed) + u64::from(messages), Relaxed);
        self.bytes.store(self.bytes.load(Relaxed) + bytes, Relaxed);
    }

    pub fn total(&self) -> TrafficTotals {
        TrafficTotals { bytes: self.bytes.load(Relaxed), messages: self.messages.load(Relaxed) }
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

    /// `payload`: the bytes of all of them together.
    pub fn add_messages(&self, qos: usize, messages: u64, payload_bytes: u64) {
        self.messages[qos].fetch_add(messages, Relaxed);
        self.payload_bytes[qos].fetch_add(payload_bytes, Relaxed);
    }

    /// The sum over all QoS.
    pub fn total(&self) -> TrafficTotals {
        let messages = self.messages.iter().map(|counter| counter.load(Relaxed)).sum();
        TrafficTotals { bytes: self.bytes.load(Relaxed), messages }
    }

    pub fn packets(&self) -> u64 {
        self.packets.load(Relaxed)
    }

    /// The bytes of all payloads.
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

pub fn collect(page: &mut MetricsText) {
    let received =
        [&table::BYTES_RECEIVED, &table::PACKETS_RECEIVED, &table::MESSAGES_RECEIVED, &table::PAYLOAD_RECEIVED];
    TRAFFIC_RECEIVED.collect(page, received);
    TRAFFIC_SENT.collect(page, [&table::BYTES_SENT, &table::PACKETS_SENT, &table::MESSAGES_SENT, &table::PAYLOAD_SENT]);
}
