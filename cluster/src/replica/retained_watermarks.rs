//! Which retained message on each topic this node's live subscribers were given last.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::message::Message;

use crate::replica::expiring_map::ExpiringMap;

/// Retained messages reach a node in their shard's order, as each waits until everybody has the one before it. Nobody waits for
/// a node that is stopped or cut off: when it is back, it finds them on several links at once.
pub struct RetainedWatermarks {
    hasher: RandomState,
    /// Their places in their shards' logs, by the hash of the topic.
    indexes: Mutex<ExpiringMap<u64, u64>>,
}

impl RetainedWatermarks {
    /// `longest` is how long a node may be out of touch and keep its connections.
    pub(crate) fn new(ttl: Duration) -> Self {
        RetainedWatermarks { hasher: RandomState::new(), indexes: Mutex::new(ExpiringMap::new(ttl)) }
    }

    /// Notes that subscribers are given the message now; `false` if they have a newer one, and must not be.
    pub fn try_advance(&self, message: &Message) -> bool {
        // It is not retained, or comes from a node that does not say.
        if message.retained_index == 0 {
            return true;
        }
        let topic = self.hasher.hash_one(&*message.topic);
        let mut indexes = self.indexes.lock();
        let is_newest = indexes.get(&topic).is_none_or(|last| last <= message.retained_index);
        if is_newest {
            indexes.insert(topic, message.retained_index);
        }
        is_newest
    }

    /// Whether subscribers were given one on that topic that comes after that place.
    pub fn has_newer_than(&self, topic: &str, index: u64) -> bool {
        self.indexes.lock().get(&self.hasher.hash_one(topic)).is_some_and(|last| last > index)
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::schema::message as wire;

    use super::*;
    use rollcall_state::message::from_wire;

    fn message(topic: &'static str, retained_index: u64) -> Message {
        from_wire(wire::WireMessage { topic: topic.into(), retained_index, ..wire::WireMessage::default() }, None).unwrap()
    }

    #[test]
    fn older_retained_message_is_rejected_after_newer_one() {
        let watermarks = RetainedWatermarks::new(Duration::from_secs(60));
        let given = [("a", 5), ("b", 3), ("a", 4), ("a", 5), ("a", 0), ("a", 6), ("b", 2)];
        let accepted = given.map(|(topic, index)| watermarks.try_advance(&message(topic, index)));
        assert_eq!(accepted, [true, true, false, true, true, true, false]);
        assert_eq!([5, 6].map(|index| watermarks.has_newer_than("a", index)), [true, false]);
        assert!(!watermarks.has_newer_than("c", 0));
    }
}
