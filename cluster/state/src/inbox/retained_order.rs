//! Keeps the copy of a retained message, which a new subscription gets, from following a newer value into an inbox.
//!
//! The copy is read from the topic's shard and enqueued by the subscriber's node, while a newer value may be enqueued by its
//! publisher's node. So the inbox's shard remembers the log index of the retained messages that it has enqueued lately.

use bytes::Bytes;
use prost::Message as _;
use rollcall_proto::ids::LogTime;
use rollcall_proto::schema::message::WireMessage;
use rollcall_proto::schema::shard::RecentRetained;

use crate::page_map::fnv1a;
use crate::sorted_map::SortedMap;

/// A message is remembered for one to two periods. A node that is that far behind has long lost its connections.
const PERIOD_MS: u64 = 30_000;

/// The highest index by the hash of the topic.
type IndexByTopic = SortedMap<u64, u64>;

#[derive(Debug, Clone, Default)]
pub(super) struct RetainedOrder {
    current: IndexByTopic,
    previous: IndexByTopic,
    /// When the current period began.
    pub period_start: LogTime,
}

impl RetainedOrder {
    /// Forgets what is older than two periods.
    pub fn advance(&mut self, now: LogTime) {
        if now >= self.period_start.after(PERIOD_MS) {
            self.previous = std::mem::take(&mut self.current);
            self.period_start = now;
        }
    }

    /// Records a live message that is put into inboxes, if it was retained.
    pub fn record(&mut self, message: &Bytes) {
        if let Some((topic, index)) = topic_hash_and_index(message).filter(|(topic, index)| *index > self.newest_index(*topic)) {
            self.current.insert(topic, index);
        }
    }

    /// Whether a value on the copy's topic that was retained after `as_of` has been put into inboxes.
    pub fn is_outdated(&self, copy: &Bytes, as_of: u64) -> bool {
        topic_hash_and_index(copy).is_some_and(|(topic, _)| self.newest_index(topic) > as_of)
    }

    fn newest_index(&self, topic: u64) -> u64 {
        self.current.get(&topic).or_else(|| self.previous.get(&topic)).copied().unwrap_or(0)
    }

    pub fn len(&self) -> usize {
        self.current.len() + self.previous.len()
    }

    pub fn records(&self) -> impl Iterator<Item = RecentRetained> {
        [(&self.current, false), (&self.previous, true)].into_iter().flat_map(|(indexes, previous)| {
            indexes.iter().map(move |(topic, index)| RecentRetained { topic_hash: *topic, index: *index, previous })
        })
    }

    pub fn restore(&mut self, record: &RecentRetained) {
        let indexes = if record.previous { &mut self.previous } else { &mut self.current };
        indexes.insert(record.topic_hash, record.index);
    }
}

/// The hash of the topic, and the index at which the message was retained, or 0.
fn topic_hash_and_index(message: &Bytes) -> Option<(u64, u64)> {
    let message = WireMessage::decode(message.clone()).ok()?;
    Some((fnv1a(std::str::from_utf8(&message.topic).ok()?), message.retained_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(topic: &'static str, retained_index: u64) -> Bytes {
        WireMessage { topic: topic.into(), retained_index, ..WireMessage::default() }.encode_to_vec().into()
    }

    #[test]
    fn newer_value_outdates_copy_for_two_periods() {
        let mut order = RetainedOrder::default();
        for (topic, index) in [("a", 9), ("a", 7), ("b", 0)] {
            order.record(&message(topic, index));
        }
        assert_eq!(order.len(), 1);
        order.advance(LogTime(PERIOD_MS));
        let outdated =
            [("a", 8), ("a", 9), ("b", 1)].map(|(topic, as_of)| order.is_outdated(&message(topic, 0), as_of));
        assert_eq!(outdated, [true, false, false]);
        order.advance(LogTime(2 * PERIOD_MS));
        assert_eq!(order.len(), 0);
    }
}
