//! Translates EMQX's authorization sources into policies, preserving the order in which EMQX consults them.

use rollcall_access::emqx::WildcardScope;
use serde_json::json;

use super::export::EmqxExport;
use super::section::{HoconSection, ValueFormat};
use super::skip::SkipReason;
use super::term::ErlangTerm;
use super::wildcards::RuleWildcards;
use super::{database, http, rule};
use crate::import::error::ImportError;
use crate::import::plan::{FALLBACK_PRIORITY, ImportPlan};
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped, Unchanged};
use crate::import::source::PathResolver;

/// The rule that is imported if `acl.conf` is missing: the deny rule of a new EMQX installation.
const DEFAULT_ACL_RULES: &str = r##"{deny, all, subscribe, ["$SYS/#", {eq, "#"}, {eq, "+/#"}]}."##;

const LOGIN_RULES_COME_LAST: &str =
    "EMQX checked its acl first. Now the imported policies come first, and can allow or deny against it";

/// Translates the `authorization` section and the rules of its sources.
pub fn translate(
    mut authorization: HoconSection,
    export: &mut EmqxExport,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    translate_deny_action(&mut authorization, plan);
    let allows = authorization.take_choice("no_match", &["allow", "deny"], plan) == Some("allow");
    let mut no_match = NoMatch { allowed_in_emqx: allows, allows };
    let mut is_decided = false;
    let mut uses_server = false;
    // EMQX checks the `acl` of an HTTP login's response first. Here it comes after the policies, and before the default.
    let has_login_rules = plan.settings.contains_key("access.http.url");
    let policy_count_before_sources = plan.policies.len();
    for (_, mut source) in authorization.take_section("sources").into_children() {
        let kind = source.take_text("type").unwrap_or_default();
        let subject = format!("{source} ({kind})");
        let policy_count_before = plan.policies.len();
        let translated = match kind.as_str() {
            _ if source.take_equals("enable", "false") => {
                plan.note(Skipped, subject, "it is switched off");
                continue;
            }
            _ if is_decided => {
                plan.note(Skipped, subject, "an earlier rule decides every request");
                continue;
            }
            _ if uses_server => {
                plan.note(Skipped, subject, "no rules can come after the server: what it ignores is denied");
                no_match.allows = false;
                continue;
            }
            "file" => {
                let mut rules = read_acl_file(&mut source, root, plan)?;
                if has_login_rules && let Some(allows) = take_rule_for_everything(&mut rules, export.wildcards, plan) {
                    no_match = NoMatch { allowed_in_emqx: allows, allows };
                    is_decided = true;
                }
                translate_acl_rules(&source, rules, export.wildcards, plan).map(Ok)?
            }
            "built_in_database" => translate_acl_table(export, plan).map(Ok)?,
            "http" => http::translate(&mut source, "acl_", plan).map(|()| uses_server = true),
            "postgresql" | "mysql" | "redis" => database::translate_source(&kind, &mut source, plan)
                .map(|()| uses_server = true)
                .map_err(SkipReason::from),
            "mongodb" | "ldap" => Err(SkipReason::UnsupportedDatabase),
            _ => Err(SkipReason::RulesNotExported),
        };
        if let Err(reason) = translated {
            // Later rules could allow what this source has denied.
            plan.note(
                Skipped,
                &subject,
                format!("{reason}, so the policy {} denies everything in its place", plan.next_policy_name()),
            );
            plan.add_policy(&subject, json!({ "effect": "deny", "actions": ["pub", "sub"] }));
            continue;
        }
        if !uses_server {
            plan.note(Unchanged, subject, format!("policies: {}", plan.policies.len() - policy_count_before));
        }
        source.report_remaining(plan);
    }
    report_login_rules(plan.policies.len() > policy_count_before_sources, export.wildcards, plan);
    plan.needs_event_policy = has_login_rules && !uses_server;
    no_match.translate(authorization.path("no_match"), uses_server || has_login_rules, plan);
    if plan.settings.contains_key("access.http.acl_url") {
        enable_http_method(plan);
    }
    translate_cache(authorization.take_section("cache"), plan);
    authorization.report_remaining(plan);
    Ok(())
}

fn translate_deny_action(authorization: &mut HoconSection, plan: &mut ImportPlan) {
    let emqx_deny_action = authorization.take_choice("deny_action", &["ignore", "disconnect"], plan);
    let deny_action = if emqx_deny_action == Some("disconnect") { "disconnect" } else { "drop" };
    plan.set(authorization.path("deny_action"), "access.deny_action", deny_action);
}

