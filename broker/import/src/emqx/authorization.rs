//! EMQX's sources of permissions, which it asks in their order.

use serde_json::json;

use super::export::Export;
use super::section::{Section, Unit};
use super::term::Term;
use super::{http, rule};
use crate::error::Error;
use crate::plan::{LAST, Plan};
use crate::report::Verdict::{LeftOut, Same, Wider};
use crate::source::Root;

/// What a new installation refuses.
const USUAL_RULES: &str = r##"{deny, all, subscribe, ["$SYS/#", {eq, "#"}, {eq, "+/#"}]}."##;

pub fn translate(mut all: Section, export: &mut Export, root: &Root, plan: &mut Plan) -> Result<(), Error> {
    let forbidden = if all.is("deny_action", "disconnect") { "disconnect" } else { "drop" };
    plan.set(all.path("deny_action"), "access.forbidden", forbidden);
    let mut allows = all.is("no_match", "allow");
    let mut asks_server = false;
    for (_, mut source) in all.section("sources").children() {
        let kind = source.text("type").unwrap_or_default();
        let what = format!("{source} ({kind})");
        let before = plan.policies.len();
        let taken = match kind.as_str() {
            _ if source.is("enable", "false") => {
                plan.note(LeftOut, what, "it is switched off");
                continue;
            }
            _ if asks_server => {
                plan.note(LeftOut, what, "no rules can come after the server: what it ignores is denied");
                allows = false;
                continue;
            }
            "file" => file(&mut source, root, plan).map(Ok)?,
            "built_in_database" => table(export, plan).map(Ok)?,
            "http" => http::translate(&mut source, "acl_", plan).map(|()| asks_server = true),
            _ => Err("its rules are not in the export".into()),
        };
        if let Err(why) = taken {
            // Later rules could allow what this source has denied.
            plan.note(
                LeftOut,
                &what,
                format!("{why}, so the policy {} denies everything in its place", plan.next_policy()),
            );
            plan.policy(&what, json!({ "effect": "deny", "actions": ["pub", "sub"] }));
            continue;
        }
        if !asks_server {
            plan.note(Same, what, format!("policies: {}", plan.policies.len() - before));
        }
        source.report(plan);
    }
    let what = all.path("no_match");
    let effect = if allows { "allow" } else { "deny" };
    // A last policy would decide before the server is asked.
    if asks_server {
        plan.set(what, "access.default", effect);
    } else {
        plan.note(Same, &what, format!("{effect}, by the policy {}", plan.next_policy()));
        plan.policy(&what, json!({ "priority": LAST, "effect": effect, "actions": ["pub", "sub"] }));
    }
    plan.opens_last = !(asks_server && allows);
    if asks_server {
        enable_server(plan);
    }
    cache(all.section("cache"), plan);
    all.report(plan);
    Ok(())
}

/// A listener only asks `access.http.acl_url` if `http` is among its methods.
fn enable_server(plan: &mut Plan) {
    let lists = plan.settings.iter_mut().filter(|(key, _)| key.ends_with(".authentication"));
    for methods in lists.filter_map(|(_, methods)| methods.as_array_mut()) {
        if !methods.contains(&"http".into()) {
            methods.push("http".into());
        }
    }
}

fn cache(mut cache: Section, plan: &mut Plan) {
    const ACL_CACHE_KEY: &str = "access.http.acl_cache";
    let excludes = cache.section("excludes");
    if cache.is("enable", "false") {
        cache.section("ttl");
        plan.set(cache.path("enable"), ACL_CACHE_KEY, "0s");
    } else if excludes.is_empty() {
        cache.carry("ttl", ACL_CACHE_KEY, Unit::Duration, "", plan);
    } else {
        cache.section("ttl");
        plan.set_but(excludes, ACL_CACHE_KEY, "0s", "no topic can be excluded, so nothing is cached");
    }
    cache.report(plan);
}

fn file(source: &mut Section, root: &Root, plan: &mut Plan) -> Result<(), Error> {
    let text = match source.section("rules").as_text() {
        Some(rules) => rules.to_owned(),
        None => source.file("path", root)?.map(|file| file.text).unwrap_or_else(|| {
            let result = "acl.conf is not found (see --root): only subscriptions to $SYS and to all topics are denied";
            plan.note(Wider, &source, result);
            USUAL_RULES.into()
        }),
    };
    let wrong = |line| Error::at(format!("acl.conf of {source}"), format!("line {line}: this is not a rule"));
    for (line, term) in Term::parse_all(&text).map_err(wrong)? {
        let what = format!("acl.conf:{line}");
        let all = &Term::Atom("all".into());
        let added = match term.tuple() {
            [effect, who] => rule::add(&what, [effect, who, all, all], plan),
            [effect, who, action, topics] => rule::add(&what, [effect, who, action, topics], plan),
            _ => None,
        };
        added.ok_or_else(|| wrong(line))?;
    }
    Ok(())
}

/// The rules for a client id come first, then those for a username, and then those for everybody.
fn table(export: &mut Export, plan: &mut Plan) -> Result<(), Error> {
    let atom = |name: &str| Term::Atom(name.into());
    let mut lists = Vec::new();
    export.each("emqx_acl", |fields| {
        let [key, rules, ..] = fields else { return None };
        let (rank, name, who) = match key.tuple() {
            [Term::Integer(2), id] => (0, id.text()?, Term::Tuple(vec![atom("clientid"), id.clone()])),
            [Term::Integer(1), name] => (1, name.text()?, Term::Tuple(vec![atom("username"), name.clone()])),
            _ => (*key == Term::Integer(0)).then(|| (2, "everybody", atom("all")))?,
        };
        lists.push((rank, format!("emqx_acl, for {name}"), who, rules.list()?.to_vec()));
        Some(())
    })?;
    lists.sort_by_key(|(rank, ..)| *rank);
    for (_, what, who, rules) in lists {
        for rule in rules {
            let list = |topic: &Term| Term::List(vec![topic.clone()]);
            let added = match rule.tuple() {
                [effect, action, topic] => rule::add(&what, [effect, &who, action, &list(topic)], plan),
                [effect, also, action, topic] => {
                    let both = Term::Tuple(vec![atom("and"), Term::List(vec![who.clone(), also.clone()])]);
                    rule::add(&what, [effect, &both, action, &list(topic)], plan)
                }
                _ => None,
            };
            added.ok_or_else(|| Error::at(&what, "a rule has an unknown form"))?;
        }
    }
    Ok(())
}
