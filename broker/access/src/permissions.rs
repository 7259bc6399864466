//! The permissions of one client, which decide its publishes, subscriptions and deliveries.

use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::tenant::{TENANT_PREFIX, Tenant};
use rollcall_proto::topic::{TopicFilter, is_derived};

use crate::policy::resolved::ResolvedPolicy;
use crate::{AccessRequest, PolicyEffect};

/// The permissions of one connected client: its resolved policies and the default decision.
#[derive(Clone, Debug)]
pub struct ClientPermissions {
    policies: Vec<ResolvedPolicy>,
    allows_by_default: bool,
    /// True if no policy denies receiving, so that only dead letters and receipts need a check.
    receives_all: bool,
    scope: TopicScope,
}

/// Which part of the cluster's topics a client's policies are about. Requests always have full names.
#[derive(Clone, Debug)]
pub(super) enum TopicScope {
    /// All of them, because the cluster has no tenants or the client is a superuser.
    All,
    /// The client has no tenant. Below `$tenant/`, it may do only what a policy that names that prefix allows.
    Platform,
    /// The policies have the tenant's own names.
    Tenant(Tenant),
}

impl ClientPermissions {
    pub(super) fn new(policies: Vec<ResolvedPolicy>, allows_by_default: bool, scope: TopicScope) -> Self {
        let receives_all = !policies.iter().any(|policy| policy.receive && policy.effect == PolicyEffect::Deny);
        ClientPermissions { policies, allows_by_default, receives_all, scope }
    }

    /// Returns whether nothing is denied, so that publishes and subscriptions need no check.
    pub fn is_unrestricted(&self) -> bool {
        self.denies_nothing_in_scope() && !matches!(self.scope, TopicScope::Platform)
    }

    fn denies_nothing_in_scope(&self) -> bool {
        self.allows_by_default && self.policies.iter().all(|policy| policy.effect == PolicyEffect::Allow)
    }

    /// Returns whether this is a request of the platform to publish or subscribe in a tenant.
    fn enters_tenant(&self, request: AccessRequest<'_>) -> bool {
        matches!(self.scope, TopicScope::Platform)
            && !matches!(request, AccessRequest::Receive { .. })
            && request.is_below_tenants()
    }

    /// Returns whether a client of the platform may learn about the clients of this tenant, as it may read some of its topics.
    pub fn may_see_tenant(&self, name: &str) -> bool {
        let TopicScope::Platform = self.scope else { return true };
        self.policies.iter().any(|policy| policy.names_tenants) && {
            let all_topics = format!("{TENANT_PREFIX}{name}/#");
            let mut decisions = self.policies.iter().filter_map(|policy| policy.decides_about_reading(&all_topics));
            decisions.next() == Some(PolicyEffect::Allow)
        }
    }

