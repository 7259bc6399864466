//! All sessions, with the counts and indexes that are derived from them.

mod index;
mod subscribe;

use std::sync::Arc;

use rollcall_proto::client_id::{ClientId, SharedClientId};
use rollcall_proto::tenant::Tenant;
use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::roster::{Claim, NodeRecord, RosterSnapshotHeader, SessionWill};

pub use index::TenantSessions;

use super::effects::RouteChange;
use super::session::{RosterSession, SessionEntry, SessionOwner};
use crate::cost;
use crate::page_map::PageMap;
use index::SessionCounts;

/// The roster's sessions, online and offline.
///
/// Sessions change only through its methods, which keep the counts in step.
#[derive(Debug, Clone, Default)]
pub struct SessionTable {
    by_client_id: PageMap<RosterSession, SharedClientId>,
    counts: SessionCounts,
    /// The highest epoch of any removed session. An unknown client id starts above it, so the epochs of a client id
    /// never repeat.
    max_removed_epoch: Epoch,
}

impl SessionTable {
    pub fn get(&self, client_id: &ClientId) -> Option<&RosterSession> {
        self.by_client_id.get(client_id)
    }

    /// Returns whether the connection that was granted `epoch` still owns the session.
    pub fn is_owned_at(&self, client_id: &ClientId, epoch: Epoch) -> bool {
        self.get(client_id).is_some_and(|session| session.epoch == epoch && session.owner.is_some())
    }

    /// Returns the client id and the only session of the registered device `name`.
    pub fn of_device(&self, name: &str) -> Option<(&SharedClientId, &RosterSession)> {
        let entry = self.by_client_id.entry(self.counts.devices.client_id(name)?)?;
        Some((&entry.key, &entry.value))
    }

    pub fn iter(&self) -> impl Iterator<Item = &RosterSession> {
        self.by_client_id.iter().map(|entry| &entry.value)
    }

    pub fn iter_with_ids(&self) -> impl Iterator<Item = (&ClientId, &RosterSession)> {
        self.by_client_id.iter().map(|entry| (&*entry.key, &entry.value))
    }

    /// Returns the number of sessions, online and offline.
    pub fn count(&self) -> usize {
        self.by_client_id.len()
    }

    pub fn of_tenant(&self, name: &str) -> TenantSessions {
        self.counts.tenants.0.get(name).copied().unwrap_or_default()
    }

    /// Iterates over the tenants that have a session, by name.
    pub fn tenants(&self) -> impl Iterator<Item = &Tenant> {
        self.counts.tenants.0.keys()
    }

