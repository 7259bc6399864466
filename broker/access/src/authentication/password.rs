//! Password verification.
//!
//! Hashing is expensive, and many clients can share one address. So a wrong password must cost little, and must not
//! lock out the right ones:
//!
//! - A password that was hashed once is known to be right or wrong from then on.
//! - Guesses are limited for each username and address together.
//! - An address with too many failures is not refused, but its logins wait in a slow queue.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::bucket::BucketRate;
use rollcall_util::cache::{LruCache, lru_cache};
use rollcall_util::clock::boottime;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::hashing_queue::{HashingPermit, HashingQueue};
use crate::buckets::{RateSource as _, SourceRateLimiter};
use crate::{Account, Refusal, hash};

/// The capacity of the cache of right passwords.
const MAX_RIGHT_PASSWORDS: usize = 1 << 20;
/// The capacity of the cache of wrong passwords. It is separate, so that a flood cannot evict the right ones.
const MAX_WRONG_PASSWORDS: usize = 1 << 16;
/// After a wrong password, the slow queue pauses for this many times as long as the hashing took. A flood of them
/// therefore uses a quarter of one CPU.
const SLOW_QUEUE_PAUSE_FACTOR: u32 = 3;
/// The length of the slow queue is `access.max_pending_password_checks` divided by this.
const SLOW_QUEUE_DIVISOR: usize = 10;

/// The hashes that are computed at once take this fraction (1/n) of `node.max_memory`. A larger one runs alone.
const HASHING_MEMORY_DIVISOR: u64 = 8;

/// The hash of a random password. It is verified for unknown users, so that their failed logins take the usual time.
static DUMMY_HASH: LazyLock<String> = LazyLock::new(|| {
    let account = Account::with_password(&rand::random::<u128>().to_string(), false);
    account.map(|account| account.password_hash().to_owned()).unwrap_or_default()
});

type CacheKey = [u8; 32];

/// Verifies passwords, with caches of the results and limits on failed logins.
pub struct PasswordVerifier {
    /// Keys the caches. It is random for each run, so cache entries are useless outside this process.
    cache_secret: [u8; 32],
    /// The passwords that are known to be right, each with the address of its last login.
    right: Mutex<LruCache<CacheKey, Option<IpAddr>>>,
    wrong: Mutex<LruCache<CacheKey, ()>>,
    /// Limits concurrent hashing to half of the CPUs, and to what fits into the memory with the default hash.
    hashing_queue: Arc<HashingQueue>,
    /// Has a permit for each MiB. A pod sees all CPUs of its machine, but has only a part of its memory.
    hashing_memory: Arc<Semaphore>,
    max_hashing_mib: u32,
    /// Lets one login at a time wait for a permit. It holds the time at which the next one may go on.
    slow_queue: Arc<tokio::sync::Mutex<Instant>>,
    slow_queue_length: AtomicUsize,
    max_slow_queue_length: usize,
    username_hasher: RandomState,
    failures_by_user: SourceRateLimiter<(IpAddr, u64)>,
    failures_by_address: SourceRateLimiter,
}

/// One login with a password.
#[derive(Clone, Copy)]
struct LoginAttempt {
    /// The address, and the hash of the username.
    source: (IpAddr, u64),
    /// The key in the cache of right passwords.
    right_key: CacheKey,
    /// It includes the username, so that unknown users, which all have no account, behave like known ones.
    wrong_key: CacheKey,
}

/// The right to compute one hash.
struct HashingTurn {
    _permit: HashingPermit,
    slow_queue: Option<OwnedMutexGuard<Instant>>,
}

impl PasswordVerifier {
    pub fn new(config: &config::AccessSection, max_memory_bytes: u64) -> Self {
        let max_hashing_mib = ((max_memory_bytes / HASHING_MEMORY_DIVISOR) >> 20).max(1) as u32;
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        // Further logins wait in the queue, which serves the newest first under overload.
        let permits = processors.div_ceil(2).min((max_hashing_mib / hash::memory_mib(None)).max(1) as usize);
        let rate = BucketRate::new(config.failed_login_burst, config.failed_login_rate);
        PasswordVerifier {
            cache_secret: rand::random(),
            right: Mutex::new(lru_cache(MAX_RIGHT_PASSWORDS)),
            wrong: Mutex::new(lru_cache(MAX_WRONG_PASSWORDS)),
            hashing_queue: HashingQueue::new(permits, config.max_pending_password_checks),
            hashing_memory: Arc::new(Semaphore::new(max_hashing_mib as usize)),
            max_hashing_mib,
            slow_queue: Arc::new(Instant::now().into()),
            slow_queue_length: AtomicUsize::new(0),
            max_slow_queue_length: config.max_pending_password_checks.div_ceil(SLOW_QUEUE_DIVISOR),
            username_hasher: RandomState::new(),
            failures_by_user: SourceRateLimiter::per_source_only(rate),
            failures_by_address: SourceRateLimiter::per_source_only(rate),
        }
    }

