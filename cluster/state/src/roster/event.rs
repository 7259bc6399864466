//! Builds lifecycle events and assigns their sequence numbers. No other code numbers events.

use rollcall_schema::ids::{Epoch, NodeEpoch, NodeId};
use rollcall_schema::roster::{
    Claim, ConnectedEvent, ConnectionRefused, DisconnectedEvent, LifecycleEvent, Reason, lifecycle_event,
    roster_outcome,
};

use super::effects::{ProposingNode, RosterEffects, done};
use super::presence::registered_name;
use super::session::{ConnectionEnd, RosterSession};
use super::{Roster, level};

/// The MQTT address and name of the node that an event is attributed to.
#[derive(Debug, Clone)]
pub(super) struct EventNodeLabel {
    pub address: String,
    pub name: String,
}

impl From<&ProposingNode> for EventNodeLabel {
    fn from(proposer: &ProposingNode) -> Self {
        EventNodeLabel { address: proposer.address.clone(), name: proposer.name.clone() }
    }
}

impl Roster {
    /// Returns the node to name in a connection's event: its holder, or `survivor` if the holder's epoch has ended.
    pub(super) fn event_node_for(&self, holder: NodeId, epoch: NodeEpoch, survivor: &ProposingNode) -> EventNodeLabel {
        match self.nodes.get(&holder) {
            Some(node) if self.is_current(holder, epoch) => {
                EventNodeLabel { address: node.mqtt_address.clone(), name: node.name.clone() }
            }
            Some(_) | None => survivor.into(),
        }
    }

    /// Stamps an event with the next sequence number and the current time, and adds it to the effects.
    pub(super) fn emit(&mut self, effects: &mut RosterEffects, mut event: LifecycleEvent) {
        self.seq = self.seq.next();
        event.seq = self.seq.0;
        event.time_ms = self.wall_time_ms;
        event.has_unique_id = self.has_unique_ids();
        effects.events.push(event);
    }

    pub(super) fn emit_connected(
        &mut self,
        effects: &mut RosterEffects,
        proposer: &ProposingNode,
        claim: &Claim,
        epoch: Epoch,
        visitor: bool,
    ) {
        let body = lifecycle_event::Body::Connected(ConnectedEvent {
            clean_start: claim.clean_start,
            keep_alive_secs: claim.keep_alive_secs,
            protocol_level: claim.protocol_level,
            sockname: claim.sockname.clone(),
            device: claim.device && self.level() >= level::REGISTERED_DEVICES,
            registered: claim.registered && self.level() >= level::PRESENCE,
            visitor,
        });
        self.emit(effects, claim_event(claim, proposer, epoch, body));
    }

    /// Emits the disconnected event for a refused claim, the same as for a connection that was refused before claiming.
    pub(super) fn emit_refused(
        &mut self,
        effects: &mut RosterEffects,
        proposer: &ProposingNode,
        claim: &Claim,
        reason: Reason,
    ) {
        let refused = ConnectionRefused {
            client_id: claim.client_id.clone(),
            username: claim.username.clone(),
            peername: claim.peername.clone(),
            sockname: claim.sockname.clone(),
            reason: reason.into(),
            detail: String::new(),
            registered_name: registered_name(claim.username.as_deref(), claim.registered, claim.device)
                .unwrap_or_default()
                .into_owned(),
        };
        self.apply_connection_refused(proposer, &refused, effects);
    }

    /// Emits the disconnected event for a refused connection. It never owned a session, so the event's epoch is 0.
    pub(super) fn apply_connection_refused(
        &mut self,
        proposer: &ProposingNode,
        command: &ConnectionRefused,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        let has_presence = self.level() >= level::PRESENCE;
        let body = lifecycle_event::Body::Disconnected(DisconnectedEvent {
            reason: command.reason,
            detail: command.detail.clone(),
            sockname: command.sockname.clone(),
            registered_name: if has_presence { command.registered_name.clone() } else { String::new() },
            ..DisconnectedEvent::default()
        });
        let event = LifecycleEvent {
            client_id: command.client_id.clone(),
            node_address: proposer.address.clone(),
            node_name: proposer.name.clone(),
            username: command.username.clone(),
            peername: command.peername.clone(),
            body: Some(body),
            ..LifecycleEvent::default()
        };
        self.emit(effects, event);
        done()
    }

    pub(super) fn emit_disconnected(
        &mut self,
        effects: &mut RosterEffects,
        client_id: &str,
        session: &RosterSession,
        node_label: EventNodeLabel,
        ending: &ConnectionEnd<'_>,
    ) {
        let body = lifecycle_event::Body::Disconnected(DisconnectedEvent {
            reason: ending.reason.into(),
            detail: ending.detail.into(),
            sockname: session.peer.sockname().into(),
            device: session.device,
            last_seen_ms: ending.last_seen_ms,
            registered: session.registered && self.level() >= level::PRESENCE,
            registered_name: String::new(),
            ended_at_ms: ending.ended_at_ms,
            takeover: ending.takeover.into(),
            visitor: session.visitor,
        });
        self.emit(effects, session_event(client_id, session, node_label, body));
    }
}

/// Builds an event about the connection that made `claim`.
fn claim_event(claim: &Claim, proposer: &ProposingNode, epoch: Epoch, body: lifecycle_event::Body) -> LifecycleEvent {
    LifecycleEvent {
        client_id: claim.client_id.clone(),
        epoch: epoch.0,
        node_address: proposer.address.clone(),
        node_name: proposer.name.clone(),
        username: claim.username.clone(),
        peername: claim.peername.clone(),
        body: Some(body),
        ..LifecycleEvent::default()
    }
}

/// Builds an event about the current connection of `session`.
pub(super) fn session_event(
    client_id: &str,
    session: &RosterSession,
    node_label: EventNodeLabel,
    body: lifecycle_event::Body,
) -> LifecycleEvent {
    LifecycleEvent {
        client_id: client_id.into(),
        epoch: session.epoch.0,
        node_address: node_label.address,
        node_name: node_label.name,
        username: session.peer.username().map(Into::into),
        peername: session.peer.peername().into(),
        body: Some(body),
        ..LifecycleEvent::default()
    }
}
