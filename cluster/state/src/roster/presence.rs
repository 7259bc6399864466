//! The part of presence that is decided in the log: groups and their limits, settled events, when connections really
//! ended, the cluster's outages, and how far back the history reaches.
//!
//! The history itself is derived from the events, and is stored outside the roster by `rollcall-presence`.

mod absences;
mod counts;
mod endings;
mod groups;
mod online_devices;
mod outages;
mod retention;
mod settled;

use std::borrow::Cow;
use std::sync::Arc;

use rollcall_schema::roster::{
    OutageRecord, PresenceRetention, PresenceSettings, RosterSnapshotHeader, roster_outcome,
};

pub use endings::{NODE_UNREACHABLE_DETAIL, STALE_CONNECTION_DETAIL, takeover_detail};
pub use groups::{
    ALL_CLIENTS_GROUP, CLIENT_GROUPS_SECTION, CLIENTS_SECTION, PRESENCE_GROUPS_SECTION, PresenceGroup,
    PresenceGroupCandidate, PresenceGroupEntry, PresenceGroups,
};
pub use outages::{Outage, OutageCause};

use super::effects::{done, unknown_command};
use super::{Roster, level};
use absences::Absences;
use counts::PresenceGroupCounts;
use online_devices::OnlineDevices;

/// The roster's state for presence.
#[derive(Debug, Clone, Default)]
pub(super) struct PresenceState {
    /// `None` until a leader has copied them from its configuration.
    pub settings: Option<PresenceSettings>,
    /// Set together with the first settings.
    pub retention: Option<Arc<PresenceRetention>>,
    /// The page of the session table from which connected clients may still lack their `client.online`, because a
    /// grace time began to apply after they had connected.
    pub announce_from_page: Option<u32>,
    pub absences: Absences,
    pub online_devices: OnlineDevices,
    /// Oldest first.
    pub outages: Arc<Vec<OutageRecord>>,
    /// Derived from the registry.
    groups: Arc<PresenceGroups>,
    /// Derived from the groups and the sessions.
    counts: PresenceGroupCounts,
}

impl PresenceState {
    /// Restores the part that is in a snapshot's header.
    pub fn from_header(header: &RosterSnapshotHeader) -> Self {
        PresenceState {
            settings: header.presence_settings,
            retention: header.presence_retention.clone().map(Arc::new),
            announce_from_page: header.announce_from_page,
            outages: Arc::new(header.outages.clone()),
            ..PresenceState::default()
        }
    }
}

impl Roster {
    /// Returns the cluster-wide settings, or `None` until a leader has set them.
    pub fn presence_settings(&self) -> Option<PresenceSettings> {
        self.presence.settings
    }

    pub(super) fn set_presence_settings(&mut self, settings: &PresenceSettings) -> roster_outcome::Kind {
        if self.level() < level::PRESENCE {
            return unknown_command();
        }
        let had_grace = self.default_grace_ms() > 0;
        self.presence.settings = Some(*settings);
        if !had_grace && settings.grace_ms > 0 {
            self.presence.announce_from_page = Some(0);
        }
        self.begin_presence_retention();
        done()
    }

    /// Converts the state when the cluster reaches [`level::DEVICE_PRESENCE`].
    pub(super) fn begin_device_presence(&mut self) {
        self.presence.online_devices = self.collect_online_devices();
        if let Some(retention) = self.presence.retention.as_mut().map(Arc::make_mut) {
            retention.forgotten_before_ms = retention.expired_before_ms;
        }
    }

    pub(super) fn check_presence_invariants(&self) {
        self.presence.online_devices.assert_same_counts(&self.collect_online_devices());
        assert_eq!(self.presence.counts, self.recount_group_connections(), "connections by presence group");
        self.presence.absences.check_invariants();
    }

    pub(super) fn check_session_presence(&self, client_id: &str, session: &super::RosterSession) {
        let is_online = session.owner.is_some();
        assert!(is_online || session.grace_ms == 0, "{client_id} is offline, but has a grace time");
        let name = self.device_name_of(session).filter(|_| session.grace_ms > 0);
        let keys = [Some(client_id.into()), name.map(|name| absences::device_key(&name))];
        let is_absent = keys.iter().flatten().any(|key| self.presence.absences.contains(key));
        assert!(!is_online || !is_absent, "{client_id} is online and absent");
    }
}

/// Returns the name under which a client is registered, if it is a registered client or a device. The names of clients
/// are case-insensitive, and are returned in lowercase.
pub fn registered_name(username: Option<&str>, is_client: bool, is_device: bool) -> Option<Cow<'_, str>> {
    let username = username?;
    if is_device { Some(username.into()) } else { is_client.then(|| username.to_lowercase().into()) }
}
