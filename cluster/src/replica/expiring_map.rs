//! What was last noted of each key, forgotten after a while.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use rollcall_proto::time::BootTime;

use crate::node::clock::boottime;

/// Remembers for `kept` at least, and for twice as long at most while anything is noted.
#[derive(Debug)]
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

    /// What was noted before.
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
        assert_eq!(map.get(&"a"), Some(2), "it is as old as may be");
        map.insert("b", 4);
        assert_eq!((map.get(&"a"), map.get(&"b")), (None, Some(4)));
    }
}
