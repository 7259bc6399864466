//! Decides how far back the presence history reaches, so that all nodes agree on it.
//!
//! The history has wall-clock times, but its age is measured in log time: the roster notes both clocks now and then,
//! and a wall-clock time expires when its reading is as old as the retention. So a clock that jumps ahead expires
//! nothing early.

use std::sync::Arc;

use rollcall_proto::ids::LogTime;
use rollcall_proto::schema::roster::{ClockReading, ExpirePresence, PresenceRetention, roster_outcome};

use crate::roster::Roster;
use crate::roster::effects::{done, unknown_command};

/// The clocks are read this many times per retention. The history is kept for at most two such steps too long.
const READINGS_PER_RETENTION: u64 = 256;
const MIN_READING_INTERVAL_MS: u64 = 1_000;

impl Roster {
    /// Returns the wall-clock time before which the presence history has expired, or 0 if none has.
    pub fn presence_expired_before_ms(&self) -> u64 {
        self.presence.retention.as_ref().map_or(0, |retention| retention.expired_before_ms)
    }

    /// Returns an early wall-clock time at which the cluster was running. In a new cluster it precedes all clients.
    pub fn presence_started_at_ms(&self) -> u64 {
        match &self.presence.retention {
            Some(retention) => retention.started_at_ms,
            None => self.nodes.values().map(|node| node.state_since_ms).fold(self.wall_time_ms, u64::min),
        }
    }

    /// Returns whether an `ExpirePresence` command is due at the log time `now`.
    pub fn is_presence_expiry_due(&self, now: LogTime) -> bool {
        let Some((settings, retention)) = self.presence.settings.zip(self.presence.retention.as_ref()) else {
            return false;
        };
        let interval_ms = (settings.retention_ms / READINGS_PER_RETENTION).max(MIN_READING_INTERVAL_MS);
        retention.readings.last().is_none_or(|last| now.since(LogTime(last.log_time_ms)) >= interval_ms)
    }

    /// Takes the first reading of the clocks, unless that has been done.
    pub(super) fn begin_presence_retention(&mut self) {
        if self.presence.retention.is_none() {
            let started_at_ms = self.presence_started_at_ms();
            let readings = vec![self.clock_reading()];
            self.presence.retention =
                Some(Arc::new(PresenceRetention { started_at_ms, expired_before_ms: 0, readings }));
        }
    }

    pub(in crate::roster) fn advance_presence_cutoff(&mut self, expire: &ExpirePresence) -> roster_outcome::Kind {
        let reading = self.is_presence_expiry_due(self.time).then(|| self.clock_reading());
        let Some((settings, retention)) = self.presence.settings.zip(self.presence.retention.as_mut()) else {
            return unknown_command();
        };
        let retention = Arc::make_mut(retention);
        retention.readings.extend(reading);
        let is_expired =
            |reading: &ClockReading| self.time.since(LogTime(reading.log_time_ms)) >= settings.retention_ms;
        let expired_count = retention.readings.partition_point(is_expired);
        let by_log_time_ms = retention.readings.drain(..expired_count).next_back().map_or(0, |last| last.wall_time_ms);
        // The wall clock may have been ahead at that reading, so it must agree now.
        let by_age_ms = by_log_time_ms.min(self.wall_time_ms.saturating_sub(settings.retention_ms));
        // After a wall clock was corrected backwards, the present must not count as expired.
        retention.expired_before_ms =
            retention.expired_before_ms.max(by_age_ms).max(expire.before_ms).min(self.wall_time_ms);
        done()
    }

    fn clock_reading(&self) -> ClockReading {
        ClockReading { log_time_ms: self.time.0, wall_time_ms: self.wall_time_ms }
    }
}
