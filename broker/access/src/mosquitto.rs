//! Mosquitto's password file and ACL file, as users and policies.

use std::collections::{BTreeMap, HashSet};

use rollcall_proto::topic;
use rollcall_util::glob;

use super::certificate::fingerprint;
use super::{Account, Action, Effect, Policy};

/// What is wrong in a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct LineError {
    pub line: usize,
    pub why: String,
}

// Priorities, in the order in which Mosquitto decides. Among topics and among patterns, `deny` comes first wherever it
// stands in the file; what allows has the next number.
const TOPICS: u32 = 1_000;
const WILDCARD_NAMES: u32 = 1_002;
const PATTERNS: u32 = 1_003;
const OTHERWISE: u32 = 1_005;

const BOTH: &[Action] = &[Action::Publish, Action::Receive];
/// The words that may stand before a topic.
const RIGHTS: [(&str, Effect, &[Action]); 4] = [
    ("deny", Effect::Deny, BOTH),
    ("read", Effect::Allow, &[Action::Receive]),
    ("write", Effect::Allow, &[Action::Publish]),
    ("readwrite", Effect::Allow, BOTH),
];
/// Bytes of a username that fit into the name of a policy.
const LONGEST_NAME: usize = 200;

/// The lines that are neither empty nor comments, with their numbers.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(str::trim_ascii)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The users of a password file, in its order.
///
/// # Errors
/// The first line that is wrong. It is not quoted, as it may hold a password.
pub fn users(text: &str) -> Result<Vec<(String, Account)>, LineError> {
    let mut known = HashSet::new();
    let mut user = |text: &str| {
        let (name, hash) = text.split_once(':').ok_or("this is not username:hash")?;
        let name = name.trim_ascii();
        let hash = hash.trim_ascii();
        if name.is_empty() {
            return Err("the username is missing".to_owned());
        }
        if !known.insert(name.to_owned()) {
            return Err(format!("the user {name:?} is in the file twice"));
        }
        if !hash.starts_with('$') {
            return Err("a hash must follow the colon; mosquitto_passwd -U FILE hashes plain passwords".to_owned());
        }
        Ok((name.to_owned(), Account::with_hash(hash)?))
    };
    lines(text).map(|(line, text)| user(text).map_err(|why| LineError { line, why })).collect()
}

/// A topic filter as a resource in which nothing is a variable.
pub fn literal(filter: &str) -> String {
    filter.replace("${", "${$}{")
}

/// A topic filter with `%c` and `%u` as a resource.
pub fn pattern(filter: &str) -> String {
    literal(filter).replace("%c", "${ClientId}").replace("%u", "${Username}")
}

/// Policies that decide as Mosquitto does with this ACL file: every subscription is granted, and a message is only
/// published or received if a line allows it. They say nothing about connecting.
///
/// # Errors
/// The first line that is wrong.
pub fn policies(text: &str) -> Result<Vec<(String, Policy)>, LineError> {
    let mut policies = BTreeMap::new();
    let mut user = None;
    let mut has_patterns = false;
    for (line, text) in lines(text) {
        let wrong = |why: String| LineError { line, why };
        let (scope, rest) = match first_word(text) {
            Some(("user", name)) => {
                user = Some(name);
                continue;
            }
            Some(("topic", rest)) => (user.map_or(Scope::Anonymous, Scope::User), rest),
            Some(("pattern", rest)) => {
                has_patterns = true;
                (Scope::Pattern, rest)
            }
            _ => return Err(wrong("write user NAME, topic [ACCESS] TOPIC or pattern [ACCESS] TOPIC".into())),
        };
        add(&mut policies, scope, rest).map_err(wrong)?;
    }
    if has_patterns {
        // No pattern counts for a client with a wildcard in its names, not even one without variables.
        for (word, names) in [("plus", "*+*"), ("hash", "*#*")] {
            let deny = || everything(WILDCARD_NAMES, Effect::Deny, BOTH);
            policies.insert(format!("acl-{word}-in-username"), Policy { username: Some(names.into()), ..deny() });
            policies.insert(format!("acl-{word}-in-client-id"), Policy { client_id: Some(names.into()), ..deny() });
        }
    }
    policies.insert("acl-subscribe".into(), everything(OTHERWISE, Effect::Allow, &[Action::Subscribe]));
    policies.insert("acl-otherwise".into(), everything(OTHERWISE, Effect::Deny, BOTH));
    Ok(policies.into_iter().collect())
}

/// The clients that a line applies to.
#[derive(Clone, Copy)]
enum Scope<'a> {
    Anonymous,
    User(&'a str),
    Pattern,
}

/// Adds `[ACCESS] TOPIC` to the policy for these clients and this access.
fn add(policies: &mut BTreeMap<String, Policy>, scope: Scope<'_>, text: &str) -> Result<(), String> {
    let (word, filter) = first_word(text).unwrap_or(("readwrite", text));
    let right = RIGHTS.into_iter().find(|(known, ..)| *known == word);
    let (_, effect, actions) = right.ok_or_else(|| format!("{word:?} is none of read, write, readwrite and deny"))?;
    topic::validate_filter(filter).map_err(|error| format!("{filter:?}: {error}"))?;
    let at = |priority: u32| everything(priority + u32::from(effect == Effect::Allow), effect, actions);
    let (clients, policy, resource) = match scope {
        Scope::Anonymous => ("anonymous".to_owned(), Policy { anonymous: Some(true), ..at(TOPICS) }, literal(filter)),
        Scope::User(name) => {
            let is_plain = name.len() <= LONGEST_NAME && !name.contains(char::is_control);
            let shown = if is_plain { name.to_owned() } else { fingerprint(name.as_bytes()) };
            let policy = Policy { username: Some(name.into()), literal: glob::has_wildcard(name), ..at(TOPICS) };
            (format!("user-{shown}"), policy, literal(filter))
        }
        // Mosquitto skips it for clients without a username, also where it denies.
        Scope::Pattern if filter.contains("%u") => {
            ("pattern-users".to_owned(), Policy { anonymous: Some(false), ..at(PATTERNS) }, pattern(filter))
        }
        Scope::Pattern => ("pattern".to_owned(), at(PATTERNS), pattern(filter)),
    };
    policies.entry(format!("acl-{clients}-{word}")).or_insert(policy).resources.push(resource);
    Ok(())
}

fn everything(priority: u32, effect: Effect, actions: &[Action]) -> Policy {
    Policy { priority, actions: actions.to_vec(), ..Policy::of(effect, Action::Publish, Vec::new()) }
}

/// `None` if there is only one.
fn first_word(text: &str) -> Option<(&str, &str)> {
    text.split_once([' ', '\t']).map(|(word, rest)| (word, rest.trim_ascii()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_line_is_named_by_its_number_and_no_password_is_quoted() {
        for wrong in ["user", "topic", "topic reed a", "pattern read a/#/b", "eve:s3cret"] {
            let error = policies(&format!("# rules\n\n{wrong}\n")).expect_err(wrong);
            assert!(error.line == 3 && !error.why.contains("s3cret"), "{error}");
        }
        let good = format!("bob:$6$c2FsdA==${}==", "A".repeat(86));
        for wrong in ["s3cret", "eve:s3cret", "eve:$s3cret", "eve:", &good[3..], &good, &good[1..60]] {
            let error = users(&format!("{good}\n\n{wrong}\n")).expect_err(wrong);
            assert!(error.line == 3 && !error.why.contains("s3cret"), "{error}");
        }
    }
}
