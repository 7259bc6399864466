//! A connection claims a session, and takes the place of the one that had it.

use std::sync::Arc;

use rollcall_proto::ids::{Epoch, NodeId};
use rollcall_proto::schema::roster::{Claim, Granted, NodeState, Occupied, Reason, Release, outcome};

use super::effects::{Effects, Proposer};
use super::own::is_clusters_own;
use super::session::{Ending, Owner, Replaced, Session};
use super::{Roster, level};

impl Roster {
    pub(super) fn claim(&mut self, proposer: &Proposer, claim: &Claim, effects: &mut Effects) -> outcome::Kind {
        let refused = self.refuses(proposer.node, claim).or_else(|| self.refuses_client(claim));
        if let Some(reason) = refused {
            self.emit_refused(effects, proposer, claim, reason);
            return outcome::Kind::Refused(reason.into());
        }
        if self.level() >= level::LAST_WORD && self.unheard(claim).next().is_some() {
            return outcome::Kind::Occupied(Occupied {});
        }
        if let Some(other) = self.other_of_device(claim) {
            self.displace(proposer, &other, claim, effects);
        }
        let old = self.sessions.entry(&claim.client_id).cloned();
        let epoch = old.as_ref().map_or(self.forgotten_epoch, |old| old.value.epoch).next();
        // A session of expiry 0 ends with its connection, also when that is taken over.
        let before = old.as_ref().map(|old| &old.value);
        let ending = before.map_or(Ending::by(Reason::Takeovered), |old| ending_by(claim, &claim.client_id, old.epoch));
        let lives_on = |old: &&Session| ending.expiry_of(old) > 0 && !old.is_expired(self.time);
        let resumed = before.filter(|_| !claim.clean_start).filter(lives_on);
        if let Some(old) = &old {
            self.end_connection(proposer, old, &ending, effects);
            let will = old.value.will.as_ref().filter(|_| !ending.without_will);
            self.supersede_will(&claim.client_id, (old.value.epoch, will), resumed.is_some(), effects);
            if resumed.is_none() {
                self.end_session(old, effects);
            }
        }
        let owner = Owner { node: proposer.node, node_epoch: proposer.epoch, connection: claim.connection };
        let mut session = Session::begin(claim, owner, epoch, self.date, resumed);
        session.registered &= self.level() >= level::CLIENTS;
        session.device &= self.level() >= level::DEVICES;
        let granted = Granted {
            epoch: epoch.0,
            session_present: resumed.is_some(),
            incarnation: session.incarnation.0,
            durable: session.durable,
        };
        if let Some(old) = old.as_ref().filter(|_| !session.subscriptions.is_empty()) {
            effects.routes.extend(session.live_routes(old.key.clone(), owner));
        }
        self.belongings.replace(before, Some(&session));
        self.devices.replace(&claim.client_id, before, Some(&session));
        self.own_connections.begin(&session);
        self.sessions.insert(&claim.client_id, session);
        self.connections += 1;
        if let Some(node) = self.nodes.get_mut(&proposer.node) {
            node.connections += 1;
        }
        self.emit_connected(effects, proposer, claim, epoch);
        outcome::Kind::Granted(granted)
    }

    /// The client id of the session that the same device has under another one.
    fn other_of_device(&self, claim: &Claim) -> Option<Arc<str>> {
        let name = claim.username.as_deref().filter(|_| claim.device && self.level() >= level::DEVICES)?;
        self.devices.client_id(name).filter(|known| ***known != *claim.client_id).cloned()
    }

    /// The connections that such a claim at that node would take the place of, and whose end it does not tell of: they are to
    /// be asked. None where the claim would be refused.
    pub fn replaced_by(&self, claim: &Claim, at: NodeId) -> Vec<Replaced> {
        let is_refused = self.refuses(at, claim).or_else(|| self.refuses_client(claim)).is_some();
        let asks = self.level() >= level::LAST_WORD && !is_refused;
        if asks { self.unheard(claim).collect() } else { Vec::new() }
    }

