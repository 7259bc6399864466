//! Counts the connections of each presence group, and enforces the groups' limits.

use std::sync::Arc;

use rollcall_proto::client_id::ClientId;
use rollcall_schema::roster::Claim;

use super::PresenceState;
use super::groups::{PresenceGroup, PresenceGroupCandidate, PresenceGroupMembers, parse_attributes};
use crate::roster::internal::is_internal;
use crate::roster::{Registry, RegistryChange, RosterSession, SessionTable};
use crate::sorted_map::SortedMap;

/// The numbers of connections, including orphans. They are rebuilt when a snapshot is read.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PresenceGroupCounts {
    /// In the order of the groups.
    by_group: Vec<u64>,
    /// Those of `by_group` that are ephemeral clients. They count towards a group's limit, but are not its members.
    ephemeral_by_group: Vec<u64>,
    /// By the key of a registered client, so that a change of its attributes needs no scan of the sessions. It is empty
    /// unless a group uses a client group.
    by_client: SortedMap<Arc<str>, u64>,
}

impl PresenceGroupCounts {
    /// Counts the connections of all groups by scanning the sessions.
    pub(super) fn scan(members: PresenceGroupMembers<'_>, sessions: &SessionTable) -> Self {
        let zeros = vec![0; members.groups.iter().len()];
        let mut counts = PresenceGroupCounts {
            by_group: zeros.clone(),
            ephemeral_by_group: zeros,
            ..PresenceGroupCounts::default()
        };
        if members.groups.is_empty() {
            return counts;
        }
        for (client_id, session) in sessions.iter_with_ids().filter(|(_, session)| session.owner.is_some()) {
            counts.add(members, client_id, session, 1);
        }
        counts
    }

    /// Adds `delta` connections of one session.
    pub(super) fn add(
        &mut self,
        members: PresenceGroupMembers<'_>,
        client_id: &ClientId,
        session: &RosterSession,
        delta: i64,
    ) {
        if members.groups.is_empty() {
            return;
        }
        let Some(client) = PresenceGroupCandidate::of_session(client_id, session) else { return };
        for (index, _) in members.indexed_groups_of(client) {
            self.by_group[index] = self.by_group[index].saturating_add_signed(delta);
            if session.is_ephemeral {
                self.ephemeral_by_group[index] = self.ephemeral_by_group[index].saturating_add_signed(delta);
            }
        }
        if members.groups.uses_client_groups
            && let Some(key) = client.client_key()
        {
            match self.by_client.get(&*key).copied().unwrap_or_default().saturating_add_signed(delta) {
                0 => self.by_client.remove(&*key),
                count => self.by_client.insert(key.into(), count),
            };
        }
    }
}

impl PresenceState {
    /// Iterates over the presence groups, each with the number of its members' connections.
    pub fn group_connections(&self) -> impl Iterator<Item = (&PresenceGroup, u64)> {
        let PresenceGroupCounts { by_group, ephemeral_by_group, .. } = &self.counts;
        self.groups.iter().zip(by_group.iter().zip(ephemeral_by_group).map(|(all, ephemeral)| all - ephemeral))
    }

    /// Moves the connections of a registered client between groups after its entry has changed. Returns whether it has
    /// joined a group while connected.
    pub(super) fn recount_registered_client(&mut self, change: &RegistryChange) -> bool {
        let PresenceGroupCounts { by_group, by_client, .. } = &mut self.counts;
        let Some(connections) = by_client.get(&*change.name).copied() else { return false };
        let before = change.before.as_ref().and_then(parse_attributes);
        let after = change.after.as_ref().and_then(parse_attributes);
        let mut has_joined = false;
        // A group that uses a client group has no patterns, so the attributes alone decide.
        for (group, count) in self.groups.iter().zip(by_group) {
            match (group.selects_attributes(before.as_ref()), group.selects_attributes(after.as_ref())) {
                (true, false) => *count = count.saturating_sub(connections),
                (false, true) => {
                    *count += connections;
                    has_joined = true;
                }
                (true, true) | (false, false) => {}
            }
        }
        has_joined
    }

    /// Returns a group of the claim's client that is full.
    ///
    /// A connection that replaces another one of the same group does not add to its count.
    pub(in crate::roster) fn full_group_of(
        &self,
        claim: &Claim,
        registry: &Registry,
        sessions: &SessionTable,
    ) -> Option<&PresenceGroup> {
        let username = claim.username.as_deref();
        if self.groups.is_empty() || is_internal(claim.registered, username) {
            return None;
        }
        let client = PresenceGroupCandidate { client_id: claim.client_id(), username, registered: claim.registered };
        let members = self.groups.members(registry);
        let replaces_member = |group: &PresenceGroup| {
            let connected = sessions.replaced_by(claim).filter(|entry| entry.value.owner.is_some());
            let mut replaced =
                connected.filter_map(|entry| PresenceGroupCandidate::of_session(&entry.key, &entry.value));
            replaced.any(|replaced| members.contains(group, replaced))
        };
        let is_full =
            |(group, count): &(&PresenceGroup, u64)| group.entry.max_connections.is_some_and(|max| *count >= max);
        let connections = self.groups.iter().zip(self.counts.by_group.iter().copied());
        let mut full_groups = connections.filter(is_full).map(|(group, _)| group);
        full_groups.find(|group| members.contains(group, client) && !replaces_member(group))
    }
}
