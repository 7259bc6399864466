//! The settled events `client.online` and `client.offline`, which ignore absences shorter than a grace time.
//!
//! They alternate for each client because of one invariant: its last settled event is `client.online` exactly if it has
//! a connected session with a nonzero `grace_ms`, or an [`Absence`]. A client is a registered name, or else a client id.

use std::sync::Arc;

use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::{
    ErasePresence, LifecycleEvent, OfflineEvent, OnlineEvent, SettlePresence, lifecycle_event, roster_outcome,
};

use super::PresenceState;
use super::absences::{Absence, device_key};
use super::groups::{PresenceGroupCandidate, PresenceGroupMembers};
use crate::page_map::PAGE_COUNT;
use crate::roster::clock::RosterClock;
use crate::roster::effects::{ProposingNode, RosterEffects, conflict, done};
use crate::roster::event::{EventNodeLabel, session_event};
use crate::roster::session::{ConnectionEnd, SessionEntry};
use crate::roster::{NodeTable, PeerInfo, Registry, RosterSession, SessionTable};

/// The presence state, borrowed for one command together with what its events need.
pub(in crate::roster) struct SettledEvents<'a> {
    pub presence: &'a mut PresenceState,
    pub sessions: &'a mut SessionTable,
    pub nodes: &'a NodeTable,
    pub registry: &'a Registry,
    pub clock: RosterClock,
    pub proposer: &'a ProposingNode,
    pub effects: &'a mut RosterEffects,
}

