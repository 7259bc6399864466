//! Evaluates policies, block rules and permission bindings for a client.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{QoS, Will};
use rollcall_proto::topic::{DEAD_LETTER_PREFIX, TopicFilter};

use super::files::PolicyFile;
use super::policy::PolicyAction;
use super::policy::resolved::ResolvedPolicy;
use super::principal::RuleSubject;
use super::space::ResolvedBinding;
use super::{
    BLOCK_RULES_SECTION, BlockRule, PERMISSION_BINDINGS_SECTION, POLICIES_SECTION, Policy, PolicyEffect, Principal,
    Refusal,
};

/// All policies, block rules and permission bindings, prepared for evaluation.
///
/// Policies for a single user or client are indexed by name, because in large installations most are of this kind.
#[derive(Default)]
pub struct CompiledRules {
    /// All policies with their names, in evaluation order.
    policies: Vec<(String, Policy)>,
    /// Indexes into `policies` for the policies that name one user.
    by_username: HashMap<String, Vec<usize>>,
    by_client_id: HashMap<String, Vec<usize>>,
    /// Indexes of the policies that name no single user or client.
    general: Vec<usize>,
    block_rules: Vec<(String, BlockRule)>,
    /// The permission bindings, which give registered clients access to topic spaces.
    bindings: Vec<ResolvedBinding>,
    /// Whether the warning about an unresolved variable has been logged.
    has_logged_unresolved: AtomicBool,
}

/// A policy that applies to a client, with its origin.
struct ApplicablePolicy<'a> {
    origin: PolicyOrigin<'a>,
    policy: &'a Policy,
}

#[derive(Clone, Copy)]
enum PolicyOrigin<'a> {
    Policy(&'a str),
    /// A policy from an ACL file.
    File(&'a str, &'a PolicyFile),
    /// A permission binding.
    Binding(&'a str),
    Token,
}

impl PolicyOrigin<'_> {
    fn registry_entry(self) -> Option<(&'static str, String)> {
        match self {
            PolicyOrigin::Policy(name) => Some((POLICIES_SECTION, name.to_owned())),
            PolicyOrigin::Binding(name) => Some((PERMISSION_BINDINGS_SECTION, name.to_owned())),
            PolicyOrigin::File(..) | PolicyOrigin::Token => None,
        }
    }
}

impl fmt::Display for PolicyOrigin<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PolicyOrigin::Policy(name) => write!(f, "the policy {name}"),
            PolicyOrigin::Binding(name) => write!(f, "the permission binding {name}"),
            PolicyOrigin::File(name, file) => write!(f, "the policy {name} of {}", file.id),
            PolicyOrigin::Token => f.write_str("the client's token"),
        }
    }
}

/// An operation that a client requests and that needs authorization.
#[derive(Clone, Copy, Debug)]
pub enum AccessRequest<'a> {
    Connect,
    Publish {
        topic: &'a str,
        qos: QoS,
        retain: bool,
    },
    Receive {
        topic: &'a str,
        qos: QoS,
        retain: bool,
    },
    /// A subscription. `filter` may have a `$share/GROUP/` prefix.
    Subscribe {
        filter: &'a str,
        qos: QoS,
    },
}

impl<'a> AccessRequest<'a> {
    /// Returns the request to publish this message.
    pub fn to_publish(message: &'a Message) -> Self {
        AccessRequest::Publish { topic: &message.topic, qos: message.qos, retain: message.retain }
    }

    /// Returns the request to receive this message.
    pub fn to_receive(message: &'a Message) -> Self {
        AccessRequest::Receive { topic: &message.topic, qos: message.qos, retain: message.retain }
    }

    /// Returns the request to subscribe to exactly the topic of this delivery.
    pub fn subscribe_from_delivery(delivery: &'a Delivery) -> Self {
        AccessRequest::Subscribe { filter: &delivery.message.topic, qos: delivery.qos }
    }

