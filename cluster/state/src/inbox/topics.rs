//! Which topics have a retained message.

use std::sync::Arc;

use rollcall_proto::ids::LogTime;

use super::bodies::{Bodies, Body};
use crate::sorted::SortedMap;

#[derive(Debug, Clone, Default)]
pub(super) struct Topics {
    /// To the message's body.
    pub bodies: SortedMap<Arc<str>, u64>,
    /// (expiry, topic) of those that will expire; follows from `bodies`.
    pub expiring: SortedMap<(LogTime, Arc<str>), ()>,
    /// How many bytes all retained messages take.
    pub bytes: u64,
}

impl Topics {
    /// The topic must not have a retained message yet.
    pub fn set(&mut self, topic: Arc<str>, body: u64, bodies: &Bodies) {
        if let Some(Body { expires_at, len, .. }) = bodies.get(body) {
            self.bytes += u64::from(*len);
            if *expires_at != LogTime::NEVER {
                self.expiring.insert((*expires_at, topic.clone()), ());
            }
        }
        self.bodies.insert(topic, body);
    }

    pub fn remove(&mut self, topic: &Arc<str>, bodies: &mut Bodies, freed: &mut Vec<u64>) {
        let Some(body) = self.bodies.remove(topic) else { return };
        if let Some(Body { expires_at, len, .. }) = bodies.get(body) {
            self.bytes -= u64::from(*len);
            if *expires_at != LogTime::NEVER {
                self.expiring.remove(&(*expires_at, topic.clone()));
            }
        }
        bodies.release(body, freed);
    }
}
