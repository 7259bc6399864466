//! Keeps the copy of a retained message, which a new subscription gets, from following a newer value into an inbox.
//!
//! The copy is read from the topic's shard and enqueued by the subscriber's node, while a newer value may be enqueued by its
//! publisher's node. So the inbox's shard remembers the log index of the retained messages that it has enqueued lately.

use bytes::Bytes;
use prost::Message as _;
use rollcall_proto::ids::LogTime;
use rollcall_proto::schema::message::Message;
use rollcall_proto::schema::shard::RecentRetained;

use crate::pages::fnv1a;
use crate::sorted::SortedMap;

/// A message is remembered for one to two periods. A node that is that far behind has long lost its connections.
const PERIOD_MS: u64 = 30_000;

/// The highest index by the hash of the topic.
type Indexes = SortedMap<u64, u64>;

#[derive(Debug, Clone, Default)]
pub(super) struct RetainedOrder {
    current: Indexes,
    previous: Indexes,
    /// When the current period began.
    pub since: LogTime,
}

impl RetainedOrder {
    /// Forgets what is older than two periods.
    pub fn advance(&mut self, now: LogTime) {
        if now >= self.since.after(PERIOD_MS) {
            self.previous = std::mem::take(&mut self.current);
            self.since = now;
        }
    }

    /// Records a live message that is put into inboxes, if it was retained.
    pub fn record(&mut self, message: &Bytes) {
        if let Some((topic, index)) = decode(message).filter(|(topic, index)| *index > self.newest(*topic)) {
            self.current.insert(topic, index);
        }
    }

    /// Whether a value on the copy's topic that was retained after `as_of` has been put into inboxes.
    pub fn is_outdated(&self, copy: &Bytes, as_of: u64) -> bool {
        decode(copy).is_some_and(|(topic, _)| self.newest(topic) > as_of)
    }

    fn newest(&self, topic: u64) -> u64 {
        self.current.get(&topic).or_else(|| self.previous.get(&topic)).copied().unwrap_or(0)
    }

    pub fn len(&self) -> usize {
        self.current.len() + self.previous.len()
    }

    pub fn to_wire(&self) -> impl Iterator<Item = RecentRetained> {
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
fn decode(message: &Bytes) -> Option<(u64, u64)> {
    let message = Message::decode(message.clone()).ok()?;
    Some((fnv1a(std::str::from_utf8(&message.topic).ok()?), message.retained_at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(topic: &'static str, retained_at: u64) -> Bytes {
        Message { topic: topic.into(), retained_at, ..Message::default() }.encode_to_vec().into()
    }

    #[test]
    fn a_copy_is_outdated_by_a_later_value_on_its_topic_for_a_while() {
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
