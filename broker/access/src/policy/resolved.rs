//! Resolves a policy for one client, and matches that client's requests against it.

use rollcall_proto::packet::QoS;
use rollcall_proto::tenant::is_below_tenants;
use rollcall_proto::topic::{self, SHARE_PREFIX, TopicFilter};

use super::lists::list_combinations;
use super::origin::PolicyOrigin;
use super::{
    CLIENT_ID_VARIABLE, ESCAPED_DOLLAR, Policy, PolicyAction, PolicyEffect, ResourceMatch, USERNAME_VARIABLE,
    expand_variables,
};
use crate::Principal;
use crate::principal::client_id_for_rule;
use crate::principal::{RuleSubject, matches_name_pattern};

/// A policy with its variables replaced for one client.
#[derive(Clone, Debug)]
pub struct ResolvedPolicy {
    pub origin: PolicyOrigin,
    pub effect: PolicyEffect,
    pub publish: bool,
    subscribe: bool,
    pub receive: bool,
    matching: Option<ResourceMatch>,
    matches_all_topics: bool,
    /// Whether a resource is written with `$tenant/`. The value of a variable does not count.
    pub names_tenants: bool,
    resources: Vec<String>,
    /// How many of the last `resources` have wildcards in place of unresolved variables.
    widened_count: usize,
    /// The resources with a variable that has no usable value for this client.
    pub unresolved_resources: Vec<String>,
    qos: Vec<u8>,
    retain: Option<bool>,
}

/// A resource of the form `$share/GROUP/FILTER`.
#[derive(Clone, Copy)]
struct GroupResource<'a> {
    /// A name or a wildcard.
    group: &'a str,
    filter: &'a str,
}

impl<'a> GroupResource<'a> {
    fn parse(resource: &'a str) -> Option<Self> {
        let (group, filter) = match resource.strip_prefix(SHARE_PREFIX)? {
            "#" => ("+", "#"),
            shared => shared.split_once('/')?,
        };
        Some(GroupResource { group, filter })
    }

    /// Returns whether it stands for the group whatever its topics are.
    fn is_whole_group(self) -> bool {
        self.filter == "#"
    }
}

impl ResolvedPolicy {
    pub fn has_topic_actions(&self) -> bool {
        self.publish || self.subscribe || self.receive
    }

    /// Returns its effect if it allows a subscription to any of a tenant's topics, or denies reading all of them.
    pub fn decides_about_reading(&self, all_topics: &str) -> Option<PolicyEffect> {
        let is_deciding = match self.effect {
            PolicyEffect::Allow => {
                let mut filters = self
                    .resources
                    .iter()
                    .map(|resource| GroupResource::parse(resource).map_or(&**resource, |shared| shared.filter));
                self.subscribe && self.names_tenants && filters.any(|filter| topic::overlap(filter, all_topics))
            }
            PolicyEffect::Deny => {
                let covers_all =
                    self.matches_all_topics || self.resources.iter().any(|filter| topic::covers(filter, all_topics));
                (self.subscribe || self.receive) && covers_all && self.qos.is_empty() && self.retain.is_none()
            }
        };
        is_deciding.then_some(self.effect)
    }

    pub fn matches_publish(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        self.publish && self.matches_message(topic, qos, retain)
    }

    /// Returns whether a resource would match the topic if its unresolved variables had suitable values.
    pub fn could_match_unresolved(&self, topic: &str) -> bool {
        let mut resources = self.unresolved_resources.iter().map(|resource| resource.replace(ESCAPED_DOLLAR, "$"));
        resources.any(|resource| topic::matches(&with_wildcards_for_variables(&resource), topic))
    }

    /// Returns whether a topic that a deny policy matches is matched by more than the wildcards that replace its unresolved
    /// variables. Those may deny more than the variables' values did.
    pub fn matches_without_widening(&self, topic: &str) -> bool {
        let resolved = &self.resources[..self.resources.len() - self.widened_count];
        self.matches_all_topics || resolved.iter().any(|resource| topic::matches(resource, topic))
    }

    pub fn matches_receive(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        self.receive && self.matches_message(topic, qos, retain)
    }

