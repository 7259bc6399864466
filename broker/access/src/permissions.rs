//! The permissions of one client, which decide its publishes, subscriptions and deliveries.

use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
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
}

impl ClientPermissions {
    pub(super) fn new(policies: Vec<ResolvedPolicy>, allows_by_default: bool) -> Self {
        let receives_all = !policies.iter().any(|policy| policy.receive && policy.effect == PolicyEffect::Deny);
        ClientPermissions { policies, allows_by_default, receives_all }
    }

    /// Returns whether nothing is denied, so that publishes and subscriptions need no check.
    pub fn is_unrestricted(&self) -> bool {
        self.allows_by_default && self.policies.iter().all(|policy| policy.effect == PolicyEffect::Allow)
    }

    /// Returns the first policy that matches the request. For a shared subscription, the first policy about its group
    /// takes precedence if it denies.
    pub(super) fn deciding_policy(&self, request: AccessRequest<'_>) -> Option<&ResolvedPolicy> {
        let mut policies = self.policies.iter();
        match request {
            AccessRequest::Connect => None,
            AccessRequest::Publish { topic, qos, retain } => {
                policies.find(|policy| policy.matches_publish(topic, qos, retain))
            }
            AccessRequest::Receive { topic, qos, retain } => {
                policies.find(|policy| policy.matches_receive(topic, qos, retain))
            }
            AccessRequest::Subscribe { filter, qos } => {
                let subscription = split_share_prefix(filter);
                let about_group = subscription
                    .group
                    .and_then(|_| policies.clone().find(|policy| policy.matches_membership(subscription, qos)));
                about_group
                    .filter(|policy| policy.effect == PolicyEffect::Deny)
                    .or_else(|| policies.find(|policy| policy.matches_subscribe(subscription, qos)))
            }
        }
    }

    /// Returns whether the deciding policy allows the request, or `None` if no policy matches.
    pub fn policy_decision(&self, request: AccessRequest<'_>) -> Option<bool> {
        self.deciding_policy(request).map(|policy| policy.effect == PolicyEffect::Allow)
    }

    /// Returns whether publishing the message is denied, whatever the values of the unresolved variables are.
    pub(super) fn denies_for_any_attributes(&self, message: &Message) -> bool {
        let deciding = self.policies.iter().find(|policy| match policy.unresolved_resource {
            Some(_) => policy.publish && policy.effect == PolicyEffect::Allow,
            None => policy.matches_publish(&message.topic, message.qos, message.retain),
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
            AccessRequest::Subscribe { filter, .. } if is_derived_filter(filter) => self.is_unrestricted(),
            AccessRequest::Connect | AccessRequest::Publish { .. } | AccessRequest::Subscribe { .. } => {
                self.allows_by_default
            }
        }
    }

    /// Describes what makes the [default decision](Self::default_decision).
    pub fn describe_default(&self, request: AccessRequest<'_>) -> &'static str {
        match request {
            AccessRequest::Receive { .. } => "the subscription alone, as no policy fits",
            _ if self.default_decision(request) == self.allows_by_default => "access.default, as no policy fits",
            _ => "the rule that a client under a deny policy needs an allow policy for dead letters and receipts",
        }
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

/// Returns whether a subscription is for dead letters or receipts. It takes them out of their queue, even those that the client
/// may not read, so a client that is denied anything needs an explicit permission.
fn is_derived_filter(filter: &str) -> bool {
    is_derived(split_share_prefix(filter).filter)
}
