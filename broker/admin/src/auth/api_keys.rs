//! API keys for `/api/v5`, read from a file in EMQX's bootstrap format: one `NAME:SECRET:ROLE` per line.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use rollcall_util::clock::wall_ms;
use rollcall_util::text;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::role::Role;

/// The maximum number of keys in the API key file.
const MAX_API_KEYS: usize = 1_000;
/// Marks a secret in the API key file that is hashed as EMQX stores it. The salt and the SHA-256 of salt and secret
/// follow, in hexadecimal.
const HASHED_SECRET_PREFIX: &str = "$emqx$";
const SALT_HEX_DIGITS: usize = 8;
const DIGEST_HEX_DIGITS: usize = 64;

/// Why the API key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ApiKeyFileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("line {number}: {cause}")]
    InvalidLine { number: usize, cause: ApiKeyLineError },
}

/// Why a line of the API key file is invalid. No variant quotes the line, because any part of it may be a secret.
#[derive(Debug, thiserror::Error)]
pub enum ApiKeyLineError {
    #[error("write NAME:SECRET or NAME:SECRET:ROLE")]
    Malformed,
    #[error("the role must be administrator, operator, publisher or viewer")]
    UnknownRole,
    #[error("only expires=SECONDS may follow the role; scopes are not supported")]
    UnsupportedSuffix,
    #[error("{HASHED_SECRET_PREFIX} must be followed by 72 hexadecimal digits")]
    InvalidHash,
    #[error("an earlier line has the same name")]
    DuplicateName,
    #[error("a file may have {MAX_API_KEYS} keys")]
    TooManyKeys,
}

/// One API key: its permissions, its expiry and the salted hash of its secret.
pub struct ApiKey {
    pub role: Role,
    /// Whether the key has EMQX's role `publisher`, which may do nothing but publish.
    pub is_publish_only: bool,
    salt: u32,
    /// The SHA-256 of salt and secret, in lowercase hexadecimal.
    pub(super) digest: String,
    /// When the key expires, in seconds since the Unix epoch.
    expires_at_secs: u64,
}

impl ApiKey {
    /// Builds an API key from the fields that follow the name in a line of the key file: the secret, and optionally the
    /// role and the expiry.
    fn parse(secret: &str, rest: &[&str]) -> Result<Self, ApiKeyLineError> {
        let (role, is_publish_only) = match rest.first().copied() {
            None | Some("administrator") => (Role::Admin, false),
            Some("operator") => (Role::Operator, false),
            Some("publisher") => (Role::Operator, true),
            Some("viewer") => (Role::Viewer, false),
            Some(_) => return Err(ApiKeyLineError::UnknownRole),
        };
        let expires_at_secs = match rest {
            [] | [_] => Some(u64::MAX),
            [_, last] => last.strip_prefix("expires=").and_then(|seconds| seconds.parse().ok()),
            _ => None,
        };
        let expires_at_secs = expires_at_secs.ok_or(ApiKeyLineError::UnsupportedSuffix)?;
        let (salt, digest) = match secret.strip_prefix(HASHED_SECRET_PREFIX) {
            Some(hash) => parse_salted_hash(hash).ok_or(ApiKeyLineError::InvalidHash)?,
            None => (0, salted_sha256_hex(0, secret)),
        };
        Ok(Self { role, is_publish_only, salt, digest, expires_at_secs })
    }
}

/// Splits a hashed API key secret, without its `$emqx$` prefix, into the salt and the SHA-256 digest. Returns `None` if
/// it is malformed.
fn parse_salted_hash(hash: &str) -> Option<(u32, String)> {
    let (salt, digest) = hash.split_at_checked(SALT_HEX_DIGITS)?;
    let is_well_formed = digest.len() == DIGEST_HEX_DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_well_formed.then_some((u32::from_str_radix(salt, 16).ok()?, digest.to_ascii_lowercase()))
}

fn salted_sha256_hex(salt: u32, secret: &str) -> String {
    hex::encode(Sha256::new().chain_update(salt.to_be_bytes()).chain_update(secret).finalize())
}

/// The configured API keys, by name.
#[derive(Default)]
pub struct ApiKeys(BTreeMap<String, ApiKey>);

impl ApiKeys {
    /// Reads and parses the key file.
    ///
    /// # Errors
    /// If the file cannot be read, or a line is invalid.
    pub fn read(path: &Path) -> Result<Self, ApiKeyFileError> {
        Self::parse(&text::read(path)?)
    }

    fn parse(text: &str) -> Result<Self, ApiKeyFileError> {
        let mut keys = Self::default();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if !line.is_empty() && !line.starts_with('#') {
                keys.parse_and_insert_key_line(line).map_err(|cause| ApiKeyFileError::InvalidLine { number, cause })?;
            }
        }
        Ok(keys)
    }

    fn parse_and_insert_key_line(&mut self, line: &str) -> Result<(), ApiKeyLineError> {
        let fields: Vec<&str> = line.split(':').map(str::trim).collect();
        let (name, key) = match &fields[..] {
            [name, secret, rest @ ..] if !name.is_empty() && !secret.is_empty() => (name, ApiKey::parse(secret, rest)?),
            _ => return Err(ApiKeyLineError::Malformed),
        };
        if self.0.insert((*name).to_owned(), key).is_some() {
            return Err(ApiKeyLineError::DuplicateName);
        }
        if self.0.len() > MAX_API_KEYS { Err(ApiKeyLineError::TooManyKeys) } else { Ok(()) }
    }

    /// Returns the API key with this name, unless it has expired.
    pub fn get_unexpired(&self, name: &str) -> Option<&ApiKey> {
        self.0.get(name).filter(|key| key.expires_at_secs >= wall_ms() / 1000)
    }

    /// Returns the unexpired key with this name if `secret` is its secret.
    pub fn verify(&self, name: &str, secret: &str) -> Option<&ApiKey> {
        self.get_unexpired(name)
            .filter(|key| salted_sha256_hex(key.salt, secret).as_bytes().ct_eq(key.digest.as_bytes()).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_error_names_the_line_without_leaking_the_secret() {
        for invalid_line in [
            "s3cret",
            ":s3cret",
            "b:",
            "a:s3cret",
            "b:half:s3cret",
            "b:$emqx$s3cret",
            "b:s3cret:viewer:monitoring",
            "b:s3cret:viewer:expires=1:more",
        ] {
            let error =
                ApiKeys::parse(&format!("# keys\na:good\n{invalid_line}\n")).err().expect(invalid_line).to_string();
            assert!(error.starts_with("line 3: ") && !error.contains("s3cret"), "{error}");
        }
    }
}
