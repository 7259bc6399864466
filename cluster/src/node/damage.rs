//! Tracks corrupt data on the local disk, for logs, metrics and health warnings.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;

use parking_lot::Mutex;
use rollcall_util::clock::wall_ms;
use tokio::sync::Notify;

/// What the operator can do when no majority can tell which data is right.
pub(crate) const NO_MAJORITY_ADVICE: &str = "Start the other nodes. If no majority of them has intact data, stop all nodes, \
    and run `rollcall recover` on those whose data should stay, or `rollcall restore` with a backup";
/// What the operator must do if the nodes cannot tell which of two clusters is wanted.
pub const SECOND_CLUSTER_ADVICE: &str = "Each keeps its data, and their clients do not reach each other. Stop the nodes of the \
    one that you do not want, after `rollcall backup` if you need its messages, and start them with an empty node.data_dir";

/// The disk corruption that has been found since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageStatus {
    /// The parts that are still corrupt, each with the Unix time in milliseconds at which that was found.
    pub unrepaired: BTreeMap<String, u64>,
    /// The Unix time at which corruption was last found, or 0 if never.
    pub last_found_ms: u64,
    /// The number of completed repairs.
    pub repairs: u64,
    /// The number of events that were given up, because no node had an intact copy of them or of a later one.
    pub lost_events: u64,
}

/// Records which parts of the local data are corrupt, and logs each finding and repair once.
#[derive(Debug, Default)]
pub(crate) struct DamageTracker {
    damage: Mutex<DamageStatus>,
    /// Notified when a file could not be read. The scrubber then checks all files immediately.
    pub suspected: Notify,
}

impl DamageTracker {
    /// Records and logs that `part` is corrupt, unless that is known already.
    pub(crate) fn record_damage(&self, part: &str, cause: impl Display) {
        let mut damage = self.damage.lock();
        if !damage.unrepaired.contains_key(part) {
            tracing::error!(part, %cause, "data on this node is damaged: repairing it");
            let now = wall_ms();
            damage.unrepaired.insert(part.to_owned(), now);
            damage.last_found_ms = now;
        }
    }

    /// Records that `part` is intact again. It does nothing if the part was not corrupt.
    pub(crate) fn record_repair(&self, part: &str) {
        let mut damage = self.damage.lock();
        if damage.unrepaired.remove(part).is_some() {
            tracing::info!(part, "the damaged data has been repaired");
            damage.repairs += 1;
        }
    }

    /// Counts and logs that this node no longer has the events `seqs`.
    pub(crate) fn record_lost_events(&self, seqs: Range<u64>) {
        let first_seq = seqs.end;
        let count = seqs.end.saturating_sub(seqs.start);
        tracing::error!(
            count,
            first_seq,
            "gave up the oldest events, because no node has an intact copy of some of them"
        );
        self.damage.lock().lost_events += count;
    }

    pub(crate) fn status(&self) -> DamageStatus {
        self.damage.lock().clone()
    }
}
