//! Detects the load of a fleet: many clients that each send rarely.
//!
//! Such clients do not wait for one response before they send the next packet, so a short delay costs them no
//! throughput. But each packet arrives alone, and would pay for a wakeup, a log entry and a sync of its own. So only
//! under this load does a node wait for work to accumulate.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_util::rate::RateDetector;

/// A packet counts if its client has been silent for this long.
const MIN_CLIENT_SILENCE: Duration = Duration::from_millis(50);
/// Below this rate, too few packets would share a delay.
const MIN_PACKETS_PER_SECOND: u32 = 1_000;
/// How long another node's report counts. It is repeated with each heartbeat.
const PEER_REPORT_TTL: Duration = Duration::from_millis(500);

/// Tells whether this node or one of its peers receives many packets from clients that send rarely.
#[derive(Debug)]
pub struct FleetLoad {
    local_packets: RateDetector,
    /// The boot time until which the last report of a peer counts.
    on_peer_until_ns: AtomicU64,
}

impl Default for FleetLoad {
    fn default() -> Self {
        FleetLoad { local_packets: RateDetector::new(MIN_PACKETS_PER_SECOND), on_peer_until_ns: AtomicU64::new(0) }
    }
}

impl FleetLoad {
    /// Records input from a client whose previous packet arrived at `last_packet_at`.
    pub fn record_input(&self, last_packet_at: BootTime, now: BootTime) {
        if now.since(last_packet_at) >= MIN_CLIENT_SILENCE {
            self.local_packets.record(now);
        }
    }

    /// Records that another node's clients are a fleet load.
    pub(crate) fn record_peer_report(&self, now: BootTime) {
        self.on_peer_until_ns.store((now + PEER_REPORT_TTL).as_nanos(), Ordering::Relaxed);
    }

    /// Returns whether this node's own clients are a fleet load. Only that is reported to peers, so that reports cannot
    /// keep each other alive.
    pub(crate) fn is_local(&self, now: BootTime) -> bool {
        self.local_packets.is_high(now)
    }

    pub fn is_present(&self, now: BootTime) -> bool {
        self.is_local(now) || now.as_nanos() < self.on_peer_until_ns.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_that_send_rarely_are_a_fleet_load() {
        for (silence_ms, is_fleet) in [(1, false), (49, false), (50, true), (60_000, true)] {
            let load = FleetLoad::default();
            for now_ms in 100_000..101_000 {
                load.record_input(BootTime::from_millis(now_ms - silence_ms), BootTime::from_millis(now_ms));
            }
            assert_eq!(load.is_present(BootTime::from_millis(101_000)), is_fleet, "{silence_ms} ms");
        }
    }

    #[test]
    fn report_of_a_peer_expires_and_is_not_passed_on() {
        let load = FleetLoad::default();
        let now = BootTime::from_millis(1_000);
        load.record_peer_report(now);
        assert!(load.is_present(now) && !load.is_local(now));
        assert!(!load.is_present(now + PEER_REPORT_TTL));
    }
}
