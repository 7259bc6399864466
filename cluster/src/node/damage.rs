//! What is damaged on this node's disk, for the log, the metrics and the health warnings.

use std::collections::BTreeMap;
use std::fmt::Display;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::node::clock::wall_ms;

/// What has been found since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageStatus {
    /// What is not repaired yet, with the time at which it was found, in milliseconds since 1970.
    pub unrepaired: BTreeMap<String, u64>,
    /// When something was last found, in milliseconds since 1970; 0 if never.
    pub last_found_ms: u64,
    pub repairs: u64,
}

#[derive(Debug, Default)]
pub(crate) struct DamageTracker {
    damage: Mutex<DamageStatus>,
    /// Notified when a file could not be read. The scrubber then checks all files at once.
    pub suspected: Notify,
}

impl DamageTracker {
    /// Logs it, unless it is known already.
    pub(crate) fn record_damage(&self, part: &str, cause: impl Display) {
        let mut damage = self.damage.lock();
        if !damage.unrepaired.contains_key(part) {
            tracing::error!(part, %cause, "data on this node is damaged: repairing it");
            let now = wall_ms();
            damage.unrepaired.insert(part.to_owned(), now);
            damage.last_found_ms = now;
        }
    }

    /// Does nothing if that part was not damaged.
    pub(crate) fn record_repair(&self, part: &str) {
        let mut damage = self.damage.lock();
        if damage.unrepaired.remove(part).is_some() {
            tracing::info!(part, "the damaged data has been repaired");
            damage.repairs += 1;
        }
    }

    pub(crate) fn status(&self) -> DamageStatus {
        self.damage.lock().clone()
    }
}
