//! Which retained message on each topic this node's live subscribers were given last.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::message::Message;

use crate::replica::recent::Recent;

/// Retained messages reach a node in their shard's order, as each waits until everybody has the one before it. Nobody waits for
/// a node that is stopped or cut off: when it is back, it finds them on several links at once.
pub struct Newest {
    hasher: RandomState,
    /// Their places in their shards' logs, by the hash of the topic.
    places: Mutex<Recent<u64, u64>>,
}

impl Newest {
    /// `longest` is how long a node may be out of touch and keep its connections.
    pub(crate) fn new(longest: Duration) -> Self {
        Newest { hasher: RandomState::new(), places: Mutex::new(Recent::new(longest)) }
    }

    /// Notes that subscribers are given the message now; `false` if they have a newer one, and must not be.
    pub fn take(&self, message: &Message) -> bool {
        // It is not retained, or comes from a node that does not say.
        if message.retained_at == 0 {
            return true;
        }
        let topic = self.hasher.hash_one(&*message.topic);
        let mut places = self.places.lock();
        let is_newest = places.get(&topic).is_none_or(|last| last <= message.retained_at);
        if is_newest {
            places.note(topic, message.retained_at);
        }
        is_newest
    }

    /// Whether subscribers were given one on that topic that comes after that place.
    pub fn has_newer_than(&self, topic: &str, place: u64) -> bool {
        self.places.lock().get(&self.hasher.hash_one(topic)).is_some_and(|last| last > place)
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::schema::message as wire;

    use super::*;
    use rollcall_state::message::from_wire;

    fn message(topic: &'static str, retained_at: u64) -> Message {
        from_wire(wire::Message { topic: topic.into(), retained_at, ..wire::Message::default() }, None).unwrap()
    }

    #[test]
    fn subscribers_are_never_given_an_older_retained_message_than_before() {
        let newest = Newest::new(Duration::from_secs(60));
        let given = [("a", 5), ("b", 3), ("a", 4), ("a", 5), ("a", 0), ("a", 6), ("b", 2)];
        let taken = given.map(|(topic, place)| newest.take(&message(topic, place)));
        assert_eq!(taken, [true, true, false, true, true, true, false]);
        assert_eq!([5, 6].map(|place| newest.has_newer_than("a", place)), [true, false]);
        assert!(!newest.has_newer_than("c", 0));
    }
}
