//! Caches the subscribers of each set of filters that has matched a topic.
//!
//! Finding the filters is cheap, and is done for every topic. Merging their subscribers is not. So a million topics
//! below one wildcard need one entry, and a subscription outdates only the entries with its own filter. The next publish then
//! updates such an entry with the sessions that have changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, AtomicU64, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use rollcall_cluster::Cluster;
use rollcall_proto::topic::TopicName;
use rollcall_proto::trie::DecidingLevels;
use rollcall_state::routes::{FilterIds, MatchedFilters};

use super::mailbox::Mailbox;
use super::topic_routes::TopicRoutes;

pub(super) const TRIM_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum size of the cache. That is about 70,000 entries with one subscriber each.
const MAX_CACHE_BYTES: isize = 64 << 20;
/// While memory is short, the cache shrinks to this fraction (1/n) of `node.max_memory`.
const LOW_MEMORY_DIVISOR: u64 = 64;
/// A full cache drops one in this many entries.
const EVICTED_FRACTION: u32 = 4;
/// The entries of removed filters are never hit again. They may take about this much, or a quarter of a larger cache.
const MIN_UNUSED_BYTES: isize = 256 << 10;
/// The approximate memory that the map, the allocations and the mailbox of a closed connection add to an entry.
const ENTRY_OVERHEAD_BYTES: usize = 512;

struct CachedRoutes {
    routes: Arc<TopicRoutes>,
    size_bytes: isize,
}

/// The routes of recently matched filters. Every worker thread reads it on the hot path.
#[derive(Default)]
pub(super) struct RouteCache {
    /// The broker assigns the ids, so a fast hash is safe.
    entries: DashMap<FilterIds, CachedRoutes, foldhash::fast::RandomState>,
    /// The size of the entries. It is approximate, because the two are not updated atomically.
    size_bytes: AtomicIsize,
    /// How many filters the routing table had removed when the cache was last cleared.
    removed_at_clear: AtomicU64,
}

impl RouteCache {
    /// Returns the current routes for a topic, and which of its levels have decided them.
    pub(super) fn get(
        &self,
        cluster: &Cluster,
        connections: &DashMap<u64, Arc<Mailbox>>,
        topic: &TopicName,
    ) -> (Arc<TopicRoutes>, DecidingLevels) {
        let table = cluster.replica().routes();
        let MatchedFilters { ids, version, deciding_levels } = table.matched_filters(topic);
        let previous = match self.entries.get(ids.as_slice()).map(|cached| cached.routes.clone()) {
            Some(routes) if routes.checkpoint.version == version => return (routes, deciding_levels),
            outdated => outdated,
        };
        let update = table.update_since(topic, previous.as_ref().map(|routes| &routes.checkpoint));
        let removed_filter_count = table.removed_filter_count();
        // The next entry of the roster waits for this lock, and every other publish waits behind that entry.
        drop(table);
        let routes = Arc::new(TopicRoutes::new(cluster, connections, previous.as_deref(), update));
        self.forget_removed_filters(removed_filter_count);
        // Another thread may have inserted newer routes. If these replace them, the next publish updates them again.
        self.insert(ids, routes.clone());
        (routes, deciding_levels)
    }

    /// Clears the cache if enough filters have been removed to pay for filling it again. Finding just their entries would
    /// need an index.
    pub(super) fn forget_removed_filters(&self, removed_filter_count: u64) {
        let removed = removed_filter_count.saturating_sub(self.removed_at_clear.load(Ordering::Relaxed));
        let allowed_bytes = MIN_UNUSED_BYTES.max(self.size_bytes.load(Ordering::Relaxed) / 4);
        if removed > (allowed_bytes as usize / ENTRY_OVERHEAD_BYTES) as u64 {
            self.removed_at_clear.store(removed_filter_count, Ordering::Relaxed);
            self.evict_if(|| true);
            self.entries.shrink_to_fit();
        }
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed).max(0) as u64
    }

    /// Drops half of the entries if they exceed their share of a node that is short of memory.
    pub(super) fn shrink(&self, max_memory_bytes: u64) {
        if self.size_bytes() > max_memory_bytes / LOW_MEMORY_DIVISOR {
            self.evict_if(rand::random);
        }
    }

    fn insert(&self, ids: FilterIds, routes: Arc<TopicRoutes>) {
        if self.size_bytes.load(Ordering::Relaxed) >= MAX_CACHE_BYTES {
            // Evicting by age would add a write to each hit.
            self.evict_if(|| rand::random_ratio(1, EVICTED_FRACTION));
        }
        let size_bytes = (routes.memory_bytes() + size_of_val(ids.as_slice()) + ENTRY_OVERHEAD_BYTES) as isize;
        let replaced = self.entries.insert(ids, CachedRoutes { routes, size_bytes });
        self.size_bytes.fetch_add(size_bytes - replaced.map_or(0, |replaced| replaced.size_bytes), Ordering::Relaxed);
    }

    fn evict_if(&self, is_evicted: impl Fn() -> bool) {
        self.entries.retain(|_, cached| {
            let is_evicted = is_evicted();
            if is_evicted {
                self.size_bytes.fetch_sub(cached.size_bytes, Ordering::Relaxed);
            }
            !is_evicted
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_departed_clients_do_not_accumulate() {
        let cache = RouteCache::default();
        for id in 0..30_000 {
            cache.forget_removed_filters(id);
            cache.insert(FilterIds::from_elem(id, 1), Arc::default());
            assert!(cache.entries.len() < 1_000, "{id}");
        }
        assert!(!cache.entries.is_empty());
    }

    #[test]
    fn full_cache_keeps_most_entries_and_stays_within_its_size() {
        let cache = RouteCache::default();
        for id in 0..1_000 {
            cache.insert(FilterIds::from_elem(id, 1), Arc::default());
        }
        // Each of these takes 1 MiB.
        for id in 0..65 {
            cache.insert(FilterIds::from_elem(id, 1 << 17), Arc::default());
        }
        let size_bytes: isize = cache.entries.iter().map(|entry| entry.size_bytes).sum();
        assert_eq!(cache.size_bytes.load(Ordering::Relaxed), size_bytes);
        assert!(size_bytes < MAX_CACHE_BYTES, "{size_bytes}");
        assert!((600..900).contains(&cache.entries.len()), "{}", cache.entries.len());
    }
}
