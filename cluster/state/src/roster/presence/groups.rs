//! Presence groups: named parts of the fleet, selected by patterns or by a group of registered clients.
//!
//! They are defined in the registry. The roster decides their membership itself, so that their connection limits are
//! exact also for clients that connected before a definition changed.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::glob;
use rollcall_schema::roster::{LifecycleEvent, lifecycle_event};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::PresenceState;
use super::counts::PresenceGroupCounts;
use crate::group_query::PresenceGroupQuery;
use crate::roster::{INTERNAL_USERNAME, Registry, RegistryChange, RosterSession, SessionTable};

/// The registry section of [`PresenceGroupEntry`]s.
pub const PRESENCE_GROUPS_SECTION: &str = "presence-groups";
/// The registry section of registered clients, by lowercase name.
pub const CLIENTS_SECTION: &str = "clients";
/// The registry section of the groups of registered clients.
pub const CLIENT_GROUPS_SECTION: &str = "client-groups";
/// The built-in client group that contains all registered clients.
pub const ALL_CLIENTS_GROUP: &str = "$all";

/// The definition of a presence group, as stored in the registry. A member meets all criteria that are set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceGroupEntry {
    /// A pattern with `*` and `?`.
    pub client_id: Option<String>,
    /// A pattern with `*` and `?`. A client without a username does not match it.
    pub username: Option<String>,
    /// The name of a group of registered clients.
    pub client_group: Option<String>,
    /// Replaces `presence.grace` for the members.
    pub grace_ms: Option<u32>,
    pub max_connections: Option<u64>,
    /// The messages that each member may publish in a second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish_rate: Option<u64>,
}

/// A presence group whose definition has been resolved against the registry.
#[derive(Debug, PartialEq)]
pub struct PresenceGroup {
    pub name: Arc<str>,
    pub entry: PresenceGroupEntry,
    /// The query of `entry.client_group`.
    client_query: Option<PresenceGroupQuery>,
}

/// All presence groups, sorted by name.
#[derive(Debug, Default, PartialEq)]
pub struct PresenceGroups {
    groups: Vec<PresenceGroup>,
    /// Whether any group depends on the attributes of registered clients.
    pub(super) uses_client_groups: bool,
    /// Whether any group has a grace time.
    pub(super) has_grace: bool,
}

/// What decides a client's membership in presence groups.
#[derive(Debug, Clone, Copy)]
pub struct PresenceGroupCandidate<'a> {
    pub client_id: &'a ClientId,
    pub username: Option<&'a str>,
    /// Whether the client has authenticated as the registered client that `username` names.
    pub registered: bool,
}

/// The attributes of a registered client.
pub(super) type ClientAttributes = Map<String, Value>;

impl<'a> PresenceGroupCandidate<'a> {
    /// Returns the client that a connected or disconnected event is about. `None` for other events, and for internal
    /// sessions.
    pub fn of_event(event: &'a LifecycleEvent) -> Option<Self> {
        let (registered, has_socket) = match &event.body {
            Some(lifecycle_event::Body::Connected(body)) => (body.registered, !body.sockname.is_empty()),
            Some(lifecycle_event::Body::Disconnected(body)) => (body.registered, !body.sockname.is_empty()),
            Some(_) | None => return None,
        };
        let username = event.username.as_deref();
        // Events from before the feature level for presence lack `registered`. Only internal sessions have no socket.
        let is_internal = username == Some(INTERNAL_USERNAME) && (registered || !has_socket);
        (!is_internal).then_some(PresenceGroupCandidate { client_id: event.client_id(), username, registered })
    }

    /// Returns the client of a session, or `None` if the session is internal.
    pub fn of_session(client_id: &'a ClientId, session: &'a RosterSession) -> Option<Self> {
        let username = session.peer.username();
        (!session.is_internal()).then_some(PresenceGroupCandidate {
            client_id,
            username,
            registered: session.registered,
        })
    }

    /// Returns the client's key in [`CLIENTS_SECTION`], if it is a registered client.
    pub(super) fn client_key(&self) -> Option<String> {
        self.username.filter(|_| self.registered).map(str::to_lowercase)
    }
}

impl PresenceGroup {
    /// Returns whether a client is a member. `attributes` is `None` unless it is a registered client.
    pub(super) fn contains(&self, client: PresenceGroupCandidate<'_>, attributes: Option<&ClientAttributes>) -> bool {
        let PresenceGroupEntry { client_id, username, .. } = &self.entry;
        let matches_username = |pattern: &str| client.username.is_some_and(|name| glob::matches(pattern, name));
        client_id.as_deref().is_none_or(|pattern| glob::matches(pattern, client.client_id))
            && username.as_deref().is_none_or(matches_username)
            && self.client_query.as_ref().is_none_or(|query| attributes.is_some_and(|found| query.matches(found)))
    }

    /// Returns whether this group is selected by a client group that contains a client with these attributes.
    pub(super) fn selects_attributes(&self, attributes: Option<&ClientAttributes>) -> bool {
        self.client_query.as_ref().zip(attributes).is_some_and(|(query, attributes)| query.matches(attributes))
    }
}

impl PresenceGroups {
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &PresenceGroup> {
        self.groups.iter()
    }

    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub fn get(&self, name: &str) -> Option<&PresenceGroup> {
        self.groups.iter().find(|group| *group.name == *name)
    }

