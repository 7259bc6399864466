//! How much clients send and receive. Every connection counts here all the time, so these are plain atomic counters:
//! those of the recorder cost several times as much.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::metric::Metric;
use super::page::Page;
use super::table;

pub static RECEIVED: Traffic = Traffic::new();
pub static SENT: Traffic = Traffic::new();

/// One direction. Aligned, so that the two do not share a cache line.
#[repr(align(128))]
pub struct Traffic {
    bytes: AtomicU64,
    packets: AtomicU64,
    /// By QoS.
    messages: [AtomicU64; 3],
    payload: [AtomicU64; 3],
}

/// Totals since the start of the node.
pub struct Total {
    pub bytes: u64,
    pub messages: u64,
}

/// What one connection has received and sent.
#[derive(Debug, Default)]
pub struct OwnTraffic {
    pub received: Counted,
    pub sent: Counted,
}

/// One direction of a connection, which alone adds to it.
#[derive(Debug, Default)]
pub struct Counted {
    messages: AtomicU64,
    bytes: AtomicU64,
}

impl Counted {
    pub fn add(&self, messages: u32, bytes: u64) {
        // There is one writer, so nothing has to be locked.
        self.messages.store(self.messages.load(Relaxed) + u64::from(messages), Relaxed);
        self.bytes.store(self.bytes.load(Relaxed) + bytes, Relaxed);
    }

    pub fn total(&self) -> Total {
        Total { bytes: self.bytes.load(Relaxed), messages: self.messages.load(Relaxed) }
    }
}

impl Traffic {
    const fn new() -> Self {
        Traffic {
            bytes: AtomicU64::new(0),
            packets: AtomicU64::new(0),
            messages: [const { AtomicU64::new(0) }; 3],
            payload: [const { AtomicU64::new(0) }; 3],
        }
    }

    pub fn add_bytes(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub fn add_packets(&self, packets: u64) {
        self.packets.fetch_add(packets, Relaxed);
    }

    /// `payload`: the bytes of all of them together.
    pub fn add_messages(&self, qos: usize, messages: u64, payload: u64) {
        self.messages[qos].fetch_add(messages, Relaxed);
        self.payload[qos].fetch_add(payload, Relaxed);
    }

    /// The sum over all QoS.
    pub fn total(&self) -> Total {
        let messages = self.messages.iter().map(|counter| counter.load(Relaxed)).sum();
        Total { bytes: self.bytes.load(Relaxed), messages }
    }

    pub fn packets(&self) -> u64 {
        self.packets.load(Relaxed)
    }

    /// The bytes of all payloads.
    pub fn payload(&self) -> u64 {
        self.payload.iter().map(|counter| counter.load(Relaxed)).sum()
    }

    fn look(&self, page: &mut Page, [bytes, packets, messages, payload]: [&Metric; 4]) {
        let by_qos = |counters: &[AtomicU64; 3]| {
            [0, 1, 2].map(|qos| ([["0", "1", "2"][qos]], counters[qos].load(Relaxed) as f64))
        };
        page.one(bytes, self.bytes.load(Relaxed) as f64);
        page.one(packets, self.packets.load(Relaxed) as f64);
        page.all(messages, by_qos(&self.messages));
        page.all(payload, by_qos(&self.payload));
    }
}

pub fn look(page: &mut Page) {
    let received =
        [&table::BYTES_RECEIVED, &table::PACKETS_RECEIVED, &table::MESSAGES_RECEIVED, &table::PAYLOAD_RECEIVED];
    RECEIVED.look(page, received);
    SENT.look(page, [&table::BYTES_SENT, &table::PACKETS_SENT, &table::MESSAGES_SENT, &table::PAYLOAD_SENT]);
}