    /// Verifies `password` against a user's serialized account. Without an account it fails, and takes just as long.
    ///
    /// # Errors
    /// Returns [`Refusal::NotAuthenticated`] for a wrong password, [`Refusal::TooManyFailedLogins`] if `address` has
    /// failed too often, and [`Refusal::Busy`] if too many logins are waiting.
    pub async fn check(
        self: &Arc<Self>,
        username: &str,
        account: Option<&[u8]>,
        password: &[u8],
        address: IpAddr,
    ) -> Result<(), Refusal> {
        let right_key = self.cache_key(account.unwrap_or_default(), password);
        let wrong_key = self.cache_key(username.as_bytes(), &right_key);
        let attempt = LoginAttempt { source: self.source_of(username, address), right_key, wrong_key };
        // From any other address, a right password waits and is limited like a guess. If it were accepted at once, guesses
        // could be tested without ever being counted.
        if self.right.lock().get(&right_key).is_some_and(|last| *last == Some(address.bucket_key())) {
            return Ok(());
        }
        self.check_earlier_failures(attempt)?;
        let account: Option<Account> = account.map(serde_json::from_slice).transpose().map_err(|_| {
            tracing::error!("failed to parse user entry; set the password again");
            Refusal::NotAuthenticated
        })?;
        let turn = self.wait_for_turn(address).await?;
        let memory_mib = hash::memory_mib(account.as_ref().map(Account::password_hash)).min(self.max_hashing_mib);
        let memory = self.hashing_memory.clone().acquire_many_owned(memory_mib).await.map_err(|_| Refusal::Busy)?;
        // Other logins may have been verified while this one waited.
        self.check_earlier_failures(attempt)?;
        if let Some(last) = self.right.lock().get_mut(&right_key) {
            *last = Some(address.bucket_key());
            return Ok(());
        }
        let verifier = self.clone();
        let password = password.to_vec();
        // The turn moves into the task, so that a client cannot evade the limits by disconnecting.
        let hashed = spawn_blocking(move || {
            let _memory = memory;
            verifier.hash_and_record(attempt, account.as_ref(), &password, turn)
        });
        hashed.await.unwrap_or(Err(Refusal::Busy))
    }

    fn check_earlier_failures(&self, attempt: LoginAttempt) -> Result<(), Refusal> {
        if self.wrong.lock().get(&attempt.wrong_key).is_some() {
            return Err(Refusal::NotAuthenticated);
        }
        if self.failures_by_user.has_token(attempt.source, boottime()) {
            Ok(())
        } else {
            Err(Refusal::TooManyFailedLogins)
        }
    }

    async fn wait_for_turn(&self, address: IpAddr) -> Result<HashingTurn, Refusal> {
        let is_within_limit = || self.failures_by_address.has_token(address, boottime());
        if is_within_limit() {
            let permit = self.wait_for_permit().await?;
            // Check again: other logins from the same address may have failed while this one waited.
            if is_within_limit() {
                return Ok(HashingTurn { _permit: permit, slow_queue: None });
            }
        }
        let _queued = WaitingGuard::try_new(&self.slow_queue_length, self.max_slow_queue_length)
            .ok_or(Refusal::TooManyFailedLogins)?;
        let slow_queue = self.slow_queue.clone().lock_owned().await;
        sleep_until(*slow_queue).await;
        Ok(HashingTurn { _permit: self.wait_for_permit().await?, slow_queue: Some(slow_queue) })
    }

    async fn wait_for_permit(&self) -> Result<HashingPermit, Refusal> {
        self.hashing_queue.acquire().await.ok_or(Refusal::Busy)
    }

    /// Hashes the password, which blocks, and records the result.
    fn hash_and_record(
        &self,
        attempt: LoginAttempt,
        account: Option<&Account>,
        password: &[u8],
        mut turn: HashingTurn,
    ) -> Result<(), Refusal> {
        let began = Instant::now();
        let password_hash = account.map(Account::password_hash);
        if password_hash.is_some_and(|password_hash| hash::verify(password_hash, password)) {
            self.right.lock().put(attempt.right_key, Some(attempt.source.0.bucket_key()));
            return Ok(());
        }
        if !password_hash.is_some_and(hash::is_argon2id) {
            // Imported hashes are often fast, and the time of a refusal must not reveal whether the user exists.
            std::hint::black_box(hash::verify(&DUMMY_HASH, password));
        }
        self.wrong.lock().put(attempt.wrong_key, ());
        self.failures_by_user.try_acquire(attempt.source, boottime());
        self.failures_by_address.try_acquire(attempt.source.0, boottime());
        if let Some(resumes_at) = &mut turn.slow_queue {
            **resumes_at = Instant::now() + began.elapsed() * SLOW_QUEUE_PAUSE_FACTOR;
        }
        Err(Refusal::NotAuthenticated)
    }

