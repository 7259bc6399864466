//! Parses a users file or an ACL file, in Mosquitto's format or in Rollcall's TOML format.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use toml::Spanned;

use super::id::AccessFileKind;
use crate::{Account, LineError, LineErrorKind, Policy, PolicyError, hash, mosquitto};

/// Validates the text of a file, and returns its entries as JSON.
pub type FileParser = fn(&str) -> Result<Bytes, FileContentError>;

/// The text of a file is invalid.
#[derive(Debug, thiserror::Error)]
pub enum FileContentError {
    #[error("it is empty, as if it were half written; if that is meant, put a comment into it")]
    Empty,
    #[error(transparent)]
    Line(#[from] LineError),
    #[error(transparent)]
    Serialize(#[from] serde_json::Error),
    /// From the parser of another kind of file.
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

/// The parsed content of a file.
pub struct FileContent {
    /// A hash of the text that ignores its encoding, line endings and whitespace around lines.
    pub version: u64,
    /// The result of its [`FileParser`].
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
    pub fn parse(parser: FileParser, text: &str, modified_at_ms: u64) -> Result<Self, FileContentError> {
        let entries = parser(text)?;
        let version = hash_lines(text.lines().map(str::trim_ascii).filter(|line| !line.is_empty()));
        Ok(FileContent { version, login_hashes: login_hashes(&entries), entries, modified_at_ms })
    }
}

impl AccessFileKind {
    pub(super) fn parser(self) -> FileParser {
        match self {
            AccessFileKind::Users => |text| parse_access_file(AccessFileKind::Users, text),
            AccessFileKind::Acl => |text| parse_access_file(AccessFileKind::Acl, text),
        }
    }
}

/// Returns a list of names with their accounts or policies. The text is read as TOML if it begins with a `users` or
/// `policies` table, and otherwise in Mosquitto's format.
fn parse_access_file(kind: AccessFileKind, text: &str) -> Result<Bytes, FileContentError> {
    if text.trim().is_empty() {
        return Err(FileContentError::Empty);
    }
    let first = mosquitto::content_lines(text).next().map(|(_, line)| line).unwrap_or_default();
    let is_toml = ["[users", "[policies"].iter().any(|table| first.starts_with(table));
    Ok(match (kind, is_toml) {
        (AccessFileKind::Users, false) => to_json(&mosquitto::parse_password_file(text)?)?,
        (AccessFileKind::Users, true) => to_json(&parse_toml_users(text)?)?,
        (AccessFileKind::Acl, false) => to_json(&mosquitto::parse_acl_file(text)?)?,
        (AccessFileKind::Acl, true) => to_json(&parse_toml_policies(text)?)?,
    })
}

/// Returns one hash for each pair of username and password hash in `entries`. Only a users file has any.
pub fn login_hashes(entries: &[u8]) -> BTreeSet<u64> {
    let users: Vec<(String, Account)> = serde_json::from_slice(entries).unwrap_or_default();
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
