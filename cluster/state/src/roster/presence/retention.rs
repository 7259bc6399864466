//! Decides how far back the presence history reaches and what is erased from it, so that all nodes agree on it.
//!
//! The history has wall-clock times, but its age is measured in log time: the roster notes both clocks now and then,
//! and a wall-clock time expires when its reading is as old as the retention. So a clock that jumps ahead expires
//! nothing early.

use std::sync::Arc;

use rollcall_schema::ids::LogTime;
use rollcall_schema::roster::{
    ClockReading, ErasePresence, ExpirePresence, LifecycleEvent, NodePresenceConfig, PresenceRetention,
    lifecycle_event, roster_outcome,
};

use crate::roster::effects::{ProposingNode, RosterEffects, conflict, done, unknown_command};
use crate::roster::{Roster, level};

/// The clocks are read this many times per retention. The history is kept for at most two such steps too long.
const READINGS_PER_RETENTION: u64 = 256;
const MIN_READING_INTERVAL_MS: u64 = 1_000;

impl Roster {
    /// Returns the wall-clock time before which the presence history has expired, or 0 if none has.
    pub fn presence_expired_before_ms(&self) -> u64 {
        self.presence.retention.as_ref().map_or(0, |retention| retention.expired_before_ms)
    }

    /// Returns the wall-clock time before which a client must have left to be deleted. Until then it counts in the uptime
    /// of times at which it was still known.
    pub fn presence_forgotten_before_ms(&self) -> u64 {
        let retention = self.presence.retention.as_ref().filter(|_| self.level() >= level::DEVICE_PRESENCE);
        retention.map_or(self.presence_expired_before_ms(), |retention| retention.forgotten_before_ms)
    }

    /// Returns when history was last dropped before its retention.
    pub fn presence_cut_at_ms(&self) -> Option<u64> {
        self.presence.retention.as_ref().map(|retention| retention.cut_at_ms).filter(|at_ms| *at_ms > 0)
    }

    /// Iterates over the names of the nodes that stay in the cluster, each with its limits if it has reported them.
    pub fn presence_configs(&self) -> impl Iterator<Item = (&str, Option<NodePresenceConfig>)> {
        self.nodes.values().filter(|node| !node.leaving).map(|node| (node.name.as_str(), node.presence))
    }

    /// Returns the longest retention of any node. One that has not reported its own keeps the current one.
    pub fn agreed_presence_retention_ms(&self, own_ms: u64) -> u64 {
        let current_ms = self.presence.settings.map_or(0, |settings| settings.retention_ms);
        let configs = self.presence_configs();
        configs.map(|(_, config)| config.map_or(current_ms, |config| config.retention_ms)).fold(own_ms, u64::max)
    }

    /// Returns the largest size limit of any node.
    pub fn agreed_presence_max_bytes(&self, own_bytes: u64) -> u64 {
        self.presence_configs().filter_map(|(_, config)| Some(config?.max_bytes)).fold(own_bytes, u64::max)
    }

    pub(in crate::roster) fn set_node_presence_config(
        &mut self,
        proposer: &ProposingNode,
        config: &NodePresenceConfig,
    ) -> roster_outcome::Kind {
        if self.level() < level::DEVICE_PRESENCE {
            return unknown_command();
        }
        if let Some(node) = self.nodes.get_mut(&proposer.node) {
            node.presence = Some(*config);
        }
        done()
    }

    /// Emits the event at which every node erases clients from its history.
    pub(in crate::roster) fn erase_presence(
        &mut self,
        proposer: &ProposingNode,
        erase: &ErasePresence,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        if self.level() < level::DEVICE_PRESENCE {
            return unknown_command();
        }
        if self.sessions.get(&erase.client_id).is_some_and(|session| session.owner.is_some()) {
            return conflict("it is online: disconnect it first");
        }
        if let Some(retention) = self.presence.retention.as_mut().filter(|_| erase.one_time.is_some()) {
            Arc::make_mut(retention).cut_at_ms = self.wall_time_ms;
        }
        self.settle_retired_client(proposer, erase, effects);
        let event = LifecycleEvent {
            client_id: erase.client_id.clone(),
            node_address: proposer.address.clone(),
            node_name: proposer.name.clone(),
            body: Some(lifecycle_event::Body::Erased(erase.clone())),
            ..LifecycleEvent::default()
        };
        self.emit(effects, event);
        done()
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
                Some(Arc::new(PresenceRetention { started_at_ms, readings, ..PresenceRetention::default() }));
        }
    }

    pub(in crate::roster) fn advance_presence_cutoff(&mut self, expire: &ExpirePresence) -> roster_outcome::Kind {
        let reading = self.is_presence_expiry_due(self.time).then(|| self.clock_reading());
        let has_device_presence = self.level() >= level::DEVICE_PRESENCE;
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
        let expired_before_ms = retention.expired_before_ms;
        if has_device_presence {
            let by_age_ms = expired_before_ms.saturating_sub(settings.retention_ms);
            retention.forgotten_before_ms =
                retention.forgotten_before_ms.max(by_age_ms).max(expire.before_ms).min(expired_before_ms);
            if expire.before_ms > 0 {
                retention.cut_at_ms = self.wall_time_ms;
            }
        }
        self.expire_outages(expired_before_ms);
        done()
    }

    pub(in crate::roster) fn clock_reading(&self) -> ClockReading {
        ClockReading { log_time_ms: self.time.0, wall_time_ms: self.wall_time_ms }
    }
}
