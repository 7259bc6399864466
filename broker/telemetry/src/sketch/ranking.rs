//! The keys with the largest values, of one node or merged from several.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

/// Keys with their values, largest first. Keys with equal values are sorted by name, and zeros are left out.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranking {
    pub items: Vec<(String, u64)>,
    /// The sum over all keys, including those that are not in `items`.
    pub total: u64,
}

impl Ranking {
    /// Ranks the `limit` largest of `values`.
    pub fn new(mut values: Vec<(&str, u64)>, total: u64, limit: usize) -> Self {
        let largest_first = |a: &(&str, u64), b: &(&str, u64)| b.1.cmp(&a.1).then_with(|| a.0.cmp(b.0));
        values.retain(|(_, value)| *value > 0);
        if values.len() > limit {
            values.select_nth_unstable_by(limit, largest_first);
            values.truncate(limit);
        }
        values.sort_unstable_by(largest_first);
        Ranking { items: values.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(), total }
    }

    /// Adds up the values that each key has in `rankings`.
    pub fn merge<'a>(rankings: impl IntoIterator<Item = &'a Ranking>) -> Self {
        let mut sums = HashMap::<&str, u64>::new();
        let mut total = 0;
        for ranking in rankings {
            total += ranking.total;
            for (key, value) in &ranking.items {
                *sums.entry(key).or_default() += value;
            }
        }
        Ranking::new(sums.into_iter().collect(), total, usize::MAX)
    }
}
