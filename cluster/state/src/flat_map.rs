//! A small map stored as one sorted vector, for the case of very many maps with a few keys each.

use std::borrow::Borrow;

/// A map stored as a vector of pairs, sorted by key. Inserts and removals take linear time.
#[derive(Debug, Clone, PartialEq)]
pub struct FlatMap<K, V>(Vec<(K, V)>);

impl<K, V> Default for FlatMap<K, V> {
    fn default() -> Self {
        FlatMap(Vec::new())
    }
}

impl<K: Ord, V> FlatMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the index of the key, or as an error the index at which it would be inserted.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        self.0.binary_search_by(|(known, _)| known.borrow().cmp(key))
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(&self.0[self.find(key).ok()?].1)
    }

    /// Inserts a value, and returns the one that it replaces.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(index) => Some(std::mem::replace(&mut self.0[index].1, value)),
            Err(index) => {
                reserve_one(&mut self.0);
                self.0.insert(index, (key, value));
                None
            }
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let removed = self.0.remove(self.find(key).ok()?);
        shrink_if_sparse(&mut self.0);
        Some(removed)
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.iter().map(|(key, _)| key)
    }
}

/// Makes room for one more item. The capacity doubles starting from 1, whereas `Vec` would start with 4.
pub(crate) fn reserve_one<T>(items: &mut Vec<T>) {
    if items.len() == items.capacity() {
        items.reserve_exact(items.len().max(1));
    }
}

/// Releases spare capacity if less than a quarter of it is in use.
pub(crate) fn shrink_if_sparse<T>(items: &mut Vec<T>) {
    if items.capacity() > 4 * items.len() {
        items.shrink_to(2 * items.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_key_order_and_minimal_capacity() {
        let mut map: FlatMap<String, u32> = FlatMap::default();
        for (key, value) in [("c", 3), ("a", 1), ("b", 2), ("a", 10)] {
            map.insert(key.into(), value);
        }
        assert_eq!(
            map.iter().map(|(key, value)| (key.as_str(), *value)).collect::<Vec<_>>(),
            [("a", 10), ("b", 2), ("c", 3)]
        );
        assert_eq!((map.get("b"), map.get("d")), (Some(&2), None));
        assert_eq!(map.remove("a"), Some(("a".into(), 10)));
        assert_eq!((map.remove("a"), map.len()), (None, 2));
        let mut one = FlatMap::default();
        one.insert(1, 1);
        assert_eq!(one.0.capacity(), 1);
    }
}
