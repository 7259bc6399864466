//! Translates the JSON file of Mosquitto's dynamic security plugin.
//!
//! Rollcall has no roles, so each user gets the rules of its roles as policies, in the order in which Mosquitto
//! evaluates them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rollcall_access::mosquitto::{literal_resource, pattern_resource};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::import::error::ImportError;
use crate::import::plan::{FALLBACK_PRIORITY, ImportPlan, exact_match, merge_objects};
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped};
use crate::import::source;

/// Each ACL type with our action and match mode. Literal subscriptions are evaluated before patterns.
const ACL_TYPES: [(&str, &str, Option<&str>); 4] = [
    ("publishClientSend", "pub", None),
    ("publishClientReceive", "receive", None),
    ("subscribeLiteral", "sub", Some("exact")),
    ("subscribePattern", "sub", Some("within")),
];

#[derive(Default, Deserialize)]
#[serde(default)]
struct DynamicSecurityFile {
    #[serde(rename = "defaultACLAccess")]
    defaults: BTreeMap<String, bool>,
    clients: Vec<ClientRecord>,
    groups: Vec<GroupRecord>,
    roles: Vec<RoleRecord>,
    #[serde(rename = "anonymousGroup")]
    anonymous_group: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClientRecord {
    username: String,
    clientid: Option<String>,
    disabled: bool,
    encoded_password: Option<String>,
    password: Option<String>,
    salt: String,
    iterations: u32,
    roles: Vec<PrioritizedName>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GroupRecord {
    groupname: String,
    roles: Vec<PrioritizedName>,
    clients: Vec<PrioritizedName>,
}

/// A reference to a role or to a group's member, with its priority.
#[derive(Deserialize)]
struct PrioritizedName {
    #[serde(alias = "rolename", alias = "username")]
    name: String,
    priority: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RoleRecord {
    rolename: String,
    allowwildcardsubs: Option<bool>,
    acls: Vec<AclRecord>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AclRecord {
    acltype: String,
    topic: String,
    priority: i64,
    allow: bool,
}

impl PrioritizedName {
    /// Returns a key that sorts the highest priority first. A missing priority counts as -1.
    fn sort_key(&self) -> Reverse<i64> {
        Reverse(self.priority.unwrap_or(-1))
    }
}

fn names_by_priority(roles: &[PrioritizedName]) -> impl Iterator<Item = &str> {
    let sorted: BTreeSet<_> = roles.iter().map(|link| (link.sort_key(), link.name.as_str())).collect();
    sorted.into_iter().map(|(_, name)| name)
}

fn effect_name(allows: bool) -> &'static str {
    if allows { "allow" } else { "deny" }
}

/// Adds the users, block rules and policies of the dynamic security file at `path` to `plan`.
pub fn translate(subject: &str, path: &Path, plan: &mut ImportPlan) -> Result<(), ImportError> {
    // The parser's own message may quote a hash.
    let invalid_json =
        |line| ImportError::input(path.display(), format!("line {line}: this is not the JSON of dynamic security"));
    let file: DynamicSecurityFile =
        serde_json::from_str(&source::read(path)?).map_err(|error| invalid_json(error.line()))?;
    let roles: BTreeMap<&str, _> = file.roles.iter().map(|role| (&*role.rolename, role.policies(plan))).collect();
    let mut unused: BTreeSet<&str> = roles.keys().copied().collect();
    let mut grant_role = |principal: &Value, role: &str, plan: &mut ImportPlan| {
        unused.remove(role);
        for policy in roles.get(role).into_iter().flatten() {
            plan.add_policy(&format!("the role {role}"), merge_objects(principal, policy));
        }
    };
    let mut groups = BTreeMap::<&str, BTreeMap<_, &GroupRecord>>::new();
    for group in &file.groups {
        for member in &group.clients {
            groups.entry(&member.name).or_default().insert((member.sort_key(), &group.groupname), group);
        }
    }
    for client in &file.clients {
        let principal = exact_match("username", &client.username);
        client.add_to_plan(&principal, plan);
        let groups = groups.get(&*client.username).into_iter().flat_map(BTreeMap::values);
        let role_names =
            names_by_priority(&client.roles).chain(groups.flat_map(|group| names_by_priority(&group.roles)));
        role_names.for_each(|role| grant_role(&principal, role, plan));
    }
    if let Some(group) = file.groups.iter().find(|group| Some(&group.groupname) == file.anonymous_group.as_ref()) {
        names_by_priority(&group.roles).for_each(|role| grant_role(&json!({ "anonymous": true }), role, plan));
    }
    unused.iter().for_each(|role| plan.note(Skipped, format!("the role {role}"), "nobody has it"));
    let allows = |kind: &str| file.defaults.get(kind).copied().unwrap_or(false);
    for (kind, action) in [("publishClientSend", "pub"), ("publishClientReceive", "receive"), ("subscribe", "sub")] {
        plan.add_policy(
            kind,
            json!({ "priority": FALLBACK_PRIORITY, "effect": effect_name(allows(kind)), "actions": [action] }),
        );
    }
    if !allows("unsubscribe") {
        plan.note(MorePermissive, "defaultACLAccess.unsubscribe", "clients may always unsubscribe");
    }
    plan.note(MorePermissive, "shared subscriptions", "a client that may subscribe to a filter may also share it");
    let result = format!("users: {}; their groups and roles become {} policies", plan.users.len(), plan.policies.len());
    plan.note(Different, subject, result);
    plan.defers_connect_policy = true;
    Ok(())
}

impl ClientRecord {
    /// Adds the user, a block rule if it is disabled, and policies that restrict it to its client id if it has one.
    fn add_to_plan(&self, principal: &Value, plan: &mut ImportPlan) {
        let subject = format!("the user {}", self.username);
        let legacy_hash = self.password.as_ref().map(|hash| format!("$7${}${}${hash}", self.iterations, self.salt));
        match self.encoded_password.clone().or(legacy_hash) {
            Some(hash) => plan.add_user(&self.username, &hash, false),
            None => plan.skip_user(&self.username, "it has no password"),
        }
        if self.disabled {
            plan.note(Different, &subject, "it is disabled by a block rule");
            plan.add_block_rule(&subject, principal.clone());
        }
        if let Some(client_id) = self.clientid.as_ref().filter(|id| !id.is_empty()) {
            for (principal, allows) in
                [(&merge_objects(principal, &exact_match("client_id", client_id)), true), (principal, false)]
            {
                plan.add_policy(
                    &subject,
                    merge_objects(principal, &json!({ "effect": effect_name(allows), "actions": ["connect"] })),
                );
            }
        }
    }
}

impl RoleRecord {
    /// Converts the role's rules to policies. The caller adds the user that they apply to.
    fn policies(&self, plan: &mut ImportPlan) -> Vec<Value> {
        let subject = format!("the role {}", self.rolename);
        if self.allowwildcardsubs == Some(false) {
            plan.note(
                MorePermissive,
                &subject,
                "allowwildcardsubs has no effect: its rules alone decide about wildcards",
            );
        }
        for rule in &self.acls {
            if !ACL_TYPES.iter().any(|(kind, ..)| rule.acltype.eq_ignore_ascii_case(kind)) {
                let outcome = if rule.allow { Skipped } else { MorePermissive };
                plan.note(outcome, &subject, format!("{}: clients may always unsubscribe", rule.acltype));
            } else if rule.allow && pattern_resource(&rule.topic) != literal_resource(&rule.topic) {
                plan.note(
                    MorePermissive,
                    &subject,
                    "%c and %u are filled in, which Mosquitto only does since version 2.1",
                );
            }
        }
        let mut policies = Vec::new();
        for (kind, action, matching) in ACL_TYPES {
            let mut rules: Vec<_> = self.acls.iter().filter(|rule| rule.acltype.eq_ignore_ascii_case(kind)).collect();
            rules.sort_by_key(|rule| Reverse(rule.priority));
            for same_effect in rules.chunk_by(|rule, next| rule.allow == next.allow) {
                let resource = if matching == Some("exact") { literal_resource } else { pattern_resource };
                let resources: Vec<_> = same_effect.iter().map(|rule| resource(&rule.topic)).collect();
                let policy =
                    json!({ "effect": effect_name(same_effect[0].allow), "actions": [action], "resources": resources });
                policies.push(merge_objects(&policy, &matching.map(|how| json!({ "match": how })).unwrap_or_default()));
            }
        }
        policies
    }
}