    /// Returns the request to publish this will.
    pub fn to_publish_will(will: &'a Will) -> Self {
        AccessRequest::Publish { topic: &will.topic, qos: will.qos, retain: will.retain }
    }

    /// Returns the topic or filter of the request, or `None` for a connect.
    pub fn topic(self) -> Option<&'a str> {
        match self {
            AccessRequest::Connect => None,
            AccessRequest::Publish { topic, .. }
            | AccessRequest::Receive { topic, .. }
            | AccessRequest::Subscribe { filter: topic, .. } => Some(topic),
        }
    }

    fn matches(self, policy: &ResolvedPolicy) -> bool {
        match self {
            AccessRequest::Connect => false,
            AccessRequest::Publish { topic, qos, retain } => policy.matches_publish(topic, qos, retain),
            AccessRequest::Receive { topic, qos, retain } => policy.matches_receive(topic, qos, retain),
            AccessRequest::Subscribe { filter, qos } => policy.matches_subscribe(strip_share_prefix(filter), qos),
        }
    }
}

/// Whether a request is allowed, and which rule decided.
#[derive(Debug, PartialEq, Eq)]
pub struct RuleDecision {
    pub is_allowed: bool,
    /// A description of the deciding rule, or `None` if no rule matches.
    pub deciding_rule: Option<String>,
    /// The section and name of the deciding rule, if it is in the registry.
    pub entry: Option<(&'static str, String)>,
}

impl CompiledRules {
    /// Compiles named policies, named block rules and resolved permission bindings.
    pub fn new(
        mut policies: Vec<(String, Policy)>,
        block_rules: Vec<(String, BlockRule)>,
        bindings: Vec<ResolvedBinding>,
    ) -> Self {
        policies.sort_by(|(a, one), (b, other)| (one.priority, a).cmp(&(other.priority, b)));
        let mut rules = CompiledRules { block_rules, bindings, ..CompiledRules::default() };
        for (index, (name, policy)) in policies.into_iter().enumerate() {
            match policy.exact_subject() {
                Some(RuleSubject::User(name)) => rules.by_username.entry(name.to_owned()).or_default().push(index),
                Some(RuleSubject::Client(name)) => rules.by_client_id.entry(name.to_owned()).or_default().push(index),
                None => rules.general.push(index),
            }
            rules.policies.push((name, policy));
        }
        rules
    }

    /// Suppresses the warning about unresolved variables.
    pub fn without_warnings(self) -> Self {
        CompiledRules { has_logged_unresolved: true.into(), ..self }
    }

    /// Returns the policies that apply to a client, in evaluation order.
    fn applicable_policies<'a>(&'a self, principal: Principal<'a>) -> Vec<ApplicablePolicy<'a>> {
        let named = principal.username.and_then(|name| self.by_username.get(name));
        let named = named.into_iter().chain(self.by_client_id.get(principal.client_id)).flatten();
        let mut indexes: Vec<usize> = named.chain(&self.general).copied().collect();
        indexes.sort_unstable();
        let registered = indexes.into_iter().map(|index| &self.policies[index]);
        let registered = registered.filter(|(_, policy)| policy.applies_to(principal));
        let registered = registered.map(|(name, policy)| ApplicablePolicy {
            origin: policy.file.as_deref().map_or(PolicyOrigin::Policy(name), |file| PolicyOrigin::File(name, file)),
            policy,
        });
        let granted = principal.client.map(|client| self.bindings.iter().filter(|grant| grant.applies_to(client)));
        let granted = granted.into_iter().flatten();
        let granted =
            granted.map(|grant| ApplicablePolicy { origin: PolicyOrigin::Binding(&grant.name), policy: &grant.policy });
        let token_policies = principal.policies.iter().filter(|policy| policy.applies_to(principal));
        let token_policies = token_policies.map(|policy| ApplicablePolicy { origin: PolicyOrigin::Token, policy });
        registered.chain(granted).chain(token_policies).collect()
    }

