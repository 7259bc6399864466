//! Translates the topics of EMQX's authorization rules, both for the importer and for the rules in login answers.
//!
//! Where a policy cannot say the same as the rule, it allows less.

use crate::mosquitto::literal_resource;
use crate::policy::{PolicyEffect, ResourceMatch};

/// EMQX's variables, and ours.
const VARIABLE_TRANSLATIONS: [(&str, &str); 4] =
    [("username", "Username"), ("clientid", "ClientId"), ("cert_common_name", "Certificate.Subject.CN"), ("$", "$")];

/// The topics of one rule, as the resources of policies.
#[derive(Debug)]
pub struct RuleTopics {
    effect: PolicyEffect,
    /// Whether `${client_attrs.NAME}` has values. Only a login answer supplies them.
    has_attributes: bool,
    matches_all_topics: bool,
    is_lossless: bool,
    exact: Vec<String>,
    within: Vec<String>,
}

impl RuleTopics {
    pub fn new(effect: PolicyEffect) -> Self {
        RuleTopics {
            effect,
            has_attributes: false,
            matches_all_topics: false,
            is_lossless: true,
            exact: Vec::new(),
            within: Vec::new(),
        }
    }

    pub(crate) fn with_attributes(self) -> Self {
        RuleTopics { has_attributes: true, ..self }
    }

    /// Adds a topic as it is written in a rule: a filter with variables, or `eq` and a literal filter.
    pub fn add(&mut self, topic: &str) {
        if let Some(filter) = topic.strip_prefix("eq ") {
            return self.exact.push(literal_resource(filter));
        }
        // In EMQX's rules, `#` also matches topics that begin with `$`.
        self.matches_all_topics |= topic == "#";
        let Some(resource) = self.translate_topic(topic) else { return };
        // There, `+` also matches the `#` of a subscription.
        let above_plus = resource.strip_suffix('+').filter(|_| self.effect == PolicyEffect::Deny);
        self.exact.extend(above_plus.map(|above| format!("{above}#")));
        self.within.push(resource);
    }

    /// Whether the policies say exactly what the rule says.
    pub fn is_lossless(&self) -> bool {
        self.is_lossless || self.matches_all_topics
    }

    /// The `match` and the `resources` of each policy. A policy about all topics has neither.
    pub fn into_policies(self) -> Vec<(Option<ResourceMatch>, Vec<String>)> {
        if self.matches_all_topics {
            return vec![(None, Vec::new())];
        }
        let groups = [(Some(ResourceMatch::Exact), self.exact), (Some(ResourceMatch::Within), self.within)];
        groups.into_iter().filter(|(_, resources)| !resources.is_empty()).collect()
    }

    /// The topic with our variables. From an unknown variable on, a rule denies everything or allows nothing.
    fn translate_topic(&mut self, topic: &str) -> Option<String> {
        let mut parts = topic.split("${");
        let mut resource = parts.next()?.to_owned();
        for part in parts {
            let Some(translated) = self.translate_variable(part) else {
                self.is_lossless = false;
                resource.truncate(resource.rfind('/').map_or(0, |slash| slash + 1));
                return (self.effect == PolicyEffect::Deny).then(|| resource + "#");
            };
            resource += &translated;
        }
        Some(resource)
    }

    /// Translates what follows a `${`.
    fn translate_variable(&self, text: &str) -> Option<String> {
        let (name, rest) = text.split_once('}')?;
        if let Some(attribute) = name.strip_prefix("client_attrs.").filter(|_| self.has_attributes) {
            return Some(format!("${{Claim.{attribute}}}{rest}"));
        }
        let (_, native_name) = VARIABLE_TRANSLATIONS.iter().find(|(emqx_name, _)| *emqx_name == name)?;
        Some(format!("${{{native_name}}}{rest}"))
    }
}
