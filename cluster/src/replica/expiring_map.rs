//! A map whose entries expire, without a timer or a timestamp per entry.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;

/// A map that keeps each entry for at least `ttl`.
///
/// It has two generations, which rotate on insertion. So while there are insertions, an entry is gone after about twice
/// the `ttl`.
#[derive(Debug, Clone)]
pub(crate) struct ExpiringMap<K, V> {
    ttl: Duration,
    rotated_at: BootTime,
    current: HashMap<K, V>,
    previous: HashMap<K, V>,
}

impl<K: Eq + Hash, V: Copy> ExpiringMap<K, V> {
    pub(crate) fn new(ttl: Duration) -> Self {
        ExpiringMap { ttl, rotated_at: BootTime::default(), current: HashMap::new(), previous: HashMap::new() }
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.current.get(key).or_else(|| self.previous.get(key)).copied()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.current.values_mut().chain(self.previous.values_mut())
    }

    /// Inserts a value, and returns the previous one for this key.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let now = boottime();
        if now >= self.rotated_at + self.ttl {
            self.previous = std::mem::take(&mut self.current);
            self.rotated_at = now;
        }
        let before = self.get(&key);
        self.current.insert(key, value);
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_expires_after_two_rotations() {
        let mut map = ExpiringMap::new(Duration::ZERO);
        assert_eq!(map.insert("a", 1), None);
        assert_eq!(map.insert("a", 2), Some(1));
        map.insert("b", 3);
        assert_eq!(map.get(&"a"), Some(2), "it is in the previous generation");
        map.insert("b", 4);
        assert_eq!((map.get(&"a"), map.get(&"b")), (None, Some(4)));
    }
}