    fn matches_message(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        let matches = |resource: &String| match self.matching {
            Some(ResourceMatch::Exact) => resource == topic,
            Some(ResourceMatch::Within) | None => topic::matches(resource, topic),
        };
        self.matches_qos(qos)
            && self.retain.is_none_or(|wanted| wanted == retain)
            && (self.matches_all_topics || self.resources.iter().any(matches))
    }

    /// Returns whether the policy decides about the topics of a subscription. A resource for a group does so only if it
    /// is allowed and names topics, so that admitting a client to a whole group lets it read nothing more.
    pub fn matches_subscribe(&self, subscription: TopicFilter<'_>, qos: QoS) -> bool {
        let matches = |resource: &String| match GroupResource::parse(resource) {
            Some(shared) => {
                self.effect == PolicyEffect::Allow
                    && !shared.is_whole_group()
                    && self.matches_group(shared, subscription)
            }
            None => self.matches_filter(resource, subscription.filter),
        };
        self.subscribe && self.matches_qos(qos) && (self.matches_all_topics || self.resources.iter().any(matches))
    }

    /// Returns whether the policy decides about joining the group of a shared subscription. It does if it names the
    /// group, or allows everything.
    pub fn matches_membership(&self, subscription: TopicFilter<'_>, qos: QoS) -> bool {
        let mut groups = self.resources.iter().filter_map(|resource| GroupResource::parse(resource));
        let allows_everything = self.matches_all_topics && self.effect == PolicyEffect::Allow;
        self.subscribe
            && self.matches_qos(qos)
            && (allows_everything || groups.any(|shared| self.matches_group(shared, subscription)))
    }

    fn matches_group(&self, resource: GroupResource<'_>, subscription: TopicFilter<'_>) -> bool {
        let Some(group) = subscription.group else { return false };
        if self.matching == Some(ResourceMatch::Exact) {
            return resource.group == group && resource.filter == subscription.filter;
        }
        [group, "+"].contains(&resource.group)
            && (resource.is_whole_group() || self.matches_filter(resource.filter, subscription.filter))
    }

    /// By default, an allow policy must cover all topics that the filter matches, while a deny policy only needs to
    /// overlap with it.
    fn matches_filter(&self, resource: &str, filter: &str) -> bool {
        match (self.matching, self.effect) {
            (Some(ResourceMatch::Exact), _) => resource == filter,
            (Some(ResourceMatch::Within), _) | (None, PolicyEffect::Allow) => topic::covers(resource, filter),
            (None, PolicyEffect::Deny) => topic::overlap(resource, filter),
        }
    }

    fn matches_qos(&self, qos: QoS) -> bool {
        self.qos.is_empty() || self.qos.contains(&(qos as u8))
    }
}

