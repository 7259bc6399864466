//! The keep alive clock of one connection.

use std::time::Duration;

use crate::time::BootTime;

/// Touching it is one store; the deadline is worked out when somebody asks.
#[derive(Debug, Clone, Copy)]
pub(super) struct IdleTimer {
    last_seen: BootTime,
    /// Nanoseconds of silence allowed; the highest is without end. A `Duration` would take twice the room.
    timeout_ns: u64,
    paused_since: Option<BootTime>,
}

impl IdleTimer {
    pub(super) fn new(now: BootTime, timeout: Option<Duration>) -> Self {
        IdleTimer { last_seen: now, timeout_ns: timeout.map_or(u64::MAX, |limit| limit.as_nanos() as u64), paused_since: None }
    }

    pub(super) fn last_seen(&self) -> BootTime {
        self.last_seen
    }

    pub(super) fn touch(&mut self, now: BootTime) {
        self.last_seen = self.last_seen.max(now);
    }

    /// The clock stands still from `now`, because it is us who do not read.
    pub(super) fn pause(&mut self, now: BootTime) {
        self.paused_since.get_or_insert(now);
    }

    pub(super) fn resume(&mut self, now: BootTime) {
        if let Some(since) = self.paused_since.take() {
            // A packet handled while held moved `last_seen`: only what was held after it counts.
            self.last_seen = self.last_seen + now.since(since.max(self.last_seen));
        }
    }

    pub(super) fn deadline(&self) -> Option<BootTime> {
        let is_running = self.paused_since.is_none() && self.timeout_ns < u64::MAX;
        is_running.then(|| self.last_seen + Duration::from_nanos(self.timeout_ns))
    }
}