    fn own_topic<'a>(&self, topic: &'a str) -> &'a str {
        let TopicScope::Tenant(tenant) = &self.scope else { return topic };
        tenant.own_name(topic).unwrap_or(topic)
    }

    fn own_filter<'a>(&self, filter: &'a str) -> TopicFilter<'a> {
        let full = split_share_prefix(filter);
        let TopicScope::Tenant(tenant) = &self.scope else { return full };
        tenant.own_filter(full).unwrap_or(full)
    }

    /// Returns whether a subscription is for dead letters or receipts. It takes them out of their queue, even those that the client
    /// may not read, so a client that is denied anything needs an explicit permission.
    fn is_derived_filter(&self, filter: &str) -> bool {
        is_derived(self.own_filter(filter).filter)
    }

    /// Returns the first policy that matches the request. For a shared subscription, the first policy about its group
    /// takes precedence if it denies.
    pub(super) fn deciding_policy(&self, request: AccessRequest<'_>) -> Option<&ResolvedPolicy> {
        let enters_tenant = self.enters_tenant(request);
        let counts = move |policy: &&ResolvedPolicy| {
            !enters_tenant || policy.names_tenants || policy.effect == PolicyEffect::Deny
        };
        let mut policies = self.policies.iter().filter(counts);
        match request {
            AccessRequest::Connect => None,
            AccessRequest::Publish { topic, qos, retain } => {
                policies.find(|policy| policy.matches_publish(self.own_topic(topic), qos, retain))
            }
            AccessRequest::Receive { topic, qos, retain } => {
                policies.find(|policy| policy.matches_receive(self.own_topic(topic), qos, retain))
            }
            AccessRequest::Subscribe { filter, qos } => {
                let subscription = self.own_filter(filter);
                let about_group = subscription
                    .group
                    .and_then(|_| policies.clone().find(|policy| policy.matches_membership(subscription, qos)));
                about_group
                    .filter(|policy| policy.effect == PolicyEffect::Deny)
                    .or_else(|| policies.find(|policy| policy.matches_subscribe(subscription, qos)))
            }
        }
    }

    /// Returns whether the deciding policy allows the request, or `None` if no policy matches. Neither the default nor an
    /// authorizer can let the platform into a tenant.
    pub fn policy_decision(&self, request: AccessRequest<'_>) -> Option<bool> {
        let decision = self.deciding_policy(request).map(|policy| policy.effect == PolicyEffect::Allow);
        decision.or_else(|| self.enters_tenant(request).then_some(false))
    }

    /// Returns whether publishing the message is denied, whatever the values of the unresolved variables are.
    pub(super) fn denies_for_any_attributes(&self, message: &Message) -> bool {
        let topic = self.own_topic(&message.topic);
        let deciding = self.policies.iter().find(|policy| {
            let matches = policy.matches_publish(topic, message.qos, message.retain);
            match policy.effect {
                PolicyEffect::Allow => matches || (policy.publish && policy.could_match_unresolved(topic)),
                PolicyEffect::Deny => matches && policy.matches_without_widening(topic),
            }
        });
        deciding.map_or(!self.allows_by_default, |policy| policy.effect == PolicyEffect::Deny)
    }

    /// Describes the policy that denies the request, such as `the policy no-secrets`.
    pub fn denying_policy(&self, request: AccessRequest<'_>) -> Option<String> {
        let policy = self.deciding_policy(request).filter(|policy| policy.effect == PolicyEffect::Deny)?;
        Some(policy.origin.to_string())
    }

    /// Returns whether the request is allowed if no policy matches it.
    pub fn default_decision(&self, request: AccessRequest<'_>) -> bool {
        match request {
            AccessRequest::Receive { .. } => true,
            _ if self.enters_tenant(request) => false,
            AccessRequest::Subscribe { filter, .. } if self.is_derived_filter(filter) => self.denies_nothing_in_scope(),
            AccessRequest::Connect | AccessRequest::Publish { .. } | AccessRequest::Subscribe { .. } => {
                self.allows_by_default
            }
        }
    }

    /// Describes what makes the [default decision](Self::default_decision).
    pub fn describe_default(&self, request: AccessRequest<'_>) -> &'static str {
        match request {
            AccessRequest::Receive { .. } => "the subscription alone, as no policy fits",
            _ if self.enters_tenant(request) => {
                "the rule that only a superuser or a policy that names $tenant/ can enter a tenant"
            }
            _ if self.default_decision(request) == self.allows_by_default => "access.default, as no policy fits",
            _ => "the rule that a client under a deny policy needs an allow policy for dead letters and receipts",
        }
    }

    /// Returns a resource with a variable that has no usable value for this client.
    pub(super) fn unresolved_resource(&self) -> Option<&str> {
        self.policies.iter().find_map(|policy| policy.unresolved_resources.last().map(String::as_str))
    }

    pub fn may_receive_all(&self) -> bool {
        self.receives_all
    }

    /// Allows whatever matches no policy, for clients whose external authorizer decides those requests.
    pub(super) fn with_default_allow(self) -> Self {
        ClientPermissions { allows_by_default: true, ..self }
    }

    pub(super) fn allows(&self, request: AccessRequest<'_>) -> bool {
        self.policy_decision(request).unwrap_or_else(|| self.default_decision(request))
    }

    pub fn may_publish(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        self.allows(AccessRequest::Publish { topic, qos, retain })
    }

    /// Returns whether the client may subscribe to `filter`, which may have a `$share/GROUP/` prefix.
    pub fn may_subscribe(&self, filter: &str, qos: QoS) -> bool {
        self.allows(AccessRequest::Subscribe { filter, qos })
    }
}

/// Separates the `$share/GROUP/` prefix of a shared subscription from its filter.
pub(super) fn split_share_prefix(filter: &str) -> TopicFilter<'_> {
    TopicFilter::parse(filter).unwrap_or(TopicFilter { group: None, filter })
}