    fn matching_block_rule(&self, principal: Principal<'_>, now_ms: u64) -> Option<&(String, BlockRule)> {
        self.block_rules.iter().find(|(_, block)| block.matches(principal, now_ms))
    }

    /// Checks that the client may connect, and returns its permissions. `allows_by_default` decides requests that match
    /// no policy.
    ///
    /// # Errors
    /// Returns [`Refusal::Blocked`] or [`Refusal::AddressBlocked`] if a block rule matches, and
    /// [`Refusal::NotAuthorized`] if connecting is not allowed.
    pub fn admit(
        &self,
        principal: Principal<'_>,
        allows_by_default: bool,
        now_ms: u64,
    ) -> Result<ClientPermissions, Refusal> {
        if let Some((_, block)) = self.matching_block_rule(principal, now_ms) {
            return Err(if block.is_address_rule() { Refusal::AddressBlocked } else { Refusal::Blocked });
        }
        let applicable = self.applicable_policies(principal);
        if !decide_connect(&applicable, principal, allows_by_default).is_allowed {
            return Err(Refusal::NotAuthorized);
        }
        if principal.is_superuser {
            return Ok(ClientPermissions { policies: Vec::new(), allows_by_default: true, receives_all: true });
        }
        let policies: Vec<ResolvedPolicy> = applicable
            .iter()
            .map(|candidate| candidate.policy.resolve_for(principal))
            .filter(ResolvedPolicy::has_topic_actions)
            .collect();
        if let Some(resource) = policies.iter().find_map(|policy| policy.unresolved_resource.as_ref())
            && !self.has_logged_unresolved.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                client_id = principal.client_id,
                username = principal.username,
                resource,
                "unresolved policy variable: its value is missing or contains /, + or #, so the resource allows nothing or denies all values; logged once for all clients"
            );
        }
        let receives_all = !policies.iter().any(|policy| policy.receive && policy.effect == PolicyEffect::Deny);
        Ok(ClientPermissions { policies, allows_by_default, receives_all })
    }

    /// Returns whether a block rule matches the client, or a policy explicitly denies the request.
    pub fn denies(&self, principal: Principal<'_>, now_ms: u64, request: AccessRequest<'_>) -> bool {
        let first = self
            .applicable_policies(principal)
            .into_iter()
            .find(|candidate| request.matches(&candidate.policy.resolve_for(principal)));
        self.matching_block_rule(principal, now_ms).is_some()
            || first.is_some_and(|candidate| candidate.policy.effect == PolicyEffect::Deny)
    }

    /// Evaluates one request like [`Self::admit`] and [`ClientPermissions`] would, and also reports the deciding rule.
    pub fn decide(
        &self,
        principal: Principal<'_>,
        allows_by_default: bool,
        now_ms: u64,
        request: AccessRequest<'_>,
    ) -> RuleDecision {
        if let Some((name, _)) = self.matching_block_rule(principal, now_ms) {
            let deciding_rule = Some(format!("the block rule {name}"));
            let entry = Some((BLOCK_RULES_SECTION, name.clone()));
            return RuleDecision { is_allowed: false, deciding_rule, entry };
        }
        let applicable = self.applicable_policies(principal);
        let connect_decision = decide_connect(&applicable, principal, allows_by_default);
        if principal.is_superuser && connect_decision.is_allowed {
            return RuleDecision {
                is_allowed: true,
                deciding_rule: Some("the user's entry, as it is a superuser".into()),
                entry: None,
            };
        }
        if !connect_decision.is_allowed || matches!(request, AccessRequest::Connect) {
            return connect_decision;
        }
        let first = applicable.iter().find(|candidate| request.matches(&candidate.policy.resolve_for(principal)));
        let policies = applicable.iter().map(|candidate| candidate.policy.resolve_for(principal));
        let policies = policies.filter(ResolvedPolicy::has_topic_actions).collect();
        let permissions = ClientPermissions { policies, allows_by_default, receives_all: false };
        RuleDecision::from_first_match(first, permissions.default_decision(request))
    }
}

