//! Password accounts. Only hashes are stored.

use argon2::Argon2;
use argon2::password_hash::{Error, PasswordHasher as _};
use serde::{Deserialize, Deserializer, Serialize};

use super::scram::ScramVerifier;
use crate::certificate::fingerprint;
use crate::hash::{self, HashError};

/// A user's credentials, as stored in the registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// The password hash, in one of the formats that [`hash`] supports.
    #[serde(deserialize_with = "deserialize_hash")]
    password_hash: String,
    /// The verifier for clients that authenticate with SCRAM-SHA-256.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) scram: Option<ScramVerifier>,
    /// Whether the user is exempt from all policies about topics.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub superuser: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The fingerprint of an imported hash that was replaced during a login. It proves that the password itself is
    /// unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "replaced")]
    replaced_hash_fingerprint: Option<String>,
}

/// A users file may have the hash of a web framework.
fn deserialize_hash<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(hash::normalize(&String::deserialize(deserializer)?))
}

impl Account {
    /// Creates an account by hashing `password`, which is slow on purpose. With `scram`, the password also works with
    /// SCRAM-SHA-256.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn with_password(password: &str, scram: bool) -> Result<Self, Error> {
        let password_hash = Argon2::default().hash_password(password.as_bytes())?.to_string();
        Ok(Account {
            password_hash,
            scram: scram.then(|| ScramVerifier::with_password(password)),
            superuser: false,
            tenant: None,
            replaced_hash_fingerprint: None,
        })
    }

    /// Creates an account from an existing password hash.
    ///
    /// # Errors
    /// See [`hash::check`].
    pub fn with_hash(password_hash: &str) -> Result<Self, HashError> {
        hash::check(password_hash)?;
        Ok(Account {
            password_hash: hash::normalize(password_hash),
            scram: None,
            superuser: false,
            tenant: None,
            replaced_hash_fingerprint: None,
        })
    }

    pub fn password_hash(&self) -> &str {
        &self.password_hash
    }

    /// Returns whether a serialized account from the registry belongs to a superuser.
    pub fn is_superuser(stored: &[u8]) -> bool {
        serde_json::from_slice(stored).is_ok_and(|account: Account| account.superuser)
    }

    /// Returns whether this account's hash was created by rehashing the password of `earlier` during a login.
    pub fn has_replaced(&self, earlier: &Account) -> bool {
        self.replaced_hash_fingerprint
            .as_ref()
            .is_some_and(|replaced| *replaced == fingerprint(earlier.password_hash.as_bytes()))
    }

    /// Returns whether this account is known to have the same password as `earlier`.
    pub fn has_same_password(&self, earlier: &Account) -> bool {
        self.has_replaced(earlier)
            || self.password_hash == earlier.password_hash && self.has_scram() == earlier.has_scram()
    }

    /// Replaces the hash with an argon2id hash of `password`. This is slow.
    pub(super) fn into_rehashed(self, password: &[u8]) -> Result<Self, Error> {
        // The fingerprint is only stored if the old salt, which is discarded, cannot be guessed. Otherwise it would
        // help to brute-force the password.
        let replaced_hash_fingerprint =
            hash::has_strong_salt(&self.password_hash).then(|| fingerprint(self.password_hash.as_bytes()));
        Ok(Account {
            password_hash: Argon2::default().hash_password(password)?.to_string(),
            replaced_hash_fingerprint,
            ..self
        })
    }

    /// Returns whether `password` is known to be the account's password. This is slow.
    pub fn has_password(&self, password: &str) -> bool {
        /// bcrypt ignores what follows.
        const MAX_BCRYPT_BYTES: usize = 72;
        let is_compared_fully = hash::is_argon2id(&self.password_hash) || password.len() < MAX_BCRYPT_BYTES;
        is_compared_fully && hash::verify(&self.password_hash, password.as_bytes())
    }

    pub fn without_scram(self) -> Self {
        Account { scram: None, ..self }
    }

    pub fn has_scram(&self) -> bool {
        self.scram.is_some()
    }
}
