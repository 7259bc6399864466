//! Translates one EMQX ACL rule into policies. What policies cannot express exactly is approximated by allowing less.

use rollcall_access::PolicyEffect;
use rollcall_access::emqx::{RuleTopics, WildcardScope};
use rollcall_proto::topic::SHARE_PREFIX;
use serde_json::{Value, json};

use super::term::ErlangTerm;
use super::wildcards::RuleWildcards;
use crate::import::plan::{ImportPlan, exact_match, merge_objects};
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped};

/// Maximum number of policies into which one `and` condition may expand.
const MAX_COMBINATIONS: usize = 1_000;

/// The prefix that EMQX removes from every topic and filter before it checks the rules.
const DELAYED_PREFIX: &str = "$delayed/";
/// The prefixes that EMQX removes from a subscription's filter before it checks the rules, besides `$share/GROUP/`.
const SUBSCRIPTION_PREFIXES: [&str; 2] = ["$queue/", "$exclusive/"];

/// The state of translating one ACL rule.
struct RuleTranslator {
    is_deny: bool,
    wildcards: RuleWildcards,
    /// Whether the policies so far mean exactly the same as the rule.
    is_exact: bool,
}

/// Adds the policies for one rule to `plan`. Returns `None` if the terms are not a valid rule.
pub fn add_policies(
    subject: &str,
    [effect, principal, action, topics]: [&ErlangTerm; 4],
    wildcards: RuleWildcards,
    plan: &mut ImportPlan,
) -> Option<()> {
    let effect = Some(effect.atom()).filter(|effect| ["allow", "deny"].contains(effect))?;
    let mut rule = RuleTranslator { is_deny: effect == "deny", wildcards, is_exact: true };
    let common = merge_objects(&json!({ "effect": effect }), &translate_actions(action)?);
    let clients = rule.translate_principal(principal);
    let topics = rule.translate_matchable_topics(subject, topics, &common["actions"], plan)?;
    let first = plan.next_policy_name();
    for client in &clients {
        topics
            .iter()
            .for_each(|topics| plan.add_policy(subject, merge_objects(&merge_objects(&common, client), topics)));
    }
    if !rule.is_exact {
        let result = if rule.is_deny { format!("{first} denies more") } else { "that part allows nothing".into() };
        plan.note(Different, subject, format!("a policy cannot express one of its conditions or topics, so {result}"));
    }
    Some(())
}

/// Translates a rule's action, with its `qos` and `retain` options, into policy fields. Returns `None` if it is
/// invalid.
fn translate_actions(action: &ErlangTerm) -> Option<Value> {
    let (name, options) = match action.as_tagged_pair() {
        Some((name, options)) => (name, options.list()?),
        None => (action.atom(), &[][..]),
    };
    let mut fields = match name {
        "publish" => json!({ "actions": ["pub"] }),
        "subscribe" => json!({ "actions": ["sub"] }),
        "all" => json!({ "actions": ["pub", "sub"] }),
        _ => return None,
    };
    let mut qos = Vec::new();
    for option in options {
        match option.as_tagged_pair()? {
            ("qos", levels) => qos.extend(levels.flatten_iodata().filter(|levels| !levels.is_empty())?),
            ("retain", flag) => fields["retain"] = flag.atom().parse::<bool>().ok().into(),
            _ => return None,
        }
    }
    fields["qos"] = qos.into();
    Some(fields)
}

impl RuleTranslator {
    /// Approximates an unsupported condition: it matches `everything` in a deny rule, and nothing in an allow rule.
    fn approximate(&mut self, everything: Value) -> Vec<Value> {
        self.is_exact = false;
        if self.is_deny { vec![everything] } else { Vec::new() }
    }

    /// Translates a rule's client condition into alternatives, each being the fields of one policy.
    fn translate_principal(&mut self, principal: &ErlangTerm) -> Vec<Value> {
        let address = |network: &ErlangTerm| Some(json!({ "ip": network.text()? }));
        let named = |field: &str, name: &ErlangTerm| match name.as_tagged_pair() {
            Some(("re", expression)) => Some(vec![json!({ field: regex_to_glob(expression.text()?)? })]),
            _ => Some(vec![exact_match(field, name.text()?)]),
        };
        let cases = match principal.as_tagged_pair() {
            None if principal.atom() == "all" => Some(vec![json!({})]),
            Some(("user" | "username", name)) => named("username", name),
            Some(("client" | "clientid", id)) => named("client_id", id),
            Some(("ipaddr", network)) => address(network).map(|case| vec![case]),
            Some(("ipaddrs", networks)) => networks.list().and_then(|all| all.iter().map(address).collect()),
            Some(("or", any)) => {
                any.list().map(|any| any.iter().flat_map(|principal| self.translate_principal(principal)).collect())
            }
            Some(("and", all)) => all.list().and_then(|all| self.translate_conjunction(all)),
            _ => None,
        };
        cases.unwrap_or_else(|| self.approximate(json!({})))
    }

    /// Translates an `and` of client conditions into alternatives. Returns `None` if there would be more than
    /// [`MAX_COMBINATIONS`].
    fn translate_conjunction(&mut self, conditions: &[ErlangTerm]) -> Option<Vec<Value>> {
        let mut cases = vec![json!({})];
        for condition in conditions {
            let alternatives = Some(self.translate_principal(condition))
                .filter(|alternatives| alternatives.len() * cases.len() <= MAX_COMBINATIONS)?;
            let pairs = cases.iter().flat_map(|left| alternatives.iter().map(move |right| (left, right)));
            cases = pairs
                .flat_map(|(left, right)| {
                    intersect(left, right).map_or_else(|| self.approximate(left.clone()), |case| vec![case])
                })
                .collect();
        }
        Some(cases)
    }

