//! Keeps the node within `node.max_memory`: tracks the connections with large buffers, and frees memory under pressure.
//!
//! [`MemoryBudget`] measures the pressure. Readers, connections and listeners apply their own limits by it.

mod large_requests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use parking_lot::Mutex;
use rollcall_cluster::{Cluster, MemoryBudget, MemoryPressure, next_tick};
use rollcall_proto::time::BootTime;
use rollcall_telemetry::process::release_free_memory;
use rollcall_util::clock::boottime;
use rollcall_util::throttle::LogThrottle;

use crate::router::Router;
pub use large_requests::{LargeRequestPool, RequestReservation};

/// How often the pressure is relieved.
const RELIEF_INTERVAL: Duration = Duration::from_secs(1);
/// How often the memory is measured while less than each percentage of the limit is used. Each interval ends before the pressure
/// begins, unless the memory grows by over a third of the limit in a second. Clients' buffers can, so their growth is measured at once.
const MEASUREMENT_INTERVALS: [(u64, Duration); 3] =
    [(33, Duration::from_secs(1)), (50, Duration::from_millis(500)), (60, Duration::from_millis(250))];
/// How often it is measured above those percentages.
const BUSY_MEASUREMENT_INTERVAL: Duration = Duration::from_millis(50);
/// How often free memory is returned to the system while there is no pressure.
const RELEASE_INTERVAL: Duration = Duration::from_secs(10);
const PRESSURE_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// While memory is short, a connection with large buffers is closed after making no progress for this long.
const MAX_BUFFER_STALL: Duration = Duration::from_secs(30);
/// While the memory is exhausted, this fraction (1/n) of the connections with large buffers is closed per interval.
const CLOSED_CONNECTION_DIVISOR: usize = 8;
/// Under pressure, all clients together need this long to send as much as the memory limit.
const PACED_FILL_TIME: Duration = Duration::from_secs(32);
/// The maximum pause after one read. The client's acknowledgements may wait that long.
const MAX_INPUT_PAUSE: Duration = Duration::from_secs(2);
/// Under pressure, a packet above this size needs admission.
const MAX_UNADMITTED_PACKET_BYTES: u64 = 64 << 10;
/// Packets are admitted until they take this fraction (1/n) of the limit.
const ADMITTED_PACKET_DIVISOR: u64 = 32;
/// An admitted packet keeps others waiting for this long, so that slow or stalled uploads cannot block them.
const ADMISSION_TIME: Duration = Duration::from_secs(3);
/// The buffers of all clients may take this fraction (1/n) of the limit before each is held to the minimum.
const SPARE_MEMORY_DIVISOR: u64 = 8;
/// One client may take this fraction (1/n) of what is left of that, so that stalled ones leave some to others.
const SPARE_SHARE_DIVISOR: u64 = 8;
/// This much of a waiting client's input is always read, so that its pings and its DISCONNECT are noticed.
const MIN_WAITING_INPUT_BYTES: usize = 8 << 10;

/// The buffers of one connection.
#[derive(Clone, Copy)]
struct ConnectionBuffers {
    size_bytes: u64,
    /// When they were first reported, last became smaller, or a large packet last had input ready.
    progressed_at: BootTime,
}

struct AdmittedPacket {
    size_bytes: u64,
    counted_until: BootTime,
}

/// The node's record of which connections use much memory.
pub struct MemoryGovernor {
    pub(crate) budget: Arc<MemoryBudget>,
    /// By connection number.
    buffers: DashMap<u64, ConnectionBuffers>,
    /// The large packets that may be read despite the pressure, by connection number.
    admitted_packets: Mutex<BTreeMap<u64, AdmittedPacket>>,
    /// When the input that was read under pressure will have been paid for by pauses.
    input_paused_until: Mutex<BootTime>,
    pub large_requests: Arc<LargeRequestPool>,
}