impl RuleDecision {
    /// Builds the decision from the first matching policy, or from `default_decision` if there is none.
    fn from_first_match(first: Option<&ApplicablePolicy<'_>>, default_decision: bool) -> Self {
        let is_allowed = first.map_or(default_decision, |candidate| candidate.policy.effect == PolicyEffect::Allow);
        let entry = first.and_then(|candidate| candidate.origin.registry_entry());
        RuleDecision { is_allowed, deciding_rule: first.map(|candidate| candidate.origin.to_string()), entry }
    }
}

/// Decides whether the client may connect. Superusers and registered clients may unless a policy denies it.
fn decide_connect(
    applicable: &[ApplicablePolicy<'_>],
    principal: Principal<'_>,
    allows_by_default: bool,
) -> RuleDecision {
    let first = applicable.iter().find(|candidate| candidate.policy.actions.contains(&PolicyAction::Connect));
    RuleDecision::from_first_match(first, principal.is_superuser || allows_by_default || principal.client.is_some())
}

/// Removes the `$share/GROUP/` prefix of a shared subscription.
pub(super) fn strip_share_prefix(filter: &str) -> &str {
    TopicFilter::parse(filter).map_or(filter, |parsed| parsed.filter)
}

/// Returns whether a subscription is for dead letters. They carry messages past the policies on their original topics,
/// so a client that is denied anything needs an explicit permission.
fn is_dead_letter_filter(filter: &str) -> bool {
    strip_share_prefix(filter).starts_with(DEAD_LETTER_PREFIX)
}

/// The permissions of one connected client: its resolved policies and the default decision.
#[derive(Clone, Debug)]
pub struct ClientPermissions {
    policies: Vec<ResolvedPolicy>,
    allows_by_default: bool,
    /// True if no policy denies receiving, so that deliveries need no check.
    receives_all: bool,
}

impl ClientPermissions {
    /// Returns whether nothing is denied, so that publishes and subscriptions need no check.
    pub fn is_unrestricted(&self) -> bool {
        self.allows_by_default && self.policies.iter().all(|policy| policy.effect == PolicyEffect::Allow)
    }

    /// Returns whether the first matching policy allows the request, or `None` if no policy matches.
    pub fn policy_decision(&self, request: AccessRequest<'_>) -> Option<bool> {
        self.policies.iter().find(|policy| request.matches(policy)).map(|policy| policy.effect == PolicyEffect::Allow)
    }

    /// Returns whether the request is allowed if no policy matches it.
    pub fn default_decision(&self, request: AccessRequest<'_>) -> bool {
        match request {
            AccessRequest::Receive { .. } => true,
            AccessRequest::Subscribe { filter, .. } if is_dead_letter_filter(filter) => self.is_unrestricted(),
            AccessRequest::Connect | AccessRequest::Publish { .. } | AccessRequest::Subscribe { .. } => {
                self.allows_by_default
            }
        }
    }

    pub fn may_receive_all(&self) -> bool {
        self.receives_all
    }

    /// Allows whatever matches no policy, for clients whose external authorizer decides those requests.
    pub(super) fn with_default_allow(self) -> Self {
        ClientPermissions { allows_by_default: true, ..self }
    }

    pub fn may_publish(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        let first = self.policies.iter().find(|policy| policy.matches_publish(topic, qos, retain));
        first.map_or(self.allows_by_default, |policy| policy.effect == PolicyEffect::Allow)
    }

    /// Returns whether the client may subscribe to `filter`, which may have a `$share/GROUP/` prefix.
    pub fn may_subscribe(&self, filter: &str, qos: QoS) -> bool {
        let request = AccessRequest::Subscribe { filter, qos };
        self.policy_decision(request).unwrap_or_else(|| self.default_decision(request))
    }
}

#[cfg(test)]
mod tests;
