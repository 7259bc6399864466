//! Which topics have a retained message.

use std::sync::Arc;

use rollcall_proto::ids::LogTime;

use super::bodies::{BodyStore, StoredBody};
use crate::sorted_map::SortedMap;

#[derive(Debug, Clone, Default)]
pub(super) struct RetainedTopics {
    /// To the message's body.
    pub body_ids: SortedMap<Arc<str>, u64>,
    /// (expiry, topic) of those that will expire; follows from `bodies`.
    pub expiring: SortedMap<(LogTime, Arc<str>), ()>,
    /// How many bytes all retained messages take.
    pub bytes: u64,
}

impl RetainedTopics {
    /// The topic must not have a retained message yet.
    pub fn insert(&mut self, topic: Arc<str>, body: u64, bodies: &BodyStore) {
        if let Some(StoredBody { expires_at, len, .. }) = bodies.get(body) {
            self.bytes += u64::from(*len);
            if *expires_at != LogTime::NEVER {
                self.expiring.insert((*expires_at, topic.clone()), ());
            }
        }
        self.body_ids.insert(topic, body);
    }

    pub fn remove(&mut self, topic: &Arc<str>, bodies: &mut BodyStore, freed: &mut Vec<u64>) {
        let Some(body) = self.body_ids.remove(topic) else { return };
        if let Some(StoredBody { expires_at, len, .. }) = bodies.get(body) {
            self.bytes -= u64::from(*len);
            if *expires_at != LogTime::NEVER {
                self.expiring.remove(&(*expires_at, topic.clone()));
            }
        }
        bodies.release(body, freed);
    }
}