impl MemoryGovernor {
    pub(crate) fn new(budget: Arc<MemoryBudget>) -> Self {
        MemoryGovernor {
            large_requests: LargeRequestPool::new(budget.clone()),
            budget,
            buffers: DashMap::new(),
            admitted_packets: Mutex::default(),
            input_paused_until: Mutex::default(),
        }
    }

    /// Records the size of a connection's buffers, or forgets it at 0. Returns whether they have grown.
    pub(crate) fn record_buffers(&self, connection: u64, size_bytes: u64) -> bool {
        let old_bytes = if size_bytes == 0 {
            self.buffers.remove(&connection).map_or(0, |(_, old)| old.size_bytes)
        } else {
            let now = boottime();
            let mut buffers =
                self.buffers.entry(connection).or_insert(ConnectionBuffers { size_bytes: 0, progressed_at: now });
            if size_bytes < buffers.size_bytes {
                buffers.progressed_at = now;
            }
            std::mem::replace(&mut buffers.size_bytes, size_bytes)
        };
        if size_bytes < old_bytes {
            self.admitted_packets.lock().remove(&connection);
        }
        self.budget.record_client_buffers(old_bytes, size_bytes);
        size_bytes > old_bytes
    }

    /// Returns how much one client may hold beyond its usual buffers.
    pub(crate) fn spare_bytes(&self) -> usize {
        if self.budget.pressure() > MemoryPressure::Normal {
            return 0;
        }
        let unused = (self.budget.max_bytes() / SPARE_MEMORY_DIVISOR).saturating_sub(self.budget.client_buffer_bytes());
        (unused / SPARE_SHARE_DIVISOR) as usize
    }

    /// Returns how much may be read ahead of what a client's packets can take effect.
    pub(crate) fn max_waiting_input_bytes(&self) -> usize {
        self.spare_bytes().max(MIN_WAITING_INPUT_BYTES)
    }

    /// Returns whether the rest of a packet may be read under pressure. Only a few large ones may, because otherwise all would
    /// grow together and none would be completed. The admission lasts until the connection's buffers shrink.
    pub(crate) fn admit_packet(&self, connection: u64, packet_bytes: u64) -> bool {
        if packet_bytes <= MAX_UNADMITTED_PACKET_BYTES {
            return true;
        }
        let now = boottime();
        self.buffers.alter(&connection, |_, buffers| ConnectionBuffers { progressed_at: now, ..buffers });
        let counted_until = now + ADMISSION_TIME;
        let mut admitted = self.admitted_packets.lock();
        if let Some(packet) = admitted.get_mut(&connection) {
            // Admitting more beside those that still grow would exhaust the memory.
            if self.budget.limits_client_buffers() {
                packet.counted_until = counted_until;
            }
            return true;
        }
        let counted = admitted.values().filter(|packet| now < packet.counted_until).map(|packet| packet.size_bytes);
        let has_room = counted.sum::<u64>() < self.budget.max_bytes() / ADMITTED_PACKET_DIVISOR;
        if has_room {
            admitted.insert(connection, AdmittedPacket { size_bytes: packet_bytes, counted_until });
        }
        has_room
    }

    /// Returns how long a client must pause after this much was read from it under pressure.
    pub(crate) fn pause_after_input(&self, bytes: usize) -> Duration {
        let now = boottime();
        let cost = PACED_FILL_TIME.mul_f64(bytes as f64 / self.budget.max_bytes() as f64);
        let mut paused_until = self.input_paused_until.lock();
        let pause = (paused_until.since(now) + cost).min(MAX_INPUT_PAUSE);
        *paused_until = now + pause;
        pause
    }

    /// Returns whether holding clients back has not been enough.
    pub(crate) fn must_close_largest(&self) -> bool {
        self.budget.pressure() == MemoryPressure::Exhausted && self.budget.limits_client_buffers()
    }

