//! The counts and secondary indexes of the sessions. They are rebuilt when a snapshot is read.

use std::sync::Arc;

use rollcall_proto::client_id::{ClientId, SharedClientId};
use rollcall_proto::tenant::{self, Tenant};

use crate::roster::internal::InternalConnections;
use crate::roster::session::RosterSession;
use crate::sorted_map::SortedMap;

/// Everything that is derived from the sessions.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SessionCounts {
    /// The number of sessions that have an owner, including orphans.
    pub connections: u64,
    /// Those of `connections` that do not count towards the limits.
    pub internal_connections: InternalConnections,
    /// The total message size of the sessions' wills.
    pub will_bytes: u64,
    /// The total size of their client ids and usernames.
    pub name_bytes: u64,
    /// The cost of their subscriptions, without the routes.
    pub subscription_bytes: u64,
    pub clients: ClientSessionCounts,
    pub devices: DeviceSessions,
    pub tenants: SessionsByTenant,
}

impl SessionCounts {
    /// Accounts for a change of a session. `old` is `None` for a new session, and `new` for a removed one.
    pub fn replace(&mut self, client_id: &ClientId, old: Option<&RosterSession>, new: Option<&RosterSession>) {
        self.clients.replace(old, new);
        self.devices.replace(client_id, old, new);
        if let Some(old) = old {
            self.remove_connection(client_id, old);
            self.name_bytes -= old.name_bytes(client_id);
            self.subscription_bytes -= old.subscriptions.own_cost_bytes();
            self.tenants.update(client_id, |used| {
                used.sessions -= 1;
                used.name_bytes -= old.name_bytes(client_id);
                used.subscription_bytes -= old.subscriptions.cost_bytes();
            });
        }
        if let Some(new) = new {
            self.connections += u64::from(new.owner.is_some());
            self.internal_connections.add(new);
            self.will_bytes += new.will_bytes();
            self.name_bytes += new.name_bytes(client_id);
            self.subscription_bytes += new.subscriptions.own_cost_bytes();
            self.tenants.update(client_id, |used| {
                used.sessions += 1;
                used.name_bytes += new.name_bytes(client_id);
                used.connections += u64::from(new.owner.is_some());
                used.subscription_bytes += new.subscriptions.cost_bytes();
                used.will_bytes += new.will_bytes();
            });
        }
    }

    /// Subtracts a session's connection and its will, if it has them.
    pub fn remove_connection(&mut self, client_id: &ClientId, session: &RosterSession) {
        self.connections -= u64::from(session.owner.is_some());
        self.internal_connections.remove(session);
        self.tenants.update(client_id, |used| used.connections -= u64::from(session.owner.is_some()));
        self.remove_will(client_id, session);
    }

    pub fn remove_will(&mut self, client_id: &ClientId, session: &RosterSession) {
        self.will_bytes -= session.will_bytes();
        self.tenants.update(client_id, |used| used.will_bytes -= session.will_bytes());
    }
}

/// What the sessions of one tenant have in the roster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TenantSessions {
    /// Online and offline together.
    pub sessions: u64,
    pub connections: u64,
    /// The estimated memory of their subscriptions.
    pub subscription_bytes: u64,
    /// The size of the wills of their connections.
    pub will_bytes: u64,
    /// The size of their client ids and usernames.
    pub name_bytes: u64,
}

/// The totals of each tenant that has a session.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SessionsByTenant(pub SortedMap<Tenant, TenantSessions>);

impl SessionsByTenant {
    /// Changes the totals of a client's tenant, if it has one.
    pub fn update(&mut self, client_id: &ClientId, change: impl FnOnce(&mut TenantSessions)) {
        let Some(name) = tenant::name_in(client_id) else { return };
        self.0.update_or_default(name, || Tenant::of(client_id), change);
    }
}

/// The number of sessions of each registered client, by its name.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ClientSessionCounts(SortedMap<Arc<str>, u32>);

impl ClientSessionCounts {
    pub(super) fn count(&self, name: &str) -> u32 {
        self.0.get(name).copied().unwrap_or_default()
    }

    /// Updates the counts when session `old` is replaced by `new`. `old` is `None` for a new session, and `new` for a
    /// removed one.
    fn replace<'a>(&mut self, old: Option<&'a RosterSession>, new: Option<&'a RosterSession>) {
        let name = |session: Option<&'a RosterSession>| {
            session.filter(|session| session.registered).and_then(|session| session.peer.username())
        };
        let old = name(old);
        let new = name(new);
        if old == new {
            return;
        }
        if let Some(old) = old {
            match self.count(old) {
                0 | 1 => drop(self.0.remove(old)),
                count => drop(self.0.insert(old.into(), count - 1)),
            }
        }
        if let Some(new) = new {
            let count = self.count(new) + 1;
            self.0.insert(new.into(), count);
        }
    }
}

/// The client id of each registered device's session, by the device's name.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct DeviceSessions(SortedMap<Arc<str>, SharedClientId>);

impl DeviceSessions {
    pub(super) fn client_id(&self, name: &str) -> Option<&SharedClientId> {
        self.0.get(name)
    }

    /// Updates the index when the session of `client_id` changes from `old` to `new`. Either is `None` if there is no
    /// session.
    fn replace<'a>(&mut self, client_id: &ClientId, old: Option<&'a RosterSession>, new: Option<&'a RosterSession>) {
        let name = |session: Option<&'a RosterSession>| {
            session.filter(|session| session.device).and_then(|session| session.peer.username())
        };
        let old = name(old);
        let new = name(new);
        if old == new {
            return;
        }
        if let Some(old) = old
            && self.0.get(old).is_some_and(|known| **known == *client_id)
        {
            self.0.remove(old);
        }
        if let Some(new) = new {
            self.0.insert(new.into(), client_id.into());
        }
    }
}
