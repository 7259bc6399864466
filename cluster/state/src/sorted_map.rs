//! A copy-on-write sorted map. Cloning it copies one pointer per chunk, and a later write copies one chunk.
//!
//! Chunks are split by their number of keys and not by key range, so keys may be arbitrarily dense or sparse.

#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use crate::flat_map::{reserve_one, shrink_if_sparse};

/// The maximum number of keys in a chunk, which bounds what the first write after a clone copies.
const MAX_CHUNK_LEN: usize = 64;

/// A sorted map that is cheap to clone, stored as a list of shared chunks.
#[derive(Debug, Clone)]
pub struct SortedMap<K, V> {
    chunks: VecDeque<Chunk<K, V>>,
    len: usize,
}

/// A non-empty run of entries, sorted by key.
#[derive(Debug, Clone)]
struct Chunk<K, V> {
    /// A key that is at most the lowest key of this chunk, and above every key of the previous one.
    lower_bound: K,
    items: Arc<Vec<(K, V)>>,
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        SortedMap { chunks: VecDeque::new(), len: 0 }
    }
}

impl<K: Clone + Ord, V: Clone> SortedMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, index) = self.find(key)?;
        Some(&self.chunks[chunk].items[index].1)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_some()
    }

    /// Returns a value for modification, first copying its chunk if a clone shares it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, index) = self.find(key)?;
        Some(&mut Arc::make_mut(&mut self.chunks[chunk].items)[index].1)
    }

    /// Inserts a value, and returns the one that it replaces.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let Some(chunk_index) = self.find_chunk(&key) else {
            self.insert_front(key, value);
            return None;
        };
        let last = chunk_index + 1 == self.chunks.len();
        let chunk = &mut self.chunks[chunk_index];
        let index = match chunk.items.binary_search_by(|(known, _)| known.cmp(&key)) {
            Ok(index) => return Some(std::mem::replace(&mut Arc::make_mut(&mut chunk.items)[index].1, value)),
            Err(index) => index,
        };
        self.len += 1;
        if chunk.items.len() < MAX_CHUNK_LEN {
            let items = Arc::make_mut(&mut chunk.items);
            reserve_one(items);
            items.insert(index, (key, value));
        } else if last && index == MAX_CHUNK_LEN {
            // Start a new chunk instead of splitting, so that ascending keys fill their chunks completely.
            self.chunks.push_back(Chunk::new(vec![(key, value)]));
        } else {
            self.split_chunk_and_insert(chunk_index, index, key, value);
        }
        None
    }

    /// Changes the value of a key, where a missing entry stands for the default value. `to_owned` makes the key for a new entry.
    pub fn update_or_default<Q: Ord + ?Sized>(
        &mut self,
        key: &Q,
        to_owned: impl FnOnce() -> Option<K>,
        change: impl FnOnce(&mut V),
    ) where
        K: Borrow<Q>,
        V: Default + PartialEq,
    {
        if let Some(value) = self.get_mut(key) {
            change(value);
            if *value == V::default() {
                self.remove(key);
            }
            return;
        }
        let mut value = V::default();
        change(&mut value);
        if value != V::default()
            && let Some(key) = to_owned()
        {
            self.insert(key, value);
        }
    }

    /// Inserts a key into an empty map, or below all other keys.
    fn insert_front(&mut self, key: K, value: V) {
        self.len += 1;
        match self.chunks.front_mut() {
            Some(first) if first.items.len() < MAX_CHUNK_LEN => {
                first.lower_bound = key.clone();
                let items = Arc::make_mut(&mut first.items);
                reserve_one(items);
                items.insert(0, (key, value));
            }
            Some(_) => self.chunks.push_front(Chunk::new(vec![(key, value)])),
            None => {
                // There may be many maps, and most never need a second chunk.
                self.chunks.reserve_exact(1);
                self.chunks.push_front(Chunk::new(vec![(key, value)]));
            }
        }
    }

    /// Splits a full chunk in half, and inserts the entry into the half where it belongs.
    fn split_chunk_and_insert(&mut self, chunk_index: usize, index: usize, key: K, value: V) {
        let items = Arc::make_mut(&mut self.chunks[chunk_index].items);
        let mut upper = items.split_off(MAX_CHUNK_LEN / 2);
        if index <= MAX_CHUNK_LEN / 2 {
            items.insert(index, (key, value));
        } else {
            upper.insert(index - MAX_CHUNK_LEN / 2, (key, value));
        }
        self.chunks.insert(chunk_index + 1, Chunk::new(upper));
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (chunk_index, index) = self.find(key)?;
        self.len -= 1;
        let items = Arc::make_mut(&mut self.chunks[chunk_index].items);
        let (_, value) = items.remove(index);
        let left = items.len();
        if left == 0 {
            self.chunks.remove(chunk_index);
            shrink_deque(&mut self.chunks);
        } else if left < MAX_CHUNK_LEN / 4 {
            shrink_if_sparse(items);
            self.merge_chunk_with_neighbor(chunk_index);
        }
        Some(value)
    }

    /// Merges a small chunk with a neighbor if the result is at most three quarters full, so that removals leave few
    /// chunks.
    fn merge_chunk_with_neighbor(&mut self, chunk_index: usize) {
        let fits_with_next = |a: usize| {
            let both = self.chunks.get(a)?.items.len() + self.chunks.get(a + 1)?.items.len();
            (both <= MAX_CHUNK_LEN * 3 / 4).then_some(a)
        };
        let Some(lower) = chunk_index.checked_sub(1).and_then(fits_with_next).or_else(|| fits_with_next(chunk_index))
        else {
            return;
        };
        let Some(upper) = self.chunks.remove(lower + 1) else { return };
        Arc::make_mut(&mut self.chunks[lower].items).extend(Arc::unwrap_or_clone(upper.items));
        shrink_deque(&mut self.chunks);
    }

    /// Removes all keys below `key`, and copies at most one chunk.
    pub fn remove_below(&mut self, key: &K) {
        let Some(chunk_index) = self.find_chunk(key) else { return };
        self.len -= self.chunks.drain(..chunk_index).map(|chunk| chunk.items.len()).sum::<usize>();
        while let Some(first) = self.first().map(|(first, _)| first.clone()).filter(|first| first < key) {
            self.remove(&first);
        }
    }

    pub fn clear(&mut self) {
        *self = SortedMap::default();
    }

    pub fn first(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    /// Iterates over all entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.items.iter()).map(|(key, value)| (key, value))
    }

    /// Iterates over all keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over all values in key order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates in key order over the entries from `start` on.
    pub fn range_from<'a, Q: Ord + ?Sized>(
        &'a self,
        start: Bound<&Q>,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, Q, K, V>
    where
        K: Borrow<Q>,
    {
        let is_before = |key: &K| match start {
            Bound::Included(start) => key.borrow() < start,
            Bound::Excluded(start) => key.borrow() <= start,
            Bound::Unbounded => false,
        };
        let chunk_index = self.chunks.partition_point(|chunk| is_before(&chunk.lower_bound)).saturating_sub(1);
        let index =
            self.chunks.get(chunk_index).map_or(0, |chunk| chunk.items.partition_point(|(key, _)| is_before(key)));
        let rest = self.chunks.range(chunk_index.min(self.chunks.len())..).flat_map(|chunk| chunk.items.iter());
        rest.skip(index).map(|(key, value)| (key, value))
    }

    /// Returns the index of the only chunk that can contain the key, or `None` if the key is below all chunks.
    fn find_chunk<Q: Ord + ?Sized>(&self, key: &Q) -> Option<usize>
    where
        K: Borrow<Q>,
    {
        // New keys are often the highest.
        if self.chunks.back().is_some_and(|last| last.lower_bound.borrow() <= key) {
            return Some(self.chunks.len() - 1);
        }
        self.chunks.partition_point(|chunk| chunk.lower_bound.borrow() <= key).checked_sub(1)
    }

    /// Returns the index of the key's chunk, and the key's index within that chunk.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(usize, usize)>
    where
        K: Borrow<Q>,
    {
        let chunk_index = self.find_chunk(key)?;
        let index = self.chunks[chunk_index].items.binary_search_by(|(known, _)| known.borrow().cmp(key)).ok()?;
        Some((chunk_index, index))
    }
}

impl<K: Clone, V> Chunk<K, V> {
    /// Creates a chunk from sorted items, of which there must be at least one.
    fn new(items: Vec<(K, V)>) -> Self {
        Chunk { lower_bound: items[0].0.clone(), items: Arc::new(items) }
    }
}

/// Releases spare capacity if less than a quarter of it is in use.
fn shrink_deque<T>(chunks: &mut VecDeque<T>) {
    if chunks.capacity() > 4 * chunks.len() {
        chunks.shrink_to(2 * chunks.len());
    }
}
