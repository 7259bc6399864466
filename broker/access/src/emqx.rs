//! Translates the topics of EMQX's authorization rules into policy resources, for the importer and for ACLs in login
//! responses.
//!
//! Where a policy cannot express a rule exactly, the translation allows less.

use crate::mosquitto::literal_resource;
use crate::policy::{PolicyEffect, ResourceMatch};
use rollcall_proto::topic::SHARE_PREFIX;
use rollcall_util::template::{Segment, segments};

/// EMQX's variable names, each with Rollcall's equivalent.
const VARIABLE_TRANSLATIONS: [(&str, &str); 4] =
    [("username", "Username"), ("clientid", "ClientId"), ("cert_common_name", "Certificate.Subject.CN"), ("$", "$")];

/// Which topics the filter `#` matches in a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WildcardScope {
    /// As in EMQX up to 5.8.1.
    AllTopics,
    /// As in later versions, and in a subscription.
    WithoutDollarTopics,
}

/// Collects the topics of one EMQX rule and converts them into policy resources.
#[derive(Debug)]
pub struct RuleTopics {
    effect: PolicyEffect,
    wildcard_scope: WildcardScope,
    /// Whether `${client_attrs.NAME}` can be translated. Only a login response supplies such attributes.
    has_attributes: bool,
    matches_all_topics: bool,
    is_lossless: bool,
    exact: Vec<String>,
    within: Vec<String>,
}

impl RuleTopics {
    pub fn new(effect: PolicyEffect, wildcard_scope: WildcardScope) -> Self {
        RuleTopics {
            effect,
            wildcard_scope,
            has_attributes: false,
            matches_all_topics: false,
            is_lossless: true,
            exact: Vec::new(),
            within: Vec::new(),
        }
    }

    /// Enables the translation of `${client_attrs.NAME}`.
    pub(crate) fn with_attributes(self) -> Self {
        RuleTopics { has_attributes: true, ..self }
    }

    /// Adds a topic in EMQX's syntax: a filter with variables, or `eq` followed by a literal filter.
    pub fn add(&mut self, topic: &str) {
        // EMQX removes the group's name before it checks a subscription, so such a rule matches none there.
        if topic.trim_start_matches("eq ").starts_with(SHARE_PREFIX) {
            return;
        }
        if let Some(filter) = topic.strip_prefix("eq ") {
            return self.exact.push(literal_resource(filter));
        }
        self.matches_all_topics |= topic == "#" && self.wildcard_scope == WildcardScope::AllTopics;
        let Some(resource) = self.translate_topic(topic) else { return };
        // In EMQX, `+` also matches the `#` of a subscription.
        let parent_of_plus = resource.strip_suffix('+').filter(|_| self.effect == PolicyEffect::Deny);
        self.exact.extend(parent_of_plus.map(|above| format!("{above}#")));
        self.within.push(resource);
    }

    /// Returns whether the resulting policies mean exactly the same as the rule.
    pub fn is_lossless(&self) -> bool {
        self.is_lossless || self.matches_all_topics
    }

    /// Returns the `match` and `resources` fields of each resulting policy. A policy for all topics has neither.
    pub fn into_policies(self) -> Vec<(Option<ResourceMatch>, Vec<String>)> {
        if self.matches_all_topics {
            return vec![(None, Vec::new())];
        }
        let groups = [(Some(ResourceMatch::Exact), self.exact), (Some(ResourceMatch::Within), self.within)];
        groups.into_iter().filter(|(_, resources)| !resources.is_empty()).collect()
    }

    /// Translates the variables in a topic. If one is unknown, a deny rule gets `#` from that level on, and an allow
    /// rule yields `None`.
    fn translate_topic(&mut self, topic: &str) -> Option<String> {
        let mut resource = String::new();
        for segment in segments(topic) {
            let translated = match segment {
                Ok(Segment::Literal(text)) => Some(text.to_owned()),
                Ok(Segment::Variable(name)) => self.translate_variable(name),
                Err(_) => None,
            };
            let Some(translated) = translated else {
                self.is_lossless = false;
                resource.truncate(resource.rfind('/').map_or(0, |slash| slash + 1));
                return (self.effect == PolicyEffect::Deny).then(|| resource + "#");
            };
            resource += &translated;
        }
        Some(resource)
    }

    /// Returns Rollcall's `${…}` for the EMQX variable called `name`, if there is an equivalent.
    fn translate_variable(&self, name: &str) -> Option<String> {
        // A name that contains `${` follows a variable that was never closed.
        if let Some(attribute) =
            name.strip_prefix("client_attrs.").filter(|_| self.has_attributes && !name.contains("${"))
        {
            return Some(format!("${{Claim.{attribute}}}"));
        }
        let (_, native_name) = VARIABLE_TRANSLATIONS.iter().find(|(emqx_name, _)| *emqx_name == name)?;
        Some(format!("${{{native_name}}}"))
    }
}