impl SettledEvents<'_> {
    /// Reports the clients whose grace time has ended as offline, and those to which one has begun to apply as online.
    pub fn settle(&mut self, settle: &SettlePresence) -> roster_outcome::Kind {
        for _ in 0..settle.limit {
            let Some(key) = self.presence.absences.first_due(self.clock.time).cloned() else { break };
            if let Some(absence) = self.presence.absences.remove(&key) {
                self.emit_offline(&absence);
            }
        }
        self.announce_connected_clients(settle.limit as usize);
        done()
    }

    /// Emits the event at which every node erases clients from its history.
    pub fn erase(&mut self, erase: &ErasePresence) -> roster_outcome::Kind {
        if self.sessions.get(erase.client_id()).is_some_and(|session| session.owner.is_some()) {
            return conflict("it is online: disconnect it first");
        }
        if let Some(retention) = self.presence.retention.as_mut().filter(|_| erase.one_time.is_some()) {
            Arc::make_mut(retention).cut_at_ms = self.clock.wall_time_ms;
        }
        // The grace time ends now, so that no event about the client follows its erasure.
        for key in [&*erase.client_id, &device_key(&erase.registered_name)] {
            if let Some(absence) = self.presence.absences.remove(key) {
                self.emit_offline(&absence);
            }
        }
        let event = LifecycleEvent {
            client_id: erase.client_id.clone(),
            node_address: self.proposer.address.clone(),
            node_name: self.proposer.name.clone(),
            body: Some(lifecycle_event::Body::Erased(erase.clone())),
            ..LifecycleEvent::default()
        };
        self.effects.events.push(event);
        done()
    }

    /// Continues the scan for connected clients that lack their `client.online`, until `limit` sessions are examined. A
    /// page is always finished.
    fn announce_connected_clients(&mut self, limit: usize) {
        let Some(first_page) = self.presence.announce_from_page else { return };
        let mut page = first_page as usize;
        let mut examined = 0;
        while page < PAGE_COUNT && examined < limit {
            let mut unannounced = Vec::new();
            for entry in self.sessions.entries().page(page) {
                examined += 1;
                let is_unannounced = entry.value.owner.is_some() && entry.value.grace_ms == 0;
                if is_unannounced && self.grace_ms_of(&entry.key, &entry.value).is_some() {
                    unannounced.push(entry.clone());
                }
            }
            for entry in unannounced {
                let (grace_ms, needs_event) = self.mark_present(&entry.key, &entry.value);
                self.sessions.set_grace_ms(&entry.key, grace_ms);
                if needs_event {
                    self.announce_online(&entry.key, &entry.value);
                }
            }
            page += 1;
        }
        self.presence.announce_from_page = (page < PAGE_COUNT).then_some(page as u32);
    }

    /// Stops counting a connection that is ending, and starts the grace time of its client.
    pub fn end_connection(&mut self, entry: &SessionEntry, ending: &ConnectionEnd<'_>) {
        let SessionEntry { key: client_id, value: session } = entry;
        self.count_connection(client_id, session, -1);
        let is_announced = session.grace_ms > 0;
        // If no grace time applies any more, the client still gets the `client.offline` that ends its `client.online`.
        let grace_ms = self.grace_ms_of(client_id, session).or(is_announced.then_some(session.grace_ms));
        let Some((grace_ms, owner)) = grace_ms.zip(session.owner) else { return };
        if !is_announced && self.mark_present(client_id, session).1 {
            self.announce_online(client_id, session);
        }
        let (key, announced_id) = match self.presence.device_name_of(session) {
            Some(name) => {
                let Some(announced_id) = self.presence.online_devices.remove(&name) else { return };
                (device_key(&name), announced_id)
            }
            None => (client_id.as_inner().clone(), client_id.clone()),
        };
        let absence = Absence {
            client_id: announced_id,
            due_at: self.clock.time.after(grace_ms.into()),
            grace_ms,
            epoch: session.epoch,
            disconnected_at_ms: self.clock.wall_time_ms,
            ended_at_ms: ending.ended_at_ms,
            reason: ending.reason,
            node: owner.node,
            peer: PeerInfo::new(session.peer.username(), session.peer.peername(), ""),
            registered: session.registered,
        };
        self.presence.absences.insert(key, absence);
    }

    /// Counts a new connection, ends the absence of its client, and sets the grace time of its session.
    ///
    /// Returns whether the caller must call [`Self::announce_online`] after the connected event.
    pub fn begin_connection(&mut self, client_id: &ClientId, session: &mut RosterSession) -> bool {
        self.count_connection(client_id, session, 1);
        let needs_event;
        (session.grace_ms, needs_event) = self.mark_present(client_id, session);
        needs_event
    }

    /// Ends any absence of a connected session's client, and counts the connection for its registered name. Returns the
    /// session's grace time, and whether `client.online` is due.
    fn mark_present(&mut self, client_id: &ClientId, session: &RosterSession) -> (u32, bool) {
        let name = self.presence.device_name_of(session);
        let is_device_online = name.as_ref().is_some_and(|name| self.presence.online_devices.contains(name));
        let of_device = name.as_ref().and_then(|name| self.presence.absences.remove(&device_key(name)));
        let mut resumed = None;
        for absence in [of_device, self.presence.absences.remove(client_id)].into_iter().flatten() {
            // The grace time may have ended since the leader last checked.
            if self.clock.time < absence.due_at && resumed.is_none() && !is_device_online {
                resumed = Some(absence);
            } else {
                self.emit_offline(&absence);
            }
        }
        let grace_ms = self.grace_ms_of(client_id, session).or(resumed.as_ref().map(|absence| absence.grace_ms));
        let Some(grace_ms) = grace_ms else { return (0, false) };
        if let Some(name) = name {
            let announced_id = resumed.as_ref().map_or(client_id, |absence| &absence.client_id);
            self.presence.online_devices.add(&name, announced_id);
        }
        (grace_ms, resumed.is_none() && !is_device_online)
    }

    /// Emits `client.online` for a connected session.
    pub fn announce_online(&mut self, client_id: &ClientId, session: &RosterSession) {
        let Some(owner) = session.owner else { return };
        let username = session.peer.username();
        let groups = self.group_names(PresenceGroupCandidate { client_id, username, registered: session.registered });
        let body = lifecycle_event::Body::Online(OnlineEvent { connected_at_ms: session.connected_at_ms, groups });
        let event = session_event(client_id, session, self.settled_event_node(owner.node), body);
        self.effects.events.push(event);
    }

    fn emit_offline(&mut self, absence: &Absence) {
        let client_id = &*absence.client_id;
        let username = absence.peer.username();
        let body = lifecycle_event::Body::Offline(OfflineEvent {
            disconnected_at_ms: absence.disconnected_at_ms,
            ended_at_ms: absence.ended_at_ms,
            reason: absence.reason.into(),
            groups: self.group_names(PresenceGroupCandidate { client_id, username, registered: absence.registered }),
        });
        let node = self.settled_event_node(absence.node);
        let event = LifecycleEvent {
            client_id: client_id.into(),
            epoch: absence.epoch.0,
            node_address: node.address,
            node_name: node.name,
            username: username.map(Into::into),
            peername: absence.peer.peername().into(),
            body: Some(body),
            ..LifecycleEvent::default()
        };
        self.effects.events.push(event);
    }

    /// Returns the node to name in a settled event: the one that held the connection, unless it has been removed.
    fn settled_event_node(&self, holder: NodeId) -> EventNodeLabel {
        self.nodes.get(holder).map_or_else(|| self.proposer.into(), EventNodeLabel::from)
    }

    fn count_connection(&mut self, client_id: &ClientId, session: &RosterSession, delta: i64) {
        self.presence.counts.add(self.presence.groups.members(self.registry), client_id, session, delta);
    }

    fn members(&self) -> PresenceGroupMembers<'_> {
        self.presence.groups.members(self.registry)
    }

    fn group_names(&self, client: PresenceGroupCandidate<'_>) -> Vec<String> {
        self.members().groups_of(client).map(|group| group.name.to_string()).collect()
    }

    /// Returns the grace time that applies to a client: the longest of its groups, or else the default. An ephemeral client has
    /// none.
    fn grace_ms_of(&self, client_id: &ClientId, session: &RosterSession) -> Option<u32> {
        let has_group_grace = self.presence.groups.has_grace;
        let default_ms = self.presence.default_grace_ms();
        if session.is_ephemeral || (!has_group_grace && default_ms == 0) {
            return None;
        }
        let client = PresenceGroupCandidate::of_session(client_id, session)?;
        let of_groups = has_group_grace.then(|| self.members().longest_grace_ms(client));
        Some(of_groups.flatten().unwrap_or(default_ms)).filter(|grace_ms| *grace_ms > 0)
    }
}
