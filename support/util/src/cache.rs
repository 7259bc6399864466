//! A bounded cache that evicts the least recently used entry.

use std::hash::{Hash, RandomState};
use std::num::NonZeroUsize;

/// An LRU cache. It uses the standard library's hasher, because clients choose the keys.
pub type LruCache<K, V> = lru::LruCache<K, V, RandomState>;

/// Creates a cache that holds at most `max_entries` entries. It allocates as it fills, so an unused cache is small.
pub fn lru_cache<K: Hash + Eq, V>(max_entries: usize) -> LruCache<K, V> {
    let mut cache = LruCache::with_hasher(NonZeroUsize::MIN, RandomState::new());
    cache.resize(NonZeroUsize::new(max_entries).unwrap_or(NonZeroUsize::MIN));
    cache
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_cache_evicts_only_the_least_recently_used_entry() {
        let mut cache = lru_cache(2);
        cache.put("a", 1);
        cache.put("b", 2);
        cache.get("a");
        cache.put("c", 3);
        assert_eq!(["a", "b", "c"].map(|key| cache.contains(key)), [true, false, true]);
    }
}
