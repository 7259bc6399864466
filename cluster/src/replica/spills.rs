//! Tracks which local shards are spilling, so that the publishers which fill them can be held back.
//!
//! A shard *spills* when it takes messages faster than its snapshots save them: it writes the oldest to files in the
//! background. If it runs out of memory meanwhile, it stops applying entries, and all of its clients wait.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rollcall_schema::ids::GroupId;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;
use tokio::time::timeout;

/// How much each publisher may add to spilling shards until the next spill ends. The last message may exceed it.
const ALLOWANCE_BYTES: usize = 16 << 10;

/// A spill never ends on a disk that hangs. So whoever waits for one checks this often whether the shard still needs this replica.
const MAX_WAIT: Duration = Duration::from_millis(250);

/// The spills on this node.
#[derive(Debug, Default)]
pub(crate) struct SpillTracker {
    state: watch::Sender<SpillState>,
    /// Whether `state` has a shard. Every stored message reads this, so it needs no lock.
    is_any_spilling: AtomicBool,
}

#[derive(Debug, Default)]
struct SpillState {
    spilling: BTreeSet<GroupId>,
    ended_count: u64,
}

/// What one publisher has added to spilling shards. It tells a flood from a client that sends little.
#[derive(Debug, Default)]
pub struct SpillAllowance {
    /// How many spills had ended when `used_bytes` was last reset.
    ended_count: u64,
    used_bytes: usize,
}

impl SpillTracker {
    pub(crate) fn set_spilling(&self, shard: GroupId, is_spilling: bool) {
        self.state.send_modify(|state| {
            if is_spilling {
                state.spilling.insert(shard);
            } else {
                state.spilling.remove(&shard);
                state.ended_count += 1;
            }
            self.is_any_spilling.store(!state.spilling.is_empty(), Ordering::Relaxed);
        });
    }

    pub(crate) fn is_spilling(&self, shard: GroupId) -> bool {
        self.is_any_spilling.load(Ordering::Relaxed) && self.state.with(|state| state.spilling.contains(&shard))
    }

    /// Charges a message for a spilling shard to its publisher. Returns false instead if the allowance is used up.
    pub(crate) fn try_charge(&self, allowance: &mut SpillAllowance, message_bytes: usize) -> bool {
        let ended_count = self.state.with(|state| state.ended_count);
        // A publisher that has waited gets a new allowance, even if the next spill has begun. So none waits for ever.
        if allowance.ended_count != ended_count {
            *allowance = SpillAllowance { ended_count, used_bytes: 0 };
        }
        let has_room = allowance.used_bytes < ALLOWANCE_BYTES;
        if has_room {
            allowance.used_bytes += message_bytes;
        }
        has_room
    }

    /// Waits until the shard's current spill, if any, or that of another shard has ended, but at most for [`MAX_WAIT`].
    pub(crate) async fn wait_for_end(&self, shard: GroupId) {
        let ended_before = self.state.with(|state| state.ended_count);
        let has_ended = |state: &SpillState| state.ended_count != ended_before || !state.spilling.contains(&shard);
        drop(timeout(MAX_WAIT, self.state.subscribe().wait_for(has_ended)).await);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const SHARD: GroupId = GroupId(1);

    #[tokio::test(start_paused = true)]
    async fn wait_ends_although_the_disk_hangs() {
        let spills = SpillTracker::default();
        spills.set_spilling(SHARD, true);
        assert!(timeout(2 * MAX_WAIT, spills.wait_for_end(SHARD)).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn flood_is_held_back_until_the_spill_ends_and_a_small_publisher_is_not() {
        let spills = SpillTracker::default();
        let mut flood = SpillAllowance::default();
        let mut sensor = SpillAllowance::default();
        spills.set_spilling(SHARD, true);
        assert!(spills.is_spilling(SHARD) && !spills.is_spilling(GroupId(2)));
        assert!(spills.try_charge(&mut flood, 1 << 20), "one message of any size passes");
        assert!(!spills.try_charge(&mut flood, 1));
        assert!((0..100).all(|_| spills.try_charge(&mut sensor, 100)));

        let mut waiting = Box::pin(spills.wait_for_end(SHARD));
        assert!(waiting.as_mut().now_or_never().is_none());
        spills.set_spilling(SHARD, false);
        spills.set_spilling(SHARD, true);
        assert!(waiting.now_or_never().is_some(), "the next spill does not prolong the wait");
        assert!(spills.try_charge(&mut flood, 1 << 20));
    }
}
