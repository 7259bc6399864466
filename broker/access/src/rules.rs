//! All policies and block rules, compiled, and what one client may do by them.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{QoS, Will};
use rollcall_proto::topic::TopicFilter;

use super::files::PolicyFile;
use super::policy::PolicyAction;
use super::policy::resolved::ResolvedPolicy;
use super::space::ResolvedBinding;
use super::principal::RuleSubject;
use super::{BLOCK_RULES_SECTION, BlockRule, PolicyEffect, PERMISSION_BINDINGS_SECTION, POLICIES_SECTION, Policy, Refusal, Principal};

/// Policies about one user or client are found by its name: where there are many policies, most are of this kind.
#[derive(Default)]
pub struct CompiledRules {
    /// With their names, in the order in which they are tried.
    policies: Vec<(String, Policy)>,
    /// Places in `policies`.
    by_username: HashMap<String, Vec<usize>>,
    by_client_id: HashMap<String, Vec<usize>>,
    general: Vec<usize>,
    blocks: Vec<(String, BlockRule)>,
    /// What clients in the registry may do in topic spaces.
    grants: Vec<ResolvedBinding>,
    /// Whether it was logged that a variable has no value.
    has_logged_unresolved: AtomicBool,
}

/// A policy about a client, and where it comes from.
struct ApplicablePolicy<'a> {
    origin: PolicyOrigin<'a>,
    policy: &'a Policy,
}

#[derive(Clone, Copy)]
enum PolicyOrigin<'a> {
    Policy(&'a str),
    /// A policy of an ACL file.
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

/// What a client wants to do.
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
    /// `filter` may be that of a shared subscription.
    Subscribe {
        filter: &'a str,
        qos: QoS,
    },
}

impl<'a> AccessRequest<'a> {
    pub fn to_publish(message: &'a Message) -> Self {
        AccessRequest::Publish { topic: &message.topic, qos: message.qos, retain: message.retain }
    }

    pub fn to_receive(message: &'a Message) -> Self {
        AccessRequest::Receive { topic: &message.topic, qos: message.qos, retain: message.retain }
    }

    /// A subscription to exactly the topic of this message.
    pub fn to_subscribe_for(delivery: &'a Delivery) -> Self {
        AccessRequest::Subscribe { filter: &delivery.message.topic, qos: delivery.qos }
    }

    pub fn to_leave(will: &'a Will) -> Self {
        AccessRequest::Publish { topic: &will.topic, qos: will.qos, retain: will.retain }
    }