/// The decision about a request that no rule matches.
struct NoMatch {
    allowed_in_emqx: bool,
    allows: bool,
}

impl NoMatch {
    /// Adds a last policy. With `needs_default`, it sets `access.default` instead, because that policy would decide before the
    /// HTTP server, the database or a login's rules are consulted.
    fn translate(self, subject: String, needs_default: bool, plan: &mut ImportPlan) {
        let effect = if self.allows { "allow" } else { "deny" };
        if self.allows != self.allowed_in_emqx {
            plan.set_with_difference(subject, "access.default", effect, "the skipped rules may have denied something");
        } else if needs_default {
            plan.set(subject, "access.default", effect);
        } else {
            plan.note(Unchanged, &subject, format!("{effect}, by the policy {}", plan.next_policy_name()));
            let policy = json!({ "priority": FALLBACK_PRIORITY, "effect": effect, "actions": ["pub", "sub"] });
            plan.add_policy(&subject, policy);
        }
        plan.defers_connect_policy = !(needs_default && self.allows);
    }
}

/// Adds `http` to the listeners' authentication methods, without which they do not consult `access.http.acl_url`.
fn enable_http_method(plan: &mut ImportPlan) {
    let lists = plan.settings.iter_mut().filter(|(key, _)| key.ends_with(".authentication"));
    for methods in lists.filter_map(|(_, methods)| methods.as_array_mut()) {
        if !methods.contains(&"http".into()) {
            methods.push("http".into());
        }
    }
}

/// Translates `authorization.cache` into `access.http.acl_cache_ttl`.
fn translate_cache(mut cache: HoconSection, plan: &mut ImportPlan) {
    const ACL_CACHE_KEY: &str = "access.http.acl_cache_ttl";
    let excludes = cache.take_section("excludes");
    if cache.take_flag("enable", plan) == Some(false) {
        cache.take_section("ttl");
        plan.set(cache.path("enable"), ACL_CACHE_KEY, "0s");
    } else if excludes.is_empty() {
        cache.translate_setting("ttl", ACL_CACHE_KEY, ValueFormat::Duration, "", plan);
    } else {
        cache.take_section("ttl");
        plan.set_with_difference(excludes, ACL_CACHE_KEY, "0s", "no topic can be excluded, so nothing is cached");
    }
    if cache.contains("max_size") {
        plan.note(Skipped, cache.take_section("max_size"), "a connection caches up to 4096 decisions");
    }
    cache.report_remaining(plan);
}

