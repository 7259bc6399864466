//! Measures how long a publisher waits for each PUBACK, or at QoS 2 for each PUBREC.

use std::collections::VecDeque;
use std::time::Instant;

use rollcall_proto::packet::PacketId;

use super::stats::LatencySamples;

/// The acknowledgement latencies of one client.
#[derive(Default)]
pub struct AckTimer {
    /// Messages that are sent before this time are ignored. `None` ignores all.
    starts_at: Option<Instant>,
    unacknowledged: VecDeque<(PacketId, Instant)>,
    pub latencies: LatencySamples,
}

impl AckTimer {
    pub fn starting_at(starts_at: Instant) -> Self {
        AckTimer { starts_at: Some(starts_at), ..AckTimer::default() }
    }

    pub fn record_publish(&mut self, packet_id: PacketId) {
        let Some(starts_at) = self.starts_at else { return };
        let now = Instant::now();
        if now >= starts_at {
            self.unacknowledged.push_back((packet_id, now));
        }
    }

    pub fn record_ack(&mut self, packet_id: PacketId) {
        // It is the first one, unless the broker acknowledges out of order.
        let index = self.unacknowledged.iter().position(|(id, _)| *id == packet_id);
        if let Some((_, sent_at)) = index.and_then(|index| self.unacknowledged.remove(index)) {
            self.latencies.add(sent_at.elapsed());
        }
    }
}