    /// The topic or the filter.
    pub fn topic(self) -> Option<&'a str> {
        match self {
            AccessRequest::Connect => None,
            AccessRequest::Publish { topic, .. } | AccessRequest::Receive { topic, .. } | AccessRequest::Subscribe { filter: topic, .. } => {
                Some(topic)
            }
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

/// Whether a client may do what it wants to.
#[derive(Debug, PartialEq, Eq)]
pub struct RuleDecision {
    pub is_allowed: bool,
    /// The rule that decides; `None` if none fits.
    pub deciding_rule: Option<String>,
    /// The section and the name of that rule, if it is in the registry.
    pub entry: Option<(&'static str, String)>,
}

impl CompiledRules {
    /// Policies and block rules with their names.
    pub fn new(mut policies: Vec<(String, Policy)>, blocks: Vec<(String, BlockRule)>, grants: Vec<ResolvedBinding>) -> Self {
        policies.sort_by(|(a, one), (b, other)| (one.priority, a).cmp(&(other.priority, b)));
        let mut rules = CompiledRules { blocks, grants, ..CompiledRules::default() };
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

    /// Without a word in the log about variables that have no value.
    pub fn without_warnings(self) -> Self {
        CompiledRules { has_logged_unresolved: true.into(), ..self }
    }

    /// The policies about a client, in their order.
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
        let granted = principal.client.map(|client| self.grants.iter().filter(|grant| grant.applies_to(client)));
        let granted = granted.into_iter().flatten();
        let granted = granted.map(|grant| ApplicablePolicy { origin: PolicyOrigin::Binding(&grant.name), policy: &grant.policy });
        let token_policies = principal.policies.iter().filter(|policy| policy.applies_to(principal));
        let token_policies = token_policies.map(|policy| ApplicablePolicy { origin: PolicyOrigin::Token, policy });
        registered.chain(granted).chain(token_policies).collect()
    }

    fn matching_block_rule(&self, principal: Principal<'_>, now_ms: u64) -> Option<&(String, BlockRule)> {
        self.blocks.iter().find(|(_, block)| block.matches(principal, now_ms))
    }

    /// Whether the client may connect, and what it may do then. `allows` decides where no policy fits. `now` is in
    /// milliseconds since 1970.
    ///
    /// # Errors
    /// [`Refusal::Blocked`], [`Refusal::NotAuthorized`]
    pub fn admit(&self, principal: Principal<'_>, allows_by_default: bool, now_ms: u64) -> Result<ClientPermissions, Refusal> {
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
        let policies: Vec<ResolvedPolicy> =
            applicable.iter().map(|candidate| candidate.policy.resolve_for(principal)).filter(ResolvedPolicy::has_topic_actions).collect();
        if let Some(resource) = policies.iter().find_map(|policy| policy.unresolved_resource.as_ref())
            && !self.has_logged_unresolved.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                client_id = principal.client_id,
                username = principal.username,
                resource,
                "a policy has a variable without a usable value for this client, and maybe for others: the value is missing, or contains /, + or #. Such a policy allows nothing, or denies all values"
            );
        }
        let receives_all = !policies.iter().any(|policy| policy.receive && policy.effect == PolicyEffect::Deny);
        Ok(ClientPermissions { policies, allows_by_default, receives_all })
    }

    /// Whether a block rule names the client, or a policy explicitly denies it this request.
    pub fn denies(&self, principal: Principal<'_>, now_ms: u64, request: AccessRequest<'_>) -> bool {
        let first = self.applicable_policies(principal).into_iter().find(|candidate| request.matches(&candidate.policy.resolve_for(principal)));
        self.matching_block_rule(principal, now_ms).is_some() || first.is_some_and(|candidate| candidate.policy.effect == PolicyEffect::Deny)
    }

    /// What [`Self::admit`] and the [`ClientPermissions`] that it gives say to one wish, and which rule it is.
    pub fn decide(&self, principal: Principal<'_>, allows_by_default: bool, now_ms: u64, request: AccessRequest<'_>) -> RuleDecision {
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
        RuleDecision::from_first_match(first, allows_by_default || matches!(request, AccessRequest::Receive { .. }))
    }
}

impl RuleDecision {
    /// The first policy that fits decides, or `otherwise`.
    fn from_first_match(first: Option<&ApplicablePolicy<'_>>, default_decision: bool) -> Self {
        let is_allowed = first.map_or(default_decision, |candidate| candidate.policy.effect == PolicyEffect::Allow);
        let entry = first.and_then(|candidate| candidate.origin.registry_entry());
        RuleDecision { is_allowed, deciding_rule: first.map(|candidate| candidate.origin.to_string()), entry }
    }
}

/// Superusers and clients in the registry may connect unless a policy denies it.
fn decide_connect(applicable: &[ApplicablePolicy<'_>], principal: Principal<'_>, allows_by_default: bool) -> RuleDecision {
    let first = applicable.iter().find(|candidate| candidate.policy.actions.contains(&PolicyAction::Connect));
    RuleDecision::from_first_match(first, principal.is_superuser || allows_by_default || principal.client.is_some())
}

pub(super) fn strip_share_prefix(filter: &str) -> &str {
    TopicFilter::parse(filter).map_or(filter, |parsed| parsed.filter)
}

/// What one client may do.
#[derive(Clone, Debug)]
pub struct ClientPermissions {
    policies: Vec<ResolvedPolicy>,
    allows_by_default: bool,
    /// No policy denies receiving, so that deliveries need no check.
    receives_all: bool,
}

impl ClientPermissions {
    /// Nothing is denied, so that publishes and subscriptions need no check.
    pub fn is_unrestricted(&self) -> bool {
        self.allows_by_default && self.policies.iter().all(|policy| policy.effect == PolicyEffect::Allow)
    }

    /// What the first policy that fits says; `None` if there is none.
    pub fn policy_decision(&self, request: AccessRequest<'_>) -> Option<bool> {
        self.policies.iter().find(|policy| request.matches(policy)).map(|policy| policy.effect == PolicyEffect::Allow)
    }

    /// The decision where no policy fits.
    pub fn default_decision(&self, request: AccessRequest<'_>) -> bool {
        self.allows_by_default || matches!(request, AccessRequest::Receive { .. })
    }

    pub fn may_receive_all(&self) -> bool {
        self.receives_all
    }

    /// The same rights where somebody else decides what no policy is about.
    pub(super) fn with_default_allow(self) -> Self {
        ClientPermissions { allows_by_default: true, ..self }
    }

    pub fn may_publish(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        let first = self.policies.iter().find(|policy| policy.matches_publish(topic, qos, retain));
        first.map_or(self.allows_by_default, |policy| policy.effect == PolicyEffect::Allow)
    }

    /// `filter` may be that of a shared subscription.
    pub fn may_subscribe(&self, filter: &str, qos: QoS) -> bool {
        let filter = strip_share_prefix(filter);
        let first = self.policies.iter().find(|policy| policy.matches_subscribe(filter, qos));
        first.map_or(self.allows_by_default, |policy| policy.effect == PolicyEffect::Allow)
    }
}

#[cfg(test)]
mod tests;
