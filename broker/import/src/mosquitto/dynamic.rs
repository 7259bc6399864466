//! The JSON file of Mosquitto's dynamic security. There are no roles here, so each user gets the rules of its roles as
//! policies, in the order in which Mosquitto tries them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rollcall_access::mosquitto::{literal, pattern};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::error::Error;
use crate::plan::{LAST, Plan, exactly, joined};
use crate::report::Verdict::{Differs, LeftOut, Wider};
use crate::source;

/// The types of rules with our action and way to match. Literal subscriptions are tried before patterns.
const TYPES: [(&str, &str, Option<&str>); 4] = [
    ("publishClientSend", "pub", None),
    ("publishClientReceive", "receive", None),
    ("subscribeLiteral", "sub", Some("exact")),
    ("subscribePattern", "sub", Some("within")),
];

#[derive(Default, Deserialize)]
#[serde(default)]
struct File {
    #[serde(rename = "defaultACLAccess")]
    defaults: BTreeMap<String, bool>,
    clients: Vec<Client>,
    groups: Vec<Group>,
    roles: Vec<Role>,
    #[serde(rename = "anonymousGroup")]
    anonymous_group: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Client {
    username: String,
    clientid: Option<String>,
    disabled: bool,
    encoded_password: Option<String>,
    password: Option<String>,
    salt: String,
    iterations: u32,
    roles: Vec<Link>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Group {
    groupname: String,
    roles: Vec<Link>,
    clients: Vec<Link>,
}

/// Names a role of a client or a group, or a member of a group.
#[derive(Deserialize)]
struct Link {
    #[serde(alias = "rolename", alias = "username")]
    name: String,
    priority: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Role {
    rolename: String,
    allowwildcardsubs: Option<bool>,
    acls: Vec<Rule>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rule {
    acltype: String,
    topic: String,
    priority: i64,
    allow: bool,
}

impl Link {
    fn rank(&self) -> Reverse<i64> {
        Reverse(self.priority.unwrap_or(-1))
    }
}

fn in_order(roles: &[Link]) -> impl Iterator<Item = &str> {
    let sorted: BTreeSet<_> = roles.iter().map(|link| (link.rank(), link.name.as_str())).collect();
    sorted.into_iter().map(|(_, name)| name)
}

fn effect(allows: bool) -> &'static str {
    if allows { "allow" } else { "deny" }
}

pub fn translate(what: &str, path: &Path, plan: &mut Plan) -> Result<(), Error> {
    // The parser's own message may quote a hash.
    let wrong = |line| Error::at(path.display(), format!("line {line}: this is not the JSON of dynamic security"));
    let file: File = serde_json::from_str(&source::read(path)?).map_err(|error| wrong(error.line()))?;
    let roles: BTreeMap<&str, _> = file.roles.iter().map(|role| (&*role.rolename, role.policies(plan))).collect();
    let mut unused: BTreeSet<&str> = roles.keys().copied().collect();
    let mut give = |who: &Value, role: &str, plan: &mut Plan| {
        unused.remove(role);
        for policy in roles.get(role).into_iter().flatten() {
            plan.policy(&format!("the role {role}"), joined(who, policy));
        }
    };
    let mut groups = BTreeMap::<&str, BTreeMap<_, &Group>>::new();
    for group in &file.groups {
        for member in &group.clients {
            groups.entry(&member.name).or_default().insert((member.rank(), &group.groupname), group);
        }
    }
    for client in &file.clients {
        let who = exactly("username", &client.username);
        client.add(&who, plan);
        let groups = groups.get(&*client.username).into_iter().flat_map(BTreeMap::values);
        let all = in_order(&client.roles).chain(groups.flat_map(|group| in_order(&group.roles)));
        all.for_each(|role| give(&who, role, plan));
    }
    if let Some(group) = file.groups.iter().find(|group| Some(&group.groupname) == file.anonymous_group.as_ref()) {
        in_order(&group.roles).for_each(|role| give(&json!({ "anonymous": true }), role, plan));
    }
    unused.iter().for_each(|role| plan.note(LeftOut, format!("the role {role}"), "nobody has it"));
    let allows = |kind: &str| file.defaults.get(kind).copied().unwrap_or(false);
    for (kind, action) in [("publishClientSend", "pub"), ("publishClientReceive", "receive"), ("subscribe", "sub")] {
        plan.policy(kind, json!({ "priority": LAST, "effect": effect(allows(kind)), "actions": [action] }));
    }
    if !allows("unsubscribe") {
        plan.note(Wider, "defaultACLAccess.unsubscribe", "clients may always unsubscribe");
    }
    plan.note(Wider, "shared subscriptions", "a client that may subscribe to a filter may also share it");
    let result = format!("users: {}; their groups and roles become {} policies", plan.users.len(), plan.policies.len());
    plan.note(Differs, what, result);
    plan.opens_last = true;
    Ok(())
}

impl Client {
    fn add(&self, who: &Value, plan: &mut Plan) {
        let what = format!("the user {}", self.username);
        let older = self.password.as_ref().map(|hash| format!("$7${}${}${hash}", self.iterations, self.salt));
        plan.user(&self.username, self.encoded_password.clone().or(older).ok_or("it has no password".into()), false);
        if self.disabled {
            plan.note(Differs, &what, "it is disabled by a block rule");
            plan.block(&what, who.clone());
        }
        if let Some(client_id) = self.clientid.as_ref().filter(|id| !id.is_empty()) {
            for (who, allows) in [(&joined(who, &exactly("client_id", client_id)), true), (who, false)] {
                plan.policy(&what, joined(who, &json!({ "effect": effect(allows), "actions": ["connect"] })));
            }
        }
    }
}

impl Role {
    /// The role's rules as policies. The caller adds the user that they apply to.
    fn policies(&self, plan: &mut Plan) -> Vec<Value> {
        let what = format!("the role {}", self.rolename);
        if self.allowwildcardsubs == Some(false) {
            plan.note(Wider, &what, "allowwildcardsubs has no effect: its rules alone decide about wildcards");
        }
        for rule in &self.acls {
            if !TYPES.iter().any(|(kind, ..)| rule.acltype.eq_ignore_ascii_case(kind)) {
                let verdict = if rule.allow { LeftOut } else { Wider };
                plan.note(verdict, &what, format!("{}: clients may always unsubscribe", rule.acltype));
            } else if rule.allow && pattern(&rule.topic) != literal(&rule.topic) {
                plan.note(Wider, &what, "%c and %u are filled in, which Mosquitto only does since version 2.1");
            }
        }
        let mut policies = Vec::new();
        for (kind, action, matching) in TYPES {
            let mut rules: Vec<_> = self.acls.iter().filter(|rule| rule.acltype.eq_ignore_ascii_case(kind)).collect();
            rules.sort_by_key(|rule| Reverse(rule.priority));
            for alike in rules.chunk_by(|one, next| one.allow == next.allow) {
                let resource = if matching == Some("exact") { literal } else { pattern };
                let resources: Vec<_> = alike.iter().map(|rule| resource(&rule.topic)).collect();
                let policy = json!({ "effect": effect(alike[0].allow), "actions": [action], "resources": resources });
                policies.push(joined(&policy, &matching.map(|how| json!({ "match": how })).unwrap_or_default()));
            }
        }
        policies
    }
}