    fn unheard<'a>(&'a self, claim: &'a Claim) -> impl Iterator<Item = Replaced> + 'a {
        let other = self.other_of_device(claim);
        let mine = self.sessions.entry(&claim.client_id).into_iter();
        mine.chain(other.and_then(|client_id| self.sessions.entry(&client_id))).filter_map(|entry| {
            let client_id = &entry.key;
            let epoch = entry.value.epoch;
            let owner = entry.value.owner.filter(|owner| self.is_current(owner.node, owner.node_epoch))?;
            let is_told = told_of(claim, client_id, epoch).is_some();
            (!is_told).then(|| Replaced { client_id: client_id.clone(), epoch, owner })
        })
    }

    /// Its device has come back as another client: the session ends with its connection.
    fn displace(&mut self, proposer: &Proposer, client_id: &str, claim: &Claim, effects: &mut Effects) {
        let Some(session) = self.sessions.entry(client_id).cloned() else { return };
        let ending = Ending { session_expiry: Some(0), ..ending_by(claim, client_id, session.value.epoch) };
        self.disconnect(proposer, session, &ending, effects);
        self.forget(client_id, effects);
    }

    /// A connection that replaces another of its client id, or of its device, needs no slot of its own.
    fn refuses(&self, at: NodeId, claim: &Claim) -> Option<Reason> {
        let node = self.nodes.get(&at)?;
        if node.state() == NodeState::Draining {
            return Some(Reason::GoAway);
        }
        let other = self.other_of_device(claim);
        let replaced = [Some(&*claim.client_id), other.as_deref()].into_iter().flatten();
        let replaced: Vec<Owner> = replaced.filter_map(|client_id| self.sessions.get(client_id)?.owner).collect();
        // Earlier versions counted them like any other.
        let knows_own = self.level() >= level::LAST_WORD;
        if knows_own && is_clusters_own(claim.registered, claim.username.as_deref()) {
            return None;
        }
        let [own, own_here] = match knows_own {
            true => [self.own_connections.count(), self.own_connections.at(at, node.epoch())],
            false => [0, 0],
        };
        let full = self.limits.max_connections.is_some_and(|most| self.connections - own >= most);
        let node_full = self.limits.max_connections_per_node.is_some_and(|most| node.connections - own_here >= most);
        let replaced_here = replaced.iter().any(|owner| owner.node == at && owner.node_epoch == node.epoch());
        let over = (full && replaced.is_empty()) || (node_full && !replaced_here);
        over.then_some(Reason::TooManyConnection)
    }

    /// Sessions of a client in the registry are nobody else's, and so many.
    fn refuses_client(&self, claim: &Claim) -> Option<Reason> {
        if self.level() < level::CLIENTS {
            return None;
        }
        let registered_as = claim.username.as_deref().filter(|_| claim.registered);
        if self.is_reserved_for_another(&claim.client_id, registered_as) {
            return Some(Reason::NotAuthorized);
        }
        let has_session = self.sessions.get(&claim.client_id).is_some_and(|old| old.registered);
        let name = registered_as.filter(|_| !has_session && claim.max_sessions > 0)?;
        (self.belongings.of(name) >= claim.max_sessions).then_some(Reason::TooManyConnection)
    }

    /// Whether the client id belongs to the session of a registered client other than `registered_as`.
    pub fn is_reserved_for_another(&self, client_id: &str, registered_as: Option<&str>) -> bool {
        let session = self.sessions.get(client_id).filter(|session| session.registered);
        session.is_some_and(|session| registered_as.is_none() || session.peer.username() != registered_as)
    }
}

/// How the connection of that epoch ended that the claim takes the place of, by the word of its node.
fn told_of<'a>(claim: &'a Claim, client_id: &str, epoch: Epoch) -> Option<&'a Release> {
    claim.ended.iter().find(|ended| ended.client_id == client_id && ended.epoch() == epoch)
}

fn ending_by<'a>(claim: &'a Claim, client_id: &str, epoch: Epoch) -> Ending<'a> {
    told_of(claim, client_id, epoch).map_or(Ending::by(Reason::Takeovered), Ending::from)
}
