//! Converts the password and ACL files of mosquitto-go-auth. They resemble Mosquitto's, but have different hashes and
//! rules.

use std::collections::BTreeMap;

use rollcall_access::Account;
use rollcall_access::hash::from_go_auth;
use rollcall_access::mosquitto::{content_lines, literal_resource, pattern_resource, split_first_word};
use serde_json::{Value, json};

use super::PluginOptions;
use crate::import::error::ImportError;
use crate::import::mosquitto::conf::ConfLine;
use crate::import::mosquitto::security::{AccessFile, placeholder_if_empty};
use crate::import::plan::{ImportPlan, exact_match, merge_objects, parse_policy};
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped};
use crate::import::source::{self, PathResolver};

const DENY_PRIORITY: u32 = 1_000;
const ALLOW_PRIORITY: u32 = 1_001;
/// The priority of the catch-all policy that denies what no rule allows.
const DEFAULT_PRIORITY: u32 = 1_002;
const ALL_ACTIONS: &[&str] = &["pub", "sub", "receive"];

/// Converts the plugin's password file to our hash notation. Returns `None` if none is configured.
pub(super) fn translate_users(
    options: &mut PluginOptions<'_>,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<Option<AccessFile>, ImportError> {
    let Some(line) = options.take_line("files_password_path").or_else(|| options.take_line("password_path")) else {
        return Ok(None);
    };
    let prefix = if options.take_value("files_hasher", plan).is_some() { "files_" } else { "" };
    options.take_value("hasher", plan);
    let has_text_salt = options.take_value(&format!("{prefix}hasher_salt_encoding"), plan).as_deref() == Some("utf-8");
    let mut accounts = BTreeMap::new();
    for (number, entry) in content_lines(&source::read(&root.resolve(&line.value))?) {
        let subject = format!("{line}, line {number}");
        let Some((name, hash)) = entry.split_once(':').filter(|(name, _)| !name.is_empty()) else {
            plan.note(Skipped, subject, "this is not username:hash");
            continue;
        };
        match Account::with_hash(&from_go_auth(hash, has_text_salt)) {
            Ok(account) => drop(accounts.insert(name.to_owned(), account)),
            Err(error) => plan.note(Skipped, subject, error),
        }
    }
    plan.note(Different, &line, "the copy has the same hashes in another notation; new users need mosquitto_passwd");
    let text = accounts.iter().flat_map(|(name, account)| [name, ":", account.password_hash(), "\n"]).collect();
    let subject = format!("{line} (users: {})", accounts.len());
    Ok(Some(AccessFile {
        subject,
        text: placeholder_if_empty(text),
        users: accounts.into_iter().collect(),
        policies: Vec::new(),
    }))
}

/// Whether names with wildcards are denied, and whether the HTTP server decides when no rule of the ACL file matches.
#[derive(Clone, Copy)]
pub(super) struct AclFallback {
    /// `auth_plugin_deny_special_chars`: clients with `+` or `#` in their names may do nothing.
    pub denies_wildcard_names: bool,
    /// Whether the HTTP server decides if no rule matches. Otherwise access is denied.
    pub uses_http_backend: bool,
    /// Whether a database has the rules of its own users, which are evaluated after the file.
    pub uses_database: bool,
}

/// Converts the ACL file that `line` names, if any, and the `fallback` into a TOML file of policies.
pub(super) fn translate_acl(
    line: Option<&ConfLine>,
    users: Option<&AccessFile>,
    fallback: AclFallback,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<AccessFile, ImportError> {
    let subject = line.map_or("go-auth without an ACL file".to_owned(), ConfLine::to_string);
    let mut policies = match line {
        Some(line) => parse_rules(line, users, root, plan)?,
        None => Vec::new(),
    };
    for field in ["username", "client_id"].into_iter().filter(|_| fallback.denies_wildcard_names) {
        policies
            .extend(["*+*", "*#*"].map(|names| {
                merge_objects(&base_policy(DENY_PRIORITY, "deny", ALL_ACTIONS), &json!({ field: names }))
            }));
    }
    if fallback.uses_database {
        let deny_all = base_policy(DEFAULT_PRIORITY, "deny", ALL_ACTIONS);
        policies.push(merge_objects(&deny_all, &json!({ "anonymous": true })));
        for (name, _) in users.iter().flat_map(|file| &file.users) {
            policies.push(merge_objects(&deny_all, &exact_match("username", name)));
        }
    } else if !fallback.uses_http_backend {
        policies.push(base_policy(DEFAULT_PRIORITY, "deny", ALL_ACTIONS));
    }
    let mut named = BTreeMap::new();
    for (index, policy) in policies.into_iter().enumerate() {
        let policy = parse_policy(policy).map_err(|error| ImportError::input(&subject, error))?;
        named.insert(format!("go-auth-{:05}", index + 1), policy);
    }
    let text = toml::to_string(&BTreeMap::from([("policies", &named)]))
        .map_err(|error| ImportError::input(&subject, error))?;
    plan.note(
        Different,
        &subject,
        "its rules become policies in TOML; # does not cover $SYS, and no server overrules a deny",
    );
    Ok(AccessFile { subject, text, policies: named.into_iter().collect(), users: Vec::new() })
}

fn base_policy(priority: u32, effect: &str, actions: &[&str]) -> Value {
    json!({ "priority": priority, "effect": effect, "actions": actions })
}

fn parse_rules(
    line: &ConfLine,
    users: Option<&AccessFile>,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<Vec<Value>, ImportError> {
    let path = root.resolve(&line.value);
    let text = source::read(&path)?;
    let mut policies = Vec::new();
    let mut user = None;
    for (number, entry) in content_lines(&text) {
        let invalid_line = || {
            ImportError::input(
                path.display(),
                format!("line {number}: write user NAME, or topic or pattern [ACCESS] TOPIC"),
            )
        };
        let (word, rest) = split_first_word(entry).ok_or_else(invalid_line)?;
        let (access, filter) = split_first_word(rest).unwrap_or(("readwrite", rest));
        // Unlike in Mosquitto's own file, topics before the first user are for all clients.
        let clients = match (word, user) {
            ("user", _) => {
                user = Some(rest);
                continue;
            }
            ("topic", Some(name)) if users.is_some_and(|file| file.users.iter().all(|(known, _)| known != name)) => {
                continue;
            }
            ("topic", Some(name)) => {
                merge_objects(&exact_match("username", name), &json!({ "resources": [literal_resource(filter)] }))
            }
            ("topic" | "pattern", _) => json!({ "resources": [pattern_resource(filter)] }),
            _ => return Err(invalid_line()),
        };
        let rights = match access {
            "deny" => merge_objects(&base_policy(DENY_PRIORITY, "deny", ALL_ACTIONS), &json!({ "match": "within" })),
            "read" => base_policy(ALLOW_PRIORITY, "allow", &["sub", "receive"]),
            "subscribe" => base_policy(ALLOW_PRIORITY, "allow", &["sub"]),
            "write" => base_policy(ALLOW_PRIORITY, "allow", &["pub"]),
            "readwrite" => base_policy(ALLOW_PRIORITY, "allow", ALL_ACTIONS),
            _ => return Err(invalid_line()),
        };
        if (access, filter) == ("read", "#") {
            plan.note(MorePermissive, format!("{line}, line {number}"), "it also allows a subscription to # itself");
        }
        policies.push(merge_objects(&rights, &clients));
    }
    Ok(policies)
}
