//! Attributes messages and disconnects to the presence groups that the roster defines.

use std::sync::Arc;

use metrics::Counter;
use parking_lot::Mutex;
use rollcall_schema::roster::{LifecycleEvent, Reason, lifecycle_event};
use rollcall_state::roster::Roster;
use rollcall_state::roster::presence::{PresenceGroupCandidate, PresenceGroups};
use rollcall_telemetry::presence_groups::{PresenceGroupMembership, PresenceGroupMeters};
use rollcall_telemetry::table;

/// This node's counters by presence group, and the definitions that they belong to.
pub struct PresenceGroupMetrics {
    pub meters: PresenceGroupMeters,
    definitions: Mutex<Arc<PresenceGroups>>,
    timeouts_with_grace: Counter,
}

impl Default for PresenceGroupMetrics {
    fn default() -> Self {
        PresenceGroupMetrics {
            meters: PresenceGroupMeters::default(),
            definitions: Mutex::default(),
            timeouts_with_grace: table::TIMEOUTS_WITH_GRACE.counter(&[]),
        }
    }
}

impl PresenceGroupMetrics {
    /// Adopts the roster's groups, if they have changed.
    pub(crate) fn update_groups(&self, roster: &Roster) {
        let current = roster.presence().groups();
        let mut definitions = self.definitions.lock();
        if !Arc::ptr_eq(&definitions, current) {
            self.meters.set_groups(current.iter().map(|group| &group.name));
            *definitions = current.clone();
        }
    }

    /// Looks up the groups of a client. The result is valid for as long as [`PresenceGroupMeters::is_current`] says so.
    pub(crate) fn membership(
        &self,
        roster: &Roster,
        client: PresenceGroupCandidate<'_>,
    ) -> Arc<PresenceGroupMembership> {
        self.meters
            .membership(roster.presence_group_members().groups_of(client).map(|group| group.name.clone()).collect())
    }

    /// Counts the connections whose end is among `events`.
    pub(crate) fn count_disconnects(&self, roster: &Roster, events: &[LifecycleEvent]) {
        if !self.meters.has_groups() {
            return;
        }
        // A refusal is a disconnected event with epoch 0.
        for event in events.iter().filter(|event| event.epoch != 0) {
            if let Some(lifecycle_event::Body::Disconnected(disconnected)) = &event.body
                && let Some(client) = PresenceGroupCandidate::of_event(event)
            {
                for group in roster.presence_group_members().groups_of(client) {
                    self.meters.add_disconnect(&group.name, disconnected.reason().into());
                }
                if disconnected.reason() == Reason::KeepaliveTimeout
                    && roster.presence_group_members().longest_grace_ms(client).is_some()
                {
                    self.timeouts_with_grace.increment(1);
                }
            }
        }
    }
}
