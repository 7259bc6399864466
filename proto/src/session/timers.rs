//! The idle timer of one connection, which enforces the CONNECT timeout and the keep alive.

use std::time::Duration;

use crate::time::BootTime;

/// The idle time that each received byte makes up for. A packet that arrives at 100 bytes a second keeps its client alive.
const CREDIT_PER_BYTE: Duration = Duration::from_millis(10);

const NOT_PAUSED: BootTime = BootTime::from_nanos(u64::MAX);

/// Tracks how long a client has been idle. A packet costs only one store, because the deadline is computed on demand.
#[derive(Debug, Clone, Copy)]
pub(super) struct IdleTimer {
    last_seen: BootTime,
    /// The allowed idle time, or `u64::MAX` for no limit. A `Duration` would take twice the space.
    timeout_ns: u64,
    /// When the timer was paused, or [`NOT_PAUSED`]. An `Option` would take twice the space.
    paused_since: BootTime,
}

impl IdleTimer {
    pub(super) fn new(now: BootTime, timeout: Option<Duration>) -> Self {
        IdleTimer {
            last_seen: now,
            timeout_ns: timeout.map_or(u64::MAX, |limit| limit.as_nanos() as u64),
            paused_since: NOT_PAUSED,
        }
    }

    pub(super) fn last_seen(&self) -> BootTime {
        self.last_seen
    }

    /// Records activity of the client at `now`.
    pub(super) fn touch(&mut self, now: BootTime) {
        self.last_seen = self.last_seen.max(now);
    }

    /// Records bytes of a packet that may be incomplete.
    pub(super) fn credit(&mut self, bytes: u32, now: BootTime) {
        self.touch(now.min(self.last_seen + CREDIT_PER_BYTE * bytes));
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused_since != NOT_PAUSED
    }

    /// Pauses the timer, because the server has stopped reading from the client.
    pub(super) fn pause(&mut self, now: BootTime) {
        self.paused_since = self.paused_since.min(now);
    }

    pub(super) fn resume(&mut self, now: BootTime) {
        if self.is_paused() {
            let since = std::mem::replace(&mut self.paused_since, NOT_PAUSED);
            // A packet handled during the pause has moved `last_seen`, so add only the paused time after that.
            self.last_seen = self.last_seen + now.since(since.max(self.last_seen));
        }
    }

    /// Returns when the client will have been idle for too long, or `None` if the timer is paused or has no limit.
    pub(super) fn deadline(&self) -> Option<BootTime> {
        let is_running = !self.is_paused() && self.timeout_ns < u64::MAX;
        is_running.then(|| self.last_seen + Duration::from_nanos(self.timeout_ns))
    }
}
