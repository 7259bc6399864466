//! A session loses its connection, and ends: release, kick, expire, overflow.

use std::sync::Arc;

use rollcall_proto::schema::roster::{Expire, Kick, NotFound, Overflowed, Reason, Release, outcome};

use super::Roster;
use super::effects::{Effects, Lost, Proposer, RouteChange, done, stale};
use super::session::{Ending, SESSION_OVERFLOW, Session};
use crate::pages::Entry;

impl Roster {
    pub(super) fn release(&mut self, proposer: &Proposer, release: &Release, effects: &mut Effects) -> outcome::Kind {
        let Some(session) = self.sessions.entry(&release.client_id) else { return stale() };
        if !session.value.is_owned(proposer, release.epoch()) {
            return stale();
        }
        self.disconnect(proposer, session.clone(), &release.into(), effects);
        done()
    }

    pub(super) fn kick(&mut self, proposer: &Proposer, kick: &Kick, effects: &mut Effects) -> outcome::Kind {
        let Some(session) = self.sessions.entry(&kick.client_id).cloned() else {
            return outcome::Kind::NotFound(NotFound {});
        };
        self.disconnect(proposer, session, &Ending::by(Reason::Kicked), effects);
        if kick.purge {
            self.forget(&kick.client_id, effects);
        }
        done()
    }

    pub(super) fn expire(&mut self, expire: &Expire, effects: &mut Effects) -> outcome::Kind {
        for client_id in &expire.client_ids {
            if self.sessions.get(client_id).is_some_and(|session| session.is_expired(self.time)) {
                self.forget(client_id, effects);
            }
        }
        done()
    }

    pub(super) fn overflowed(
        &mut self,
        proposer: &Proposer,
        overflowed: &Overflowed,
        effects: &mut Effects,
    ) -> outcome::Kind {
        let client_id = &overflowed.client_id;
        let incarnation = overflowed.incarnation();
        let Some(session) = self.sessions.entry(client_id).filter(|old| old.value.incarnation == incarnation) else {
            return stale();
        };
        let ending =
            Ending { detail: SESSION_OVERFLOW, session_expiry: Some(0), ..Ending::by(Reason::TooManyConnection) };
        self.disconnect(proposer, session.clone(), &ending, effects);
        self.forget(client_id, effects);
        done()
    }

    /// Takes the connection away from a session, if it has one, and what ends with that.
    pub(super) fn disconnect(
        &mut self,
        proposer: &Proposer,
        session: Arc<Entry<Session>>,
        ending: &Ending<'_>,
        effects: &mut Effects,
    ) {
        if session.value.owner.is_some() {
            self.end_connection(proposer, &session, ending, effects);
            let client_id = session.key.clone();
            // While it is shared, a change would copy it.
            drop(session);
            self.leave_offline(&client_id, ending, effects);
        }
    }

    /// Takes the connection away from a session, if it has one: the event, the slot, the routes. What becomes of the
    /// session and of the will is up to the caller. A dead node's connection ends by its node's death, whatever the occasion.
    pub(super) fn end_connection(
        &mut self,
        proposer: &Proposer,
        entry: &Entry<Session>,
        ending: &Ending<'_>,
        effects: &mut Effects,
    ) {
        let Entry { key: client_id, value: session } = entry;
        let Some(owner) = session.owner else { return };
        let living = self.is_current(owner.node, owner.node_epoch);
        let reason = if living { ending.reason } else { self.reason_of_orphan(owner) };
        let emitter = self.emitter_for(owner.node, owner.node_epoch, proposer);
        self.emit_disconnected(effects, client_id, session, emitter, &Ending { reason, ..*ending });
        self.connections -= 1;
        self.own_connections.end(session);
        self.free_slot(owner, living);
        effects.routes.extend(session.subscriptions.iter().map(|(filter, options)| RouteChange::Remove {
            filter: filter.clone(),
            client_id: client_id.clone(),
            owner,
            options: *options,
            durable: session.durable,
        }));
        effects.lost.push(Lost { client_id: client_id.clone(), owner, epoch: session.epoch, reason });
    }

    /// After [`Self::end_connection`]: the session goes on without a connection, or ends; the will waits, or is published.
    fn leave_offline(&mut self, client_id: &str, ending: &Ending<'_>, effects: &mut Effects) {
        let now = self.time;
        let Some(session) = self.sessions.get_mut(client_id) else { return };
        session.owner = None;
        session.disconnected_at = Some(now);
        session.session_expiry = ending.expiry_of(session);
        let epoch = session.epoch;
        let expiry = session.session_expiry;
        let will = session.will.take();
        if let Some(will) = will.filter(|_| !ending.without_will) {
            self.bequeath(client_id, epoch, will, expiry, effects);
        }
        if expiry == 0 {
            self.forget(client_id, effects);
        }
    }

    pub(super) fn forget(&mut self, client_id: &str, effects: &mut Effects) {
        if let Some(entry) = self.sessions.remove(client_id) {
            let session = &entry.value;
            self.forgotten_epoch = self.forgotten_epoch.max(session.epoch);
            self.belongings.replace(Some(session), None);
            self.devices.replace(client_id, Some(session), None);
            self.end_session(&entry, effects);
        }
    }

    /// What outlived the connection goes too.
    pub(super) fn end_session(&mut self, entry: &Entry<Session>, effects: &mut Effects) {
        let Entry { key: client_id, value: session } = entry;
        if session.durable {
            let unkeep =
                |filter: &Arc<str>| RouteChange::Unkeep { filter: filter.clone(), client_id: client_id.clone() };
            effects.routes.extend(session.subscriptions.keys().map(unkeep));
        }
        self.fire_waiting(client_id, effects);
    }
}
