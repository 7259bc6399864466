//! The commands that end a connection or a session: release, kick, expire, overflow, and reaping the orphans of an
//! ended node epoch.

use std::sync::Arc;

use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::{NodeEpoch, NodeId};
use rollcall_schema::roster::{
    ExpireSessions, InboxOverflowed, KickSession, NotFound, ReapOrphans, Reason, Release, roster_outcome,
};

use super::effects::{LostConnection, ProposingNode, RosterEffects, RouteChange, done, stale};
use super::event::{EventNodeLabel, disconnected_event};
use super::presence::to_reported_end;
use super::session::{ConnectionEnd, OVERFLOW_DISCONNECT_DETAIL, SessionEntry};
use super::{Roster, legacy};

impl Roster {
    /// Ends a connection at its own request. The command is stale unless that connection still owns the session.
    pub(super) fn release(
        &mut self,
        proposer: &ProposingNode,
        release: &Release,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        let Some(session) = self.sessions.entry(release.client_id()) else { return stale() };
        // A release that arrives after a takeover has the older epoch, so it cannot end the successor's connection.
        if !session.value.is_owned_by(proposer, release.epoch()) {
            return stale();
        }
        self.disconnect(proposer, session.clone(), &release.into(), effects);
        done()
    }

    /// Disconnects a client on whichever node it is. With `purge`, its session ends too.
    pub(super) fn kick(
        &mut self,
        proposer: &ProposingNode,
        kick: &KickSession,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        effects.has_kick = true;
        let Some(session) = self.sessions.entry(kick.client_id()).cloned() else {
            return roster_outcome::Kind::NotFound(NotFound {});
        };
        self.disconnect(proposer, session, &ConnectionEnd::new(Reason::Kicked), effects);
        if kick.purge {
            self.remove_session(kick.client_id(), effects);
        }
        done()
    }

    /// Removes those of the listed sessions that have expired by the current log time.
    pub(super) fn expire(&mut self, expire: &ExpireSessions, effects: &mut RosterEffects) -> roster_outcome::Kind {
        for client_id in &expire.client_ids {
            // The client may have connected again since the leader listed it.
            if self
                .sessions
                .get(ClientId::from_validated(client_id))
                .is_some_and(|session| self.has_session_expired(session, self.clock.time))
            {
                self.remove_session(ClientId::from_validated(client_id), effects);
            }
        }
        done()
    }

    /// Ends a session whose inbox has overflowed, unless a new incarnation has replaced it.
    pub(super) fn apply_inbox_overflowed(
        &mut self,
        proposer: &ProposingNode,
        overflowed: &InboxOverflowed,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        let client_id = &overflowed.client_id;
        let incarnation = overflowed.incarnation();
        let Some(session) =
            self.sessions.entry(ClientId::from_validated(client_id)).filter(|old| old.value.incarnation == incarnation)
        else {
            return stale();
        };
        let ending = ConnectionEnd {
            detail: OVERFLOW_DISCONNECT_DETAIL,
            session_expiry_secs: Some(0),
            ..ConnectionEnd::new(Reason::TooManyConnection)
        };
        self.disconnect(proposer, session.clone(), &ending, effects);
        self.remove_session(ClientId::from_validated(client_id), effects);
        done()
    }

    /// Disconnects orphans page by page, continuing where the last command stopped, until `limit` is reached. A page is
    /// always finished.
    pub(super) fn reap(
        &mut self,
        proposer: &ProposingNode,
        reap: &ReapOrphans,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        let node_epoch = (reap.node(), reap.epoch());
        if self.nodes.next_orphan_page(node_epoch).is_none() {
            return stale();
        }
        let mut released = 0;
        // An ended epoch gains no sessions, so a finished page needs no second visit.
        while let Some(page) = self.nodes.next_orphan_page(node_epoch).filter(|_| released < reap.limit) {
            released += self.reap_page(proposer, page, node_epoch, effects);
            self.nodes.finish_orphan_page(node_epoch);
        }
        done()
    }

