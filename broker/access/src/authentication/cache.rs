//! The cache of login results from an HTTP server or a database.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rollcall_util::cache::{LruCache, lru_cache};
use sha2::{Digest as _, Sha256};

/// The capacity of the cache of login results.
const MAX_CACHED_LOGINS: usize = 1 << 16;

/// Remembers a result for each set of credentials, for a limited time.
pub struct LoginCache<T> {
    ttl: Duration,
    /// Keys the cache, which holds hashes instead of passwords. It is random for each run.
    secret: [u8; 32],
    entries: Mutex<LruCache<[u8; 32], (Instant, T)>>,
}

impl<T: Clone> LoginCache<T> {
    pub fn new(ttl: Duration) -> Self {
        LoginCache { ttl, secret: rand::random(), entries: Mutex::new(lru_cache(MAX_CACHED_LOGINS)) }
    }

    /// Returns the key for a login. `parts` must be everything on which its result depends. Results from before the
    /// last of the [`revocations`](crate::AccessDirectory::revocations) have other keys, even if they are stored after it.
    pub fn key(&self, revocations: u64, parts: &[Option<&[u8]>]) -> [u8; 32] {
        let mut digest = Sha256::new_with_prefix(self.secret).chain_update(revocations.to_le_bytes());
        for part in parts {
            // Prefix each part with its length, so that different requests never hash the same bytes.
            let length = part.map_or(u64::MAX, |part| part.len() as u64);
            digest.update(length.to_le_bytes());
            digest.update(part.unwrap_or_default());
        }
        digest.finalize().into()
    }

    pub fn get(&self, key: &[u8; 32]) -> Option<T> {
        let mut entries = self.entries.lock();
        let (cached_at, result) = entries.get(key)?;
        (cached_at.elapsed() < self.ttl).then(|| result.clone())
    }

    pub fn put(&self, key: [u8; 32], result: T) {
        if !self.ttl.is_zero() {
            self.entries.lock().put(key, (Instant::now(), result));
        }
    }
}