    /// Measures the memory, and frees some while it is short. Never returns.
    pub(crate) async fn run(self: Arc<Self>, cluster: Cluster, router: Arc<Router>) {
        let warnings = LogThrottle::default();
        let max_bytes = self.budget.max_bytes();
        let mut next_relief_at = boottime();
        let mut released_at = boottime();
        loop {
            if self.budget.pressure() > MemoryPressure::Normal || boottime() >= released_at + RELEASE_INTERVAL {
                released_at = boottime();
                release_free_memory();
            }
            let used_bytes = self.budget.measure().unwrap_or_default();
            let pressure = self.budget.pressure();
            if pressure > MemoryPressure::Normal && boottime() >= next_relief_at {
                next_relief_at = boottime() + RELIEF_INTERVAL;
                cluster.shards().evict_saved_messages();
                router.shrink_route_cache();
                let closed = self.connections_to_close().into_iter();
                closed
                    .filter_map(|number| router.mailbox_of_connection(number))
                    .for_each(|mailbox| mailbox.notify_out_of_memory());
            }
            if pressure >= MemoryPressure::Critical && warnings.allows(PRESSURE_WARNING_INTERVAL) {
                tracing::warn!(used_bytes, max_bytes, "memory is low, holding back clients (node.max_memory)");
            }
            next_tick(measurement_interval(used_bytes * 100 / max_bytes)).await;
        }
    }

    /// Returns the connections whose buffers are stalled and, if necessary, those with the largest ones.
    fn connections_to_close(&self) -> Vec<u64> {
        if self.budget.pressure() < MemoryPressure::Critical {
            return Vec::new();
        }
        let mut all: Vec<_> = self.buffers.iter().map(|entry| (*entry.key(), *entry.value())).collect();
        all.sort_unstable_by_key(|(number, buffers)| (Reverse(buffers.size_bytes), *number));
        let largest_count = if self.must_close_largest() { all.len().div_ceil(CLOSED_CONNECTION_DIVISOR) } else { 0 };
        let (largest, others) = all.split_at(largest_count);
        let now = boottime();
        let stalled = others.iter().filter(|(_, buffers)| now >= buffers.progressed_at + MAX_BUFFER_STALL);
        largest.iter().chain(stalled).map(|(number, _)| *number).collect()
    }
}

fn measurement_interval(used_percent: u64) -> Duration {
    let found = MEASUREMENT_INTERVALS.into_iter().find(|(below_percent, _)| used_percent < *below_percent);
    found.map_or(BUSY_MEASUREMENT_INTERVAL, |(_, interval)| interval)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_by_a_third_of_the_limit_a_second_is_measured_before_the_pressure_begins() {
        for used_percent in 0..68 {
            let growth_percent = 33.4 * measurement_interval(used_percent).as_secs_f64();
            assert!(used_percent as f64 + growth_percent < 70.0, "at {used_percent} %");
        }
        assert_eq!(measurement_interval(70), BUSY_MEASUREMENT_INTERVAL);
        assert!(
            measurement_interval(45) >= 10 * BUSY_MEASUREMENT_INTERVAL,
            "a half empty node would wake up too often"
        );
    }

    #[test]
    fn large_packet_waits_until_an_admitted_one_is_complete_or_overdue() {
        const PACKET_BYTES: u64 = 1 << 20;
        let governor = MemoryGovernor::new(MemoryBudget::new(ADMITTED_PACKET_DIVISOR * PACKET_BYTES).into());
        let admit = |connection| governor.admit_packet(connection, PACKET_BYTES);
        governor.record_buffers(1, 8_000);
        assert_eq!([1, 2, 1].map(admit), [true, false, true]);
        governor.record_buffers(1, 0);
        assert_eq!([2, 3].map(admit), [true, false]);
        governor.admitted_packets.lock().values_mut().for_each(|packet| packet.counted_until = boottime());
        assert_eq!([3, 2, 4].map(admit), [true, true, false]);
    }
}
