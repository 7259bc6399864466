//! One of EMQX's rules, as policies. Where they cannot say the same, they allow less.

use rollcall_access::Effect;
use rollcall_access::emqx::RuleTopics;
use serde_json::{Value, json};

use super::term::Term;
use crate::plan::{Plan, exactly, joined};
use crate::report::Verdict::Differs;

/// Combinations that one `and` may have.
const MOST_CASES: usize = 1_000;

struct Rule {
    is_deny: bool,
    /// The policies say just what the rule says.
    is_exact: bool,
}

/// `None` if this is not a rule.
pub fn add(what: &str, [effect, who, action, topics]: [&Term; 4], plan: &mut Plan) -> Option<()> {
    let effect = Some(effect.atom()).filter(|effect| ["allow", "deny"].contains(effect))?;
    let mut rule = Rule { is_deny: effect == "deny", is_exact: true };
    let common = joined(&json!({ "effect": effect }), &actions(action)?);
    let clients = rule.clients(who);
    let topics = rule.topics(topics)?;
    let first = plan.next_policy();
    for client in &clients {
        topics.iter().for_each(|topics| plan.policy(what, joined(&joined(&common, client), topics)));
    }
    if !rule.is_exact {
        let result = if rule.is_deny { format!("{first} denies more") } else { "that part allows nothing".into() };
        plan.note(Differs, what, format!("a policy cannot express one of its conditions or topics, so {result}"));
    }
    Some(())
}

fn actions(action: &Term) -> Option<Value> {
    let (name, options) = match action.tagged() {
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
        match option.tagged()? {
            ("qos", levels) => qos.extend(levels.flattened().filter(|levels| !levels.is_empty())?),
            ("retain", flag) => fields["retain"] = flag.atom().parse::<bool>().ok().into(),
            _ => return None,
        }
    }
    fields["qos"] = qos.into();
    Some(fields)
}

impl Rule {
    /// In place of a condition that we do not have: everything if the rule denies, otherwise nothing.
    fn unknown(&mut self, everything: Value) -> Vec<Value> {
        self.is_exact = false;
        if self.is_deny { vec![everything] } else { Vec::new() }
    }

    /// The fields of one policy for each case.
    fn clients(&mut self, who: &Term) -> Vec<Value> {
        let address = |network: &Term| Some(json!({ "ip": network.text()? }));
        let named = |field: &str, name: &Term| match name.tagged() {
            Some(("re", expression)) => Some(vec![json!({ field: glob(expression.text()?)? })]),
            _ => Some(vec![exactly(field, name.text()?)]),
        };
        let cases = match who.tagged() {
            None if who.atom() == "all" => Some(vec![json!({})]),
            Some(("user" | "username", name)) => named("username", name),
            Some(("client" | "clientid", id)) => named("client_id", id),
            Some(("ipaddr", network)) => address(network).map(|case| vec![case]),
            Some(("ipaddrs", networks)) => networks.list().and_then(|all| all.iter().map(address).collect()),
            Some(("or", any)) => any.list().map(|any| any.iter().flat_map(|who| self.clients(who)).collect()),
            Some(("and", all)) => all.list().and_then(|all| self.all_of(all)),
            _ => None,
        };
        cases.unwrap_or_else(|| self.unknown(json!({})))
    }

    fn all_of(&mut self, conditions: &[Term]) -> Option<Vec<Value>> {
        let mut cases = vec![json!({})];
        for condition in conditions {
            let others = Some(self.clients(condition)).filter(|others| others.len() * cases.len() <= MOST_CASES)?;
            let pairs = cases.iter().flat_map(|one| others.iter().map(move |other| (one, other)));
            cases = pairs
                .flat_map(|(one, other)| both(one, other).map_or_else(|| self.unknown(one.clone()), |case| vec![case]))
                .collect();
        }
        Some(cases)
    }

    /// The fields of one policy for each way to match.
    fn topics(&mut self, topics: &Term) -> Option<Vec<Value>> {
        if topics.atom() == "all" {
            return Some(vec![json!({})]);
        }
        let mut translated = RuleTopics::new(if self.is_deny { Effect::Deny } else { Effect::Allow });
        for topic in topics.list()? {
            match topic.tagged() {
                Some(("eq", filter)) => translated.add(&format!("eq {}", filter.text()?)),
                _ => translated.add(topic.text()?),
            }
        }
        self.is_exact &= translated.is_faithful();
        let policies = translated.into_policies().into_iter().map(|(matching, resources)| match matching {
            Some(matching) => json!({ "match": matching, "resources": resources }),
            None => json!({}),
        });
        Some(policies.collect())
    }
}

/// A policy has each field once, and its `literal` is about both names.
fn both(one: &Value, other: &Value) -> Option<Value> {
    let both = joined(one, other);
    let is_twice = one.as_object()?.keys().any(|field| other.get(field).is_some());
    let is_mixed = ["literal", "username", "client_id"].iter().all(|field| both.get(field).is_some());
    (!is_twice && !is_mixed).then_some(both)
}

/// A regular expression as a pattern with `*` and `?`, if it only has text, anchors, `.`, `.*` and `.+`.
pub fn glob(expression: &str) -> Option<String> {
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
