//! A number for each recently used topic, which is forgotten without a timer.

use rollcall_schema::ids::LogTime;
use rollcall_schema::shard::RecentRetained;

use crate::sorted_map::SortedMap;

/// Maps the hashes of topics to numbers, and keeps each for at least `PERIOD_MS` of log time.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentTopics<const PERIOD_MS: u64> {
    current: SortedMap<u64, u64>,
    previous: SortedMap<u64, u64>,
    /// [`LogTime::NEVER`] until the first period has begun.
    pub period_start: LogTime,
}

impl<const PERIOD_MS: u64> RecentTopics<PERIOD_MS> {
    /// Starts a new period if the current one is over, and forgets the previous one.
    pub fn rotate_if_due(&mut self, now: LogTime) {
        if now >= self.period_start.after(PERIOD_MS) {
            self.previous = std::mem::take(&mut self.current);
            self.period_start = now;
        }
    }

    pub fn get(&self, topic_hash: u64) -> Option<u64> {
        self.current.get(&topic_hash).or_else(|| self.previous.get(&topic_hash)).copied()
    }

    pub fn insert(&mut self, topic_hash: u64, value: u64) {
        self.current.insert(topic_hash, value);
    }

    pub fn len(&self) -> usize {
        self.current.len() + self.previous.len()
    }

    /// Returns the entries as snapshot records.
    pub fn records(&self) -> impl Iterator<Item = RecentRetained> {
        [(&self.current, false), (&self.previous, true)].into_iter().flat_map(|(values, previous)| {
            values.iter().map(move |(topic, value)| RecentRetained { topic_hash: *topic, value: *value, previous })
        })
    }

    /// Adds a record from a snapshot.
    pub fn restore(&mut self, record: &RecentRetained) {
        let values = if record.previous { &mut self.previous } else { &mut self.current };
        values.insert(record.topic_hash, record.value);
    }
}
