//! Converts Mosquitto's password file into accounts, and its ACL file into policies.

use std::collections::{BTreeMap, HashSet};

use rollcall_proto::topic::{self, TopicError};
use rollcall_util::glob;

use super::certificate::fingerprint;
use super::hash::HashError;
use super::{Account, Policy, PolicyAction, PolicyEffect, PolicyError};

/// An error in one line of a users file or an ACL file.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct LineError {
    pub line: usize,
    pub reason: LineErrorKind,
}

/// Why a line of a users file or an ACL file is invalid. The message never quotes a password or a hash.
#[derive(Debug, thiserror::Error)]
pub enum LineErrorKind {
    #[error("this is not username:hash")]
    MissingColon,
    #[error("the username is missing")]
    MissingUsername,
    #[error("the user {0:?} is in the file twice")]
    DuplicateUser(String),
    #[error("a hash must follow the colon; mosquitto_passwd -U FILE hashes plain passwords")]
    PlainPassword,
    #[error(transparent)]
    InvalidHash(#[from] HashError),
    #[error("write user NAME, topic [ACCESS] TOPIC or pattern [ACCESS] TOPIC")]
    UnknownDirective,
    #[error("{0:?} is not one of read, write, readwrite and deny")]
    UnknownAccessKeyword(String),
    #[error("{filter:?}: {source}")]
    InvalidFilter { filter: String, source: TopicError },
    /// Only the parser's message is kept, because its full error quotes the line.
    #[error("{message}")]
    TomlSyntax { message: String },
    #[error("each user is a table [users.NAME] with password_hash = \"…\", and maybe superuser = true")]
    MalformedTomlUser,
    #[error("{name}: {source}")]
    InvalidUser { name: String, source: HashError },
    #[error("{name}: {source}")]
    InvalidPolicy { name: String, source: PolicyError },
}

// Policy priorities that reproduce Mosquitto's order of evaluation. Among topics and among patterns, `deny` comes first
// wherever it is in the file, so allow rules use the next number.
const TOPIC_PRIORITY: u32 = 1_000;
const WILDCARD_NAME_PRIORITY: u32 = 1_002;
const PATTERN_PRIORITY: u32 = 1_003;
const FALLBACK_PRIORITY: u32 = 1_005;

const READ_WRITE_ACTIONS: &[PolicyAction] = &[PolicyAction::Publish, PolicyAction::Receive];
/// The access keywords that may precede a topic, with their meaning.
const ACCESS_KEYWORDS: [(&str, PolicyEffect, &[PolicyAction]); 4] = [
    ("deny", PolicyEffect::Deny, READ_WRITE_ACTIONS),
    ("read", PolicyEffect::Allow, &[PolicyAction::Receive]),
    ("write", PolicyEffect::Allow, &[PolicyAction::Publish]),
    ("readwrite", PolicyEffect::Allow, READ_WRITE_ACTIONS),
];
/// Longer usernames are replaced by their hash in the name of a generated policy.
const MAX_USERNAME_BYTES_IN_POLICY_NAME: usize = 200;

/// Returns the lines that are neither empty nor comments, trimmed and with their line numbers.
pub fn content_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(str::trim_ascii)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Parses a Mosquitto password file into usernames and accounts, in file order.
///
/// # Errors
/// Reports the first invalid line. The line is not quoted, because it may contain a password.
pub fn parse_password_file(text: &str) -> Result<Vec<(String, Account)>, LineError> {
    let mut known = HashSet::new();
    let mut parse_user = |text: &str| {
        let (name, hash) = text.split_once(':').ok_or(LineErrorKind::MissingColon)?;
        let name = name.trim_ascii();
        let hash = hash.trim_ascii();
        if name.is_empty() {
            return Err(LineErrorKind::MissingUsername);
        }
        if !known.insert(name.to_owned()) {
            return Err(LineErrorKind::DuplicateUser(name.to_owned()));
        }
        if !hash.starts_with('$') {
            return Err(LineErrorKind::PlainPassword);
        }
        Ok((name.to_owned(), Account::with_hash(hash)?))
    };
    content_lines(text).map(|(line, text)| parse_user(text).map_err(|reason| LineError { line, reason })).collect()
}

/// Converts a topic filter into a policy resource, escaping anything that looks like a variable.
pub fn literal_resource(filter: &str) -> String {
    filter.replace("${", "${$}{")
}

/// Converts a Mosquitto pattern into a policy resource, translating `%c` and `%u` into variables.
pub fn pattern_resource(filter: &str) -> String {
    literal_resource(filter).replace("%c", "${ClientId}").replace("%u", "${Username}")
}

/// Converts a Mosquitto ACL file into named policies with the same effect.
///
/// Every subscription is granted, and a message is only published or received if a line allows it. The policies do not
/// cover connecting.
///
/// # Errors
/// Reports the first invalid line.
pub fn parse_acl_file(text: &str) -> Result<Vec<(String, Policy)>, LineError> {
    let mut policies = BTreeMap::new();
    let mut user = None;
    let mut has_patterns = false;
    for (line, text) in content_lines(text) {
        let line_error = |reason| LineError { line, reason };
        let (scope, rest) = match split_first_word(text) {
            Some(("user", name)) => {
                user = Some(name);
                continue;
            }
            Some(("topic", rest)) => (user.map_or(AclScope::Anonymous, AclScope::User), rest),
            Some(("pattern", rest)) => {
                has_patterns = true;
                (AclScope::Pattern, rest)
            }
            _ => return Err(line_error(LineErrorKind::UnknownDirective)),
        };
        add_acl_line(&mut policies, scope, rest).map_err(line_error)?;
    }
    if has_patterns {
        // Mosquitto applies no pattern to a client with a wildcard in its username or client id, not even a pattern
        // without variables.
        for (word, names) in [("plus", "*+*"), ("hash", "*#*")] {
            let deny = || policy_for_all_topics(WILDCARD_NAME_PRIORITY, PolicyEffect::Deny, READ_WRITE_ACTIONS);
            policies.insert(format!("acl-{word}-in-username"), Policy { username: Some(names.into()), ..deny() });
            policies.insert(format!("acl-{word}-in-client-id"), Policy { client_id: Some(names.into()), ..deny() });
        }
    }
    policies.insert(
        "acl-subscribe".into(),
        policy_for_all_topics(FALLBACK_PRIORITY, PolicyEffect::Allow, &[PolicyAction::Subscribe]),
    );
    policies.insert(
        "acl-otherwise".into(),
        policy_for_all_topics(FALLBACK_PRIORITY, PolicyEffect::Deny, READ_WRITE_ACTIONS),
    );
    Ok(policies.into_iter().collect())
}

/// The clients that a line applies to.
#[derive(Clone, Copy)]
enum AclScope<'a> {
    Anonymous,
    User(&'a str),
    Pattern,
}

/// Adds an `[ACCESS] TOPIC` rule to the policy for this scope and access keyword.
fn add_acl_line(policies: &mut BTreeMap<String, Policy>, scope: AclScope<'_>, text: &str) -> Result<(), LineErrorKind> {
    let (word, filter) = split_first_word(text).unwrap_or(("readwrite", text));
    let keyword = ACCESS_KEYWORDS.into_iter().find(|(known, ..)| *known == word);
    let (_, effect, actions) = keyword.ok_or_else(|| LineErrorKind::UnknownAccessKeyword(word.to_owned()))?;
    topic::validate_filter(filter)
        .map_err(|source| LineErrorKind::InvalidFilter { filter: filter.to_owned(), source })?;
    // Mosquitto ignores such a line, but its purpose can only be to keep clients out of the group.
    let denies_group = effect == PolicyEffect::Deny && filter.starts_with(topic::SHARE_PREFIX);
    let (word, actions) = if denies_group { ("deny-group", &[PolicyAction::Subscribe][..]) } else { (word, actions) };
    let policy_at =
        |priority: u32| policy_for_all_topics(priority + u32::from(effect == PolicyEffect::Allow), effect, actions);
    let (clients, policy, resource) = match scope {
        AclScope::Anonymous => (
            "anonymous".to_owned(),
            Policy { anonymous: Some(true), ..policy_at(TOPIC_PRIORITY) },
            literal_resource(filter),
        ),
        AclScope::User(name) => {
            let is_plain = name.len() <= MAX_USERNAME_BYTES_IN_POLICY_NAME && !name.contains(char::is_control);
            let label = if is_plain { name.to_owned() } else { fingerprint(name.as_bytes()) };
            let policy =
                Policy { username: Some(name.into()), literal: glob::has_wildcard(name), ..policy_at(TOPIC_PRIORITY) };
            (format!("user-{label}"), policy, literal_resource(filter))
        }
        // Mosquitto skips such a pattern for clients without a username, even if it denies.
        AclScope::Pattern if filter.contains("%u") => (
            "pattern-users".to_owned(),
            Policy { anonymous: Some(false), ..policy_at(PATTERN_PRIORITY) },
            pattern_resource(filter),
        ),
        AclScope::Pattern => ("pattern".to_owned(), policy_at(PATTERN_PRIORITY), pattern_resource(filter)),
    };
    policies.entry(format!("acl-{clients}-{word}")).or_insert(policy).resources.push(resource);
    Ok(())
}

fn policy_for_all_topics(priority: u32, effect: PolicyEffect, actions: &[PolicyAction]) -> Policy {
    Policy { priority, actions: actions.to_vec(), ..Policy::new(effect, PolicyAction::Publish, Vec::new()) }
}

/// Splits off the first word. Returns `None` if there is only one.
pub fn split_first_word(text: &str) -> Option<(&str, &str)> {
    text.split_once([' ', '\t']).map(|(word, rest)| (word, rest.trim_ascii()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_line_and_never_quote_a_password() {
        for invalid in ["user", "topic", "topic reed a", "pattern read a/#/b", "eve:s3cret"] {
            let error = parse_acl_file(&format!("# rules\n\n{invalid}\n")).expect_err(invalid);
            assert!(error.line == 3 && !error.to_string().contains("s3cret"), "{error}");
        }
        let good = format!("bob:$6$c2FsdA==${}==", "A".repeat(86));
        for invalid in ["s3cret", "eve:s3cret", "eve:$s3cret", "eve:", &good[3..], &good, &good[1..60]] {
            let error = parse_password_file(&format!("{good}\n\n{invalid}\n")).expect_err(invalid);
            assert!(error.line == 3 && !error.to_string().contains("s3cret"), "{error}");
        }
    }
}
