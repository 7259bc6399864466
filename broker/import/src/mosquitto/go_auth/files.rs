//! The password file and the ACL file of mosquitto-go-auth. They look like Mosquitto's, but have other hashes and rules.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rollcall_access::mosquitto::{lines, literal, pattern};
use rollcall_access::{Account, Policy};
use serde_json::{Value, json};

use super::Options;
use crate::error::Error;
use crate::mosquitto::conf::Line;
use crate::mosquitto::security::{AccessFile, non_empty};
use crate::plan::{Plan, exactly, joined};
use crate::report::Verdict::{Differs, LeftOut, Wider};
use crate::source::{self, Root};

const DENY_PRIORITY: u32 = 1_000;
const ALLOW_PRIORITY: u32 = 1_001;
const DEFAULT_PRIORITY: u32 = 1_002;
const ALL_ACTIONS: &[&str] = &["pub", "sub", "receive"];

pub(super) fn users(options: &mut Options<'_>, root: &Root, plan: &mut Plan) -> Result<Option<AccessFile>, Error> {
    let Some(line) = options.line("files_password_path").or_else(|| options.line("password_path")) else {
        return Ok(None);
    };
    let prefix = if options.value("files_hasher", plan).is_some() { "files_" } else { "" };
    options.value("hasher", plan);
    let has_text_salt = options.value(&format!("{prefix}hasher_salt_encoding"), plan).as_deref() == Some("utf-8");
    let mut accounts = BTreeMap::new();
    for (number, entry) in lines(&source::read(&root.find(&line.value))?) {
        let what = format!("{line}, line {number}");
        let Some((name, hash)) = entry.split_once(':').filter(|(name, _)| !name.is_empty()) else {
            plan.note(LeftOut, what, "this is not username:hash");
            continue;
        };
        match Account::with_hash(&convert_hash(hash, has_text_salt)) {
            Ok(account) => drop(accounts.insert(name.to_owned(), account)),
            Err(why) => plan.note(LeftOut, what, why),
        }
    }
    plan.note(Differs, &line, "the copy has the same hashes in another notation; new users need mosquitto_passwd");
    let text = accounts.iter().flat_map(|(name, account)| [name, ":", account.password_hash(), "\n"]).collect();
    let what = format!("{line} (users: {})", accounts.len());
    Ok(Some(AccessFile { what, text: non_empty(text), users: accounts.into_iter().collect(), policies: Vec::new() }))
}

/// bcrypt and argon2id already have our notation.
fn convert_hash(hash: &str, has_text_salt: bool) -> String {
    let fields: Vec<_> = hash.split('$').filter(|field| !field.is_empty()).collect();
    let (function, iterations, salt, digest) = match fields[..] {
        ["PBKDF2", function, iterations, salt, digest] => (function, iterations, salt, digest),
        ["pbkdf2-sha512", parameters, salt, digest] => {
            let iterations = parameters.split(',').find_map(|parameter| parameter.strip_prefix("i="));
            ("sha512", iterations.unwrap_or(parameters), salt, digest)
        }
        _ => return hash.to_owned(),
    };
    let salt = if has_text_salt { BASE64_STANDARD.encode(salt) } else { salt.to_owned() };
    format!("$pbkdf2-{function}${iterations}${salt}${digest}")
}

/// What applies besides the rules of an ACL file.
#[derive(Clone, Copy)]
pub(super) struct Fallback {
    /// `auth_plugin_deny_special_chars`: clients with `+` or `#` in their names may do nothing.
    pub denies_wildcard_names: bool,
    /// The HTTP server decides where no rule applies. Otherwise that is denied.
    pub asks_server: bool,
}

/// The rules as a file of policies.
pub(super) fn acl(
    line: Option<&Line>,
    users: Option<&AccessFile>,
    fallback: Fallback,
    root: &Root,
    plan: &mut Plan,
) -> Result<AccessFile, Error> {
    let what = line.map_or("go-auth without usable rules".to_owned(), Line::to_string);
    let mut policies = match line {
        Some(line) => rules(line, users, root, plan)?,
        None => Vec::new(),
    };
    for field in ["username", "client_id"].into_iter().filter(|_| fallback.denies_wildcard_names) {
        policies.extend(
            ["*+*", "*#*"].map(|names| joined(&policy(DENY_PRIORITY, "deny", ALL_ACTIONS), &json!({ field: names }))),
        );
    }
    if !fallback.asks_server {
        policies.push(policy(DEFAULT_PRIORITY, "deny", ALL_ACTIONS));
    }
    let mut named = BTreeMap::new();
    for (index, policy) in policies.into_iter().enumerate() {
        let policy: Policy = serde_json::from_value(policy).map_err(|why| Error::at(&what, why))?;
        policy.check().map_err(|why| Error::at(&what, why))?;
        named.insert(format!("go-auth-{:05}", index + 1), policy);
    }
    let text = toml::to_string(&BTreeMap::from([("policies", &named)])).map_err(|why| Error::at(&what, why))?;
    plan.note(
        Differs,
        &what,
        "its rules become policies in TOML; # does not cover $SYS, and no server overrules a deny",
    );
    Ok(AccessFile { what, text, policies: named.into_iter().collect(), users: Vec::new() })
}

fn policy(priority: u32, effect: &str, actions: &[&str]) -> Value {
    json!({ "priority": priority, "effect": effect, "actions": actions })
}

fn rules(line: &Line, users: Option<&AccessFile>, root: &Root, plan: &mut Plan) -> Result<Vec<Value>, Error> {
    let path = root.find(&line.value);
    let text = source::read(&path)?;
    let mut policies = Vec::new();
    let mut user = None;
    for (number, entry) in lines(&text) {
        let wrong =
            || Error::at(path.display(), format!("line {number}: write user NAME, or topic or pattern [ACCESS] TOPIC"));
        let (word, rest) = first_word(entry).ok_or_else(wrong)?;
        let (access, filter) = first_word(rest).unwrap_or(("readwrite", rest));
        // Unlike in Mosquitto's own file, topics before the first user are for all clients.
        let clients = match (word, user) {
            ("user", _) => {
                user = Some(rest);
                continue;
            }
            ("topic", Some(name)) if users.is_some_and(|file| file.users.iter().all(|(known, _)| known != name)) => {
                continue;
            }
            ("topic", Some(name)) => joined(&exactly("username", name), &json!({ "resources": [literal(filter)] })),
            ("topic" | "pattern", _) => json!({ "resources": [pattern(filter)] }),
            _ => return Err(wrong()),
        };
        let rights = match access {
            "deny" => joined(&policy(DENY_PRIORITY, "deny", ALL_ACTIONS), &json!({ "match": "within" })),
            "read" => policy(ALLOW_PRIORITY, "allow", &["sub", "receive"]),
            "subscribe" => policy(ALLOW_PRIORITY, "allow", &["sub"]),
            "write" => policy(ALLOW_PRIORITY, "allow", &["pub"]),
            "readwrite" => policy(ALLOW_PRIORITY, "allow", ALL_ACTIONS),
            _ => return Err(wrong()),
        };
        if (access, filter) == ("read", "#") {
            plan.note(Wider, format!("{line}, line {number}"), "it also allows a subscription to # itself");
        }
        policies.push(joined(&rights, &clients));
    }
    Ok(policies)
}

fn first_word(text: &str) -> Option<(&str, &str)> {
    text.split_once([' ', '\t']).map(|(word, rest)| (word, rest.trim()))
}
