//! Builds lifecycle events. Commands add them to the effects, and [`Roster::apply`](super::Roster::apply) numbers them.

use rollcall_proto::client_id::ClientId;
use rollcall_schema::roster::{
    Claim, ConnectedEvent, ConnectionRefused, DisconnectedEvent, LifecycleEvent, NodeRecord, Reason, lifecycle_event,
};

use super::effects::{ProposingNode, RosterEffects};
use super::presence::registered_name;
use super::session::{ConnectionEnd, RosterSession};

/// How much the subscription events of one batch may repeat of their sessions' names. Nodes make their batches much smaller, but
/// the log of version 0.4 can have one whose events no node has the memory for.
const MAX_REPEATED_NAME_BYTES: u64 = 8 << 20;
/// Beyond that, the events have only this much of a username.
const SHORTENED_USERNAME_BYTES: usize = 64;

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

impl From<&NodeRecord> for EventNodeLabel {
    fn from(node: &NodeRecord) -> Self {
        EventNodeLabel { address: node.mqtt_address.clone(), name: node.name.clone() }
    }
}

/// Builds the connected event of the session that a claim was granted.
pub(super) fn connected_event(proposer: &ProposingNode, claim: &Claim, session: &RosterSession) -> LifecycleEvent {
    let body = lifecycle_event::Body::Connected(ConnectedEvent {
        clean_start: claim.clean_start,
        keep_alive_secs: claim.keep_alive_secs,
        protocol_level: claim.protocol_level,
        sockname: claim.sockname.clone(),
        device: session.device,
        registered: session.registered,
        is_ephemeral: session.is_ephemeral,
    });
    session_event(claim.client_id(), session, proposer.into(), body)
}

/// Builds the disconnected event for a refused claim, the same as for a connection that was refused before claiming.
pub(super) fn refused_claim_event(
    proposer: &ProposingNode,
    claim: &Claim,
    reason: Reason,
    detail: String,
) -> LifecycleEvent {
    let refused = ConnectionRefused {
        client_id: claim.client_id.clone(),
        username: claim.username.clone(),
        peername: claim.peername.clone(),
        sockname: claim.sockname.clone(),
        reason: reason.into(),
        detail,
        registered_name: registered_name(claim.username.as_deref(), claim.registered, claim.device)
            .unwrap_or_default()
            .into_owned(),
    };
    refused_event(proposer, &refused)
}

/// Builds the disconnected event for a refused connection. It never owned a session, so the event's epoch is 0.
pub(super) fn refused_event(proposer: &ProposingNode, refused: &ConnectionRefused) -> LifecycleEvent {
    let body = lifecycle_event::Body::Disconnected(DisconnectedEvent {
        reason: refused.reason,
        detail: refused.detail.clone(),
        sockname: refused.sockname.clone(),
        registered_name: refused.registered_name.clone(),
        ..DisconnectedEvent::default()
    });
    LifecycleEvent {
        client_id: refused.client_id.clone(),
        node_address: proposer.address.clone(),
        node_name: proposer.name.clone(),
        username: refused.username.clone(),
        peername: refused.peername.clone(),
        body: Some(body),
        ..LifecycleEvent::default()
    }
}

pub(super) fn disconnected_event(
    client_id: &ClientId,
    session: &RosterSession,
    node_label: EventNodeLabel,
    ending: &ConnectionEnd<'_>,
) -> LifecycleEvent {
    let body = lifecycle_event::Body::Disconnected(DisconnectedEvent {
        reason: ending.reason.into(),
        detail: ending.detail.into(),
        sockname: session.peer.sockname().into(),
        device: session.device,
        last_seen_ms: ending.last_seen_ms,
        registered: session.registered,
        registered_name: String::new(),
        ended_at_ms: ending.ended_at_ms,
        takeover: ending.takeover.into(),
        is_ephemeral: session.is_ephemeral,
    });
    session_event(client_id, session, node_label, body)
}

/// Adds an event about one subscription of `session`.
pub(super) fn push_subscription_event(
    client_id: &ClientId,
    session: &RosterSession,
    proposer: &ProposingNode,
    body: lifecycle_event::Body,
    effects: &mut RosterEffects,
) {
    effects.repeated_name_bytes += session.name_bytes(client_id);
    let mut username = session.peer.username();
    if effects.repeated_name_bytes > MAX_REPEATED_NAME_BYTES {
        username = username.map(|name| &name[..name.floor_char_boundary(SHORTENED_USERNAME_BYTES)]);
    }
    effects.events.push(event_with_username(client_id, session, username, proposer.into(), body));
}

/// Builds an event about the current connection of `session`.
pub(super) fn session_event(
    client_id: &ClientId,
    session: &RosterSession,
    node_label: EventNodeLabel,
    body: lifecycle_event::Body,
) -> LifecycleEvent {
    event_with_username(client_id, session, session.peer.username(), node_label, body)
}

fn event_with_username(
    client_id: &ClientId,
    session: &RosterSession,
    username: Option<&str>,
    node_label: EventNodeLabel,
    body: lifecycle_event::Body,
) -> LifecycleEvent {
    LifecycleEvent {
        client_id: client_id.into(),
        epoch: session.epoch.0,
        node_address: node_label.address,
        node_name: node_label.name,
        username: username.map(Into::into),
        peername: session.peer.peername().into(),
        body: Some(body),
        ..LifecycleEvent::default()
    }
}
