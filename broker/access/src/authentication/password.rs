//! Passwords of users. Only their hashes are stored. Hashing is limited, so that wrong logins do not keep
//! others out.

use std::collections::HashSet;
use std::net::IpAddr;
use std::num::NonZero;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use argon2::Argon2;
use argon2::password_hash::{Error, PasswordHasher as _};
use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_util::clock::boottime;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::scram::Verifier;
use crate::buckets::{Buckets, Rate};
use crate::certificate::fingerprint;
use crate::{Refusal, hash};

/// Right passwords that are remembered, so that they need no hashing the next time. When there are more, all are
/// forgotten.
const SEEN: usize = 1 << 20;

/// A hash that no password fits.
static NOBODY: LazyLock<String> = LazyLock::new(|| {
    let account = Account::with_password(&rand::random::<u128>().to_string(), false);
    account.map(|account| account.password_hash).unwrap_or_default()
});

/// A user as it is stored in the registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// In one of the forms of [`hash`].
    password_hash: String,
    /// For clients that authenticate by SCRAM-SHA-256.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) scram: Option<Verifier>,
    /// No policy about topics applies to this user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub superuser: bool,
    /// The fingerprint of another broker's hash that was replaced at a login. It shows that the password is still the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaced: Option<String>,
}

impl Account {
    /// This takes a while, as hashing is slow on purpose. `scram`: the password can also be used with SCRAM-SHA-256.
    ///
    /// # Errors
    /// If the system gives no random numbers.
    pub fn with_password(password: &str, scram: bool) -> Result<Self, Error> {
        let password_hash = Argon2::default().hash_password(password.as_bytes())?.to_string();
        Ok(Account {
            password_hash,
            scram: scram.then(|| Verifier::with_password(password)),
            superuser: false,
            replaced: None,
        })
    }

    /// # Errors
    /// As [`hash::check`].
    pub fn with_hash(password_hash: &str) -> Result<Self, String> {
        hash::check(password_hash)?;
        Ok(Account { password_hash: password_hash.to_owned(), scram: None, superuser: false, replaced: None })
    }

    pub fn password_hash(&self) -> &str {
        &self.password_hash
    }

    /// Whether nodes below the feature level `MIGRATION` could not read it.
    pub fn needs_migration_level(&self) -> bool {
        self.superuser || self.replaced.is_some() || !hash::is_own(&self.password_hash)
    }

    /// `stored`: an account as it is in the registry.
    pub fn is_superuser(stored: &[u8]) -> bool {
        serde_json::from_slice(stored).is_ok_and(|account: Account| account.superuser)
    }

    /// Whether its hash has replaced that of `earlier` at a login.
    pub fn has_replaced(&self, earlier: &Account) -> bool {
        self.replaced.as_ref().is_some_and(|replaced| *replaced == fingerprint(earlier.password_hash.as_bytes()))
    }

    pub fn has_password_of(&self, earlier: &Account) -> bool {
        self.has_replaced(earlier)
            || self.password_hash == earlier.password_hash && self.has_scram() == earlier.has_scram()
    }

    /// The same account with an argon2id hash. This takes a while.
    fn rehashed(self, password: &[u8]) -> Result<Self, Error> {
        // The fingerprint is of no use for guessing only because the old salt is gone.
        let replaced = hash::has_good_salt(&self.password_hash).then(|| fingerprint(self.password_hash.as_bytes()));
        Ok(Account { password_hash: Argon2::default().hash_password(password)?.to_string(), replaced, ..self })
    }

    pub fn has_scram(&self) -> bool {
        self.scram.is_some()
    }
}

pub struct Passwords {
    /// Random for each run, so that what is remembered is of no use outside this process.
    key: [u8; 32],
    seen: Mutex<HashSet<[u8; 32]>>,
    /// As many hashes at once as half of the processors.
    hashing: Semaphore,
    waiting: AtomicUsize,
    most_waiting: usize,
    /// Wrong passwords from each address.
    wrong: Buckets,
}