    fn cache_key(&self, first: &[u8], second: &[u8]) -> CacheKey {
        let length = (first.len() as u64).to_le_bytes();
        let digest = Sha256::new().chain_update(self.cache_secret).chain_update(length).chain_update(first);
        digest.chain_update(second).finalize().into()
    }

    fn source_of(&self, username: &str, address: IpAddr) -> (IpAddr, u64) {
        (address, self.username_hasher.hash_one(username))
    }

    /// Rehashes `password` with argon2id and returns the new serialized account, for which the password is cached as
    /// right.
    pub async fn rehash(&self, account: Account, password: Vec<u8>) -> Option<Vec<u8>> {
        let _permit = self.hashing_queue.acquire().await?;
        let (account, password) = spawn_blocking(move || (account.into_rehashed(&password), password)).await.ok()?;
        let stored = serde_json::to_vec(&account.ok()?).ok()?;
        let right_key = self.cache_key(&stored, &password);
        self.right.lock().put(right_key, None);
        Some(stored)
    }

    /// Returns whether the user is below the limit of failed logins from `address`. Methods that do not hash, such as
    /// SCRAM, call this themselves.
    pub fn allows_attempt(&self, username: &str, address: IpAddr) -> bool {
        self.failures_by_user.has_token(self.source_of(username, address), boottime())
    }

    /// Counts a failed login of such a method.
    pub fn record_failure(&self, username: &str, address: IpAddr) {
        self.failures_by_user.try_acquire(self.source_of(username, address), boottime());
    }
}

/// Counts a login as waiting until it is dropped.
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
    use futures_util::future::join_all;

    use super::*;

    const GATEWAY: [u8; 4] = [10, 0, 0, 1];
    const BURST: u64 = 3;

    /// Returns a verifier whose limits never refill, and an account with the password `right`.
    fn new_verifier() -> (Arc<PasswordVerifier>, Vec<u8>) {
        let mut config = config::EffectiveConfig::load(&config::ConfigSources::default()).unwrap().config.access;
        config.failed_login_burst = BURST;
        config.failed_login_rate = 0;
        config.max_pending_password_checks = 2 * SLOW_QUEUE_DIVISOR;
        let account = serde_json::to_vec(&Account::with_password("right", false).unwrap()).unwrap();
        (Arc::new(PasswordVerifier::new(&config, 1 << 30)), account)
    }

    #[tokio::test]
    async fn guessing_locks_out_only_that_user_at_that_address() {
        let (passwords, account) = new_verifier();
        let check = async |username, password: &str, address: [u8; 4]| {
            passwords.check(username, Some(&account), password.as_bytes(), address.into()).await
        };
        assert_eq!(check("app", "right", [10, 0, 0, 3]).await, Ok(()));
        for guess in 0..BURST {
            assert_eq!(check("app", &guess.to_string(), GATEWAY).await, Err(Refusal::NotAuthenticated));
        }
        assert_eq!(check("app", "right", GATEWAY).await, Err(Refusal::TooManyFailedLogins));
        assert_eq!(check("app", "another guess", [10, 0, 0, 2]).await, Err(Refusal::NotAuthenticated));
        assert_eq!(check("pump", "right", GATEWAY).await, Ok(()));
    }

    #[tokio::test]
    async fn repeating_an_old_password_locks_nobody_out() {
        let (passwords, account) = new_verifier();
        for _ in 0..10 * BURST {
            let result = passwords.check("app", Some(&account), b"old", GATEWAY.into()).await;
            assert_eq!(result, Err(Refusal::NotAuthenticated));
        }
        assert_eq!(passwords.check("app", Some(&account), b"right", GATEWAY.into()).await, Ok(()));
    }

    #[tokio::test]
    async fn flood_of_usernames_from_one_address_waits_in_a_bounded_queue() {
        let (passwords, account) = new_verifier();
        let guess = async |number: u64| passwords.check(&number.to_string(), None, b"guess", GATEWAY.into()).await;
        for number in 0..BURST {
            assert_eq!(guess(number).await, Err(Refusal::NotAuthenticated));
        }
        let elsewhere = passwords.check("pump", Some(&account), b"right", [10, 0, 0, 2].into());
        let (flood, elsewhere) = tokio::join!(join_all((100..200).map(guess)), elsewhere);
        let hashed = flood.iter().filter(|result| **result == Err(Refusal::NotAuthenticated)).count();
        assert_eq!((hashed, elsewhere), (3, Ok(())), "one is hashed at once, and two fit into the queue");
    }

    #[test]
    fn hashes_are_weighted_by_their_memory() {
        let heavy = DUMMY_HASH.replace("m=19456", "m=65536");
        assert_eq!([None, Some(DUMMY_HASH.as_str()), Some(&heavy)].map(hash::memory_mib), [19, 19, 64]);
        let config = config::EffectiveConfig::load(&config::ConfigSources::default()).unwrap().config.access;
        let verifier = PasswordVerifier::new(&config, 512 << 20);
        assert_eq!(verifier.hashing_memory.available_permits(), 64);
    }
}
