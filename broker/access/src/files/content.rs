//! Parses a users file or an ACL file, in Mosquitto's format or in Rollcall's TOML format.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use toml::Spanned;

use super::id::AccessFileKind;
use crate::{Account, LineError, LineErrorKind, Policy, PolicyError, hash, mosquitto};

/// The text of a users file or an ACL file is invalid.
#[derive(Debug, thiserror::Error)]
pub enum FileContentError {
    #[error("it is empty, as if it were half written; if that is meant, put a comment into it")]
    Empty,
    #[error(transparent)]
    Line(#[from] LineError),
    #[error(transparent)]
    Serialize(#[from] serde_json::Error),
}

/// The parsed content of a users file or an ACL file.
pub struct FileContent {
    /// A hash of the text that ignores its encoding, line endings and whitespace around lines.
    pub version: u64,
    /// A JSON list of names with their accounts or policies.
    pub entries: Bytes,
    /// See [`login_hashes`].
    pub login_hashes: BTreeSet<u64>,
    /// The file's modification time, in milliseconds since the Unix epoch.
    pub modified_at_ms: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UsersFile {
    users: BTreeMap<String, Spanned<Account>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AclFile {
    policies: BTreeMap<String, Spanned<Policy>>,
}

impl FileContent {
    /// Parses a file's text. It is read as TOML if it begins with a `users` or `policies` table, and otherwise in
    /// Mosquitto's format.
    pub fn parse(kind: AccessFileKind, text: &str, modified_at_ms: u64) -> Result<Self, FileContentError> {
        if text.trim().is_empty() {
            return Err(FileContentError::Empty);
        }
        let first = mosquitto::content_lines(text).next().map(|(_, line)| line).unwrap_or_default();
        let is_toml = ["[users", "[policies"].iter().any(|table| first.starts_with(table));
        let entries = match (kind, is_toml) {
            (AccessFileKind::Users, false) => to_json(&mosquitto::parse_password_file(text)?)?,
            (AccessFileKind::Users, true) => to_json(&parse_toml_users(text)?)?,
            (AccessFileKind::Acl, false) => to_json(&mosquitto::parse_acl_file(text)?)?,
            (AccessFileKind::Acl, true) => to_json(&parse_toml_policies(text)?)?,
        };
        let version = hash_lines(text.lines().map(str::trim_ascii).filter(|line| !line.is_empty()));
        Ok(FileContent { version, login_hashes: login_hashes(kind, &entries), entries, modified_at_ms })
    }
}

/// Returns one hash for each pair of username and password hash in `entries`. An ACL file has none.
pub fn login_hashes(kind: AccessFileKind, entries: &[u8]) -> BTreeSet<u64> {
    let users: Vec<(String, Account)> = match kind {
        AccessFileKind::Users => serde_json::from_slice(entries).unwrap_or_default(),
        AccessFileKind::Acl => Vec::new(),
    };
    users.iter().map(|(name, account)| hash_lines([name.as_str(), account.password_hash()])).collect()
}

fn hash_lines<'a>(lines: impl IntoIterator<Item = &'a str>) -> u64 {
    let digest = lines.into_iter().fold(Sha256::new(), |digest, line| digest.chain_update(line).chain_update("\n"));
    digest.finalize().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

fn to_json(entries: &impl Serialize) -> serde_json::Result<Bytes> {
    serde_json::to_vec(entries).map(Bytes::from)
}

fn parse_toml_users(text: &str) -> Result<Vec<(String, Account)>, LineError> {
    // Replace the parser's message, because it may quote a password hash.
    let UsersFile { users } =
        parse_toml(text).map_err(|error| LineError { reason: LineErrorKind::MalformedTomlUser, ..error })?;
    check_entries(text, users, |name, account| {
        hash::check(account.password_hash())
            .map_err(|source| LineErrorKind::InvalidUser { name: name.to_owned(), source })
    })
}

fn parse_toml_policies(text: &str) -> Result<Vec<(String, Policy)>, LineError> {
    let AclFile { policies } = parse_toml(text)?;
    check_entries(text, policies, |name, policy| {
        if let Err(error @ PolicyError::NeverMatches { .. }) = policy.check_effective() {
            tracing::warn!(policy = name, %error, "policy in ACL file has no effect");
        }
        policy.check().map_err(|source| LineErrorKind::InvalidPolicy { name: name.to_owned(), source })
    })
}

fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, LineError> {
    toml::from_str(text).map_err(|error| {
        let offset = error.span().unwrap_or_default().start;
        error_at(text, offset, LineErrorKind::TomlSyntax { message: error.message().into() })
    })
}

fn check_entries<T>(
    text: &str,
    entries: BTreeMap<String, Spanned<T>>,
    check: impl Fn(&str, &T) -> Result<(), LineErrorKind>,
) -> Result<Vec<(String, T)>, LineError> {
    let check_entry = |(name, entry): (String, Spanned<T>)| match check(&name, entry.get_ref()) {
        Ok(()) => Ok((name, entry.into_inner())),
        Err(reason) => Err(error_at(text, entry.span().start, reason)),
    };
    entries.into_iter().map(check_entry).collect()
}

fn error_at(text: &str, offset: usize, reason: LineErrorKind) -> LineError {
    LineError { line: 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count(), reason }
}
