//! The subscriptions of one session, and the estimate of their memory cost.

use std::ops::Index;
use std::sync::Arc;

use rollcall_schema::roster::SubscriptionOptions;

use crate::cost::{SUBSCRIPTION_BYTES, subscription_cost_bytes};
use crate::flat_map::FlatMap;
use crate::sorted_map::SortedMap;

/// The maximum number of subscriptions in a flat map. Beyond that, an insertion would move too much memory.
const MAX_FLAT_SUBSCRIPTIONS: usize = 32;

/// The subscription options of one session, by filter and sorted by filter.
#[derive(Debug, Clone)]
pub struct SubscriptionMap(SubscriptionStorage);

/// How a session's subscriptions are stored: in a flat vector while there are few, and in a copy-on-write map beyond
/// that.
#[derive(Debug, Clone)]
enum SubscriptionStorage {
    /// Up to [`MAX_FLAT_SUBSCRIPTIONS`] subscriptions, as nearly all sessions have.
    Few(FlatMap<Arc<str>, SubscriptionOptions>),
    Many(Box<ManySubscriptions>),
}

/// A large set of subscriptions, with its total cost cached.
#[derive(Debug, Clone, Default)]
struct ManySubscriptions {
    map: SortedMap<Arc<str>, SubscriptionOptions>,
    cost_bytes: u64,
    filter_bytes: u64,
}

impl SubscriptionMap {
    pub fn len(&self) -> usize {
        match &self.0 {
            SubscriptionStorage::Few(map) => map.len(),
            SubscriptionStorage::Many(many) => many.map.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the estimated memory of all subscriptions: the sum of [`subscription_cost_bytes`] over their filters.
    pub fn cost_bytes(&self) -> u64 {
        match &self.0 {
            SubscriptionStorage::Few(map) => map.keys().map(|filter| subscription_cost_bytes(filter)).sum(),
            SubscriptionStorage::Many(many) => many.cost_bytes,
        }
    }

    /// Returns the part of [`Self::cost_bytes`] that other sessions with the same filters do not share.
    pub(super) fn own_cost_bytes(&self) -> u64 {
        let filter_bytes = match &self.0 {
            SubscriptionStorage::Few(map) => map.keys().map(|filter| filter.len() as u64).sum(),
            SubscriptionStorage::Many(many) => many.filter_bytes,
        };
        self.len() as u64 * SUBSCRIPTION_BYTES + filter_bytes
    }

    pub fn get(&self, filter: &str) -> Option<&SubscriptionOptions> {
        match &self.0 {
            SubscriptionStorage::Few(map) => map.get(filter),
            SubscriptionStorage::Many(many) => many.map.get(filter),
        }
    }

    pub fn contains_key(&self, filter: &str) -> bool {
        self.get(filter).is_some()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &SubscriptionOptions)> {
        let (few, many) = match &self.0 {
            SubscriptionStorage::Few(map) => (Some(map.iter()), None),
            SubscriptionStorage::Many(many) => (None, Some(many.map.iter())),
        };
        few.into_iter().flatten().chain(many.into_iter().flatten())
    }

    pub fn keys(&self) -> impl Iterator<Item = &Arc<str>> {
        self.iter().map(|(filter, _)| filter)
    }

    pub(super) fn insert(&mut self, filter: Arc<str>, options: SubscriptionOptions) {
        match &mut self.0 {
            SubscriptionStorage::Few(map) if map.len() < MAX_FLAT_SUBSCRIPTIONS => drop(map.insert(filter, options)),
            SubscriptionStorage::Few(map) => {
                let mut many = Box::<ManySubscriptions>::default();
                map.iter().for_each(|(filter, options)| many.insert(filter.clone(), *options));
                many.insert(filter, options);
                self.0 = SubscriptionStorage::Many(many);
            }
            SubscriptionStorage::Many(many) => many.insert(filter, options),
        }
    }

    pub(super) fn remove(&mut self, filter: &str) -> Option<SubscriptionOptions> {
        match &mut self.0 {
            SubscriptionStorage::Few(map) => map.remove(filter).map(|(_, options)| options),
            SubscriptionStorage::Many(many) => many.map.remove(filter).inspect(|_| {
                many.cost_bytes -= subscription_cost_bytes(filter);
                many.filter_bytes -= filter.len() as u64;
            }),
        }
    }
}

impl ManySubscriptions {
    fn insert(&mut self, filter: Arc<str>, options: SubscriptionOptions) {
        let cost = subscription_cost_bytes(&filter);
        let filter_bytes = filter.len() as u64;
        if self.map.insert(filter, options).is_none() {
            self.filter_bytes += filter_bytes;
            self.cost_bytes += cost;
        }
    }
}

impl Default for SubscriptionMap {
    fn default() -> Self {
        SubscriptionMap(SubscriptionStorage::Few(FlatMap::default()))
    }
}

impl PartialEq for SubscriptionMap {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl FromIterator<(Arc<str>, SubscriptionOptions)> for SubscriptionMap {
    fn from_iter<I: IntoIterator<Item = (Arc<str>, SubscriptionOptions)>>(subscriptions: I) -> Self {
        let mut map = SubscriptionMap::default();
        for (filter, options) in subscriptions {
            map.insert(filter, options);
        }
        map
    }
}

impl Index<&str> for SubscriptionMap {
    type Output = SubscriptionOptions;

    fn index(&self, filter: &str) -> &SubscriptionOptions {
        self.get(filter).unwrap_or_else(|| panic!("no subscription to {filter:?}"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn order_and_cost_are_kept_while_the_map_grows_and_shrinks() {
        let mut map = SubscriptionMap::default();
        let mut expected = BTreeSet::new();
        for step in 0..600_usize {
            let filter: Arc<str> = format!("a/{}", step * 7 % 100).into();
            if step % 3 == 2 {
                assert_eq!(map.remove(&filter).is_some(), expected.remove(&filter));
            } else {
                map.insert(filter.clone(), SubscriptionOptions::default());
                expected.insert(filter);
            }
            assert!(map.keys().eq(&expected));
            assert_eq!(map.cost_bytes(), expected.iter().map(|filter| subscription_cost_bytes(filter)).sum::<u64>());
        }
        assert!(map.len() > MAX_FLAT_SUBSCRIPTIONS);
    }
}
