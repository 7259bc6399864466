//! Evaluates policies, block rules and permission bindings for a client.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rollcall_proto::tenant::{self, Tenant};
use rollcall_proto::topic;

use super::policy::PolicyAction;
use super::policy::origin::PolicyOrigin;
use super::policy::resolved::ResolvedPolicy;
use super::principal::RuleSubject;
use super::space::ResolvedBinding;
use super::{
    AccessRequest, BLOCK_RULES_SECTION, BlockRule, ClientPermissions, LoginError, Policy, PolicyEffect, Principal,
    Refusal,
};
use crate::permissions::TopicScope;
use crate::principal::ANY_TENANT;

/// All policies, block rules and permission bindings, prepared for evaluation.
///
/// Policies for a single user or client are indexed by name, because in large installations most are of this kind.
#[derive(Default)]
pub struct CompiledRules {
    /// All policies with their names, in evaluation order.
    policies: Vec<(Arc<str>, Policy)>,
    /// Indexes into `policies` for the policies that name one user.
    by_username: HashMap<String, Vec<usize>>,
    by_client_id: HashMap<String, Vec<usize>>,
    /// Indexes of the other policies that are for one tenant.
    by_tenant: HashMap<String, Vec<usize>>,
    /// Indexes of the policies that name no single user, client or tenant.
    general: Vec<usize>,
    /// Indexes of the policies that [rely on the client id](Policy::relies_on_client_id).
    relying_on_client_id: Vec<usize>,
    block_rules: Vec<(String, BlockRule)>,
    /// The permission bindings, which give registered clients access to topic spaces.
    bindings: Vec<ResolvedBinding>,
    /// Whether the cluster has tenants.
    has_tenants: bool,
    /// Whether the warning about an unresolved variable has been logged.
    has_logged_unresolved: AtomicBool,
}

/// A policy that applies to a client, with its origin.
struct ApplicablePolicy<'a> {
    origin: PolicyOrigin,
    policy: &'a Policy,
}