    /// Translates a rule's topics into alternatives, each being the fields of one policy.
    ///
    /// Topics that never match in EMQX are reported and left out, so that they do not begin to take effect.
    fn translate_matchable_topics(
        &mut self,
        subject: &str,
        topics: &ErlangTerm,
        actions: &Value,
        plan: &mut ImportPlan,
    ) -> Option<Vec<Value>> {
        if topics.atom() == "all" {
            return Some(self.translate_all_topics(subject, plan));
        }
        let has_action = |action: &str| actions.as_array().is_some_and(|actions| actions.contains(&json!(action)));
        let mut ordinary = Vec::new();
        let mut publish_only = Vec::new();
        for topic in topics.list()? {
            let topic = match topic.as_tagged_pair() {
                Some(("eq", filter)) => format!("eq {}", filter.text()?),
                _ => topic.text()?.to_owned(),
            };
            let filter = topic.strip_prefix("eq ").unwrap_or(&topic);
            if topic.starts_with('+') && self.wildcards.filter == WildcardScope::AllTopics {
                let outcome = if self.is_deny { MorePermissive } else { Different };
                plan.note(outcome, subject, format!("{topic} no longer matches topics that begin with $"));
            }
            let reason = "EMQX checks only the topic after that prefix, so write the rule for that topic";
            if filter.starts_with(DELAYED_PREFIX) {
                plan.note(Skipped, subject, format!("{filter} has never matched: {reason}"));
            } else if filter.starts_with(SHARE_PREFIX) {
                // In a policy, this prefix names a group. It cannot be kept for publishes, as the other prefixes are.
                if has_action("sub") {
                    plan.note(Skipped, subject, format!("{filter} has never matched a subscription: {reason}"));
                }
                if has_action("pub") {
                    let outcome = if self.is_deny { MorePermissive } else { Skipped };
                    plan.note(outcome, subject, format!("a policy cannot name {filter} as the topic of a publish"));
                }
            } else if has_action("sub") && SUBSCRIPTION_PREFIXES.iter().any(|prefix| filter.starts_with(prefix)) {
                plan.note(Skipped, subject, format!("{filter} has never matched a subscription: {reason}"));
                publish_only.extend(has_action("pub").then_some(topic));
            } else {
                ordinary.push(topic);
            }
        }
        let mut alternatives = self.translate_topics(&ordinary);
        let for_publishes = self.translate_topics(&publish_only);
        alternatives.extend(for_publishes.iter().map(|fields| merge_objects(fields, &json!({ "actions": ["pub"] }))));
        Some(alternatives)
    }

    /// Translates the topics `all` into alternatives.
    fn translate_all_topics(&mut self, subject: &str, plan: &mut ImportPlan) -> Vec<Value> {
        match self.wildcards.all {
            WildcardScope::AllTopics => {}
            // The rule was written to deny everything, so the broker's own topics must not stay open.
            WildcardScope::WithoutDollarTopics if self.is_deny => {
                plan.note(Different, subject, "it now also denies the topics that begin with $");
            }
            WildcardScope::WithoutDollarTopics => return self.translate_topics(&["#".to_owned()]),
        }
        vec![json!({})]
    }

    /// Translates topics in the syntax of [`RuleTopics::add`] into alternatives.
    fn translate_topics(&mut self, topics: &[String]) -> Vec<Value> {
        let effect = if self.is_deny { PolicyEffect::Deny } else { PolicyEffect::Allow };
        let mut translated = RuleTopics::new(effect, self.wildcards.filter);
        topics.iter().for_each(|topic| translated.add(topic));
        self.is_exact &= translated.is_lossless();
        let policies = translated.into_policies().into_iter().map(|(matching, resources)| match matching {
            Some(matching) => json!({ "match": matching, "resources": resources }),
            None => json!({}),
        });
        policies.collect()
    }
}

/// Combines two conditions into one policy's fields. Returns `None` if that is impossible: a policy has each field
/// once, and `literal` applies to both username and client id.
fn intersect(left: &Value, right: &Value) -> Option<Value> {
    let merged = merge_objects(left, right);
    let has_duplicate_field = left.as_object()?.keys().any(|field| right.get(field).is_some());
    let is_mixed = ["literal", "username", "client_id"].iter().all(|field| merged.get(field).is_some());
    (!has_duplicate_field && !is_mixed).then_some(merged)
}

/// Converts a regular expression to a pattern with `*` and `?`. Returns `None` unless it only has literals, anchors,
/// `.`, `.*` and `.+`.
pub fn regex_to_glob(expression: &str) -> Option<String> {
    let mut pattern = String::from(if expression.starts_with('^') { "" } else { "*" });
    let mut chars = expression.trim_start_matches('^').chars().peekable();
    while let Some(next) = chars.next() {
        match next {
            '$' if chars.peek().is_none() => return Some(pattern),
            '.' if chars.next_if_eq(&'*').is_some() => pattern.push('*'),
            '.' if chars.next_if_eq(&'+').is_some() => pattern.push_str("?*"),
            '.' => pattern.push('?'),
            '\\' => pattern.push(chars.next().filter(|c| c.is_ascii_punctuation() && !"*?".contains(*c))?),
            special if "^$*+?()[]{}|".contains(special) => return None,
            plain => pattern.push(plain),
        }
    }
    Some(pattern + "*")
}
