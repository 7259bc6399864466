//! Decides whether a claim is admitted: by the state of its node, the connection limits, and who the session belongs to.

use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::{Claim, ConnectionLimits, NodeRecord, NodeState, Reason};

use super::SessionOwner;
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
        self.check_with(node, claim, self.counted_connections(node, claim))
    }

    fn counted_connections(&self, node: &NodeRecord, claim: &Claim) -> Option<CountedConnections> {
        (!is_internal(claim.registered, claim.username.as_deref())).then(|| CountedConnections {
            in_cluster: self.sessions.connections(),
            on_node: self.sessions.client_connections_on(node),
        })
    }

    /// Names the limit for which [`Self::check`] has returned [`Reason::TooManyConnection`]. It tries them in the same order.
    pub fn describe_reached_limit(&self, node_id: NodeId, claim: &Claim) -> Option<String> {
        let node = self.nodes.get(node_id)?;
        let counted = self.counted_connections(node, claim);
        if let Some(limit) = counted.and_then(|counted| self.reached_connection_limit(node, claim, &counted)) {
            return Some(limit.to_owned());
        }
        if self.check_client(claim).is_some() {
            return Some("the registered client has as many sessions as it may".to_owned());
        }
        let group = self.presence.full_group_of(claim, self.registry, self.sessions)?;
        Some(format!("the presence group {} has reached its max_connections", group.name))
    }

    /// Like [`Self::check`]. `counted` is `None` if the connection limits do not apply to this claim.
    pub fn check_with(&self, node: &NodeRecord, claim: &Claim, counted: Option<CountedConnections>) -> Option<Reason> {
        if node.state() == NodeState::Draining {
            return Some(Reason::GoAway);
        }
        if counted.is_some_and(|counted| self.reached_connection_limit(node, claim, &counted).is_some()) {
            return Some(Reason::TooManyConnection);
        }
        if self.has_unchecked_tenant_name(claim) {
            return Some(Reason::NotAuthorized);
        }
        let full_group = || self.presence.full_group_of(claim, self.registry, self.sessions);
        self.check_client(claim).or_else(|| full_group().map(|_| Reason::TooManyConnection))
    }

    /// A connection that replaces one of the same client id or device does not add to the count.
    fn reached_connection_limit(
        &self,
        node: &NodeRecord,
        claim: &Claim,
        counted: &CountedConnections,
    ) -> Option<&'static str> {
        let replaced = || self.sessions.replaced_by(claim).filter_map(|entry| entry.value.owner);
        let is_cluster_full = self.limits.max_connections.is_some_and(|max| counted.in_cluster >= max);
        let is_node_full = self.limits.max_connections_per_node.is_some_and(|max| counted.on_node >= max);
        if is_cluster_full && replaced().next().is_none() {
            return Some("the cluster has reached max_connections");
        }
        let is_on_node = |owner: SessionOwner| owner.node == node.id() && owner.node_epoch == node.epoch();
        (is_node_full && !replaced().any(is_on_node)).then_some("the node has reached max_connections_per_node")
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
