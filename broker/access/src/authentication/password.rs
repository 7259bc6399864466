//! Password accounts and password verification.
//!
//! Only hashes are stored. Hashing is expensive, so it is limited in concurrency and per source address: a flood of
//! failed logins must not lock other clients out.

use std::net::IpAddr;
use std::num::NonZero;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use argon2::Argon2;
use argon2::password_hash::{Error, PasswordHasher as _};
use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_util::cache::{LruCache, lru_cache};
use rollcall_util::clock::boottime;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::scram::ScramVerifier;
use crate::buckets::{BucketRate, SourceRateLimiter};
use crate::certificate::fingerprint;
use crate::hash::HashError;
use crate::{Refusal, hash};

/// The capacity of the cache of verified passwords, which saves hashing on later logins.
const MAX_CACHED_PASSWORDS: usize = 1 << 20;

/// The hash of a random password. It is verified for unknown users, so that their failed logins take the usual time.
static DUMMY_HASH: LazyLock<String> = LazyLock::new(|| {
    let account = Account::with_password(&rand::random::<u128>().to_string(), false);
    account.map(|account| account.password_hash).unwrap_or_default()
});

/// A user's credentials, as stored in the registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// The password hash, in one of the formats that [`hash`] supports.
    password_hash: String,
    /// The verifier for clients that authenticate with SCRAM-SHA-256.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) scram: Option<ScramVerifier>,
    /// Whether the user is exempt from all policies about topics.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub superuser: bool,
    /// The fingerprint of an imported hash that was replaced during a login. It proves that the password itself is
    /// unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "replaced")]
    replaced_hash_fingerprint: Option<String>,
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
            password_hash: password_hash.to_owned(),
            scram: None,
            superuser: false,
            replaced_hash_fingerprint: None,
        })
    }

    pub fn password_hash(&self) -> &str {
        &self.password_hash
    }

    /// Returns whether the account uses features that nodes below the feature level `MIGRATION` cannot read.
    pub fn needs_migration_level(&self) -> bool {
        self.superuser || self.replaced_hash_fingerprint.is_some() || !hash::is_argon2id(&self.password_hash)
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
    fn into_rehashed(self, password: &[u8]) -> Result<Self, Error> {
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

    pub fn has_scram(&self) -> bool {
        self.scram.is_some()
    }
}

/// Verifies passwords, with a cache of successful logins and a rate limit on failed ones.
pub struct PasswordVerifier {
    /// Keys the cache. It is random for each run, so cache entries are useless outside this process.
    cache_secret: [u8; 32],
    /// The cache keys of the account and password pairs that have been verified.
    verified: Mutex<LruCache<[u8; 32], ()>>,
    /// Limits concurrent hashing to half of the CPUs.
    hash_permits: Semaphore,
    /// The number of logins that are being hashed or wait for a permit.
    waiting: AtomicUsize,
    max_waiting: usize,
    /// The rate limit on failed logins per source address.
    failed_logins: SourceRateLimiter,
}

impl PasswordVerifier {
    pub fn new(config: &config::AccessSection) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        PasswordVerifier {
            cache_secret: rand::random(),
            verified: Mutex::new(lru_cache(MAX_CACHED_PASSWORDS)),
            hash_permits: Semaphore::new(processors.div_ceil(2)),
            waiting: AtomicUsize::new(0),
            max_waiting: config.max_pending_password_checks,
            failed_logins: SourceRateLimiter::per_source_only(BucketRate {
                burst: config.failed_login_burst,
                per_second: config.failed_login_rate,
            }),
        }
    }

    /// Returns whether this password has already been verified for this account.
    fn is_cached(&self, account: &[u8], password: &[u8]) -> bool {
        let cache_key = self.cache_key(account, password);
        self.verified.lock().get(&cache_key).is_some()
    }

    fn cache_key(&self, account: &[u8], password: &[u8]) -> [u8; 32] {
        let length = (account.len() as u64).to_le_bytes();
        let digest = Sha256::new().chain_update(self.cache_secret).chain_update(length).chain_update(account);
        digest.chain_update(password).finalize().into()
    }

    /// Verifies `password` against a serialized account. This is slow unless the pair is cached.
    ///
    /// # Errors
    /// Returns [`Refusal::NotAuthenticated`] for a wrong password, [`Refusal::TooManyFailedLogins`] if `source` has failed too
    /// often, and [`Refusal::Busy`] if too many logins are waiting.
    pub async fn check(&self, account: &[u8], password: &[u8], source: IpAddr) -> Result<(), Refusal> {
        if self.is_cached(account, password) {
            return Ok(());
        }
        let Ok(Account { password_hash, .. }) = serde_json::from_slice(account) else {
            tracing::error!("failed to parse user entry; set the password again");
            return Err(Refusal::NotAuthenticated);
        };
        self.verify_hash(password_hash, password.to_vec(), source).await?;
        self.insert_into_cache(account, password);
        Ok(())
    }

    fn insert_into_cache(&self, account: &[u8], password: &[u8]) {
        let cache_key = self.cache_key(account, password);
        self.verified.lock().put(cache_key, ());
    }

    /// Rehashes `password` with argon2id and returns the new serialized account, for which the password is cached as
    /// verified.
    pub async fn rehash(&self, account: Account, password: Vec<u8>) -> Option<Vec<u8>> {
        let _permit = self.hash_permits.acquire().await.ok()?;
        let (account, password) = spawn_blocking(move || (account.into_rehashed(&password), password)).await.ok()?;
        let stored = serde_json::to_vec(&account.ok()?).ok()?;
        self.insert_into_cache(&stored, &password);
        Some(stored)
    }

    /// Returns whether `source` is below its limit of failed logins. Methods that do not hash, such as SCRAM, call this
    /// themselves.
    pub fn allows_attempt(&self, source: IpAddr) -> bool {
        self.failed_logins.has_token(source, boottime())
    }

    /// Counts a failed login against the rate limit of `source`.
    pub fn record_failure(&self, source: IpAddr) {
        self.failed_logins.try_acquire(source, boottime());
    }

    /// Rejects a login of a user that does not exist, and takes as long as for one that does.
    ///
    /// # Errors
    /// Always fails, like [`Self::check`] for a wrong password.
    pub async fn check_unknown_user(&self, password: Vec<u8>, source: IpAddr) -> Result<(), Refusal> {
        self.verify_hash(DUMMY_HASH.clone(), password, source).await
    }

    async fn verify_hash(&self, password_hash: String, password: Vec<u8>, source: IpAddr) -> Result<(), Refusal> {
        if !self.allows_attempt(source) {
            return Err(Refusal::TooManyFailedLogins);
        }
        let _waiting = WaitingGuard::try_new(&self.waiting, self.max_waiting).ok_or(Refusal::Busy)?;
        // The semaphore is never closed.
        let Ok(_permit) = self.hash_permits.acquire().await else { return Err(Refusal::Busy) };
        // Check again: other logins from the same address may have failed while this one waited.
        if !self.allows_attempt(source) {
            return Err(Refusal::TooManyFailedLogins);
        }
        let hashed = spawn_blocking(move || {
            let is_valid = hash::verify(&password_hash, &password);
            if !is_valid && !hash::is_argon2id(&password_hash) {
                // Imported hashes are often fast, and a fast refusal would reveal that this user exists.
                std::hint::black_box(hash::verify(&DUMMY_HASH, &password));
            }
            is_valid
        });
        if !matches!(hashed.await, Ok(true)) {
            self.record_failure(source);
            return Err(Refusal::NotAuthenticated);
        }
        Ok(())
    }
}