impl Passwords {
    pub fn new(config: &config::Access) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        Passwords {
            key: rand::random(),
            seen: Mutex::default(),
            hashing: Semaphore::new(processors.div_ceil(2)),
            waiting: AtomicUsize::new(0),
            most_waiting: config.passwords_waiting,
            wrong: Buckets::of_sources(Rate { burst: config.wrong_burst, per_second: config.wrong_rate }),
        }
    }

    /// Whether this password was right for this account before.
    fn has_seen(&self, account: &[u8], password: &[u8]) -> bool {
        self.seen.lock().contains(&self.mark(account, password))
    }

    fn mark(&self, account: &[u8], password: &[u8]) -> [u8; 32] {
        let length = (account.len() as u64).to_le_bytes();
        let digest = Sha256::new().chain_update(self.key).chain_update(length).chain_update(account);
        digest.chain_update(password).finalize().into()
    }

    /// Checks a password. The first time is slow.
    ///
    /// # Errors
    /// [`Refusal::NotAuthenticated`]; [`Refusal::Unchecked`] after too many wrong passwords; [`Refusal::Busy`]
    pub async fn check(&self, account: &[u8], password: &[u8], source: IpAddr) -> Result<(), Refusal> {
        if self.has_seen(account, password) {
            return Ok(());
        }
        let Ok(Account { password_hash, .. }) = serde_json::from_slice(account) else {
            tracing::error!("a user's entry cannot be read: set the password again");
            return Err(Refusal::NotAuthenticated);
        };
        self.hash(password_hash, password.to_vec(), source).await?;
        self.remember(account, password);
        Ok(())
    }

    fn remember(&self, account: &[u8], password: &[u8]) {
        let mark = self.mark(account, password);
        let mut seen = self.seen.lock();
        if seen.len() >= SEEN {
            seen.clear();
        }
        seen.insert(mark);
    }

    /// The account with an argon2id hash of its password, as it is stored. The password counts as checked for it.
    pub async fn rehash(&self, account: Account, password: Vec<u8>) -> Option<Vec<u8>> {
        let _turn = self.hashing.acquire().await.ok()?;
        let (account, password) = spawn_blocking(move || (account.rehashed(&password), password)).await.ok()?;
        let stored = serde_json::to_vec(&account.ok()?).ok()?;
        self.remember(&stored, &password);
        Some(stored)
    }

    /// Whether this address may try another password. Methods without hashing ask for this themselves.
    pub fn may_try(&self, source: IpAddr) -> bool {
        self.wrong.has_one(source, boottime())
    }

    pub fn was_wrong(&self, source: IpAddr) {
        self.wrong.admit(source, boottime());
    }

    /// For a user that does not exist: always wrong, and takes as long as for one that does.
    ///
    /// # Errors
    /// Those of [`Self::check`].
    pub async fn check_nobody(&self, password: Vec<u8>, source: IpAddr) -> Result<(), Refusal> {
        self.hash(NOBODY.clone(), password, source).await
    }

    async fn hash(&self, password_hash: String, password: Vec<u8>, source: IpAddr) -> Result<(), Refusal> {
        if !self.may_try(source) {
            return Err(Refusal::Unchecked);
        }
        let _waiting = Waiting::enter(&self.waiting, self.most_waiting).ok_or(Refusal::Busy)?;
        // Never closed.
        let Ok(_turn) = self.hashing.acquire().await else { return Err(Refusal::Busy) };
        // While this one waited, others from the same address may have been wrong.
        if !self.may_try(source) {
            return Err(Refusal::Unchecked);
        }
        let hashed = spawn_blocking(move || {
            let is_right = hash::verify(&password_hash, &password);
            if !is_right && !hash::is_own(&password_hash) {
                // A quick refusal would show that this user exists.
                std::hint::black_box(hash::verify(&NOBODY, &password));
            }
            is_right
        });
        if !matches!(hashed.await, Ok(true)) {
            self.was_wrong(source);
            return Err(Refusal::NotAuthenticated);
        }
        Ok(())
    }
}

/// A password that waits for its turn, or is being hashed.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn enter(count: &'a AtomicUsize, most: usize) -> Option<Self> {
        let entered = Waiting(count);
        (count.fetch_add(1, Ordering::Relaxed) < most).then_some(entered)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_right_password_is_hashed_once_and_a_source_of_wrong_ones_has_to_wait() {
        let sources = config::Sources {
            set: vec!["access.wrong_burst=3".into(), "access.wrong_rate=1".into()],
            ..config::Sources::default()
        };
        let passwords = Passwords::new(&config::Effective::load(&sources).expect("it is good").config.access);
        let account = serde_json::to_vec(&Account::with_password("right", false).expect("a hash")).expect("JSON");
        let home = IpAddr::from([10, 0, 0, 1]);
        let away = IpAddr::from([10, 0, 0, 2]);
        assert!(!passwords.has_seen(&account, b"right"));
        while passwords.wrong.has_one(away, boottime()) {
            let wrong = passwords.check(&account, b"wrong", away).await;
            assert_eq!(wrong, Err(Refusal::NotAuthenticated));
        }
        assert_eq!(passwords.check(&account, b"right", away).await, Err(Refusal::Unchecked), "it may be right");
        assert_eq!(passwords.check(&account, b"right", home).await, Ok(()));
        assert!(passwords.has_seen(&account, b"right") && !passwords.has_seen(&account, b"wrong"));
    }
}
