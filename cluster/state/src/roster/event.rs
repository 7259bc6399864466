//! Events as `apply` makes them: numbered here, and nowhere else.

use rollcall_proto::ids::{Epoch, NodeEpoch, NodeId};
use rollcall_proto::schema::roster::{Claim, Connected, Disconnected, Event, Reason, TurnedAway, event, outcome};

use super::effects::{Effects, Proposer, done};
use super::session::{Ending, Session};
use super::{Roster, level};

/// The node an event names.
#[derive(Debug, Clone)]
pub(super) struct Emitter {
    pub address: String,
    pub name: String,
}

impl From<&Proposer> for Emitter {
    fn from(proposer: &Proposer) -> Self {
        Emitter { address: proposer.address.clone(), name: proposer.name.clone() }
    }
}

impl Roster {
    /// The node that held the connection; where it has died, the survivor that speaks for it.
    pub(super) fn emitter_for(&self, holder: NodeId, epoch: NodeEpoch, survivor: &Proposer) -> Emitter {
        match self.nodes.get(&holder) {
            Some(node) if self.is_current(holder, epoch) => {
                Emitter { address: node.mqtt_address.clone(), name: node.name.clone() }
            }
            Some(_) | None => survivor.into(),
        }
    }

    pub(super) fn emit(&mut self, effects: &mut Effects, mut event: Event) {
        self.seq = self.seq.next();
        event.seq = self.seq.0;
        event.time = self.date;
        event.has_unique_id = self.has_unique_ids();
        effects.events.push(event);
    }

    pub(super) fn emit_connected(&mut self, effects: &mut Effects, proposer: &Proposer, claim: &Claim, epoch: Epoch) {
        let body = event::Body::Connected(Connected {
            clean_start: claim.clean_start,
            keep_alive: claim.keep_alive,
            protocol_level: claim.protocol_level,
            sockname: claim.sockname.clone(),
            device: claim.device && self.level() >= level::DEVICES,
        });
        self.emit(effects, of_claim(claim, proposer, epoch, body));
    }

    /// A Claim that was refused is its own event, as is a connection that came to none.
    pub(super) fn emit_refused(&mut self, effects: &mut Effects, proposer: &Proposer, claim: &Claim, reason: Reason) {
        let refused = TurnedAway {
            client_id: claim.client_id.clone(),
            username: claim.username.clone(),
            peername: claim.peername.clone(),
            sockname: claim.sockname.clone(),
            reason: reason.into(),
            detail: String::new(),
        };
        self.turned_away(proposer, &refused, effects);
    }

    /// It never owned a session, so its epoch is 0.
    pub(super) fn turned_away(
        &mut self,
        proposer: &Proposer,
        command: &TurnedAway,
        effects: &mut Effects,
    ) -> outcome::Kind {
        let body = event::Body::Disconnected(Disconnected {
            reason: command.reason,
            detail: command.detail.clone(),
            sockname: command.sockname.clone(),
            ..Disconnected::default()
        });
        let event = Event {
            client_id: command.client_id.clone(),
            node_address: proposer.address.clone(),
            node_name: proposer.name.clone(),
            username: command.username.clone(),
            peername: command.peername.clone(),
            body: Some(body),
            ..Event::default()
        };
        self.emit(effects, event);
        done()
    }

    pub(super) fn emit_disconnected(
        &mut self,
        effects: &mut Effects,
        client_id: &str,
        session: &Session,
        emitter: Emitter,
        ending: &Ending<'_>,
    ) {
        let body = event::Body::Disconnected(Disconnected {
            reason: ending.reason.into(),
            detail: ending.detail.into(),
            sockname: session.peer.sockname().into(),
            device: session.device,
            heard_at: ending.heard_at.filter(|_| session.device),
        });
        self.emit(effects, of_session(client_id, session, emitter, body));
    }
}

fn of_claim(claim: &Claim, proposer: &Proposer, epoch: Epoch, body: event::Body) -> Event {
    Event {
        client_id: claim.client_id.clone(),
        epoch: epoch.0,
        node_address: proposer.address.clone(),
        node_name: proposer.name.clone(),
        username: claim.username.clone(),
        peername: claim.peername.clone(),
        body: Some(body),
        ..Event::default()
    }
}

pub(super) fn of_session(client_id: &str, session: &Session, emitter: Emitter, body: event::Body) -> Event {
    Event {
        client_id: client_id.into(),
        epoch: session.epoch.0,
        node_address: emitter.address,
        node_name: emitter.name,
        username: session.peer.username().map(Into::into),
        peername: session.peer.peername().into(),
        body: Some(body),
        ..Event::default()
    }
}