/// Counts a login as waiting or being hashed until it is dropped.
struct WaitingGuard<'a>(&'a AtomicUsize);

impl<'a> WaitingGuard<'a> {
    fn try_new(count: &'a AtomicUsize, max_waiting: usize) -> Option<Self> {
        let guard = WaitingGuard(count);
        (count.fetch_add(1, Ordering::Relaxed) < max_waiting).then_some(guard)
    }
}

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn valid_password_is_cached_and_failing_source_is_rate_limited() {
        let sources = config::ConfigSources {
            set: vec!["access.failed_login_burst=3".into(), "access.failed_login_rate=1".into()],
            ..config::ConfigSources::default()
        };
        let passwords = PasswordVerifier::new(
            &config::EffectiveConfig::load(&sources).expect("input should be valid").config.access,
        );
        let account = serde_json::to_vec(&Account::with_password("right", false).expect("failed to hash password"))
            .expect("JSON conversion failed");
        let trusted_source = IpAddr::from([10, 0, 0, 1]);
        let failing_source = IpAddr::from([10, 0, 0, 2]);
        assert!(!passwords.is_cached(&account, b"right"));
        while passwords.failed_logins.has_token(failing_source, boottime()) {
            let result = passwords.check(&account, b"wrong", failing_source).await;
            assert_eq!(result, Err(Refusal::NotAuthenticated));
        }
        assert_eq!(
            passwords.check(&account, b"right", failing_source).await,
            Err(Refusal::TooManyFailedLogins),
            "even a valid password is not checked"
        );
        assert_eq!(passwords.check(&account, b"right", trusted_source).await, Ok(()));
        assert!(passwords.is_cached(&account, b"right") && !passwords.is_cached(&account, b"wrong"));
    }
}