/// Whether a request is allowed, and which rule decided.
#[derive(Debug, PartialEq, Eq)]
pub struct RuleDecision {
    pub is_allowed: bool,
    /// A description of the deciding rule, or of the default that applies.
    pub decided_by: String,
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
                None => match policy.tenant.as_ref().filter(|name| *name != ANY_TENANT) {
                    Some(name) => rules.by_tenant.entry(name.clone()).or_default().push(index),
                    None => rules.general.push(index),
                },
            }
            if policy.relies_on_client_id() {
                rules.relying_on_client_id.push(index);
            }
            rules.policies.push((name.into(), policy));
        }
        rules
    }

    /// Sets whether the cluster has tenants, so that a client id below `$tenant/` is that of a tenant's client.
    pub fn with_tenants(self, has_tenants: bool) -> Self {
        CompiledRules { has_tenants, ..self }
    }

    pub(super) fn has_tenants(&self) -> bool {
        self.has_tenants
    }

    /// Resolves the policies about topics for a client.
    fn resolve(
        &self,
        applicable: Vec<ApplicablePolicy<'_>>,
        principal: Principal<'_>,
        allows_by_default: bool,
    ) -> ClientPermissions {
        let tenant = self.has_tenants.then(|| Tenant::of(principal.client_id)).flatten();
        let own_id = tenant.as_ref().and_then(|tenant| tenant.own_name(principal.client_id));
        let principal = Principal { client_id: own_id.unwrap_or(principal.client_id), ..principal };
        let resolved =
            applicable.into_iter().map(|candidate| candidate.policy.resolve_for(principal, candidate.origin));
        let policies = resolved.filter(ResolvedPolicy::has_topic_actions).collect();
        let without_tenant = if self.has_tenants { TopicScope::Platform } else { TopicScope::All };
        ClientPermissions::new(policies, allows_by_default, tenant.map_or(without_tenant, TopicScope::Tenant))
    }

    /// Suppresses the warning about unresolved variables.
    pub fn without_warnings(self) -> Self {
        CompiledRules { has_logged_unresolved: true.into(), ..self }
    }

    /// Returns the policies and permission bindings that rely on the client id, each with a description such as
    /// `the policy own`.
    pub fn policies_relying_on_client_id(&self) -> Vec<(String, &Policy)> {
        let policies = self.relying_on_client_id.iter().map(|index| &self.policies[*index]);
        let policies = policies.map(|(name, policy)| (origin_of(name, policy), policy));
        let bindings = self.bindings.iter().filter(|binding| binding.policy.relies_on_client_id());
        let bindings = bindings.map(|binding| (PolicyOrigin::Binding(binding.name.clone()), &binding.policy));
        policies.chain(bindings).map(|(origin, policy)| (origin.to_string(), policy)).collect()
    }

    /// Returns the names of the listeners that have policies of their own.
    pub(super) fn named_listeners(&self) -> BTreeSet<&str> {
        let names = self.policies.iter().flat_map(|(_, policy)| {
            policy.listeners.iter().chain(policy.file.iter().flat_map(|file| &file.listeners_with_own_file))
        });
        names.map(String::as_str).collect()
    }

    /// Returns the policies that apply to a client, in evaluation order.
    fn applicable_policies<'a>(&'a self, principal: Principal<'a>) -> Vec<ApplicablePolicy<'a>> {
        let of_tenant = tenant::name_in(principal.client_id).and_then(|name| self.by_tenant.get(name));
        let named = principal.username.and_then(|name| self.by_username.get(name));
        let named = named.into_iter().chain(self.by_client_id.get(principal.client_id)).chain(of_tenant).flatten();
        let mut indexes: Vec<usize> = named.chain(&self.general).copied().collect();
        indexes.sort_unstable();
        let registered = indexes.into_iter().map(|index| &self.policies[index]);
        let registered = registered.filter(|(_, policy)| policy.applies_to(principal));
        let registered = registered.map(|(name, policy)| ApplicablePolicy { origin: origin_of(name, policy), policy });
        let granted = principal.client.map(|client| self.bindings.iter().filter(|grant| grant.applies_to(client)));
        let granted = granted.into_iter().flatten();
        let granted = granted
            .map(|grant| ApplicablePolicy { origin: PolicyOrigin::Binding(grant.name.clone()), policy: &grant.policy });
        let token_policies = principal.policies.iter().filter(|policy| policy.applies_to(principal));
        let token_policies = token_policies.map(|policy| ApplicablePolicy { origin: PolicyOrigin::Token, policy });
        registered.chain(granted).chain(token_policies).collect()
    }

    fn matching_block_rule(&self, principal: Principal<'_>, now_ms: u64) -> Option<&(String, BlockRule)> {
        self.block_rules.iter().find(|(_, block)| block.matches(principal, now_ms))
    }

    /// # Errors
    /// Returns [`LoginError::Blocked`] if a block rule matches.
    pub fn check_not_blocked(&self, principal: Principal<'_>, now_ms: u64) -> Result<(), LoginError> {
        self.matching_block_rule(principal, now_ms).map_or(Ok(()), |(name, block)| {
            Err(LoginError::Blocked { rule: name.as_str().into(), is_by_address: block.is_address_rule() })
        })
    }

    /// Checks that the client may connect, and returns its permissions. `allows_by_default` decides requests that match
    /// no policy.
    ///
    /// # Errors
    /// Returns [`LoginError::Blocked`] if a block rule matches, and
    /// [`Refusal::NotAuthorized`] if connecting is not allowed.
    pub fn admit(
        &self,
        principal: Principal<'_>,
        allows_by_default: bool,
        now_ms: u64,
    ) -> Result<ClientPermissions, LoginError> {
        self.check_not_blocked(principal, now_ms)?;
        let applicable = self.applicable_policies(principal);
        if !may_connect(connect_policy(&applicable), principal, allows_by_default) {
            return Err(Refusal::NotAuthorized.into());
        }
        if principal.is_superuser {
            return Ok(ClientPermissions::new(Vec::new(), true, TopicScope::All));
        }
        let permissions = self.resolve(applicable, principal, allows_by_default);
        if let Some(resource) = permissions.unresolved_resource()
            && !self.has_logged_unresolved.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                client_id = principal.client_id,
                username = principal.username,
                resource,
                "unresolved policy variable: its value is missing, is too long a list, or contains /, + or #, so it allows nothing or denies all values; logged once for all clients"
            );
        }
        Ok(permissions)
    }

    /// Returns a client's permissions on topics, whether or not it may connect.
    pub fn permissions(&self, principal: Principal<'_>, allows_by_default: bool) -> ClientPermissions {
        if principal.is_superuser {
            return ClientPermissions::new(Vec::new(), true, TopicScope::All);
        }
        self.resolve(self.applicable_policies(principal), principal, allows_by_default)
    }

    /// Returns whether a block rule matches the client, or a policy explicitly denies the request.
    pub fn denies(&self, principal: Principal<'_>, now_ms: u64, request: AccessRequest<'_>) -> bool {
        let permissions = self.resolve(self.applicable_policies(principal), principal, true);
        self.matching_block_rule(principal, now_ms).is_some() || permissions.policy_decision(request) == Some(false)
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
            let entry = Some((BLOCK_RULES_SECTION, name.clone()));
            return RuleDecision { is_allowed: false, decided_by: format!("the block rule {name}"), entry };
        }
        let applicable = self.applicable_policies(principal);
        let about_connecting = connect_policy(&applicable);
        let may_connect = may_connect(about_connecting, principal, allows_by_default);
        if matches!(request, AccessRequest::Publish { topic, .. } if topic::is_reserved(topic) || (self.has_tenants && tenant::is_reserved_topic(topic)))
        {
            return RuleDecision::new(false, None, "the rule that only the broker publishes events and $SYS");
        }
        if principal.is_superuser && may_connect {
            return RuleDecision::new(true, None, "the user's entry, as it is a superuser");
        }
        if !may_connect || matches!(request, AccessRequest::Connect) {
            let origin = about_connecting.map(|candidate| &candidate.origin);
            return RuleDecision::new(may_connect, origin, "access.default, as no policy fits");
        }
        let permissions = self.resolve(applicable, principal, allows_by_default);
        let originals = request.original_topics(self.has_tenants);
        let mut required = [request].into_iter().chain(request.for_original_topics(&originals));
        let deciding = required.find(|request| !permissions.allows(*request)).unwrap_or(request);
        let origin = permissions.deciding_policy(deciding).map(|policy| &policy.origin);
        RuleDecision::new(permissions.allows(deciding), origin, permissions.describe_default(deciding))
    }
}