    pub(in crate::roster) fn members<'a>(&'a self, registry: &'a Registry) -> PresenceGroupMembers<'a> {
        PresenceGroupMembers { groups: self, registry }
    }
}

/// Decides which presence groups a client belongs to.
#[derive(Debug, Clone, Copy)]
pub struct PresenceGroupMembers<'a> {
    pub(super) groups: &'a PresenceGroups,
    /// It has the attributes of the registered clients.
    registry: &'a Registry,
}

impl<'a> PresenceGroupMembers<'a> {
    /// Iterates over the groups that a client is a member of.
    pub fn groups_of(self, client: PresenceGroupCandidate<'_>) -> impl Iterator<Item = &'a PresenceGroup> {
        self.indexed_groups_of(client).map(|(_, group)| group)
    }

    /// Returns the longest grace time among the groups of a client.
    pub fn longest_grace_ms(self, client: PresenceGroupCandidate<'_>) -> Option<u32> {
        self.groups_of(client).filter_map(|group| group.entry.grace_ms).max()
    }

    /// Returns whether a client is a member of one group.
    pub fn contains(self, group: &PresenceGroup, client: PresenceGroupCandidate<'_>) -> bool {
        let attributes = group.client_query.as_ref().and_then(|_| self.client_attributes(client));
        group.contains(client, attributes.as_ref())
    }

    /// Like [`Self::groups_of`], with the position of each group among all groups.
    pub fn indexed_groups_of(
        self,
        client: PresenceGroupCandidate<'_>,
    ) -> impl Iterator<Item = (usize, &'a PresenceGroup)> {
        let groups = self.groups;
        let attributes = groups.uses_client_groups.then(|| self.client_attributes(client)).flatten();
        groups.iter().enumerate().filter(move |(_, group)| group.contains(client, attributes.as_ref()))
    }

    fn client_attributes(&self, client: PresenceGroupCandidate<'_>) -> Option<ClientAttributes> {
        parse_attributes(self.registry.get(CLIENTS_SECTION, &client.client_key()?)?)
    }
}

impl PresenceState {
    /// Returns the presence groups. It is a new `Arc` whenever a definition has changed.
    pub fn groups(&self) -> &Arc<PresenceGroups> {
        &self.groups
    }

    /// Brings the groups and their counts up to date after a change of the registry.
    pub(in crate::roster) fn update_groups(
        &mut self,
        change: &RegistryChange,
        registry: &Registry,
        sessions: &SessionTable,
    ) {
        let uses_client_groups = self.groups.uses_client_groups;
        let may_have_new_members = match &*change.section {
            PRESENCE_GROUPS_SECTION => self.rebuild_groups(registry, sessions),
            CLIENT_GROUPS_SECTION if uses_client_groups => self.rebuild_groups(registry, sessions),
            CLIENTS_SECTION if uses_client_groups => self.recount_registered_client(change),
            _ => false,
        };
        if may_have_new_members && self.groups.has_grace {
            self.announce_from_page = Some(0);
        }
    }

    /// Reads the groups from the registry. If they have changed, counts their connections again and returns true.
    pub(in crate::roster) fn rebuild_groups(&mut self, registry: &Registry, sessions: &SessionTable) -> bool {
        let resolve = |(name, value): (&str, &Bytes)| {
            let entry: PresenceGroupEntry = serde_json::from_slice(value).ok()?;
            let client_query = entry.client_group.as_deref().map(|name| client_group_query(registry, name));
            Some(PresenceGroup { name: name.into(), entry, client_query })
        };
        let groups: Vec<_> = registry.entries(PRESENCE_GROUPS_SECTION, None).filter_map(resolve).collect();
        if groups == self.groups.groups {
            return false;
        }
        let uses_client_groups = groups.iter().any(|group| group.client_query.is_some());
        let has_grace = groups.iter().any(|group| group.entry.grace_ms.is_some());
        self.groups = Arc::new(PresenceGroups { groups, uses_client_groups, has_grace });
        self.counts = PresenceGroupCounts::scan(self.groups.members(registry), sessions);
        true
    }
}

/// Returns the query of a client group. That of a missing group matches no client.
fn client_group_query(registry: &Registry, name: &str) -> PresenceGroupQuery {
    #[derive(Deserialize)]
    struct StoredClientGroup {
        query: String,
    }
    if name == ALL_CLIENTS_GROUP {
        return PresenceGroupQuery::All(Vec::new());
    }
    let value = registry.get(CLIENT_GROUPS_SECTION, name);
    let stored = value.and_then(|value| serde_json::from_slice::<StoredClientGroup>(value).ok());
    stored
        .and_then(|stored| PresenceGroupQuery::parse(&stored.query).ok())
        .unwrap_or(PresenceGroupQuery::Any(Vec::new()))
}

/// Extracts the attributes from a value in [`CLIENTS_SECTION`].
pub(super) fn parse_attributes(value: &Bytes) -> Option<ClientAttributes> {
    #[derive(Deserialize)]
    struct StoredClient {
        client: StoredDefinition,
    }
    #[derive(Deserialize)]
    struct StoredDefinition {
        #[serde(default)]
        attributes: ClientAttributes,
    }
    serde_json::from_slice::<StoredClient>(value).ok().map(|stored| stored.client.attributes)
}
