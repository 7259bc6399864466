//! The commands that end a connection or a session: release, kick, expire and overflow.

use std::sync::Arc;

use rollcall_schema::roster::{
    ExpireSessions, InboxOverflowed, KickSession, NotFound, Reason, Release, roster_outcome,
};

use super::Roster;
use super::effects::{LostConnection, ProposingNode, RosterEffects, RouteChange, done, stale};
use super::session::{ConnectionEnd, OVERFLOW_DISCONNECT_DETAIL, RosterSession};
use crate::page_map::PageEntry;

impl Roster {
    /// Ends a connection at its own request. The command is stale unless that connection still owns the session.
    pub(super) fn release(
        &mut self,
        proposer: &ProposingNode,
        release: &Release,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        let Some(session) = self.sessions.entry(&release.client_id) else { return stale() };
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
        let Some(session) = self.sessions.entry(&kick.client_id).cloned() else {
            return roster_outcome::Kind::NotFound(NotFound {});
        };
        self.disconnect(proposer, session, &ConnectionEnd::new(Reason::Kicked), effects);
        if kick.purge {
            self.remove_session(&kick.client_id, effects);
        }
        done()
    }

    /// Removes those of the listed sessions that have expired by the current log time.
    pub(super) fn expire(&mut self, expire: &ExpireSessions, effects: &mut RosterEffects) -> roster_outcome::Kind {
        for client_id in &expire.client_ids {
            if self.sessions.get(client_id).is_some_and(|session| self.has_session_expired(session, self.time)) {
                self.remove_session(client_id, effects);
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
        let Some(session) = self.sessions.entry(client_id).filter(|old| old.value.incarnation == incarnation) else {
            return stale();
        };
        let ending = ConnectionEnd {
            detail: OVERFLOW_DISCONNECT_DETAIL,
            session_expiry_secs: Some(0),
            ..ConnectionEnd::new(Reason::TooManyConnection)
        };
        self.disconnect(proposer, session.clone(), &ending, effects);
        self.remove_session(client_id, effects);
        done()
    }

    /// Ends the session's connection, if it has one, and then handles its will and its expiry.
    pub(super) fn disconnect(
        &mut self,
        proposer: &ProposingNode,
        session: Arc<PageEntry<RosterSession>>,
        ending: &ConnectionEnd<'_>,
        effects: &mut RosterEffects,
    ) {
        if session.value.owner.is_some() {
            self.end_connection(proposer, &session, ending, effects);
            let client_id = session.key.clone();
            // Drop our reference, or changing the session would copy it.
            drop(session);
            self.mark_offline(&client_id, ending, effects);
        }
    }

    /// Accounts for the end of the session's connection, if it has one: emits the event, updates the counts and removes
    /// the live routes.
    ///
    /// The caller deals with the session and its will. If the owner's node epoch has ended, that is the reported
    /// reason, whatever `ending` says.
    pub(super) fn end_connection(
        &mut self,
        proposer: &ProposingNode,
        entry: &PageEntry<RosterSession>,
        ending: &ConnectionEnd<'_>,
        effects: &mut RosterEffects,
    ) {
        let PageEntry { key: client_id, value: session } = entry;
        let Some(owner) = session.owner else { return };
        let is_current = self.is_current(owner.node, owner.node_epoch);
        let reason = if is_current { ending.reason } else { self.orphan_disconnect_reason(owner) };
        let node_label = self.event_node_for(owner.node, owner.node_epoch, proposer);
        self.uncount_group_connection(client_id, session);
        let ending = self.to_reported_end(session, owner, ConnectionEnd { reason, ..*ending });
        self.begin_absence(proposer, entry, &ending, effects);
        self.emit_disconnected(effects, client_id, session, node_label, &ending);
        self.connections -= 1;
        self.internal_connections.remove(session);
        self.uncount_connection(owner, is_current);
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

    /// Marks a session as offline after [`Self::end_connection`], and schedules its will. A session with expiry 0 is
    /// removed.
    fn mark_offline(&mut self, client_id: &str, ending: &ConnectionEnd<'_>, effects: &mut RosterEffects) {
        let now = self.time;
        let Some(session) = self.sessions.get_mut(client_id) else { return };
        session.owner = None;
        session.grace_ms = 0;
        session.disconnected_at = Some(now);
        session.session_expiry_secs = ending.session_expiry_secs_for(session);
        let epoch = session.epoch;
        let expiry = session.session_expiry_secs;
        self.session_will_bytes -= session.will_bytes();
        let will = session.will.take();
        if let Some(will) = will.filter(|_| !ending.discard_will) {
            self.schedule_will(client_id, epoch, will, expiry, effects);
        }
        if expiry == 0 {
            self.remove_session(client_id, effects);
        }
    }

    /// Removes an offline session, its index entries and its durable routes, and fires its delayed will if one is
    /// waiting. It emits no lifecycle event.
    pub(super) fn remove_session(&mut self, client_id: &str, effects: &mut RosterEffects) {
        if let Some(entry) = self.sessions.remove(client_id) {
            let session = &entry.value;
            self.max_removed_epoch = self.max_removed_epoch.max(session.epoch);
            self.client_sessions.replace(Some(session), None);
            self.devices.replace(client_id, Some(session), None);
            self.end_session(&entry, effects);
        }
    }

    /// Cleans up what outlives a connection when its session ends: removes the durable routes, and fires a delayed
    /// will.
    pub(super) fn end_session(&mut self, entry: &PageEntry<RosterSession>, effects: &mut RosterEffects) {
        let PageEntry { key: client_id, value: session } = entry;
        if session.durable {
            let remove_route =
                |filter: &Arc<str>| RouteChange::RemoveDurable { filter: filter.clone(), client_id: client_id.clone() };
            effects.route_changes.extend(session.subscriptions.keys().map(remove_route));
        }
        self.fire_waiting_will(client_id, effects);
    }
}
