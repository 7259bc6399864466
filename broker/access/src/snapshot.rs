//! Evaluates rules for sessions in the roster, without their connections.
//!
//! What a token, a certificate or an external server has granted to a client is not known here.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use rollcall_proto::client_id::ClientId;
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::{SessionWill, WillId};
use rollcall_state::message::from_body;
use rollcall_state::roster::{Roster, RosterSession};
use rollcall_util::clock::wall_ms;

use crate::client::{ClientEntry, ClientState, client_key};
use crate::directory::compile_rules;
use crate::registry::parse_entry;
use crate::{AccessDirectory, CLIENTS_SECTION, CompiledRules, DeviceRegistry, NO_ATTRIBUTES, Principal};

/// Returns the client of a session, assuming that it has proved its username.
pub(super) fn session_principal<'a>(
    client_id: &'a str,
    session: &'a RosterSession,
    listener: &'a str,
) -> Principal<'a> {
    let peer = session.peer.peername().parse::<SocketAddr>();
    Principal {
        client_id,
        username: session.peer.username(),
        is_proven: true,
        is_superuser: false,
        address: peer.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |peer| peer.ip()),
        listener,
        attributes: [&NO_ATTRIBUTES; 3],
        client: None,
        policies: &[],
    }
}

/// The registry and its compiled rules at one time.
pub(super) struct RulesSnapshot {
    roster: Roster,
    rules: Arc<CompiledRules>,
    devices: Option<Arc<dyn DeviceRegistry>>,
}

impl RulesSnapshot {
    pub fn new(roster: Roster, directory: &AccessDirectory) -> Self {
        let rules = Arc::new(compile_rules(&roster, &directory.files).without_warnings());
        RulesSnapshot { roster, rules, devices: directory.devices.clone() }
    }

    /// Returns whether the client may stay connected, and keep its will and all of its subscriptions.
    pub fn allows_session(&self, principal: Principal<'_>, session: &RosterSession, allows_by_default: bool) -> bool {
        let client = client_entry(&self.roster, principal);
        let is_disabled = client.as_ref().is_some_and(|entry| entry.client.state == ClientState::Disabled);
        if is_disabled || session.registered && client.is_none() {
            return false;
        }
        let admitted =
            self.with_grants(principal, session, |principal| self.rules.admit(principal, allows_by_default, wall_ms()));
        let Ok(permissions) = admitted else { return false };
        if permissions.is_unrestricted() {
            return true;
        }
        let may_subscribe =
            |qos: u32, filter| permissions.may_subscribe(filter, QoS::from_bits(qos as u8).unwrap_or_default());
        let will = session.will.as_ref().and_then(|will| from_body(will.message.clone(), None));
        will.is_none_or(|will| permissions.may_publish(&will.topic, will.qos, will.retain))
            && session.subscriptions.iter().all(|(filter, options)| may_subscribe(options.qos, filter))
    }

    /// Calls `evaluate` with the attributes and policies that the client has as a registered client or device.
    fn with_grants<T>(
        &self,
        principal: Principal<'_>,
        session: &RosterSession,
        evaluate: impl FnOnce(Principal<'_>) -> T,
    ) -> T {
        let client = session.registered.then(|| client_entry(&self.roster, principal)).flatten();
        with_registry_grants(principal, client.as_ref(), self.devices.as_deref().filter(|_| session.device), evaluate)
    }
}

/// Returns the entry of the registered client that has the principal's username.
pub(super) fn client_entry(roster: &Roster, principal: Principal<'_>) -> Option<ClientEntry> {
    let key = client_key(principal.username.unwrap_or_default());
    parse_entry(CLIENTS_SECTION, &key, roster.registry().get(CLIENTS_SECTION, &key)?)
}

/// Calls `evaluate` with the attributes and policies that the principal has as this registered `client`, or among `devices`.
/// Of its own attributes, the first map is kept.
pub(super) fn with_registry_grants<T>(
    principal: Principal<'_>,
    client: Option<&ClientEntry>,
    devices: Option<&dyn DeviceRegistry>,
    evaluate: impl FnOnce(Principal<'_>) -> T,
) -> T {
    let variables = client.map(ClientEntry::variables).unwrap_or_default();
    let device = devices.and_then(|devices| devices.grants(principal.username?));
    let (device_attributes, policies) =
        device.as_ref().map_or((&NO_ATTRIBUTES, &[][..]), |(attributes, policies)| (attributes, &**policies));
    let attributes = [principal.attributes[0], &variables, device_attributes];
    evaluate(Principal { attributes, client, policies, ..principal })
}

impl AccessDirectory {
    /// Returns the wills that the rules forbid, among those that wait for their delay or have their connection on `nodes`.
    pub fn forbidden_wills(&self, roster: Roster, nodes: &[NodeId]) -> Vec<WillId> {
        let now = RulesSnapshot { roster, rules: self.latest_rules(), devices: self.devices.clone() };
        // A client may have used a listener that only another node has.
        let mut other_listeners = now.rules.named_listeners();
        other_listeners.retain(|name| !self.has_listener(name));
        let mut wills: Vec<_> =
            now.roster.wills().waiting().map(|pending| (&*pending.client_id, pending.epoch, &pending.will)).collect();
        if !nodes.is_empty() {
            let sessions = now.roster.sessions().iter_with_ids();
            let on_nodes =
                sessions.filter(|(_, session)| session.owner.is_some_and(|owner| nodes.contains(&owner.node)));
            wills.extend(
                on_nodes.filter_map(|(client_id, session)| Some((client_id, session.epoch, session.will.as_ref()?))),
            );
        }
        wills.retain(|(client_id, _, will)| self.is_forbidden(client_id, will, &other_listeners, &now) == Some(true));
        wills
            .iter()
            .map(|(client_id, epoch, _)| WillId { client_id: client_id.to_string(), epoch: epoch.0, retained_index: 0 })
            .collect()
    }

    /// Returns `None` if the will cannot be checked.
    fn is_forbidden(
        &self,
        client_id: &ClientId,
        will: &SessionWill,
        other_listeners: &BTreeSet<&str>,
        now: &RulesSnapshot,
    ) -> Option<bool> {
        let session = now.roster.sessions().get(client_id)?;
        let allows_by_default = will.is_allowed_without_policy?;
        let message = from_body(will.message.clone(), None)?;
        let is_denied = |principal: Principal<'_>| {
            now.rules.permissions(principal, allows_by_default).denies_for_any_attributes(&message)
        };
        // A message has a username only if its client has proved it.
        let is_proven = !message.username.is_empty();
        let mut listeners = self.listeners_at(session.peer.sockname());
        listeners.extend(other_listeners);
        Some(listeners.into_iter().all(|listener| {
            let principal = Principal { is_proven, ..session_principal(client_id, session, listener) };
            let is_superuser = is_proven && self.is_superuser(listener, principal.username);
            !is_superuser && now.with_grants(principal, session, is_denied)
        }))
    }
}