impl RuleDecision {
    /// `otherwise` describes what has decided if it was no policy.
    fn new(is_allowed: bool, origin: Option<&PolicyOrigin>, otherwise: &str) -> Self {
        let decided_by = origin.map_or_else(|| otherwise.to_owned(), ToString::to_string);
        RuleDecision { is_allowed, decided_by, entry: origin.and_then(PolicyOrigin::registry_entry) }
    }
}

fn origin_of(name: &Arc<str>, policy: &Policy) -> PolicyOrigin {
    match policy.file.clone() {
        Some(file) => PolicyOrigin::File(name.clone(), file),
        None => PolicyOrigin::Policy(name.clone()),
    }
}

fn connect_policy<'a>(applicable: &'a [ApplicablePolicy<'a>]) -> Option<&'a ApplicablePolicy<'a>> {
    applicable.iter().find(|candidate| candidate.policy.actions.contains(&PolicyAction::Connect))
}

/// Decides whether the client may connect. Superusers and registered clients may unless a policy denies it.
fn may_connect(first: Option<&ApplicablePolicy<'_>>, principal: Principal<'_>, allows_by_default: bool) -> bool {
    let by_default = principal.is_superuser || allows_by_default || principal.client.is_some();
    first.map_or(by_default, |candidate| candidate.policy.effect == PolicyEffect::Allow)
}

#[cfg(test)]
mod tests;