    /// Disconnects the sessions in one page that the ended epoch owns, and returns their number.
    fn reap_page(
        &mut self,
        proposer: &ProposingNode,
        page: usize,
        node_epoch: (NodeId, NodeEpoch),
        effects: &mut RosterEffects,
    ) -> u32 {
        let orphaned: Vec<_> = self
            .sessions
            .entries()
            .page(page)
            .filter(|entry| entry.value.owner.is_some_and(|owner| (owner.node, owner.node_epoch) == node_epoch))
            .cloned()
            .collect();
        let released = orphaned.len() as u32;
        for session in orphaned {
            self.disconnect(proposer, session, &ConnectionEnd::new(Reason::ServerInternalError), effects);
        }
        released
    }

    /// Ends the session's connection, if it has one, and then handles its will and its expiry.
    pub(super) fn disconnect(
        &mut self,
        proposer: &ProposingNode,
        session: Arc<SessionEntry>,
        ending: &ConnectionEnd<'_>,
        effects: &mut RosterEffects,
    ) {
        if session.value.owner.is_none() {
            return;
        }
        self.end_connection(proposer, &session, ending, effects);
        let client_id = session.key.clone();
        let epoch = session.value.epoch;
        let expiry_secs = ending.session_expiry_secs_for(&session.value);
        // Drop our reference, or changing the session would copy it.
        drop(session);
        let will = self.sessions.mark_offline(&client_id, self.clock.time, expiry_secs, ending.is_inbox_settled);
        if let Some(will) = will.filter(|_| !ending.discard_will) {
            self.wills.schedule(&client_id, epoch, will, expiry_secs, self.clock.time, effects);
        }
        if expiry_secs == 0 {
            self.remove_session(&client_id, effects);
        }
    }

    /// Accounts for the end of the session's connection, if it has one: emits the event, updates the counts of its node and its groups, and removes
    /// the live routes.
    ///
    /// The caller deals with the session and its will. If the owner's node epoch has ended, that is the reported
    /// reason, whatever `ending` says.
    pub(super) fn end_connection(
        &mut self,
        proposer: &ProposingNode,
        entry: &SessionEntry,
        ending: &ConnectionEnd<'_>,
        effects: &mut RosterEffects,
    ) {
        let SessionEntry { key: client_id, value: session } = entry;
        let Some(owner) = session.owner else { return };
        let holder = self.nodes.get(owner.node).filter(|_| self.nodes.is_running(owner));
        let reason = if holder.is_some() { ending.reason } else { self.nodes.orphan_disconnect_reason(owner) };
        let node_label = holder.map_or_else(|| proposer.into(), EventNodeLabel::from);
        let ending = ConnectionEnd { reason, ..*ending };
        let ending = legacy::reported_end(session, ending, self.level())
            .unwrap_or_else(|| to_reported_end(&self.nodes, self.clock.wall_time_ms, session, owner, ending));
        self.settled_events(proposer, effects).end_connection(entry, &ending);
        effects.events.push(disconnected_event(client_id, session, node_label, &ending));
        // This comes after the steps that ask about the orphans, because the last orphan removes their record.
        self.nodes.uncount_connection(owner);
        effects.route_changes.extend(session.subscriptions.iter().map(|(filter, options)| RouteChange::RemoveLive {
            filter: filter.clone(),
            client_id: client_id.clone(),
            owner,
            options: *options,
            durable: session.durable,
        }));
        effects.lost_connections.push(LostConnection {
            client_id: client_id.clone(),
            owner,
            epoch: session.epoch,
            reason,
        });
    }

    /// Removes an offline session and its durable routes, and fires its delayed will if one is
    /// waiting. It emits no lifecycle event.
    pub(super) fn remove_session(&mut self, client_id: &ClientId, effects: &mut RosterEffects) {
        if let Some(entry) = self.sessions.remove(client_id) {
            self.end_session(&entry, effects);
        }
    }

    /// Cleans up what outlives a connection when its session ends: removes the durable routes, and fires a delayed
    /// will.
    pub(super) fn end_session(&mut self, entry: &SessionEntry, effects: &mut RosterEffects) {
        let SessionEntry { key: client_id, value: session } = entry;
        if session.durable {
            let remove_route =
                |filter: &Arc<str>| RouteChange::RemoveDurable { filter: filter.clone(), client_id: client_id.clone() };
            effects.route_changes.extend(session.subscriptions.keys().map(remove_route));
        }
        self.wills.fire_waiting(client_id, self.clock.time, effects);
    }
}
