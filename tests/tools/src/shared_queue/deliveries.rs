//! Numbered payloads, and the record of which of them the consumers have received.

use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::{Buf as _, BufMut as _};
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::latency::Latencies;
use rollcall_testkit::wait::Deadline;

pub const PAYLOAD_BYTES: usize = 256;
/// The origin of the times in payloads.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Builds the payload of a publisher's message, with the present time. Each publisher numbers its messages from 0.
pub fn numbered_payload(publisher: u32, number: u32) -> Vec<u8> {
    let mut payload = Vec::with_capacity(PAYLOAD_BYTES);
    payload.put_u32(publisher);
    payload.put_u32(number);
    payload.put_f64(EPOCH.elapsed().as_secs_f64());
    // The rest is random, so that no broker gains from compression.
    let header_bytes = payload.len();
    payload.resize(PAYLOAD_BYTES, 0);
    rand::fill(&mut payload[header_bytes..]);
    payload
}

/// What all consumers together have received.
#[derive(Debug, Clone, Copy, Default)]
pub struct DeliveryCounts {
    pub distinct: u64,
    pub duplicates: u64,
    /// First deliveries that came after a later message of the same publisher.
    pub out_of_order: u64,
}

/// The deliveries to all consumers. Clones share the record.
#[derive(Clone, Default)]
pub struct DeliveryLog(Arc<Mutex<DeliveryLogState>>);

#[derive(Default)]
struct DeliveryLogState {
    /// Whether a message has arrived, by publisher and then by number.
    is_received: Vec<Vec<bool>>,
    counts: DeliveryCounts,
    /// The time from each publish to its first delivery.
    latencies: Latencies,
}

impl DeliveryLog {
    /// Records one delivery. Call it before acknowledging, after which the publisher's next message may go to another
    /// consumer.
    pub fn record(&self, mut payload: &[u8]) {
        assert_eq!(payload.len(), PAYLOAD_BYTES, "a payload has the wrong size");
        let publisher = payload.get_u32() as usize;
        let number = payload.get_u32() as usize;
        let latency = EPOCH.elapsed().saturating_sub(Duration::from_secs_f64(payload.get_f64()));
        let DeliveryLogState { is_received, counts, latencies } = &mut *self.lock();
        if publisher >= is_received.len() {
            is_received.resize(publisher + 1, Vec::new());
        }
        let is_received = &mut is_received[publisher];
        if number >= is_received.len() {
            is_received.resize(number + 1, false);
        } else if is_received[number] {
            counts.duplicates += 1;
            return;
        } else {
            counts.out_of_order += 1;
        }
        is_received[number] = true;
        counts.distinct += 1;
        latencies.add(latency);
    }

    /// Returns the latencies since the previous call.
    pub fn take_latencies(&self) -> Latencies {
        std::mem::take(&mut self.lock().latencies)
    }

    /// Waits until `published` distinct messages have arrived. Panics if deliveries stop before that.
    pub async fn wait_for_all(&self, published: u64) -> DeliveryCounts {
        let mut deadline = Deadline::after(2 * HANG_TIMEOUT);
        let mut previous = 0;
        loop {
            let counts = self.lock().counts;
            if counts.distinct == published {
                return counts;
            }
            if counts.distinct > previous {
                previous = counts.distinct;
                deadline = Deadline::after(2 * HANG_TIMEOUT);
            }
            assert!(deadline.next_poll().await, "{published} messages were acknowledged, but consumers got {counts:?}");
        }
    }

    fn lock(&self) -> MutexGuard<'_, DeliveryLogState> {
        self.0.lock().expect("a consumer has panicked")
    }
}