/// Returns the rules of an `acl.conf` source, each with its line.
fn read_acl_file(
    source: &mut HoconSection,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<Vec<(usize, ErlangTerm)>, ImportError> {
    let text = match source.take_section("rules").as_text() {
        Some(rules) => rules.to_owned(),
        None => source.take_pem("path", root)?.map(|file| file.text).unwrap_or_else(|| {
            let result = "acl.conf is not found (see --root): only subscriptions to $SYS and to all topics are denied";
            plan.note(MorePermissive, &source, result);
            DEFAULT_ACL_RULES.into()
        }),
    };
    ErlangTerm::parse_all(&text).map_err(|line| invalid_rule(source, line))
}

fn invalid_rule(source: &HoconSection, line: usize) -> ImportError {
    ImportError::input(format!("acl.conf of {source}"), format!("line {line}: this is not a rule"))
}

/// Removes the first rule for any client, action and topic, and the rules after it. Returns whether it allows.
///
/// As a policy, that rule would leave nothing for the `acl` of a login to decide.
fn take_rule_for_everything(
    rules: &mut Vec<(usize, ErlangTerm)>,
    wildcards: RuleWildcards,
    plan: &mut ImportPlan,
) -> Option<bool> {
    let (position, (allows, scope)) = rules
        .iter()
        .enumerate()
        .find_map(|(position, (_, rule))| Some((position, decision_for_everything(rule, wildcards)?)))?;
    let effect = if allows { "allow" } else { "deny" };
    let agrees = |(_, rule): &(usize, ErlangTerm)| rule.tuple().first().is_some_and(|first| first.atom() == effect);
    // Later rules still decide the topics that begin with `$`, and must not be lost.
    if scope == WildcardScope::WithoutDollarTopics && !rules[position..].iter().all(agrees) {
        return None;
    }
    let (line, _) = rules.drain(position..).next()?;
    let subject = format!("acl.conf:{line}");
    let result = "it replaces no_match and all later rules, as access.default";
    match scope {
        WildcardScope::AllTopics => plan.note(Unchanged, subject, result),
        WildcardScope::WithoutDollarTopics => {
            let outcome = if allows { MorePermissive } else { Different };
            plan.note(outcome, subject, format!("{result}, and so also decides the topics that begin with $"));
        }
    }
    Some(allows)
}

/// Returns whether a rule such as `{deny, all}` allows, and which topics it matches. Returns `None` for a narrower rule.
fn decision_for_everything(rule: &ErlangTerm, wildcards: RuleWildcards) -> Option<(bool, WildcardScope)> {
    let is_all = |term: &ErlangTerm| term.atom() == "all";
    let has_wildcard =
        |topics: &ErlangTerm| topics.list().is_some_and(|list| list.iter().any(|topic| topic.text() == Some("#")));
    let (effect, principal, scope) = match rule.tuple() {
        [effect, principal] => (effect, principal, wildcards.all),
        [effect, principal, action, topics] if is_all(action) && is_all(topics) => (effect, principal, wildcards.all),
        [effect, principal, action, topics] if is_all(action) && has_wildcard(topics) => {
            (effect, principal, wildcards.filter)
        }
        _ => return None,
    };
    (is_all(principal) && ["allow", "deny"].contains(&effect.atom())).then(|| (effect.atom() == "allow", scope))
}

/// Reports how the rules from an HTTP login or a database differ. The import cannot see them, so it cannot translate them.
fn report_login_rules(has_earlier_policies: bool, wildcards: RuleWildcards, plan: &mut ImportPlan) {
    let has_http_login = plan.settings.contains_key("access.http.url");
    if has_http_login && has_earlier_policies {
        plan.note(MorePermissive, "the response to an HTTP login", LOGIN_RULES_COME_LAST);
    }
    let has_login_rules = has_http_login || plan.settings.contains_key("access.database.acl_query");
    if has_login_rules && wildcards.filter == WildcardScope::WithoutDollarTopics {
        let difference = "a rule for # now also allows or denies the topics that begin with $, such as $SYS/#";
        plan.note(MorePermissive, "rules from a login or a database", difference);
    }
}

/// Adds the rules of an `acl.conf` source as policies.
fn translate_acl_rules(
    source: &HoconSection,
    rules: Vec<(usize, ErlangTerm)>,
    wildcards: RuleWildcards,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    for (line, term) in rules {
        let subject = format!("acl.conf:{line}");
        let all = &ErlangTerm::Atom("all".into());
        let added = match term.tuple() {
            [effect, principal] => rule::add_policies(&subject, [effect, principal, all, all], wildcards, plan),
            [effect, principal, action, topics] => {
                rule::add_policies(&subject, [effect, principal, action, topics], wildcards, plan)
            }
            _ => None,
        };
        added.ok_or_else(|| invalid_rule(source, line))?;
    }
    Ok(())
}

/// Adds the rules of the built-in database as policies, in EMQX's order: by client id, then by username, then for all
/// clients.
fn translate_acl_table(export: &mut EmqxExport, plan: &mut ImportPlan) -> Result<(), ImportError> {
    let atom = |name: &str| ErlangTerm::Atom(name.into());
    let mut lists = Vec::new();
    export.for_each_record("emqx_acl", |fields| {
        let [key, rules, ..] = fields else { return None };
        let (rank, name, principal) = match key.tuple() {
            [ErlangTerm::Integer(2), id] => (0, id.text()?, ErlangTerm::Tuple(vec![atom("clientid"), id.clone()])),
            [ErlangTerm::Integer(1), name] => {
                (1, name.text()?, ErlangTerm::Tuple(vec![atom("username"), name.clone()]))
            }
            _ => (*key == ErlangTerm::Integer(0)).then(|| (2, "everybody", atom("all")))?,
        };
        lists.push((rank, format!("emqx_acl, for {name}"), principal, rules.list()?.to_vec()));
        Some(())
    })?;
    lists.sort_by_key(|(rank, ..)| *rank);
    for (_, subject, principal, rules) in lists {
        for rule in rules {
            let list = |topic: &ErlangTerm| ErlangTerm::List(vec![topic.clone()]);
            let added = match rule.tuple() {
                [effect, action, topic] => {
                    rule::add_policies(&subject, [effect, &principal, action, &list(topic)], export.wildcards, plan)
                }
                [effect, condition, action, topic] => {
                    let both = ErlangTerm::Tuple(vec![
                        atom("and"),
                        ErlangTerm::List(vec![principal.clone(), condition.clone()]),
                    ]);
                    rule::add_policies(&subject, [effect, &both, action, &list(topic)], export.wildcards, plan)
                }
                _ => None,
            };
            added.ok_or_else(|| ImportError::input(&subject, "a rule has an unknown form"))?;
        }
    }
    Ok(())
}