impl Policy {
    /// Returns the single user or client that the policy names, if it uses no wildcards.
    pub fn exact_subject(&self) -> Option<RuleSubject<'_>> {
        RuleSubject::from_patterns(&self.username, &self.client_id, self.literal, self.tenant.is_some())
    }

    /// Returns the principal's username if this policy may match on it. An unproven username only counts for deny
    /// policies.
    fn matchable_username<'a>(&self, principal: Principal<'a>) -> Option<&'a str> {
        principal.username.filter(|_| principal.is_proven || self.effect == PolicyEffect::Deny)
    }

    /// Returns whether the client meets the policy's conditions on tenant, username, client id, address and listener.
    pub fn applies_to(&self, principal: Principal<'_>) -> bool {
        let Some(client_id) = client_id_for_rule(self.tenant.as_deref(), principal.client_id) else { return false };
        let matches = |pattern: &Option<String>, text: Option<&str>| {
            pattern
                .as_ref()
                .is_none_or(|pattern| text.is_some_and(|text| matches_name_pattern(pattern, self.literal, text)))
        };
        matches(&self.username, self.matchable_username(principal))
            && matches(&self.client_id, Some(client_id))
            && self.anonymous.is_none_or(|anonymous| anonymous != (principal.is_proven && principal.username.is_some()))
            && self.ip.as_ref().is_none_or(|ip| ip.contains(principal.address))
            && self.applies_on_listener(principal.listener)
    }

    /// Returns whether the policy is in force for the clients of this listener.
    pub fn applies_on_listener(&self, listener: &str) -> bool {
        (self.listeners.is_empty() || self.listeners.iter().any(|name| name == listener))
            && self.file.as_ref().is_none_or(|file| file.applies_to(listener))
    }

    /// Returns the client's value for a variable. That of a list is its element in `combination`.
    fn variable_value<'a>(
        &self,
        name: &str,
        principal: Principal<'a>,
        combination: &[(&str, &'a str)],
    ) -> Option<&'a str> {
        if let Some(&(_, element)) = combination.iter().find(|(variable, _)| *variable == name) {
            return Some(element);
        }
        match name {
            USERNAME_VARIABLE => self.matchable_username(principal),
            CLIENT_ID_VARIABLE => Some(principal.client_id),
            other => principal.attributes.into_iter().find_map(|attributes| attributes.get(other)).map(String::as_str),
        }
    }

    /// Substitutes the client's values for the variables in the policy's resources.
    pub fn resolve_for(&self, principal: Principal<'_>, origin: PolicyOrigin) -> ResolvedPolicy {
        let matches_all_topics = self.resources.is_empty();
        let mut matching = self.matching;
        let mut resources = Vec::with_capacity(self.resources.len());
        let mut unresolved_resources = Vec::new();
        for resource in &self.resources {
            let combinations = list_combinations(resource, principal.attributes);
            if combinations.is_none() && self.effect == PolicyEffect::Deny {
                // The wildcard that replaces the elements would deny none of them in an exact comparison.
                matching = matching.filter(|mode| *mode != ResourceMatch::Exact);
            }
            // Lists that are too long count as missing.
            for combination in combinations.unwrap_or_else(|| vec![Vec::new()]) {
                let value = |name: &str| self.variable_value(name, principal, &combination);
                // A value that is empty or contains topic separators or wildcards counts as missing.
                let usable_value =
                    |name: &str| value(name).filter(|text| !text.is_empty() && !text.contains(['/', '+', '#']));
                match expand_variables(resource, usable_value)
                    .filter(|expanded| expanded.starts_with('$') == starts_with_literal_dollar(resource))
                {
                    Some(expanded) => resources.push(expanded),
                    None => {
                        unresolved_resources.push(resource.clone());
                        unresolved_resources.dedup();
                        if self.effect == PolicyEffect::Deny {
                            // A value with `/` still denies its own topic.
                            let without_wildcards = |name: &str| value(name).filter(|text| !text.contains(['+', '#']));
                            resources.extend(expand_variables(resource, without_wildcards));
                        }
                    }
                }
            }
        }
        // An unresolved variable must not make a policy deny less, so it stands for all values.
        let widened_count = if self.effect == PolicyEffect::Deny { unresolved_resources.len() } else { 0 };
        resources.extend(
            unresolved_resources[..widened_count].iter().map(|resource| with_wildcards_for_variables(resource)),
        );
        ResolvedPolicy {
            origin,
            effect: self.effect,
            publish: self.actions.contains(&PolicyAction::Publish),
            subscribe: self.actions.contains(&PolicyAction::Subscribe),
            receive: self.actions.contains(&PolicyAction::Receive),
            matching,
            matches_all_topics,
            names_tenants: self.resources.iter().any(|resource| names_tenants(resource)),
            resources,
            widened_count,
            unresolved_resources,
            qos: self.qos.clone(),
            retain: self.retain,
        }
    }
}

fn names_tenants(resource: &str) -> bool {
    resource.contains("tenant/") && is_below_tenants(&resource.replace(ESCAPED_DOLLAR, "$"))
}

/// Returns whether the resource itself starts with `$`, like `$events/…`, regardless of the values of its variables.
fn starts_with_literal_dollar(resource: &str) -> bool {
    resource.starts_with('$') && !resource.starts_with("${") || resource.starts_with(ESCAPED_DOLLAR)
}

/// Replaces each level that has a variable by `+`.
fn with_wildcards_for_variables(resource: &str) -> String {
    resource.split('/').map(|level| if level.contains("${") { "+" } else { level }).collect::<Vec<_>>().join("/")
}
