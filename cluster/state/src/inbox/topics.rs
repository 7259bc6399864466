//! The index of a shard's retained messages, by topic and by expiry.

use std::sync::Arc;

use rollcall_proto::topic::is_disallowed_character;
use rollcall_schema::ids::LogTime;

use super::bodies::{BodyStore, StoredBody};
use crate::cost::retained_topic_bytes;
use crate::sorted_map::SortedMap;

/// The topics that have a retained message. Each holds one reference to its body.
#[derive(Debug, Clone, Default)]
pub(super) struct RetainedTopics {
    /// The id of the retained body, by topic.
    pub body_ids: SortedMap<Arc<str>, u64>,
    /// The topics whose message expires, ordered by expiry. Derived from `body_ids`.
    pub expiring: SortedMap<(LogTime, Arc<str>), ()>,
    /// The topics with a control character or a noncharacter. Derived from `body_ids`.
    pub with_disallowed_characters: SortedMap<Arc<str>, ()>,
    /// The total size of all retained messages.
    pub bytes: u64,
    /// The [cost](crate::cost) of the topics.
    pub cost_bytes: u64,
}

impl RetainedTopics {
    /// Sets the retained message of a topic that has none, and takes over the caller's reference to the body.
    pub fn insert(&mut self, topic: Arc<str>, body: u64, bodies: &mut BodyStore) {
        if let Some(&StoredBody { expires_at, len, .. }) = bodies.get(body) {
            self.bytes += u64::from(len);
            self.cost_bytes += retained_topic_bytes(&topic);
            bodies.tenants.add_retained(&topic, len.into());
            if expires_at != LogTime::NEVER {
                self.expiring.insert((expires_at, topic.clone()), ());
            }
        }
        if topic.contains(is_disallowed_character) {
            self.with_disallowed_characters.insert(topic.clone(), ());
        }
        self.body_ids.insert(topic, body);
    }

    /// Removes the retained message of a topic, if there is one, and releases its body.
    pub fn remove(&mut self, topic: &Arc<str>, bodies: &mut BodyStore) {
        let Some(body) = self.body_ids.remove(topic) else { return };
        self.with_disallowed_characters.remove(topic);
        if let Some(&StoredBody { expires_at, len, .. }) = bodies.get(body) {
            self.bytes -= u64::from(len);
            self.cost_bytes -= retained_topic_bytes(topic);
            bodies.tenants.remove_retained(topic, len.into());
            if expires_at != LogTime::NEVER {
                self.expiring.remove(&(expires_at, topic.clone()));
            }
        }
        bodies.release(body);
    }
}