    /// Iterates over the owners of all online sessions.
    pub fn owners(&self) -> impl Iterator<Item = SessionOwner> + '_ {
        self.iter().filter_map(|session| session.owner)
    }

    /// Returns the number of connections that count towards the limit: orphans are included, and internal sessions are
    /// not.
    pub fn connections(&self) -> u64 {
        self.counts.connections - self.counts.internal_connections.count()
    }

    /// Returns the number of a node's connections, without those of internal sessions.
    pub fn client_connections_on(&self, node: &NodeRecord) -> u64 {
        node.connections.saturating_sub(self.counts.internal_connections.count_on(node.id(), node.epoch()))
    }

    /// Returns the changes that build a route table with all live and durable subscriptions from scratch.
    pub fn initial_route_changes(&self) -> impl Iterator<Item = RouteChange> + '_ {
        self.by_client_id.iter().flat_map(|entry| {
            let client_id = &entry.key;
            let session = &entry.value;
            let live = session.owner.map(|owner| session.live_route_additions(client_id.clone(), owner));
            let durable_routes = session.durable.then(|| session.durable_route_additions(client_id.clone()));
            live.into_iter().flatten().chain(durable_routes.into_iter().flatten())
        })
    }

    /// Returns whether the client id has a session whose latest login has proved a name.
    pub fn has_proved_name(&self, client_id: &ClientId) -> bool {
        self.by_client_id.get(client_id).is_some_and(|session| session.has_proved_name)
    }

    /// Returns whether the client id belongs to the session of a registered client other than `registered_as`.
    pub fn is_reserved_for_another(&self, client_id: &ClientId, registered_as: Option<&str>) -> bool {
        let session = self.by_client_id.get(client_id).filter(|session| session.registered);
        session.is_some_and(|session| registered_as.is_none() || session.peer.username() != registered_as)
    }

    /// Returns the sessions for scans, and for lookups that keep the entry.
    pub(super) fn entries(&self) -> &PageMap<RosterSession, SharedClientId> {
        &self.by_client_id
    }

    pub(super) fn entry(&self, client_id: &ClientId) -> Option<&Arc<SessionEntry>> {
        self.by_client_id.entry(client_id)
    }

    /// Returns the session that the claiming device has under another client id.
    pub(super) fn other_of_device(&self, claim: &Claim) -> Option<&Arc<SessionEntry>> {
        let name = claim.username.as_deref().filter(|_| claim.device)?;
        self.entry(self.counts.devices.client_id(name).filter(|known| ***known != *claim.client_id)?)
    }

    /// Iterates over the sessions that a claim would replace: that of its client id, and that of its device.
    pub(super) fn replaced_by(&self, claim: &Claim) -> impl Iterator<Item = &Arc<SessionEntry>> {
        self.entry(claim.client_id()).into_iter().chain(self.other_of_device(claim))
    }

    /// Returns the number of sessions that have an owner, including orphans and internal sessions.
    pub(super) fn all_connections(&self) -> u64 {
        self.counts.connections
    }

    /// Returns the number of sessions of the registered client `name`.
    pub(super) fn count_of_client(&self, name: &str) -> u32 {
        self.counts.clients.count(name)
    }

    /// Returns the total message size of the wills of open connections.
    pub(super) fn will_bytes(&self) -> u64 {
        self.counts.will_bytes
    }

    /// Returns the [cost](crate::cost) of all sessions, with their subscriptions and their wills.
    pub(super) fn cost_bytes(&self) -> u64 {
        let SessionCounts { name_bytes, will_bytes, subscription_bytes, .. } = self.counts;
        cost::session_bytes(self.count() as u64, name_bytes, will_bytes) + subscription_bytes
    }

    /// Returns the size of the names that each event of a client repeats.
    pub fn name_bytes_of(&self, client_id: &ClientId) -> u64 {
        self.get(client_id).map_or(0, |session| session.name_bytes(client_id))
    }

    /// Returns an epoch that is at least as high as all that a client id without a session has had.
    pub(super) fn max_removed_epoch(&self) -> Epoch {
        self.max_removed_epoch
    }

    /// Adds a session, or replaces the one with this client id.
    pub(super) fn insert(&mut self, client_id: &ClientId, session: RosterSession) {
        self.counts.replace(client_id, self.by_client_id.get(client_id), Some(&session));
        self.by_client_id.insert(client_id, session);
    }

    pub(super) fn remove(&mut self, client_id: &ClientId) -> Option<Arc<SessionEntry>> {
        let entry = self.by_client_id.remove(client_id)?;
        self.max_removed_epoch = self.max_removed_epoch.max(entry.value.epoch);
        self.counts.replace(client_id, Some(&entry.value), None);
        Some(entry)
    }

    /// Marks a session as offline, and returns the will of its connection.
    pub(super) fn mark_offline(
        &mut self,
        client_id: &ClientId,
        now: LogTime,
        expiry_secs: u32,
        is_inbox_settled: bool,
    ) -> Option<Arc<SessionWill>> {
        let session = self.by_client_id.get_mut(client_id)?;
        self.counts.remove_connection(client_id, session);
        session.owner = None;
        session.is_inbox_settled = is_inbox_settled;
        session.grace_ms = 0;
        session.disconnected_at = Some(now);
        session.session_expiry_secs = expiry_secs;
        session.will.take()
    }

    /// Discards the will of the connection that was granted `epoch`.
    pub(super) fn revoke_will(&mut self, client_id: &ClientId, epoch: Epoch) {
        if let Some(session) = self.by_client_id.get_mut(client_id).filter(|session| session.epoch == epoch) {
            self.counts.remove_will(client_id, session);
            session.will = None;
        }
    }

    pub(super) fn set_grace_ms(&mut self, client_id: &ClientId, grace_ms: u32) {
        if let Some(session) = self.by_client_id.get_mut(client_id) {
            session.grace_ms = grace_ms;
        }
    }

    /// Creates an empty table, to which the snapshot's sessions are then added.
    pub(super) fn from_header(header: &RosterSnapshotHeader) -> Self {
        SessionTable { max_removed_epoch: header.forgotten_epoch(), ..SessionTable::default() }
    }

    pub(super) fn write_header(&self, header: &mut RosterSnapshotHeader) {
        let SessionTable { by_client_id, counts, max_removed_epoch } = self;
        header.session_count = by_client_id.len() as u64;
        header.connections = counts.connections;
        header.forgotten_epoch = max_removed_epoch.0;
    }

    /// Panics if a session is inconsistent, or the counts disagree with the sessions.
    pub(super) fn check_invariants(&self) {
        let mut counts = SessionCounts::default();
        for (client_id, session) in self.iter_with_ids() {
            assert!(session.incarnation <= session.epoch, "{client_id} has an incarnation above its epoch");
            assert_eq!(session.owner.is_none(), session.disconnected_at.is_some(), "{client_id}");
            counts.replace(client_id, None, Some(session));
        }
        assert_eq!(counts, self.counts, "counts and indexes of the sessions");
    }
}
