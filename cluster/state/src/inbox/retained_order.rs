//! Prevents an old retained message from entering an inbox after a newer one on the same topic.
//!
//! A new subscription gets a *copy* of the retained message, which the subscriber's node reads from the topic's shard
//! and enqueues. Meanwhile the publisher's node may enqueue a newer value. So the inbox's shard remembers the log index
//! of the retained messages that it has recently enqueued, and drops copies that are older.

use bytes::Bytes;
use prost::Message as _;
use rollcall_schema::message::WireMessage;

use super::recent_topics::RecentTopics;
use crate::page_map::fnv1a;

/// The length of one period. An enqueued retained message is remembered for one to two periods, which is enough because
/// a node that lags further behind has lost its lease and its connections.
const RETENTION_PERIOD_MS: u64 = 30_000;

/// The highest log index per topic among recently enqueued retained messages, used to drop a new subscription's copy of
/// an older one. It covers the current and the previous period.
#[derive(Debug, Clone, Default)]
pub(super) struct OutdatedRetainedDetector {
    pub indexes: RecentTopics<RETENTION_PERIOD_MS>,
}

impl OutdatedRetainedDetector {
    /// Remembers the log index of a retained message that is being enqueued, so that older copies are dropped.
    pub fn record(&mut self, message: &Bytes) {
        if let Some((topic, index)) =
            topic_hash_and_index(message).filter(|(topic, index)| *index > self.newest_index(*topic))
        {
            self.indexes.insert(topic, index);
        }
    }

    /// Returns whether a message on the copy's topic that was retained after index `as_of` has already been enqueued.
    pub fn is_outdated(&self, copy: &Bytes, as_of: u64) -> bool {
        topic_hash_and_index(copy).is_some_and(|(topic, _)| self.newest_index(topic) > as_of)
    }

    fn newest_index(&self, topic: u64) -> u64 {
        self.indexes.get(topic).unwrap_or(0)
    }
}

/// Returns the hash of an encoded message's topic, and the log index at which it was retained, or 0 if it was not.
fn topic_hash_and_index(message: &Bytes) -> Option<(u64, u64)> {
    let message = WireMessage::decode(message.clone()).ok()?;
    Some((fnv1a(std::str::from_utf8(&message.topic).ok()?), message.retained_index))
}

#[cfg(test)]
mod tests {
    use rollcall_schema::ids::LogTime;

    use super::*;

    fn encoded_retained_message(topic: &'static str, retained_index: u64) -> Bytes {
        WireMessage { topic: topic.into(), retained_index, ..WireMessage::default() }.encode_to_vec().into()
    }

    #[test]
    fn newer_value_outdates_copy_for_two_periods() {
        let mut order = OutdatedRetainedDetector::default();
        for (topic, index) in [("a", 9), ("a", 7), ("b", 0)] {
            order.record(&encoded_retained_message(topic, index));
        }
        assert_eq!(order.indexes.len(), 1);
        order.indexes.rotate_if_due(LogTime(RETENTION_PERIOD_MS));
        let outdated = [("a", 8), ("a", 9), ("b", 1)]
            .map(|(topic, as_of)| order.is_outdated(&encoded_retained_message(topic, 0), as_of));
        assert_eq!(outdated, [true, false, false]);
        order.indexes.rotate_if_due(LogTime(2 * RETENTION_PERIOD_MS));
        assert_eq!(order.indexes.len(), 0);
    }
}
