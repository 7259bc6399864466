//! Decides whether a claim is admitted: by the state of its node, the connection limits, and who the session belongs to.

use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::{Claim, ConnectionLimits, NodeRecord, NodeState, Reason};

use super::internal::is_internal;
use super::nodes::NodeTable;
use super::presence::PresenceState;
use super::registry::Registry;
use super::sessions::SessionTable;

/// The parts of the roster that can refuse a claim.
pub(super) struct Admission<'a> {
    pub limits: ConnectionLimits,
    pub nodes: &'a NodeTable,
    pub sessions: &'a SessionTable,
    pub presence: &'a PresenceState,
    pub registry: &'a Registry,
}

/// The connections that count towards the limits.
pub(super) struct CountedConnections {
    pub in_cluster: u64,
    pub on_node: u64,
}

impl Admission<'_> {
    /// Returns the reason to refuse a claim, if there is one.
    pub fn check(&self, node_id: NodeId, claim: &Claim) -> Option<Reason> {
        let node = self.nodes.get(node_id)?;
        let counted = (!is_internal(claim.registered, claim.username.as_deref())).then(|| CountedConnections {
            in_cluster: self.sessions.connections(),
            on_node: self.sessions.client_connections_on(node),
        });
        self.check_with(node, claim, counted)
    }

    /// Like [`Self::check`]. `counted` is `None` if the connection limits do not apply to this claim.
    pub fn check_with(&self, node: &NodeRecord, claim: &Claim, counted: Option<CountedConnections>) -> Option<Reason> {
        if node.state() == NodeState::Draining {
            return Some(Reason::GoAway);
        }
        if counted.is_some_and(|counted| self.exceeds_limits(node, claim, &counted)) {
            return Some(Reason::TooManyConnection);
        }
        if self.has_unchecked_tenant_name(claim) {
            return Some(Reason::NotAuthorized);
        }
        self.check_client(claim).or_else(|| self.presence.check_group_admission(claim, self.registry, self.sessions))
    }

    /// A connection that replaces one of the same client id or device does not add to the count.
    fn exceeds_limits(&self, node: &NodeRecord, claim: &Claim, counted: &CountedConnections) -> bool {
        let replaced = || self.sessions.replaced_by(claim).filter_map(|entry| entry.value.owner);
        let is_cluster_full = self.limits.max_connections.is_some_and(|max| counted.in_cluster >= max);
        let is_node_full = self.limits.max_connections_per_node.is_some_and(|max| counted.on_node >= max);
        (is_cluster_full && replaced().next().is_none())
            || (is_node_full && !replaced().any(|owner| owner.node == node.id() && owner.node_epoch == node.epoch()))
    }

    /// Returns the reason to refuse a claim because the session belongs to another login, or because this registered
    /// client has too many sessions.
    fn check_client(&self, claim: &Claim) -> Option<Reason> {
        if claim.is_named_without_proof && self.sessions.has_proved_name(claim.client_id()) {
            return Some(Reason::NotAuthorized);
        }
        let registered_as = claim.username.as_deref().filter(|_| claim.registered);
        if self.sessions.is_reserved_for_another(claim.client_id(), registered_as) {
            return Some(Reason::NotAuthorized);
        }
        let name = registered_as.filter(|_| claim.max_sessions > 0)?;
        // The check above has shown that a registered session with this client id is the client's own, which is replaced.
        let has_session = self.sessions.get(claim.client_id()).is_some_and(|old| old.registered);
        (!has_session && self.sessions.count_of_client(name) >= claim.max_sessions).then_some(Reason::TooManyConnection)
    }
}
